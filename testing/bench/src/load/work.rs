//! The workload: which command, on which of how many keys, with values of which size.

use std::sync::atomic::{AtomicU64, Ordering};

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};
use serde::Serialize;
use tercet_harness::resp::{append, decimal};

use super::documents::Operation;

/// The number of keys of a workload that names none. Fewer are used if their values would exceed [`DATA_BYTES_MAX`].
const KEYS: u64 = 100_000;
/// The limit on all values of one size together, before replication.
const DATA_BYTES_MAX: u64 = 128 << 20;
pub(crate) const VALUE_BYTES: usize = 64;
const ZIPF_EXPONENT: f64 = 0.99;
/// Values are slices, at random offsets, of a random text that is this much longer than a value.
/// It is long enough that neighbouring values rarely overlap, which would let them compress.
const SLACK_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Command {
    Set,
    Get,
    /// GET or SET, chosen at random.
    Mix {
        reads_percent: u8,
        popularity: Popularity,
    },
    /// A command that is made from this template. See [`super::template`].
    Template(&'static str),
    Documents(Operation),
}

/// How often each key is drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Popularity {
    Even,
    /// Zipf's law with YCSB's exponent, [`ZIPF_EXPONENT`].
    Zipfian,
}

/// Draws a key number below `keys`, where number `n` has a weight of about `(n + 1)^-ZIPF_EXPONENT`. It inverts the
/// integral of that weight. Keys are placed by their hashes, so the popular numbers need no scattering.
fn zipfian(keys: u64, rng: &mut SmallRng) -> u64 {
    let power = 1.0 - ZIPF_EXPONENT;
    let [from, to] = [0.5, keys as f64 + 0.5].map(|rank: f64| rank.powf(power));
    let rank = rng.random_range(from..to).powf(power.recip());
    ((rank - 0.5) as u64).min(keys - 1)
}

impl Command {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Set => "SET",
            Self::Get => "GET",
            Self::Documents(operation) => operation.name(),
            Self::Mix { .. } => "SET and GET",
            Self::Template(text) => text,
        }
    }
}

/// A workload, which is the same for every system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Work {
    pub(crate) command: Command,
    /// The number of client connections.
    pub(crate) clients: usize,
    /// The number of commands that each client has sent and not yet had answered.
    pub(crate) pipeline: usize,
    pub(crate) value_bytes: usize,
    /// Keys are drawn from so many, evenly unless the command says otherwise.
    pub(crate) keys: u64,
    /// Whether writes are followed by WAITAOF for two copies, and count only when that is answered.
    pub(crate) waits_for_replica: bool,
    /// Whether a closed loop sends HTTP requests in place of RESP. It then has no pipelines.
    pub(crate) is_rest: bool,
}

impl Work {
    /// On [`KEYS`] keys, or as many as values of this size allow.
    pub(crate) const fn new(command: Command, clients: usize, pipeline: usize, value_bytes: usize) -> Self {
        Self { command, clients, pipeline, value_bytes, keys: 0, waits_for_replica: false, is_rest: false }
            .among(KEYS)
    }

    /// A template with 32 clients and values of 100 bytes.
    pub(crate) const fn template(text: &'static str, keys: u64) -> Self {
        Self { keys, ..Self::new(Command::Template(text), 32, 1, 100) }
    }

    /// On so many keys, or as many as values of this size allow.
    pub(crate) const fn among(self, keys: u64) -> Self {
        let most = DATA_BYTES_MAX / self.value_bytes as u64;
        Self { keys: if most < keys { most } else { keys }, ..self }
    }

    /// Keys of different sizes have different names, so that every value read is of the size that
    /// is meant.
    pub(crate) fn prefix(value_bytes: usize) -> String {
        format!("v{value_bytes}:")
    }
}

/// Which commands come next.
pub(crate) struct Source {
    pub(super) work: Work,
    prefix: Vec<u8>,
    text: Vec<u8>,
    fill: Option<AtomicU64>,
    /// The key numbers to draw from. Empty: all below the work's number of keys.
    chosen: Vec<u64>,
}

impl Source {
    /// Makes a source that generates the commands of `work` without end.
    pub(crate) fn endless(work: Work) -> Self {
        let mut rng: SmallRng = rand::make_rng();
        let text = random_text(&mut rng, work.value_bytes + SLACK_BYTES);
        Self {
            work,
            prefix: Work::prefix(work.value_bytes).into_bytes(),
            text,
            fill: None,
            chosen: Vec::new(),
        }
    }

    /// Commands without end, on the keys with these numbers.
    pub(super) fn among(work: Work, chosen: Vec<u64>) -> Self {
        Self { chosen, ..Self::endless(work) }
    }

    /// A SET of every key, once.
    pub(crate) fn filling(work: Work) -> Self {
        Self { fill: Some(AtomicU64::new(0)), ..Self::endless(work) }
    }

    /// The key number of the next operation, or `None` when filling is complete.
    pub(super) fn number(&self, rng: &mut SmallRng) -> Option<u64> {
        match &self.fill {
            None if matches!(self.work.command, Command::Mix { popularity: Popularity::Zipfian, .. }) => {
                Some(zipfian(self.work.keys, rng))
            }
            None => self.chosen.choose(rng).copied().or_else(|| Some(rng.random_range(0..self.work.keys))),
            Some(next) => {
                Some(next.fetch_add(1, Ordering::Relaxed)).filter(|number| *number < self.work.keys)
            }
        }
    }

    pub(super) fn value(&self, rng: &mut SmallRng) -> &[u8] {
        &self.text[rng.random_range(0..SLACK_BYTES)..][..self.work.value_bytes]
    }

    /// Appends a command; `false`: there are no more. `key` is a buffer to work in.
    pub(crate) fn next(&self, out: &mut Vec<u8>, key: &mut Vec<u8>, rng: &mut SmallRng) -> bool {
        let Some(number) = self.number(rng) else { return false };
        let fills_strings = self.fill.is_some() && !matches!(self.work.command, Command::Documents(_));
        let mut command = if fills_strings { Command::Set } else { self.work.command };
        if let Command::Mix { reads_percent, .. } = command {
            command = if rng.random_range(0..100) < reads_percent { Command::Get } else { Command::Set };
        }
        key.clear();
        key.extend_from_slice(&self.prefix);
        decimal(key, number);
        match command {
            Command::Template(_) => unreachable!("templates have their own client"),
            Command::Documents(operation) => operation.encode(out, number, self.work.keys, rng),
            Command::Get => append::<&[u8]>(out, &[b"GET", key]),
            Command::Set | Command::Mix { .. } => append::<&[u8]>(out, &[b"SET", key, self.value(rng)]),
        }
        true
    }
}

/// Whether this encoded command of a [`Source`] is a GET, which needs no WAITAOF.
pub(super) fn is_get(command: &[u8]) -> bool {
    command.starts_with(b"*2\r\n$3\r\nGET\r\n")
}

/// Appends a command that Redis answers once the connection's earlier writes are on its own disk and on a replica's.
pub(super) fn append_wait(out: &mut Vec<u8>) {
    append(out, &["WAITAOF", "1", "1", "0"]);
}

/// Letters and digits, which no database can compress much.
pub(crate) fn random_text(rng: &mut impl Rng, bytes: usize) -> Vec<u8> {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_-";
    (0..bytes).map(|_| LETTERS[rng.random_range(0..LETTERS.len())]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(source: &Source) -> Option<String> {
        let (mut out, mut rng) = (Vec::new(), rand::make_rng());
        let more = source.next(&mut out, &mut Vec::new(), &mut rng);
        more.then(|| String::from_utf8(out).unwrap())
    }

    #[test]
    fn a_filling_source_sets_every_key_once() {
        let source = Source::filling(Work { keys: 3, ..Work::new(Command::Get, 1, 1, 8) });
        let names: Vec<String> = std::iter::from_fn(|| next(&source))
            .map(|command| {
                assert!(command.starts_with("*3\r\n$3\r\nSET\r\n"), "{command}");
                command.lines().nth(4).unwrap().to_owned()
            })
            .collect();
        assert_eq!(names, ["v8:0", "v8:1", "v8:2"]);
    }

    #[test]
    fn an_endless_source_sends_what_the_work_says() {
        let of = |command| next(&Source::endless(Work { keys: 1, ..Work::new(command, 1, 1, 8) })).unwrap();
        assert_eq!(of(Command::Get), "*2\r\n$3\r\nGET\r\n$4\r\nv8:0\r\n");
        let set = of(Command::Set);
        assert!(is_get(of(Command::Get).as_bytes()) && !is_get(set.as_bytes()));
        assert!(set.starts_with("*3\r\n$3\r\nSET\r\n$4\r\nv8:0\r\n$8\r\n") && set.len() == 37, "{set}");
    }

    #[test]
    fn a_mix_has_its_share_of_reads_and_its_popular_keys() {
        // Returns how many of 20,000 commands are GETs, and how many name the first key.
        let counts = |reads_percent, popularity| {
            let work = Work::new(Command::Mix { reads_percent, popularity }, 1, 1, 8).among(1_000);
            let (source, mut rng) =
                (Source::endless(work), <SmallRng as rand::SeedableRng>::seed_from_u64(1));
            let mut out = Vec::new();
            assert!((0..20_000).all(|_| source.next(&mut out, &mut Vec::new(), &mut rng)));
            let text = String::from_utf8(out).unwrap();
            assert!(!text.contains("\nv8:1000\r"));
            ["\nGET\r", "\nv8:0\r"].map(|word| text.matches(word).count())
        };
        let [reads, first] = counts(95, Popularity::Even);
        assert!((18_800..19_200).contains(&reads) && first < 50, "{reads} {first}");
        // By Zipf's law, the first of 1,000 keys gets 13 % of the commands.
        let [reads, first] = counts(100, Popularity::Zipfian);
        assert!(reads == 20_000 && (2_400..3_100).contains(&first), "{reads} {first}");
    }

    #[test]
    fn large_values_have_fewer_keys() {
        let keys = |bytes| Work::new(Command::Set, 1, 1, bytes).keys;
        assert_eq!([keys(64), keys(1 << 10), keys(64 << 10), keys(1 << 20)], [KEYS, KEYS, 2048, 128]);
    }
}
