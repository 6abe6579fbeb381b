//! A cgroup of our own, to limit processes that we have started. Creating one usually takes root.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context;
use nix::errno::Errno;

const ROOT: &str = "/sys/fs/cgroup";
const MEMBERS: &str = "cgroup.procs";
/// How often the removal of a cgroup is tried. It may fail at first, because a process that is exiting can be neither
/// moved nor left behind.
const REMOVAL_ATTEMPTS: usize = 100;
const REMOVAL_PAUSE: Duration = Duration::from_millis(50);

/// One limit of a cgroup: the name of its control file, and the text to write to that file.
pub type Limit = (&'static str, String);

/// A cgroup that this process has created. Dropping it lets its processes out and removes it.
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// Creates a cgroup with the limits `v1` if this machine has `v1_controller`, and with `v2` otherwise.
    pub fn create(v1_controller: &str, v1: &[Limit], v2: &[Limit]) -> anyhow::Result<Self> {
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        let controller = Path::new(ROOT).join(v1_controller);
        let (parent, limits) = if controller.exists() { (controller, v1) } else { (ROOT.into(), v2) };
        let nth = CREATED.fetch_add(1, Ordering::Relaxed);
        let path = parent.join(format!("tercet-test-{}-{nth}", std::process::id()));
        fs::create_dir(&path).with_context(|| path.display().to_string())?;
        let group = Self(path);
        for (file, limit) in limits {
            // Opened without creating it, so that a directory that is no cgroup is an error.
            let opened = fs::OpenOptions::new().write(true).open(group.0.join(file));
            opened.and_then(|mut opened| opened.write_all(limit.as_bytes())).context(*file)?;
        }
        Ok(group)
    }

    /// Moves these processes into the cgroup, skipping any that have exited. The children that they start later belong
    /// to it too.
    pub fn admit(&self, pids: &[i32]) -> anyhow::Result<()> {
        pids.iter().try_for_each(|pid| match fs::write(self.0.join(MEMBERS), pid.to_string()) {
            Err(error) if error.raw_os_error() == Some(Errno::ESRCH as i32) => Ok(()),
            result => result.context("moving a process into the cgroup"),
        })
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        for _ in 0..REMOVAL_ATTEMPTS {
            for pid in fs::read_to_string(self.0.join(MEMBERS)).unwrap_or_default().lines() {
                let _ = fs::write(self.0.with_file_name(MEMBERS), pid);
            }
            if fs::remove_dir(&self.0).is_ok() {
                return;
            }
            std::thread::sleep(REMOVAL_PAUSE);
        }
        eprintln!("{} could not be removed", self.0.display());
    }
}
