//! Reads the JSON lines that `tercet export` writes. The format is described in `docs/backup.md`.

mod stream;

use std::io::{BufRead, Read};

use anyhow::{Context, anyhow, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tercet_commands::double;
use tercet_common::value::{Bloom, Field, Hash, Json, List, Score, SortedSet, Stream, StreamEntry, json};
use tercet_common::{UnixMillis, Value, text};

use self::stream::Id;
pub use self::stream::StreamState;
use crate::{Input, Record, shown};

/// A time at which no field has expired.
const BEFORE_ALL: UnixMillis = UnixMillis(i64::MIN);

/// An unknown member is an error: it may be another tool's name for the expiry or the database.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    #[serde(default)]
    db: u64,
    key: Text,
    r#type: String,
    expires_at: Option<i64>,
    #[serde(borrow)]
    value: &'a RawValue,
    stream: Option<StreamState>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "Written", into = "Written")]
struct Text(Bytes);

#[derive(Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = "expected a string or {\"base64\":…}")]
enum Written {
    Plain(String),
    Encoded { base64: String },
}

impl From<Text> for Written {
    fn from(Text(bytes): Text) -> Self {
        match str::from_utf8(&bytes) {
            Ok(text) => Self::Plain(text.to_owned()),
            Err(_) => Self::Encoded { base64: BASE64_STANDARD.encode(bytes) },
        }
    }
}

impl TryFrom<Written> for Text {
    type Error = String;

    fn try_from(written: Written) -> Result<Self, String> {
        match written {
            Written::Plain(text) => Ok(Self(text.into())),
            Written::Encoded { base64 } => match BASE64_STANDARD.decode(base64) {
                Ok(bytes) => Ok(Self(bytes.into())),
                Err(error) => Err(format!("invalid base64 ({error})")),
            },
        }
    }
}

/// Name, value and expiry.
#[derive(Deserialize)]
struct HashField(Text, Text, #[serde(default)] Option<i64>);

/// Gives each record to `take`. None may be longer than `line_bytes_max`. A record whose first line
/// is only `{`, as `jq` prints it, goes on until its braces are closed.
pub(crate) fn read(
    input: &mut Input<impl Read>,
    line_bytes_max: usize,
    mut take: impl FnMut(Record) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (mut lines, mut number) = (Vec::new(), 0_u64);
    loop {
        // Files that were joined with `cat` have a mark at the start of each.
        if input.peek(text::MARK.len())?.starts_with(text::MARK) {
            input.consume(text::MARK.len());
        }
        number += 1;
        let position = input.position();
        let place = move || format!("line {number}, at byte {position}");
        let mut input = input.take(line_bytes_max as u64);
        lines.clear();
        if input.read_until(b'\n', &mut lines)? == 0 {
            return Ok(());
        }
        let mut depth = i64::from(lines.trim_ascii() == b"{");
        while depth > 0
            && let len @ 1.. = input.read_until(b'\n', &mut lines)?
        {
            depth += braces_opened(&lines[lines.len() - len..]);
            number += 1;
        }
        ensure!(lines.len() < line_bytes_max, "{}: it is longer than {line_bytes_max} bytes", place());
        if !lines.trim_ascii().is_empty() {
            take(record(&lines).with_context(place)?)?;
        }
    }
}

/// Opening braces less closing ones, outside strings.
fn braces_opened(line: &[u8]) -> i64 {
    let (mut bytes, mut opened, mut in_string) = (line.iter(), 0, false);
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => in_string = !in_string,
            b'{' if !in_string => opened += 1,
            b'}' if !in_string => opened -= 1,
            _ => {}
        }
    }
    opened
}

fn record(line: &[u8]) -> anyhow::Result<Record> {
    let line: Line<'_> = serde_json::from_slice(line).map_err(|error| match error.is_eof() {
        true => anyhow!("it is cut off"),
        false if error.line() > 1 => anyhow!("{}, in line {} of the record", cause(&error), error.line()),
        false => anyhow!("{}, in column {}", cause(&error), error.column()),
    })?;
    let value = value(&line.r#type, line.value.get(), line.stream);
    let value = value.with_context(|| format!("the value of key {}", shown(&line.key.0)))?;
    Ok(Record { database: line.db, key: line.key.0, value, expires_at: line.expires_at.map(UnixMillis) })
}

fn value(data_type: &str, json: &str, state: Option<StreamState>) -> anyhow::Result<Value> {
    ensure!(state.is_none() || data_type == "stream", "only a stream has the member `stream`");
    Ok(match data_type {
        "string" => Value::String(parse::<Text>(json)?.0),
        "list" => {
            let mut list = List::default();
            parse::<Vec<Text>>(json)?.into_iter().for_each(|item| list.insert(list.len(), item.0));
            Value::List(list)
        }
        "set" => Value::Set(parse::<Vec<Text>>(json)?.into_iter().map(|member| member.0).collect()),
        "hash" => {
            let mut hash = Hash::default();
            for HashField(name, value, at) in parse::<Vec<_>>(json)? {
                hash.insert(name.0, Field { value: value.0, expires_at: at.map(UnixMillis) }, BEFORE_ALL);
            }
            Value::Hash(hash)
        }
        "zset" => Value::SortedSet(sorted_set(json)?),
        "stream" => Value::Stream(stream(json, state)?.into()),
        "ReJSON-RL" => {
            Value::Json(Json::new(json::Text::parse(json).map_err(|error| anyhow!(cause(&error)))?))
        }
        "MBbloom--" => {
            Value::Bloom(bloom(&parse::<Vec<Text>>(json)?).context("it is no Bloom filter of Tercet")?)
        }
        other => bail!("the type {} is unknown", shown(other.as_bytes())),
    })
}

fn bloom(pieces: &[Text]) -> Option<Bloom> {
    let (header, rest) = pieces.split_first()?;
    let mut bloom = Bloom::from_header(&header.0).ok()?;
    rest.iter().try_for_each(|piece| bloom.load(&piece.0)).ok()?;
    Some(bloom)
}

fn sorted_set(json: &str) -> anyhow::Result<SortedSet> {
    let mut set = SortedSet::default();
    // serde_json's own conversion may be off in the last digit.
    for (member, score) in parse::<Vec<(Text, &RawValue)>>(json)? {
        let text = score.get().trim_matches('"').as_bytes();
        let score = double::parse_clamped(text).and_then(Score::new);
        set.insert(member.0, score.with_context(|| format!("{} is not a score", shown(text)))?);
    }
    Ok(set)
}

fn stream(json: &str, state: Option<StreamState>) -> anyhow::Result<Stream> {
    let mut stream = Stream::default();
    for (Id(id), fields) in parse::<Vec<(Id, Vec<[Text; 2]>)>>(json)? {
        let words = Vec::from_iter(fields.into_iter().flatten().map(|word| word.0));
        ensure!(!words.is_empty(), "entry {id} has no fields");
        ensure!(stream.add(StreamEntry::new(id, &words)), "entry {id} is out of order");
    }
    if let Some(state) = state {
        state.apply(&mut stream)?;
    }
    Ok(stream)
}

fn parse<'a, T: Deserialize<'a>>(json: &'a str) -> anyhow::Result<T> {
    serde_json::from_str(json).map_err(|error| anyhow!(cause(&error)))
}

/// The message without its position, which does not count from the start of the file.
fn cause(error: &serde_json::Error) -> String {
    let message = error.to_string();
    message.rsplit_once(" at line ").map_or(&*message, |(cause, _)| cause).to_owned()
}
