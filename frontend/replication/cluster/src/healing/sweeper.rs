//! The sweeper deletes expired keys that nobody reads. See `docs/protocol/deletion.md#expiry`.
//!
//! Workers only list the rows whose time has passed. The owner judges each of them, and puts its tombstone. The further
//! the sweeper is behind, the more urgent it tells the scheduler it is, and so the larger is its share beside the clients' commands.
//! If that is not enough, its [throttle](tercet_healing::throttle) slows the writers down.
//!
//! Where many keys of a partition have expired long ago, their versions are [collected](tercet_healing::expired) without
//! tombstones. [`tercet_healing::sweeping`] decides which keys go that way, and the schedule that their rounds follow.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{OptionFuture, join_all, join3};
use futures_util::{StreamExt, stream};
use tercet_common::{Database, Databases, Key, PartitionId, Row, RowId, UnixMillis, time};
use tercet_coordinator::api::ReadLevel;
use tercet_coordinator::{Coordinator, OpError};
use tercet_healing::Peers;
use tercet_healing::expired::{Clocks, collect_expired};
use tercet_healing::sweeping::{Backlog, ListingPace, PATIENT_ROUND_MAX, PageLag, Triage, Urgency};
use tercet_scheduler::{Job, Step};
use tokio::time::{sleep, sleep_until};

use super::shell::HealedShard;
use super::shell::peers::TaskPeers;
use crate::scan::Scans;
use crate::scan::expired::{self, ExpiredPage};
use crate::transactor::Transactor;

/// The time behind its schedule at which a patient sweeper has its largest share.
const LATENESS_MAX: Duration = Duration::from_secs(4);
/// The number of tombstones that one step puts. They share their commits, and load the workers as one collection does.
const PUTS_PER_STEP: usize = 64;
const STEPS_AT_ONCE_MAX: usize = 16;

/// A read-only cluster sweeps only its hidden keys. It does so rarely, because the workers have to pass over all the
/// expired keys of clients that it keeps. Only a round that has succeeded and left no rows starts this interval.
const READ_ONLY_INTERVAL: Duration = Duration::from_mins(10);

const CLOCK_SPREAD: Duration = Duration::from_millis(time::CLOCK_SPREAD_MS);

struct Sweeper<'a> {
    shard: &'a Arc<HealedShard>,
    scans: &'a Scans,
    transactor: &'a Transactor,
    coordinator: &'a Coordinator,
    backlog: Backlog,
    /// Until when the expired keys may include some that were left to wait on purpose.
    patient_until: Instant,
}

/// The sweeper's decisions about one page of expired rows.
struct Plan {
    triage: Triage,
    /// The keys on whose versions the replicas do not agree.
    disputed: Vec<Key>,
    /// The page's own [lag](Urgency::lag).
    lag: PageLag,
    /// The time over which the page's collections are spread, and the next page is listed.
    time: Duration,
}

/// Deletes the shard's expired keys in repeated rounds, until the future is dropped.
pub(crate) async fn run(
    shard: &Arc<HealedShard>,
    scans: &Scans,
    transactor: &Transactor,
    coordinator: &Coordinator,
) {
    let (interval, start) =
        (shard.context.config.sweep_interval, RowId::start_of(shard.context.partitions.first));
    let (backlog, patient_until) = (Backlog::default(), Instant::now());
    let mut sweeper = Sweeper { shard, scans, transactor, coordinator, backlog, patient_until };
    let (mut from, mut pause, mut swept_at) = (start, interval, Instant::now());
    loop {
        sleep(pause).await;
        let began = Instant::now();
        let is_due = !shard.context.numbering.keeps_expired() || swept_at.elapsed() >= READ_ONLY_INTERVAL;
        let is_done = is_due && sweeper.may_sweep() && {
            let outcome = sweeper.round(&mut from).await;
            shard.context.hub.background().note("looking for expired keys", outcome).is_some()
        };
        sweeper.backlog.end_round(is_done);
        sweeper.report_lag();
        // After an error, the next round continues where this one has stopped.
        from = if is_done { start } else { from };
        let has_left_rows = sweeper.backlog.has_left_rows();
        // A dispute about the time ends a round early, without an error.
        if is_done && !has_left_rows && !time::is_disputed() {
            swept_at = began;
        }
        pause = match (is_done, has_left_rows) {
            (true, true) => Duration::ZERO,
            (true, false) if sweeper.backlog.calls_for_hurry() => interval.saturating_sub(began.elapsed()),
            _ => interval,
        };
    }
}

impl Sweeper<'_> {
    fn may_sweep(&self) -> bool {
        self.coordinator.status().ready && !time::is_disputed()
    }

    fn report_lag(&self) {
        self.shard.healing.deletions.note_expiry_lag(self.backlog.lag());
    }

    /// Decides whether expired keys may wait. They may not if somebody is told of each deletion, or if `maxmemory` is set,
    /// whose exact counts read every expired row.
    fn urgency(&self) -> Urgency {
        let hub = &self.shard.context.hub;
        match hub.reports_expiries() || self.shard.inspector.has_change_feed() || hub.size_limit().is_set() {
            true => Urgency::Timely,
            false => Urgency::Patient,
        }
    }

    /// Decides how and how fast to delete the keys of a page that covers so many partitions.
    fn plan(&mut self, ExpiredPage { agreed, disputed, .. }: ExpiredPage, partitions: usize) -> Plan {
        let (shard, urgency, now) = (self.shard, self.urgency(), UnixMillis::now());
        // Keys that were left to wait are no backlog, even if waiting is no longer wanted.
        let was_patient = urgency == Urgency::Patient || Instant::now() < self.patient_until;
        let lag = if was_patient { Urgency::Patient } else { Urgency::Timely }.lag(&agreed, now);
        let lag = lag.beyond(shard.context.config.sweep_interval);
        let triage = urgency.triage(&agreed, Clocks { now, spread: CLOCK_SPREAD });
        let time = match lag.highest().is_zero() && !self.backlog.calls_for_hurry() {
            true => urgency.page_time(&triage, partitions, shard.context.partitions.count()),
            false => Duration::ZERO,
        };
        if urgency == Urgency::Patient {
            self.patient_until = Instant::now() + time + PATIENT_ROUND_MAX;
        }
        Plan { triage, disputed, lag, time }
    }

    /// Sweeps from `from` to the end of the shard, and moves `from` along. Each page is listed within the time for the
    /// previous one, while its keys are being deleted.
    async fn round(&mut self, from: &mut RowId) -> Result<(), OpError> {
        let (shard, scans) = (self.shard, self.scans);
        // A follower leaves the clients' keys to its source.
        let first = if shard.context.numbering.keeps_expired() { Database::HIDDEN } else { Database::ZERO };
        let list = |from, pace| expired::list(scans, from, Databases { first, ..Databases::ALL }, pace);
        let mut listed = Some(list(*from, ListingPace::AT_ONCE).await);
        while let Some(page) = listed.transpose()?.filter(|_| !time::is_disputed()) {
            let (next, keys) = (page.next, page.keys());
            let end = next.map_or(shard.context.partitions.last.index() + 1, |next| next.partition.index());
            let partitions = end.saturating_sub(from.partition.index()).max(1);
            let plan = self.plan(page, partitions);
            let pace = ListingPace::after(keys, partitions, plan.time);
            let list_next = OptionFuture::from(next.map(|next| list(next, pace)));
            let pause = OptionFuture::from((!plan.time.is_zero()).then(|| sleep(plan.time)));
            *from = next.unwrap_or(*from);
            listed = join3(list_next, pause, self.delete(plan)).await.0;
        }
        Ok(())
    }

    /// Deletes the keys of a page that have really expired. Those that fail or are postponed are found again in the next
    /// round.
    async fn delete(&mut self, Plan { triage, disputed, lag, time }: Plan) {
        let (attempted, is_crowded) = (triage.deletions(), triage.is_crowded());
        if attempted == 0 && disputed.is_empty() {
            return;
        }
        let Triage { batches, mut singles, .. } = triage;
        let urgency = self.shard.healing.deletions.expiry_urgency(lag.highest());
        if !batches.is_empty() {
            singles.extend(self.collect(batches, time, urgency).await);
        }

        // A read of all replicas repairs one that has missed the deletion.
        let is_whole = disputed.is_empty()
            || self.coordinator.status().partitions.are_all_replicas_reachable()
                && self.shard.slow_workers().is_empty();
        let repairing = if is_whole { ReadLevel::All } else { ReadLevel::Quorum };
        let singles = singles.into_iter().map(|row| row.key).collect();
        let survivors = self.expire_all(singles, ReadLevel::Quorum, urgency).await;
        // The lag does not cover the disputed keys, so their outcomes say nothing about it.
        self.expire_all(disputed, repairing, urgency).await;

        if let Some(lag) = lag.curable(attempted, &survivors) {
            self.backlog.note_page(lag, is_crowded);
            self.report_lag();
        }
    }

    /// Collects batches of old versions, which begin at even intervals within `time`. Returns the versions that need a
    /// tombstone after all.
    async fn collect(&self, batches: Vec<Vec<Row>>, time: Duration, urgency: f64) -> Vec<Row> {
        let clocks = Clocks { now: self.transactor.observe_expiry().now, spread: CLOCK_SPREAD };
        let (began, interval) = (tokio::time::Instant::now(), time / batches.len() as u32);
        let collections = stream::iter((0..).zip(batches)).map(|(nth, rows)| async move {
            let mut urgency = urgency;
            if !interval.is_zero() {
                let due = began + interval * nth;
                sleep_until(due).await;
                urgency = urgency.max(due.elapsed().div_duration_f64(LATENESS_MAX));
            }
            let _step = self.step(urgency).await;
            if time::is_disputed() { Vec::new() } else { self.collect_partition(rows, clocks).await }
        });
        collections.buffer_unordered(STEPS_AT_ONCE_MAX).concat().await
    }

    /// Collects old versions of one partition, and returns those that need a tombstone after all.
    async fn collect_partition(&self, mut rows: Vec<Row>, clocks: Clocks) -> Vec<Row> {
        let (shard, peers) = (self.shard, TaskPeers::new(self.shard, None));
        let group = rows.first().and_then(|row| peers.stable(row.key.partition()));
        // A collection waits for every replica, while a tombstone needs only a quorum.
        let slow = shard.slow_workers();
        let keeps_up = |worker: &_| shard.workers.is_available(*worker) && !slow.contains(worker);
        let group = group.filter(|group| group.replicas.iter().all(keeps_up));
        let Some(group) = group.filter(|group| !peers.is_behind(group)) else { return rows };
        shard.inspector.remember_names(rows.iter().map(|row| &row.key));
        match Box::pin(collect_expired(&peers, &group, &rows, clocks)).await {
            Ok(collected) => rows.retain(|row| collected.binary_search(&row.key.hash()).is_err()),
            Err(error) => {
                tracing::debug!(%error, "expired versions could not be collected, and get tombstones")
            }
        }
        rows
    }

    async fn step(&self, urgency: f64) -> Step {
        self.shard.context.report(Job::Expiry, tercet_scheduler::Backlog::urgent(urgency));
        self.shard.context.hub.scheduler().step(Job::Expiry).await
    }

    /// [Expires](Self::expire) the keys in steps, and returns the partition of each one that has survived.
    async fn expire_all(&self, keys: Vec<Key>, level: ReadLevel, urgency: f64) -> Vec<PartitionId> {
        let steps = stream::iter(keys).chunks(PUTS_PER_STEP).map(|keys| async move {
            let _step = self.step(urgency).await;
            join_all(keys.into_iter().map(|key| self.expire(key, level))).await
        });
        steps.buffer_unordered(STEPS_AT_ONCE_MAX).concat().await.into_iter().flatten().collect()
    }

    /// Has the owner delete a key if it has expired. Returns the key's partition if the key has survived, because it
    /// was renewed or the deletion has failed.
    async fn expire(&self, key: Key, level: ReadLevel) -> Option<PartitionId> {
        let partition = key.partition();
        let found = self.shard.cores.run(key, |core, key, done| core.expire(key, level, done)).await;
        (!matches!(found, Ok(None))).then_some(partition)
    }
}
