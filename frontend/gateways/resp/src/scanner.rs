//! The scanner, which finds complete commands in the bytes that a client sends.
//!
//! Clients send flat arrays of bulk strings, or lines of text ("inline commands", for people with
//! telnet); nothing else is a command (RESP specification, "Sending commands to a Redis server").
//! The scanner accepts exactly these two. It cannot nest, keeps its place between reads (no byte is
//! looked at twice), allocates for what has arrived and never for what was merely announced, and
//! refuses what is over a limit before buffering it. Limits and error texts are those of Redis 7.2;
//! three departures are stricter: length lines and bulk strings must end in CRLF, a command has a
//! total bound, and at most four million arguments (Redis: 2^31 - 1).
//!
//! ```text
//! Start ──"*2\r\n"──▶ BulkHeader ──"$3\r\n"──▶ Bulk(3) ──"GET\r\n"──▶ BulkHeader ──▶ … ──▶ a command
//!   └──"PING\r\n"──▶ a command
//! ```

use bytes::{Buf, Bytes, BytesMut};
use tercet_commands::inline;
use tercet_commands::{Property, parse_i64};
use tercet_session::command::table::TABLE;

/// The maximum length, in bytes, of an inline command, and of a line that announces the length of
/// an array or a bulk string.
pub const LINE_BYTES_MAX: usize = 64 * 1024;
/// The most arguments of a command: enough for a million keys with their values.
pub const ARGS_MAX: usize = 4 * 1024 * 1024;
/// The maximum number of arguments of a command from a client that has not authenticated.
pub const UNAUTHENTICATED_ARGS_MAX: usize = 10;
/// The same limit on a port that is open to discovery, where a client may subscribe to all of Sentinel's events at once.
const DISCOVERY_ARGS_MAX: usize = 64;
/// The maximum length in bytes of an argument from a client that has not authenticated.
pub const UNAUTHENTICATED_BULK_BYTES_MAX: usize = 16 * 1024;
/// The size, in bytes, from which an argument shares the read buffer. Smaller ones are copied, so
/// that a long-lived key does not keep a whole buffer alive.
const SHARED_BULK_BYTES_MIN: usize = 64 * 1024;
/// Arguments up to this size are copied into a chunk that they share: most commands are made of
/// nothing else, and an allocation for each word would cost more than all the rest of scanning.
/// Keeping such a word keeps its whole chunk in memory.
const SMALL_BULK_BYTES_MAX: usize = 128;
const CHUNK_BYTES: usize = 512;
/// The maximum number of argument slots that are allocated on the strength of a command's announced
/// length, before the arguments arrive.
const ARGS_RESERVED_MAX: usize = 8;
/// The memory, in bytes, that each argument takes besides its content. It counts towards the limit
/// on a command's size.
const ARG_OVERHEAD_BYTES: usize = std::mem::size_of::<Bytes>();

/// The current limits on a connection's input.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub authenticated: bool,
    pub bulk_bytes_max: usize,
    /// The maximum total size of one command's arguments in bytes, including the overhead of each.
    pub command_bytes_max: usize,
}

/// A violation of the protocol or of a limit in a client's input. The rest of the input cannot be
/// parsed, so the connection ends after this error is sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    #[error("ERR Protocol error: invalid multibulk length")]
    MultibulkLength,
    #[error("ERR Protocol error: unauthenticated multibulk length")]
    UnauthenticatedMultibulkLength,
    #[error("ERR Protocol error: too big mbulk count string")]
    MultibulkLineTooLong,
    #[error("ERR Protocol error: expected '$', got '{got}'")]
    ExpectedBulk { got: char },
    #[error("ERR Protocol error: invalid bulk length")]
    BulkLength,
    #[error("ERR Protocol error: unauthenticated bulk length")]
    UnauthenticatedBulkLength,
    #[error("ERR Protocol error: too big bulk count string")]
    BulkLineTooLong,
    #[error("ERR Protocol error: bulk string without CRLF at its end")]
    BulkEnd,
    #[error("ERR Protocol error: command of more than {max} bytes")]
    CommandTooLong { max: usize },
    #[error(
        "ERR Protocol error: payload of more than {max} bytes; raise value-bytes-max, or use `tercet import`"
    )]
    PayloadTooLong { max: usize },
    #[error("ERR Protocol error: too big inline request")]
    InlineTooLong,
    #[error("ERR Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
}

impl ProtocolError {
    /// Whether the command only exceeds the limits before a login. The scanner has then left the offending header in
    /// the input, and can go on with other limits.
    pub(super) fn needs_login(&self) -> bool {
        matches!(self, Self::UnauthenticatedMultibulkLength | Self::UnauthenticatedBulkLength)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum State {
    #[default]
    Start,
    BulkHeader,
    /// The scanner awaits the content of an argument of this many bytes.
    Bulk(usize),
}

/// An incremental parser that takes RESP arrays and inline commands off a client's input. It keeps
/// its place within an incomplete command between reads.
#[derive(Debug, Default)]
pub struct Scanner {
    state: State,
    args: Vec<Bytes>,
    /// The unused rest of the buffer into which small arguments are copied, so that they share one
    /// allocation.
    chunk: BytesMut,
    /// The number of arguments of the current command that have not arrived yet.
    missing: usize,
    /// The number of bytes at the start of the input that are known to hold no line end, and need
    /// not be searched again.
    searched: usize,
    /// The size of the current command so far, in bytes: the announced length of each argument,
    /// plus its overhead.
    weight: usize,
    /// Whether the client has come to a port that is open to discovery.
    is_discovery: bool,
}

impl Scanner {
    pub(super) fn new(is_discovery: bool) -> Self {
        Self { is_discovery, ..Self::default() }
    }

    /// Takes the next complete command off `buf`, and returns its words: never empty, and with the
    /// name first. Returns `Ok(None)` if more input is needed.
    ///
    /// After an error the rest of the input cannot be parsed, so this must not be called again, unless the error
    /// [needs a login](ProtocolError::needs_login).
    pub fn next(&mut self, buf: &mut BytesMut, limits: &Limits) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        loop {
            let complete = match self.state {
                State::Start => match buf.first() {
                    None => return Ok(None),
                    Some(b'*') => self.multibulk_header(buf, limits)?,
                    Some(_) => self.inline(buf)?,
                },
                State::BulkHeader => self.bulk_header(buf, limits)?,
                State::Bulk(len) => self.bulk(buf, len)?,
            };
            if !complete {
                return Ok(None);
            }
            if self.state == State::Start && !self.args.is_empty() {
                self.weight = 0;
                return Ok(Some(std::mem::take(&mut self.args)));
            }
        }
    }

    /// Returns the bytes that the scanner holds for the arguments of an incomplete command, outside
    /// the input buffer. The content of an argument that is only announced does not count.
    pub fn held_bytes(&self) -> usize {
        if let State::Bulk(announced) = self.state { self.weight - announced } else { self.weight }
    }

    pub(super) fn is_between_commands(&self) -> bool {
        self.state == State::Start
    }

    /// Writes the incomplete command that this scanner has consumed so far back to `out`, as RESP. Another
    /// scanner that reads these bytes ends up in the same state.
    pub(super) fn write_unfinished(&self, out: &mut BytesMut) {
        if self.state != State::Start {
            write_words(self.args.len() + self.missing, &self.args, out);
        }
        if let State::Bulk(len) = self.state {
            out.extend_from_slice(format!("${len}\r\n").as_bytes());
        }
    }

    fn multibulk_header(&mut self, buf: &mut BytesMut, limits: &Limits) -> Result<bool, ProtocolError> {
        let Some((count, len)) = self.length_line(buf, ProtocolError::MultibulkLineTooLong)? else {
            return Ok(false);
        };
        let count = count.ok_or(ProtocolError::MultibulkLength)?;
        let end = line_end(buf, len, ProtocolError::MultibulkLength)?;
        // Redis takes counts below one for an empty command.
        let count = usize::try_from(count).unwrap_or(0);
        if count > ARGS_MAX {
            return Err(ProtocolError::MultibulkLength);
        }
        if !limits.authenticated
            && count > if self.is_discovery { DISCOVERY_ARGS_MAX } else { UNAUTHENTICATED_ARGS_MAX }
        {
            return Err(ProtocolError::UnauthenticatedMultibulkLength);
        }
        buf.advance(end);
        self.missing = count;
        if count > 0 {
            self.state = State::BulkHeader;
        }
        Ok(true)
    }

    fn bulk_header(&mut self, buf: &mut BytesMut, limits: &Limits) -> Result<bool, ProtocolError> {
        let Some((length, len)) = self.length_line(buf, ProtocolError::BulkLineTooLong)? else {
            return Ok(false);
        };
        if buf[0] != b'$' {
            return Err(ProtocolError::ExpectedBulk { got: char::from(buf[0]) });
        }
        let length = length.and_then(|n| usize::try_from(n).ok());
        let length = length.ok_or(ProtocolError::BulkLength)?;
        if length > limits.bulk_bytes_max {
            self.check_payload(length, limits)?;
        }
        let end = line_end(buf, len, ProtocolError::BulkLength)?;
        if length > UNAUTHENTICATED_BULK_BYTES_MAX && !limits.authenticated {
            return Err(ProtocolError::UnauthenticatedBulkLength);
        }
        buf.advance(end);
        self.weight = self.weight.saturating_add(length + ARG_OVERHEAD_BYTES);
        if self.weight > limits.command_bytes_max {
            return Err(ProtocolError::CommandTooLong { max: limits.command_bytes_max });
        }
        self.state = State::Bulk(length);
        Ok(true)
    }

    /// Refuses an argument that is larger than a value, unless it is the payload of RESTORE and fits into a command.
    #[cold]
    fn check_payload(&self, length: usize, limits: &Limits) -> Result<(), ProtocolError> {
        let max = limits.command_bytes_max;
        match &self.args[..] {
            [name, _key, _ttl] if TABLE.find(name).is_some_and(|entry| entry.is(Property::TakesPayload)) => {
                if length > max {
                    Err(ProtocolError::PayloadTooLong { max })
                } else {
                    Ok(())
                }
            }
            _ => Err(ProtocolError::BulkLength),
        }
    }

    /// Parses a line such as `*3` or `$5` at the start of `buf`, without consuming it. Returns
    /// `None` if the line is incomplete, and otherwise its number (`None` if invalid) and its
    /// length without CRLF.
    #[inline]
    fn length_line(
        &mut self,
        buf: &[u8],
        too_long: ProtocolError,
    ) -> Result<Option<(Option<i64>, usize)>, ProtocolError> {
        let digit = |byte: u8| i64::from(byte - b'0');
        // Nearly all lines are so short that a search for their end would not pay.
        let (number, len) = match *buf {
            [b'*' | b'$', ones @ b'0'..=b'9', b'\r', _, ..] => (digit(ones), 2),
            [b'*' | b'$', tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', _, ..] => {
                (10 * digit(tens) + digit(ones), 3)
            }
            _ => return Ok(self.line(buf, too_long)?.map(|len| (buf.get(1..len).and_then(parse_i64), len))),
        };
        self.searched = 0;
        Ok(Some((Some(number), len)))
    }

    fn bulk(&mut self, buf: &mut BytesMut, len: usize) -> Result<bool, ProtocolError> {
        let Some(end) = buf.get(len..len + 2) else { return Ok(false) };
        if end != b"\r\n" {
            return Err(ProtocolError::BulkEnd);
        }
        let (arg, rest) = match len >= SHARED_BULK_BYTES_MIN {
            true => (buf.split_to(len).freeze(), 2),
            false => (self.copy(&buf[..len]), len + 2),
        };
        if self.args.is_empty() {
            // Reserve a slot for each announced argument, but only up to a typical command's
            // number.
            self.args = Vec::with_capacity(self.missing.min(ARGS_RESERVED_MAX));
        }
        self.args.push(arg);
        buf.advance(rest);
        self.missing -= 1;
        self.state = if self.missing == 0 { State::Start } else { State::BulkHeader };
        Ok(true)
    }

    fn copy(&mut self, arg: &[u8]) -> Bytes {
        if arg.len() > SMALL_BULK_BYTES_MAX {
            return Bytes::copy_from_slice(arg);
        }
        if self.chunk.capacity() < arg.len() {
            self.chunk = BytesMut::with_capacity(CHUNK_BYTES);
        }
        self.chunk.extend_from_slice(arg);
        self.chunk.split().freeze()
    }

    fn inline(&mut self, buf: &mut BytesMut) -> Result<bool, ProtocolError> {
        let Some(end) = self.find(buf, b'\n', ProtocolError::InlineTooLong)? else { return Ok(false) };
        let line = &buf[..end];
        self.args = inline::split(line.trim_suffix(b"\r")).ok_or(ProtocolError::UnbalancedQuotes)?;
        buf.advance(end + 1);
        Ok(true)
    }

    /// Returns the length of the line at the start of `buf`, without its CR. Returns `None` until the CR and
    /// one more byte have arrived, and the error `too_long` if the line exceeds the limit.
    fn line(&mut self, buf: &[u8], too_long: ProtocolError) -> Result<Option<usize>, ProtocolError> {
        let end = self.find(buf, b'\r', too_long)?;
        if let Some(cr) = end.filter(|cr| cr + 1 == buf.len()) {
            self.searched = cr;
            return Ok(None);
        }
        Ok(end)
    }

    fn find(
        &mut self,
        buf: &[u8],
        byte: u8,
        too_long: ProtocolError,
    ) -> Result<Option<usize>, ProtocolError> {
        let found = memchr::memchr(byte, &buf[self.searched..]).map(|at| self.searched + at);
        if found.unwrap_or(buf.len()) > LINE_BYTES_MAX {
            return Err(too_long);
        }
        self.searched = if found.is_some() { 0 } else { buf.len() };
        Ok(found)
    }
}

/// Appends a command to `out` as a RESP array of bulk strings, from which [`Scanner::next`] reads
/// the same words.
pub(super) fn write_command(words: &[Bytes], out: &mut BytesMut) {
    write_words(words.len(), words, out);
}

fn write_words(count: usize, words: &[Bytes], out: &mut BytesMut) {
    out.extend_from_slice(format!("*{count}\r\n").as_bytes());
    for word in words {
        out.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

/// Returns the length of a line of `len` bytes with its CRLF, or `error` if no LF follows its CR.
fn line_end(buf: &[u8], len: usize, error: ProtocolError) -> Result<usize, ProtocolError> {
    if buf.get(len + 1) != Some(&b'\n') {
        return Err(error);
    }
    Ok(len + 2)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LIMITS: Limits =
        Limits { authenticated: true, bulk_bytes_max: 1024 * 1024, command_bytes_max: 4 * 1024 * 1024 };
    const BEFORE_AUTH: Limits = Limits { authenticated: false, ..LIMITS };

    /// Scans input that arrives in the given chunks. Returns all its commands, and the error that
    /// ended it, if any.
    fn scan<'a>(
        chunks: impl IntoIterator<Item = &'a [u8]>,
        limits: &Limits,
    ) -> (Vec<Vec<Bytes>>, Result<(), ProtocolError>) {
        let (mut scanner, mut buf, mut commands) = (Scanner::default(), BytesMut::new(), Vec::new());
        for chunk in chunks {
            buf.extend_from_slice(chunk);
            loop {
                match scanner.next(&mut buf, limits) {
                    Ok(Some(command)) => commands.push(command),
                    Ok(None) => break,
                    Err(e) => return (commands, Err(e)),
                }
            }
        }
        (commands, Ok(()))
    }

    fn refusal(input: &[u8], limits: &Limits) -> String {
        scan([input], limits).1.unwrap_err().to_string()
    }

    fn encode(command: &[Vec<u8>]) -> Vec<u8> {
        let mut out = format!("*{}\r\n", command.len()).into_bytes();
        for arg in command {
            out.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
            out.extend_from_slice(arg);
            out.extend_from_slice(b"\r\n");
        }
        out
    }

    /// Checks that arguments of all sizes are scanned unchanged: small ones that share a chunk, larger ones
    /// with buffers of their own, and those of a command in the middle of which a chunk fills up.
    #[test]
    fn arguments_around_the_size_of_a_chunk_are_scanned_unchanged() {
        let sizes =
            [0, 1, SMALL_BULK_BYTES_MAX - 1, SMALL_BULK_BYTES_MAX, SMALL_BULK_BYTES_MAX + 1, CHUNK_BYTES];
        let commands: Vec<Vec<Vec<u8>>> = (0..50u8)
            .map(|n| (1..=sizes.len()).map(|i| vec![n; sizes[(usize::from(n) + i) % sizes.len()]]).collect())
            .collect();
        let input: Vec<u8> = commands.iter().flat_map(|command| encode(command)).collect();
        let (scanned, end) = scan(input.chunks(100), &LIMITS);
        assert_eq!(end, Ok(()));
        assert_eq!(scanned, commands);
    }

    #[test]
    fn arrays_and_lines_are_commands_and_empty_ones_are_skipped() {
        let input = b"*0\r\n*-1\r\n\r\n   \r\n*2\r\n$3\r\nGET\r\n$0\r\n\r\nPING \"a b\"\nECHO x\r\n";
        let (commands, end) = scan([&input[..]], &LIMITS);
        assert_eq!(commands, [vec!["GET", ""], vec!["PING", "a b"], vec!["ECHO", "x"]]);
        assert_eq!(end, Ok(()));
    }

    #[test]
    fn malformed_input_is_refused_with_the_errors_of_redis() {
        for (input, text) in [
            ("*x\r\n", "invalid multibulk length"),
            ("*\r\n", "invalid multibulk length"),
            ("*01\r\n", "invalid multibulk length"),
            ("*4194305\r\n", "invalid multibulk length"),
            ("*99999999999999999999\r\n", "invalid multibulk length"),
            ("*1\rX", "invalid multibulk length"),
            ("*1\r\n*1\r\n", "expected '$', got '*'"),
            ("*1\r\n:1\r\n", "expected '$', got ':'"),
            ("*1\r\n$-1\r\n", "invalid bulk length"),
            ("*1\r\n$1048577\r\n", "invalid bulk length"),
            ("*1\r\n$18446744073709551616\r\n", "invalid bulk length"),
            ("*1\r\n$1\r\nab\r\n", "bulk string without CRLF at its end"),
            ("SET \"k\r\n", "unbalanced quotes in request"),
        ] {
            assert_eq!(refusal(input.as_bytes(), &LIMITS), format!("ERR Protocol error: {text}"), "{input}");
        }
    }

    #[test]
    fn endless_lines_are_refused() {
        let long = "1".repeat(LINE_BYTES_MAX + 1);
        for (start, text) in [
            ("*", "too big mbulk count string"),
            ("*1\r\n$", "too big bulk count string"),
            ("PING ", "too big inline request"),
        ] {
            let input = format!("{start}{long}");
            assert_eq!(refusal(input.as_bytes(), &LIMITS), format!("ERR Protocol error: {text}"));
        }
    }

    #[test]
    fn limits_before_authentication_are_small() {
        assert_eq!(refusal(b"*11\r\n", &BEFORE_AUTH), "ERR Protocol error: unauthenticated multibulk length");
        assert_eq!(
            refusal(b"*1\r\n$16385\r\n", &BEFORE_AUTH),
            "ERR Protocol error: unauthenticated bulk length"
        );
        assert_eq!(scan([&b"*10\r\n$16384\r\n"[..]], &BEFORE_AUTH).1, Ok(()));
    }

    #[test]
    fn only_the_payload_of_restore_may_be_larger_than_a_value() {
        let limits = Limits { bulk_bytes_max: 20, command_bytes_max: 1_000, ..LIMITS };
        let command = |name: &str, at: usize, len: usize| {
            let mut words =
                vec![name.into(), b"k".to_vec(), b"0".to_vec(), b"p".to_vec(), b"REPLACE".to_vec()];
            words[at] = vec![b'x'; len];
            encode(&words)
        };
        for name in ["restore", "RESTORE-ASKING"] {
            let (commands, end) = scan(command(name, 3, 500).chunks(7), &limits);
            assert_eq!((commands[0][3].len(), end), (500, Ok(())));
            assert!(refusal(&command(name, 3, 1_001), &limits).contains("value-bytes-max"));
        }
        for (name, at) in [("restore", 1), ("restore", 4), ("hset", 3)] {
            assert_eq!(refusal(&command(name, at, 21), &limits), "ERR Protocol error: invalid bulk length");
        }
    }

    #[test]
    fn the_total_size_of_the_arguments_is_limited() {
        let limits = Limits { command_bytes_max: 1_000, ..LIMITS };
        let command = encode(&vec![b"x".to_vec(); 1_000]);
        assert_eq!(refusal(&command, &limits), "ERR Protocol error: command of more than 1000 bytes");
    }

    #[test]
    fn nothing_is_allocated_for_announced_sizes() {
        let (mut scanner, mut buf) = (Scanner::default(), BytesMut::from(&b"*1048576\r\n$1048576\r\n"[..]));
        let capacity = buf.capacity();
        assert_eq!(scanner.next(&mut buf, &LIMITS), Ok(None));
        assert!(scanner.args.capacity() == 0 && buf.capacity() <= capacity);
    }

    #[test]
    fn small_arguments_do_not_pin_the_buffer_and_large_ones_are_not_copied() {
        let large = vec![7; SHARED_BULK_BYTES_MIN];
        let mut buf = BytesMut::from(&encode(&[b"SET".to_vec(), large])[..]);
        let whole = buf.as_ptr_range();
        let args = Scanner::default().next(&mut buf, &LIMITS).unwrap().unwrap();
        assert!(!whole.contains(&args[0].as_ptr()));
        assert!(whole.contains(&args[1].as_ptr()));
    }

    proptest! {
        /// Checks that the scanner finds the same commands and errors however the input is split into reads.
        #[test]
        fn splits_do_not_matter(
            commands in prop::collection::vec(prop::collection::vec(prop::collection::vec(any::<u8>(), 0..6), 1..4), 0..4),
            tail in prop::sample::select(vec![&b""[..], b"*1\r\n+x\r\n", b"*x\r\n", b"a \"b\r\n", b"PING\r\n", b"*1\r\n$1\r"]),
            cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..8),
        ) {
            let mut stream: Vec<u8> = commands.iter().flat_map(|c| encode(c)).collect();
            stream.extend_from_slice(tail);
            let mut cuts: Vec<usize> = cuts.iter().map(|c| c.index(stream.len() + 1)).collect();
            cuts.extend([0, stream.len()]);
            cuts.sort_unstable();
            let whole = scan([&stream[..]], &LIMITS);
            prop_assert_eq!(&scan(cuts.windows(2).map(|w| &stream[w[0]..w[1]]), &LIMITS), &whole);
            prop_assert_eq!(&scan(stream.chunks(1), &LIMITS), &whole);
        }

        #[test]
        fn agrees_with_the_redis_protocol_crate(
            command in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..64), 1..8),
        ) {
            use redis_protocol::resp2::{decode::decode, types::OwnedFrame};
            let bytes = encode(&command);
            let (frame, used) = decode(&bytes).unwrap().unwrap();
            let expected = OwnedFrame::Array(command.iter().cloned().map(OwnedFrame::BulkString).collect());
            prop_assert_eq!((frame, used), (expected, bytes.len()));
            prop_assert_eq!(scan([&bytes[..]], &LIMITS), (vec![command.into_iter().map(Bytes::from).collect()], Ok(())));
        }

        #[test]
        fn arbitrary_input_causes_no_panic(bytes in prop::collection::vec(any::<u8>(), 0..512)) {
            let (_, whole) = scan([&bytes[..]], &LIMITS);
            let (_, pieces) = scan(bytes.chunks(3), &LIMITS);
            prop_assert_eq!(whole, pieces);
        }
    }
}
