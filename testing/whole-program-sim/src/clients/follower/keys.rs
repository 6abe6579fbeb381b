//! The keys that the simulated follower holds, as clients would read them.

use std::collections::{BTreeMap, BTreeSet};

use tercet_common::{UnixMillis, Value};
use tercet_followers::testing::Replica;

use crate::model::Numbers;

/// A follower's keys in the two databases that clients use. An expired key is hidden, and stays until the stream
/// deletes it.
#[derive(Default)]
pub(super) struct Keys(pub(super) Replica);

/// The value of a key as clients can read it.
#[derive(Debug, PartialEq)]
pub(super) enum Shown {
    Absent,
    String(String),
    List(Vec<String>),
    Set(BTreeSet<String>),
    Hash(BTreeMap<String, String>),
}

impl Shown {
    pub(super) fn numbers(self) -> Numbers {
        let texts = match self {
            Self::Absent => Vec::new(),
            Self::String(text) => vec![text],
            Self::List(items) => items,
            Self::Set(members) => members.into_iter().collect(),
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
        self.0.names(database as u64).map(text).collect()
    }

    pub(super) fn show(&self, database: usize, name: &str) -> Shown {
        let now = UnixMillis::now();
        let entry = self.0.get(database as u64, name.as_bytes());
        let live =
            entry.filter(|it| it.expires_at.is_none_or(|at| !at.is_over(now)) && !it.value.is_gone(now));
        match live.map(|entry| &entry.value) {
            None => Shown::Absent,
            Some(Value::List(list)) => Shown::List(list.iter().map(text).collect()),
            Some(Value::Set(set)) => Shown::Set(set.as_of(now).iter().map(text).collect()),
            Some(Value::Hash(hash)) => {
                Shown::Hash(hash.iter(now).map(|(name, field)| (text(name), text(field.value))).collect())
            }
            Some(string) => Shown::String(text(string.encode())),
        }
    }
}
