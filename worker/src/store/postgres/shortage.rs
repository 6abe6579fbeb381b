//! Keeps the [reserve](super::super::Reserve) informed, and makes room on a disk that has reached it.

use std::path::Path;
use std::time::{Duration, Instant};

use tercet_scheduler::{Backlog, Job};
use tokio::time::sleep;

use super::super::{Disk, StoreError};
use super::connect::within;
use super::disk::{NEAR_INTERVAL, space};
use super::read::query;
use super::{Session, footprint, vacuum};

/// How often the free space is read, unless it is below [`NEAR`] times the reserve.
const INTERVAL: Duration = Duration::from_secs(1);
const NEAR: u64 = 4;
/// The least interval between measurements of the data, as a multiple of the time that one takes. A measurement is one
/// statement of any length, and only polls, so more of them would hold up the deletions that it waits for.
const INTERVAL_FACTOR: u32 = 8;
/// The number under which a shortage is reported to the scheduler, in place of a shard. It differs from those of the
/// jobs' own reports, so that neither replaces the other.
const REPORTER: u16 = u16::MAX;

const MAY_CHECKPOINT: &str = "SELECT FROM pg_roles \
     WHERE (rolname = current_user AND rolsuper OR rolname = 'pg_checkpoint' AND pg_has_role(oid, 'usage')) \
       AND has_function_privilege('pg_ls_waldir()', 'execute') \
       AND has_function_privilege('pg_control_checkpoint()', 'execute')";
/// Returns a row if the write-ahead log since the last checkpoint has over `$1` bytes, and fills half of its files.
const LOG_IS_LONG: &str = "SELECT FROM pg_control_checkpoint() \
     WHERE pg_current_wal_insert_lsn() - redo_lsn > greatest($1::bigint, (SELECT sum(size) / 2 FROM pg_ls_waldir()))";

/// Watches the disk until the session ends.
pub(super) async fn guard_reserve(session: &Session) {
    let Some(directory) = &session.data_directory else { return };
    let is_reached = || session.monitor.with_reserve(|reserve| reserve.is_reached());
    let watch_space = async {
        loop {
            let is_near = space(directory).is_some_and(|disk| {
                session.monitor.with_reserve(|reserve| {
                    reserve.see_disk(disk);
                    disk.free_bytes / NEAR < reserve.bytes(disk)
                })
            });
            report_urgency(session);
            sleep(if is_near { NEAR_INTERVAL } else { INTERVAL }).await;
        }
    };
    let watch_size = async {
        loop {
            let mut measuring = Duration::ZERO;
            if is_reached() {
                let made = make_room(session, || space(directory)).await;
                measuring = session.note("making room on the disk", made).unwrap_or_default();
            }
            sleep(INTERVAL.max(measuring * INTERVAL_FACTOR)).await;
        }
    };
    let watch_log = async {
        loop {
            if is_reached() {
                session.note("limiting the write-ahead log", limit_log(session, directory).await);
            }
            sleep(INTERVAL).await;
        }
    };
    tokio::join!(watch_space, watch_size, watch_log);
}

/// Makes all purges and vacuums urgent while the disk is short, since writers wait for the room.
pub(super) fn report_urgency(session: &Session) {
    let is_urgent =
        session.monitor.is_short() || session.monitor.limit_report().is_some_and(|it| it.is_behind());
    for job in [Job::Purge, Job::Vacuum] {
        session.scheduler.report(job, REPORTER, Backlog::urgent(f64::from(is_urgent)));
    }
}

/// Measures the data, and vacuums if enough of it has gone. Returns the time that the measuring took.
pub(super) async fn make_room(
    session: &Session,
    space: impl Fn() -> Option<Disk>,
) -> Result<Duration, StoreError> {
    let step = session.scheduler.step(Job::Vacuum).await;
    let began = Instant::now();
    let size = footprint::occupied_bytes(&session.writers).await?;
    let reusable = footprint::measure(&session.readers).await?.reusable_bytes;
    drop(step);
    let (measuring, Some(disk)) = (began.elapsed(), space()) else { return Ok(Duration::ZERO) };
    if session.monitor.with_reserve(|reserve| reserve.see_size(size, reusable, disk)) {
        vacuum::await_older_snapshots(session).await?;
        vacuum::without_time_limit(session, async |client| vacuum::vacuum_all(session, client).await).await?;
        let disk = space().unwrap_or(disk);
        session.monitor.with_reserve(|reserve| reserve.vacuumed(disk));
    }
    Ok(measuring)
}

/// Asks for a checkpoint before the write-ahead log outgrows its present files, if this role may. Deleting and vacuuming
/// log each block that they touch, and PostgreSQL would let that grow to `max_wal_size`, which may exceed the reserve.
async fn limit_log(session: &Session, directory: &Path) -> Result<(), StoreError> {
    let Some(disk) = space(directory) else { return Ok(()) };
    let bytes_min = session.monitor.with_reserve(|reserve| reserve.step(disk) / 2).cast_signed();
    if query(session, MAY_CHECKPOINT, &[]).await?.is_empty()
        || query(session, LOG_IS_LONG, &[&bytes_min]).await?.is_empty()
    {
        return Ok(());
    }
    let client = session.writers.get().await?;
    match within(session.timeout, client.batch_execute("CHECKPOINT")).await {
        // The checkpoint goes on without the statement.
        Err(StoreError::Timeout(_)) => drop(super::pool::Pooled::take(client)),
        outcome => outcome?,
    }
    Ok(())
}
