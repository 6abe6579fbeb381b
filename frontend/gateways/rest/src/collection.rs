//! Collections as JSON.
//!
//! | Type | JSON |
//! |---|---|
//! | hash | `{"field":"value",…}` |
//! | list, set | `["item",…]` |
//! | sorted set | `{"member":1.5,…}`, the lowest score first; an infinite one is `"inf"` or `"-inf"` |
//! | stream | `[{"id":"1-0","fields":[["field","value"],…]},…]` |
//! | JSON | the document |
//! | Bloom filter | `{"capacity":100,"error_rate":0.01,"expansion":2,"filters":1,"items":0,"size":252}` |
//!
//! Bytes that are not UTF-8 are written as [`Text`] says.

use std::sync::Arc;

use bytes::Bytes;
use serde::ser::{Error, Serialize, Serializer};
use serde_json::value::RawValue;
use tercet_common::value::StreamId;
use tercet_common::{Content, Row, UnixMillis, Value};
use tercet_coordinator::api::{Coordinator, OpError, check_loadable, data_of};

use super::json::{Text, as_text};
use super::v1::value::{Score, StreamEntry};

/// Renders a live row for a client: a string as it is, a collection as JSON.
pub(super) fn shown(row: &Row, now: UnixMillis) -> Result<Bytes, OpError> {
    let value = match &row.content {
        Content::Value { data_type, data, .. } => Some(Value::decode(*data_type, data)?),
        Content::Open { open, .. } => Some(open.value().clone()),
        Content::Tombstone | Content::Large { .. } => None,
    };
    Ok(match value {
        None | Some(Value::String(_) | Value::Rope(_)) => data_of(row),
        Some(value) => serde_json::to_vec(&Json(&value, now)).map_or_else(|_| data_of(row), Bytes::from),
    })
}

/// Renders a row like [`shown`], and fetches its pages if it has any. Fails if that takes more memory than is left.
pub(super) async fn fetch_shown(
    row: Arc<Row>,
    now: UnixMillis,
    coordinator: &Coordinator,
) -> Result<Bytes, OpError> {
    if !row.content.is_paged() {
        return shown(&row, now);
    }
    let len = row.content.data_len();
    check_loadable(len)?;
    coordinator.load_whole(len, move || shown(&row, now)).await?
}

/// A value to be serialized as JSON, without the fields and members that have expired by the given time.
pub(super) struct Json<'a>(pub(super) &'a Value, pub(super) UnixMillis);

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::String(bytes) => out.serialize_str(&as_text(bytes)),
            Value::Rope(rope) => Text(rope.to_bytes()).serialize(out),
            Value::Hash(hash) => {
                out.collect_map(hash.iter(self.1).map(|(name, field)| (Text(name), Text(field.value))))
            }
            Value::List(list) => out.collect_seq(list.iter().map(Text)),
            Value::Set(set) => out.collect_seq(set.as_of(self.1).iter().map(Text)),
            Value::SortedSet(set) => {
                out.collect_map(set.iter().map(|(member, score)| (Text(member), Score(score.get()))))
            }
            Value::Stream(stream) => {
                out.collect_seq(stream.range(StreamId::MIN..=StreamId::MAX).map(|entry| {
                    let mut words = entry.words().map(Text);
                    let fields = std::iter::from_fn(|| words.next().zip(words.next())).collect();
                    StreamEntry { id: Some(entry.id.to_string()), fields }
                }))
            }
            Value::Bloom(bloom) => serde_json::json!({
                "capacity": bloom.capacity(),
                "error_rate": bloom.error_rate(),
                "expansion": bloom.expansion(),
                "filters": bloom.layer_count(),
                "items": bloom.item_count(),
                "size": bloom.reserved_bytes(),
            })
            .serialize(out),
            Value::Json(json) => {
                let text = json.to_text();
                serde_json::from_slice::<&RawValue>(text.as_bytes()).map_err(S::Error::custom)?.serialize(out)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_commands::testing::{Store, words};
    use tercet_common::memory::{Headroom, MemoryLimits};
    use tercet_common::pages::{MemorySource, Pager, Source};
    use tercet_common::value::{Field, Hash, Open};
    use tercet_common::{Ballot, Incarnation, Key, VectorClock};
    use tercet_coordinator::Busy;
    use tercet_coordinator::memory::MemoryEngine;

    use super::*;

    /// Runs a command on an empty store, and returns the rendering of the key `k`.
    fn after(command: &str) -> String {
        let mut store = Store::default();
        store.run(&words(command));
        let key = Key::new(Store::DATABASE, "k").unwrap();
        let value = &store.entries[&key].value;
        let content = Content::Value {
            data_type: value.data_type(),
            data: value.encode(),
            expires_at: None,
            is_blessed: false,
        };
        let row = Row { key, ballot: Ballot::ZERO, clock: VectorClock::new(), content, checksum: None };
        String::from_utf8(shown(&row, store.now).unwrap().to_vec()).unwrap()
    }

    #[test]
    fn each_collection_type_is_rendered_as_json() {
        for (command, json) in [
            ("set k [1]", "[1]"),
            (r#"hset k a 1 b "\xff""#, r#"{"a":"1","b":"data:;base64,/w=="}"#),
            ("rpush k b a b", r#"["b","a","b"]"#),
            (r#"json.set k $ {"b":1.0,"a":[]}"#, r#"{"b":1.0,"a":[]}"#),
            ("sadd k a", r#"["a"]"#),
            ("zadd k 2 b 1.5 a inf c", r#"{"a":1.5,"b":2.0,"c":"inf"}"#),
            ("xadd k 1-2 a 1 a 2", r#"[{"id":"1-2","fields":[["a","1"],["a","2"]]}]"#),
        ] {
            assert_eq!(after(command), json, "{command}");
        }
    }

    /// A source of pages that takes the process to its ceiling of memory when it is read.
    struct Costly {
        stored: MemorySource,
        headroom: Headroom,
    }

    impl Source for Costly {
        fn read(&self, pages: Vec<Key>) -> Option<Vec<Bytes>> {
            self.headroom.set_resident(self.headroom.ceiling());
            self.stored.read(pages)
        }
    }

    #[tokio::test]
    async fn a_collection_in_pages_is_loaded_and_rendered_only_while_memory_is_left() {
        const FIELDS: usize = 40_000;
        let (key, now) = (Key::new(Store::DATABASE, "k").unwrap(), UnixMillis(0));
        let source = Arc::new(Costly { stored: MemorySource::default(), headroom: Headroom::new(64 << 20) });
        let pager = |nth| Pager::new(Incarnation(nth), 1 << 30, source.clone());
        let mut hash = Hash::default();
        for nth in 0..FIELDS {
            hash.insert(nth.to_string().into(), Field { value: "value".into(), expires_at: None }, now);
        }
        let written = Open::made(Value::Hash(hash)).write_pages(&pager(1), &key, |page, bytes| {
            source.stored.0.lock().insert(page, bytes);
            true
        });
        let (data_type, root) = written.finish().unwrap().root(&key).unwrap();
        let [short, plenty] = [(); 2].map(|()| Coordinator::new(MemoryEngine::new()));
        short
            .hub()
            .limit_memory(&MemoryLimits { headroom: source.headroom.clone(), ..MemoryLimits::default() });
        // Each pager has to read the pages anew.
        let row = |nth| {
            let open = Arc::new(Open::from_root(&pager(nth), &key, data_type, &root).unwrap());
            let (key, content) = (key.clone(), Content::Open { open, expires_at: None, is_blessed: false });
            Arc::new(Row { key, ballot: Ballot::ZERO, clock: VectorClock::new(), content, checksum: None })
        };

        source.headroom.set_resident(0);
        let refused = fetch_shown(row(2), now, &short).await;
        assert_eq!(refused.err(), Some(OpError::Busy(Busy::Memory)));
        source.headroom.set_resident(0);
        let refused = tercet_coordinator::loaded(row(4), &source.headroom).await;
        assert_eq!(refused.err(), Some(OpError::Busy(Busy::Memory)));
        let json = fetch_shown(row(3), now, &plenty).await.unwrap();
        let fields: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(&json).unwrap();
        assert_eq!(fields.len(), FIELDS);
    }
}
