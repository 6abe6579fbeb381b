//! Transfers of large values (`tercet_common::body`): uploads before the put that refers to them,
//! and downloads before a command that needs the bytes.
//!
//! ```text
//! base is large, somebody looks at its bytes ─▶ fetch them ─▶ apply
//! put of a large value ─▶ bring its bytes to a quorum ─▶ put a row that names them
//! ```
//!
//! The shell moves the bytes and reports back, while the key queue waits. The operation has no
//! effect until its put. So if the partition was taken over meanwhile, the batch simply restarts
//! from a new base. Bytes already transferred are not transferred again.

use std::sync::Arc;

use bytes::Bytes;
use tercet_common::body::Holder;
use tercet_common::mutants::{self, Mutant};
use tercet_common::value::Open;
use tercet_common::{Body, BodyId, Content, DataType, Key, Promise, Row};

use super::arena::Id;
use super::collection_cache::is_collection;
use super::key_queue::{Batch, Item, Origin, Phase};
use super::{Core, Group, Packing, Waiter, WorkerIx};
use crate::op::OpError;

/// The id by which the shell reports the end of a transfer. It names the key queue and its round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TransferId {
    queue: Id,
    round: u32,
}

/// A transfer for the shell, which must call [`Core::moved`] exactly once.
pub struct Transfer {
    pub id: TransferId,
    pub key: Key,
    pub body: Body,
    pub group: Group,
    pub payload: Payload,
}

/// The data to transfer.
pub enum Payload {
    /// Upload these bytes to all replicas. Done once a quorum has them.
    Bytes(Bytes),

    /// Download the body from a replica.
    Fetch,
    /// Download a collection and decode it.
    Open(DataType),
}

/// How a transfer ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Moved {
    /// The transfer has succeeded. After a download, this holds the bytes.
    Done(Bytes),
    Opened(Arc<Open>),
    /// The shell has written a collection's pages, and this is the content to put. See [`Core::packed`].
    Packed(Content),
    /// No replica has the body any more, because the value was replaced.
    Gone,
    /// No replica has an intact copy of some piece.
    Damaged,
    /// The transfer has made no progress for as long as an operation may take.
    Stalled,
}

/// A report that a replica has refused a row because it lacks the row's body, which the shell should send to it.
pub struct Lacking {
    pub worker: WorkerIx,
    pub key: Key,
    pub body: Body,
}

pub(super) struct Moving {
    pub(super) batch: Batch,
    row: Row,
    /// The body that is being transferred, or `None` while the value is being packed into pages.
    body: Option<Body>,
    /// The step after the transfer. If set, the batch is applied to `row` as a base of this origin. Otherwise `row`
    /// is put.
    apply: Option<Origin>,
    /// The partition's promise when the transfer began. If it or `generation` changes, the base is no longer valid.
    promise: Promise,
    generation: u64,
}

impl Batch {
    /// Whether an operation has to see the value's bytes.
    pub(super) fn looks_at_bytes(&self) -> bool {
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
    pub(super) fn with_bytes(&self, row: &Row) -> Option<Row> {
        let (data, _) = self.moved.as_ref().filter(|(_, body)| row.content.body() == Some(*body))?;
        Some(Row { content: row.content.with_bytes(data.clone()), checksum: None, ..row.clone() })
    }
}

impl Core {
    /// Starts fetching the base's bytes if the batch needs them. Otherwise returns the batch.
    pub(super) fn fetch_base(&mut self, id: Id, batch: Batch, base: &Row, origin: Origin) -> Option<Batch> {
        let Some(body) = base.content.body() else { return Some(batch) };
        let is_gone = self.has_expired(base) && !batch.ops.iter().any(|op| op.is_replay());
        if is_gone || !batch.looks_at_bytes() {
            return Some(batch);
        }
        // The batch keeps its own copy, since the cache may hold a newer, unchosen version.
        let is_opened = batch.opened.as_ref().is_some_and(|opened| opened.ballot == base.ballot);
        if is_opened || self.opened.open(base).is_some() {
            return Some(batch);
        }
        let payload = match base.content.data_type() {
            Some(data_type) if is_collection(base) => Payload::Open(data_type),
            _ => Payload::Fetch,
        };
        self.move_bytes(id, batch, base.clone(), body, Some(origin), payload);
        None
    }

    /// Converts a row to the form that workers store. `Err` means that a transfer has started, and
    /// the put follows it.
    pub(super) fn apart(&mut self, id: Id, mut batch: Batch, mut row: Row) -> Result<(Batch, Row), ()> {
        if row.content.is_quarantined() {
            // The value whose replay has failed must not be cached as this version.
            batch.open = None;
            self.opened.pager.suspect(&row.key);
        }
        if let Some(open) = row.content.open().cloned() {
            if let Some(root) = row.content.as_root(&row.key) {
                (row.content, batch.open) = (root, Some(open));
            } else if open.is_paged() {
                if let Some((id, key, _)) = self.await_shell(id, batch, row, None, None) {
                    self.out.packings.push(Packing { key, open, waiter: Waiter::Put(id) });
                }
                return Err(());
            } else {
                row.content = row.content.packed();
            }
        }
        match &row.content {
            // A sweep must find a root in its row.
            content if content.root().is_some() => {}
            Content::Value { data_type, data, expires_at } => {
                let holder = Holder::parse(&row.key);
                if let Some(body) = batch.body_of(data) {
                    batch.moved = Some((data.clone(), body));
                    row.content = Content::Large { data_type: *data_type, body, expires_at: *expires_at };
                } else if holder.is_some() || data.len() > self.tuning.inline_bytes_max {
                    let body_id = holder.map_or_else(|| self.next_body_id(), |holder| holder.body);
                    let (body, data) = (Body::new(body_id, data.len() as u64), data.clone());
                    self.move_bytes(id, batch, row, body, None, Payload::Bytes(data));
                    return Err(());
                }
            }
            // The bytes move to pieces, which have checksums and can be shared.
            Content::Large { body, .. } if body.id.is_obsolete() => {
                let body = *body;
                self.move_bytes(id, batch, row, body, None, Payload::Fetch);
                return Err(());
            }
            _ => {}
        }
        Ok((batch, row))
    }

    pub(super) fn next_body_id(&mut self) -> BodyId {
        BodyId::new(self.me, self.next_seq())
    }

    fn move_bytes(
        &mut self,
        id: Id,
        batch: Batch,
        row: Row,
        body: Body,
        apply: Option<Origin>,
        payload: Payload,
    ) {
        if let Some((id, key, group)) = self.await_shell(id, batch, row, Some(body), apply) {
            self.out.transfers.push(Transfer { id, key, body, group, payload });
        }
    }

    /// Makes the key queue wait for [`Self::moved`]. `None` if it has to wait for its partition instead.
    fn await_shell(
        &mut self,
        id: Id,
        batch: Batch,
        row: Row,
        body: Option<Body>,
        apply: Option<Origin>,
    ) -> Option<(TransferId, Key, Group)> {
        let queue = self.queues.get(id)?;
        let (key, partition) = (queue.key.clone(), queue.partition);
        let owned =
            self.partition(partition).and_then(|p| Some((p.promise()?, p.generation(), p.group.clone())));
        let Some((promise, generation, group)) = owned else {
            self.wait(id, Some(batch));
            return None;
        };
        let queue = self.queues.get_mut(id)?;
        queue.round += 1;
        let transfer = TransferId { queue: id, round: queue.round };
        queue.phase = Phase::Moving(Box::new(Moving { batch, row, body, apply, promise, generation }));
        Some((transfer, key, group))
    }

    /// Continues after a transfer has ended.
    pub fn moved(&mut self, TransferId { queue: id, round }: TransferId, moved: Moved) {
        let now = self.now;
        let timeout = self.tuning.request_timeout;
        let Some(queue) = self.queues.get_mut(id).filter(|queue| queue.round == round) else { return };
        let partition = queue.partition;
        let moving = match std::mem::replace(&mut queue.phase, Phase::Idle) {
            Phase::Moving(moving) => *moving,
            other => {
                queue.phase = other;
                return;
            }
        };
        let Moving { mut batch, mut row, body, apply, promise, generation } = moving;
        match moved {
            Moved::Done(fetched) => {
                row.content = row.content.with_bytes(fetched);
                if let (Content::Value { data, .. }, Some(body)) = (&row.content, body)
                    && !body.id.is_obsolete()
                {
                    batch.moved = Some((data.clone(), body));
                }
            }
            Moved::Opened(open) => batch.opened = Some(self.opened.keep(&row, open)),
            Moved::Packed(content) => row.content = content.expiring(row.content.expires_at()),
            Moved::Gone => return self.resume(id, batch),
            Moved::Stalled | Moved::Damaged => {
                let error =
                    if moved == Moved::Damaged { OpError::Damaged } else { self.no_quorum(partition) };
                let error = batch.failure(error);
                self.fail_batch(id, batch, error);
                return self.advance(id);
            }
        }
        // Time spent on a transfer that made progress does not count against the deadlines.
        for op in batch.ops.iter_mut().chain(&mut queue.waiting) {
            op.deadline = op.deadline.max(now + timeout);
        }
        if apply.is_some() && batch.moved.is_some() && matches!(row.content, Content::Value { .. }) {
            self.keep_fetched(&row);
        }
        let current = self.partition(partition).map(|p| (p.open_promise(), p.generation()));
        if current != Some((Some(promise), generation)) && !mutants::on(Mutant::StaleBaseAfterTransfer) {
            return self.resume(id, batch);
        }
        if let Some(origin) = apply {
            return self.apply(id, batch, Some(row), origin);
        }
        // A fresh ballot: tombstones may have been collected above the one that it had.
        let Some((ballot, clock)) = self.next_version(id) else { return self.wait(id, Some(batch)) };
        let old = row.ballot;
        batch.restamp(ballot, &clock, |version| version == old);
        self.start_put(id, batch, Row { ballot, clock, ..row });
    }
}
