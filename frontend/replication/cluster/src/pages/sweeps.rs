//! Decides which keys to sweep, and deletes their unused pages: `docs/protocol/large-values.md#deleting-pages`.
//!
//! Each round sweeps the keys that were written. Every few rounds also sweep the next stretch of all
//! pages, which finds those that deletions, expiry, flushes and crashes have left. While the stretches are full of
//! such garbage, every round has one, and they grow. While full disks stop writes, every round has the largest one.
//! Under `tercet serve`, the passes over all pages become rare while nothing is written.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use futures_util::{StreamExt, stream};
use tercet_common::pages::{PageName, Sweep, owner_of};
use tercet_common::{Content, Database, Key, KeyFilter, PartitionId, RowId, UnixMillis};
use tercet_coordinator::with_pages;
use tercet_core::Core;
use tercet_core::op::OpError;
use tercet_scheduler::{Backlog, Job, Step};
use tokio::time::sleep;

use super::Pages;
use crate::census::Census;
use crate::scan::Scans;
use crate::scan::listing::list;

/// The time between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// The duration from which a round's search becomes urgent, and the further time after which it no longer yields. A
/// slow round lets the next one grow, and deletes nothing until its search has ended.
const SLOW_SEARCH: Duration = Duration::from_secs(10);
const SEARCH_OVERTIME_MAX: Duration = Duration::from_secs(40);
/// The fewest rounds from one routine stretch to the next.
const ROUNDS_PER_STRETCH: usize = 4;
/// A routine stretch is followed by one more round without a stretch for each this many of its keys. Each key costs
/// several reads, and the search never ends, so this bounds what it costs an idle cluster.
const KEYS_PER_ROUND: usize = 2_000;
/// How often the search comes to the last page after the last write, before it rests. The first of these passes may have
/// begun before that write. Further ones would only list the same pages, and a managed database charges for the traffic.
const PASSES_BEFORE_REST: usize = 2;
/// The rounds by which the next pass is put off while the search rests. They take six hours.
const RESTING_ROUNDS: usize = 4_320;
/// The base size of a stretch, the part of all pages that one round searches for garbage. A stretch ends with the
/// partition in which it reaches this many pages.
const STRETCH_PAGES: usize = 20_000;
/// The most times that the number of pages searched in one round is doubled while much garbage is found.
const DOUBLINGS_MAX: u32 = 4;
const LISTED_AT_ONCE: usize = 2_000;
const KEYS_AT_ONCE: usize = 16;
const DELETED_AT_ONCE: usize = 128;

/// The names of listed pages, grouped by the key that they belong to.
type Listed = BTreeMap<RowId, Vec<PageName>>;

impl Pages {
    /// Finds and deletes the unused pages of large values in repeated rounds, until the future is dropped.
    pub(crate) async fn run_sweeps(&self, scans: &Scans, census: &Census) {
        // The roots in the previous frontend's log are pinned from here on.
        self.context.readiness.recovered().await;
        let shard = self.context.partitions;
        let (mut next_stretch, mut stretch_round) = (shard.first, ROUNDS_PER_STRETCH);
        let (mut doublings, mut passes) = (0, 0);
        for round in 1..=usize::MAX {
            tercet_os::beat::sleep(ROUND_INTERVAL).await;
            if self.context.hub.disks().need_room() {
                doublings = DOUBLINGS_MAX;
            }
            let began = Instant::now();
            let mut listed = self.list_written(scans, began).await;
            if census.take_change() {
                passes = 0;
            }
            let may_rest = self.context.config.has_one_database && next_stretch == shard.first;
            let rests = may_rest && passes >= PASSES_BEFORE_REST;
            if rests && round == stretch_round {
                tracing::debug!("the search for unused pages rests, because nothing was written");
            }
            let has_stretch =
                doublings > 0 || round >= stretch_round + if rests { RESTING_ROUNDS } else { 0 };
            if has_stretch {
                let (stretch, next) =
                    self.list_pages(scans, next_stretch, STRETCH_PAGES << doublings, began).await;
                let pages = stretch.values().map(Vec::len).sum();
                stretch_round = round + rounds_to_next_stretch(stretch.len(), pages);
                listed.extend(stretch);
                next_stretch = next.filter(|id| shard.has(*id)).unwrap_or(shard.first);
                passes += usize::from(next_stretch == shard.first);
            }
            let (mut keys, mut sweeps) = (listed.into_values(), Vec::new());
            while keys.len() > 0 {
                let _step = self.search_step(began).await;
                let marks = Vec::from_iter(keys.by_ref().take(KEYS_AT_ONCE).map(|pages| self.mark(pages)));
                // After an error, a later stretch finds the key again.
                sweeps.extend(join_all(marks).await.into_iter().flatten());
            }
            let mut deleted = 0;
            if !sweeps.is_empty() {
                // A read that began before the seal may still return an older root, and pin it.
                sleep(self.context.config.request_timeout).await;
                let deletions = stream::iter(sweeps).map(|sweep| self.delete_garbage(sweep));
                let counts: Vec<_> = deletions.buffer_unordered(KEYS_AT_ONCE).collect().await;
                deleted = counts.into_iter().flatten().sum();
            }
            if has_stretch {
                doublings = next_doublings(doublings, deleted);
            }
        }
    }

    /// Waits for the next step of the search for garbage that `began` at this time. Deleting it takes no steps, because
    /// that must keep up with the writers.
    async fn search_step(&self, began: Instant) -> Step {
        let overtime = began.elapsed().saturating_sub(SLOW_SEARCH).div_duration_f64(SEARCH_OVERTIME_MAX);
        self.context.report(
            Job::PageSearch,
            Backlog::urgent(overtime.max(self.context.hub.disks().need_room().into())),
        );
        self.context.hub.scheduler().step(Job::PageSearch).await
    }

    async fn list_written(&self, scans: &Scans, began: Instant) -> Listed {
        let (mut written, mut listed) = (self.ledger.take_due(), Listed::new());
        while let Some(first) = written.first() {
            let (found, next) = self.list_pages(scans, first.partition, 0, began).await;
            listed.extend(found.into_iter().filter(|(owner, _)| written.contains(owner)));
            written = next.map_or_default(|next| written.split_off(&RowId::start_of(next)));
        }
        listed
    }

    /// Lists whole partitions from `first` on, at least one, until it has `count` pages. Also returns
    /// the next partition. One that cannot be listed is skipped.
    async fn list_pages(
        &self,
        scans: &Scans,
        first: PartitionId,
        count: usize,
        began: Instant,
    ) -> (Listed, Option<PartitionId>) {
        let filter = KeyFilter { database: Database::PAGES, ..KeyFilter::default() };
        let (mut from, mut listed, mut seen) = (RowId::start_of(first), Listed::new(), 0);
        loop {
            let _step = self.search_step(began).await;
            let found = list(scans, from, LISTED_AT_ONCE, &filter, UnixMillis::now()).await;
            let Some(found) = self.context.hub.background().note("looking for unused pages", found) else {
                return (listed, PartitionId::new(from.partition.get() + 1));
            };
            seen += found.keys.len();
            for name in found.keys.iter().filter_map(|page| PageName::parse(&page.key)) {
                listed.entry(name.owner).or_default().push(name);
            }
            let Some(next) = found.next else { return (listed, None) };
            if seen >= count && next.partition > from.partition {
                listed.retain(|owner, _| owner.partition < next.partition);
                return (listed, Some(next.partition));
            }
            from = next;
        }
    }

    /// Returns the key that these pages belong to, as recorded in the first of them that is not damaged. Returns
    /// `None` if it cannot be read.
    async fn owner_of(&self, pages: &[PageName]) -> Option<Key> {
        // The newest page is likely to be a short one.
        for page in pages.iter().max().into_iter().chain(pages) {
            match self.cores.run(page.key(), |core, page, done| core.read_page(page, done)).await {
                Err(OpError::Damaged) => {}
                found => return owner_of(found.ok()??.row.content.inline_data()).ok(),
            }
        }
        None
    }

    /// Begins the sweep of one key's pages: seals the key, and marks the pages that its value uses. Returns `None`
    /// if all are in use, or after an error.
    async fn mark(&self, pages: Vec<PageName>) -> Option<Sweep> {
        let key = self.owner_of(&pages).await?;
        let mut sweep = Sweep::begin(&self.pager, &key, pages);
        if !self.transactor.is_running() {
            return None;
        }
        let content = self.cores.run(key, |core, key, done| core.seal(key, done)).await.ok()?;
        if content.hides_pages() {
            return None;
        }
        sweep.keep(&content).ok()?;
        with_pages(move || (!sweep.garbage().ok()?.is_empty()).then_some(sweep)).await.ok()?
    }

    /// Deletes the pages that the sweep has found unused, and returns their number.
    async fn delete_garbage(&self, mut sweep: Sweep) -> Result<usize, OpError> {
        let garbage = with_pages(move || sweep.garbage().unwrap_or_default()).await?;
        for pages in garbage.chunks(DELETED_AT_ONCE) {
            self.ledger.note_swept(pages);
            let delete = |core: &mut Core, page, done| core.put_page(page, Content::Tombstone, done);
            try_join_all(pages.iter().map(|page| self.cores.run(page.clone(), delete))).await?;
            self.deletions.increment(pages.len() as u64);
        }
        Ok(garbage.len())
    }
}

/// Returns after how many rounds the next routine stretch follows one with this many keys and pages.
fn rounds_to_next_stretch(keys: usize, pages: usize) -> usize {
    ROUNDS_PER_STRETCH + (keys / KEYS_PER_ROUND).max(pages.saturating_sub(STRETCH_PAGES) / STRETCH_PAGES)
}

/// Returns how many times the next round's stretch of pages is doubled. `doublings` is that number for the last
/// round, and `deleted` the pages that it deleted. The stretch grows if at least a quarter of it was garbage, and
/// shrinks otherwise.
fn next_doublings(doublings: u32, deleted: usize) -> u32 {
    match deleted >= (STRETCH_PAGES << doublings) / 4 {
        true => DOUBLINGS_MAX.min(doublings + 1),
        false => doublings.saturating_sub(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stretch_with_many_keys_or_a_huge_partition_puts_the_next_one_off() {
        for (keys, pages, rounds) in [(0, 0, 4), (100, 21_000, 4), (10_000, 21_000, 9), (1, 200_000, 13)] {
            assert_eq!(rounds_to_next_stretch(keys, pages), rounds, "{keys} keys, {pages} pages");
        }
    }

    #[test]
    fn stretches_grow_while_they_are_full_of_garbage_and_shrink_afterwards() {
        let mut doublings = 0;
        let seen = [10, 50, 50, 50, 50, 50, 0, 0, 0, 0, 0].map(|percent| {
            doublings = next_doublings(doublings, (STRETCH_PAGES << doublings) * percent / 100);
            doublings
        });
        assert_eq!(seen, [0, 1, 2, 3, 4, 4, 3, 2, 1, 0, 0]);
    }
}
