//! PostgreSQL's processes: checks readiness, finds leftovers and kills them.

use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tercet_cli::text_file::read_text;

const POLL: Duration = Duration::from_millis(20);
const FAST_SHUTDOWN: Duration = Duration::from_secs(30);
const IMMEDIATE_SHUTDOWN: Duration = Duration::from_secs(5);

/// A server's data directory and socket.
#[derive(Clone, Debug)]
pub(in crate::up) struct ServerPaths {
    pub(in crate::up) data: PathBuf,
    /// The path of the server's Unix socket. The socket's lock file has the same path plus `.lock`.
    pub(in crate::up) socket: PathBuf,
}

impl ServerPaths {
    /// The lock files. The first line of each is the holder's pid.
    fn locks(&self) -> [PathBuf; 2] {
        [self.data.join("postmaster.pid"), self.socket.with_added_extension("lock")]
    }
}

/// The two facts that are read from `postmaster.pid`: which process serves the data directory, and whether it accepts
/// connections.
#[derive(Debug, PartialEq, Eq)]
struct PidFile {
    pid: i32,
    ready: bool,
}

/// Reads a database's `postmaster.pid`, or returns `None` if it is missing or names no process. The eighth line is the
/// status, as pg_ctl reads it (PostgreSQL 10 and later).
fn pid_file(database: &Path) -> Option<PidFile> {
    let text = read_text(&database.join("postmaster.pid")).ok()?;
    let mut lines = text.lines();
    let pid = lines.next()?.trim().parse().ok().filter(|pid| *pid > 1)?;
    Some(PidFile { pid, ready: lines.nth(6).is_some_and(|status| status.trim() == "ready") })
}

/// Whether the server with this process id takes connections.
pub(in crate::up) fn is_ready(database: &Path, pid: u32) -> bool {
    pid_file(database).is_some_and(|file| u32::try_from(file.pid) == Ok(pid) && file.ready)
}

/// Prepares for a start: stops a server that outlived its supervisor, and removes stale lock files
/// that PostgreSQL would still respect. Returns what it did. Fails if there is no database, or
/// another server is using it.
pub(in crate::up) async fn make_way(place: &ServerPaths) -> anyhow::Result<Option<String>> {
    let database = place.data.as_path();
    // An empty directory is what is left where a disk was not mounted.
    ensure!(database.join("PG_VERSION").exists(), "there is no database in {}", database.display());
    let named = pid_file(database).map(|file| file.pid);
    let ours = processes(database, named);
    if ours.is_empty() {
        ensure!(
            UnixStream::connect(&place.socket).is_err(),
            "a PostgreSQL that is not among this system's processes answers on {}: stop it first",
            place.socket.display()
        );
        return remove_stale(&place.locks());
    }
    let postmaster = named.filter(|pid| ours.contains(pid));
    let steps = [(Signal::SIGINT, FAST_SHUTDOWN), (Signal::SIGQUIT, IMMEDIATE_SHUTDOWN)];
    for (signal, timeout) in steps {
        match postmaster {
            Some(pid) => send(pid, signal),
            // The postmaster is gone, so these backends are exiting anyway.
            None => processes(database, None).into_iter().for_each(|pid| send(pid, Signal::SIGQUIT)),
        }
        if ends_within(database, postmaster, timeout).await {
            let count = ours.len();
            return Ok(Some(format!(
                "stopped a PostgreSQL that an earlier run left behind ({count} processes)"
            )));
        }
    }
    bail!(
        "another PostgreSQL serves {} and does not stop: processes {:?}",
        database.display(),
        processes(database, postmaster)
    )
}

/// Removes stale lock files that PostgreSQL would mistake for live ones: those whose pid was
/// reused, as is usual after a reboot or in a new container, and those left without a pid by a
/// power cut. A file that names a dead process is left to PostgreSQL, which also checks shared
/// memory.
fn remove_stale(locks: &[PathBuf]) -> anyhow::Result<Option<String>> {
    let mut removed = Vec::new();
    for lock in locks {
        let text = match std::fs::read(lock) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            text => text.with_context(|| format!("reading {}", lock.display()))?,
        };
        let pid =
            String::from_utf8_lossy(&text).lines().next().and_then(|line| line.trim().parse::<i32>().ok());
        let pid = pid.filter(|pid| *pid > 0);
        if pid.is_some_and(|pid| !alive(pid)) {
            continue;
        }
        std::fs::remove_file(lock).with_context(|| format!("removing {}", lock.display()))?;
        let name = lock.file_name().unwrap_or_default().to_string_lossy().into_owned();
        removed.push(match pid {
            Some(pid) => format!("{name}, whose process {pid} is something else by now"),
            None => format!("{name}, which names no process"),
        });
    }
    Ok((!removed.is_empty()).then(|| format!("removed the stale {}", removed.join(" and "))))
}

/// Kills the postmaster and its children. Each child has its own process group, so they must be
/// found one by one.
pub(in crate::up) fn kill_all(database: &Path, postmaster: u32) {
    let Ok(postmaster) = i32::try_from(postmaster) else { return };
    // Pause it, so that it cannot fork between the search and the kill.
    send(postmaster, Signal::SIGSTOP);
    let all = processes(database, Some(postmaster));
    send(postmaster, Signal::SIGKILL);
    all.into_iter().filter(|pid| *pid != postmaster).for_each(|pid| send(pid, Signal::SIGKILL));
}

/// Waits a few seconds at most until no process of the server is left, so that a new one finds its shared memory free.
/// Returns whether they are all gone.
pub(in crate::up) async fn gone(database: &Path) -> bool {
    ends_within(database, None, IMMEDIATE_SHUTDOWN).await
}

/// Waits until no process of the server is left, and returns whether that has happened within `timeout`.
async fn ends_within(database: &Path, postmaster: Option<i32>, timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    while Instant::now() < deadline {
        if processes(database, postmaster).is_empty() {
            return true;
        }
        tokio::time::sleep(POLL).await;
    }
    false
}

/// Finds the server's processes by their working directory, which is always the data directory.
#[cfg(target_os = "linux")]
fn processes(database: &Path, _postmaster: Option<i32>) -> Vec<i32> {
    let Ok(database) = database.canonicalize() else { return Vec::new() };
    std::fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid: &i32| std::fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd == database))
        .filter(|pid| is_postgres(*pid))
        .collect()
}

/// Whether a process is one of PostgreSQL's, judging by its name. The working directory is not enough, because a
/// person's shell may be in the data directory too.
#[cfg(target_os = "linux")]
fn is_postgres(pid: i32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim().starts_with("postgres"))
}

/// The postmaster, if `ps` says that it is one of this directory. Its children end by themselves
/// once it is gone.
#[cfg(not(target_os = "linux"))]
fn processes(database: &Path, postmaster: Option<i32>) -> Vec<i32> {
    let Some(pid) = postmaster.or_else(|| Some(pid_file(database)?.pid)) else { return Vec::new() };
    let output =
        std::process::Command::new("ps").args(["-ww", "-o", "command=", "-p", &pid.to_string()]).output();
    let command = output.map_or_default(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    if command.contains("postgres") && command.contains(&*database.to_string_lossy()) {
        vec![pid]
    } else {
        Vec::new()
    }
}

fn alive(pid: i32) -> bool {
    matches!(kill(Pid::from_raw(pid), None), Ok(()) | Err(Errno::EPERM))
}

fn send(pid: i32, signal: Signal) {
    // It is fine if the process has already exited.
    let _ = kill(Pid::from_raw(pid), signal);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn database(pid_file: &str) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("postmaster.pid"), pid_file).unwrap();
        dir
    }

    #[test]
    fn the_pid_file_gives_the_process_and_its_readiness() {
        let text = |status: &str| format!("4711\n/d\n1\n5432\n/s\n\n  12 34\n{status}\n");
        let ready = database(&text("ready   "));
        assert!(is_ready(ready.path(), 4711) && !is_ready(ready.path(), 4712));
        assert!(!is_ready(database(&text("starting")).path(), 4711));
        assert!(!is_ready(database("4711\n/d\n").path(), 4711), "half written");
        assert_eq!(pid_file(database("").path()), None);
        assert_eq!(pid_file(database("-1\n").path()), None, "would signal everything");
    }

    /// Stale lock files are left after a reboot, in a new container, and after a power cut.
    #[tokio::test]
    async fn locks_that_no_server_holds_are_removed() {
        let own = format!("{}\n/d\n", std::process::id());
        for (text, why) in
            [(own.as_str(), "something else"), ("", "no process"), ("\0\0\0", "no process"), ("-7", "no")]
        {
            let dir = database(text);
            let place = ServerPaths { data: dir.path().to_owned(), socket: dir.path().join(".s.PGSQL.5432") };
            assert!(make_way(&place).await.is_err(), "no data");
            std::fs::write(dir.path().join("PG_VERSION"), "15\n").unwrap();
            std::fs::write(&place.locks()[1], text).unwrap();
            let said = make_way(&place).await.unwrap().unwrap();
            assert!(
                said.contains(why) && said.contains("postmaster.pid") && said.contains("5432.lock"),
                "{said}"
            );
            assert!(place.locks().iter().all(|lock| !lock.exists()));
            assert_eq!(make_way(&place).await.unwrap(), None);
        }
    }

    /// The server that answers may, for example, run in another container that shares the files.
    #[tokio::test]
    async fn lock_files_stay_while_a_server_answers() {
        let dir = database(&format!("{}\n", std::process::id()));
        std::fs::write(dir.path().join("PG_VERSION"), "15\n").unwrap();
        let place = ServerPaths { data: dir.path().to_owned(), socket: dir.path().join(".s.PGSQL.5432") };
        let _server = std::os::unix::net::UnixListener::bind(&place.socket).unwrap();
        let why = make_way(&place).await.unwrap_err().to_string();
        assert!(why.contains("answers on") && place.locks()[0].exists(), "{why}");
    }
}
