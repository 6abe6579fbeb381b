//! The outbox in PostgreSQL: the [script] that makes its schema, and the statements with which a frontend reads it.
//!
//! The application owns the schema, and may have any defaults for its sessions. So each request is one transaction that
//! brings its own settings. It prepares no statement, and so also works through a pooler in transaction mode.

mod statements;

use std::sync::{Arc, OnceLock};

use tercet_outbox::{Answer, Connection, Outbox, TRANSACTION_BYTES_MAX, accepted_commands};
use tercet_worker::store::Connector;

use self::statements::{Session, Shared};

/// The `application_name` of the relay's connections.
const APPLICATION: &str = "tercet-outbox";
const COMMANDS_PER_LINE: usize = 6;

/// Returns the SQL that makes the outbox, or brings an existing one up to date.
pub fn script() -> String {
    let arities =
        Vec::from_iter(accepted_commands().iter().map(|(name, arity)| format!("\"{name}\": {arity}")));
    let lines =
        Vec::from_iter(arities.chunks(COMMANDS_PER_LINE).map(|line| format!("        {}", line.join(", "))));
    let insert = |database| include_str!("insert.sql").trim_end().replace("@DB@", database);
    include_str!("schema.sql")
        .replace("@INSERT 0@", &insert("0"))
        .replace("@INSERT db@", &insert("db"))
        .replace("@ARITIES@", &lines.join(",\n"))
        .replace("@BYTES_MAX@", &TRANSACTION_BYTES_MAX.to_string())
}

/// A PostgreSQL database with an outbox.
pub struct PostgresOutbox {
    connector: Connector,
    shared: Arc<Shared>,
}

impl PostgresOutbox {
    /// Describes the database that a worker with these settings would use. It `holds_keys` if this process keeps its keys
    /// there. Nothing connects yet.
    pub fn new(database: &tercet_worker::Config, holds_keys: bool) -> Result<Self, String> {
        Ok(Self {
            connector: Connector::new(database)?,
            shared: Arc::new(Shared::new(holds_keys.then(OnceLock::new))),
        })
    }
}

impl Outbox for PostgresOutbox {
    fn connect(&self) -> Answer<'_, Box<dyn Connection>> {
        Box::pin(async move {
            let (client, driver) = self.connector.connect(APPLICATION).await?;
            let session = Session::new(client, driver, self.shared.clone());
            session.check_server().await?;
            Ok(Box::new(session) as Box<dyn Connection>)
        })
    }

    fn holds_keys(&self) -> bool {
        self.shared.holds_keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Drivers and migration tools take these for placeholders, or for commands of psql.
    #[test]
    fn the_script_is_plain_sql_for_any_migration_tool() {
        let script = script();
        assert!(
            script.contains("\"lpush\": -3")
                && script.contains("\"xgroup\": -2")
                && !script.contains("\"get\"")
        );
        assert!(!script.contains(['%', '?', '@']) && !script.lines().any(|line| line.starts_with('\\')));
    }
}
