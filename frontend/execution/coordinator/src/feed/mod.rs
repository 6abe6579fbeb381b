//! The change feed: which keys have changed, from the workers' journals.
//!
//! ```text
//! journals of all workers ─hashes─▶ names ─keys─▶ linearizable reads ─▶ events ─▶ checkpoint
//! ```
//!
//! - **Nothing is missed.** An acknowledged write is in the journals of a quorum. The cursor passes
//!   a journal entry only after its key was read and reported.
//! - **Each key is reported in order**, and never with a value that was not committed, because an
//!   event is the result of an ordinary read. Journals hold no values, so changes to one key that
//!   follow each other closely become one event.
//! - **If the journals cannot tell** what has changed, the feed reports [`Event::Reset`] and then
//!   every key there is. So it does if the client has seen commits that a restore or a failover has lost.
//!
//! Journals know nothing of shards. A feed reads them over the links of any one shard, and asks the others
//! for their keys. All feeds of a frontend [share](rounds) those reads.

pub mod bookmark;
mod cursor;
mod journals;
mod rounds;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures_util::future::try_join_all;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Ballot, Key, KeyFilter, KeyHash, PartitionId, Row};
use tercet_ring::quorum::majority;
use tercet_ring::{Member, RingConfig};

pub use self::cursor::Cursor;
use self::cursor::Mark;
use self::journals::Journals;
pub use self::rounds::Rounds;
use self::rounds::{Positions, Sharer};
use super::inspect::Inspect;
use super::{Coordinator, OpError, RowId};

/// The most keys that a feed reads at once. Each read brings up to 1 MiB.
const READS_MAX: usize = 64;
/// The size in bytes of the largest value that an event of the feed carries. Larger values are left out.
pub const VALUE_BYTES_MAX: usize = 64 * 1024;
const SNAPSHOT_PAGE_KEYS: usize = 1_000;
/// The number of reported versions that a feed remembers in order to leave out duplicates. Beyond it, all are
/// forgotten.
const REPORTED_MAX: usize = 16_384;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A key has changed, and this is its current version. A large value comes without its bytes.
    Put(Arc<Row>),
    Delete(Key),
    /// The feed starts over: every key that exists follows, up to the next checkpoint, and all other keys are
    /// gone.
    Reset,
    /// All changes up to this cursor have been reported.
    Checkpoint(Cursor),
}

/// The keys to which some journal entries refer. Journals hold only key hashes, so the names have to be
/// looked up.
#[derive(Default)]
pub struct Changed {
    pub keys: Vec<Key>,
    /// The hashes whose keys could not be named, because no replica has a row for them any more. They are
    /// hashes of keys as stored, in any database.
    pub nameless: BTreeSet<KeyHash>,
}

/// One client's feed.
pub struct Feed {
    coordinator: Coordinator,
    workers: Arc<dyn Inspect>,
    rounds: Sharer,
    filter: KeyFilter,
    /// The position in the journals that the feed will have reached once `unread` and `snapshot` are done.
    cursor: Cursor,
    /// Whether `cursor` comes from the client, and has yet to be compared with the journals' history.
    is_resuming: bool,
    unread: Vec<Key>,
    /// The position at which the listing of all keys after a reset continues. `None` unless such a listing is
    /// under way.
    snapshot: Option<RowId>,
    checkpoint_due: bool,
    is_idle: bool,
    /// The ballot that was last reported for each recent key. It suppresses duplicates, since three journals
    /// name each write, often in different rounds.
    reported: HashMap<KeyHash, Ballot>,
}

impl Feed {
    /// Opens a feed of the changes after the cursor `from`, or without one, of the changes from this moment
    /// on.
    pub async fn open(
        coordinator: Coordinator,
        workers: Arc<dyn Inspect>,
        filter: KeyFilter,
        from: Option<Cursor>,
    ) -> Result<Self, OpError> {
        let ring = workers.ring().ok_or(OpError::STARTING)?;
        Ok(Self {
            checkpoint_due: from.is_none(),
            is_resuming: from.is_some(),
            cursor: match from {
                Some(cursor) => cursor,
                None => present(&*workers, &ring).await?,
            },
            coordinator,
            rounds: workers.rounds().join(),
            workers,
            filter,
            unread: Vec::new(),
            snapshot: None,
            is_idle: false,
            reported: HashMap::new(),
        })
    }

    /// Whether the last step has reported all that the journals had, so that the caller may pause.
    pub fn is_idle(&self) -> bool {
        self.is_idle && !self.checkpoint_due
    }

    /// Does a bounded piece of the feed's work, and returns its events, which may be none. An error loses
    /// nothing: call it again later.
    pub async fn step(&mut self) -> Result<Vec<Event>, OpError> {
        self.workers.note_feed();
        if !self.unread.is_empty() {
            return self.read_keys().await;
        }
        if let Some(from) = self.snapshot {
            let page = self.coordinator.keys_anywhere(from, SNAPSHOT_PAGE_KEYS, &self.filter).await?;
            self.unread = page.keys.into_iter().map(|listed| listed.key).collect();
            self.snapshot = page.next;
            return Ok(Vec::new());
        }
        let ring = self.workers.ring().ok_or(OpError::STARTING)?;
        if std::mem::take(&mut self.checkpoint_due) {
            let workers = &*self.workers;
            let present = |worker: &Member| {
                Some(Mark::new(worker, workers.boot(worker)?, workers.journal_end(worker)?))
            };
            self.cursor.renew_marks(&ring, present);
            return Ok(vec![Event::Checkpoint(self.cursor.clone())]);
        }
        if self.is_resuming
            && !mutants::on(Mutant::FeedPastRestore)
            && self.has_seen_lost_commits(&ring).await?
        {
            self.cursor = Cursor::default();
        }
        self.is_resuming = false;
        if self.cursor.is_covered_by(&ring) && self.read_journals(&ring).await? {
            return Ok(Vec::new());
        }
        self.cursor = present(&*self.workers, &ring).await?;
        self.rounds.raise_floor();
        self.snapshot = Some(RowId::start_of(PartitionId::MIN));
        (self.checkpoint_due, self.is_idle) = (true, true);
        self.reported.clear();
        Ok(vec![Event::Reset])
    }

    /// Whether the cursor was given out after commits that the workers do not have, as before a restore or by another copy
    /// of the store.
    async fn has_seen_lost_commits(&self, ring: &RingConfig) -> Result<bool, OpError> {
        for worker in &ring.members {
            if let Some(mark) = self.cursor.mark(worker)
                && !mark.is_within(&self.workers.boots(worker).await?)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn read_keys(&mut self) -> Result<Vec<Event>, OpError> {
        let first = self.unread.len().saturating_sub(READS_MAX);
        // A read takes effect after the writes of its key that are under way, so it cannot miss
        // the one that a journal has named.
        let reads =
            self.unread[first..].iter().map(|key| self.coordinator.read_anywhere(key, VALUE_BYTES_MAX));
        let found = try_join_all(reads).await?;
        if self.reported.len() > REPORTED_MAX {
            self.reported.clear();
        }
        let events = self.unread.drain(first..).zip(found).filter_map(|(key, found)| {
            let Some(found) = found else { return Some(Event::Delete(key)) };
            let is_new = self.reported.insert(key.hash(), found.row.ballot) != Some(found.row.ballot);
            is_new.then_some(Event::Put(found.row))
        });
        Ok(events.collect())
    }

    /// Takes the feed's keys of the next round into `unread`. Returns `false` if the journals cannot tell which keys
    /// have changed.
    async fn read_journals(&mut self, ring: &Arc<RingConfig>) -> Result<bool, OpError> {
        let mut at = self.positions(ring);
        let begun = self.rounds.take(&at).unwrap_or_else(|| {
            let journals = Journals { coordinator: self.coordinator.clone(), workers: self.workers.clone() };
            self.rounds.begin(&at, journals.read(ring.clone(), at.clone()))
        });
        let (round, numbering) = (begun.outcome.await?, self.coordinator.numbering());
        let selected = round.and_then(|round| Some((round.named.select(&numbering, &self.filter)?, round)));
        let Some((keys, round)) = selected else {
            // If the round began earlier, the cause may lie before this feed's position.
            self.rounds.raise_floor();
            self.is_idle = false;
            return Ok(begun.from != at);
        };
        let (mut cursor, mut is_overtaken) = (self.cursor.clone(), false);
        for (nth, worker) in ring.members.iter().enumerate() {
            match round.upto[nth] {
                Some(upto) if upto < at.seqs[nth] && begun.from != at => is_overtaken = true,
                Some(upto) => {
                    cursor.advance(worker, upto);
                    at.seqs[nth] = upto;
                }
                None => {}
            }
        }
        if is_overtaken {
            // The rounds of a feed that is catching up must not keep this one from reading.
            self.rounds.raise_floor();
        }
        let silent = round.upto.iter().filter(|upto| upto.is_none()).count();
        if !round.more && silent < majority(ring.copies()) {
            cursor.caught_up(ring);
        }
        self.unread = keys;
        self.is_idle = !round.more && !is_overtaken && !self.rounds.has_next(&at);
        self.checkpoint_due = cursor != self.cursor;
        self.cursor = cursor;
        Ok(true)
    }

    fn positions(&self, ring: &RingConfig) -> Positions {
        let seqs = ring.members.iter().map(|worker| self.cursor.position(worker).unwrap_or(0)).collect();
        Positions { epoch: ring.epoch, seqs }
    }
}

/// The seq up to which all commits of a worker have ended. Commits end out of order, so one that
/// is still under way may lie a little before the journal's end; reading stops in front of it.
async fn settled_end(workers: &dyn Inspect, worker: &Member) -> Option<u64> {
    const LOOK_BACK: u64 = 256;
    let end = workers.journal_end(worker)?;
    let mut since = end.saturating_sub(LOOK_BACK);
    while let Some(page) = workers.journal(worker, since).await.filter(|page| !page.pruned) {
        if !page.more || page.upto >= end {
            return Some(page.upto);
        }
        since = page.upto;
    }
    Some(end)
}

/// Returns a cursor for the present moment, which lies before all writes that have not ended yet.
async fn present(workers: &dyn Inspect, ring: &RingConfig) -> Result<Cursor, OpError> {
    let mut cursor = Cursor::default();
    for worker in &ring.members {
        if let Some(end) = settled_end(workers, worker).await {
            cursor.advance(worker, end);
        }
    }
    cursor.caught_up(ring);
    if cursor.is_covered_by(ring) { Ok(cursor) } else { Err(OpError::ReadUnavailable) }
}
