//! Describes the benchmark machine, probes its speed, and checks that its storage is durable.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::time::ClockId;
use serde::Serialize;

use crate::figure::Spread;

const SYNCS: usize = 200;
/// The size of a write when syncs are timed, in bytes: one page of PostgreSQL.
const SYNC_BYTES: usize = 8192;
/// The number of messages in one [`probe`], which makes it last a few milliseconds.
const PROBE_MESSAGES: usize = 2_000;

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Machine {
    pub(crate) cores: usize,
    pub(crate) processor: String,
    pub(crate) memory_gib: f64,
    pub(crate) kernel: String,
    /// The one-minute load average before the run. Other CPU users make the figures worthless.
    pub(crate) load: f64,
    /// The time to write and sync 8 KiB; `None` if it could not be measured.
    pub(crate) sync_ms: Option<Spread>,
    /// The programs' version strings.
    pub(crate) versions: Vec<String>,
}

impl Machine {
    pub(crate) fn look(dir: &Path, programs: &[&Path]) -> anyhow::Result<Self> {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let load = read("/proc/loadavg").split(' ').next().and_then(|text| text.parse().ok());
        Ok(Self {
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            processor: field(&read("/proc/cpuinfo"), "model name").unwrap_or("unknown").to_owned(),
            memory_gib: kibibytes(&read("/proc/meminfo"), "MemTotal").unwrap_or_default() / (1024.0 * 1024.0),
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            load: load.unwrap_or_default(),
            sync_ms: time_syncs(dir).with_context(|| format!("writing to {}", dir.display()))?,
            versions: programs.iter().filter_map(|program| version(program)).collect(),
        })
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        let sync = self.sync_ms.map_or("unknown".to_owned(), |spread| {
            format!("{:.2} ms ({:.2}..{:.2})", spread.median, spread.min, spread.max)
        });
        let Self { cores, processor, memory_gib, kernel, load, versions, .. } = self;
        vec![
            format!(
                "machine: {cores} cores of {processor}, {memory_gib:.0} GiB, Linux {kernel}, load {load}"
            ),
            format!("disk: write and sync of 8 KiB in {sync}"),
            format!("programs: {}", versions.join("; ")),
        ]
    }
}

/// The time of all cores since the machine started, in ticks: idle or waiting for a disk, and in all.
pub(crate) fn idle_and_all_ticks() -> anyhow::Result<[f64; 2]> {
    let text = std::fs::read_to_string("/proc/stat")?;
    // Later fields count the time of guests again.
    let ticks: Vec<f64> =
        text.split_whitespace().skip(1).take(8).map(str::parse).collect::<Result<_, _>>()?;
    Ok([ticks.iter().skip(3).take(2).sum(), ticks.iter().sum()])
}

/// Returns the processor time that this thread has used.
pub(crate) fn thread_time() -> nix::Result<Duration> {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().map(Duration::from)
}

/// Returns the processor time that this thread needs to send itself a fixed number of messages through a socket.
///
/// A virtual machine's speed changes with its neighbours' load, and this figure shows that. It leaves out the wait for
/// a core, but a busy cluster can still raise it through the caches and cores that they share.
pub(crate) fn probe() -> anyhow::Result<Duration> {
    let (mut sender, mut receiver) = UnixStream::pair()?;
    let (before, mut message) = (thread_time()?, [0; 128]);
    for _ in 0..PROBE_MESSAGES {
        sender.write_all(&message)?;
        receiver.read_exact(&mut message)?;
    }
    Ok(thread_time()? - before)
}

/// Rejects an in-memory file system, where a sync makes nothing durable.
pub(crate) fn check_is_disk(dir: &Path) -> anyhow::Result<()> {
    ensure!(
        !is_in_memory(dir).with_context(|| dir.display().to_string())?,
        "{} is in memory, so nothing there is durable: name another place with --dir",
        dir.display()
    );
    Ok(())
}

#[cfg(target_os = "linux")]
fn is_in_memory(dir: &Path) -> anyhow::Result<bool> {
    use nix::sys::statfs::{TMPFS_MAGIC, statfs};
    Ok(statfs(dir)?.filesystem_type() == TMPFS_MAGIC)
}

#[cfg(not(target_os = "linux"))]
fn is_in_memory(_dir: &Path) -> anyhow::Result<bool> {
    anyhow::bail!("the benchmark needs Linux")
}

fn time_syncs(dir: &Path) -> anyhow::Result<Option<Spread>> {
    let mut file = tempfile::tempfile_in(dir)?;
    let mut times = Vec::with_capacity(SYNCS);
    for _ in 0..SYNCS {
        let begun = Instant::now();
        file.write_all(&[0; SYNC_BYTES])?;
        file.sync_data()?;
        times.push(begun.elapsed().as_secs_f64() * 1e3);
    }
    Ok(Spread::of(&times))
}

/// The first line of the program's `--version`; `None` if it is not installed.
fn version(program: &Path) -> Option<String> {
    let output = std::process::Command::new(program).arg("--version").output().ok()?;
    String::from_utf8_lossy(&output.stdout).lines().next().map(str::to_owned)
}

/// Returns the value from the first line of `text` that has the form `name : value`.
fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| Some(line.strip_prefix(name)?.trim_start().strip_prefix(':')?.trim()))
}

/// Returns the number from the first line of `text` that has the form `name:   value kB`.
pub(crate) fn kibibytes(text: &str, name: &str) -> Option<f64> {
    field(text, name)?.split(' ').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_takes_processor_time() {
        assert!(!probe().unwrap().is_zero());
    }

    #[test]
    fn fields_of_proc_are_read() {
        let text = "processor\t: 0\nmodel name\t: A CPU @ 2 GHz\n";
        assert_eq!(field(text, "model name"), Some("A CPU @ 2 GHz"));
        assert_eq!(kibibytes("MemTotal:       16384 kB\nMemFree: 1 kB\n", "MemTotal"), Some(16384.0));
        assert_eq!(kibibytes("MemTotal:       16384 kB\n", "MemFree"), None);
    }
}
