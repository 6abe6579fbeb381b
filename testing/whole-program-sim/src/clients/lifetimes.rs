//! Checks that keys and hash fields expire when they should. A client writes each of them once, without an expiry, for
//! an hour, or for a moment. No client deletes them, so each must live as long as its time to live says, and must not
//! come back once it was found expired. The client's own clock is always right.
//!
//! Every other field is a member of a set instead. The keys without an expiry are blessed, and must stay so.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tercet_common::{Database, Key, UnixMillis};
use tercet_ring::REPLICAS;
use tercet_ring::quorum::majority;
use tokio::time::{Instant, sleep, timeout};

use super::connection::{Reply, call_owner, spawn_with_timeout};
use super::recovery::{RECOVERY_TIME, retry};
use crate::disk::Disk;
use crate::os::clock;
use crate::os::random::{chance, millis, pick, within};
use crate::run::{Run, Violation, eventually};

const HOUR_MILLIS: i64 = 3_600_000;
/// The milliseconds by which a key's life may be too short or too long, since frontends believe a clock that is only
/// slightly wrong.
const TOLERANCE_MILLIS: i64 = 10_000;
/// The reply of PEXPIRETIME for a key that does not exist. [`ENDLESS`] is that for a key without an expiry.
const ABSENT: i64 = -2;
const ENDLESS: i64 = -1;
/// The number of the latest short-lived keys and fields that are read again after each write.
const RECENT_ITEMS: usize = 3;

/// A key or a field whose write was acknowledged.
#[derive(Clone)]
struct Item {
    key: String,
    field: Option<u64>,
    /// The range of Unix milliseconds in which the key or field may expire, or `None` if it has no expiry.
    end: Option<RangeInclusive<i64>>,
    is_short_lived: bool,
    /// Whether a read has found the key or field expired.
    was_gone: Arc<AtomicBool>,
}

/// The keys and hash fields whose lifetimes are checked.
#[derive(Default)]
pub(crate) struct Lifetimes {
    items: Mutex<Vec<Item>>,
    /// The long-lived keys that were on a quorum of disks before the faults.
    stored: Mutex<Vec<Key>>,
    /// Whether the final check of lifetimes is over. Flushes follow that check, so a read that has been under way for
    /// long may then rightly find a key missing.
    is_checked: AtomicBool,
}

impl Lifetimes {
    /// Writes the first long-lived keys and hash fields, before the faults begin, and waits until each is on a quorum
    /// of `disks`.
    pub(crate) async fn lay_down(&self, run: &Arc<Run>, disks: &[Disk]) -> Result<(), String> {
        let deadline = Instant::now() + RECOVERY_TIME;
        let kinds = [(false, None), (false, Some(HOUR_MILLIS)), (true, Some(HOUR_MILLIS))].repeat(3);
        let write = |(is_field, life)| retry(deadline, move || self.write(run, is_field, life));
        try_join_all(kinds.into_iter().map(write)).await?;
        let key = |item: &Item| Key::new(Database::ZERO, item.key.clone()).expect("a short key");
        *self.stored.lock() = self.items.lock().iter().map(key).collect();
        eventually(RECOVERY_TIME, || self.are_on(disks).is_ok()).await;
        self.are_on(disks)
    }

    /// Checks that each key which was written before the faults is on a quorum of `disks`. The error lists the numbers
    /// of copies.
    pub(crate) fn are_on(&self, disks: &[Disk]) -> Result<(), String> {
        let count = |key: &Key| disks.iter().filter(|disk| disk.holds(key)).count();
        let copies: Vec<_> = self.stored.lock().iter().map(count).collect();
        match copies.iter().all(|copies| *copies >= majority(REPLICAS)) {
            true => Ok(()),
            false => Err(format!("the disks have {copies:?} copies of the keys that were written first")),
        }
    }

    /// Runs the final check of lifetimes: reads every key and field that was written, and waits for the short-lived
    /// ones to expire. A wrong lifetime is reported as a violation. Fails if the reads do not succeed by `deadline`.
    pub(super) async fn check(&self, run: &Arc<Run>, deadline: Instant) -> Result<(), String> {
        let (items, began) = (self.items.lock().clone(), UnixMillis::now().0);
        for item in &items {
            retry(deadline, || async {
                let asked = UnixMillis::now().0;
                if !item.exists(run).await? || !item.is_short_lived {
                    return Ok(());
                }
                let text = format!("{item} is still there at {:.4?}", clock::now());
                // A frontend whose clock has just been put right may not trust it yet.
                if item.end.as_ref().is_some_and(|end| asked <= *end.end().max(&(began + TOLERANCE_MILLIS))) {
                    return Err(text);
                }
                run.report(Violation::Lifetime, text);
                Ok(())
            })
            .await?;
        }
        for item in items.iter().filter(|item| item.field.is_none() && item.end.is_none()) {
            retry(deadline, || call(run, format!("SET {} 2", item.key))).await?;
            if retry(deadline, || call(run, format!("BLESS SET {} NO-EVICT", item.key))).await? != [0] {
                run.report(Violation::Lifetime, format!("{item} has lost its blessing"));
            }
        }
        self.is_checked.store(true, Ordering::Relaxed);
        Ok(())
    }

    async fn write(&self, run: &Arc<Run>, is_field: bool, life_millis: Option<i64>) -> Result<(), String> {
        let (number, sent) = (run.unique(), UnixMillis::now().0);
        let expiry = life_millis.map_or_default(|life| format!(" PX {life}"));
        let key = if is_field { format!("fields{}", number % 4) } else { format!("life{number}") };
        let command = match is_field {
            true if is_member(number) => format!("SADDEX {key}{expiry} MEMBERS 1 {number}"),
            true => format!("HSETEX {key}{expiry} FIELDS 1 {number} 1"),
            false => format!("SET {key} 1{expiry}"),
        };
        call(run, command).await?;
        if !is_field && life_millis.is_none() {
            call(run, format!("BLESS SET {key} NO-EVICT")).await?;
        }
        let end = |life| sent + life - TOLERANCE_MILLIS..=UnixMillis::now().0 + life + TOLERANCE_MILLIS;
        self.items.lock().push(Item {
            key,
            field: is_field.then_some(number),
            end: life_millis.map(end),
            is_short_lived: life_millis.is_some_and(|life| life < HOUR_MILLIS),
            was_gone: Arc::default(),
        });
        Ok(())
    }
}

/// Whether the field with this number is a member of a set. Its key is then `fields1` or `fields3`.
fn is_member(field: u64) -> bool {
    field % 2 == 1
}

impl Item {
    /// Returns whether this key or hash field exists in the cluster. Reports a violation if it has gone early, has
    /// come back, or is to expire at the wrong time.
    async fn exists(&self, run: &Arc<Run>) -> Result<bool, String> {
        let command = match self.field {
            Some(field) if is_member(field) => format!("SPEXPIRETIME {} MEMBERS 1 {field}", self.key),
            Some(field) => format!("HPEXPIRETIME {} FIELDS 1 {field}", self.key),
            None => format!("PEXPIRETIME {}", self.key),
        };
        let was_gone = self.was_gone.load(Ordering::Relaxed);
        let time = *call(run, command).await?.first().ok_or("the reply has no time")?;
        self.was_gone.fetch_or(time == ABSENT, Ordering::Relaxed);
        if was_gone && time != ABSENT && run.scenario.has_steady_time() {
            run.report(Violation::Lifetime, format!("{self} has come back at {:.4?}", clock::now()));
        }
        let expected = self.end.clone().unwrap_or(ENDLESS..=ENDLESS);
        if time == ABSENT && !self.is_short_lived && !run.lifetimes.is_checked.load(Ordering::Relaxed) {
            run.report(Violation::Lifetime, format!("{self} is gone at {:.4?}", clock::now()));
        } else if time != ABSENT && !expected.contains(&time) {
            run.report(Violation::Lifetime, format!("{self} expires at {time}, and not in {expected:?}"));
        }
        Ok(time != ABSENT)
    }
}

impl std::fmt::Display for Item {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.field {
            Some(field) => write!(f, "field {field} of `{}`", self.key),
            None => write!(f, "`{}`", self.key),
        }
    }
}

/// Runs a command and returns the numbers in its reply. An error that the faults do not explain is reported as a
/// violation.
async fn call(run: &Arc<Run>, command: String) -> Result<Vec<i64>, String> {
    let reply = call_owner(run.clone(), command.clone()).await;
    reply.numbers().ok_or_else(|| {
        let text = format!("`{command}` got {reply:?} at {:.4?}", clock::now());
        let is_needless =
            run.scenario.is_harmless() && !run.calm.is_cancelled() && reply.moved_to().is_none();
        if is_needless || matches!(reply, Reply::Error(_)) {
            run.report(Violation::WrongReply, text.clone());
        }
        text
    })
}

/// Runs `step`, which sets a clock. If the seed checks that time does not go back, a field is seen expired just before
/// that, and is read again just after it. The client's own fields seldom expire at such a moment.
pub(crate) async fn watch_across(run: &Arc<Run>, step: impl FnOnce()) {
    if !run.scenario.clients.watch_lifetimes || !run.scenario.has_steady_time() {
        return step();
    }
    let expire = async {
        run.lifetimes.write(run, true, Some(20)).await.ok()?;
        let item = run.lifetimes.items.lock().last().cloned()?;
        while item.exists(run).await.ok()? {
            sleep(Duration::from_millis(10)).await;
        }
        Some(item)
    };
    let expired = timeout(Duration::from_millis(300), expire).await;
    step();
    if let Ok(Some(item)) = expired {
        let run = run.clone();
        tokio::spawn(async move { item.exists(&run).await });
    }
}

pub(super) async fn work(run: Arc<Run>) {
    let began = clock::now();
    while !run.calm.is_cancelled() {
        let shared = run.clone();
        let write_and_read = async move {
            let life = pick(&[None, Some(HOUR_MILLIS), Some(HOUR_MILLIS), Some(within(50..500))]);
            shared.lifetimes.write(&shared, chance(0.5), life).await?;
            let items = shared.lifetimes.items.lock().clone();
            // A step of the time would bring back what has only just expired.
            let recent = items.iter().rev().filter(|item| item.is_short_lived).take(RECENT_ITEMS);
            try_join_all(recent.chain([&pick(&items)]).map(|item| item.exists(&shared))).await
        };
        spawn_with_timeout(millis(500.0, 5_000.0), write_and_read).await;
        run.sleep_until_event(Duration::from_millis(400)).await;
        // Long faults would otherwise leave hundreds of items to check.
        sleep((clock::now() - began).saturating_sub(run.scenario.length) / 4).await;
    }
}
