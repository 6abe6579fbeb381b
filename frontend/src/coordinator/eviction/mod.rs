//! Keeps the data within `maxmemory`. See `docs/eviction.md`.
//!
//! ```text
//! ask the workers for the size ─▶ above the limit? ─▶ list candidates ─▶ delete the least used
//!         ▲                                                                      │
//!         └──── when the estimate passes the limit, and every few seconds ◀──────┘
//! ```
//!
//! An eviction is an ordinary deletion, so the protocol needs no rule for it. Writers learn from
//! [`crate::hub::size_limit`] whether they have to wait for it, or are refused.

mod candidates;
mod elsewhere;
mod pace;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tercet_commands::{Event, Notice, Server};
use tercet_common::{Content, Row};
use tokio::time::{Instant, sleep};

use self::candidates::{Candidate, Candidates};
use self::elsewhere::{Elsewhere, own_share};
use self::pace::Pace;
use super::announced::ValueDetail;
use super::api::{Change, Coordinator, KeyCounts, OpError};
use crate::activity::ACTIVITY;
use crate::hub::Announcement;
use crate::hub::size_limit::{Settings, SizeLimit, Verdict, size_of_key};

const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Counts find what the estimate misses, such as expiry.
const COUNT_INTERVAL: Duration = Duration::from_secs(5);
/// The same while writes are refused, and the pause after an error.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// An estimate that has not changed for this long is checked, unless a count has given it.
const QUIET_INTERVAL: Duration = Duration::from_secs(1);
/// Eviction ends one part in this many below the limit, so that not every write starts a round.
const MARGIN_SHARE: i64 = 64;
/// Deletions under way at once.
const BATCH_KEYS_MAX: u64 = 512;

/// Works for as long as it is polled, and costs nothing while there is no limit.
pub async fn run(coordinator: Coordinator) {
    let limit = coordinator.hub().size_limit();
    let mut candidates = Candidates::default();
    loop {
        limit.until_set().await;
        let settings = limit.settings();
        candidates.clear();
        let mut elsewhere = Elsewhere::default();
        while settings.bytes_max > 0 && limit.settings() == settings {
            let elsewhere = elsewhere.bytes(&coordinator, settings).await;
            match round(&coordinator, settings, elsewhere, &mut candidates).await {
                Ok((counted, pause_min)) => until_due(limit, settings, counted, pause_min).await,
                Err(error) => {
                    tracing::debug!(%error, "maxmemory cannot be enforced; will try again");
                    limit.suspend();
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }
}

/// Unless writers wait, at most half of the time goes into counts.
async fn until_due(limit: &SizeLimit, settings: Settings, counted: i64, pause_min: Duration) {
    let began = Instant::now();
    let (mut size, mut changed_at) = (limit.size(), began);
    while limit.settings() == settings {
        sleep(CHECK_INTERVAL).await;
        if size != limit.size() {
            (size, changed_at) = (limit.size(), Instant::now());
        }
        let pause = match limit.verdict() {
            Verdict::Wait => return,
            Verdict::Refuse => RETRY_INTERVAL,
            Verdict::Proceed if limit.is_stuck() || limit.size() > Some(settings.bytes_max) => pause_min,
            Verdict::Proceed if size != Some(counted) && changed_at.elapsed() >= QUIET_INTERVAL => pause_min,
            Verdict::Proceed => COUNT_INTERVAL,
        };
        if began.elapsed() >= pause {
            return;
        }
    }
}

/// Counts, and evicts what is too much. Returns the counted size, and the least pause before the next count.
async fn round(
    coordinator: &Coordinator,
    settings: Settings,
    elsewhere: i64,
    candidates: &mut Candidates,
) -> Result<(i64, Duration), OpError> {
    let (hub, began) = (coordinator.hub().clone(), Instant::now());
    let limit = coordinator.hub().size_limit();
    let end_count = limit.begin_count(settings);
    let counts = coordinator.count().await?;
    let (keys, bytes) = totals(&counts);
    let size = bytes.cast_signed() + elsewhere;
    end_count(size);
    let (pace, began) = (Pace { count_took: began.elapsed() }, Instant::now());

    if settings.policy.order().is_some() && !hub.usage_table().suits(keys) {
        _ = tercet_os::thread::spawn_blocking(move || hub.usage_table().grow_for(keys)).await;
    }
    match size > settings.bytes_max {
        true => evict_to_limit(coordinator, settings, size, &counts, candidates, pace).await?,
        false => limit.conclude(settings, false),
    }
    Ok((size, pace.pause(began.elapsed())))
}

/// The number of keys, and their size.
fn totals(counts: &KeyCounts) -> (u64, u64) {
    counts.values().fold((0, 0), |(keys, bytes), count| (keys + count.live, bytes + count.bytes))
}

async fn evict_to_limit(
    coordinator: &Coordinator,
    settings: Settings,
    size: i64,
    counts: &KeyCounts,
    candidates: &mut Candidates,
    pace: Pace,
) -> Result<(), OpError> {
    let (limit, began) = (coordinator.hub().size_limit(), Instant::now());
    let (keys, bytes) = totals(counts);
    let mut excess = size - settings.bytes_max + own_share(coordinator, settings) / MARGIN_SHARE;
    while excess > 0 {
        if pace.is_count_due(began.elapsed(), limit.size() > Some(settings.bytes_max))
            || limit.settings() != settings
        {
            return Ok(());
        }
        let wanted = excess.cast_unsigned().div_ceil(bytes.div_ceil(keys.max(1)).max(1)).min(BATCH_KEYS_MAX);
        let victims = candidates.take(coordinator, settings.policy, counts, wanted as usize).await?;
        if victims.is_empty() {
            limit.conclude(settings, true);
            return Ok(());
        }
        // Sizes are known only when the keys are read. A large one may spare the rest of the batch.
        let left = Arc::new(AtomicI64::new(excess));
        let evictions = victims.into_iter().map(|victim| evict(coordinator, settings, victim, left.clone()));
        let outcomes = join_all(evictions).await;
        let freed: i64 = outcomes.iter().flatten().sum();
        if freed == 0 {
            outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))?;
        } else {
            limit.freed(settings, freed);
        }
        excess -= freed;
    }
    limit.conclude(settings, false);
    Ok(())
}

/// Deletes a key, unless the reason has gone since it was chosen. Returns the size that is freed.
async fn evict(
    coordinator: &Coordinator,
    settings: Settings,
    victim: Candidate,
    left: Arc<AtomicI64>,
) -> Result<i64, OpError> {
    let (key, waiters) = (victim.key.clone(), coordinator.waiters().clone());
    let decide = move |row: Option<&Row>, now, announcement: &mut Announcement| {
        let hub = announcement.hub();
        let is_due = |row: &&Row| {
            left.load(Ordering::Relaxed) > 0
                && hub.size_limit().settings() == settings
                && victim.is_still_due(hub, settings.policy, row.content.expires_at(), now)
        };
        let Some(Row { content, .. }) = row.filter(is_due) else { return (Change::Keep, None) };
        let size = size_of_key(&victim.key, content);
        left.fetch_sub(size, Ordering::Relaxed);
        if hub.event_classes().selects(Event::EVICTED) {
            announcement.notices.push(Notice::Event(victim.key.clone(), Event::EVICTED));
        }
        waiters.ring(&victim.key);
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
    coordinator.hub().size_limit().evicted_keys.fetch_add(1, Ordering::Relaxed);
    ACTIVITY.evicted.increment(1);
    Ok(size)
}
