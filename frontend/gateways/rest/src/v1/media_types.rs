//! Keeps the `Content-Type` of values.
//!
//! A value stays a plain string for Redis clients and in SQL. Its type is a record in a hidden
//! database, written in one transaction with the value. The record holds a hash of the value, so
//! it stops applying when a Redis client writes other bytes, and Redis commands need not know of
//! it. A sweep removes the records of keys that are gone.
//!
//! Once the cluster has had shards, records lie in their keys' partitions. An older one stays where it is
//! until a transaction needs it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use tercet_commands::Entry;
use tercet_common::{Content, Database, Key, PARTITIONS, PartitionId, Row, Value};
use tercet_coordinator::snapshot::media_types::described_key;
use tercet_coordinator::{Change, CommitError, Coordinator, OpError, RowId, ScanFilter};
use tercet_core::transactions::names;
use tokio::time::{Instant, sleep};

use crate::body::OCTET_STREAM;
use crate::caller::Caller;
use crate::json::{self, Text};
use crate::problem::Problem;

const MEDIA_TYPE_BYTES_MAX: usize = 1024;
const SWEEP_INTERVAL: Duration = Duration::from_hours(1);
/// How often the sweep of unused media type records checks the number of evicted keys, to decide whether to
/// start early.
const EVICTIONS_INTERVAL: Duration = Duration::from_secs(30);
const SWEPT_AT_ONCE_AFTER_EVICTIONS: usize = 128;
const SWEEP_PAGE_RECORDS: usize = 500;

/// The record of a value's media type, in the form in which it is stored as JSON.
#[derive(Serialize, Deserialize)]
struct Record {
    db: u16,
    key: Text,
    /// The BLAKE3 hash of the value, in hexadecimal. The record applies only while the stored value has this
    /// hash.
    hash: String,
    media_type: String,
}

/// Validates a client's content type, and returns the type to store. Returns `None` for the default type,
/// which needs no record.
pub(super) fn parse(sent: &[u8]) -> Result<Option<String>, Problem> {
    if sent.len() > MEDIA_TYPE_BYTES_MAX || !sent.iter().all(|byte| matches!(byte, b'\t' | b' '..=b'~')) {
        return Err(Problem::bad_request(format!(
            "a content type is at most {MEDIA_TYPE_BYTES_MAX} characters of printable ASCII"
        )));
    }
    let is_default = sent.is_empty() || OCTET_STREAM == *sent;
    Ok((!is_default).then(|| String::from_utf8_lossy(sent).into_owned()))
}

/// Returns the name of a key's media type record. That of a key in a cache is in the cache too.
pub(super) fn record_of(caller: &Caller, key: &Key) -> Key {
    match caller.app.gateway.is_cache(key.database()) {
        true => names::media_type(key, true).within(Database::CACHE_RECORDS),
        false => names::media_type(key, caller.app.gateway.failover.was_resharded()),
    }
}

/// Returns the media type record that `key` had before the cluster had shards, if it still exists. That
/// record applies only if the key has none in its own partition. Returns `None` if the cluster has never had
/// shards.
pub(super) async fn old_record(caller: &Caller, key: &Key) -> Result<Option<Arc<Row>>, OpError> {
    match caller.app.gateway.failover.was_resharded() && !caller.app.gateway.is_cache(key.database()) {
        true => Box::pin(caller.old_record(&names::media_type(key, false))).await,
        false => Ok(None),
    }
}

/// Moves the media type record that `key` had before the cluster had shards into the key's own partition.
/// Every transaction on the record calls this first. Otherwise deleting the new record would make the old one
/// apply again.
pub(super) async fn adopt(caller: &Caller, key: &Key) -> Result<(), OpError> {
    let Some(old) = old_record(caller, key).await? else { return Ok(()) };
    let (name, _writing) = (&names::media_type(key, true), caller.app.record_writes.begin(key));
    let copy = || async move {
        let transaction = caller.coordinator().begin(vec![name.clone()]).await?;
        // Read again under the lock: another request may have moved the record, and then deleted it.
        let old = old_record(caller, key).await?.filter(|_| transaction.get(name).is_none());
        let change = old.map(|old| (name.clone(), Change::Write(old.content.clone())));
        transaction.commit(Vec::from_iter(change)).await.map_err(CommitError::refusal)
    };
    Box::pin(caller.prepare(copy)).await?;
    caller.prepare(|| caller.app.coordinator.set(old.key.clone(), Content::Tombstone)).await.map(drop)
}

pub(super) fn record(key: &Key, value: &[u8], media_type: &str) -> Bytes {
    let (hash, media_type) = (blake3::hash(value).to_string(), media_type.to_owned());
    json::to_string(&Record { db: key.database().get(), key: Text(key.bytes()), hash, media_type }).into()
}

/// Returns the media type that `record` gives a string value, if the record was written for these very bytes.
pub(super) fn of(value: &Value, record: Option<Entry>) -> Option<String> {
    let (Value::String(value), Value::String(record)) = (value, record?.value) else { return None };
    let record: Record = json::parse(&record).ok()?;
    (record.hash == blake3::hash(value).to_hex().as_str()).then_some(record.media_type)
}

/// Counts, for each partition, the transactions that may write a media type record. A reader that overlaps
/// none of them can read a value and its record without a transaction of its own.
#[derive(smart_default::SmartDefault)]
pub(crate) struct RecordWrites(#[default((0..PARTITIONS).map(|_| Counts::default()).collect())] Vec<Counts>);

#[derive(Default)]
struct Counts {
    begun: AtomicU64,
    ended: AtomicU64,
}

/// A guard that counts as a write of a media type record in progress until it is dropped.
pub(super) struct Writing<'a>(&'a Counts);

impl RecordWrites {
    pub(super) fn begin(&self, key: &Key) -> Writing<'_> {
        let counts = &self.0[key.partition().index()];
        counts.begun.fetch_add(1, Ordering::SeqCst);
        Writing(counts)
    }

    /// Starts watching for writes of media type records in the partition of `key`. The returned function
    /// tells whether any such write has been in progress at any time since this call.
    pub(super) fn watch(&self, key: &Key) -> impl Fn() -> bool {
        let counts = &self.0[key.partition().index()];
        let ended = counts.ended.load(Ordering::SeqCst);
        move || counts.begun.load(Ordering::SeqCst) != ended
    }
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, Ordering::SeqCst);
    }
}

/// Deletes unused media type records every hour, and sooner once evictions may have left half of the records
/// unused. It never returns.
pub(crate) async fn keep_sweeping(coordinator: &Coordinator) {
    let evicted = || coordinator.hub().size_limit().evicted_keys();
    let (mut evicted_before, mut kept) = (0, 0);
    loop {
        let began = Instant::now();
        let at_once = loop {
            sleep(EVICTIONS_INTERVAL).await;
            if evicted().abs_diff(evicted_before) > kept / 2 {
                break SWEPT_AT_ONCE_AFTER_EVICTIONS;
            } else if began.elapsed() >= SWEEP_INTERVAL {
                // Sweeping one record at a time leaves the cluster's capacity to clients.
                break 1;
            }
        };
        evicted_before = evicted();
        if coordinator.is_read_only() {
            continue;
        }
        let swept = sweep(coordinator, at_once).await;
        kept = coordinator.hub().background().note("deleting unused content types", swept).unwrap_or(kept);
    }
}

/// Deletes the media type records that no value uses, `at_once` at a time, and returns the number of records
/// that remain.
async fn sweep(coordinator: &Coordinator, at_once: usize) -> Result<u64, OpError> {
    let databases = Database::MEDIA_TYPES.into();
    let filter = ScanFilter { limit: SWEEP_PAGE_RECORDS, with_data: true, expired_by: None, databases };
    let (mut from, mut kept) = (Some(RowId::start_of(PartitionId::MIN)), 0);
    while let Some(at) = from {
        let page = coordinator.scan(at, filter).await?;
        let removals = stream::iter(page.rows).map(|row| remove_if_unused(coordinator, row));
        let mut removals = removals.buffer_unordered(at_once);
        while let Some(is_removed) = removals.try_next().await? {
            kept += u64::from(!is_removed);
        }
        from = page.next;
    }
    Ok(kept)
}

async fn remove_if_unused(coordinator: &Coordinator, record: Row) -> Result<bool, OpError> {
    let Some(key) = described_key(record.content.inline_data()) else { return Ok(false) };
    if coordinator.outline(key).await?.is_some() {
        return Ok(false);
    }
    // Only this version of the record is deleted. A request that has stored the key with a type meanwhile has
    // written a newer one.
    let remove = move |current: Option<&Row>, _| match current {
        Some(current) if current.ballot == record.ballot => (Change::Write(Content::Tombstone), true),
        _ => (Change::Keep, false),
    };
    Ok(coordinator.update_outline(record.key, remove).await?.1)
}

#[cfg(test)]
mod tests {
    use tercet_coordinator::memory::MemoryEngine;

    use super::*;

    #[test]
    fn a_record_in_the_stored_format_is_decoded() {
        let stored = r#"{"db":0,"key":"k","hash":"af1349b9f5f9a1a6a0404dea36dcc9499bcb25c9adc112b7cc9a93cae41f3262","media_type":"a/b"}"#;
        let type_of =
            |value: &'static str| of(&Value::String(value.into()), Some(Entry::string(stored, None)));
        assert_eq!((type_of(""), type_of("other")), (Some("a/b".to_owned()), None));
        assert_eq!(record(&Key::new(Database::ZERO, "k").unwrap(), b"", "a/b"), stored);
    }

    #[test]
    fn a_reader_notices_every_write_that_it_overlaps() {
        let (writes, key) = (RecordWrites::default(), Key::new(Database::ZERO, "k").unwrap());
        let before = writes.watch(&key);
        let writing = writes.begin(&key);
        let during = writes.watch(&key);
        drop(writing);
        assert_eq!([before(), during(), writes.watch(&key)()], [true, true, false]);
    }

    #[tokio::test]
    async fn a_sweep_removes_only_the_records_of_absent_keys() {
        let coordinator = Coordinator::new(MemoryEngine::new());
        let record_key = |key: &Key| names::media_type(key, false);
        let gone = Key::new(Database::ZERO, "k").unwrap();
        let kept = gone.clone().within(Database::new(3).unwrap());
        coordinator.set(kept.clone(), Content::string("v", None)).await.unwrap();
        for key in [&gone, &kept] {
            coordinator.set(record_key(key), Content::string(record(key, b"v", "a/b"), None)).await.unwrap();
        }
        sweep(&coordinator, 1).await.unwrap();
        assert!(coordinator.get(record_key(&gone)).await.unwrap().is_none());
        assert!(coordinator.get(record_key(&kept)).await.unwrap().is_some());
    }
}
