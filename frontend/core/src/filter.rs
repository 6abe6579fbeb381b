//! Bloom filters: they let the owner of a partition know that a key does not exist, without reading
//! it. The rules: `docs/protocol/reads.md#bloom-filters`.
//!
//! A filter is built from the replicas' digests, in the order of hashes. Each read that finds no
//! value fetches one more stretch. So filters are built only where they save reads, and at a cost in
//! proportion to those reads.
//!
//! A Bloom filter cannot forget a key, so a name that is used again after its deletion costs a read. A filter
//! is therefore built again, once deletions and such reads have earned enough *credit* to pay for that.

mod bloom;

use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_common::sync::{Digest, DigestEntry, SyncReply, SyncRequest};
use tercet_common::{Content, Database, Key, KeyHash, PartitionId, ReplicaReply, ReplicaRequest, Row};

pub use self::bloom::FilterBudget;
use self::bloom::{Bloom, OverBudget};
use super::{Answer, Core, Target};

const STRETCH_ROWS: u32 = 1_024;
/// The number of unanswered digest requests at which a core starts to fetch no further stretch of a filter.
const CALLS_MAX: usize = 8;
/// The credit for a deleted key. A filter is due for a rebuild when half of its keys are gone.
const CREDIT_PER_DELETION: usize = 2;
/// The credit for a read that found no value although the filter has the key. A build fetches about this many key
/// hashes for the cost of one read.
const CREDIT_PER_READ: usize = 16;
/// How long the build of a filter pauses after the request for a stretch of key hashes has failed.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// How long a partition waits before it builds a filter again, after one did not fit the memory budget.
const OVER_BUDGET_PAUSE: Duration = Duration::from_secs(300);
/// A filter that has answered nothing for this long is dropped if the budget is spent, or if a rebuild is due.
const IDLE_AFTER: Duration = Duration::from_secs(60);

const FIRST_HASH: KeyHash = KeyHash([0; 16]);

/// State shared by the filters of one core.
#[derive(Default)]
pub(super) struct Filters {
    /// The memory that Bloom filters may use, or `None` if this core keeps no filters.
    budget: Option<FilterBudget>,
    calls: usize,
    /// The number of the latest stretch that was requested, by which answers to earlier requests are
    /// recognized.
    round: u32,
}

/// The Bloom filter of one partition's keys, with the state of its build. It is valid for one term only.
#[derive(Default)]
pub(super) struct Filter {
    complete: Option<Bloom>,
    /// The number of key hashes that a rebuild may fetch, earned since the last build began. It affects only
    /// costs, and never an answer.
    credit: usize,
    /// The number of tombstones that the last build has left out. A rebuild may have to fetch them again.
    skipped: usize,
    build: Option<Build>,
    /// The number of stretches whose requests have failed. It selects the replica that the next request
    /// avoids, so that each failure leads to another quorum.
    failures: usize,
    paused_until: Duration,
    used_at: Duration,
}

struct Build {
    bloom: Bloom,
    /// The key hash up to which the build has come. The filter has all keys below this hash.
    covered: KeyHash,
    stretch: Option<Stretch>,
}

/// The fetch of the next range of key hashes for a filter: the same digest is requested from each replica of
/// a quorum.
struct Stretch {
    round: u32,
    generation: u64,
    asked: usize,
    digests: Vec<Digest>,
}

/// Whether Bloom filters cover this key. They cover clients' keys and media types. Tercet's other hidden keys
/// are left out, because they come and go quickly, and are read only where they are expected.
fn is_filtered(key: &Key) -> bool {
    !key.database().is_hidden() || key.database() == Database::MEDIA_TYPES
}

impl Filter {
    fn is_kept(&self) -> bool {
        self.complete.is_some() || self.build.is_some()
    }

    fn excludes(&self, hash: KeyHash) -> bool {
        let covers = |build: &&Build| hash < build.covered || mutants::on(Mutant::FilterIncomplete);
        let bloom = self.build.as_ref().filter(covers).map(|build| &build.bloom).or(self.complete.as_ref());
        bloom.is_some_and(|bloom| !bloom.may_contain(hash))
    }

    fn earn(&mut self, credit: usize) {
        self.credit = self.credit.saturating_add(credit);
    }

    /// Records that a key of the partition has been deleted, or collected after its expiry. Only reads start a
    /// rebuild, so an idle filter is dropped when one is due. It would otherwise grow with every name ever written.
    pub(super) fn key_deleted(&mut self, key: &Key, now: Duration) {
        if is_filtered(key) {
            self.earn(CREDIT_PER_DELETION);
        }
        if self.build.is_none() && self.wants_stretch() && now >= self.used_at + IDLE_AFTER {
            self.complete = None;
        }
    }

    /// Records that the partition has been flushed, which makes a rebuild due.
    pub(super) fn flushed(&mut self) {
        self.credit = usize::MAX;
    }

    fn wants_stretch(&self) -> bool {
        match (&self.build, &self.complete) {
            (Some(build), _) => build.stretch.is_none(),
            (None, Some(bloom)) => self.credit > bloom.len() + self.skipped,
            (None, None) => true,
        }
    }

    /// Adds a quorum's digests to the build, which is dropped if they do not fit.
    fn extend(&mut self, digests: &[Digest], budget: &FilterBudget) -> Result<(), OverBudget> {
        let Some(mut build) = self.build.take() else { return Ok(()) };
        let next = digests.iter().filter_map(|digest| digest.next).min();
        if let (FIRST_HASH, Some(next)) = (build.covered, next) {
            // Hashes are uniform, so the first stretch tells the size of the partition.
            let values = |digest: &Digest| digest.entries.iter().filter(|entry| !entry.tombstone).count();
            let rows = digests.iter().map(values).max().unwrap_or(0);
            let share = u128::from_be_bytes(next.0) as f64 / u128::MAX as f64;
            build.bloom.reserve((1.25 * rows as f64 / share) as usize, budget)?;
        }
        // Some digest ends at `next`, so the entries from there on cannot be compared yet.
        let entries = digests.iter().flat_map(|digest| &digest.entries);
        let mut skipped = 0;
        for entry in entries.filter(|entry| next.is_none_or(|next| entry.hash < next)) {
            if is_chosen_tombstone(entry, digests) {
                skipped += 1;
            } else {
                build.bloom.insert(entry.hash, budget)?;
            }
        }
        self.skipped += skipped / digests.len();
        match next {
            Some(covered) => self.build = Some(Build { covered, ..build }),
            None => self.complete = Some(build.bloom),
        }
        Ok(())
    }
}

impl Core {
    /// Turns Bloom filters on for this core's partitions. Their memory comes from `budget`.
    pub fn keep_filters(&mut self, budget: FilterBudget) {
        self.filters.budget = Some(budget);
    }

    /// Discards the partition's filter at the start of a new term. If `is_blank`, the quorum has never stored
    /// anything in the partition, so an empty filter is complete at once.
    pub(super) fn reset_filter(&mut self, id: PartitionId, is_blank: bool) {
        let is_kept = self.filters.budget.is_some();
        let Some(partition) = self.partition_mut(id) else { return };
        if partition.filter.is_kept() && mutants::on(Mutant::FilterOverTerms) {
            return;
        }
        let complete = (is_kept && is_blank).then(Bloom::default);
        partition.filter = Filter { complete, ..Filter::default() };
    }

    /// Whether the partition's Bloom filter shows that the key has no chosen version. The caller must still
    /// rule out that this owner is deposed, or is putting the key.
    pub(super) fn is_absent(&mut self, id: PartitionId, key: &Key) -> bool {
        let Some(Some(partition)) = self.partitions.get_mut(id.index()) else { return false };
        let is_absent = partition.filter.is_kept()
            && is_filtered(key)
            && partition
                .promise()
                .is_some_and(|ours| !self.read_index.is_outranked(id, ours, &partition.group))
            && partition.filter.excludes(key.hash());
        if is_absent {
            partition.filter.used_at = self.now;
        }
        is_absent
    }

    /// Adds a key to its partition's Bloom filter when a put of the key ends, with any outcome. Until then
    /// the key was busy, so the filter was not asked. Adding it at the put's start would miss a build that
    /// begins during the put.
    pub(super) fn add_to_filter(&mut self, id: PartitionId, key: &Key) {
        let (Some(Some(partition)), Some(budget)) =
            (self.partitions.get_mut(id.index()), &self.filters.budget)
        else {
            return;
        };
        let filter = &mut partition.filter;
        if !filter.is_kept() || !is_filtered(key) {
            return;
        }
        let hash = key.hash();
        if filter.complete.take_if(|bloom| bloom.insert(hash, budget).is_err()).is_some() {
            // Its memory is free, and a filter without the deleted keys may fit.
            filter.paused_until = Duration::ZERO;
        }
        if !mutants::on(Mutant::FilterMissesPuts) {
            filter.build.take_if(|build| build.bloom.insert(hash, budget).is_err());
        }
    }

    /// Notes the result of a read from the replicas that a Bloom filter could have saved, had it excluded the key.
    /// If the key has no value, the filter earns credit, and its build goes on if one is due.
    pub(super) fn note_read(&mut self, id: PartitionId, key: &Key, found: Option<&Row>) {
        if !is_filtered(key) || found.is_some_and(|row| !matches!(row.content, Content::Tombstone)) {
            return;
        }
        let Some(filter) = self.partition_mut(id).map(|partition| &mut partition.filter) else { return };
        if filter.build.is_none() && !filter.excludes(key.hash()) {
            filter.earn(CREDIT_PER_READ);
        }
        self.fetch_stretch(id);
    }

    /// Requests the next stretch of the partition's Bloom filter, if one is due.
    fn fetch_stretch(&mut self, id: PartitionId) {
        let Some(partition) = self.partition(id) else { return };
        let (filter, group) = (&partition.filter, &partition.group);
        let is_due = filter.wants_stretch() && self.now >= filter.paused_until;
        let has_capacity = self.filters.budget.is_some() && self.filters.calls < CALLS_MAX;
        if !is_due || !has_capacity || partition.open_promise().is_none() {
            return;
        }
        let is_source =
            |w| self.is_available(w) && (partition.has_promised(w) || mutants::on(Mutant::FilterUnpromised));
        let without = |avoided| group.smallest_quorum(|w| is_source(w) && Some(w) != avoided);
        let avoided = group.replicas.iter().rev().nth(filter.failures % group.replicas.len().max(1));
        let mut choices = [avoided.copied(), None].into_iter().map(without);
        let Some(mut sources) = choices.find(|set| group.is_quorum(|w| set.contains(&w))) else { return };
        if mutants::on(Mutant::FilterFromOne) {
            sources.truncate(1);
        }
        let (epoch, generation, now) = (group.epoch, partition.generation(), self.now);
        self.filters.round = self.filters.round.wrapping_add(1);
        self.filters.calls += sources.len();
        let round = self.filters.round;
        let Some(filter) = self.partition_mut(id).map(|partition| &mut partition.filter) else { return };
        filter.used_at = now;
        if filter.build.is_none() {
            (filter.credit, filter.skipped) = (0, 0);
        }
        let begin = || Build { bloom: Bloom::default(), covered: FIRST_HASH, stretch: None };
        let build = filter.build.get_or_insert_with(begin);
        build.stretch = Some(Stretch { round, generation, asked: sources.len(), digests: Vec::new() });
        let request = SyncRequest::Digest { partition: id, epoch, from: build.covered, limit: STRETCH_ROWS };
        for worker in sources {
            self.call(worker, Target::Filter(id, round), ReplicaRequest::Sync(Box::new(request.clone())));
        }
    }

    pub(super) fn filter_answer(&mut self, id: PartitionId, round: u32, answer: Answer) {
        self.filters.calls -= 1;
        let Some(Some(partition)) = self.partitions.get_mut(id.index()) else { return };
        let generation = partition.open_promise().map(|_| partition.generation());
        let filter = &mut partition.filter;
        let Some(build) = &mut filter.build else { return };
        let Some(mut stretch) = build.stretch.take_if(|stretch| stretch.round == round) else { return };
        if generation != Some(stretch.generation) {
            return;
        }
        // Digests leave out flushed rows, which are gone for good only if a quorum has that flush.
        let agrees = |digest: &Digest| {
            stretch.digests.iter().all(|other| other.state.flush == digest.state.flush)
                || mutants::on(Mutant::FilterOverMinorityFlush)
        };
        let Some(digest) = digest_of(answer).filter(agrees) else {
            (filter.failures, filter.paused_until) = (filter.failures + 1, self.now + RETRY_AFTER);
            return;
        };
        stretch.digests.push(digest);
        if stretch.digests.len() < stretch.asked {
            build.stretch = Some(stretch);
        } else if let Some(budget) = &self.filters.budget
            && filter.extend(&stretch.digests, budget).is_err()
        {
            self.evict_for_filter(id);
        }
    }

    /// Drops idle filters after the filter of partition `id` did not fit the memory budget. If none is idle,
    /// that partition builds no new filter for a while.
    fn evict_for_filter(&mut self, id: PartitionId) {
        let mut paused_until = self.now + OVER_BUDGET_PAUSE;
        for filter in self.partitions.iter_mut().flatten().map(|partition| &mut partition.filter) {
            if filter.is_kept() && self.now >= filter.used_at + IDLE_AFTER {
                *filter = Filter::default();
                paused_until = self.now;
            }
        }
        if let Some(partition) = self.partition_mut(id) {
            partition.filter.paused_until = paused_until;
        }
    }
}

/// Whether the entry is a tombstone that all digests of a quorum have at the same ballot. Any other tombstone may be
/// on a minority, and hide a value that is still the chosen one.
fn is_chosen_tombstone(entry: &DigestEntry, digests: &[Digest]) -> bool {
    let holds = |digest: &Digest| {
        let at = digest.entries.binary_search_by_key(&entry.hash, |other| other.hash);
        at.is_ok_and(|at| digest.entries[at] == *entry)
    };
    entry.tombstone && (digests.iter().all(holds) || mutants::on(Mutant::FilterSkipsTombstones))
}

fn digest_of(answer: Answer) -> Option<Digest> {
    let Answer::Reply(ReplicaReply::Synced(reply)) = answer else { return None };
    let SyncReply::Digested(digest) = *reply else { return None };
    digest.state.holes.is_empty().then_some(digest)
}
