//! Runs a frontend or a worker in place of the one that `tercet up` started, with other arguments. This is how a test
//! puts a proxy between two parts of a cluster.

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::Context;
use tokio::process::{Child, ChildStdin};

use crate::binary::Binary;

#[derive(Debug)]
pub struct Guest {
    binary: Binary,
    args: Vec<String>,
    log: PathBuf,
    process: Option<(Child, Option<ChildStdin>)>,
}

impl Guest {
    pub fn new(binary: &Binary, args: Vec<String>, log: PathBuf) -> Self {
        Self { binary: binary.clone(), args, log, process: None }
    }

    pub fn start(&mut self) -> anyhow::Result<()> {
        let log = std::fs::OpenOptions::new().create(true).append(true).open(&self.log)?;
        let mut command = self.binary.command(&self.args);
        // The worker exits when its standard input closes, so it cannot outlive us.
        command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log).process_group(0);
        let mut child = command.spawn().context("starting a worker")?;
        let stdin = child.stdin.take();
        self.process = Some((child, stdin));
        Ok(())
    }

    pub async fn kill(&mut self) {
        if let Some((mut child, _)) = self.process.take() {
            let _ = child.kill().await;
        }
    }

    pub fn pid(&self) -> Option<i32> {
        i32::try_from(self.process.as_ref()?.0.id()?).ok()
    }
}

pub fn value<'a>(args: &'a [String], flag: &str) -> Option<&'a str> {
    args.iter().find_map(|arg| arg.strip_prefix(flag)?.strip_prefix('='))
}

/// Returns a copy of the command line `args` in which each flag in `ours` has the given value, as `flag=value`.
pub fn replaced(args: &[String], ours: &[(&str, String)]) -> Vec<String> {
    let kept = args.iter().filter(|arg| !ours.iter().any(|(flag, _)| arg.starts_with(&format!("{flag}="))));
    kept.cloned().chain(ours.iter().map(|(flag, value)| format!("{flag}={value}"))).collect()
}
