//! Reads the spool for a second site, a few whole transactions at a time.

use std::collections::VecDeque;

use tercet_common::{Content, DataType, Database, Key, UnixMillis};
use tercet_core::transactions::names;
use tercet_core::transactions::record::Redo;

use super::Shipper;
use super::readers::{Cursor, Fingerprint};
use crate::record::{Kind, Record};

/// A change read from the spool: the key, with its database numbered as the workers store it, and its redo
/// step. The step is `None` if the cluster could not read the value.
pub type Change = (Key, Option<Redo>);

/// The reason why a second site cannot continue to read the spool, and needs a new copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unreadable(pub &'static str);

const DAMAGED: Unreadable = Unreadable("some changes that the workers kept are damaged or deleted");

/// Reads the spool's changes in order for one second site, and holds its position and its present frame.
pub struct SpoolReader {
    cursor: Cursor,
    /// The unread records of the cursor's frame. Empty until that frame is loaded.
    records: VecDeque<Record>,
    /// The stored size of the most recently loaded frame, in bytes.
    frame_bytes: u64,
    /// The fingerprint of the most recently loaded frame.
    loaded: Fingerprint,
    /// The fingerprint of the frame from which the last change was returned.
    read: Fingerprint,
}

impl SpoolReader {
    pub fn new(cursor: Cursor) -> Self {
        let (loaded, read) = Default::default();
        Self { cursor, records: VecDeque::new(), frame_bytes: 0, loaded, read }
    }

    /// The fingerprint of the frame from which [`Self::next`] has last returned a change.
    pub fn fingerprint(&self) -> Fingerprint {
        self.read
    }

    /// Returns the position in the spool of the next record to be read.
    pub fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Returns the next changes in order, up to the next batch of the log or the next
    /// [watermark](names::watermark). They make up whole transactions. The result is empty once the cursor
    /// has reached the frame number `end`. Fails if the keys and data exceed `bytes_max` bytes, or if a frame
    /// is damaged or deleted.
    pub async fn next(
        &mut self,
        shipper: &Shipper,
        end: u64,
        bytes_max: usize,
    ) -> Result<Vec<Change>, Unreadable> {
        let (mut group, mut bytes, watermark) = (Vec::<(Record, Vec<u8>)>::new(), 0, names::watermark());
        while self.cursor.frame < end {
            if self.records.is_empty() {
                self.load(shipper).await?;
            }
            let belongs =
                |record: &mut Record| group.is_empty() || !(record.begins_batch || record.is_of(&watermark));
            let Some(mut record) = self.records.pop_front_if(belongs) else { break };
            self.cursor.record += 1;
            self.read = self.loaded;
            if self.records.is_empty() {
                let Cursor { stream, frame, offset, .. } = self.cursor;
                self.cursor = Cursor {
                    stream,
                    frame: frame + 1,
                    offset: offset.saturating_add(self.frame_bytes),
                    record: 0,
                };
            }
            bytes += record.key.len() + record.data.len();
            if bytes > bytes_max {
                return Err(Unreadable("a transaction is too large for one command to the second site"));
            }
            let data = std::mem::take(&mut record.data);
            match (record.kind(), group.last_mut()) {
                (Kind::More, Some((_, earlier))) => earlier.extend_from_slice(&data),
                _ => group.push((record, data.to_vec())),
            }
        }
        group.into_iter().map(|(record, data)| change_of(record, data).ok_or(DAMAGED)).collect()
    }

    async fn load(&mut self, shipper: &Shipper) -> Result<(), Unreadable> {
        let frame = shipper.stored_frame(self.cursor.frame).await.ok_or(DAMAGED)?;
        let records = frame.records().map_err(|_| DAMAGED)?;
        self.records = records.into_iter().skip(self.cursor.record as usize).collect();
        (self.frame_bytes, self.loaded) = (frame.bytes.len() as u64, Fingerprint::ending_at(frame.end));
        if self.records.is_empty() { Err(DAMAGED) } else { Ok(()) }
    }
}

fn change_of(record: Record, data: Vec<u8>) -> Option<Change> {
    let expires_at = record.expires_at_ms.map(UnixMillis);
    let redo = match record.kind() {
        Kind::Put => {
            let (data_type, is_blessed) = DataType::from_kind(record.data_type)?;
            Some(Redo::Put(Content::Value { data_type, data: data.into(), expires_at, is_blessed }))
        }
        Kind::Edit => Some(Redo::Edit { edits: data, expires_at }),
        Kind::Delete => Some(Redo::Put(Content::Tombstone)),
        Kind::Damaged => None,
        Kind::More => return None,
    };
    Some((Key::new(Database::new(record.database.try_into().ok()?)?, record.key).ok()?, redo))
}
