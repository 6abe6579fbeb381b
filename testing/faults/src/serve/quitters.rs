//! Sends writes while nothing can run them, and gives them up. `docs/errors.md` promises that they are never started.

use std::time::Duration;

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use tercet_harness::client::socket;
use tercet_harness::{processes, resp};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::Trial;
use super::process::Process;
use crate::violation::Class;

/// How long a client waits before it sends its write, for its reply, and before the obstacle may go. Together these
/// are well below the time after which a paused holder is replaced.
const STEP: Duration = Duration::from_millis(700);

/// The reason why the writes wait.
#[derive(Clone, Copy, Debug)]
enum Obstacle {
    DatabaseDown,
    HolderPaused,
    StandbyPaused,
}

impl Trial<'_> {
    /// Gives writes up at the standby under each obstacle, and checks that none of them runs afterwards.
    pub(super) async fn give_up_writes(&mut self, hold: Duration) -> anyhow::Result<()> {
        for obstacle in [Obstacle::DatabaseDown, Obstacle::HolderPaused, Obstacle::StandbyPaused] {
            let holder = self.deployment.whole().await?;
            let prefix = format!("abandoned-{}-{obstacle:?}", self.report.rounds);
            // Either process may be the standby once the database is back.
            let (targets, paused) = match obstacle {
                Obstacle::DatabaseDown => (vec![0, 1], None),
                Obstacle::HolderPaused => (vec![1 - holder], Some(holder)),
                Obstacle::StandbyPaused => (vec![1 - holder], Some(1 - holder)),
            };
            let mut known = Vec::new();
            for &target in &targets {
                known.push(socket(self.deployment.processes[target].resp).await?);
            }
            let pid = paused
                .map(|it| self.deployment.processes[it].guest.pid().context("a process has ended"))
                .transpose()?;
            match pid {
                Some(pid) => processes::signal(&[pid], Signal::SIGSTOP),
                None => self.deployment.primary.kill(),
            }
            sleep(STEP).await;
            let mut keys = Vec::new();
            for (target, known) in targets.into_iter().zip(known) {
                keys.extend(
                    give_up(&self.deployment.processes[target], known, &format!("{prefix}-{target}")).await,
                );
            }
            sleep(STEP + hold).await;
            match pid {
                Some(pid) => processes::signal(&[pid], Signal::SIGCONT),
                None => self.deployment.primary.resume(),
            }

            let holder = self.deployment.whole().await?;
            self.load.wait_until_served().await?;
            sleep(STEP).await;
            for key in keys {
                let exists: bool = self.deployment.processes[holder].insist(&["EXISTS", &key]).await?;
                self.judge(Class::Wrong, never_ran(&key, exists));
            }
        }
        Ok(())
    }
}

fn never_ran(key: &str, exists: bool) -> anyhow::Result<()> {
    ensure!(!exists, "the write of {key} has run after its client had closed the connection");
    Ok(())
}

/// Sends a write on each way into a process: on the `known` connection, on a new one, and over HTTP. Closes them a little
/// later, and returns the keys of the writes.
async fn give_up(process: &Process, known: TcpStream, prefix: &str) -> [String; 3] {
    let keys = ["known", "new", "http"].map(|way| format!("{prefix}-{way}"));
    let requests = [
        resp::encode(&["SET", &keys[0], "1"]),
        resp::encode(&["SET", &keys[1], "1"]),
        format!("POST /set/{}/1 HTTP/1.1\r\nHost: {}\r\n\r\n", keys[2], process.rest).into_bytes(),
    ];
    // A process that has lost its database closes its connections, and its ports for a moment.
    let mut streams = [Some(known), socket(process.resp).await.ok(), socket(process.rest).await.ok()];
    for (stream, request) in streams.iter_mut().zip(requests) {
        if let Some(stream) = stream {
            _ = stream.write_all(&request).await;
        }
    }
    sleep(STEP).await;
    keys
}
