//! A client that sends one small command at a time on keys of its own. It has its own thread, so
//! that it never waits for the clients of the load.

use std::net::SocketAddr;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use tercet_harness::peer::Peer;
use tercet_harness::resp::Reply;
use tokio::task::spawn_blocking;

use super::TIMEOUT;
use super::outcome::{PressureOutcome, Tally};

/// The bystander's pause between two commands. It keeps the many quick replies of a calm moment from hiding the slow
/// ones in the percentile.
const PAUSE: Duration = Duration::from_millis(5);
const COMMANDS: [&[&str]; 3] =
    [&["SET", "bystander:value", "small"], &["GET", "bystander:value"], &["INCR", "bystander:count"]];

/// Runs `load` with a bystander beside it.
pub(super) async fn beside<T>(
    load: impl Future<Output = T>,
    address: SocketAddr,
    database: u16,
    outcome: &mut PressureOutcome,
) -> anyhow::Result<T> {
    let mut peer = Peer::with_timeout(address, TIMEOUT)?;
    let selected = peer.call(&["SELECT", &database.to_string()])?;
    anyhow::ensure!(selected == Reply::ok(), "SELECT {database}: {selected}");
    let (running, stop) = mpsc::channel::<()>();
    let thread = spawn_blocking(move || {
        let (mut tally, mut waits) = (Tally::default(), Vec::new());
        for command in COMMANDS.iter().cycle() {
            let sent = Instant::now();
            match peer.call(command) {
                Ok(Reply::Error(text)) => tally.error(&text),
                Ok(_) => {}
                Err(_) => tally.lost_connections += 1,
            }
            waits.push(sent.elapsed());
            if tally.lost_connections > 0 || stop.recv_timeout(PAUSE) != Err(RecvTimeoutError::Timeout) {
                break;
            }
        }
        (tally, waits)
    });
    let result = load.await;
    drop(running);
    let (tally, waits) = thread.await?;
    outcome.tally.add(tally);
    outcome.bystander_waits.extend(waits);
    Ok(result)
}
