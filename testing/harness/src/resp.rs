//! A RESP2 and RESP3 codec for test clients: it encodes commands, and decodes replies without losing the details that
//! tests compare.

use std::net::SocketAddr;
use std::{fmt, io};

use bytes::{Buf, BytesMut};
use redis_protocol::resp3::decode::complete::decode_range;
use redis_protocol::resp3::types::RangeFrame;
use tokio::io::{AsyncRead, AsyncReadExt};

/// A RESP2 or RESP3 reply, with the type that it had on the wire. Tests write expected replies in the notation of its
/// `Display`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reply {
    Simple(String),
    Error(String),
    Integer(i64),
    Bulk(Vec<u8>),
    /// RESP2's null bulk string or RESP3's null.
    Null,
    /// RESP2's null array.
    NullArray,
    Array(Vec<Reply>),
    // RESP3 only.
    Map(Vec<(Reply, Reply)>),
    Set(Vec<Reply>),
    Push(Vec<Reply>),
    Double(String),
    Boolean(bool),
    Verbatim(Vec<u8>),
    BigNumber(String),
}

impl Reply {
    pub fn bulk(text: impl AsRef<[u8]>) -> Self {
        Self::Bulk(text.as_ref().to_vec())
    }

    pub fn ok() -> Self {
        Self::Simple("OK".to_owned())
    }

    /// Returns the text of this error reply. Panics, and so fails the test, if the reply is not an error.
    pub fn expect_error(&self) -> &str {
        match self {
            Self::Error(text) => text,
            other => panic!("not an error: {other}"),
        }
    }

    pub fn expect_text(&self) -> String {
        match self {
            Self::Simple(text) => text.clone(),
            Self::Bulk(bytes) | Self::Verbatim(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            other => panic!("not a text: {other}"),
        }
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |f: &mut fmt::Formatter<'_>, open, items: &[Self], close| {
            f.write_str(open)?;
            for (i, item) in items.iter().enumerate() {
                write!(f, "{}{item}", if i == 0 { "" } else { ", " })?;
            }
            f.write_str(close)
        };
        match self {
            Self::Simple(text) => write!(f, "{text}"),
            Self::Error(text) => write!(f, "({text})"),
            Self::Integer(n) => write!(f, "{n}"),
            Self::Bulk(bytes) => f.write_str(&shown(bytes)),
            Self::Null => f.write_str("nil"),
            Self::NullArray => f.write_str("nil-array"),
            Self::Array(items) => list(f, "[", items, "]"),
            Self::Set(items) => list(f, "set[", items, "]"),
            Self::Push(items) => list(f, "push[", items, "]"),
            Self::Map(fields) => {
                f.write_str("{")?;
                for (i, (name, value)) in fields.iter().enumerate() {
                    write!(f, "{}{name}: {value}", if i == 0 { "" } else { ", " })?;
                }
                f.write_str("}")
            }
            Self::Double(text) => write!(f, "double {text}"),
            Self::Boolean(value) => write!(f, "{value}"),
            Self::Verbatim(bytes) => write!(f, "text {}", shown(bytes)),
            Self::BigNumber(text) => write!(f, "big {text}"),
        }
    }
}

/// A parsed `MOVED` error, which sends a client to the frontend that serves a hash slot.
#[derive(Clone, Copy, Debug)]
pub struct Moved {
    pub slot: u16,
    pub to: SocketAddr,
}

impl Moved {
    pub fn parse(error: &str) -> Option<Self> {
        let (slot, to) = error.strip_prefix("MOVED ")?.split_once(' ')?;
        Some(Self { slot: slot.parse().ok()?, to: to.parse().ok()? })
    }
}

/// Encodes a command as clients send it, as a RESP array of bulk strings.
pub fn encode<A: AsRef<[u8]>>(args: &[A]) -> Vec<u8> {
    let mut out = Vec::new();
    append(&mut out, args);
    out
}

/// Appends a command to `out`, encoded as a RESP array of bulk strings.
pub fn append<A: AsRef<[u8]>>(out: &mut Vec<u8>, args: &[A]) {
    header(out, b'*', args.len());
    args.iter().for_each(|arg| bulk(out, arg.as_ref()));
}

#[inline]
pub fn bulk(out: &mut Vec<u8>, part: &[u8]) {
    header(out, b'$', part.len());
    out.extend_from_slice(part);
    out.extend_from_slice(b"\r\n");
}

#[inline]
pub fn header(out: &mut Vec<u8>, kind: u8, count: usize) {
    out.push(kind);
    decimal(out, count as u64);
    out.extend_from_slice(b"\r\n");
}

/// Appends the decimal digits of `number` to `out`, without the cost of the formatting machinery.
#[inline]
pub fn decimal(out: &mut Vec<u8>, mut number: u64) {
    let mut digits = [0; 20];
    let mut at = digits.len();
    loop {
        at -= 1;
        digits[at] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            break;
        }
    }
    out.extend_from_slice(&digits[at..]);
}

/// Returns the bytes as quoted and escaped text for a message, leaving out the middle if they are long.
pub fn shown(bytes: &[u8]) -> String {
    // Enough for INFO, which tests match in this form.
    const SHOWN_MAX: usize = 8_000;
    const END_BYTES: usize = 200;
    match bytes.len() {
        0..=SHOWN_MAX => format!("\"{}\"", bytes.escape_ascii()),
        len => {
            let (head, tail) = (&bytes[..END_BYTES], &bytes[len - END_BYTES..]);
            format!("\"{}\"…\"{}\" ({len} bytes)", head.escape_ascii(), tail.escape_ascii())
        }
    }
}

/// Turns the bytes of a connection into replies.
///
/// `redis-protocol` decodes the scalars. Aggregates are assembled here, because its frames drop
/// what tests compare: the order in maps and sets, and which of RESP2's two nulls was sent.
#[derive(Debug, Default)]
pub struct Decoder {
    /// The received bytes that are not decoded yet. The caller appends new ones here.
    pub input: BytesMut,
    /// Incomplete aggregates, outermost first: type byte, number of items, and the items so far.
    open: Vec<(u8, usize, Vec<Reply>)>,
}

impl Decoder {
    /// Whether all input has been returned as replies.
    pub fn is_empty(&self) -> bool {
        self.input.is_empty() && self.open.is_empty()
    }

    /// Reads the next reply from `stream`, or returns `None` if the connection is closed or reset first. Fails if the
    /// bytes are not RESP. This method is cancel-safe.
    pub async fn read(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Reply>> {
        const READ_BYTES: usize = 16 << 10;
        loop {
            if let Some(reply) = self.decode()? {
                return Ok(Some(reply));
            }
            self.input.reserve(READ_BYTES);
            if let Ok(0) | Err(_) = stream.read_buf(&mut self.input).await {
                return Ok(None);
            }
        }
    }

    /// Decodes the next reply from `input`, or returns `None` if more input is needed.
    pub fn decode(&mut self) -> io::Result<Option<Reply>> {
        loop {
            let reply = match self.open.pop_if(|(_, count, items)| items.len() == *count) {
                Some((kind, _, items)) => aggregate(kind, items),
                None => {
                    let Some(end) = self.input.iter().position(|byte| *byte == b'\n') else {
                        return Ok(None);
                    };
                    let invalid = || io::Error::other(format!("not RESP: {}", shown(&self.input)));
                    let line = self.input[..end].strip_suffix(b"\r").filter(|line| !line.contains(&b'\r'));
                    let (reply, length) = match line.ok_or_else(invalid)? {
                        b"$-1" => (Reply::Null, end + 1),
                        b"*-1" => (Reply::NullArray, end + 1),
                        [kind @ (b'*' | b'~' | b'>' | b'%'), count @ ..] => {
                            let count: u32 = String::from_utf8_lossy(count).parse().map_err(|_| invalid())?;
                            let items = count as usize * if *kind == b'%' { 2 } else { 1 };
                            self.open.push((*kind, items, Vec::new()));
                            self.input.advance(end + 1);
                            continue;
                        }
                        _ => match decode_range(&self.input).map_err(|_| invalid())? {
                            Some((frame, length)) => {
                                (scalar(frame, &self.input[..length]).ok_or_else(invalid)?, length)
                            }
                            None => return Ok(None),
                        },
                    };
                    self.input.advance(length);
                    reply
                }
            };
            match self.open.last_mut() {
                Some((_, _, items)) => items.push(reply),
                None => return Ok(Some(reply)),
            }
        }
    }
}

fn scalar(frame: RangeFrame, bytes: &[u8]) -> Option<Reply> {
    let line = bytes.strip_suffix(b"\r\n")?.get(1..)?;
    let text = || String::from_utf8_lossy(line).into_owned();
    Some(match frame {
        RangeFrame::SimpleString { .. } => Reply::Simple(text()),
        RangeFrame::SimpleError { .. } => Reply::Error(text()),
        RangeFrame::Double { .. } => Reply::Double(text()),
        RangeFrame::BigNumber { .. } => Reply::BigNumber(text()),
        RangeFrame::Number { data, .. } => Reply::Integer(data),
        RangeFrame::Boolean { data, .. } => Reply::Boolean(data),
        RangeFrame::Null if line.is_empty() => Reply::Null,
        RangeFrame::BlobString { data: (from, to), .. } => Reply::bulk(&bytes[from..to]),
        RangeFrame::VerbatimString { data: (from, to), .. } => Reply::Verbatim(bytes[from..to].to_vec()),
        _ => return None,
    })
}

fn aggregate(kind: u8, items: Vec<Reply>) -> Reply {
    match kind {
        b'*' => Reply::Array(items),
        b'~' => Reply::Set(items),
        b'>' => Reply::Push(items),
        _ => {
            let mut items = items.into_iter();
            Reply::Map(std::iter::from_fn(|| items.next().zip(items.next())).collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_may_arrive_byte_by_byte() {
        let mut decoder = Decoder::default();
        for byte in b"*5\r\n$3\r\na\r\n\r\n%1\r\n$-1\r\n*-1\r\n,1.50\r\n~1\r\n*0\r\n=5\r\ntxt:x\r\n" {
            assert_eq!(decoder.decode().unwrap(), None);
            decoder.input.extend([*byte]);
        }
        let expected = r#"["a\r\n", {nil: nil-array}, double 1.50, set[[]], text "x"]"#;
        assert_eq!(decoder.decode().unwrap().unwrap().to_string(), expected);
        assert!(decoder.is_empty());
    }

    #[test]
    fn malformed_replies_are_errors() {
        for text in ["+OK\n", "$1\r\nab\r\n", "-ERR a\rb\r\n", "?\r\n", "\r\n", "*-2\r\n", ":x\r\n"] {
            assert!(Decoder { input: text.into(), open: Vec::new() }.decode().is_err(), "{text:?}");
        }
    }
}
