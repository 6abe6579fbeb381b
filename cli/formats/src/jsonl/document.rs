//! Reads the form in which `GET /v1/kv/{key}` returns a key. It is described in `docs/rest.md#values-as-json`.

use anyhow::{Context, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use indexmap::IndexMap;
use serde::Deserialize;
use tercet_common::{Database, Key, Value};

use super::stream::Id;
use super::{Text, hash, list, parse, sorted_set, stream};
use crate::Record;

/// A string with this prefix stands for the bytes whose base64 follows.
const DATA_URL: &str = "data:;base64,";

/// Bytes as REST writes them: as text, or as a data URL.
#[derive(PartialEq, Eq, Hash, Deserialize)]
#[serde(try_from = "Text")]
pub(crate) struct UrlText(pub(crate) Bytes);

impl TryFrom<Text> for UrlText {
    type Error = String;

    fn try_from(Text(text): Text) -> Result<Self, String> {
        match text.strip_prefix(DATA_URL.as_bytes()).map(|encoded| BASE64_STANDARD.decode(encoded)) {
            None => Ok(Self(text)),
            Some(Ok(bytes)) => Ok(Self(bytes.into())),
            Some(Err(error)) => Err(format!("invalid base64 after `{DATA_URL}` ({error})")),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StreamEntry {
    id: Id,
    fields: Vec<[UrlText; 2]>,
}

/// Whether a value has a shape that REST writes and `tercet export` does not.
pub(super) fn has_rest_shape(data_type: &str, json: &str) -> bool {
    match data_type {
        "hash" | "zset" | "MBbloom--" => json.starts_with('{'),
        "stream" => json.strip_prefix('[').is_some_and(|entries| entries.trim_start().starts_with('{')),
        _ => false,
    }
}

pub(super) fn value(data_type: &str, json: &str) -> anyhow::Result<Value> {
    let items = || anyhow::Ok(parse::<Vec<UrlText>>(json)?.into_iter().map(|item| item.0));
    Ok(match data_type {
        "string" => Value::String(parse::<UrlText>(json)?.0),
        "list" => list(items()?),
        "set" => Value::Set(items()?.collect()),
        "hash" => hash(members::<UrlText>(json)?.map(|(name, value)| (name, value.0, None))),
        "zset" => sorted_set(members(json)?)?,
        "stream" => {
            let words = |fields: Vec<[UrlText; 2]>| fields.into_iter().flatten().map(|word| word.0).collect();
            let entries = parse::<Vec<StreamEntry>>(json)?.into_iter();
            stream(entries.map(|entry| (entry.id, words(entry.fields))), None)?
        }
        "MBbloom--" => bail!("REST gives only the figures of a Bloom filter: save it with `tercet export`"),
        other => super::value(other, json, None)?,
    })
}

/// Builds the record of a string's `Content-Type` as a backup holds it: the hash of the key, followed by the
/// JSON that the REST gateway stores.
pub(super) fn media_type_record(record: &Record, media_type: &str) -> anyhow::Result<Bytes> {
    let Value::String(value) = &record.value else { bail!("only a string has a `content_type`") };
    let database = u16::try_from(record.database).ok().and_then(Database::new).context("`db` is too high")?;
    let stored = serde_json::json!({
        "db": record.database,
        "key": format!("{DATA_URL}{}", BASE64_STANDARD.encode(&record.key)),
        "hash": blake3::hash(value).to_string(),
        "media_type": media_type,
    });
    Ok([&Key::new(database, record.key.clone())?.hash().0[..], stored.to_string().as_bytes()].concat().into())
}

/// Parses a JSON object, and returns its members in their order, which matters because a small hash preserves it.
fn members<'a, V: Deserialize<'a>>(json: &'a str) -> anyhow::Result<impl Iterator<Item = (Bytes, V)>> {
    Ok(parse::<IndexMap<UrlText, V>>(json)?.into_iter().map(|(name, value)| (name.0, value)))
}
