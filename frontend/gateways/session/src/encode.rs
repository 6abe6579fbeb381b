//! Encodes replies as bytes, in RESP2 or RESP3. Upstash's protocol can ask for these bytes too.
//!
//! `redis-protocol` encodes what it can at little cost. ARCHITECTURE.md says why it does not encode the rest.

use std::fmt::NumBuffer;

use bytes::{BufMut, Bytes, BytesMut};
use redis_protocol::resp2::types::BorrowedFrame as Resp2Frame;
use redis_protocol::resp3::types::{BorrowedFrame as Resp3Frame, VerbatimStringFormat};
use redis_protocol::{resp2, resp3};
use smallvec::SmallVec;
use tercet_commands::{Message, Reply, double};

/// The protocol version that HELLO chose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Version {
    #[default]
    Resp2,
    Resp3,
}

impl Version {
    pub fn number(self) -> i64 {
        match self {
            Self::Resp2 => 2,
            Self::Resp3 => 3,
        }
    }
}

/// Appends one reply, with all its nested items, to `out` in the given version of RESP.
pub fn encode(reply: &Reply, version: Version, out: &mut BytesMut) {
    head(reply, version, out);
    match reply {
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
            items.iter().for_each(|item| encode(item, version, out));
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::MapOrPairs(pairs) => {
            for (first, second) in pairs {
                if nests_pairs(reply, version) {
                    length(b'*', 2, out);
                }
                encode(first, version, out);
                encode(second, version, out);
            }
        }
        _ => {}
    }
}

/// Encodes a long reply, and frees it, a slice at a time.
pub struct Slices {
    version: Version,
    /// The remaining elements of each aggregate that has been begun, the innermost last.
    open: Vec<Box<dyn Iterator<Item = Reply> + Send + Sync>>,
    /// The rest of a long bulk string.
    bulk: Bytes,
}

impl Slices {
    pub fn new(reply: Reply, version: Version) -> Self {
        Self { version, open: vec![Box::new(std::iter::once(reply))], bulk: Bytes::new() }
    }

    /// Appends about `bytes` more. Returns whether the reply is complete.
    pub fn encode(&mut self, bytes: usize, out: &mut BytesMut) -> bool {
        let end = out.len() + bytes;
        // It stops only with output left, so the last byte and completion come in the same call.
        loop {
            if !self.bulk.is_empty() {
                out.put(self.bulk.split_to(self.bulk.len().min(bytes)));
                if !self.bulk.is_empty() {
                    return false;
                }
                out.put_slice(b"\r\n");
            }
            let Some(elements) = self.open.last_mut() else { return true };
            if out.len() >= end && elements.size_hint().0 > 0 {
                return false;
            }
            match elements.next() {
                Some(Reply::Bulk(long)) if long.len() > bytes => {
                    length(b'$', long.len(), out);
                    self.bulk = long;
                }
                Some(reply) => self.begin(reply, out),
                None => drop(self.open.pop()),
            }
        }
    }

    fn begin(&mut self, reply: Reply, out: &mut BytesMut) {
        head(&reply, self.version, out);
        let nests_pairs = nests_pairs(&reply, self.version);
        self.open.push(match reply {
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => Box::new(items.into_iter()),
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::MapOrPairs(pairs) => {
                let pairs = pairs.into_iter().map(<[Reply; 2]>::from);
                if nests_pairs { Box::new(pairs.map(Reply::array)) } else { Box::new(pairs.flatten()) }
            }
            _ => return,
        });
    }
}

/// Appends a scalar, or the header of an aggregate.
fn head(reply: &Reply, version: Version, out: &mut BytesMut) {
    match reply {
        Reply::Simple(text) => resp2_frame(&Resp2Frame::SimpleString(text.as_bytes()), out),
        Reply::Error(text) => error(text, out),
        Reply::Integer(n) => integer(*n, out),
        Reply::Bulk(bytes) => bulk(bytes, out),
        Reply::Null if version == Version::Resp2 => out.put_slice(b"$-1\r\n"),
        Reply::NullArray if version == Version::Resp2 => out.put_slice(b"*-1\r\n"),
        Reply::Null | Reply::NullArray => out.put_slice(b"_\r\n"),
        Reply::Array(items) => length(b'*', items.len(), out),
        Reply::Set(items) => length(narrow(version, b'~'), items.len(), out),
        Reply::Push(items) => length(narrow(version, b'>'), items.len(), out),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::MapOrPairs(pairs) => match version {
            _ if nests_pairs(reply, version) => length(b'*', pairs.len(), out),
            Version::Resp2 => length(b'*', 2 * pairs.len(), out),
            Version::Resp3 => length(b'%', pairs.len(), out),
        },
        Reply::Number(digits) | Reply::BigNumber(digits) if version == Version::Resp2 => {
            bulk(digits.as_bytes(), out);
        }
        Reply::Number(digits) => line(b',', digits.as_bytes(), out),
        Reply::BigNumber(digits) => {
            resp3_frame(&Resp3Frame::BigNumber { data: digits.as_bytes(), attributes: None }, out)
        }
        Reply::Double(value) if version == Version::Resp2 => bulk(double::format(*value).as_bytes(), out),
        Reply::Double(value) => line(b',', double::format(*value).as_bytes(), out),
        Reply::Boolean(value) if version == Version::Resp2 => integer((*value).into(), out),
        Reply::Boolean(value) => line(b'#', if *value { b"t" } else { b"f" }, out),
        Reply::Verbatim(text) if version == Version::Resp2 => bulk(text, out),
        Reply::Verbatim(text) => {
            let format = VerbatimStringFormat::Text;
            resp3_frame(&Resp3Frame::VerbatimString { data: text, format, attributes: None }, out);
        }
    }
}

/// A message as its subscriber gets it. `pattern` is the pattern that has matched.
pub fn message_words<'a>(message: &'a Message, pattern: Option<&'a [u8]>) -> SmallVec<&'a [u8], 4> {
    let kind = if message.is_sharded { "smessage" } else { "message" };
    match pattern {
        Some(pattern) => SmallVec::from([b"pmessage", pattern, &message.channel, &message.payload]),
        None => SmallVec::from([kind.as_bytes(), &message.channel, &message.payload]),
    }
}

/// Appends a push of bulk strings without building a [`Reply`]: a message has many receivers.
pub fn encode_push_of_strings(items: &[&[u8]], version: Version, out: &mut BytesMut) {
    length(narrow(version, b'>'), items.len(), out);
    items.iter().for_each(|item| bulk(item, out));
}

/// Appends an error reply, which is the same in RESP2 and RESP3. The text may quote a client's input, so any CR or
/// LF in it is replaced by a space here.
pub(crate) fn error(text: &str, out: &mut BytesMut) {
    match text.contains(['\r', '\n']) {
        true => resp2_frame(&Resp2Frame::Error(&text.replace(['\r', '\n'], " ")), out),
        false => resp2_frame(&Resp2Frame::Error(text), out),
    }
}

/// Appends a RESP2 frame through `redis-protocol`. That crate only estimates the room that a frame needs, so the
/// excess is cut off afterwards.
fn resp2_frame(frame: &Resp2Frame<'_>, out: &mut BytesMut) {
    let end = resp2::encode::extend_encode_borrowed(out, frame, false).expect("the buffer grows");
    out.truncate(end);
}

fn resp3_frame(frame: &Resp3Frame<'_>, out: &mut BytesMut) {
    let end = resp3::encode::complete::extend_encode_borrowed(out, frame, false).expect("the buffer grows");
    out.truncate(end);
}

/// Returns the type byte for an aggregate: `kind` in RESP3, and always `*` in RESP2, which has only
/// arrays.
fn narrow(version: Version, kind: u8) -> u8 {
    if version == Version::Resp2 { b'*' } else { kind }
}

/// Whether a reply of pairs is encoded in this version of RESP with each pair as an array of its own.
fn nests_pairs(reply: &Reply, version: Version) -> bool {
    matches!((reply, version), (Reply::Pairs(_), Version::Resp3) | (Reply::MapOrPairs(_), Version::Resp2))
}

fn bulk(bytes: &[u8], out: &mut BytesMut) {
    // The length line takes at most 23 bytes.
    out.reserve(bytes.len() + 32);
    length(b'$', bytes.len(), out);
    out.put_slice(bytes);
    out.put_slice(b"\r\n");
}

fn line(kind: u8, text: &[u8], out: &mut BytesMut) {
    out.reserve(text.len() + 3);
    out.put_u8(kind);
    out.put_slice(text);
    out.put_slice(b"\r\n");
}

fn integer(n: i64, out: &mut BytesMut) {
    line(b':', n.format_into(&mut NumBuffer::new()).as_bytes(), out);
}

fn length(kind: u8, n: usize, out: &mut BytesMut) {
    line(kind, n.format_into(&mut NumBuffer::new()).as_bytes(), out);
}

/// Estimates the memory that a reply takes, in bytes. Long arrays are sampled.
pub fn reply_bytes(reply: &Reply) -> usize {
    /// The approximate number of elements that are sampled to estimate the size of a longer array in a reply.
    const SAMPLE_LEN: usize = 4096;

    fn sampled<T>(items: &[T], bytes: impl Fn(&T) -> usize) -> usize {
        let step = items.len() / SAMPLE_LEN + 1;
        items.iter().step_by(step).map(bytes).sum::<usize>() * step
    }
    let content = match reply {
        Reply::Simple(text) | Reply::Error(text) => text.len(),
        Reply::Number(text) | Reply::BigNumber(text) => text.len(),
        Reply::Bulk(bytes) | Reply::Verbatim(bytes) => bytes.len(),
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => sampled(items, reply_bytes),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::MapOrPairs(pairs) => {
            sampled(pairs, |(first, second)| reply_bytes(first) + reply_bytes(second))
        }
        _ => 0,
    };
    size_of::<Reply>() + content
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn text(reply: &Reply, version: Version) -> String {
        let mut out = BytesMut::new();
        encode(reply, version, &mut out);
        String::from_utf8(out.to_vec()).unwrap()
    }

    #[test]
    fn each_reply_in_both_versions() {
        for (reply, two, three) in [
            (Reply::OK, "+OK\r\n", "+OK\r\n"),
            (Reply::Error("ERR a\r\nb".into()), "-ERR a  b\r\n", "-ERR a  b\r\n"),
            (Reply::Integer(i64::MIN), ":-9223372036854775808\r\n", ":-9223372036854775808\r\n"),
            (Reply::bulk("ab"), "$2\r\nab\r\n", "$2\r\nab\r\n"),
            (Reply::bulk(""), "$0\r\n\r\n", "$0\r\n\r\n"),
            (Reply::Null, "$-1\r\n", "_\r\n"),
            (Reply::NullArray, "*-1\r\n", "_\r\n"),
            (Reply::Array(vec![Reply::Null]), "*1\r\n$-1\r\n", "*1\r\n_\r\n"),
            (
                Reply::Map(vec![(Reply::bulk("a"), Reply::Integer(1))]),
                "*2\r\n$1\r\na\r\n:1\r\n",
                "%1\r\n$1\r\na\r\n:1\r\n",
            ),
            (
                Reply::Pairs(vec![
                    (Reply::bulk("a"), Reply::Integer(1)),
                    (Reply::bulk("b"), Reply::Integer(2)),
                ]),
                "*4\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n:2\r\n",
                "*2\r\n*2\r\n$1\r\na\r\n:1\r\n*2\r\n$1\r\nb\r\n:2\r\n",
            ),
            (
                Reply::MapOrPairs(vec![(Reply::bulk("a"), Reply::Integer(1))]),
                "*1\r\n*2\r\n$1\r\na\r\n:1\r\n",
                "%1\r\n$1\r\na\r\n:1\r\n",
            ),
            (Reply::Number("1.50".into()), "$4\r\n1.50\r\n", ",1.50\r\n"),
            (Reply::BigNumber("12".into()), "$2\r\n12\r\n", "(12\r\n"),
            (Reply::Set(vec![Reply::Integer(1)]), "*1\r\n:1\r\n", "~1\r\n:1\r\n"),
            (Reply::Double(1.5), "$3\r\n1.5\r\n", ",1.5\r\n"),
            (Reply::Double(f64::NEG_INFINITY), "$4\r\n-inf\r\n", ",-inf\r\n"),
            (Reply::Boolean(true), ":1\r\n", "#t\r\n"),
            (Reply::Boolean(false), ":0\r\n", "#f\r\n"),
            (Reply::Verbatim("hi".into()), "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n"),
            (Reply::Push(vec![]), "*0\r\n", ">0\r\n"),
        ] {
            assert_eq!(text(&reply, Version::Resp2), two, "{reply:?}");
            assert_eq!(text(&reply, Version::Resp3), three, "{reply:?}");
        }
    }

    #[test]
    fn frames_of_any_length_are_appended_exactly() {
        for len in 0..1_100 {
            let digits = "1".repeat(len);
            let reply = Reply::Array(vec![
                Reply::Verbatim(digits.clone().into()),
                Reply::Error(digits.clone().into()),
                Reply::OK,
            ]);
            let expected = format!("*3\r\n={}\r\ntxt:{digits}\r\n-{digits}\r\n+OK\r\n", len + 4);
            assert_eq!(text(&reply, Version::Resp3), expected);
        }
    }

    fn any_reply() -> impl Strategy<Value = Reply> {
        let leaf = prop_oneof![
            any::<i64>().prop_map(Reply::Integer),
            prop::collection::vec(any::<u8>(), 0..16).prop_map(|b| Reply::Bulk(Bytes::from(b))),
            "[ -~\r\n]{0,16}".prop_map(|t| Reply::Error(t.into())),
            Just(Reply::Null),
            Just(Reply::NullArray),
            Just(Reply::OK),
            any::<bool>().prop_map(Reply::Boolean),
            any::<f64>().prop_map(Reply::Double),
            "[ -~]{0,16}".prop_map(|t| Reply::Verbatim(t.into())),
        ];
        leaf.prop_recursive(3, 24, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Reply::Array),
                prop::collection::vec("[a-z]{0,8}".prop_map(Reply::bulk), 0..4).prop_map(Reply::Set),
                prop::collection::vec(("[a-z]{0,8}".prop_map(Reply::bulk), inner.clone()), 0..4)
                    .prop_map(Reply::Map),
                prop::collection::vec((inner.clone(), inner), 0..4).prop_map(Reply::Pairs),
            ]
        })
    }

    proptest! {
        #[test]
        fn slices_are_short_and_add_up_to_the_reply(reply in any_reply(), bytes in 1..20_usize) {
            for version in [Version::Resp2, Version::Resp3] {
                let (mut whole, mut out) = (BytesMut::new(), BytesMut::new());
                encode(&reply, version, &mut whole);
                let mut slices = Slices::new(reply.clone(), version);
                while out.len() < whole.len() {
                    let before = out.len();
                    prop_assert_eq!(slices.encode(bytes, &mut out), out.len() == whole.len());
                    prop_assert!((1..bytes + 40).contains(&(out.len() - before)));
                }
                prop_assert_eq!(out, whole);
            }
        }

        /// The crate `redis-protocol` decodes each encoded reply as exactly one frame, which covers all the bytes
        /// written.
        #[test]
        fn the_redis_protocol_crate_decodes_the_encoded_replies(reply in any_reply()) {
            let mut out = BytesMut::new();
            encode(&reply, Version::Resp2, &mut out);
            let (_, used) = resp2::decode::decode(&out).unwrap().unwrap();
            prop_assert_eq!(used, out.len());
            out.clear();
            encode(&reply, Version::Resp3, &mut out);
            let (_, used) = resp3::decode::complete::decode(&out).unwrap().unwrap();
            prop_assert_eq!(used, out.len());
        }
    }
}
