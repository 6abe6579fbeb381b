//! A model of a replica: it follows the rules of `docs/protocol.md` without a database.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use tercet_common::message::{Promises, ReplicaVersion};
use tercet_common::sync::{Digest, DigestEntry, PartitionState, SyncReply, SyncRequest};
use tercet_common::{
    Ballot, Body, BodyId, Content, Epoch, Key, PartitionId, Promise, Refusal, ReplicaReply, ReplicaRequest,
    Row, Term, VectorClock,
};

use super::super::{Group, WorkerIx};

#[derive(Default)]
pub(super) struct Replica {
    me: WorkerIx,
    pub(super) promises: HashMap<PartitionId, Promise>,
    /// The number of times that any promise was raised. `raised_at` has that count at each partition's latest
    /// raise.
    raised: u64,
    raised_at: HashMap<PartitionId, u64>,
    pub(super) rows: HashMap<Key, Row>,
    /// The stored bodies that hold collections' logs. The model assumes that the bodies of large strings are
    /// present.
    pub(super) files: HashMap<(Key, BodyId), Bytes>,
    /// The ballot up to which tombstones may have been collected.
    pub(super) gc_threshold: Ballot,
    /// Each partition's highest stored ballot, and the vector clock of that version.
    pub(super) vectors: HashMap<PartitionId, (Ballot, VectorClock)>,
    flushes: HashMap<PartitionId, Ballot>,
    /// The configuration that the replica holds for each partition. A partition without one takes requests of
    /// any epoch.
    groups: HashMap<PartitionId, Group>,
    joining: HashMap<PartitionId, Joining>,
    /// A refusal with which the replica answers every request, while this is set.
    pub(super) refusing: Option<Refusal>,
}

/// The progress of the copy to a joining replica, which may show its rows from before the joint epoch only
/// where the copy has passed.
struct Joining {
    epoch: Epoch,
    flush: bool,
    keys: HashSet<Key>,
}

/// A copy source's state of a partition. The join of several is their majority's state.
#[derive(Clone, Default)]
pub(super) struct Snapshot {
    rows: HashMap<Key, Row>,
    flush: Ballot,
    vector: (Ballot, VectorClock),
}

impl Snapshot {
    pub(super) fn join(&mut self, other: Self) {
        self.flush = self.flush.max(other.flush);
        follow(&mut self.vector, other.vector.0, &other.vector.1);
        for (key, row) in other.rows {
            if self.rows.get(&key).is_none_or(|held| held.ballot < row.ballot) {
                self.rows.insert(key, row);
            }
        }
    }
}

fn follow((highest, vector): &mut (Ballot, VectorClock), ballot: Ballot, clock: &VectorClock) {
    vector.follow(highest, ballot, clock);
}

impl Replica {
    pub(super) fn new(me: WorkerIx) -> Self {
        Self { me, ..Self::default() }
    }

    /// Gives the replica a partition's new configuration, after which it refuses older epochs.
    pub(super) fn configure(&mut self, partition: PartitionId, group: Group) {
        let epoch = group.epoch;
        if self.epoch(partition).is_some_and(|held| held >= epoch) {
            return;
        }
        let fence = Promise { epoch, term: Term::default() };
        let _ = self.raise(partition, fence);
        self.joining.remove(&partition);
        if group.stays(self.me) && !group.replicas.contains(&self.me) {
            self.joining.insert(partition, Joining { epoch, flush: false, keys: HashSet::new() });
        }
        self.groups.insert(partition, group);
    }

    /// The epoch of the configuration that the replica holds for this partition.
    pub(super) fn epoch(&self, partition: PartitionId) -> Option<Epoch> {
        self.groups.get(&partition).map(|group| group.epoch)
    }

    pub(super) fn snapshot(&self, partition: PartitionId) -> Snapshot {
        let rows = self.rows.iter().filter(|(key, _)| key.partition() == partition);
        Snapshot {
            rows: rows.map(|(key, row)| (key.clone(), row.clone())).collect(),
            flush: self.flushes.get(&partition).copied().unwrap_or(Ballot::ZERO),
            vector: self.vectors.get(&partition).cloned().unwrap_or_default(),
        }
    }

    /// Takes the first step of a copy: the joining replica's flush ballot from before the joint epoch is
    /// replaced by that of the sources.
    pub(super) fn copy_flush(&mut self, partition: PartitionId, from: &Snapshot) {
        let Some(joining) = self.joining.get_mut(&partition) else { return };
        joining.flush = true;
        let flush = self.flushes.entry(partition).or_default();
        *flush = if flush.epoch < joining.epoch { from.flush } else { from.flush.max(*flush) };
        follow(self.vectors.entry(partition).or_default(), from.vector.0, &from.vector.1);
    }

    /// Copies one key to a joining replica: its row from before the joint epoch is replaced by the sources'
    /// row.
    pub(super) fn copy_key(&mut self, key: &Key, from: &Snapshot) {
        let Some(joining) = self.joining.get_mut(&key.partition()) else { return };
        joining.keys.insert(key.clone());
        if self.rows.get(key).is_some_and(|row| row.ballot.epoch < joining.epoch) {
            self.rows.remove(key);
        }
        if let Some(row) = from.rows.get(key) {
            self.install(row.clone());
        }
    }

    fn check(&self, partition: PartitionId, epoch: Epoch) -> Result<(), ReplicaReply> {
        let promised = self.promises.get(&partition).map_or(Epoch(0), |promise| promise.epoch);
        if epoch < promised {
            return Err(ReplicaReply::Refused(Refusal::Epoch { current: promised }));
        }
        match self.groups.get(&partition) {
            Some(group) if epoch > group.epoch => Err(ReplicaReply::Refused(Refusal::Unavailable)),
            Some(group) if !group.contains(self.me) => Err(ReplicaReply::Refused(Refusal::NotMember)),
            _ => Ok(()),
        }
    }

    fn raise(&mut self, partition: PartitionId, promise: Promise) -> Result<(), ReplicaReply> {
        let held = self.promises.entry(partition).or_default();
        if promise < *held {
            return Err(ReplicaReply::Refused(Refusal::Promise { promised: *held }));
        }
        if promise > *held {
            *held = promise;
            self.raised += 1;
            self.raised_at.insert(partition, self.raised);
        }
        Ok(())
    }

    fn held(&self, key: &Key, digest: bool) -> ReplicaReply {
        let joining = self.joining.get(&key.partition());
        let flush = self.flushes.get(&key.partition()).copied().unwrap_or(Ballot::ZERO);
        let shows_flush = joining.is_none_or(|j| j.flush || flush.epoch >= j.epoch);
        let flush = if shows_flush { flush } else { Ballot::ZERO };
        let shows = |row: &Row| joining.is_none_or(|j| row.ballot.epoch >= j.epoch || j.keys.contains(key));
        let row = self.rows.get(key).filter(|row| row.ballot > flush && shows(row));
        let ballot = row.map_or(flush, |row| row.ballot);
        ReplicaReply::Version(Box::new(ReplicaVersion {
            ballot,
            row: row.filter(|_| !digest).cloned(),
            gc_threshold: if row.is_none() { self.gc_threshold } else { Ballot::ZERO },
        }))
    }

    fn install(&mut self, row: Row) {
        follow(self.vectors.entry(row.key.partition()).or_default(), row.ballot, &row.clock);
        if self.rows.get(&row.key).is_none_or(|old| old.ballot < row.ballot) {
            self.rows.insert(row.key.clone(), row);
        }
    }

    pub(super) fn handle(&mut self, request: ReplicaRequest) -> ReplicaReply {
        if let Some(refusal) = &self.refusing {
            return ReplicaReply::Refused(refusal.clone());
        }
        self.apply(request).unwrap_or_else(|refused| refused)
    }

    fn apply(&mut self, request: ReplicaRequest) -> Result<ReplicaReply, ReplicaReply> {
        if let Some((partition, epoch)) = request.scope() {
            self.check(partition, epoch)?;
        }
        let lacks =
            |(key, body): (&Key, Body)| body.id.is_log() && !self.files.contains_key(&(key.clone(), body.id));
        if request.bodies().into_iter().any(lacks) {
            return Err(ReplicaReply::Refused(Refusal::NoBody));
        }
        Ok(match request {
            ReplicaRequest::Prepare { partition, promise } => {
                self.raise(partition, promise)?;
                let (highest, vector) = self.vectors.get(&partition).cloned().unwrap_or_default();
                ReplicaReply::Prepared { vector, highest }
            }
            ReplicaRequest::Put { row } | ReplicaRequest::Replicate { row, chosen: false, .. } => {
                self.raise(row.key.partition(), row.ballot.promise())?;
                if let Some(old) = self.rows.get(&row.key)
                    && old.ballot > row.ballot
                    && old.ballot.promise() != row.ballot.promise()
                {
                    return Err(ReplicaReply::Refused(Refusal::Superseded { ballot: old.ballot }));
                }
                self.install(row);
                ReplicaReply::Stored
            }
            ReplicaRequest::Replicate { row, chosen: true, .. } => {
                self.install(row);
                ReplicaReply::Stored
            }
            ReplicaRequest::Get { key, digest, .. } => self.held(&key, digest),
            ReplicaRequest::GetForWrite { promise, key } => {
                self.raise(key.partition(), promise)?;
                self.held(&key, false)
            }
            ReplicaRequest::Flush { partition, ballot, clock, chosen } => {
                if chosen.is_none() {
                    self.raise(partition, ballot.promise())?;
                }
                let flush = self.flushes.entry(partition).or_default();
                *flush = (*flush).max(ballot);
                follow(self.vectors.entry(partition).or_default(), ballot, &clock);
                ReplicaReply::Stored
            }
            ReplicaRequest::Promises { since, lease } => {
                let lease = lease.map_or_default(|lease| lease.length);
                let news = self.raised_at.iter().filter(|(_, at)| **at > since);
                let raised = news.map(|(id, _)| (*id, self.promises[id])).collect();
                ReplicaReply::Promises(Promises { since, upto: self.raised, raised, lease })
            }
            ReplicaRequest::Sync(request) => {
                let SyncRequest::Digest { partition, from, limit, .. } = *request else {
                    return Err(ReplicaReply::Refused(Refusal::Invalid));
                };
                let Snapshot { rows, flush, .. } = self.snapshot(partition);
                let entry = |row: &Row| DigestEntry {
                    hash: row.key.hash(),
                    ballot: row.ballot,
                    tombstone: row.content == Content::Tombstone,
                    flushable: true,
                    condition: Default::default(),
                };
                let mut entries: Vec<_> =
                    rows.values().map(entry).filter(|e| e.ballot > flush && e.hash >= from).collect();
                entries.sort_by_key(|entry| entry.hash);
                let next = entries.get(limit as usize).map(|entry| entry.hash);
                entries.truncate(limit as usize);
                let state = PartitionState { flush, ..PartitionState::default() };
                ReplicaReply::Synced(Box::new(SyncReply::Digested(Digest { state, entries, next })))
            }
        })
    }
}
