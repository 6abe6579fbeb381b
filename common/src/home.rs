//! The facts about a worker's database by which a copy or a restore of it is noticed. See
//! `docs/protocol/copies.md`.

use serde::{Deserialize, Serialize};

/// The *home* of a database: where it lives, as PostgreSQL numbers it. A dump or a template that is loaded elsewhere has
/// another home. A standby, a snapshot or any other physical clone has the same one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Home {
    /// The server's system identifier, or `None` if the server keeps that from its users.
    pub system: Option<u64>,
    /// The OID of the database.
    pub database: u32,
    /// The OID of the schema's oldest table.
    pub table: u32,
    /// The id of the transaction that has written that table's first row.
    pub first_transaction: u32,
    pub major_version: u32,
    /// Whether `tercet serve` has last run on this data in a database with another OID. That is all that the data of
    /// release 0.8.0 tells of its former home.
    #[serde(skip)]
    pub is_known_copy: bool,
}

impl Home {
    /// Whether a database that had the home `earlier` still has it.
    ///
    /// A restore in place makes new tables in the same database. `pg_upgrade` moves the same tables into a new system
    /// of a later version.
    pub fn continues(&self, earlier: &Self) -> bool {
        let has_same_tables =
            (self.table, self.first_transaction) == (earlier.table, earlier.first_transaction);
        let is_same_server = match self.system.zip(earlier.system) {
            Some((now, then)) if now == then => true,
            Some(_) => has_same_tables && self.major_version > earlier.major_version,
            None => has_same_tables,
        };
        is_same_server && self.database == earlier.database
    }
}

/// One start of a worker on its database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct Boot {
    /// The boot generation. It grows by random steps, so a restored database does not repeat one.
    pub generation: u64,
    /// The last seq that the journal had at this start. The previous boot's later commits, if any, are lost.
    pub opened_seq: u64,
}

impl From<(u64, u64)> for Boot {
    fn from((generation, opened_seq): (u64, u64)) -> Self {
        Self { generation, opened_seq }
    }
}

impl From<Boot> for (u64, u64) {
    fn from(boot: Boot) -> Self {
        (boot.generation, boot.opened_seq)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_keeps_its_home_unless_its_rows_are_loaded_into_another() {
        let home = Home {
            system: Some(1),
            database: 2,
            table: 3,
            first_transaction: 4,
            major_version: 15,
            is_known_copy: false,
        };
        let reloaded = Home { table: 30, first_transaction: 40, ..home };
        // Each case has the outcome with the system identifier, and that without it.
        for (event, later, expected) in [
            ("a restart or a failover", home, [true, true]),
            ("pg_upgrade", Home { system: Some(10), major_version: 18, ..home }, [true, true]),
            ("a restore in place", reloaded, [true, false]),
            ("a template", Home { database: 20, ..home }, [false, false]),
            ("a dump in the same server", Home { database: 20, ..reloaded }, [false, false]),
            (
                "a dump with the same OIDs",
                Home { system: Some(10), first_transaction: 40, ..home },
                [false, false],
            ),
            (
                "a dump in a later version",
                Home { system: Some(10), major_version: 18, ..reloaded },
                [false, false],
            ),
            ("a twin of a restored dump", Home { system: Some(10), ..home }, [false, true]),
        ] {
            let outcomes = [later, Home { system: None, ..later }].map(|later| later.continues(&home));
            assert_eq!(outcomes, expected, "{event}");
        }
    }
}
