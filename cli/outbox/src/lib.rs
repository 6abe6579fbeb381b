//! The outbox in PostgreSQL: the [script] that makes its schema, and the statements with which a frontend reads it.
//!
//! The application owns the schema, and may have any defaults for its sessions. So each request is one transaction that
//! brings its own settings. It prepares no statement, and so also works through a pooler in transaction mode.

mod statements;

use std::sync::Arc;

use tercet_outbox::{Answer, Connection, Outbox, TRANSACTION_BYTES_MAX, accepted_commands};
use tercet_worker::store::Connector;

use self::statements::{Session, Shared};

const COMMANDS_PER_LINE: usize = 6;

/// The values of the placeholders in `insert.sql` for each type of words. Text that cannot be stored as it is takes the way
/// of bytes, which also raises its errors.
const BYTEA: [(&str, &str); 4] = [
    ("@IS_STORABLE@", ""),
    ("@NAME@", "encode(words[1], 'escape')"),
    ("@COLUMN@", "words"),
    ("@OTHERWISE@", "tercet_outbox.refuse(@DB@, words)"),
];
const TEXT: [(&str, &str); 4] = [
    ("@IS_STORABLE@", "tercet_outbox.is_utf8() AND "),
    ("@NAME@", "words[1]"),
    ("@COLUMN@", "texts"),
    ("@OTHERWISE@", "tercet_outbox.send_to(@DB@, VARIADIC tercet_outbox.to_utf8(words))"),
];

/// Returns the SQL that makes the outbox, or brings an existing one up to date.
pub fn script() -> String {
    let commands = accepted_commands().into_iter();
    let lengths = Vec::from_iter(commands.map(|(name, arity)| format!("\"{name}\": {}", lengths(arity))));
    let lines =
        Vec::from_iter(lengths.chunks(COMMANDS_PER_LINE).map(|line| format!("        {}", line.join(", "))));
    let mut script = include_str!("schema.sql").replace("@LENGTHS@", &lines.join(",\n"));
    let insert = include_str!("insert.sql").trim_end();
    for (kind, values) in [("bytea", BYTEA), ("text", TEXT)] {
        let insert = values.iter().fold(insert.to_owned(), |sql, (name, value)| sql.replace(name, value));
        for database in ["0", "db"] {
            script =
                script.replace(&format!("@INSERT {kind} {database}@"), &insert.replace("@DB@", database));
        }
    }
    script.replace("@BYTES_MAX@", &TRANSACTION_BYTES_MAX.to_string())
}

/// Returns the numbers of words that an arity allows, as a set of bits. A negative arity is a least number.
fn lengths(arity: i16) -> i32 {
    i32::from(arity.signum()) << arity.unsigned_abs()
}

/// A PostgreSQL database with an outbox.
pub struct PostgresOutbox(Arc<Shared>);

impl PostgresOutbox {
    /// Describes the database that a worker with these settings would use. It `holds_keys` if this process keeps its keys
    /// there. Nothing connects yet.
    pub fn new(database: &tercet_worker::Config, holds_keys: bool) -> Result<Self, String> {
        let schema_of_keys = holds_keys.then(|| database.schema.as_str().to_owned());
        Ok(Self(Arc::new(Shared::new(Connector::new(database)?, schema_of_keys))))
    }
}

impl Outbox for PostgresOutbox {
    fn connect(&self) -> Answer<'_, Box<dyn Connection>> {
        Box::pin(async move { Ok(Box::new(Session::open(self.0.clone()).await?) as Box<dyn Connection>) })
    }

    fn schema_of_keys(&self) -> Option<&str> {
        self.0.schema_of_keys.as_deref()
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
            script.contains("\"lpush\": -8")
                && script.contains("\"xgroup\": -4")
                && script.contains("\"incr\": 4")
                && !script.contains("\"get\"")
        );
        assert!(!script.contains(['%', '?', '@']) && !script.lines().any(|line| line.starts_with('\\')));
    }
}
