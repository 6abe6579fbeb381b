//! Finds free loopback ports for the servers that tests start.

use std::net::{SocketAddr, TcpListener};

use anyhow::Context;
use rand::RngExt;

/// The range in which single free ports are sought. It lies below the range that outgoing connections take, so that a
/// port is still free when a part starts again.
const PORTS: std::ops::Range<u16> = 20_000..32_000;
/// The range in which consecutive free ports are sought. It lies below the range that outgoing connections take, and
/// above the ports that `tercet up` chooses for its parts.
const ROWS: std::ops::Range<u16> = 32_001..32_768;
const ATTEMPTS: usize = 100;

/// Returns the address of a loopback port that is currently free.
pub fn free_port() -> anyhow::Result<SocketAddr> {
    let mut rng = rand::rng();
    let mut choices = (0..ATTEMPTS).map(|_| SocketAddr::from(([127, 0, 0, 1], rng.random_range(PORTS))));
    choices.find(|address| TcpListener::bind(address).is_ok()).context("no free port")
}

/// Returns the first of `count` consecutive loopback ports that are currently free.
pub(crate) fn free_ports_in_a_row(count: u16) -> anyhow::Result<u16> {
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let mut choices = (0..ATTEMPTS).map(|_| rand::random_range(ROWS.start..ROWS.end - count));
    choices.find(|first| (*first..first + count).all(is_free)).context("no free ports")
}
