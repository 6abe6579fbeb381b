//! Starts and controls a local cluster that `tercet up` runs. The handle belongs to no async runtime, so tests can
//! share it.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use nix::sys::signal::Signal;
use serde::Deserialize;
use tokio::sync::mpsc;

use crate::binary::Binary;
use crate::layout::{Frontend, Layout};
use crate::ports::free_ports_in_a_row;
use crate::processes::{self, KillOnDrop};
use crate::status::Status;
use crate::wait::until;

const START_DEADLINE: Duration = Duration::from_mins(2);
const SHARE_DEADLINE: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(20);
const STATUS_POLL: Duration = Duration::from_millis(200);
/// How long `tercet up` may take to end. It is long enough for each PostgreSQL to write its final checkpoint.
const STOP_DEADLINE: Duration = Duration::from_mins(1);

/// One part of a local cluster, which is a frontend, a worker or a database, as `tercet node list --json` shows it.
#[derive(Clone, Debug, Deserialize)]
pub struct Part {
    pub id: String,
    pub kind: String,
    /// The part's process id, or `None` if it does not run.
    pub pid: Option<i32>,
    /// The part's address. For a database, it is the directory of its socket.
    pub address: String,
    pub state: String,
    pub log: PathBuf,
}

/// A running local cluster: the process `tercet up`, with the addresses and the directory that it has reported.
#[derive(Debug)]
pub struct Up {
    pub binary: Binary,
    child: KillOnDrop,
    ready: Ready,
    /// The environment variables with which the cluster was started, and which [`Self::start_again`] sets again.
    pub env: Vec<(String, String)>,
    /// The cluster's temporary directory, if it owns one. Dropping the cluster then kills its processes and removes the
    /// directory.
    pub own_dir: Option<tempfile::TempDir>,
}

/// The addresses and the data directory in the `ready` line that `tercet up` prints once the cluster serves.
#[derive(Debug)]
struct Ready {
    resp: SocketAddr,
    rest: SocketAddr,
    dir: PathBuf,
}

/// Creates a temporary directory under `within`, with permissions that let a PostgreSQL running as another user
/// traverse it.
pub fn directory(within: &Path) -> anyhow::Result<tempfile::TempDir> {
    let mode = std::fs::Permissions::from_mode(0o711);
    let dir = tempfile::Builder::new().prefix("tercet-test-").permissions(mode).tempdir_in(within);
    dir.with_context(|| within.display().to_string())
}

impl Up {
    /// Starts a cluster on free ports, in a new directory under `within`. `env` has settings for the parts.
    pub async fn start(
        binary: &Binary,
        flags: &[&str],
        env: &[(&str, &str)],
        within: &Path,
    ) -> anyhow::Result<Self> {
        // Further frontends take the ports after the first one's.
        let frontends: u16 =
            flags.iter().find_map(|flag| flag.strip_prefix("--frontends=")).map_or(Ok(1), str::parse)?;
        let (dir, first) = (directory(within)?, free_ports_in_a_row(2 * frontends)?.port());
        let mut command = command(binary, flags, [first, first + frontends], dir.path());
        command.envs(env.iter().copied());
        let mut up = Self::of_command(binary, command).await?;
        up.own_dir = Some(dir);
        up.env = env.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        Ok(up)
    }

    /// Runs any command that starts `tercet up`, and waits until the cluster is ready. An error
    /// includes the command's output.
    pub async fn of_command(binary: &Binary, command: Command) -> anyhow::Result<Self> {
        let (child, ready) = launch(command).await?;
        Ok(Self { binary: binary.clone(), child, ready, env: Vec::new(), own_dir: None })
    }

    /// Kills all processes of the cluster at once, as a power cut does, and waits until none is left.
    pub async fn cut_power(&mut self) -> anyhow::Result<()> {
        let ended = async {
            while !processes::of_cluster(self.dir()).is_empty() {
                self.kill();
                tokio::time::sleep(POLL).await;
            }
            self.child.0.wait()
        };
        tokio::time::timeout(STOP_DEADLINE, ended).await.context("processes are left")??;
        Ok(())
    }

    /// Starts the cluster again after [`Self::cut_power`], with its remaining data and at the same addresses.
    pub async fn start_again(&mut self, frontends: usize) -> anyhow::Result<()> {
        let ports = [self.resp().port(), self.rest().port()];
        let mut command = command(&self.binary, &[&format!("--frontends={frontends}")], ports, self.dir());
        command.envs(self.env.iter().cloned());
        (self.child, self.ready) = launch(command).await?;
        Ok(())
    }

    pub fn resp(&self) -> SocketAddr {
        self.ready.resp
    }

    pub fn rest(&self) -> SocketAddr {
        self.ready.rest
    }

    pub fn dir(&self) -> &Path {
        &self.ready.dir
    }

    /// The process id of `tercet up` itself.
    pub fn pid(&self) -> i32 {
        self.child.0.id().cast_signed()
    }

    /// Runs `tercet` with these arguments against this cluster, and fails unless it succeeds.
    pub async fn tercet(&self, args: &[&str]) -> anyhow::Result<String> {
        self.binary.call(&[args, &["--data-dir", &self.dir().to_string_lossy()]].concat()).await
    }

    /// Runs `tercet` with these arguments against this cluster, and returns its output whatever its exit status.
    pub async fn output(&self, args: &[&str]) -> anyhow::Result<Output> {
        self.binary.output(&[args, &["--data-dir", &self.dir().to_string_lossy()]].concat()).await
    }

    /// Runs `tercet node ACTION ID` against this cluster, to act on one of its parts, and fails unless that succeeds.
    pub async fn node(&self, action: &str, id: &str) -> anyhow::Result<()> {
        self.tercet(&["node", action, id]).await.map(drop)
    }

    pub async fn status(&self) -> anyhow::Result<Status> {
        let output = self.output(&["status", "--json"]).await?;
        serde_json::from_slice(&output.stdout).with_context(|| format!("tercet status: {output:?}"))
    }

    pub async fn part(&self, id: &str) -> anyhow::Result<Part> {
        self.parts().await?.into_iter().find(|part| part.id == id).with_context(|| format!("no part {id}"))
    }

    pub async fn parts(&self) -> anyhow::Result<Vec<Part>> {
        let text = self.tercet(&["node", "list", "--json"]).await?;
        serde_json::from_str(&text).context("reading tercet node list --json")
    }

    /// Waits until `frontends` frontends are ready and each has its share of `shards` shards, and returns that layout.
    /// A frontend that keeps failing gets no shard for about a minute.
    pub async fn even_layout(&self, shards: usize, frontends: usize) -> anyhow::Result<Layout> {
        until(SHARE_DEADLINE, STATUS_POLL, async || {
            let layout = self.status().await?.frontends;
            ensure!(layout.is_even(shards, frontends), "not every frontend has its share: {layout}");
            Ok(layout)
        })
        .await
    }

    /// Waits until a cluster of one shard has an active frontend and a standby, and returns them in this order.
    pub async fn active_and_standby(&self) -> anyhow::Result<[Frontend; 2]> {
        let Layout(both) = self.even_layout(1, 2).await?;
        Ok([both[0].clone(), both[1].clone()])
    }

    /// Sends `signal` to `tercet up` unless it has ended, blocks until it has, and returns its exit status.
    pub fn signal_and_wait(&mut self, signal: Signal) -> anyhow::Result<ExitStatus> {
        let child = &mut self.child.0;
        if child.try_wait()?.is_none() {
            processes::signal(&[child.id().cast_signed()], signal);
        }
        let begun = Instant::now();
        while child.try_wait()?.is_none() {
            ensure!(begun.elapsed() < STOP_DEADLINE, "tercet up does not end");
            std::thread::sleep(POLL);
        }
        Ok(child.wait()?)
    }

    /// Shuts the cluster down gracefully. Blocks the thread.
    pub fn end(&mut self) -> anyhow::Result<()> {
        let status = self.signal_and_wait(Signal::SIGTERM)?;
        ensure!(status.success(), "tercet up: {status}");
        Ok(())
    }

    /// Sends SIGKILL to every process that names or works in the cluster's directory. That is needed because a hung
    /// process would not notice that the test exits.
    pub fn kill(&self) {
        processes::signal(&processes::of_cluster(self.dir()), Signal::SIGKILL);
    }
}

impl Drop for Up {
    fn drop(&mut self) {
        if self.own_dir.is_some() {
            self.kill();
        }
    }
}

fn command(binary: &Binary, args: &[&str], [resp, rest]: [u16; 2], dir: &Path) -> Command {
    let mut command = binary.command(&["up"]).into_std();
    command.args([format!("--resp=127.0.0.1:{resp}"), format!("--rest=127.0.0.1:{rest}")]);
    // Ctrl-C is for us to handle.
    command.args(args).arg("--data-dir").arg(dir).process_group(0);
    command
}

async fn launch(mut command: Command) -> anyhow::Result<(KillOnDrop, Ready)> {
    let (reader, writer) = std::io::pipe()?;
    command.stdout(writer.try_clone()?).stderr(writer);
    let mut child = KillOnDrop(command.spawn().context("starting tercet up")?);
    // Closes our end of the pipe.
    drop(command);
    let (sender, mut lines) = mpsc::unbounded_channel();
    // Keeps reading after the start, so that `tercet up` never blocks on a full pipe.
    std::thread::spawn(move || {
        BufReader::new(reader).lines().map_while(Result::ok).for_each(|line| drop(sender.send(line)))
    });
    let (mut output, deadline) = (String::new(), Instant::now() + START_DEADLINE);
    loop {
        match tokio::time::timeout_at(deadline.into(), lines.recv()).await {
            Ok(Some(line)) => match ready_line(&line) {
                Some(ready) => return Ok((child, ready)),
                None => output = output + &line + "\n",
            },
            Ok(None) => bail!("{output}{}", child.0.wait()?),
            Err(_) => bail!("{output}tercet up was not ready within {START_DEADLINE:?}"),
        }
    }
}

/// Parses the line `ready in=… resp=IP:PORT rest=IP:PORT data-dir=…` that `tercet up` prints.
fn ready_line(line: &str) -> Option<Ready> {
    let (fields, dir) = line.strip_prefix("ready in=")?.split_once(" data-dir=")?;
    let field = |name: &str| fields.split(' ').find_map(|field| field.strip_prefix(name)?.parse().ok());
    Some(Ready { resp: field("resp=")?, rest: field("rest=")?, dir: dir.into() })
}
