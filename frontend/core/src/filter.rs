//! Bloom filters: they let the owner of a partition know that a key does not exist, without reading
//! it. The rules: `docs/protocol/reads.md#bloom-filters`.
//!
//! A filter is built from the replicas' digests, a *stretch* of hashes at a time. A take-over asks for the build, and
//! the shell carries it out in *steps*, each of which fetches the next stretches of many partitions together.
//!
//! A Bloom filter cannot forget a key, so a name that is used again after its deletion costs a read. A filter
//! is therefore built again, once deletions and such reads have earned enough *credit* to pay for that.

mod bloom;

use std::collections::BTreeSet;
use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_common::sync::{Digest, DigestEntry, SyncReply, SyncRequest};
use tercet_common::{Content, Database, Key, KeyHash, PartitionId, ReplicaReply, ReplicaRequest, Row};

pub use self::bloom::FilterBudget;
use self::bloom::{Bloom, OverBudget};
use crate::Replicas;
use crate::calls::{Answer, Target};
use crate::partition::Partition;
use crate::reach::Reach;
use crate::read_index::Reports;

const STRETCH_ROWS: u32 = 1_024;
/// The most stretches that a core fetches in one step.
const STEP_STRETCHES_MAX: usize = 64;
/// The credit for a deleted key. A filter is due for a rebuild when half of its keys are gone.
const CREDIT_PER_DELETION: usize = 2;
/// The credit for a read that found no value although the filter has the key. A build fetches about this many key
/// hashes for the cost of one read.
const CREDIT_PER_READ: usize = 16;
/// How long the build of a filter pauses after the request for a stretch of key hashes has failed. The pause doubles with
/// each further failure, up to [`RETRY_DOUBLINGS_MAX`] times.
const RETRY_AFTER: Duration = Duration::from_secs(1);
const RETRY_DOUBLINGS_MAX: usize = 6;
/// How long a partition waits before it builds a filter again, after one did not fit the memory budget.
const OVER_BUDGET_PAUSE: Duration = Duration::from_mins(5);
/// A filter that has answered nothing for this long is dropped if the budget is spent, or if a rebuild is due.
const IDLE_AFTER: Duration = Duration::from_mins(1);

const FIRST_HASH: KeyHash = KeyHash([0; 16]);

/// The Bloom filters of one core's partitions.
///
/// Invariant: a filter never excludes a key that has a chosen value, unless a put of that key is under way or the
/// filter's term has ended.
#[derive(smart_default::SmartDefault)]
pub(super) struct Filters {
    /// The memory that Bloom filters may use, or `None` if this core keeps no filters.
    budget: Option<FilterBudget>,
    /// The filters, by partition. There are none without a budget.
    filters: Vec<Filter>,
    /// The partitions whose filters are to be built, or to be built further.
    wanted: BTreeSet<PartitionId>,
    /// The mean number of rows in the latest stretches, by which a step is sized.
    #[default(STRETCH_ROWS as usize)]
    stretch_rows: usize,
    /// The number of digest requests that have not been answered. All belong to one step.
    calls: usize,
    /// The number of the latest stretch that was requested, by which answers to earlier requests are
    /// recognized.
    round: u32,
}

/// The Bloom filter of one partition's keys, with the state of its build. It is valid for one term only.
#[derive(Default)]
struct Filter {
    /// The last filter that was built to its end. It answers for the hashes that `build` has not covered yet.
    complete: Option<Bloom>,
    /// The number of key hashes that a rebuild may fetch, earned since the last build began. It affects only
    /// costs, and never an answer.
    credit: usize,
    /// The number of tombstones that the last build has left out. A rebuild may have to fetch them again.
    skipped: usize,
    /// The build that is under way.
    build: Option<Build>,
    /// Whether the wanted build would have saved a read. It then goes first, and may take the memory of idle filters.
    is_missed: bool,
    /// The number of stretches whose requests have failed. It selects the replica that the next request
    /// avoids, so that each failure leads to another quorum.
    failures: usize,
    /// The time before which no stretch is requested, after a failure or a lack of memory.
    paused_until: Duration,
    /// When the filter was last needed. One that stays idle may be dropped.
    used_at: Duration,
    /// Whether a read has used or missed the filter. Otherwise it gives way at once to one that is needed.
    is_needed: bool,
}

struct Build {
    /// The filter as far as it has been built.
    bloom: Bloom,
    /// The key hash up to which the build has come. The filter has all keys below this hash.
    covered: KeyHash,
    /// The request for the next range of hashes, while it is unanswered.
    stretch: Option<Stretch>,
}

/// The fetch of the next range of key hashes for a filter: the same digest is requested from each replica of
/// a quorum.
struct Stretch {
    /// The number of this request, by which answers to earlier ones are recognized.
    round: u32,
    /// The partition's generation when the replicas were asked. Their answers are void in any other.
    generation: u64,
    /// The number of replicas that were asked. All of them must answer.
    asked: usize,
    /// The answers so far.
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

impl Filters {
    /// Turns the filters on for this many partitions. Their memory comes from `budget`.
    pub(super) fn enable(&mut self, budget: FilterBudget, partitions: usize) {
        self.budget = Some(budget);
        self.filters.resize_with(partitions, Filter::default);
    }

    /// Discards the partition's filter at the start of a new term. If `is_blank`, the quorum has never stored
    /// anything in the partition, so an empty filter is complete at once. Otherwise a build is wanted.
    pub(super) fn reset(&mut self, id: PartitionId, is_blank: bool) {
        let Some(filter) = self.filters.get_mut(id.index()) else { return };
        if !filter.is_kept() || !mutants::on(Mutant::FilterOverTerms) {
            *filter = Filter { complete: is_blank.then(Bloom::default), ..Filter::default() };
            self.wanted.extend((!is_blank).then_some(id));
        }
    }

    /// Whether the Bloom filter of the key's `partition` shows that the key has no chosen version. The caller must
    /// still rule out that this owner is deposed, or is putting the key.
    pub(super) fn is_absent(
        &mut self,
        key: &Key,
        partition: &Partition,
        reports: &Reports,
        now: Duration,
    ) -> bool {
        let Some(filter) = self.filters.get_mut(key.partition().index()) else { return false };
        let is_absent = filter.is_kept()
            && is_filtered(key)
            && partition
                .ownership
                .promise()
                .is_some_and(|ours| !reports.outrank((key.partition(), ours), &partition.group))
            && filter.excludes(key.hash());
        if is_absent {
            (filter.used_at, filter.is_needed) = (now, true);
        }
        is_absent
    }

    /// Adds a key to its partition's Bloom filter when a put of the key ends, with any outcome. Until then
    /// the key was busy, so the filter was not asked. Adding it at the put's start would miss a build that
    /// begins during the put. Returns whether a build may be due earlier than before.
    pub(super) fn put_ended(&mut self, key: &Key) -> bool {
        let filter =
            self.filters.get_mut(key.partition().index()).filter(|f| f.is_kept() && is_filtered(key));
        let (Some(filter), Some(budget)) = (filter, &self.budget) else { return false };
        let hash = key.hash();
        let is_dropped = filter.complete.take_if(|bloom| bloom.insert(hash, budget).is_err()).is_some();
        if is_dropped {
            // Its memory is free, and a filter without the deleted keys may fit.
            filter.paused_until = Duration::ZERO;
        }
        if !mutants::on(Mutant::FilterMissesPuts) {
            filter.build.take_if(|build| build.bloom.insert(hash, budget).is_err());
        }
        is_dropped
    }

    /// Records that a key has been deleted, or collected after its expiry. Only reads start a rebuild, so an idle
    /// filter is dropped when one is due. It would otherwise grow with every name ever written.
    pub(super) fn key_deleted(&mut self, key: &Key, now: Duration) {
        let Some(filter) = self.filters.get_mut(key.partition().index()) else { return };
        if is_filtered(key) {
            filter.earn(CREDIT_PER_DELETION);
        }
        if filter.build.is_none() && filter.wants_stretch() && now >= filter.used_at + IDLE_AFTER {
            filter.complete = None;
        }
    }

    /// Records that a partition has been flushed, which makes a rebuild due.
    pub(super) fn flushed(&mut self, id: PartitionId) {
        let Some(filter) = self.filters.get_mut(id.index()) else { return };
        filter.credit = usize::MAX;
    }

    /// Notes the result of a read from the replicas that a Bloom filter could have saved, had it excluded the key.
    /// If the key has no value, the filter earns credit. Returns whether a build has thereby become wanted.
    pub(super) fn note_read(&mut self, key: &Key, found: Option<&Row>) -> bool {
        if !is_filtered(key) || found.is_some_and(|row| !matches!(row.content, Content::Tombstone)) {
            return false;
        }
        let Some(filter) = self.filters.get_mut(key.partition().index()) else { return false };
        if filter.build.is_none() && !filter.excludes(key.hash()) {
            filter.earn(CREDIT_PER_READ);
        }
        filter.is_missed = filter.build.is_some() || filter.wants_stretch();
        filter.is_needed = true;
        filter.is_missed && self.wanted.insert(key.partition())
    }

    /// Returns the time from which a step has work, or `None` if no build is wanted.
    pub(super) fn due_at(&self) -> Option<Duration> {
        self.wanted.iter().map(|id| self.filters[id.index()].paused_until).min()
    }

    /// Whether a step is under way.
    pub(super) fn is_building(&self) -> bool {
        self.calls > 0
    }

    /// Returns the partitions of a step that fetches about this many rows, each to be passed to [`Self::begin_stretch`].
    /// There are none while a step is under way.
    pub(super) fn next_step(&self, rows: usize, now: Duration) -> Vec<PartitionId> {
        let is_due = |id: &PartitionId| !self.is_building() && now >= self.filters[id.index()].paused_until;
        let mut due = Vec::from_iter(self.wanted.iter().copied().filter(is_due));
        due.sort_by_key(|id| !self.filters[id.index()].is_missed);
        due.truncate((rows / self.stretch_rows.max(1)).clamp(1, STEP_STRETCHES_MAX));
        due
    }

    /// Returns the calls for the next stretch of a partition's filter. If there are none, the build pauses or is no
    /// longer wanted.
    pub(super) fn begin_stretch(
        &mut self,
        id: PartitionId,
        reach: &Reach,
    ) -> Option<(Replicas, Target, ReplicaRequest)> {
        let (filter, group, now) = (&mut self.filters[id.index()], reach.group(), reach.clock.now());
        if !filter.wants_stretch() || reach.partition.ownership.promise().is_none() {
            self.wanted.remove(&id);
            return None;
        }
        // The pause stands if the partition is held, or lacks a quorum.
        filter.paused_until = now + RETRY_AFTER;
        let generation = reach.partition.open()?.generation;
        let is_source =
            |w| reach.partition.ownership.has_promised(w) || mutants::on(Mutant::FilterUnpromised);
        let avoided = group.replicas.iter().rev().nth(filter.failures % group.replicas.len().max(1));
        let without = |avoided| reach.quorum(|w| is_source(w) && Some(w) != avoided);
        let mut choices = [avoided.copied(), None].into_iter().map(without);
        let mut sources = choices.find(|set| group.is_quorum(|w| set.contains(&w)))?;
        if mutants::on(Mutant::FilterFromOne) {
            sources.truncate(1);
        }
        self.round = self.round.wrapping_add(1);
        self.calls += sources.len();
        (filter.used_at, filter.paused_until) = (now, now);
        if filter.build.is_none() {
            filter.credit = 0;
            filter.skipped = 0;
        }
        let begin = || Build { bloom: Bloom::default(), covered: FIRST_HASH, stretch: None };
        let (build, round) = (filter.build.get_or_insert_with(begin), self.round);
        build.stretch = Some(Stretch { round, generation, asked: sources.len(), digests: Vec::new() });
        let (epoch, from) = (group.epoch, build.covered);
        let request = SyncRequest::Digest { partition: id, epoch, from, limit: STRETCH_ROWS };
        Some((sources, Target::Filter(id, round), ReplicaRequest::Sync(Box::new(request))))
    }

    /// Takes in the answer to a digest request of this round.
    pub(super) fn answered(
        &mut self,
        id: PartitionId,
        round: u32,
        answer: Answer,
        partition: &Partition,
        now: Duration,
    ) {
        self.calls -= 1;
        let filter = &mut self.filters[id.index()];
        let Some(build) = &mut filter.build else { return };
        let Some(mut stretch) = build.stretch.take_if(|stretch| stretch.round == round) else { return };
        if partition.open().map(|stamp| stamp.generation) != Some(stretch.generation) {
            return;
        }
        // Digests leave out flushed rows, which are gone for good only if a quorum has that flush.
        let agrees = |digest: &Digest| {
            stretch.digests.iter().all(|other| other.state.flush == digest.state.flush)
                || mutants::on(Mutant::FilterOverMinorityFlush)
        };
        let Some(digest) = digest_of(answer).filter(agrees) else {
            filter.paused_until = now + RETRY_AFTER * (1 << filter.failures.min(RETRY_DOUBLINGS_MAX));
            filter.failures += 1;
            return;
        };
        // A worker also reads the flushed rows that it leaves out.
        let rows = if digest.next.is_some() { STRETCH_ROWS as usize } else { digest.entries.len() };
        self.stretch_rows = (3 * self.stretch_rows + rows) / 4;
        stretch.digests.push(digest);
        if stretch.digests.len() < stretch.asked {
            build.stretch = Some(stretch);
            return;
        }
        let fits = self.budget.as_ref().is_some_and(|budget| filter.extend(&stretch.digests, budget).is_ok());
        if filter.build.is_none() {
            self.wanted.remove(&id);
            if std::mem::take(&mut filter.is_missed) && !fits {
                self.evict_for(id, now);
            }
        }
    }

    /// Drops idle filters after the filter of partition `id` did not fit the memory budget. If none is idle,
    /// that partition builds no new filter for a while.
    fn evict_for(&mut self, id: PartitionId, now: Duration) {
        let mut paused_until = now + OVER_BUDGET_PAUSE;
        for filter in &mut self.filters {
            if filter.is_kept() && (!filter.is_needed || now >= filter.used_at + IDLE_AFTER) {
                *filter = Filter::default();
                paused_until = now;
            }
        }
        self.filters[id.index()].paused_until = paused_until;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::parts::{Parts, key, ms};

    fn filters(is_blank: bool) -> Filters {
        let mut filters = Filters::default();
        filters.enable(FilterBudget::new(1 << 20), key("k").partition().index() + 1);
        filters.reset(key("k").partition(), is_blank);
        filters
    }

    #[test]
    fn the_filter_of_a_blank_partition_excludes_a_key_until_it_is_put() {
        let (parts, mut filters, reports) = (Parts::owned(), filters(true), Reports::default());
        assert!(filters.is_absent(&key("k"), parts.reach().partition, &reports, ms(0)));
        filters.put_ended(&key("k"));
        assert!(!filters.is_absent(&key("k"), parts.reach().partition, &reports, ms(0)));
    }

    #[test]
    fn a_take_over_wants_one_stretch_at_a_time_from_promised_replicas_and_failures_pause_ever_longer() {
        let (mut parts, mut filters) = (Parts::owned(), filters(false));
        for pause in [RETRY_AFTER, 2 * RETRY_AFTER] {
            let now = parts.clock.now();
            let [id] = filters.next_step(1, now)[..] else { panic!() };
            let (asked, Target::Filter(_, round), _) = filters.begin_stretch(id, &parts.reach()).unwrap()
            else {
                panic!()
            };
            assert_eq!(asked.as_slice(), [0, 1]);
            assert_eq!(filters.next_step(1, now), []);
            (0..2).for_each(|_| filters.answered(id, round, Answer::Lost, parts.reach().partition, now));
            assert_eq!((filters.next_step(1, now), filters.due_at()), (vec![], Some(now + pause)));
            parts.clock.advance_to(now + pause);
        }
    }

    #[test]
    fn a_filter_that_no_read_has_needed_gives_way_at_once() {
        let other = PartitionId::MIN;
        for (is_used, paused_until) in [(false, ms(0)), (true, OVER_BUDGET_PAUSE)] {
            let (parts, mut filters) = (Parts::owned(), filters(true));
            assert!(
                !is_used || filters.is_absent(&key("k"), parts.reach().partition, &Reports::default(), ms(0))
            );
            filters.evict_for(other, ms(0));
            assert_eq!(filters.filters[key("k").partition().index()].is_kept(), is_used);
            assert_eq!(filters.filters[other.index()].paused_until, paused_until);
        }
    }

    #[test]
    fn a_put_that_ends_the_pause_of_a_build_says_so() {
        let (mut filters, id) = (filters(true), key("k").partition());
        filters.budget = Some(FilterBudget::new(0));
        filters.wanted.insert(id);
        filters.filters[id.index()].paused_until = OVER_BUDGET_PAUSE;
        assert!(filters.put_ended(&key("k")));
        assert_eq!(filters.due_at(), Some(ms(0)));
    }

    #[test]
    fn a_build_without_a_quorum_pauses() {
        let (mut parts, mut filters) = (Parts::owned(), filters(false));
        parts.lose(&[0, 1]);
        assert!(filters.begin_stretch(key("k").partition(), &parts.reach()).is_none());
        assert_eq!(filters.due_at(), Some(RETRY_AFTER));
    }

    #[test]
    fn a_step_covers_many_partitions_and_begins_with_those_that_reads_have_missed() {
        let mut filters = Filters::default();
        filters.enable(FilterBudget::new(1 << 20), PartitionId::all().count());
        PartitionId::all().for_each(|id| filters.reset(id, false));
        assert!(!filters.note_read(&key("k"), None), "the take-over has asked for it already");
        let step = filters.next_step(8 * STRETCH_ROWS as usize, ms(0));
        assert_eq!((step.len(), step[0]), (8, key("k").partition()));
    }
}
