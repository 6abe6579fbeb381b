//! The scene in which clients send writes while nothing can run them, give up, and close their connections.
//! `docs/errors.md` promises that such a write is never started, whichever process it was sent to.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use tercet_config::Config;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, timeout};

use super::Stage;
use super::faults::Mishap;
use crate::clients::connection::{Connection, call_once};
use crate::clients::quitters::{CLOSE_TIME, PAUSE_MIN};
use crate::clients::recovery::{RECOVERY_TIME, retry};
use crate::os::random::{chance, millis, pick};
use crate::os::{clock, network};
use crate::run::Violation;
use crate::trace::note;
use crate::world::Action;

/// The time within which a standby has passed on whatever it still holds, once it serves again.
const FORWARDING_TIME: Duration = Duration::from_secs(1);

/// The reason why the writes wait.
#[derive(Clone, Copy, Debug)]
enum Obstacle {
    DatabaseDown,
    HolderPaused,
    StandbyPaused,
}

impl Stage {
    pub(super) async fn give_up_writes(&self, holder: usize) -> Result<(), String> {
        let obstacle = pick(&[Obstacle::DatabaseDown, Obstacle::HolderPaused, Obstacle::StandbyPaused]);
        let standby = pick(&Vec::from_iter(self.others(holder)));
        let targets = match obstacle {
            Obstacle::StandbyPaused => vec![standby],
            _ => self.processes().collect(),
        };
        // A paused holder is replaced after some seconds, and its successor would be right to run a write at once.
        let delay = millis(1.0, 4_000.0);
        let mut clients = Vec::new();
        for machine in targets {
            let mut known = Connection::open(&self.run, machine).await.ok_or("a process takes no client")?;
            known.call("PING").await;
            clients.push(self.give_up_at(machine, known, delay));
        }
        let mut keys = Vec::new();
        let meanwhile = async {
            keys = join_all(clients).await.concat();
            sleep(PAUSE_MIN + CLOSE_TIME).await;
            if chance(0.5) {
                sleep(millis(1.0, 14_000.0)).await;
            }
        };
        match obstacle {
            Obstacle::DatabaseDown => {
                note!("FAULT the database is down");
                self.run.act(self.database.machine, Action::SwitchOff);
                meanwhile.await;
                self.run.act(self.database.machine, Action::Start);
            }
            Obstacle::HolderPaused => self.strike(holder, Mishap::Pause, meanwhile).await,
            Obstacle::StandbyPaused => self.strike(standby, Mishap::Pause, meanwhile).await,
        }
        let holder = self.settle().await?;
        sleep(FORWARDING_TIME).await;
        for key in keys {
            let exists = || async {
                let reply = call_once(self.run.clone(), holder, format!("EXISTS {key}")).await;
                reply.numbers().ok_or_else(|| format!("{} gave {reply:?} to EXISTS", self.name(holder)))
            };
            if retry(Instant::now() + RECOVERY_TIME, exists).await? != [0] {
                let text =
                    format!("{key} was given up while {obstacle:?}, and exists at {:.4?}", clock::now());
                self.run.report(Violation::Abandoned, text);
            }
        }
        Ok(())
    }

    /// After `delay`, sends a write on each way into a process: on the `known` connection, on a new one, and over HTTP.
    /// Closes them a little later, and returns the keys of the writes.
    async fn give_up_at(&self, machine: usize, known: Connection, delay: Duration) -> Vec<String> {
        sleep(delay).await;
        let key = |way: &str| format!("{way}-at-{}-{}", self.name(machine), self.run.unique());
        let keys = [key("known"), key("new"), key("http")];
        let mut connections = [Some(known), Connection::open(&self.run, machine).await];
        for (connection, key) in connections.iter_mut().zip(&keys) {
            if let Some(connection) = connection {
                connection.send(&[format!("SET {key} 1")]).await;
            }
        }
        let address = SocketAddr::new(network::ip(machine), Config::REST_PORT);
        let mut http = timeout(PAUSE_MIN, network::connect(address.to_string())).await;
        if let Ok(Ok(stream)) = &mut http {
            let request = format!("POST /set/{}/1 HTTP/1.1\r\nHost: {address}\r\n\r\n", keys[2]);
            _ = stream.write_all(request.as_bytes()).await;
        }
        sleep(millis(1.0, 400.0)).await;
        keys.into()
    }
}
