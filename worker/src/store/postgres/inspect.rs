//! A look at a worker's PostgreSQL for `tercet doctor`. It takes no lock and changes nothing, so
//! the worker may be running.

pub(in crate::store) mod guest;

use std::collections::BTreeMap;

use tercet_common::UnixMillis;

use super::super::{Disk, StoreError};
use super::checks::{self, DataOwner};
use super::connect::{Role, Target, connect_within, set_up, within};
use super::disk;
use super::service::Service;
use crate::Config;

#[derive(Debug, Default)]
pub struct Inspection {
    /// The reason why a worker would refuse to use this server, or `None` if it would accept it.
    pub refusal: Option<String>,
    /// The most connections that the worker opens.
    pub connections_max: usize,
    /// The `CONNECTION LIMIT`s that bind the worker, each with its object in SQL, such as `ROLE tercet`.
    pub connection_limits: Vec<(String, usize)>,
    /// All settings that the worker's role may see, in their base units.
    pub settings: BTreeMap<String, String>,
    /// By how many milliseconds the server's clock is at least ahead of this machine's.
    pub clock_ahead_ms: i64,
    /// Reads of blocks that failed PostgreSQL's data checksum, in the databases where one did within a day.
    pub checksum_failures: i64,
    pub disk: Option<Disk>,
    /// Where the settings are changed, if the server is that of a managed service.
    pub settings_place: Option<&'static str>,
}

pub async fn inspect(config: &Config) -> Result<Inspection, StoreError> {
    const SETTINGS: &str = "SELECT name, coalesce(setting, '') FROM pg_catalog.pg_settings";
    const CLOCK: &str = "SELECT (extract(epoch FROM pg_catalog.clock_timestamp()) * 1000)::bigint";
    const FAILURES: &str = "SELECT coalesce(sum(checksum_failures), 0)::bigint FROM pg_catalog.pg_stat_database \
         WHERE checksum_last_failure > now() - interval '1 day'";
    let target = Target::new(config)?;
    let timeout = target.statement_timeout;
    let (client, _driver) = connect_within(&target, drop).await?;
    checks::own_backend(&client, &target).await?;
    within(timeout, set_up(&client, Role::Control, &target)).await?;
    let limits = guest::connection_limits(&client, timeout).await?;
    let settings = within(timeout, client.query(SETTINGS, &[])).await?;
    let asked = UnixMillis::now().0;
    let clock: i64 = within(timeout, client.query_one(CLOCK, &[])).await?.get(0);
    Ok(Inspection {
        clock_ahead_ms: clock - clock.max(asked).min(UnixMillis::now().0),
        refusal: checks::database(&client, &DataOwner::of(config), timeout)
            .await
            .err()
            .map(|error| error.to_string()),
        checksum_failures: within(timeout, client.query_one(FAILURES, &[])).await?.get(0),
        settings_place: Service::of(&client, timeout).await?.map(|service| service.settings_place),
        connections_max: target.connections_max(),
        connection_limits: limits.into_iter().filter_map(|limit| Some((limit.object?, limit.max))).collect(),
        settings: settings.iter().map(|row| (row.get(0), row.get(1))).collect(),
        disk: disk::data_directory(&client, &target, timeout).await?.and_then(|data| disk::space(&data)),
    })
}
