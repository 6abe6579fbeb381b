//! The cursors of SCAN as numbers. They are below 10^14, because Lua prints only 14 digits.
//!
//! ```text
//!  45      36 35                 16 15    12 11     4 3       0
//! ┌──────────┬─────────────────────┬────────┬────────┬─────────┐
//! │partition │ 20 bits of the hash │ number │ MARK   │ number  │
//! └──────────┴─────────────────────┴────────┴────────┴─────────┘
//! ```

use tercet_commands::CommandError;
use tercet_common::{KeyHash, ListedKey, PARTITIONS, PartitionId};
use tercet_coordinator::RowId;
use tercet_coordinator::read_ahead::{NUMBER_BITS, ScanNumber};

const PREFIX_BITS: u32 = 20;
/// The number of trailing bits of a key hash that a cursor does not hold.
pub(super) const TAIL_BITS: u32 = 128 - PREFIX_BITS;

/// The bits that are set in every cursor but 0. They mean nothing, but the layout must stay, since a client may bring a
/// cursor from before an upgrade.
const MARK: u64 = 0xff0;
const BITS_BELOW_MARK: u32 = 4;
const MASK_BELOW_MARK: u64 = (1 << BITS_BELOW_MARK) - 1;
/// The number of bits below the hash: the mark, and the part of the number below it.
const BITS_BELOW_HASH: u32 = 12;

/// A position between two keys in the order of listings: a partition and the first bits of a key hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ScanPoint(u64);

impl ScanPoint {
    pub(super) const START: Self = Self(0);

    /// The place before all keys that share the position's partition and prefix.
    pub(super) fn before(position: RowId) -> Self {
        let prefix = u128::from_be_bytes(position.hash.0) >> TAIL_BITS;
        // Only the prefix is left, so the cast loses nothing.
        Self(u64::from(position.partition.get()) << PREFIX_BITS | prefix as u64)
    }

    pub(super) fn of(key: &ListedKey) -> Self {
        Self::before(RowId { partition: key.place.0, hash: key.place.1 })
    }

    /// Returns the first row id at this place, or `None` if the place is past the last partition,
    /// as for cursors that were never given out.
    pub(super) fn position(self) -> Option<RowId> {
        let partition = u16::try_from(self.0 >> PREFIX_BITS).ok().filter(|id| *id < PARTITIONS)?;
        let prefix = self.0 & ((1 << PREFIX_BITS) - 1);
        let hash = KeyHash((u128::from(prefix) << TAIL_BITS).to_be_bytes());
        Some(RowId { partition: PartitionId::new(partition)?, hash })
    }
}

/// The state of a scan that its client keeps between two calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cursor {
    pub(super) place: ScanPoint,
    /// The number under which keys may have been read ahead for this scan, or 0 if it has none yet.
    pub(super) number: ScanNumber,
}

impl Cursor {
    /// The cursor 0, which starts a scan when a client sends it, and ends the scan when it is returned.
    pub(super) const ZERO: Self = Self { place: ScanPoint::START, number: 0 };

    pub(super) fn parse(text: &[u8]) -> Result<Self, CommandError> {
        let bits = std::str::from_utf8(text).ok().and_then(|text| text.parse::<u64>().ok());
        let bits = bits.ok_or(CommandError::text("ERR invalid cursor"))?;
        let fields = bits >> BITS_BELOW_HASH << BITS_BELOW_MARK | bits & MASK_BELOW_MARK;
        Ok(Self {
            place: ScanPoint(fields >> NUMBER_BITS),
            number: (fields % (1 << NUMBER_BITS)) as ScanNumber,
        })
    }

    pub(super) fn as_number(self) -> u64 {
        if self == Self::ZERO {
            return 0;
        }
        let fields = self.place.0 << NUMBER_BITS | u64::from(self.number);
        fields >> BITS_BELOW_MARK << BITS_BELOW_HASH | MARK | fields & MASK_BELOW_MARK
    }
}

/// Returns the partition in which a SCAN cursor continues, or `None` if the cursor is malformed or
/// past the last partition.
pub fn partition_of(cursor: &[u8]) -> Option<PartitionId> {
    Some(Cursor::parse(cursor).ok()?.place.position()?.partition)
}

/// The cursor before the first key of a partition.
pub fn cursor_at(id: PartitionId) -> u64 {
    Cursor { place: ScanPoint::before(RowId::start_of(id)), number: 0 }.as_number()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(number: u64) -> Cursor {
        Cursor::parse(number.to_string().as_bytes()).unwrap()
    }

    /// The start, the middle and the end of each partition.
    fn positions() -> impl Iterator<Item = RowId> {
        let partitions = (0..PARTITIONS).filter_map(PartitionId::new);
        partitions
            .flat_map(|partition| [0, 0x5a, 0xff].map(|byte| RowId { partition, hash: KeyHash([byte; 16]) }))
    }

    #[test]
    fn cursors_have_at_most_14_digits_and_lead_back() {
        for position in positions() {
            let place = ScanPoint::before(position);
            assert_eq!(place.position().map(ScanPoint::before), Some(place));
            for number in [0, 1, 16, (1 << NUMBER_BITS) - 1] {
                let cursor = Cursor { place, number };
                assert!(cursor.as_number() < 10_u64.pow(14));
                assert_eq!(parse(cursor.as_number()), cursor);
            }
            let first = cursor_at(position.partition).to_string();
            assert_eq!(partition_of(first.as_bytes()), Some(position.partition));
        }
        assert_eq!(parse(u64::MAX).place.position(), None);
    }
}
