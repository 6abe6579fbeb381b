//! Opens SQL sessions in a worker's PostgreSQL, for tests that look at its tables or disturb it.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use tokio_postgres::{Client, Config, NoTls};

const CONNECT_DEADLINE: Duration = Duration::from_secs(30);

/// Returns the settings for connecting to a worker's database under `tercet up`, whose socket is in `socket_dir`. The
/// worker ends all other sessions whenever it starts or reconnects.
pub fn of_worker(socket_dir: impl AsRef<Path>) -> Config {
    Config::new().host_path(socket_dir).user("tercet").dbname("postgres").clone()
}

pub async fn connect(config: &Config) -> anyhow::Result<Client> {
    let connected = tokio::time::timeout(CONNECT_DEADLINE, config.connect(NoTls)).await;
    let (client, connection) = connected.context("connecting took too long")??;
    // The connection's task ends when the client is dropped.
    tokio::spawn(connection);
    Ok(client)
}
