//! Converts a worker's replies to scans and counts from and to the wire.

use tercet_common::damage::Holes;
use tercet_common::{Database, KeyCount, KeyCounts, ListedKey, PartitionId, Row, RowId};

use crate::convert::{WireError, database_from_wire, partition_from_wire};
use crate::listing::keys_from_wire;
use crate::sync::holes_from_wire;
use crate::v1;

/// A worker's reply to a scan.
#[derive(Debug)]
pub struct Scanned {
    /// The rows of the page, unless only its keys were asked for. Their checksums have not been verified.
    pub rows: Vec<Row>,
    /// The keys of the page, if only they were asked for.
    pub keys: Option<Vec<ListedKey>>,
    /// The damaged rows of any database, each as a quarantined value at ballot zero. Only a read can judge them.
    pub damaged: Vec<Row>,
    /// The ranges in which the page may lack keys.
    pub holes: Vec<(PartitionId, Holes)>,
    /// Where the next page begins, or `None` at the end of the range.
    pub next: Option<RowId>,
}

/// Decodes the reply to a scan. `database` is the request's `first_database`, to which listed keys belong.
pub fn scanned_from_wire(reply: v1::ScanReply, database: u32) -> Result<Scanned, WireError> {
    let rows = |rows: Vec<v1::Row>| rows.into_iter().map(Row::try_from).collect::<Result<_, _>>();
    let holes =
        |wire: &v1::ScanHoles| Ok((partition_from_wire(wire.partition)?, holes_from_wire(&wire.ranges)?));
    Ok(Scanned {
        rows: rows(reply.rows)?,
        keys: reply.keys.map(|keys| keys_from_wire(keys, database_from_wire(database)?)).transpose()?,
        damaged: rows(reply.damaged)?,
        holes: reply.holes.iter().map(holes).collect::<Result<_, WireError>>()?,
        next: reply.next.map(RowId::try_from).transpose()?,
    })
}

/// Encodes the reply to a count, in which database 0 has fields of its own.
pub fn counts_to_wire(mut counts: KeyCounts) -> v1::CountReply {
    let KeyCount { live, expiring, bytes } = counts.remove(&Database::ZERO).unwrap_or_default();
    v1::CountReply { live, expiring, bytes, others: database_counts_to_wire(counts) }
}

pub fn counts_from_wire(reply: &v1::CountReply) -> Result<KeyCounts, WireError> {
    let mut counts = database_counts_from_wire(&reply.others)?;
    let v1::CountReply { live, expiring, bytes, .. } = *reply;
    if live > 0 {
        counts.insert(Database::ZERO, KeyCount { live, expiring, bytes });
    }
    Ok(counts)
}

pub fn database_counts_to_wire(counts: KeyCounts) -> Vec<v1::DatabaseCount> {
    let encode = |(database, KeyCount { live, expiring, bytes }): (Database, _)| v1::DatabaseCount {
        database: database.get().into(),
        live,
        expiring,
        bytes,
    };
    counts.into_iter().map(encode).collect()
}

pub fn database_counts_from_wire(counts: &[v1::DatabaseCount]) -> Result<KeyCounts, WireError> {
    let decode = |&v1::DatabaseCount { database, live, expiring, bytes }| {
        Ok((database_from_wire(database)?, KeyCount { live, expiring, bytes }))
    };
    counts.iter().map(decode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_round_trip_with_and_without_database_0() {
        let count = KeyCount { live: 3, expiring: 2, bytes: 500 };
        for databases in [&[][..], &[Database::MAX], &[Database::ZERO, Database::MAX]] {
            let counts = KeyCounts::from_iter(databases.iter().map(|database| (*database, count)));
            assert_eq!(counts_from_wire(&counts_to_wire(counts.clone())).unwrap(), counts);
        }
    }

    #[test]
    fn a_reply_with_any_malformed_part_is_refused() {
        let position = v1::ScanPosition { partition: u32::MAX, ..Default::default() };
        let holes = v1::ScanHoles { partition: u32::MAX, ..Default::default() };
        let keys = v1::ScanKeys { key_lengths: vec![1], ..Default::default() };
        assert!(scanned_from_wire(v1::ScanReply::default(), 0).is_ok());
        for reply in [
            v1::ScanReply { next: Some(position), ..Default::default() },
            v1::ScanReply { holes: vec![holes], ..Default::default() },
            v1::ScanReply { keys: Some(keys), ..Default::default() },
        ] {
            assert!(scanned_from_wire(reply.clone(), 0).is_err(), "{reply:?}");
        }
    }
}
