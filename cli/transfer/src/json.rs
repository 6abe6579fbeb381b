//! Keys as JSON lines. The format is described in `cli/transfer/FORMATS.md#json-lines`.

use std::io::{self, Write};

use serde::{Serialize, Serializer};
use serde_json::json;
use tercet_commands::double;
use tercet_common::value::StreamId;
use tercet_common::{UnixMillis, Value};
use tercet_formats::{StreamState, Text};

use super::Record;
use super::snapshot::Sink;

#[derive(Serialize)]
struct Line<'a> {
    db: u64,
    key: Text,
    r#type: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<i64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    blessed: bool,
    value: Contents<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stream: Option<StreamState>,
}

pub(super) struct Lines<W> {
    pub(super) out: W,
    /// The cluster's time before the snapshot began. Hash fields that expire after it are written, because they may be
    /// renewed meanwhile.
    pub(super) began: UnixMillis,
    /// The number of content types that were left out.
    pub(super) media_types: usize,
}

impl<W: Write> Sink for Lines<W> {
    fn record(&mut self, record: &Record) -> io::Result<()> {
        let line = Line {
            db: record.database,
            key: Text(record.key.clone()),
            r#type: record.value.data_type().name(),
            expires_at: record.expires_at.map(|at| at.0),
            blessed: record.is_blessed,
            value: Contents(&record.value, self.began),
            stream: if let Value::Stream(stream) = &record.value { StreamState::of(stream) } else { None },
        };
        serde_json::to_writer(&mut self.out, &line)?;
        self.out.write_all(b"\n")
    }

    /// Counts a content type as left out. The format has no place for it, since every line is a key.
    fn media_type(&mut self, _: &[u8]) -> io::Result<()> {
        self.media_types += 1;
        Ok(())
    }
}

/// A value to be serialized as JSON. Fields and members that have expired by the given time are left out.
struct Contents<'a>(&'a Value, UnixMillis);

impl Serialize for Contents<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::String(_) | Value::Rope(_) => Text(self.0.encode()).serialize(out),
            Value::List(list) => out.collect_seq(list.iter().map(Text)),
            Value::Set(set) if !set.has_expiries() => out.collect_seq(set.iter().map(Text)),
            Value::Set(set) => {
                out.collect_seq(set.as_of(self.1).to_set().with_expiries().map(|(member, at)| match at {
                    Some(at) => json!([Text(member), at.0]),
                    None => json!(Text(member)),
                }))
            }
            Value::Hash(hash) => {
                out.collect_seq(hash.iter(self.1).map(|(name, field)| match field.expires_at {
                    Some(at) => json!([Text(name), Text(field.value), at.0]),
                    None => json!([Text(name), Text(field.value)]),
                }))
            }
            Value::SortedSet(set) => out.collect_seq(set.iter().map(|(member, score)| match score.get() {
                score if score.is_finite() => json!([Text(member), score]),
                score => json!([Text(member), double::format(score)]),
            })),
            Value::Bloom(bloom) => out.collect_seq(bloom.pieces().map(|(_, piece)| Text(piece.into()))),
            Value::Json(json) => {
                serde_json::from_slice::<&serde_json::value::RawValue>(json.to_text().as_bytes())
                    .map_err(serde::ser::Error::custom)?
                    .serialize(out)
            }
            Value::Stream(stream) => {
                out.collect_seq(stream.range(StreamId::MIN..=StreamId::MAX).map(|entry| {
                    let words: Vec<_> = entry.words().map(Text).collect();
                    json!([entry.id.to_string(), Vec::from_iter(words.chunks(2))])
                }))
            }
        }
    }
}
