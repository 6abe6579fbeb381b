//! Cleans up after values that last as long as the test process. A static is never dropped.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context;

use crate::processes::KillOnDrop;

/// A shell that waits on a pipe from this process. However the process ends, the pipe closes and the shell cleans up.
/// Dropping the janitor dismisses it, so its owner must then clean up by itself.
#[derive(Debug)]
pub struct Janitor {
    _shell: KillOnDrop,
}

impl Janitor {
    /// Removes `dir` when this process ends.
    pub fn of_directory(dir: &Path) -> anyhow::Result<Self> {
        Self::start(r#"rm -rf "$1""#, &[dir.as_os_str()])
    }

    /// Stops the `tercet up` with this process id when this process ends, and removes its data directory. `tercet up`
    /// removes `running.json` once its parts have ended, and gets a minute for that.
    pub fn of_cluster(pid: i32, dir: &Path) -> anyhow::Result<Self> {
        const SCRIPT: &str = r#"
            kill "$2"
            polls=0
            while [ -e "$1/running.json" ] && [ $((polls += 1)) -le 600 ]; do sleep 0.1; done
            rm -rf "$1"
        "#;
        Self::start(SCRIPT, &[dir.as_os_str(), pid.to_string().as_ref()])
    }

    fn start(script: &str, args: &[&OsStr]) -> anyhow::Result<Self> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", &format!("cat >/dev/null\n{script}"), "sh"]).args(args);
        // In a group of its own, the shell survives an interrupt from the terminal.
        shell.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self { _shell: KillOnDrop(shell.spawn().context("starting /bin/sh")?) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_removed_when_the_pipe_closes_but_not_after_a_dismissal() {
        let dir = tempfile::tempdir().unwrap();
        drop(Janitor::of_directory(dir.path()).unwrap());
        assert!(dir.path().exists());
        // Waiting for a child closes its standard input.
        Janitor::of_directory(dir.path()).unwrap()._shell.0.wait().unwrap();
        assert!(!dir.path().exists());
    }

    #[test]
    fn a_cluster_is_stopped_when_the_pipe_closes() {
        let dir = tempfile::tempdir().unwrap();
        let mut up = KillOnDrop(Command::new("sleep").arg("1000").spawn().unwrap());
        Janitor::of_cluster(up.0.id().cast_signed(), dir.path()).unwrap()._shell.0.wait().unwrap();
        assert!(!up.0.wait().unwrap().success() && !dir.path().exists());
    }
}
