//! Finds and inspects processes through /proc. Signals are only ever sent to the processes that belong to the directory
//! of the test's own cluster.

use std::path::{Path, PathBuf};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

#[derive(Debug)]
pub(crate) struct KillOnDrop(pub(crate) std::process::Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn all() -> impl Iterator<Item = i32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let own = std::process::id();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(move |pid: &i32| *pid > 1 && u32::try_from(*pid) != Ok(own))
}

fn place(pid: i32) -> Option<PathBuf> {
    std::fs::read_link(format!("/proc/{pid}/cwd")).ok()
}

/// The arguments that a process was started with, its program first.
pub fn arguments(pid: i32) -> Vec<String> {
    let bytes = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let parts = bytes.split(|byte| *byte == 0).filter(|part| !part.is_empty());
    parts.map(|part| String::from_utf8_lossy(part).into_owned()).collect()
}

/// The resident memory of a process, in bytes.
pub fn resident_bytes(pid: i32) -> Option<u64> {
    memory(pid, "VmRSS:")
}

/// Returns the highest resident memory of a process since it started, in bytes.
pub fn peak_resident_bytes(pid: i32) -> Option<u64> {
    memory(pid, "VmHWM:")
}

fn memory(pid: i32, field: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    Some(line.trim_end_matches("kB").trim().parse::<u64>().ok()? << 10)
}

/// Returns the path of the executable that a process runs.
pub fn program(pid: i32) -> Option<PathBuf> {
    std::fs::read_link(format!("/proc/{pid}/exe")).ok()
}

/// Returns the one of `pids` that has the IPv4 connection from port `from` to port `to`.
pub fn caller(pids: &[i32], from: u16, to: u16) -> Option<i32> {
    let (from, to) = (format!(":{from:04X}"), format!(":{to:04X}"));
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    let rows = table.lines().filter(|line| line.contains(&from));
    let mut rows = rows.map(|line| line.split_whitespace().collect::<Vec<_>>());
    let row = rows.find(|row| row.len() > 9 && row[1].ends_with(&from) && row[2].ends_with(&to))?;
    let socket = PathBuf::from(format!("socket:[{}]", row[9]));
    pids.iter().copied().find(|pid| {
        let mut files = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        files.any(|file| std::fs::read_link(file.path()).is_ok_and(|target| target == socket))
    })
}

/// Returns the ids of all processes of the PostgreSQL with the data directory `data`. They, and no others, have it as
/// their working directory.
pub fn of_database(data: &Path) -> Vec<i32> {
    all().filter(|pid| place(*pid).as_deref() == Some(data)).collect()
}

/// Returns the ids of the processes of the cluster in `dir`: those that name the directory in an argument, or work in
/// it.
pub fn of_cluster(dir: &Path) -> Vec<i32> {
    let name = dir.display().to_string();
    let names_it = |pid: i32| arguments(pid).iter().any(|argument| argument.contains(&name));
    all().filter(|pid| place(*pid).is_some_and(|place| place.starts_with(dir)) || names_it(*pid)).collect()
}

/// Returns the id and the command line of each process of the cluster in `dir`, as [`of_cluster`] finds them.
pub fn of_directory(dir: &Path) -> Vec<String> {
    of_cluster(dir).into_iter().map(|pid| format!("{pid} {}", arguments(pid).join(" "))).collect()
}

/// Sends `signal` to each of these processes that still exists.
pub fn signal(pids: &[i32], signal: Signal) {
    for pid in pids.iter().filter(|pid| **pid > 1) {
        let _ = kill(Pid::from_raw(*pid), signal);
    }
}
