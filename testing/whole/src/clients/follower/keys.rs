//! The keys that the simulated follower holds, and how each step of the replication stream changes them.

use std::collections::BTreeMap;

use prost::Message;
use tercet_common::{DataType, Database, UnixMillis, Value};
use tercet_proto::frontends::FollowerStep;
use tercet_proto::frontends::follower_step::Action;

use crate::model::Numbers;

struct Entry {
    value: Value,
    expires_at: Option<UnixMillis>,
}

/// A follower's keys in the two databases that clients use. An expired key is hidden, and stays until the stream
/// deletes it.
#[derive(Default)]
pub(super) struct Keys([BTreeMap<String, Entry>; 2]);

/// The value of a key as clients can read it.
#[derive(Debug, PartialEq)]
pub(super) enum Shown {
    Absent,
    String(String),
    List(Vec<String>),
    Hash(BTreeMap<String, String>),
}

impl Shown {
    pub(super) fn numbers(self) -> Numbers {
        let texts = match self {
            Self::Absent => Vec::new(),
            Self::String(text) => vec![text],
            Self::List(items) => items,
            Self::Hash(fields) => fields.into_values().collect(),
        };
        texts.iter().filter_map(|text| text.parse().ok()).collect()
    }
}

fn text(bytes: impl AsRef<[u8]>) -> String {
    String::from_utf8_lossy(bytes.as_ref()).into_owned()
}

impl Keys {
    pub(super) fn names(&self, database: usize) -> Vec<String> {
        self.0[database].keys().cloned().collect()
    }

    pub(super) fn show(&self, database: usize, name: &str) -> Shown {
        let now = UnixMillis::now();
        let is_live = |it: &&Entry| it.expires_at.is_none_or(|at| !at.is_over(now)) && !it.value.is_gone(now);
        match self.0[database].get(name).filter(is_live).map(|entry| &entry.value) {
            None => Shown::Absent,
            Some(Value::List(list)) => Shown::List(list.iter().map(text).collect()),
            Some(Value::Hash(hash)) => {
                Shown::Hash(hash.iter(now).map(|(name, field)| (text(name), text(field.value))).collect())
            }
            Some(string) => Shown::String(text(string.encode())),
        }
    }

    /// Decodes a sequence of the replication stream's steps, and applies them to the keys. Returns the time in the last
    /// heartbeat (`Moment`) among them, if there is one. Fails if a step is malformed or does not fit the keys.
    pub(super) fn apply(&mut self, mut steps: &[u8]) -> Result<Option<UnixMillis>, String> {
        let mut moment = None;
        while !steps.is_empty() {
            let step =
                FollowerStep::decode_length_delimited(&mut steps).map_err(|error| error.to_string())?;
            moment = self.apply_step(step)?.or(moment);
        }
        Ok(moment)
    }

    fn apply_step(&mut self, step: FollowerStep) -> Result<Option<UnixMillis>, String> {
        if step.database.try_into().ok().and_then(Database::new).is_some_and(|it| it.is_hidden()) {
            return Ok(None);
        }
        let (name, expires_at) = (text(&step.key), step.expires_at_ms.map(UnixMillis));
        let keys = self.0.get_mut(step.database as usize).ok_or("a step names an unused database")?;
        match step.action.ok_or("a step has no action")? {
            Action::Delete(_) => drop(keys.remove(&name)),
            Action::Value(data) => {
                let data_type = step.data_type.try_into().ok().and_then(DataType::from_code);
                let value = data_type.and_then(|data_type| Value::decode(data_type, &data).ok());
                let value = value.ok_or_else(|| format!("the value of `{name}` is damaged"))?;
                keys.insert(name, Entry { value, expires_at });
            }
            Action::Edits(edits) => {
                let value = keys.remove(&name).and_then(|entry| entry.value.with_edits(&edits).ok());
                let value = value.ok_or_else(|| format!("an edit does not fit `{name}`"))?;
                keys.insert(name, Entry { value, expires_at });
            }
            Action::FlushAll(true) => *self = Self::default(),
            Action::FlushAll(false) => keys.clear(),
            Action::SwapWith(other @ 0..=1) => self.0.swap(step.database as usize, other as usize),
            Action::SwapWith(_) => return Err("a swap names an unused database".to_owned()),
            Action::Moment(moment) => return Ok(Some(UnixMillis(moment.time_ms))),
        }
        Ok(None)
    }
}
