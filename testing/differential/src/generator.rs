//! Generates random commands from the [grammar]. It fills each slot of a line with an argument from a
//! small pool, so that commands meet each other's keys and values, and sometimes adds a deliberate mistake.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::grammar::{self, Item};

pub type Command = Vec<Vec<u8>>;

/// The keys that commands on strings use. They are few, so that commands interact. One is empty, one binary, and two
/// share a partition.
pub const KEYS: &[&[u8]] =
    &[b"a", b"b", b"c", b"{t}d", b"{t}e", b"", b"\x00\xff\r\n", b"long-key-of-some-length"];

/// The keys that commands on collections mostly use. Each starts with the name of the grammar's slot that it fills,
/// such as `hash` for `<hash>`.
pub const COLLECTIONS: &[&str] =
    &["hash:1", "hash:2", "list:1", "list:2", "set:1", "set:2", "zset:1", "zset:2", "stream:1", "stream:2"];
/// Keys that are kept from commands of other types, because Redis leaves the results undefined: a position whose score
/// is no geohash, a range of names among different scores, the bytes of a sketch. The last key is a stream with
/// automatic ids.
pub const SECLUDED: &[&str] = &["geo:1", "geo:2", "names:1", "sketch:1", "sketch:2", "future:1"];

const MEMBERS: &[&str] = &["a", "a", "b", "b", "c", "ab", "1", "2", "10", "-3", "1.5", "", "é\r\n"];
/// Arguments for the options that take a digest: that of "a", that of "b" in capitals, and one that is too short.
const DIGESTS: &[&str] = &["e6c632b61e964e1f", "575A0B1C44D8843F", "e6"];
const FEW: &[&str] = &["0", "1", "1", "2", "2", "3", "7", "200", "-1", "-2", "-5"];
const SCORES: &[&str] = &["0", "1", "1", "2", "3", "-1", "2.5", "-0.25", "1e3", "inf", "-inf"];
const NAME_BOUNDS: &[&str] = &["-", "-", "+", "+", "[a", "(a", "[b", "(c", "[1", "[", "(", "a"];
const ODD_IDS: &[&str] = &["0", "0-0", "0-1", "-", "+", "$", "1-", "1-x", "18446744073709551616"];
const INTEGERS: &[&str] = &[
    "0",
    "1",
    "-1",
    "2",
    "7",
    "100",
    "-128",
    "255",
    "65536",
    "2147483647",
    "-2147483648",
    "4294967295",
    "9223372036854775806",
    "9223372036854775807",
    "-9223372036854775808",
    "9223372036854775808",
    "-9223372036854775809",
    "18446744073709551615",
    "01",
    "+1",
    " 1",
    "1 ",
    "-0",
    "",
    "1.0",
    "ten",
];
const INDEXES: &[&str] = &[
    "0",
    "0",
    "1",
    "2",
    "3",
    "5",
    "8",
    "40",
    "1000",
    "-1",
    "-1",
    "-2",
    "-4",
    "-40",
    "-1000",
    "9223372036854775807",
    "-9223372036854775808",
    "x",
];
/// Arguments where a float is expected. The valid ones are binary fractions and small numbers, on which binary and
/// decimal addition agree.
const FLOATS: &[&str] = &[
    "0", "1", "-1", "0.5", "-0.25", "3.0e3", "10.5", ".5", "1e-3", "200", "-1.5e2", "inf", "-inf", "nan",
    "1e5000", "x", "", " 1", "1 ", "1e", "--1", "0.1",
];
const SECONDS: &[&str] = &[
    "0",
    "-1",
    "-100000",
    "9223372036854775807",
    "9223372036854775",
    "9223372036854776",
    "-9223372036854775808",
    "-9223372036854775",
    "1.5",
    "x",
    "",
];
const MILLIS: &[&str] = &["0", "-1", "-100000000", "9223372036854775807", "-9223372036854775808", "x"];
/// Arguments where a Unix time in seconds is expected: times long ago or far in the future, and invalid ones.
const SECOND: &[&str] = &[
    "4000000000",
    "5000000000",
    "1",
    "1000000000",
    "0",
    "-1",
    "9223372036854775807",
    "9223372036854775",
    "-9223372036854775808",
    "x",
];
const MILLI: &[&str] = &[
    "4000000000000",
    "5000000000000",
    "1",
    "1000000000000",
    "0",
    "-1",
    "9223372036854775807",
    "-9223372036854775808",
    "x",
];
const PATTERNS: &[&str] = &[
    "*", "?", "", "{t}*", "[a-b]", "[^a]", "[b-a]", "*[!-~]", "long*", "\\a", "[", "[a", "*\\", "?*?", "**e",
    "[\\]a]", "a*b*c",
];
const FIELDS: &[&str] = &[
    "u1", "u4", "u8", "i8", "i5", "u16", "i16", "i32", "u32", "i63", "u63", "i64", "u64", "i65", "i0", "u",
    "f8", "i 8",
];
const PLACES: &[&str] = &[
    "0",
    "1",
    "7",
    "8",
    "13",
    "64",
    "100",
    "#0",
    "#1",
    "#2",
    "#9",
    "-1",
    "#-1",
    "#",
    "x",
    "34359738367",
    "#9223372036854775807",
];
const COUNTS: &[&str] = &["1", "2", "10", "1000", "0", "-1", "9223372036854775807", "x"];
/// The words with which a deliberate mistake replaces an argument, or which it inserts. None of them is a valid time
/// close to the present.
const JUNK: &[&[u8]] = &[
    b"",
    b"-1",
    b"junk",
    b"NX",
    b"GET",
    b"EX",
    b"REPLACE",
    b"\x00",
    b"9223372036854775808",
    b"-",
    b"*",
    b"nan",
    b"1e3",
];

/// The highest value limit, in bytes, at which the generator still makes values of the maximum size. Larger ones take
/// seconds in a cluster.
const FILLED_BYTES_MAX: usize = 1024 * 1024;

/// The size of a large value, in bytes.
const LARGE_BYTES: usize = 300_000;
const LARGE_ELEMENTS: usize = 1_000;
const LARGE_ENTRIES: usize = 60;

/// One command in this many gets a wrong argument on purpose.
const MISTAKE_ONE_IN: u32 = 12;

pub struct Generator {
    rng: StdRng,
    groups: Vec<Vec<Vec<Item>>>,
    /// The index of the grammar's group that most commands of this round come from, so that the values of its type go
    /// through many changes.
    focus: usize,
    /// The milliseconds part of the last stream id that the generator has handed out.
    last_ms: u64,
    /// Whether this round began with [`Self::large_values`], so that arguments are drawn from ranges that suit large
    /// values.
    is_large: bool,
    value_bytes_max: usize,
}

impl Generator {
    /// Creates a generator from a seed. `value_bytes_max` is the limit that both stores have, and `knows` says whether
    /// Redis has a command.
    pub fn new(seed: u64, value_bytes_max: usize, knows: impl Fn(&str) -> bool) -> Self {
        let parse = |lines: Vec<&'static str>| lines.into_iter().map(grammar::parse).collect();
        let groups = grammar::groups_for(knows).into_iter().map(parse).collect();
        Self {
            rng: StdRng::seed_from_u64(seed),
            groups,
            focus: 0,
            last_ms: 0,
            is_large: false,
            value_bytes_max,
        }
    }

    /// Begins a new round, in which most commands come from the next group of the grammar.
    pub fn next_round(&mut self) {
        self.focus = (self.focus + 1) % self.groups.len();
        self.is_large = false;
    }

    /// Returns commands that create a value of each type that is too large for one page.
    pub fn large_values(&mut self) -> Vec<Command> {
        self.is_large = true;
        let start = |name: &str, key: &str| vec![name.into(), key.into()];
        let mut commands: Vec<Command> = vec![
            start("HSET", "hash:1"),
            start("RPUSH", "list:1"),
            start("SADD", "set:1"),
            start("ZADD", "zset:1"),
            start("SET", "a"),
        ];
        for number in 0..LARGE_ELEMENTS {
            commands[0].extend([long_member(number), self.value()]);
            commands[1].push(long_member(number));
            commands[2].push(long_member(number));
            commands[3].extend([self.pick(SCORES).into(), long_member(number)]);
        }
        commands[4].push(self.bytes(LARGE_BYTES..LARGE_BYTES + 100, 0..=255));
        for _ in 0..LARGE_ENTRIES {
            let entry = vec![self.argument("next-id"), b"f".into(), vec![b'v'; LARGE_BYTES / LARGE_ENTRIES]];
            commands.push([start("XADD", "stream:1"), entry].concat());
        }
        commands
    }

    /// Returns a random command that follows one of these lines of grammar, without a deliberate mistake.
    pub fn command_from(&mut self, lines: &[&'static str]) -> Command {
        let (line, mut command) = (grammar::parse(self.pick(lines)), Vec::new());
        self.fill(&line, &mut command);
        command
    }

    pub fn below(&mut self, end: usize) -> usize {
        self.rng.random_range(0..end)
    }

    pub fn command(&mut self) -> Command {
        let mut command = Vec::new();
        // Taken out and put back, because filling it in needs the rest of `self`.
        let groups = std::mem::take(&mut self.groups);
        let group = if self.one_in(4) { self.rng.random_range(0..groups.len()) } else { self.focus };
        let line = groups[group].choose(&mut self.rng).map_or(&[][..], Vec::as_slice);
        self.fill(line, &mut command);
        self.groups = groups;
        // A mistake could give these members different scores.
        let adds_names = command[0].eq_ignore_ascii_case(b"zadd") && command[1].starts_with(b"names");
        if self.one_in(MISTAKE_ONE_IN) && !adds_names {
            self.mistake(&mut command);
        }
        command
    }

    pub fn one_in(&mut self, n: u32) -> bool {
        self.rng.random_ratio(1, n)
    }

    pub fn key(&mut self) -> Vec<u8> {
        if self.one_in(4) { self.pick(COLLECTIONS).into() } else { self.pick(KEYS).to_vec() }
    }

    fn key_for(&mut self, slot: &str) -> Vec<u8> {
        let keys: Vec<_> = COLLECTIONS.iter().chain(SECLUDED).filter(|key| key.starts_with(slot)).collect();
        self.pick(&keys).as_bytes().to_vec()
    }

    /// Returns a random stream id, usually near the latest ones that were handed out, and sometimes an odd or invalid
    /// one.
    fn id(&mut self) -> Vec<u8> {
        let ms = (self.last_ms + 1).saturating_sub(self.rng.random_range(0..8));
        match self.rng.random_range(0..20) {
            0 => self.pick(ODD_IDS).into(),
            1 => format!("({ms}").into(),
            _ => format!("{ms}{}", self.pick(&["", "-0", "-0", "-1"])).into(),
        }
    }

    /// Returns a random coordinate in degrees. Most are close together, and some lie anywhere up to a little beyond
    /// `limit`.
    fn degrees(&mut self, limit: f64) -> Vec<u8> {
        let range = if self.one_in(5) { -limit * 1.05..limit * 1.05 } else { 40.0..43.0 };
        format!("{:.5}", self.rng.random_range(range)).into()
    }

    pub fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        *from.choose(&mut self.rng).expect("no list is empty")
    }

    fn fill(&mut self, items: &[Item], out: &mut Command) {
        for item in items {
            match item {
                Item::Word(word) => out.push(self.in_some_case(word)),
                Item::Slot("many") => {
                    // Pairs of numbers, at times more than Redis keeps in its compact encodings.
                    let pairs = self.pick(&[2, 2, 3, 5, 5, 10, 40, 150]);
                    out.extend((0..2 * pairs).map(|_| self.rng.random_range(0..999).to_string().into()));
                }
                Item::Slot(name) => {
                    let argument = self.argument(name);
                    out.push(argument);
                }
                Item::Optional(alternatives) => {
                    let which = self.rng.random_range(0..=alternatives.len());
                    if let Some(items) = alternatives.get(which) {
                        self.fill(items, out);
                    }
                }
                Item::Choice(alternatives) => {
                    let which = self.rng.random_range(0..alternatives.len());
                    self.fill(&alternatives[which], out);
                }
                Item::Repeated(items) | Item::Counted(items) => {
                    let times = self.rng.random_range(1..=4_u8);
                    if let Item::Counted(_) = item {
                        out.push(times.to_string().into());
                    }
                    for _ in 0..times {
                        self.fill(items, out);
                    }
                }
            }
        }
    }

    fn in_some_case(&mut self, word: &str) -> Vec<u8> {
        match self.rng.random_range(0..4) {
            0 => word.to_ascii_lowercase().into_bytes(),
            1 => {
                let rng = &mut self.rng;
                word.bytes().map(|b| if rng.random() { b.to_ascii_lowercase() } else { b }).collect()
            }
            _ => word.as_bytes().to_vec(),
        }
    }

    fn argument(&mut self, slot: &str) -> Vec<u8> {
        let reaches_far = self.is_large && self.one_in(2);
        match slot {
            "member" if reaches_far => long_member(self.below(LARGE_ELEMENTS * 5 / 4)),
            "index" if reaches_far => {
                let end = self.pick(&[LARGE_ELEMENTS, LARGE_ELEMENTS, LARGE_BYTES]);
                format!("{}{}", self.pick(&["", "-"]), self.below(end)).into()
            }
            "offset" if reaches_far => self.below(LARGE_BYTES * 2).to_string().into(),
            "bit-offset" | "place" if reaches_far => self.below(LARGE_BYTES * 10).to_string().into(),
            "id" if reaches_far => {
                self.last_ms.saturating_sub(self.below(LARGE_ENTRIES) as u64).to_string().into()
            }
            "queue" => self.pick(&["queue:1", "queue:2", "queue:3"]).into(),
            "ranking" => self.pick(&["ranking:1", "ranking:2"]).into(),
            "log" | "jobs" | "spare" => slot.into(),
            "key" => self.key(),
            "hash" | "list" | "set" | "zset" | "stream" if self.one_in(15) => self.key(),
            "hash" | "list" | "set" | "zset" | "stream" | "geo" | "names" | "sketch" | "future" => {
                self.key_for(slot)
            }
            "member" => self.pick(MEMBERS).into(),
            "digest" => self.pick(DIGESTS).into(),
            "few" => self.pick(FEW).into(),
            "score" if self.one_in(15) => self.argument("float"),
            "score" => self.pick(SCORES).into(),
            "bound" => [self.pick(&["", "", "("]).into(), self.argument("score")].concat(),
            "name-bound" => self.pick(NAME_BOUNDS).into(),
            "timeout" => self.pick(&["0", "1", "0.5", "-1", "x"]).into(),
            "id" => self.id(),
            "next-id" => {
                self.last_ms += self.pick(&[0, 1, 1]);
                format!("{}-*", self.last_ms).into()
            }
            "group" => self.pick(&["readers", "readers", "readers", "others"]).into(),
            "consumer" => self.pick(&["c1", "c2", "c3"]).into(),
            "idle" => self.pick(&["0", "0", "0", "-1", "100000000"]).into(),
            "longitude" => self.degrees(180.0),
            "latitude" => self.degrees(85.0),
            "length" => self.pick(&["0", "50", "120.5", "300", "9000", "200000", "-1"]).into(),
            "unit" => self.pick(&["km", "km", "KM", "m", "mi", "ft", "yd"]).into(),
            "value" => self.value(),
            "integer" => self.integer(),
            "index" => self.pick(INDEXES).into(),
            "float" if self.one_in(50) => b"0x10".to_vec(),
            "float" => self.pick(FLOATS).into(),
            "bit" => self.pick(&["0", "1", "1", "2", "-1", "x"]).into(),
            "seconds" => self.relative(100_000, SECONDS),
            "millis" => self.relative(100_000_000, MILLIS),
            "second" => self.pick(SECOND).into(),
            "milli" => self.pick(MILLI).into(),
            "pattern" => self.pick(PATTERNS).into(),
            "field" => self.pick(FIELDS).into(),
            "place" => self.pick(PLACES).into(),
            "count" => self.pick(COUNTS).into(),
            "offset" => self.offset(1),
            "bit-offset" => self.offset(8),
            "payload" => self.payload(),
            other => panic!("the grammar has no slot {other}"),
        }
    }

    fn integer(&mut self) -> Vec<u8> {
        match self.rng.random_range(0..3) {
            0 => self.rng.random_range(-1000..1000).to_string().into(),
            1 => self.rng.random::<i64>().to_string().into(),
            _ => self.pick(INTEGERS).into(),
        }
    }

    /// Returns a relative time of at least `least`, or sometimes one of `others`. It is hardly ever the same twice,
    /// because GT and LT would then compare two readings of the clock.
    fn relative(&mut self, least: u64, others: &[&str]) -> Vec<u8> {
        match self.rng.random_range(0..3) {
            0 => self.pick(others).into(),
            _ => (least + self.rng.random_range(0..least * 10)).to_string().into(),
        }
    }

    fn value(&mut self) -> Vec<u8> {
        match self.rng.random_range(0..10) {
            0..3 => self.integer(),
            3 => self.pick(FLOATS).into(),
            4 => self.bytes(0..20, 0..=255),
            // Two letters make for common subsequences.
            5..7 => self.bytes(0..30, b'a'..=b'b'),
            // Around the length at which Redis changes its string encoding.
            7 => self.bytes(43..47, b' '..=b'~'),
            8 => self.bytes(0..600, b'0'..=b'9'),
            _ => Vec::new(),
        }
    }

    fn bytes(&mut self, len: std::ops::Range<usize>, of: std::ops::RangeInclusive<u8>) -> Vec<u8> {
        let len = self.rng.random_range(len);
        (0..len).map(|_| self.rng.random_range(of.clone())).collect()
    }

    /// Returns a random offset into a string, as a command's argument. `per_byte` is 1 for an offset in bytes, and 8
    /// for one in bits. Some offsets lie at the limit on values, or are invalid.
    fn offset(&mut self, per_byte: usize) -> Vec<u8> {
        let end = self.value_bytes_max * per_byte;
        match self.rng.random_range(0..400) {
            0..300 => self.rng.random_range(0..40 * per_byte).to_string().into(),
            300..330 => (end + self.rng.random_range(0..3)).to_string().into(),
            // Makes the largest value there is.
            330 if self.value_bytes_max <= FILLED_BYTES_MAX => (end - 1).to_string().into(),
            _ => self
                .pick(&["-1", "x", "", "4294967296", "9223372036854775807", "-9223372036854775808", "01"])
                .into(),
        }
    }

    /// Returns a random payload for RESTORE, which is usually invalid. Real dumps are restored by the run itself.
    fn payload(&mut self) -> Vec<u8> {
        // "x" in RDB version 9.
        const SOUND: &[u8] = b"\x00\x01\x78\x09\x00\xf2\x72\xd7\x93\xe9\x6e\x2b\x61";
        match self.rng.random_range(0..3) {
            0 => SOUND.to_vec(),
            1 => self.bytes(0..20, 0..=255),
            _ => {
                let mut damaged = SOUND.to_vec();
                let at = self.rng.random_range(0..damaged.len());
                damaged[at] ^= 1 << self.rng.random_range(0..8);
                damaged
            }
        }
    }

    /// Makes a deliberate mistake in a command, by removing, adding or replacing one argument.
    fn mistake(&mut self, command: &mut Command) {
        if command.len() < 2 {
            command.push(self.pick(JUNK).to_vec());
            return;
        }
        let at = self.rng.random_range(1..command.len());
        match self.rng.random_range(0..4) {
            0 => {
                command.remove(at);
            }
            1 => command.insert(at, command[at].clone()),
            2 => command.insert(at, self.pick(JUNK).to_vec()),
            _ => command[at] = self.pick(JUNK).to_vec(),
        }
    }
}

fn long_member(number: usize) -> Vec<u8> {
    format!("{number:_<0$}", LARGE_BYTES / LARGE_ELEMENTS).into()
}

#[cfg(test)]
mod tests {
    use super::Generator;

    #[test]
    fn a_seed_replays_exactly() {
        let draw = |seed| {
            let mut generator = Generator::new(seed, 1 << 20, |_| true);
            (0..1_000).map(|_| generator.command()).collect::<Vec<_>>()
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
    }
}
