//! A look at a worker's PostgreSQL for `tercet doctor`. It takes no lock and changes nothing, so
//! the worker may be running.

use std::collections::BTreeMap;

use tercet_common::UnixMillis;

use super::super::{Disk, StoreError};
use super::connect::{Target, connect, within};
use super::error::connect_error;
use super::{disk, open};
use crate::Config;

#[derive(Debug, Default)]
pub struct Inspection {
    /// Why a worker would refuse this server.
    pub refusal: Option<String>,
    /// All settings that the worker's role may see, in their base units.
    pub settings: BTreeMap<String, String>,
    /// By how many milliseconds the server's clock is at least ahead of this machine's.
    pub clock_ahead_ms: i64,
    pub disk: Option<Disk>,
}

pub async fn inspect(config: &Config) -> Result<Inspection, StoreError> {
    const SETTINGS: &str = "SELECT name, coalesce(setting, '') FROM pg_catalog.pg_settings";
    const CLOCK: &str = "SELECT (extract(epoch FROM pg_catalog.clock_timestamp()) * 1000)::bigint";
    let target = Target::new(config)?;
    let timeout = target.statement_timeout;
    let connected = tokio::time::timeout(timeout, connect(&target, drop)).await;
    let connected = connected.map_err(|_| StoreError::Unreachable("no answer".to_owned()))?;
    let (client, _driver) = connected.map_err(|error| connect_error(&error))?;
    let settings = within(timeout, client.query(SETTINGS, &[])).await?;
    let asked = UnixMillis::now().0;
    let clock: i64 = within(timeout, client.query_one(CLOCK, &[])).await?.get(0);
    Ok(Inspection {
        clock_ahead_ms: clock - clock.max(asked).min(UnixMillis::now().0),
        refusal: open::check_server(&client, timeout).await.err().map(|error| error.to_string()),
        settings: settings.iter().map(|row| (row.get(0), row.get(1))).collect(),
        disk: disk::data_directory(&client, &target, timeout).await?.and_then(|data| disk::space(&data)),
    })
}
