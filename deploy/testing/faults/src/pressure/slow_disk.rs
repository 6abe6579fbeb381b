//! A cgroup whose processes share one slow disk: that of the temporary directory.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use nix::errno::Errno;
use nix::libc::{dev_t, major, minor};

const BYTES_PER_SECOND: u64 = 40_000_000;
const WRITES_PER_SECOND: u64 = 1000;
const V1: &str = "/sys/fs/cgroup/blkio";
const V2: &str = "/sys/fs/cgroup";
const MEMBERS: &str = "cgroup.procs";
/// A process that is exiting can be neither moved nor left behind.
const REMOVAL_ATTEMPTS: usize = 100;
const REMOVAL_PAUSE: Duration = Duration::from_millis(50);

/// Dropping it lets the processes out and removes the cgroup.
pub(super) struct SlowDisk {
    group: PathBuf,
}

impl SlowDisk {
    pub(super) fn create() -> anyhow::Result<Self> {
        let device = disk_of(&std::env::temp_dir())?;
        let is_v1 = Path::new(V1).exists();
        let group =
            Path::new(if is_v1 { V1 } else { V2 }).join(format!("tercet-faults-{}", std::process::id()));
        fs::create_dir(&group).with_context(|| group.display().to_string())?;
        let disk = Self { group };
        // Opened without creating it, so that a directory that is no cgroup is an error.
        let set = |file: &'static str, limit: String| {
            let opened = fs::OpenOptions::new().write(true).open(disk.group.join(file));
            opened
                .and_then(|mut opened| opened.write_all(format!("{device} {limit}").as_bytes()))
                .context(file)
        };
        if is_v1 {
            set("blkio.throttle.write_bps_device", BYTES_PER_SECOND.to_string())?;
            set("blkio.throttle.write_iops_device", WRITES_PER_SECOND.to_string())?;
        } else {
            set("io.max", format!("wbps={BYTES_PER_SECOND} wiops={WRITES_PER_SECOND}"))?;
        }
        Ok(disk)
    }

    /// Moves in those of the processes that still exist. Their later children follow them.
    pub(super) fn admit(&self, pids: &[i32]) -> anyhow::Result<()> {
        pids.iter().try_for_each(|pid| match fs::write(self.group.join(MEMBERS), pid.to_string()) {
            Err(error) if error.raw_os_error() == Some(Errno::ESRCH as i32) => Ok(()),
            result => result.context("moving PostgreSQL into the cgroup"),
        })
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        for _ in 0..REMOVAL_ATTEMPTS {
            for pid in fs::read_to_string(self.group.join(MEMBERS)).unwrap_or_default().lines() {
                let _ = fs::write(self.group.with_file_name(MEMBERS), pid);
            }
            if fs::remove_dir(&self.group).is_ok() {
                return;
            }
            std::thread::sleep(REMOVAL_PAUSE);
        }
        eprintln!("{} could not be removed", self.group.display());
    }
}

/// `MAJOR:MINOR` of the whole disk, because partitions take no limits.
fn disk_of(path: &Path) -> anyhow::Result<String> {
    let number = path.metadata()?.dev() as dev_t;
    let device = PathBuf::from(format!("/sys/dev/block/{}:{}", major(number), minor(number)));
    let file = device.join(if device.join("partition").exists() { "../dev" } else { "dev" });
    let disk = fs::read_to_string(file)
        .with_context(|| format!("{} is on no block device; set TMPDIR", path.display()))?;
    Ok(disk.trim().to_owned())
}
