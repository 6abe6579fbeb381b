//! Keeps the data within `maxmemory`. See `docs/eviction.md`.
//!
//! ```text
//! ask the workers for the size ─▶ above the limit? ─▶ list candidates ─▶ delete the least used
//!         ▲                                                                      │
//!         └──── when the estimate passes the limit, and every few seconds ◀──────┘
//! ```
//!
//! An exact count finds that the data is too large. While writes keep it so, sampled counts check the running
//! estimate instead, as far as [`trust`] allows.
//!
//! An eviction is an ordinary deletion, so the protocol needs no rule for it. Writers learn from
//! [`tercet_maxmemory::size_limit`] whether they have to wait for it, or are refused.

mod candidates;
mod division;
mod pace;
mod remote_sizes;
#[cfg(test)]
mod tests;
mod trust;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures_util::future::{join, join_all};
use tercet_commands::{Event, Notice, Server};
use tercet_common::{Content, Row};
use tercet_hub::Announcement;
use tercet_maxmemory::size_limit::{EvictionResult, Settings, SizeLimit, Verdict, size_of_key};
use tercet_monitoring::activity::ACTIVITY;
use tokio::time::{Instant, sleep};

use self::candidates::{Candidates, Victim};
use self::division::{MARGIN_SHARE, Part};
use self::pace::Pace;
use self::remote_sizes::{BUSY_INTERVAL, Others, RemoteSizes, own_share};
use self::trust::Trust;
use super::announced::ValueDetail;
use super::api::{Accuracy, Change, Coordinator, KeyCounts, OpError};

const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// The usual interval between counts of the data's size. They find changes that the running estimate misses, such as
/// expiry.
const COUNT_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between counts of the data's size while nothing can be evicted, and the pause after an error.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Once the size estimate has not changed for this long, it is checked by an exact count, unless it equals the last one.
const QUIET_INTERVAL: Duration = Duration::from_secs(1);
/// The most keys that are evicted concurrently.
const BATCH_KEYS_MAX: u64 = 512;

/// Enforces `maxmemory` by counting the data and evicting keys, until the future is dropped. It costs nothing while
/// no limit is set.
pub async fn run(coordinator: Coordinator) {
    let limit = coordinator.hub().size_limit();
    let mut candidates = Candidates::default();
    loop {
        limit.until_set().await;
        let settings = limit.settings();
        candidates.clear();
        let elsewhere = RemoteSizes::new(&coordinator, settings);
        if settings.is_enforced() {
            let enforcer = Enforcer::new(&coordinator, settings, &elsewhere, &mut candidates);
            join(enforcer.run(), elsewhere.follow()).await;
        }
    }
}

/// The size of this frontend's shards, as the workers have confirmed it.
struct Measure {
    counts: KeyCounts,
    bytes: i64,
    /// The bytes by which the estimate exceeded a sampled count, or `None` if the count was exact.
    unconfirmed: Option<i64>,
    pace: Pace,
}

/// Enforces one version of the settings. A flush or a shard's move ends that version, and so the trust in the estimate.
#[derive(derive_new::new)]
struct Enforcer<'a> {
    coordinator: &'a Coordinator,
    settings: Settings,
    elsewhere: &'a RemoteSizes<'a>,
    candidates: &'a mut Candidates,
    #[new(default)]
    trust: Trust,
}

impl<'a> Enforcer<'a> {
    fn limit(&self) -> &'a SizeLimit {
        self.coordinator.hub().size_limit()
    }

    async fn run(mut self) {
        let (coordinator, limit) = (self.coordinator, self.limit());
        loop {
            // The room in a single database changes within one version.
            let present = limit.settings();
            if present.version != self.settings.version {
                return;
            }
            self.settings = present;
            if !coordinator.is_read_only() {
                let outcome = self.round().await;
                if let Some((measure, pause_min)) =
                    coordinator.hub().background().note("enforcing maxmemory", outcome)
                {
                    self.until_due(&measure, pause_min).await;
                    continue;
                }
            }
            self.trust.end();
            limit.suspend();
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Waits until the next count of the data's size is due, or the settings change. Unless writers wait, the pause is
    /// at least `pause_min`, so that at most half of the time goes into counts.
    async fn until_due(&mut self, last: &Measure, pause_min: Duration) {
        let (limit, settings, began) = (self.limit(), self.settings, Instant::now());
        let (mut size, mut changed_at) = (limit.own_size(), began);
        // The part of the estimate that the last sample did not show is no reason to take another.
        let size_max = settings.effective_max().saturating_add(last.unconfirmed.unwrap_or(0));
        while limit.settings() == settings {
            sleep(CHECK_INTERVAL).await;
            if size != limit.own_size() {
                (size, changed_at) = (limit.own_size(), Instant::now());
            }
            let is_quiet = changed_at.elapsed() >= QUIET_INTERVAL;
            if is_quiet {
                self.trust.end();
            }
            let pause = match limit.verdict() {
                Verdict::Wait if limit.limited_size() > settings.effective_max() => return,
                _ if limit.is_stuck() && limit.limited_size() > settings.effective_max() => RETRY_INTERVAL,
                _ if limit.is_stuck() || limit.limited_size() > size_max => pause_min,
                _ if is_quiet && (size != last.bytes || last.unconfirmed.is_some()) => pause_min,
                _ => COUNT_INTERVAL,
            };
            if began.elapsed() >= pause {
                return;
            }
        }
    }

    /// Counts the data's size, and evicts keys if it is above the limit. Returns the count, and the least pause before
    /// the next.
    async fn round(&mut self) -> Result<(Measure, Duration), OpError> {
        let (limit, settings, others) = (self.limit(), self.settings, self.elsewhere.ask().await);
        let measure = match self.check_estimate().await? {
            Some(measure) => measure,
            None => self.count_exactly(&others).await?,
        };
        let (hub, (keys, _), began) =
            (self.coordinator.hub().clone(), totals(&measure.counts), Instant::now());
        if settings.policy.order().is_some() && !hub.usage_table().suits(keys) {
            _ = tercet_os::thread::spawn_blocking(move || hub.usage_table().grow_for(keys)).await;
        }
        match measure.bytes + others.bytes > settings.effective_max() {
            true => self.evict_to_limit(&measure, &others).await?,
            false => limit.conclude(settings, EvictionResult::Done),
        }
        // This frontend has freed nothing, so only the other frontends can bring the size down.
        let is_unchanged = limit.own_size() == measure.bytes + measure.unconfirmed.unwrap_or(0);
        if others.bytes > 0 && is_unchanged && limit.limited_size() > settings.effective_max() {
            sleep(BUSY_INTERVAL).await;
        }
        let pause_min = measure.pace.pause(began.elapsed());
        Ok((measure, pause_min))
    }

    /// Has a sampled count confirm the estimate. Returns `None` if the estimate is not trusted, or the two disagree.
    async fn check_estimate(&self) -> Result<Option<Measure>, OpError> {
        let (limit, began) = (self.limit(), Instant::now());
        if !self.trust.holds(began) {
            return Ok(None);
        }
        let end_check = limit.begin_check(self.settings);
        let counts = self.coordinator.count(Accuracy::Sampled).await?;
        Ok(end_check(totals(&counts).1.cast_signed()).map(|bytes| Measure {
            counts,
            bytes,
            unconfirmed: Some((limit.own_size() - bytes).max(0)),
            pace: Pace { count_took: began.elapsed() },
        }))
    }

    async fn count_exactly(&mut self, others: &Others) -> Result<Measure, OpError> {
        let (end_count, began) = (self.limit().begin_count(self.settings), Instant::now());
        let counts = self.coordinator.count(Accuracy::ExactKeysAndBytes).await?;
        let bytes = totals(&counts).1.cast_signed();
        end_count(bytes);
        self.trust.counted(bytes, others.bytes, self.settings.effective_max(), began..Instant::now());
        Ok(Measure { counts, bytes, unconfirmed: None, pace: Pace { count_took: began.elapsed() } })
    }

    async fn evict_to_limit(&mut self, measure: &Measure, others: &Others) -> Result<(), OpError> {
        let (coordinator, limit, settings) = (self.coordinator, self.limit(), self.settings);
        let ((keys, bytes), began) = (totals(&measure.counts), Instant::now());
        let key_bytes = bytes.div_ceil(keys.max(1)).max(1);
        let own = Part { bytes: measure.bytes, share: own_share(coordinator, settings) };
        let mut excess = own.due(own.bytes + others.bytes - settings.effective_max(), &others.evicting);
        if excess == 0 && others.evicting.is_empty() {
            self.give_up(measure, others);
            return Ok(());
        }
        self.candidates.rank_afresh(coordinator.hub(), settings.policy);
        // Quicker frontends may free this one's part too.
        while excess > 0
            && limit.limited_size() > settings.effective_max() - settings.effective_max() / MARGIN_SHARE
        {
            if measure.pace.is_count_due(began.elapsed(), limit.limited_size() > settings.effective_max())
                || !limit.is_current(settings)
            {
                return Ok(());
            }
            let wanted = excess.cast_unsigned().div_ceil(key_bytes).min(BATCH_KEYS_MAX) as usize;
            let victims = self.candidates.take(coordinator, settings.policy, &measure.counts, wanted).await?;
            if victims.is_empty() {
                self.give_up(measure, others);
                return Ok(());
            }
            // Sizes are known only when the keys are read. A large one may spare the rest of the batch.
            let left = Arc::new(AtomicI64::new(excess));
            let evictions =
                victims.into_iter().map(|victim| evict(coordinator, settings, victim, left.clone()));
            let outcomes = join_all(evictions).await;
            let freed: i64 = outcomes.iter().flatten().sum();
            if freed == 0 {
                outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))?;
            } else {
                limit.freed(settings, freed);
                self.trust.spend(freed);
            }
            excess -= freed;
        }
        limit.conclude(settings, EvictionResult::Done);
        Ok(())
    }

    /// Ends a round that has found nothing to evict. That may refuse writes, so it counts only after an exact count. A
    /// sample may have missed the last keys that the policy allows.
    fn give_up(&mut self, measure: &Measure, others: &Others) {
        self.trust.end();
        if measure.unconfirmed.is_none() {
            let result =
                if others.evicting.is_empty() { EvictionResult::Stuck } else { EvictionResult::Exhausted };
            self.limit().conclude(self.settings, result);
        }
    }
}

/// Returns the number of live keys in all databases, and their size in bytes.
fn totals(counts: &KeyCounts) -> (u64, u64) {
    counts.values().fold((0, 0), |(keys, bytes), count| (keys + count.live, bytes + count.bytes))
}

/// Evicts a key, unless that is no longer needed or the key no longer qualifies. `left` is the number of bytes that
/// the batch still has to free. Returns the bytes freed.
async fn evict(
    coordinator: &Coordinator,
    settings: Settings,
    victim: Victim,
    left: Arc<AtomicI64>,
) -> Result<i64, OpError> {
    let key = victim.key.clone();
    let decide = move |row: Option<&Row>, now, announcement: &mut Announcement| {
        let hub = announcement.hub();
        let is_due = |row: &&Row| {
            left.load(Ordering::Relaxed) > 0
                && !row.content.is_blessed()
                && hub.size_limit().is_current(settings)
                && victim.is_still_due(hub, settings.policy, row.content.expires_at(), now)
        };
        let Some(Row { content, .. }) = row.filter(is_due) else { return (Change::Keep, None) };
        let size = size_of_key(&victim.key, content);
        left.fetch_sub(size, Ordering::Relaxed);
        if hub.event_classes().selects(Event::EVICTED) {
            announcement.notices.push(Notice::Event(victim.key.clone(), Event::EVICTED));
        }
        (Change::Write(Content::Tombstone), Some((size, content.is_paged())))
    };
    let (_, Some((size, is_paged))) =
        coordinator.write_announced(key.clone(), ValueDetail::Outline, decide).await?
    else {
        return Ok(0);
    };
    if is_paged {
        coordinator.engine().reclaim_pages(key);
    }
    coordinator.hub().size_limit().count_eviction();
    ACTIVITY.evicted.increment(1);
    Ok(size)
}
