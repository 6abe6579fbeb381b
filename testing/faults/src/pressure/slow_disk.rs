//! A cgroup whose processes share one slow disk: that of the temporary directory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use nix::libc::{dev_t, major, minor};
use tercet_harness::cgroup::Cgroup;

const BYTES_PER_SECOND: u64 = 40_000_000;
const WRITES_PER_SECOND: u64 = 1000;

pub(super) fn create() -> anyhow::Result<Cgroup> {
    let device = disk_of(&std::env::temp_dir())?;
    let v1 = [
        ("blkio.throttle.write_bps_device", format!("{device} {BYTES_PER_SECOND}")),
        ("blkio.throttle.write_iops_device", format!("{device} {WRITES_PER_SECOND}")),
    ];
    let v2 = [("io.max", format!("{device} wbps={BYTES_PER_SECOND} wiops={WRITES_PER_SECOND}"))];
    Cgroup::create("blkio", &v1, &v2)
}

/// Returns `MAJOR:MINOR` of the whole disk that holds `path`. The whole disk is needed because partitions take no
/// limits.
fn disk_of(path: &Path) -> anyhow::Result<String> {
    let number = path.metadata()?.dev() as dev_t;
    let device = PathBuf::from(format!("/sys/dev/block/{}:{}", major(number), minor(number)));
    let file = device.join(if device.join("partition").exists() { "../dev" } else { "dev" });
    let disk = fs::read_to_string(file)
        .with_context(|| format!("{} is on no block device; set TMPDIR", path.display()))?;
    Ok(disk.trim().to_owned())
}
