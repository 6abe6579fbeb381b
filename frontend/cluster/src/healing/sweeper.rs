//! The sweeper deletes expired keys that nobody reads. See `docs/protocol/deletion.md#expiry`.
//!
//! Workers only list the rows whose time has passed. The owner judges each of them, and puts its tombstone. The further
//! the sweeper is behind, the more keys it has under way, and so the larger is its share beside the clients' commands.
//! If that is not enough, its [throttle](tercet_healing::throttle) slows the writers down.
//!
//! Where many keys of a partition have expired long ago, their versions are [collected](tercet_healing::expired) without
//! tombstones. So a key in a backlog costs less than one that is deleted on time.

use std::time::{Duration, Instant};

use futures_util::future::{OptionFuture, join};
use futures_util::{StreamExt, stream};
use tercet_common::message::EXPIRED_ROWS_MAX;
use tercet_common::{Database, Databases, Key, Row, RowId, UnixMillis, time};
use tercet_coordinator::api::ReadLevel;
use tercet_coordinator::{Coordinator, OpError};
use tercet_healing::Peers;
use tercet_healing::expired::{Clocks, collect_expired};
use tokio::time::sleep;

use crate::Cluster;
use crate::scan::expired::{self, ExpiredPage};

/// The number of concurrent deletions while the sweeper keeps up. It is high enough for them to share commits.
const AT_ONCE_MIN: usize = 128;
const AT_ONCE_MAX: usize = 1_024;
/// The number of concurrent deletions doubles each time that the sweeper's lag grows by this much.
const DOUBLING_LAG: Duration = Duration::from_secs(4);
/// The lag above which the sweeper counts as behind, so that writers are throttled. It runs [`AT_ONCE_MAX`]
/// concurrent deletions by then.
const LAG_MAX: Duration = Duration::from_secs(15);
/// The fewest expired keys that a page must have for its lag to count. A few keys are no backlog, however old they
/// are.
const BACKLOG_KEYS_MIN: usize = 128;

/// A read-only cluster sweeps only its hidden keys. It does so rarely, because the workers have to pass over all the
/// expired keys of clients that it keeps. Only a round that has succeeded and left no rows starts this interval.
const READ_ONLY_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Two frontends may each be wrong by the tolerated skew, and their reference times are not exactly equal.
const CLOCK_SPREAD: Duration = Duration::from_millis(2 * time::SKEW_MAX_MS + 1_000);
/// The fewest old versions of one partition that are collected without tombstones. A collection takes a transaction
/// at each replica, so tombstones are cheaper for fewer keys of a partition than this.
const COLLECTED_KEYS_MIN: usize = 32;
const COLLECTIONS_AT_ONCE: usize = 16;

struct Sweeper<'a> {
    cluster: &'a Cluster,
    coordinator: &'a Coordinator,
    /// The highest lag of any page in the previous round.
    earlier_lag: Duration,
    /// The highest lag of any page in this round. See [`lag_of`].
    lag: Duration,
    /// Whether this round has deleted so many keys of one partition that the workers may have left others out of
    /// their listings. The next round then begins at once.
    has_left_rows: bool,
}

/// Deletes the shard's expired keys in repeated rounds, until the future is dropped.
pub(crate) async fn run(cluster: &Cluster, coordinator: &Coordinator) {
    let (interval, start) = (cluster.config.sweep_interval, RowId::start_of(cluster.partitions.first));
    let (earlier_lag, lag) = (Duration::ZERO, Duration::ZERO);
    let mut sweeper = Sweeper { cluster, coordinator, earlier_lag, lag, has_left_rows: false };
    let (mut from, mut pause, mut swept_at) = (start, interval, Instant::now());
    loop {
        sleep(pause).await;
        let began = Instant::now();
        let is_due = !cluster.numbering.keeps_expired() || swept_at.elapsed() >= READ_ONLY_INTERVAL;
        let is_done = is_due && sweeper.may_sweep() && {
            let outcome = sweeper.round(&mut from).await;
            cluster.hub.background().note("looking for expired keys", outcome).is_some()
        };
        (sweeper.earlier_lag, sweeper.lag) =
            (if is_done { sweeper.lag } else { Duration::ZERO }, Duration::ZERO);
        sweeper.report_lag();
        // After an error, the next round continues where this one has stopped.
        from = if is_done { start } else { from };
        let has_left_rows = std::mem::take(&mut sweeper.has_left_rows);
        // A dispute about the time ends a round early, without an error.
        if is_done && !has_left_rows && !time::is_disputed() {
            swept_at = began;
        }
        pause = match (is_done, has_left_rows) {
            (true, true) => Duration::ZERO,
            (true, false) if sweeper.earlier_lag > Duration::ZERO => interval.saturating_sub(began.elapsed()),
            _ => interval,
        };
    }
}

impl Sweeper<'_> {
    fn may_sweep(&self) -> bool {
        self.coordinator.status().ready && !time::is_disputed()
    }

    fn lag(&self) -> Duration {
        self.lag.max(self.earlier_lag)
    }

    fn report_lag(&self) {
        self.cluster.healing.expiry.lock().is_behind = self.lag() > LAG_MAX;
    }

    /// Sweeps from `from` to the end of the shard, and moves `from` along. Each page is listed while the keys of the
    /// previous one are deleted.
    async fn round(&mut self, from: &mut RowId) -> Result<(), OpError> {
        let cluster = self.cluster;
        // A follower leaves the clients' keys to its source.
        let first = if cluster.numbering.keeps_expired() { Database::HIDDEN } else { Database::ZERO };
        let list =
            |from| expired::list(cluster, from, Databases { first, ..Databases::ALL }, UnixMillis::now());
        let mut listed = Some(list(*from).await);
        while let Some(page) = listed.transpose()?.filter(|_| !time::is_disputed()) {
            *from = page.next.unwrap_or(*from);
            listed = join(OptionFuture::from(page.next.map(list)), self.delete(page)).await.0;
        }
        Ok(())
    }

    /// Deletes the keys of a page that have really expired. Those that fail are found again in the next round.
    async fn delete(&mut self, ExpiredPage { agreed, disputed, .. }: ExpiredPage) {
        let listed = agreed.len() + disputed.len();
        if listed == 0 {
            return;
        }
        let lag = lag_of(&agreed, UnixMillis::now()).saturating_sub(self.cluster.config.sweep_interval);
        let is_crowded = agreed.chunk_by(is_same_partition).any(|rows| rows.len() >= EXPIRED_ROWS_MAX / 2);
        let deleted_before = self.cluster.expired_keys();
        let agreed = self.collect_old(agreed).await;

        // A read of all replicas repairs one that has missed the deletion.
        let is_whole = disputed.is_empty() || self.coordinator.status().partitions.under_replicated == 0;
        let repairing = if is_whole { ReadLevel::All } else { ReadLevel::Quorum };
        let mut keys = Vec::from_iter(agreed.into_iter().map(|row| (row.key, ReadLevel::Quorum)));
        keys.extend(disputed.into_iter().map(|key| (key, repairing)));
        let at_once = at_once(self.lag().max(lag));
        stream::iter(keys).for_each_concurrent(at_once, |(key, level)| self.expire(key, level)).await;

        // More effort does not help against errors, or where the transaction log has renewed the keys.
        if self.cluster.expired_keys() - deleted_before >= listed as u64 / 2 {
            self.lag = self.lag.max(lag);
            self.has_left_rows |= is_crowded;
            self.report_lag();
        }
    }

    /// Collects, without tombstones, the versions that have expired by every frontend's clock, where a partition has
    /// enough of them. Returns the other rows, which need a tombstone.
    async fn collect_old(&self, rows: Vec<Row>) -> Vec<Row> {
        let mut clocks = Clocks { now: UnixMillis::now(), spread: CLOCK_SPREAD };
        let (old, mut others): (Vec<_>, Vec<_>) =
            rows.into_iter().partition(|row| clocks.agree_on_expiry(row));
        let mut batches = Vec::new();
        for rows in old.chunk_by(is_same_partition) {
            match rows.len() >= COLLECTED_KEYS_MIN {
                true => batches.push(rows.to_vec()),
                false => others.extend_from_slice(rows),
            }
        }
        if !batches.is_empty() {
            clocks.now = self.cluster.observe_expiry().now;
            let collections = stream::iter(batches).map(|rows| self.collect_partition(rows, clocks));
            others.extend(collections.buffer_unordered(COLLECTIONS_AT_ONCE).concat().await);
        }
        others
    }

    /// Collects old versions of one partition, and returns those that need a tombstone after all.
    async fn collect_partition(&self, mut rows: Vec<Row>, clocks: Clocks) -> Vec<Row> {
        let cluster = self.cluster;
        let group = rows.first().and_then(|row| cluster.stable(row.key.partition()));
        let Some(group) =
            group.filter(|group| group.replicas.iter().all(|worker| cluster.is_available(*worker)))
        else {
            return rows;
        };
        cluster.remember_names(rows.iter().map(|row| &row.key));
        match Box::pin(collect_expired(cluster, &group, &rows, clocks)).await {
            Ok(collected) => rows.retain(|row| collected.binary_search(&row.key.hash()).is_err()),
            Err(error) => {
                tracing::debug!(%error, "expired versions could not be collected, and get tombstones")
            }
        }
        rows
    }

    /// Has the owner delete a key if it has expired.
    async fn expire(&self, key: Key, level: ReadLevel) {
        _ = self.cluster.on_core(key, |core, key, done| core.expire(key, level, done)).await;
    }
}

fn is_same_partition(one: &Row, other: &Row) -> bool {
    one.key.partition() == other.key.partition()
}

/// Returns how long ago the rows of a page expired, or zero if they are too few to be a backlog. It takes the
/// median, so that a few keys that cannot be deleted do not count.
fn lag_of(rows: &[Row], now: UnixMillis) -> Duration {
    let mut expiries = Vec::from_iter(rows.iter().filter_map(|row| row.content.expires_at()));
    if expiries.len() < BACKLOG_KEYS_MIN {
        return Duration::ZERO;
    }
    let middle = expiries.len() / 2;
    let median = *expiries.select_nth_unstable(middle).1;
    Duration::from_millis(now.0.saturating_sub(median.0).max(0).cast_unsigned())
}

/// Returns the number of concurrent deletions for a sweeper that is `lag` behind.
fn at_once(lag: Duration) -> usize {
    ((AT_ONCE_MIN as f64 * lag.div_duration_f64(DOUBLING_LAG).exp2()) as usize).min(AT_ONCE_MAX)
}

#[cfg(test)]
mod tests {
    use tercet_common::{Ballot, Content, VectorClock};

    use super::*;

    #[test]
    fn the_share_grows_with_the_lag_of_most_keys() {
        let row = |age_seconds: i64| Row {
            key: Key::new(Database::ZERO, "k").unwrap(),
            ballot: Ballot::ZERO,
            clock: VectorClock::new(),
            content: Content::string("", Some(UnixMillis(-1_000 * age_seconds))),
            checksum: None,
        };
        for (keys, age_seconds, expected) in
            [(500, 0, 128), (500, 8, 512), (500, 86_400, 1_024), (50, 86_400, 128)]
        {
            let rows = [vec![row(age_seconds); keys], vec![row(1_000); 10]].concat();
            assert_eq!(at_once(lag_of(&rows, UnixMillis(0))), expected, "{keys} keys, {age_seconds} s old");
        }
    }
}
