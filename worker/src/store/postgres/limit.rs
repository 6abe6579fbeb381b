//! Keeps the [allowance](super::super::allowance) of a shared database informed, and makes room when it runs short.

use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::time::sleep;

use super::super::StoreError;
use super::super::allowance::{Allowance, Counted, Packing, Sizes, Survey};
use super::super::memtable::Memtable;
use super::connect::Target;
use super::journal::checkpoint::{self, Retention};
use super::monitor::Monitor;
use super::pack::Packer;
use super::{Session, count, shortage, survey, vacuum};

/// How often the files are measured after writes. The short interval applies with less room than [`NEAR_BYTES`], which
/// is more than a second of writes.
const INTERVAL: Duration = Duration::from_secs(1);
const NEAR_INTERVAL: Duration = Duration::from_millis(50);
const NEAR_BYTES: u64 = 512 << 20;
/// How often the schema is measured without writes, since autovacuum may shorten its files.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// The least interval between two readings of the key counters: as a time, and as a multiple of the time that one took.
const COUNT_INTERVAL: Duration = Duration::from_millis(250);
const COUNT_INTERVAL_FACTOR: u32 = 16;
/// The journal keeps history up to one part in this many of the limit.
const JOURNAL_PARTS: u64 = 32;
/// The key counters are packed once their file has one part in this many of the limit to spare.
const COUNTER_PARTS: u64 = 64;
/// Rows bypass the redo log once it has one part in this many of the limit.
const REDO_PARTS: u64 = 16;

/// Returns the bytes that a row or a piece of this weight usually takes in the files.
pub(super) fn stored_bytes(weight: usize) -> u64 {
    Counted { keys: 1, bytes: weight as u64 }.usual_bytes()
}

pub(super) async fn measure(session: &Session) -> Result<Sizes, StoreError> {
    measure_files(session, survey::counted(session).await?).await
}

async fn measure_files(session: &Session, counted: Counted) -> Result<Sizes, StoreError> {
    let files = survey::files(session).await?;
    Ok(Sizes { files, counted, written: session.monitor.written() })
}

/// Measures the schema before the first write, if it has a limit.
pub(super) async fn begin(session: &Session) -> Result<(), StoreError> {
    if let Some(limit) = session.target.bytes_max {
        session.monitor.set_allowance(Allowance::new(limit, measure(session).await?));
    }
    Ok(())
}

/// Fails while nothing at all may be written.
pub(super) fn check(monitor: &Monitor) -> Result<(), StoreError> {
    if monitor.read_allowance(Allowance::is_used_up) == Some(true) {
        return Err(StoreError::DiskFull(
            "the schema has reached its limit, and waits for a vacuum".to_owned(),
        ));
    }
    Ok(())
}

/// Returns the room that the redo log's rows take: in the log or, if that is more, once they are in the table. Short rows
/// take three times as much there.
pub(super) fn logged_bytes(memtable: &Memtable) -> u64 {
    let rows = Counted { keys: memtable.len() as u64, bytes: memtable.weight() as u64 };
    rows.usual_bytes().max(memtable.log_bytes() as u64)
}

/// Whether the redo log may take further rows. Otherwise a burst of writes would use up a small limit.
pub(super) fn allows_log(target: &Target, memtable: &Memtable) -> bool {
    target.bytes_max.is_none_or(|limit| logged_bytes(memtable) < limit / REDO_PARTS)
}

/// Returns the journal's retention, shortened so that the journal takes only a small part of the limit.
pub(super) fn retention(target: &Target, usual: Retention) -> Retention {
    let bytes = target.bytes_max.map_or(usual.bytes, |limit| usual.bytes.min(limit / JOURNAL_PARTS));
    Retention { bytes, ..usual }
}

/// Watches the schema's size until the session ends, if it has a limit.
pub(super) async fn guard(session: &Session) {
    if let Some(limit) = session.target.bytes_max {
        let vacuum_due = Notify::new();
        tokio::join!(watch(session, &vacuum_due), keep_room(session, limit, &vacuum_due));
    }
}

fn wants_vacuum(session: &Session) -> bool {
    session.monitor.read_allowance(|allowance| allowance.wants_vacuum(Instant::now())) == Some(true)
}

async fn watch(session: &Session, vacuum_due: &Notify) {
    let mut seen = session.activity();
    let mut count_at = Instant::now();
    // Writes since the last reading of the counters make the next one due as soon as it may be made.
    let mut is_outdated = true;
    loop {
        shortage::report_urgency(session);
        if wants_vacuum(session) {
            vacuum_due.notify_one();
        }
        if session.monitor.read_allowance(Allowance::room).is_some_and(|room| room < NEAR_BYTES) {
            sleep(NEAR_INTERVAL).await
        } else {
            tercet_os::beat::sleep(INTERVAL).await
        }
        let (activity, began) = (session.activity(), Instant::now());
        let has_written = std::mem::replace(&mut seen, activity) != activity;
        is_outdated |= has_written;
        let measured = if began >= count_at + if is_outdated { Duration::ZERO } else { IDLE_INTERVAL } {
            let sizes = measure(session).await;
            count_at = began + COUNT_INTERVAL.max(began.elapsed() * COUNT_INTERVAL_FACTOR);
            is_outdated = false;
            sizes
        } else if has_written {
            measure_files(session, session.monitor.read_allowance(Allowance::counted).unwrap_or_default())
                .await
        } else {
            continue;
        };
        if let Some(sizes) = session.note("measuring the schema", measured) {
            session.monitor.change_allowance(|allowance, _| allowance.see(sizes));
        }
    }
}

async fn keep_room(session: &Session, limit: u64, vacuum_due: &Notify) {
    loop {
        vacuum_due.notified().await;
        if wants_vacuum(session)
            && session.note("making room in the schema", make_room(session, limit).await).is_none()
        {
            sleep(INTERVAL).await;
        }
    }
}

/// Vacuums all tables, and then packs an area if the allowance asks for that.
pub(super) async fn make_room(session: &Session, limit: u64) -> Result<(), StoreError> {
    vacuum_and_survey(session, limit).await?;
    if count::pack(session, limit / COUNTER_PARTS).await? {
        vacuum_and_survey(session, limit).await?;
    }
    let Some(packing) = session.monitor.change_allowance(Allowance::begin_packing).flatten() else {
        return Ok(());
    };
    let packed = pack(session, limit, packing).await;
    session.monitor.change_allowance(Allowance::end_packing);
    // Packing reads values that no client has asked for, so damage among them is no reason to give the database up.
    session.monitor.background.note("packing the tables", packed);
    Ok(())
}

/// Packs an area, with a vacuum after each batch. That makes the batch's former places free for the next one, and for
/// the writers.
pub(super) async fn pack(session: &Session, limit: u64, packing: Packing) -> Result<(), StoreError> {
    let mut packer = Packer::new(session, packing).await?;
    loop {
        let has_more = packer.move_batch(session).await?;
        vacuum_and_survey(session, limit).await?;
        if !has_more {
            return Ok(());
        }
    }
}

/// Vacuums all tables as soon as no older snapshot makes that futile, and tells the allowance what is left.
async fn vacuum_and_survey(session: &Session, limit: u64) -> Result<(), StoreError> {
    session.monitor.change_allowance(Allowance::begin_vacuum);
    let found: Result<(Survey, Sizes), StoreError> = async {
        vacuum::await_older_snapshots(session).await?;
        // A file can be shortened only down to its last live row, and the journal's newest rows are at its end.
        if survey::journal_bytes(session).await? > 2 * (limit / JOURNAL_PARTS) {
            checkpoint::pass(session, Retention { rows: 0, bytes: 0 }).await?;
            vacuum::await_older_snapshots(session).await?;
        }
        let survey = vacuum::without_time_limit(session, async |client| {
            vacuum::vacuum_all(session, client).await?;
            survey::live_rows(client).await
        });
        Ok((survey.await?, measure(session).await?))
    }
    .await;
    session
        .monitor
        .change_allowance(|allowance, now| allowance.end_vacuum(found.as_ref().ok().copied(), now));
    found.map(drop)
}
