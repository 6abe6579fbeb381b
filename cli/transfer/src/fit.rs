//! Checks whether a key fits within a cluster's limits on databases, names and values, before it is sent there.

use redis::Arg;
use tercet_common::key::KEY_BYTES_MAX;
use tercet_common::{Database, UnixMillis, Value};
use tercet_config::Config;

use super::{Record, commands};
use crate::client::Client;

#[derive(Debug, thiserror::Error)]
pub(super) enum FitError {
    #[error("the cluster has only {0} databases: raise `databases`")]
    Database(u64),
    #[error("a cluster of several shards has only database 0: run `tercet shards 1` first")]
    Sharded,
    #[error("database {0} is a cache, which saves nothing: take it out of `cache-databases`")]
    Cache(u64),
    #[error("its name is over 64 KiB")]
    Name,
    #[error("its value is over value-bytes-max, which is {0} bytes")]
    String(usize),
    #[error("one of its elements, or its consumer groups, are over value-bytes-max, which is {0} bytes")]
    Element(usize),
}

pub(super) struct Fit {
    pub(super) value_bytes_max: usize,
    databases: u64,
    caches: Vec<u64>,
    is_sharded: bool,
}

impl Fit {
    /// Asks the cluster for its limits. If the user may not read a setting, a default is assumed, and the cluster's
    /// refusals will show the real limit.
    pub(super) fn of(cluster: &mut Client) -> Self {
        let limit = cluster.setting("proto-max-bulk-len");
        Self {
            value_bytes_max: limit.unwrap_or_else(|_| Config::new(Vec::new()).value_bytes_max),
            is_sharded: cluster.slots().is_sharded(),
            caches: cluster.caches(),
            databases: cluster.setting("databases").unwrap_or(Database::CLIENTS_MAX.into()),
        }
    }

    pub(super) fn check_name(&self, database: u64, key: &[u8]) -> Result<(), FitError> {
        if self.caches.contains(&database) {
            return Err(FitError::Cache(database));
        }
        if database > 0 && self.is_sharded {
            return Err(FitError::Sharded);
        }
        if database >= self.databases {
            return Err(FitError::Database(self.databases));
        }
        if key.len() > KEY_BYTES_MAX { Err(FitError::Name) } else { Ok(()) }
    }

    /// Checks that a record's database, name and value are within the limits. This is done before sending, because the
    /// frontend would close the connection at a word that is too long.
    pub(super) fn check(&self, record: &Record, now: UnixMillis) -> Result<(), FitError> {
        self.check_name(record.database, &record.key)?;
        let max = self.value_bytes_max;
        let is_too_long = |word: Arg<&[u8]>| matches!(word, Arg::Simple(bytes) if bytes.len() > max);
        match &record.value {
            value if value.stored_len() <= max => Ok(()),
            Value::String(_) | Value::Rope(_) => Err(FitError::String(max)),
            Value::Json(json) if json.text_len() > max => Err(FitError::String(max)),
            _ if commands::in_pieces(&record.value, &record.key, now)
                .any(|command| command.args_iter().any(is_too_long)) =>
            {
                Err(FitError::Element(max))
            }
            _ => Ok(()),
        }
    }
}
