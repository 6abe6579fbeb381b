//! Stamps, which say in a few bytes that a key has been loaded, and the lists in which they are stored.
//!
//! ```text
//! list = kind ┆ run (4 bytes) ┆ item …
//! kind N: loaded keys              item = name (8 bytes)
//! kind V: loaded keys and versions item = name (8 bytes) ┆ version (8 bytes)
//! kind L: keys that were lost      item = name (8 bytes)
//! ```
//!
//! Numbers are big-endian. A list of lost keys cancels their stamps of that run and of earlier ones.

use std::collections::HashMap;

use tercet_commands::rdb;
use tercet_common::{UnixMillis, Value};
use tercet_formats::Record;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const NAMES: u8 = b'N';
const VERSIONS: u8 = b'V';
const LOST: u8 = b'L';

/// The hash of a key's database and name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct NameHash(u64);

impl NameHash {
    pub(crate) fn of(database: u64, key: &[u8]) -> Self {
        Self(xxh3_64_with_seed(key, database))
    }
}

/// The state of a key: a hash of its value in the high half, and in the low half its expiry in Unix seconds, or 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version(u64);

impl Version {
    pub(crate) const ABSENT: Self = Self(0);

    /// The version of a record. It does not depend on the order in which a server lists a set or a hash.
    pub(crate) fn of(record: &Record, now: UnixMillis) -> Self {
        let content = match &record.value {
            Value::String(bytes) => xxh3_64(bytes),
            Value::Set(set) => {
                let members = set.with_expiries().filter(|(_, at)| at.is_none_or(|at| !at.is_over(now)));
                // The seed 0 gives the hash without a seed, which the stamps of earlier releases have.
                members
                    .map(|(member, at)| xxh3_64_with_seed(&member, at.map_or(0, |at| at.0.cast_unsigned())))
                    .fold(1, u64::wrapping_add)
            }
            Value::Hash(hash) => {
                let fields = hash.iter(now).map(|(name, field)| {
                    let expiry = field.expires_at.map_or(0, |at| at.0.cast_unsigned());
                    xxh3_64_with_seed(&field.value, xxh3_64_with_seed(&name, expiry))
                });
                fields.fold(2, u64::wrapping_add)
            }
            value => xxh3_64(&rdb::dump(value)),
        };
        let content = content ^ u64::from(record.is_blessed);
        let millis = record.expires_at.map_or(0, |at| at.0);
        let content = xxh3_64_with_seed(&content.to_be_bytes(), millis.cast_unsigned()) >> 32;
        Self(content.max(1) << 32 | (millis / 1000).clamp(0, u32::MAX.into()).cast_unsigned())
    }

    /// Whether a key that was left in this version may have come to be in the version `found` without a write.
    pub(crate) fn explains(self, found: Self, now: UnixMillis) -> bool {
        let has_expired = (1..=now.0 / 1000).contains(&i64::from(self.0 as u32));
        self == found || has_expired && found == Self::ABSENT
    }
}

/// Says that a run has written a key. The version is `None` if the source cannot change between runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stamp {
    pub(crate) name: NameHash,
    pub(crate) version: Option<Version>,
}

/// Encodes stamps, of which all or none must have a version.
pub(super) fn encode(run: u32, stamps: &[Stamp]) -> Vec<u8> {
    let kind = if stamps.iter().any(|stamp| stamp.version.is_some()) { VERSIONS } else { NAMES };
    let words = stamps.iter().flat_map(|stamp| [Some(stamp.name.0), stamp.version.map(|it| it.0)]);
    list(kind, run, words.flatten())
}

pub(super) fn encode_lost(run: u32, names: &[NameHash]) -> Vec<u8> {
    list(LOST, run, names.iter().map(|name| name.0))
}

fn list(kind: u8, run: u32, words: impl Iterator<Item = u64>) -> Vec<u8> {
    [kind].into_iter().chain(run.to_be_bytes()).chain(words.flat_map(u64::to_be_bytes)).collect()
}

/// Collects stored lists, in any order.
#[derive(Default)]
pub(super) struct Decoder {
    stamps: Vec<(Stamp, u32)>,
    /// The last run in which each key was lost.
    lost: HashMap<NameHash, u32>,
}

impl Decoder {
    /// Returns `None` if the list is malformed.
    pub(super) fn add(&mut self, list: &[u8]) -> Option<()> {
        let (kind, rest) = list.split_first()?;
        let (run, rest) = rest.split_first_chunk()?;
        let run = u32::from_be_bytes(*run);
        let (words, []) = rest.as_chunks() else { return None };
        let mut words = words.iter().copied().map(u64::from_be_bytes);
        while let Some(name) = words.next().map(NameHash) {
            match *kind {
                NAMES => self.stamps.push((Stamp { name, version: None }, run)),
                VERSIONS => self.stamps.push((Stamp { name, version: Some(Version(words.next()?)) }, run)),
                LOST => _ = self.lost.entry(name).and_modify(|last| *last = run.max(*last)).or_insert(run),
                _ => return None,
            }
        }
        Some(())
    }

    pub(super) fn finish(self) -> Stamps {
        let is_valid = |(stamp, run): &(Stamp, u32)| self.lost.get(&stamp.name).is_none_or(|lost| run > lost);
        let mut stamps = Vec::from_iter(self.stamps.into_iter().filter(is_valid).map(|(stamp, _)| stamp));
        stamps.sort_unstable();
        stamps.dedup();
        Stamps(stamps)
    }
}

/// The stamps of earlier runs, sorted and without repetitions.
#[derive(Default)]
pub(crate) struct Stamps(Vec<Stamp>);

impl Stamps {
    /// Returns a stamp for each version in which the key was written, in no particular order.
    pub(crate) fn of(&self, name: NameHash) -> &[Stamp] {
        let rest = &self.0[self.0.partition_point(|stamp| stamp.name < name)..];
        &rest[..rest.partition_point(|stamp| stamp.name == name)]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_loss_cancels_the_stamps_up_to_its_run_in_any_order() {
        let [a, b, c] = [1, 2, 3].map(|name| Stamp { name: NameHash(name), version: Some(Version(9)) });
        let mut lists = [encode(1, &[a, b, c]), encode_lost(1, &[a.name, b.name]), encode(2, &[b, c])];
        for _ in 0..lists.len() {
            lists.rotate_left(1);
            let mut decoder = Decoder::default();
            lists.iter().for_each(|list| decoder.add(list).unwrap());
            let stamps = decoder.finish();
            assert_eq!([a, b, c].map(|stamp| stamps.of(stamp.name)), [&[][..], &[b], &[c]]);
        }
    }

    #[test]
    fn the_stored_form_is_fixed() {
        let stamp = Stamp { name: NameHash(2), version: None };
        assert_eq!(encode(1, &[stamp]), b"N\0\0\0\x01\0\0\0\0\0\0\0\x02");
        // This is XXH3's published hash of no bytes.
        assert_eq!(NameHash::of(0, b""), NameHash(0x2d06_8005_38d3_94c2));
    }

    #[test]
    fn only_an_expiry_explains_that_a_key_is_gone() {
        let version = |at: Option<i64>| {
            let (value, expires_at) = (Value::String("v".into()), at.map(UnixMillis));
            Version::of(
                &Record { database: 0, key: "k".into(), value, expires_at, is_blessed: false },
                UnixMillis(0),
            )
        };
        for (at, is_explained) in [(None, false), (Some(9_000), false), (Some(4_000), true)] {
            assert_eq!(version(at).explains(Version::ABSENT, UnixMillis(5_000)), is_explained, "{at:?}");
            assert!(!version(at).explains(version(Some(4_001)), UnixMillis(5_000)));
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_decoded_or_refused(kind in "[NVLx]", rest: Vec<u8>) {
            let item_bytes = if kind == "V" { 16 } else { 8 };
            let is_whole = rest.len() == 4 || kind != "x" && rest.len() % item_bytes == 4;
            prop_assert_eq!(Decoder::default().add(&[kind.as_bytes(), &rest].concat()).is_some(), is_whole);
        }
    }
}
