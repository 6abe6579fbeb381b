//! Values that clients send as JSON, in the forms that [`crate::collection`] writes.

use bytes::Bytes;
use indexmap::IndexMap;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use tercet_commands::double;
use tercet_common::DataType;
use tercet_common::value::json::Text as Canonical;
use utoipa::ToSchema;

use crate::channel::Words;
use crate::json::{self, Text};
use crate::problem::Problem;

/// The type of a value, as Redis's `TYPE` names it.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Type {
    #[default]
    String,
    Hash,
    List,
    Set,
    Zset,
    Stream,
    #[serde(rename = "ReJSON-RL", alias = "json")]
    Json,
    #[serde(rename = "MBbloom--", alias = "bloom")]
    Bloom,
}

impl From<Type> for DataType {
    fn from(named: Type) -> Self {
        match named {
            Type::String => Self::String,
            Type::Hash => Self::Hash,
            Type::List => Self::List,
            Type::Set => Self::Set,
            Type::Zset => Self::SortedSet,
            Type::Stream => Self::Stream,
            Type::Json => Self::Json,
            Type::Bloom => Self::Bloom,
        }
    }
}

/// The JSON of a value whose type is given beside it. Its schema is in [`crate::openapi`].
#[derive(Deserialize, ToSchema)]
#[schema(value_type = Value)]
pub(super) struct AnyValue(Box<RawValue>);

/// A value from a client's request, validated and ready to be stored by Redis commands.
pub(super) enum NewValue {
    String {
        bytes: Bytes,
        media_type: Option<String>,
    },
    /// A collection, which is built by calling `command` on an absent key with each list of arguments.
    Collection {
        command: &'static str,
        calls: Vec<Words>,
    },
    /// A JSON document whose text has been validated.
    Json(Bytes),
}

impl NewValue {
    pub(super) fn parse(named: Type, value: &AnyValue, media_type: Option<&str>) -> Result<Self, Problem> {
        let (text, value) = (value.0.get(), value.0.get().as_bytes());
        let members =
            || json::parse::<Vec<Text>>(value).map(|all| all.into_iter().map(|one| one.0).collect());
        let (command, calls): (_, Vec<Words>) = match named {
            Type::String => {
                return Self::string(json::parse::<Text>(value)?.0, media_type.map(str::as_bytes));
            }
            _ if media_type.is_some() => {
                return Err(Problem::bad_request("only a string has a `content_type`"));
            }
            Type::Json => {
                let checked = Canonical::parse(text)
                    .map_err(|e| Problem::bad_request(format!("unexpected JSON: {e}")))?;
                return Ok(Self::Json(checked.into_bytes()));
            }
            Type::Bloom => return Err(Problem::bad_request("a Bloom filter is created with BF.RESERVE")),
            Type::List => ("rpush", vec![members()?]),
            Type::Set => ("sadd", vec![members()?]),
            Type::Hash => {
                let fields = json::parse::<Pairs<Text>>(value)?.into_iter();
                ("hset", vec![fields.flat_map(|(name, value)| [name.0, value.0]).collect()])
            }
            Type::Zset => {
                let scores = json::parse::<Pairs<Score>>(value)?.into_iter();
                ("zadd", vec![scores.flat_map(|(member, score)| [score.word(), member.0]).collect()])
            }
            Type::Stream => ("xadd", stream_entries(json::parse(value)?)?),
        };
        if calls.iter().all(Vec::is_empty) {
            return Err(Problem::bad_request("a collection needs an element; to empty one, delete its key"));
        }
        Ok(Self::Collection { command, calls })
    }

    pub(super) fn string(bytes: Bytes, media_type: Option<&[u8]>) -> Result<Self, Problem> {
        Ok(Self::String { bytes, media_type: super::media_types::parse(media_type.unwrap_or_default())? })
    }

    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::String { bytes, .. } | Self::Json(bytes) => bytes.len(),
            Self::Collection { calls, .. } => calls.iter().flatten().map(Bytes::len).sum(),
        }
    }
}

/// Converts stream entries to arguments of XADD. It checks that their ids ascend, so that no XADD can fail
/// when half of the stream is written.
fn stream_entries(entries: Vec<StreamEntry>) -> Result<Vec<Words>, Problem> {
    let numbers = |entry: &StreamEntry| -> Option<(u64, u64)> {
        let (ms, seq) = entry.id.as_ref()?.split_once('-')?;
        Some((ms.parse().ok()?, seq.parse().ok()?))
    };
    let last = entries.iter().try_fold((0, 0), |before, entry| numbers(entry).filter(|id| *id > before));
    last.ok_or_else(|| Problem::bad_request("the entries of a stream need ascending ids, from `0-1` on"))?;
    entries.into_iter().map(StreamEntry::words).collect()
}

/// An entry of a stream.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct StreamEntry {
    /// When an entry is added without an id, it gets the next one.
    #[schema(pattern = "^[0-9]+-[0-9]+$")]
    pub(crate) id: Option<String>,
    /// Pairs of name and value.
    #[schema(value_type = Vec<(String, String)>, min_items = 1)]
    pub(crate) fields: Vec<(Text, Text)>,
}

impl StreamEntry {
    /// Converts the entry to the arguments of XADD: its id or `*`, followed by its fields and values.
    pub(super) fn words(self) -> Result<Words, Problem> {
        let id = self.id.map_or(Ok("*".into()), |id| entry_id(id.into()))?;
        Ok([id]
            .into_iter()
            .chain(self.fields.into_iter().flat_map(|(name, value)| [name.0, value.0]))
            .collect())
    }
}

/// Returns `id` if it has the form `ms-seq`, and refuses any other text, which commands would take for an
/// option or a range.
pub(super) fn entry_id(id: Bytes) -> Result<Bytes, Problem> {
    let is_number = |part: &[u8]| !part.is_empty() && part.iter().all(u8::is_ascii_digit);
    match id.split(|byte| *byte == b'-').map(is_number).eq([true, true]) {
        true => Ok(id),
        false => Err(Problem::bad_request("the id of an entry is two numbers, as in `1700000000000-0`")),
    }
}

/// A number, `"inf"` or `"-inf"`. Its schema is in [`crate::openapi`].
#[derive(ToSchema)]
pub(crate) struct Score(pub(crate) f64);

impl Score {
    pub(super) fn word(&self) -> Bytes {
        double::format(self.0).into()
    }
}

impl Serialize for Score {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        if self.0.is_finite() {
            out.serialize_f64(self.0)
        } else {
            out.serialize_str(&double::format(self.0))
        }
    }
}

impl<'de> Deserialize<'de> for Score {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        // From the digits: serde_json's own parser may be off in the last place.
        let score = match <&RawValue>::deserialize(input)?.get() {
            r#""inf""# => Ok(f64::INFINITY),
            r#""-inf""# => Ok(f64::NEG_INFINITY),
            number => number.parse(),
        };
        score.map(Self).map_err(|_| D::Error::custom(r#"a score is a number, "inf" or "-inf""#))
    }
}

/// A JSON object that keeps the order of its members. Of a name that comes twice, the last value counts.
pub(crate) type Pairs<V> = IndexMap<Text, V>;
