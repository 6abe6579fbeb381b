//! Watches a running database for trouble that a test commit does not show, because administrators or other sessions
//! cause it: unsafe settings, locks, old snapshots and lost writes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use smart_default::SmartDefault;
use tercet_monitoring::limit::LimitReport;
use tercet_monitoring::symptom::{BackgroundWork, Name, Symptom};
use tokio::sync::{Notify, RwLock};

use super::super::allowance::Allowance;
use super::super::reserve::Reserve;
use super::bulk::Stopped;
use super::checks::HAS_DURABLE_STORAGE;
use super::footprint::Footprint;
use super::{checks, triggers};

/// The time for which a table must stay locked before that is reported. A vacuum locks a table for a moment when it
/// shortens it.
const LOCKED_MIN: Duration = Duration::from_secs(1);
const SNAPSHOT_AGE_MIN: Duration = Duration::from_secs(60);
/// A snapshot is reported after this time already if writers wait for the room that it keeps.
const AWAITED_MIN: Duration = Duration::from_secs(1);
/// The time after which a snapshot has outlasted a round of vacuums, so that a further one frees nothing.
const FUTILE_AFTER: Duration = Duration::from_secs(5);

/// The common table expressions `sessions` and `snapshots`. The second has each transaction id from which a vacuum must
/// keep old rows, and who holds it.
pub(super) const SNAPSHOTS: &str = "WITH sessions AS ( \
       SELECT pid, backend_xid, backend_xmin, format('backend %s of role %s (%s)', pid, usename, application_name) AS who \
       FROM pg_stat_activity WHERE coalesce(datname = current_database(), true) AND usename IS NOT NULL \
     ), snapshots (xid, who) AS ( \
       SELECT coalesce(backend_xmin, backend_xid), who FROM sessions \
         WHERE pid <> pg_backend_pid() AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum) \
       UNION ALL SELECT xmin, 'the replication slot ' || slot_name FROM pg_replication_slots \
       UNION ALL SELECT transaction, 'the prepared transaction ' || gid FROM pg_prepared_xacts \
         WHERE database = current_database() \
     )";
/// The columns of [`look`] after the unsafe setting: a lock that stops writes, also one that is only awaited; the
/// oldest snapshot that holds back over 1,000 commits.
const FINDINGS: &str = "(SELECT min(format('%s has locked tercet.%s', coalesce(s.who, 'a transaction'), c.relname)) \
        FROM pg_locks AS l JOIN pg_class AS c ON c.oid = l.relation LEFT JOIN sessions AS s USING (pid) \
        WHERE l.locktype = 'relation' AND c.relnamespace = 'tercet'::regnamespace AND c.relkind IN ('r', 'i') \
          AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database()) \
          AND l.mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')), \
       (SELECT format('%s holds a snapshot of transaction %s, so vacuum frees nothing', who, xid) \
        FROM snapshots WHERE age(xid) > 1000 ORDER BY age(xid) DESC, who LIMIT 1)";

/// The query that goes with each test commit. It takes no lock on our tables, and needs no privilege.
pub(super) fn look() -> String {
    format!(
        "{SNAPSHOTS} SELECT (SELECT min(name) FROM unnest('{{fsync, full_page_writes}}'::text[]) AS name \
           WHERE current_setting(name) <> 'on' AND NOT {HAS_DURABLE_STORAGE}), \
         {FINDINGS}, coalesce(({}), CASE WHEN {} THEN 'the worker''s triggers are disabled or missing' \
           WHEN NOT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()) \
           THEN 'the connection no longer holds the worker''s lock' END)",
        checks::obstacle(),
        triggers::have_lapsed()
    )
}

/// Why the session has to end, according to the result of [`look`]. Opening the store again either puts that right,
/// or refuses the database.
pub(super) fn reason_to_reopen(row: &tokio_postgres::Row) -> Option<&str> {
    row.get(3)
}

/// The store's observations of its database and disk, from which its symptoms come. It is kept when the store is
/// reopened.
#[derive(SmartDefault)]
pub(super) struct Monitor {
    pub(super) background: BackgroundWork,
    pub(super) ran_short: Notify,
    #[default(Mutex::new(Reserve::new(0)))]
    reserve: Mutex<Reserve>,
    /// What a guest has in place of a reserve. It is `None` without a limit on the schema's bytes.
    allowance: Mutex<Option<Allowance>>,
    /// The bytes that have been written to the tables of keys and pieces, for the allowance.
    written: AtomicU64,
    /// Held shared by changes, which find their rows by `ctid`, and exclusively while rows are [moved](super::pack).
    pub(super) row_addresses: RwLock<()>,
    footprint: Mutex<Footprint>,
    pub(super) stopped: Stopped,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    unsafe_setting: Option<String>,
    lock: Lasting,
    snapshot: Lasting,
    /// The snapshot for whose end a vacuum waits that has to make room.
    awaited: Lasting,
    /// The cause of a recent loss of writes, which any process of a sole worker may have noticed.
    loss: Option<String>,
}

/// A finding, with the first and the last time at which it was the same.
#[derive(Default)]
struct Lasting(Option<(String, Instant, Instant)>);

impl Lasting {
    fn see(&mut self, finding: Option<String>, now: Instant) {
        let same = self.0.take().filter(|(last, ..)| Some(last) == finding.as_ref());
        self.0 = finding.map(|finding| (finding, same.map_or(now, |(_, first, _)| first), now));
    }

    fn symptom(&self, name: Name, after: Duration) -> Option<Symptom> {
        let (finding, first, last) = self.0.as_ref()?;
        (*last - *first >= after).then(|| Symptom::new(name, finding))
    }
}

impl Monitor {
    pub(super) fn new(reserve_bytes: u64) -> Self {
        Self { reserve: Mutex::new(Reserve::new(reserve_bytes)), ..Self::default() }
    }

    pub(super) fn with_reserve<T>(&self, change: impl FnOnce(&mut Reserve) -> T) -> T {
        let mut reserve = self.reserve.lock();
        let (was_short, result) = (reserve.is_short(), change(&mut reserve));
        if reserve.is_short() && !was_short {
            self.ran_short.notify_one();
        }
        result
    }

    pub(super) fn with_footprint<T>(&self, change: impl FnOnce(&mut Footprint) -> T) -> T {
        change(&mut self.footprint.lock())
    }

    pub(super) fn set_allowance(&self, allowance: Allowance) {
        *self.allowance.lock() = Some(allowance);
    }

    /// Returns `None` if there is no allowance.
    pub(super) fn read_allowance<T>(&self, read: impl FnOnce(&Allowance) -> T) -> Option<T> {
        self.allowance.lock().as_ref().map(read)
    }

    /// Changes the allowance at the present time, and has a heartbeat sent at once if writers are affected. Returns
    /// `None` if there is no allowance.
    pub(super) fn change_allowance<T>(&self, change: impl FnOnce(&mut Allowance, Instant) -> T) -> Option<T> {
        let (mut allowance, now) = (self.allowance.lock(), Instant::now());
        let allowance = allowance.as_mut()?;
        let effect = |it: LimitReport| {
            (
                it.waiting(),
                it.refused(),
                it.is_full(),
                [it.data_bytes_max, it.cache_bytes_max],
                it.pause.as_micros().checked_ilog2(),
            )
        };
        let before = effect(allowance.report(now));
        let result = change(allowance, now);
        if effect(allowance.report(now)) != before {
            self.ran_short.notify_one();
        }
        Some(result)
    }

    pub(super) fn limit_report(&self) -> Option<LimitReport> {
        self.read_allowance(|allowance| allowance.report(Instant::now()))
    }

    pub(super) fn wrote(&self, bytes: u64) {
        self.written.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Whether the data must not grow, because of the disk or of the limit.
    pub(super) fn is_short(&self) -> bool {
        self.limit_report().map_or_else(|| self.reserve.lock().is_short(), |report| report.is_short())
    }

    pub(super) fn is_vacuum_futile(&self) -> bool {
        self.seen.lock().snapshot.symptom(Name::VacuumBlocked, FUTILE_AFTER).is_some()
    }

    /// Records who holds the snapshot that keeps a vacuum from making room, or that nobody does.
    pub(super) fn see_awaited(&self, holder: Option<&str>) {
        let finding = holder.map(|who| format!("{who} holds an old snapshot, so vacuum cannot make room"));
        let is_held_back = {
            let awaited = &mut self.seen.lock().awaited;
            awaited.see(finding, Instant::now());
            awaited.symptom(Name::VacuumBlocked, FUTILE_AFTER).is_some()
        };
        self.change_allowance(|allowance, now| allowance.see_snapshot(is_held_back, now));
    }

    pub(super) fn lacks_durability(&self) -> bool {
        self.seen.lock().unsafe_setting.is_some()
    }

    pub(super) fn see_loss(&self, cause: Option<String>) {
        self.seen.lock().loss = cause;
    }

    pub(super) fn symptoms(&self) -> Vec<Symptom> {
        let is_short = self.is_short();
        let Seen { unsafe_setting, lock, snapshot, awaited, loss } = &*self.seen.lock();
        let cause =
            unsafe_setting.as_ref().map(|name| format!("{name} is off in PostgreSQL, so it refuses writes"));
        let awaited = awaited.symptom(Name::VacuumBlocked, AWAITED_MIN).filter(|_| is_short);
        let found = [
            cause.map(|cause| Symptom::new(Name::DurabilityOff, cause)),
            loss.as_ref().map(|cause| Symptom::new(Name::WritesLost, cause).of("data")),
            lock.symptom(Name::TableLocked, LOCKED_MIN),
            awaited.or_else(|| snapshot.symptom(Name::VacuumBlocked, SNAPSHOT_AGE_MIN)),
        ];
        found.into_iter().flatten().chain(self.background.symptoms(Instant::now())).collect()
    }

    /// Records the findings in a result row of the [`look`] query.
    pub(super) fn see(&self, row: &tokio_postgres::Row, now: Instant) {
        let mut seen = self.seen.lock();
        seen.unsafe_setting = row.get(0);
        seen.lock.see(row.get(1), now);
        seen.snapshot.see(row.get(2), now);
    }
}
