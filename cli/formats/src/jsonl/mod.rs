//! Reads the JSON lines that `tercet export` writes, and the documents that REST returns. Both are
//! described in `cli/transfer/FORMATS.md#json-lines`.

pub(crate) mod array;
mod document;
mod stream;

use std::io::{BufRead, Read};
use std::ops::Range;

use anyhow::{Context, anyhow, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tercet_commands::double;
use tercet_common::value::{
    Bloom, Field, Hash, Json, List, Score, Set, SortedSet, Stream, StreamEntry, json,
};
use tercet_common::{UnixMillis, Value};
use tercet_settings::text;

pub(crate) use self::document::UrlText;
use self::stream::Id;
pub use self::stream::StreamState;
use crate::{BEFORE_ALL, Entry, Input, Record, shown};

/// The range of expiry times that are evidently in seconds instead of milliseconds. Read as seconds, they lie between
/// the years 2001 and 5138. Read as milliseconds, they lie before 1974.
const SECONDS: Range<i64> = 1_000_000_000..100_000_000_000;

/// One JSON record, which describes one key. An unknown member is an error, because it may be another tool's name for
/// the expiry or the database.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    #[serde(default)]
    db: u64,
    key: Text,
    r#type: String,
    expires_at: Option<i64>,
    #[serde(default)]
    blessed: bool,
    #[serde(borrow)]
    value: &'a RawValue,
    stream: Option<StreamState>,
    // Only the documents of REST have the remaining members.
    expires_at_ms: Option<i64>,
    content_type: Option<String>,
    etag: Option<String>,
}

/// Bytes that are a JSON string if they are UTF-8, and `{"base64":"…"}` otherwise.
#[derive(Deserialize)]
#[serde(try_from = "Written")]
pub struct Text(pub Bytes);

#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = "expected a string or {\"base64\":…}")]
enum Written {
    Plain(String),
    Encoded { base64: String },
}

impl Serialize for Text {
    fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match str::from_utf8(&self.0) {
            Ok(text) => out.serialize_str(text),
            Err(_) => out.collect_map([("base64", BASE64_STANDARD.encode(&self.0))]),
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

/// One field of an exported hash: its name, its value, and optionally its expiry in Unix milliseconds.
#[derive(Deserialize)]
struct HashField(Text, Text, #[serde(default)] Option<i64>);

/// One member of an exported set: its name, or its name and its expiry in Unix milliseconds.
#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "expected a string, {\"base64\":…}, or one of them in an array with its expiry"
)]
enum SetMember {
    Lasting(Text),
    Expiring(Text, i64),
}

/// Gives each entry to `take`. No line may be longer than `line_bytes_max`. A record whose first line
/// is only `{`, as `jq` prints it, goes on until its braces are closed.
pub(crate) fn read(
    input: &mut Input<impl Read>,
    line_bytes_max: usize,
    mut take: impl FnMut(Entry) -> anyhow::Result<()>,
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
        if lines.trim_ascii() == b"{" {
            let mut braces = Braces { depth: 1, ..Braces::default() };
            while braces.depth > 0
                && let len @ 1.. = input.read_until(b'\n', &mut lines)?
            {
                lines[lines.len() - len..].iter().for_each(|byte| _ = braces.feed(*byte));
                number += 1;
            }
        }
        ensure!(lines.len() < line_bytes_max, "{}: it is longer than {line_bytes_max} bytes", place());
        take_records(&lines, place, &mut take)?;
    }
}

/// Gives the entries of each record in `text` to `take`. `place` says in an error where the text is.
fn take_records(
    text: &[u8],
    place: impl Fn() -> String,
    take: &mut impl FnMut(Entry) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    // REST ends a document with no line break, so a file may have several on one line.
    for line in serde_json::Deserializer::from_slice(text).into_iter() {
        let (record, media_type) = line.map_err(syntax_error).and_then(record).with_context(&place)?;
        take(Entry::Record(Box::new(record)))?;
        media_type.map(Entry::MediaType).into_iter().try_for_each(&mut *take)?;
    }
    Ok(())
}

/// Counts the open braces of a JSON text, ignoring those inside strings.
#[derive(Default)]
struct Braces {
    depth: i64,
    is_in_string: bool,
    is_escaped: bool,
}

impl Braces {
    /// Takes the next byte, and returns the number of braces that are open after it.
    fn feed(&mut self, byte: u8) -> i64 {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'\\' => self.is_escaped = true,
            b'"' => self.is_in_string = !self.is_in_string,
            b'{' if !self.is_in_string => self.depth += 1,
            b'}' if !self.is_in_string => self.depth -= 1,
            _ => {}
        }
        self.depth
    }
}

fn syntax_error(error: serde_json::Error) -> anyhow::Error {
    match error.is_eof() {
        true => anyhow!("it is cut off"),
        false if error.line() > 1 => anyhow!("{}, in line {} of the record", cause(&error), error.line()),
        false => anyhow!("{}, in column {}", cause(&error), error.column()),
    }
}

/// Converts a JSON line into the key and value that it describes, and the record of its `Content-Type` if it has one.
fn record(line: Line<'_>) -> anyhow::Result<(Record, Option<Bytes>)> {
    let (data_type, json) = (line.r#type.as_str(), line.value.get());
    // The two forms write bytes that are not UTF-8 differently, so a line is read wholly in one of them.
    let is_document = line.etag.is_some()
        || line.expires_at_ms.is_some()
        || line.content_type.is_some()
        || document::has_rest_shape(data_type, json);
    let (key, value) = if is_document {
        ensure!(line.stream.is_none(), "a document of REST has no member `stream`");
        (UrlText::try_from(line.key).map_err(anyhow::Error::msg)?.0, document::value(data_type, json))
    } else {
        (line.key.0, value(data_type, json, line.stream))
    };
    let value = value.with_context(|| format!("the value of key {}", shown(&key)))?;
    ensure!(
        line.expires_at.and(line.expires_at_ms).is_none(),
        "it has both `expires_at` and `expires_at_ms`"
    );
    let expires_at =
        expiry(line.expires_at.or(line.expires_at_ms)).with_context(|| format!("key {}", shown(&key)))?;
    let record = Record { database: line.db, key, value, expires_at, is_blessed: line.blessed };
    let media_type = line.content_type.map(|name| document::media_type_record(&record, &name)).transpose()?;
    Ok((record, media_type))
}

/// Refuses a time that is evidently in seconds, since its key or field would be dropped as long expired.
fn expiry(at: Option<i64>) -> anyhow::Result<Option<UnixMillis>> {
    match at {
        Some(at) if SECONDS.contains(&at) => {
            bail!("the expiry {at} seems to be in seconds, but must be in milliseconds: write {at}000")
        }
        _ => Ok(at.map(UnixMillis)),
    }
}

fn value(data_type: &str, json: &str, state: Option<StreamState>) -> anyhow::Result<Value> {
    ensure!(state.is_none() || data_type == "stream", "only a stream has the member `stream`");
    Ok(match data_type {
        "string" => Value::String(parse::<Text>(json)?.0),
        "list" => list(parse::<Vec<Text>>(json)?.into_iter().map(|item| item.0)),
        "set" => {
            let members = parse::<Vec<SetMember>>(json)?;
            let name = |(SetMember::Lasting(name) | SetMember::Expiring(name, _)): &SetMember| name.0.clone();
            let mut set = Set::from_iter(members.iter().map(name));
            for member in members {
                if let SetMember::Expiring(name, at) = member {
                    set.insert_until(name.0, expiry(Some(at))?);
                }
            }
            Value::Set(set)
        }
        "hash" => {
            let field = |HashField(name, value, at)| Ok((name.0, value.0, expiry(at)?));
            hash(parse::<Vec<_>>(json)?.into_iter().map(field).collect::<anyhow::Result<Vec<_>>>()?)
        }
        "zset" => {
            sorted_set(parse::<Vec<(Text, _)>>(json)?.into_iter().map(|(member, score)| (member.0, score)))?
        }
        "stream" => {
            let words = |fields: Vec<[Text; 2]>| fields.into_iter().flatten().map(|word| word.0).collect();
            stream(parse::<Vec<_>>(json)?.into_iter().map(|(id, fields)| (id, words(fields))), state)?
        }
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

fn list(items: impl Iterator<Item = Bytes>) -> Value {
    let mut list = List::default();
    items.for_each(|item| list.insert(list.len(), item));
    Value::List(list)
}

/// Builds a hash from the name, the value and the expiry of each field.
fn hash(fields: impl IntoIterator<Item = (Bytes, Bytes, Option<UnixMillis>)>) -> Value {
    let mut hash = Hash::default();
    for (name, value, expires_at) in fields {
        hash.insert(name, Field { value, expires_at }, BEFORE_ALL);
    }
    Value::Hash(hash)
}

fn sorted_set<'a>(members: impl IntoIterator<Item = (Bytes, &'a RawValue)>) -> anyhow::Result<Value> {
    let mut set = SortedSet::default();
    // serde_json's own conversion may be off in the last digit.
    for (member, score) in members {
        let text = score.get().trim_matches('"').as_bytes();
        let score = double::parse_clamped(text).and_then(Score::new);
        set.insert(member, score.with_context(|| format!("{} is not a score", shown(text)))?);
    }
    Ok(Value::SortedSet(set))
}

/// Builds a stream from the id of each entry, and its fields and values in turn.
fn stream(
    entries: impl Iterator<Item = (Id, Vec<Bytes>)>,
    state: Option<StreamState>,
) -> anyhow::Result<Value> {
    let mut stream = Stream::default();
    for (Id(id), words) in entries {
        ensure!(!words.is_empty(), "entry {id} has no fields");
        ensure!(stream.add(StreamEntry::new(id, &words)), "entry {id} is out of order");
    }
    if let Some(state) = state {
        state.apply(&mut stream)?;
    }
    Ok(Value::Stream(stream.into()))
}

fn parse<'a, T: Deserialize<'a>>(json: &'a str) -> anyhow::Result<T> {
    serde_json::from_str(json).map_err(|error| anyhow!(cause(&error)))
}

/// Returns the message of a JSON error without its position, which would not count from the start of the file.
fn cause(error: &serde_json::Error) -> String {
    let message = error.to_string();
    message.rsplit_once(" at line ").map_or(&*message, |(cause, _)| cause).to_owned()
}
