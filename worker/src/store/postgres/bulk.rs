//! Stops a migration, a rebuild or an index build before it fills the disk.
//!
//! Each may write as much as the data is large, in statements that cannot be paused, and nobody knows how much
//! beforehand. So the free space is watched meanwhile. At the limit the backend is ended, which rolls its transaction
//! back and deletes its new files.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::sleep;

use super::super::{Disk, Reserve, StoreError};
use super::client::Client;
use super::connect::{Target, connect_within, within};
use super::disk::{self, NEAR_INTERVAL};
use super::monitor::Monitor;
use super::server::{ANOTHER_SERVER, Server};

/// Bulk work that was stopped for lack of space may begin again once the free space has grown by one part in this
/// many, or after [`RETRY_AFTER`].
const GROWTH_PARTS: u64 = 8;
const RETRY_AFTER: Duration = Duration::from_hours(1);

/// A function that is given the disk's state when some bulk work begins, and returns the free space, in bytes, at which
/// that work must be stopped.
pub(super) type Floor = fn(&Reserve, Disk) -> u64;

/// The floor for work without which the worker cannot start. It may use half of the reserve.
pub(super) const ESSENTIAL: Floor = |reserve, disk| reserve.bytes(disk).min(disk.free_bytes) / 2;

/// Whether essential work that writes in proportion to the data may begin. A stopped attempt leaves dead rows and
/// write-ahead log behind, and a restarted worker tries again. Without this limit, each attempt would take half of the
/// remaining space, until PostgreSQL stops.
fn may_begin(reserve: &Reserve, disk: Disk) -> bool {
    disk.free_bytes >= reserve.bytes(disk) / 2
}

fn no_room(what: &str) -> StoreError {
    StoreError::DiskFull(format!("{what} needs more free space: enlarge the disk"))
}

/// The kinds of bulk work that were stopped for lack of space, each with the time of the stop and the free bytes
/// when it began.
#[derive(Default)]
pub(super) struct Stopped(Mutex<BTreeMap<&'static str, (Instant, u64)>>);

impl Stopped {
    fn would_recur(&self, what: &str, free_bytes: u64, now: Instant) -> bool {
        let all = self.0.lock();
        all.get(what)
            .is_some_and(|&(at, free)| now < at + RETRY_AFTER && free_bytes <= free + free / GROWTH_PARTS)
    }
}

/// Watches the disk while one connection writes in bulk.
pub(super) struct Bulk<'a> {
    target: &'a Target,
    monitor: &'a Monitor,
    /// The database's data directory, whose disk is watched. `None` if the worker cannot see the disk.
    directory: Option<PathBuf>,
    server: Server,
    backend: i32,
}

impl<'a> Bulk<'a> {
    pub(super) async fn on(
        client: &Client,
        target: &'a Target,
        monitor: &'a Monitor,
    ) -> Result<Self, StoreError> {
        let directory = disk::data_directory(client, target, target.timeout()).await?;
        let backend =
            within(target.timeout(), client.query_one("SELECT pg_backend_pid()", &[])).await?.get(0);
        let server = within(target.timeout(), Server::of(client)).await?;
        Ok(Self { target, monitor, directory, server, backend })
    }

    /// Fails with [`StoreError::DiskFull`] unless essential work [may begin](may_begin).
    pub(super) fn check_room(&self, what: &'static str) -> Result<(), StoreError> {
        match self.directory.as_deref().and_then(disk::space) {
            Some(disk) if !self.monitor.with_reserve(|reserve| may_begin(reserve, disk)) => {
                Err(no_room(what))
            }
            _ => Ok(()),
        }
    }

    /// Awaits `work` on the connection, unless the free space falls below the floor. Then the connection is ended, and
    /// the error is [`StoreError::DiskFull`]. `what` is a phrase such as "migrating the database".
    pub(super) async fn run(
        &self,
        what: &'static str,
        floor: Floor,
        work: impl Future<Output = Result<(), StoreError>>,
    ) -> Result<(), StoreError> {
        let space = || self.directory.as_deref().and_then(disk::space);
        let Some(first) = space() else { return work.await };
        if self.monitor.stopped.would_recur(what, first.free_bytes, Instant::now()) {
            return Err(no_room(what));
        }
        let floor = self.monitor.with_reserve(|reserve| floor(reserve, first));
        let at_floor = async {
            while space().is_none_or(|disk| disk.free_bytes >= floor) {
                sleep(NEAR_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            outcome = work => return outcome,
            () = at_floor => {}
        }
        self.monitor.stopped.0.lock().insert(what, (Instant::now(), first.free_bytes));
        let (other, _driver) = connect_within(self.target, drop).await?;
        if !within(self.target.timeout(), self.server.answers(&other)).await? {
            return Err(StoreError::Unreachable(ANOTHER_SERVER.into()));
        }
        within(self.target.timeout(), other.execute("SELECT pg_terminate_backend($1)", &[&self.backend]))
            .await?;
        Err(no_room(what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stopped_work_waits_for_more_space_or_for_an_hour() {
        let (stopped, at) = (Stopped::default(), Instant::now());
        stopped.0.lock().insert("rebuilding", (at, 800));
        assert!(stopped.would_recur("rebuilding", 900, at));
        assert!(!stopped.would_recur("rebuilding", 901, at));
        assert!(!stopped.would_recur("rebuilding", 800, at + RETRY_AFTER));
        assert!(!stopped.would_recur("migrating", 800, at));
    }

    #[test]
    fn repeated_attempts_leave_a_quarter_of_the_reserve() {
        let reserve = Reserve::new(80);
        for free_bytes in 40..500 {
            let mut disk = Disk { free_bytes, total_bytes: 1_000 };
            assert!(may_begin(&reserve, disk));
            for _restart in 0..10 {
                if may_begin(&reserve, disk) {
                    disk.free_bytes = ESSENTIAL(&reserve, disk);
                }
            }
            assert!(disk.free_bytes >= 20, "{} of {free_bytes} bytes are left", disk.free_bytes);
        }
    }

    #[test]
    fn a_worker_can_start_however_little_is_free() {
        let floor = |free_bytes| ESSENTIAL(&Reserve::new(80), Disk { free_bytes, total_bytes: 1_000 });
        assert_eq!([500, 80, 10, 0].map(floor), [40, 40, 5, 0]);
    }
}
