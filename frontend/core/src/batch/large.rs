//! The large values of a batch: which bytes have to be transferred, and which are at hand already.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tercet_common::body::Holder;
use tercet_common::value::Open;
use tercet_common::{Body, Content, Row};

use super::{Batch, Item, Queued};
use crate::collection_cache::{CollectionCache, is_collection};
use crate::expired::ExpiryClock;
use crate::sequence::Sequence;
use crate::transfer::{Payload, TransferJob};
use crate::{Tuning, earlier};

impl Batch {
    /// Whether an operation has to see the value's bytes.
    fn looks_at_bytes(&self) -> bool {
        let looks = |item: &Item| match item {
            Item::Write { update, blind, .. } => !blind && update.looks_at_bytes(),
            Item::Confirm { .. } | Item::Rewrite(_) => false,
        };
        self.ops.iter().any(|op| looks(&op.item))
    }

    /// The body that holds these very bytes, if they were moved for this batch or ahead of one of its operations.
    fn body_of(&self, data: &Bytes) -> Option<Body> {
        let ahead = self.ops.iter().filter_map(|op| match &op.item {
            Item::Write { update, .. } => update.uploaded(),
            Item::Confirm { .. } | Item::Rewrite(_) => None,
        });
        let mut known = self.moved.iter().map(|(held, body)| (held, *body)).chain(ahead);
        known.find(|(held, _)| std::ptr::eq(&held[..], &data[..])).map(|(_, body)| body)
    }

    /// Returns a row of this batch with the bytes of its body, if these are at hand.
    pub(crate) fn with_bytes(&self, row: &Row) -> Option<Row> {
        let (data, _) = self.moved.as_ref().filter(|(_, body)| row.content.body() == Some(*body))?;
        Some(Row { content: row.content.with_bytes(data.clone()), checksum: None, ..row.clone() })
    }

    /// Returns the download that has to precede the operations, if they need bytes of the base that are not at hand.
    pub(crate) fn download(
        &self,
        base: &Row,
        clock: ExpiryClock,
        opened: &mut CollectionCache,
    ) -> Option<TransferJob> {
        let body = base.content.body()?;
        let is_gone = clock.has_expired(base) && !self.ops.iter().any(Queued::is_replay);
        // The batch keeps its own copy, since the cache may hold a newer, unchosen version.
        let is_opened = self.opened.as_ref().is_some_and(|opened| opened.ballot == base.ballot);
        if is_gone || !self.looks_at_bytes() || is_opened || opened.open(base).is_some() {
            return None;
        }
        let collection = base.content.data_type().filter(|_| is_collection(base));
        Some(TransferJob::Move(body, collection.map_or(Payload::Fetch, Payload::Open)))
    }

    /// Returns the base with its collection decoded, if the operations need that and it is at hand.
    pub(crate) fn open_base(&mut self, base: Option<&Row>, opened: &mut CollectionCache) -> Option<Arc<Row>> {
        let (fetched, base) = (self.opened.take(), base?);
        fetched.filter(|row| row.ballot == base.ballot).or_else(|| opened.show(base, self.looks_at_bytes()))
    }

    /// Converts a row to the form that workers store, or returns the transfer that has to precede its put.
    pub(crate) fn prepare_row(
        &mut self,
        row: &mut Row,
        tuning: &Tuning,
        sequence: &mut Sequence,
        opened: &CollectionCache,
    ) -> Option<TransferJob> {
        if row.content.is_quarantined() {
            // The value whose replay has failed must not be cached as this version.
            self.open = None;
            opened.pager.suspect(&row.key);
        }
        if let Some(open) = row.content.open().cloned() {
            if let Some(root) = row.content.as_root(&row.key) {
                row.content = root;
                self.open = Some(open);
            } else if open.is_paged() {
                return Some(TransferJob::Pack(open));
            } else {
                row.content = std::mem::replace(&mut row.content, Content::Tombstone).packed();
            }
        }
        match &row.content {
            // A sweep must find a root in its row.
            content if content.root().is_some() => {}
            &Content::Value { data_type, ref data, expires_at, is_blessed } => {
                let holder = Holder::parse(&row.key);
                if let Some(body) = self.body_of(data) {
                    self.moved = Some((data.clone(), body));
                    row.content = Content::Large { data_type, body, expires_at, is_blessed };
                } else if holder.is_some() || data.len() > tuning.inline_bytes_max {
                    let id = holder.map_or_else(|| sequence.next_body_id(), |holder| holder.body);
                    return Some(TransferJob::Move(
                        Body::new(id, data.len() as u64),
                        Payload::Bytes(data.clone()),
                    ));
                }
            }
            Content::Large { body, .. } if earlier::needs_new_body(*body) => {
                return Some(TransferJob::Move(*body, Payload::Fetch));
            }
            _ => {}
        }
        None
    }

    /// Remembers that `body` holds the bytes of this row, so that they are not transferred again.
    pub(crate) fn keep_bytes(&mut self, row: &Row, body: Option<Body>) {
        if let (Content::Value { data, .. }, Some(body)) = (&row.content, body)
            && !earlier::needs_new_body(body)
        {
            self.moved = Some((data.clone(), body));
        }
    }

    pub(crate) fn has_bytes(&self) -> bool {
        self.moved.is_some()
    }

    /// Remembers the base with the collection that was downloaded and decoded for it.
    pub(crate) fn keep_opened(&mut self, base: Arc<Row>) {
        self.opened = Some(base);
    }

    /// Takes the decoded form of the collection that the batch has put.
    pub(crate) fn take_open(&mut self) -> Option<Arc<Open>> {
        self.open.take()
    }

    pub(crate) fn extend_deadlines(&mut self, to: Duration) {
        self.ops.iter_mut().for_each(|op| op.deadline = op.deadline.max(to));
    }
}
