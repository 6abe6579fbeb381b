//! A checksum over a range of a partition. It is computed from digests, so stores need not
//! implement it.

use tercet_common::KeyHash;
use tercet_common::sync::{SUMMARY_ROWS_MAX, SYNC_ENTRIES_MAX, Summary};

use crate::store::Stretch;

/// The maximum number of digests ("stretches") that are read for one summary. It bounds the work when flushed rows make
/// the digests short.
const STRETCHES_MAX: usize = 4 * SUMMARY_ROWS_MAX / SYNC_ENTRIES_MAX;

/// Folds the stretches that [`Self::wants`] asks for, one after the other, into a [`Summary`].
///
/// The checksum is the first 64 bits (big-endian) of BLAKE3 over each row's hash and ballot, the
/// ballot as its four numbers (epoch, n, incarnation, seq) of eight bytes, big-endian.
pub struct SummaryFold {
    hasher: blake3::Hasher,
    rows: usize,
    tombstones: u64,
    stretches: usize,
    next: Option<KeyHash>,
}

impl SummaryFold {
    /// Starts a summary of the rows whose key hashes are at or after `from`.
    pub fn new(from: KeyHash) -> Self {
        Self { hasher: blake3::Hasher::new(), rows: 0, tombstones: 0, stretches: 0, next: Some(from) }
    }

    /// Returns the first key hash and the row limit of the digest to read next, or `None` if the summary is complete.
    pub fn wants(&self) -> Option<(KeyHash, usize)> {
        let limit = SUMMARY_ROWS_MAX.saturating_sub(self.rows).min(SYNC_ENTRIES_MAX);
        self.next.filter(|_| limit > 0 && self.stretches < STRETCHES_MAX).map(|from| (from, limit))
    }

    pub fn add(&mut self, stretch: &Stretch) {
        for entry in &stretch.entries {
            let ballot = entry.ballot;
            self.hasher.update(&entry.hash.0);
            for number in [ballot.epoch.0, ballot.term.n, ballot.term.incarnation.0, ballot.seq] {
                self.hasher.update(&number.to_be_bytes());
            }
            self.tombstones += u64::from(entry.tombstone);
        }
        self.rows += stretch.entries.len();
        self.stretches += 1;
        self.next = stretch.next;
    }

    /// Returns the summary. The replica adds the partition state.
    pub fn finish(self) -> Summary {
        let mut first = [0; 8];
        first.copy_from_slice(&self.hasher.finalize().as_bytes()[..8]);
        Summary {
            rows: self.rows as u64,
            tombstones: self.tombstones,
            checksum: u64::from_be_bytes(first),
            next: self.next,
            ..Summary::default()
        }
    }
}
