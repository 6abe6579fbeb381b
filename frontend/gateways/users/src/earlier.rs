//! Code that only the stored formats of earlier releases need.

use std::collections::BTreeMap;

use tercet_common::Database;
use tercet_config::Config;
use tercet_coordinator::document::Document;
use tercet_coordinator::{Coordinator, OpError};

use crate::kept::record::{LASTING, Override, Record};

/// Converts the record of protections, which storage formats 13 to 15 have, to the first record of kept settings.
/// `given` has the settings of the frontend that does so.
pub(crate) async fn read_protections(coordinator: &Coordinator, given: &Config) -> Result<Record, OpError> {
    #[derive(serde::Deserialize)]
    struct Protection {
        value: Option<String>,
        /// Present if the cluster has been running without the protection.
        lost_at: Option<i64>,
    }
    let stored =
        Document::read(coordinator, Database::SHARED, "protections").await?.bytes.unwrap_or_default();
    let all: BTreeMap<String, Protection> = serde_json::from_slice(&stored).unwrap_or_default();
    let in_force = all.into_iter().filter(|(_, protection)| protection.lost_at.is_none());
    let settings = in_force.map(|(name, it)| (name, it.value.unwrap_or_else(|| "set".to_owned()))).collect();
    let mut record = Record { settings, ..Record::default() };
    record.needs_password = record.settings.remove("password").is_some();
    for lasting in &LASTING {
        if let Some(value) = record.settings.remove(&format!("CONFIG SET {}", lasting.parameter)) {
            // Those formats record neither defaults nor `clients-max`.
            let own = (!record.settings.contains_key(lasting.setting)).then(|| (lasting.value)(given));
            record.set(lasting, Override { value, over: own.into_iter().collect(), ..Override::default() });
        }
    }
    Ok(record)
}
