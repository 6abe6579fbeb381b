//! Runs the background work of a session, and paces the part of it that only writes make necessary.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::super::StoreError;
use super::super::memo::Moment;
use super::columns::unsigned;
use super::connect::within;
use super::journal::checkpoint;
use super::{Session, fence, footprint, limit, prefixes, purge, redo, shortage, vacuum};

const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);
/// Maintenance runs this many times after the last write, because PostgreSQL's statistics lag by ten seconds.
const RUNS_AFTER_WRITE: u32 = 4;
/// On an idle database, maintenance runs only once in this many turns, to catch changes by autovacuum and work left by
/// a failure.
const IDLE_TURNS_PER_RUN: u32 = 12;
/// The pause in the worker's own vacuums after one has failed. It leaves the table to autovacuum, which has no deadline
/// but skips a table that is being vacuumed.
const VACUUM_RETRY_AFTER: Duration = Duration::from_mins(10);

/// The query for the number of rows in the table: the greater of PostgreSQL's two estimates. The first survives a
/// crash, and the second is more recent.
const ESTIMATE: &str = "SELECT greatest(c.reltuples::bigint, pg_stat_get_live_tuples(c.oid), 0) \
     FROM pg_class AS c WHERE c.oid = 'tercet.entry'::regclass";

/// Runs all of the store's background work until the session ends.
pub(super) async fn run(session: Arc<Session>, wants_prefix_index: bool) {
    tokio::join!(
        checkpoint::run(&session),
        purge::run(&session),
        redo::run(&session),
        update_counts(&session),
        keep_vacuuming(&session),
        prefixes::follow_setting(&session, wants_prefix_index),
        shortage::guard_reserve(&session),
        limit::guard(&session),
        fence::keep_lock(&session),
        keep_measuring(&session),
        async {
            #[cfg(target_os = "linux")]
            super::writeback::run(&session, super::writeback::begin_writing).await;
        },
    );
}

/// Paces background work that only writes make necessary, so that it runs rarely while the store is idle.
#[derive(Default)]
struct IdleTracker {
    seen: (u64, Moment),
    idle_turns: u32,
}

impl IdleTracker {
    async fn wait(&mut self, session: &Session) {
        loop {
            tercet_os::beat::sleep(MAINTENANCE_INTERVAL).await;
            let seen = session.activity();
            self.idle_turns =
                if std::mem::replace(&mut self.seen, seen) == seen { self.idle_turns + 1 } else { 0 };
            if self.idle_turns < RUNS_AFTER_WRITE || self.idle_turns.is_multiple_of(IDLE_TURNS_PER_RUN) {
                return;
            }
        }
    }
}

async fn keep_vacuuming(session: &Session) {
    let (mut idle_tracker, mut last_round) = (IdleTracker::default(), Duration::ZERO);
    loop {
        idle_tracker.wait(session).await;
        let began = Instant::now();
        let outcome = vacuum::vacuum(session, last_round).await;
        last_round = began.elapsed();
        if session.note("vacuuming", outcome).is_none() {
            tokio::time::sleep(VACUUM_RETRY_AFTER).await;
        }
    }
}

async fn keep_measuring(session: &Session) {
    let mut idle_tracker = IdleTracker::default();
    while session.data_directory.is_some() {
        // An estimate is no reason to rebuild the database. If it meets damage, a scrub will meet that too.
        let measured = footprint::measure(&session.readers).await;
        if let Some(footprint) = session.monitor.background.note("measuring the data", measured) {
            session.monitor.with_footprint(|it| *it = footprint);
        }
        idle_tracker.wait(session).await;
    }
}

async fn update_counts(session: &Session) {
    let mut idle_tracker = IdleTracker::default();
    loop {
        session.note("adding up the key counters", super::count::fold(session).await);
        if let Some(rows) = session.note("estimating the number of rows", estimate(session).await) {
            session.rows.store(rows, Ordering::Relaxed);
        }
        tokio::select! {
            () = idle_tracker.wait(session) => {}
            () = session.counters.fold_due() => {}
        }
    }
}

async fn estimate(session: &Session) -> Result<u64, StoreError> {
    let client = session.readers.get().await?;
    let row = within(session.timeout, client.query_one(ESTIMATE, &[])).await?;
    unsigned(row.get(0))
}
