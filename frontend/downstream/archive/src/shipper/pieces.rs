//! Turns the change of one key into archive records of limited size. A collection that is stored in pages is
//! read a few megabytes at a time.

use std::sync::Arc;

use bytes::Bytes;
use tercet_common::pages::{self, Interrupt};
use tercet_common::value::Open;
use tercet_common::{Content, Key, UnixMillis};
use tercet_core::op::OpError;
use tercet_core::transactions::record::Redo;

use crate::record::{DATA_BYTES_MAX, Kind, Record};

const PART_BYTES: usize = 4 * 1024 * 1024;

/// Yields the archive records for one change of a key. Long data is spread over several records.
pub(super) struct Pieces {
    /// The next record to return, with all data that has been read but not returned yet. `None` after the
    /// last.
    next: Option<Record>,
    /// The collection in pages that is still being read, and the index of its first unread element.
    unread: Option<(Arc<Open>, usize)>,
}

impl Pieces {
    /// Prepares the records for one change of a key. If `redo` is `None`, or is a value without its bytes, the key is
    /// recorded as damaged.
    pub(super) fn new(key: &Key, redo: Option<Redo>, time: UnixMillis) -> Self {
        let mut unread = None;
        let is_blessed = matches!(&redo, Some(Redo::Put(content)) if content.is_blessed());
        let (kind, data_type, data, expires_at) = match redo {
            Some(Redo::Edit { edits, expires_at }) => (Kind::Edit, None, edits.into(), expires_at),
            Some(Redo::Put(Content::Tombstone)) => (Kind::Delete, None, Bytes::new(), None),
            Some(Redo::Put(Content::Value { data_type, data, expires_at, .. })) => {
                (Kind::Put, Some(data_type), data, expires_at)
            }
            Some(Redo::Put(Content::Open { open, expires_at, .. })) if open.is_paged() => {
                unread = Some((open.clone(), 0));
                (Kind::Put, Some(open.data_type()), Bytes::new(), expires_at)
            }
            Some(Redo::Put(Content::Open { open, expires_at, .. })) => {
                match pages::blocking(|| open.value().encode()) {
                    Ok(data) => (Kind::Put, Some(open.data_type()), data, expires_at),
                    Err(_) => (Kind::Damaged, None, Bytes::new(), expires_at),
                }
            }
            Some(Redo::Put(Content::Large { .. }) | Redo::Apart { .. }) | None => {
                (Kind::Damaged, None, Bytes::new(), None)
            }
        };
        let record = Record {
            time_ms: time.0,
            database: key.database().get().into(),
            key: key.bytes(),
            kind: kind.into(),
            data_type: data_type.map_or(0, |data_type| data_type.kind(is_blessed).into()),
            expires_at_ms: expires_at.map(|at| at.0),
            data,
            begins_batch: false,
            is_left_out: false,
        };
        Self { next: Some(record), unread }
    }

    /// Returns the change's next record, or `None` after the last. It may be called again after an error.
    pub(super) async fn next(&mut self) -> Result<Option<Record>, OpError> {
        let Some(next) = &mut self.next else { return Ok(None) };
        if let (true, Some((open, from))) = (next.data.is_empty(), self.unread.clone()) {
            let read = move || pages::blocking(|| open.value().encode_part(from, PART_BYTES));
            let rest = match tercet_os::thread::spawn_blocking(read).await {
                Ok(Ok((data, rest))) => {
                    next.data = data;
                    rest
                }
                Ok(Err(Interrupt::Damaged(_))) => {
                    next.kind = Kind::Damaged.into();
                    None
                }
                Ok(Err(_)) | Err(_) => return Err(OpError::ReadUnavailable),
            };
            self.unread = self.unread.take().map(|(open, _)| open).zip(rest);
        }
        if next.data.len() <= DATA_BYTES_MAX && self.unread.is_none() {
            return Ok(self.next.take());
        }
        let record = Record { data: next.data.split_to(next.data.len().min(DATA_BYTES_MAX)), ..next.clone() };
        next.set_kind(Kind::More);
        Ok(Some(record))
    }
}
