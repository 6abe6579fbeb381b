//! Deletes the expired keys of a second site. The rules: `docs/protocol/followers.md#expiry`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{OptionFuture, join, join_all};
use tercet_commands::{Event, Notice};
use tercet_common::mutants::{self, Mutant};
use tercet_common::time::CLOCK_SPREAD_MS;
use tercet_common::{Content, Database, Databases, Key, PartitionId, RowId, UnixMillis};
use tercet_coordinator::databases::role::Role;
use tercet_coordinator::transaction::Intent;
use tercet_coordinator::{Change, CommitError, Need, OpError, ScanFilter};
use tercet_scheduler::{Backlog, Job};
use tokio::time::sleep;

use super::Site;

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Replaces [`SWEEP_INTERVAL`] while a copy loads. Such rounds are costly, because the workers have to pass over all
/// the expired keys that clients keep.
const COPY_SWEEP_INTERVAL: Duration = Duration::from_secs(4);
const PAGE_KEYS: usize = 2_000;
/// The most expired keys that one transaction deletes. The transactions for one listed page run concurrently.
const DELETED_AT_ONCE: usize = 250;
/// How long, in milliseconds, expired keys may wait for their deletion at a second site before they count as a
/// backlog.
const OVERDUE_MAX_MS: i64 = 60_000;
/// The fewest overdue keys in one listed page that count as a backlog. Fewer never do, however old they are.
const BACKLOG_KEYS_MIN: usize = 128;
/// The shard under which the scheduler is told the urgency. No real shard has this number, so no sweeper's report
/// replaces that one.
const REPORTER: u16 = u16::MAX;
/// The name under which a backlog is reported as background work that keeps failing.
const KEEPING_UP: &str = "keeping up with the source's expired keys";

/// The time by which an expiry is final: no step that the site has yet to get renews such a key, not even one of a
/// later frontend of the source whose clock is behind.
#[derive(Clone, Copy)]
struct Horizon {
    time: UnixMillis,
    /// Whether this horizon applies to the keys of a copy that is loading. The keys that clients see then get no
    /// steps, and none of them is deleted.
    is_of_copy: bool,
}

/// Returns the ranges of stored databases that a round lists. While a copy loads, these hold only the staged databases.
/// A worker lists only the rows of a partition that expire first, so the keys that clients keep would hide the copy's.
fn swept_databases(staging: &[Database]) -> Vec<Databases> {
    if staging.is_empty() {
        return vec![Databases::CLIENTS];
    }
    let mut sorted = staging.to_vec();
    sorted.sort_unstable();
    let runs = sorted.chunk_by(|one, next| next.get() - one.get() <= 1);
    runs.map(|run| Databases { first: run[0], last: run[run.len() - 1] }).collect()
}

/// Whether the listed keys with these expiry times are a backlog at this horizon. The site's own lag does not count.
fn is_backlog(expiries: impl Iterator<Item = UnixMillis>, horizon: UnixMillis) -> bool {
    expiries.filter(|at| horizon.0.saturating_sub(at.0) > OVERDUE_MAX_MS).count() >= BACKLOG_KEYS_MIN
}

impl Site {
    pub(super) async fn keep_deleting_expired(&self) {
        loop {
            let swept = match self.horizon() {
                Some(_) => Box::pin(self.delete_expired()).await,
                None => Ok(0),
            };
            let deleted =
                self.coordinator.hub().background().note("deleting the source's expired keys", swept);
            if deleted.is_none_or(|deleted| deleted < PAGE_KEYS) {
                let is_copying = !self.coordinator.role().staging().is_empty();
                sleep(if is_copying { COPY_SWEEP_INTERVAL } else { SWEEP_INTERVAL }).await;
            }
        }
    }

    /// Returns the time by which an expiry is final at this site, or `None` if the site must not delete any key.
    fn horizon(&self) -> Option<Horizon> {
        let Role::Follower { staging, .. } = self.coordinator.role() else { return None };
        let is_of_copy = !staging.is_empty();
        let horizon_ms = match is_of_copy {
            true => self.shared.copy_horizon_ms.load(Ordering::SeqCst),
            false => self.shared.known.lock().moment?.horizon_ms,
        };
        if mutants::on(Mutant::ExpireAheadOfSource) {
            return Some(Horizon { time: UnixMillis::now(), is_of_copy });
        }
        (horizon_ms > 0)
            .then(|| Horizon { time: UnixMillis(horizon_ms - CLOCK_SPREAD_MS.cast_signed()), is_of_copy })
    }

    /// Goes once through all keys that may expire, and returns how many it has deleted.
    async fn delete_expired(&self) -> Result<usize, OpError> {
        let ranges = swept_databases(self.coordinator.role().staging());
        let mut deleted = 0;
        for databases in ranges {
            deleted += self.delete_expired_in(databases).await?;
        }
        Ok(deleted)
    }

    /// Sweeps a range of stored databases, and returns how many keys it has deleted. Each page is listed while the
    /// keys of the previous one are deleted.
    async fn delete_expired_in(&self, databases: Databases) -> Result<usize, OpError> {
        let (mut deleted, (mut keys, mut next)) =
            (0, self.list_expired(databases, Some(RowId::start_of(PartitionId::MIN))).await?);
        while !keys.is_empty() || next.is_some() {
            let deletions =
                join_all(keys.chunks(DELETED_AT_ONCE).map(|keys| self.delete_unless_damaged(keys)));
            let (counts, listed) = join(deletions, self.list_expired(databases, next)).await;
            deleted += counts.into_iter().sum::<Result<usize, _>>()?;
            (keys, next) = listed?;
        }
        Ok(deleted)
    }

    /// Lists one page of the keys that have expired by the site's horizon, starting at `from`. Also returns the
    /// start of the next page, if there is one.
    async fn list_expired(
        &self,
        databases: Databases,
        from: Option<RowId>,
    ) -> Result<(Vec<Key>, Option<RowId>), OpError> {
        let Some((from, horizon)) = from.zip(self.horizon()) else { return Ok((Vec::new(), None)) };
        let expired_by = Some(UnixMillis::latest_over(horizon.time));
        let filter = ScanFilter { limit: PAGE_KEYS, with_data: false, expired_by, databases };
        // Only the listings of a copy cost enough to be steps.
        let step = horizon.is_of_copy.then(|| self.coordinator.hub().scheduler().step(Job::Expiry));
        let _step = OptionFuture::from(step).await;
        let mut page = self.coordinator.as_stored().scan(from, filter).await?;
        let layout = self.coordinator.engine().numbering.layout();
        page.rows.retain(|row| !layout.retired.contains(&row.key.database()));
        let is_behind = is_backlog(page.rows.iter().filter_map(|row| row.content.expires_at()), horizon.time);
        // The last page of a round may be short, whatever the backlog.
        if is_behind || from == RowId::start_of(PartitionId::MIN) {
            let outcome = if is_behind { Err("many have waited for over a minute") } else { Ok(()) };
            self.coordinator.hub().background().note(KEEPING_UP, outcome);
            let hub = self.coordinator.hub();
            let is_urgent = is_behind || hub.disks().are_short();
            hub.scheduler().report(Job::Expiry, REPORTER, Backlog::urgent(is_urgent.into()));
        }
        Ok((page.rows.into_iter().map(|row| layout.numbering.shown_key(row.key)).collect(), page.next))
    }

    /// Deletes those of `keys` that have expired, and returns their number. If one is damaged, they are tried one
    /// by one, so that it holds back no other.
    async fn delete_unless_damaged(&self, keys: &[Key]) -> Result<usize, OpError> {
        let _step = self.coordinator.hub().scheduler().step(Job::Expiry).await;
        let all = self.delete_if_expired(keys).await;
        if all != Err(OpError::Damaged) {
            return all;
        }
        let mut deleted = 0;
        for key in keys.chunks(1) {
            deleted += self
                .delete_if_expired(key)
                .await
                .or_else(|error| if error == OpError::Damaged { Ok(0) } else { Err(error) })?;
        }
        Ok(deleted)
    }

    async fn delete_if_expired(&self, keys: &[Key]) -> Result<usize, OpError> {
        // The horizon is taken first, so the locked versions have all steps before it.
        let Some(Horizon { time, is_of_copy }) = self.horizon() else { return Ok(0) };
        let is_staged = |key: &Key| key.database().get() >= self.coordinator.databases();
        let keys = Vec::from_iter(keys.iter().filter(|key| is_staged(key) == is_of_copy).cloned());
        if keys.is_empty() {
            return Ok(0);
        }
        let mut transaction = self.coordinator.lock(keys.clone(), Need::Outline, Intent::Upkeep).await?;
        let has_expired = |key: &Key| transaction.get(key).is_some_and(|row| row.content.is_expired(time));
        let expired = Vec::from_iter(keys.into_iter().filter(has_expired));
        let events =
            expired.iter().filter(|_| !is_of_copy).map(|key| Notice::Event(key.clone(), Event::EXPIRED));
        transaction.announce(events.collect(), Vec::new());
        let (count, deletions) =
            (expired.len(), expired.into_iter().map(|key| (key, Change::Write(Content::Tombstone))));
        transaction.commit(deletions.collect()).await.map(|()| count).map_err(CommitError::refusal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_keys_that_are_long_overdue_are_a_backlog() {
        let horizon = UnixMillis(1_000_000);
        let judge = |keys, overdue_ms| {
            is_backlog(std::iter::repeat_n(UnixMillis(horizon.0 - overdue_ms), keys), horizon)
        };
        assert!(judge(BACKLOG_KEYS_MIN, OVERDUE_MAX_MS + 1));
        assert!(!judge(PAGE_KEYS, OVERDUE_MAX_MS) && !judge(BACKLOG_KEYS_MIN - 1, horizon.0));
    }

    #[test]
    fn a_round_during_a_copy_lists_all_staged_databases_and_no_other() {
        let database = |number: u16| Database::new(number).unwrap();
        let range = |(first, last): (u16, u16)| Databases { first: database(first), last: database(last) };
        assert_eq!(swept_databases(&[]), [Databases::CLIENTS]);
        assert_eq!(swept_databases(&[16, 17, 18].map(database)), [range((16, 18))]);
        assert_eq!(
            swept_databases(&[21, 0, 18, 20, 1].map(database)),
            [(0, 1), (18, 18), (20, 21)].map(range)
        );
    }
}
