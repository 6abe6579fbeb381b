//! The disk that the database is on, where the worker can see it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::statvfs::statvfs;

use super::super::{Disk, StoreError};
use super::client::Client;
use super::connect::{Target, within};

/// How often the free space is read while little is left.
pub(super) const NEAR_INTERVAL: Duration = Duration::from_millis(50);

/// The server's data directory: from the settings, or from PostgreSQL if it is local (a Unix
/// socket) and this role may ask. A guest has none.
pub(super) async fn data_directory(
    client: &Client,
    target: &Target,
    timeout: Duration,
) -> Result<Option<PathBuf>, StoreError> {
    if target.bytes_max.is_some() {
        return Ok(None);
    }
    if target.data.is_some() {
        return Ok(target.data.clone());
    }
    if target.conninfo().endpoints.iter().any(|endpoint| endpoint.socket().is_none()) {
        return Ok(None);
    }
    // The view leaves out what a role may not see, where SHOW would fail.
    const SETTING: &str = "SELECT setting FROM pg_catalog.pg_settings WHERE name = 'data_directory'";
    let row = within(timeout, client.query_opt(SETTING, &[])).await?;
    Ok(row.map(|row| row.get::<_, String>(0).into()))
}

/// Measures the disk space of a server with its data in `directory`. Its write-ahead log may have a disk of its own.
/// The disk with less free space counts, since the server needs both to commit.
pub(super) fn space(directory: &Path) -> Option<Disk> {
    let log = space_at(&directory.join("pg_wal"));
    space_at(directory).into_iter().chain(log).min_by_key(|disk| disk.free_bytes)
}

/// Measures the file system that holds `directory`. Returns `None` if the path is inaccessible, as the inside of the
/// data directory is to an unprivileged worker.
fn space_at(directory: &Path) -> Option<Disk> {
    let stat = statvfs(directory).ok()?;
    // Their widths differ between systems.
    let (unit, free, total) = (stat.fragment_size(), stat.blocks_available(), stat.blocks());
    #[allow(clippy::unnecessary_cast)]
    let bytes = |blocks: u64| blocks.saturating_mul(unit as u64);
    #[allow(clippy::unnecessary_cast)]
    Some(Disk { free_bytes: bytes(free as u64), total_bytes: bytes(total as u64) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_is_reported_only_for_an_existing_directory() {
        let disk = space(&std::env::temp_dir()).unwrap();
        assert!(disk.total_bytes > 0 && disk.free_bytes <= disk.total_bytes, "{disk:?}");
        assert_eq!(space(Path::new("/nowhere/at/all")), None);
    }

    /// `/dev` is a file system of its own on every Linux.
    #[cfg(target_os = "linux")]
    #[test]
    fn the_fuller_disk_counts() {
        let data = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/dev", data.path().join("pg_wal")).unwrap();
        let disks = [space_at(data.path()).unwrap(), space_at(Path::new("/dev")).unwrap()];
        let fuller = disks.into_iter().min_by_key(|disk| disk.free_bytes).unwrap();
        assert_eq!(space(data.path()).unwrap().total_bytes, fuller.total_bytes);
    }
}
