//! The facts about a worker's database by which a copy or a restore of it is noticed. See
//! `docs/protocol/copies.md`.

use serde::{Deserialize, Serialize};

/// The *home* of a database: where it lives, as PostgreSQL numbers it. A dump or a template that is loaded elsewhere has
/// another home. A standby, a snapshot or any other physical clone differs only in its address.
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
    pub address: Address,
    /// Whether `tercet serve` has last run on this data in a database with another OID. That is all that the data of
    /// release 0.8.0 tells of its former home.
    #[serde(skip)]
    pub is_known_copy: bool,
}

/// Where a worker has found its database's server. Each `u64` is a hash.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Address {
    /// The hosts and ports in the worker's URL, which a failover does not change.
    pub url: u64,
    /// The port on which the server itself listens.
    pub port: u32,
    /// The server's own IP address, unless it was reached on loopback or through a Unix socket.
    pub ip: Option<u64>,
    /// The path of the server's data directory, unless the worker's role may not see it.
    pub directory: Option<u64>,
}

impl Home {
    /// Whether the worker has been pointed at another server since the database had the home `earlier`, other than for
    /// `pg_upgrade`. The URL alone cannot tell, since two processes may have different names for one server.
    pub fn is_redirected_from(&self, earlier: &Self) -> bool {
        let (now, then) = (self.address, earlier.address);
        let differ = |one: Option<u64>, other: Option<u64>| one.zip(other).is_some_and(|(a, b)| a != b);
        now.url != then.url
            && (now.port != then.port || differ(now.ip, then.ip) || differ(now.directory, then.directory))
            && self.major_version <= earlier.major_version
    }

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
            ..Home::default()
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

    #[test]
    fn a_worker_is_redirected_only_if_both_its_url_and_the_server_differ() {
        let address = Address { url: 1, port: 2, ip: Some(3), directory: Some(4) };
        let (home, renamed) = (Home { address, ..Home::default() }, Address { url: 10, ..address });
        for (event, address, expected) in [
            ("a failover", Address { url: 1, port: 20, ip: Some(30), directory: Some(40) }, false),
            ("another name", renamed, false),
            ("loopback and another role", Address { ip: None, directory: None, ..renamed }, false),
            ("another port", Address { port: 20, ..renamed }, true),
            ("another machine", Address { ip: Some(30), ..renamed }, true),
            ("another directory", Address { directory: Some(40), ..renamed }, true),
        ] {
            assert_eq!(Home { address, ..home }.is_redirected_from(&home), expected, "{event}");
            assert!(!Home { address, major_version: 18, ..home }.is_redirected_from(&home), "{event}");
        }
    }
}
