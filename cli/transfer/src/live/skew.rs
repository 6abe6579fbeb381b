//! Translates expiry times from a source's clock to the cluster's. Pure.
//!
//! A source whose clock is two days behind gives a new key with a day to live an expiry of yesterday. The key is alive
//! there, so it must be alive in the cluster, and for as long as at the source.

use std::ops::RangeInclusive;

use tercet_common::value::{Field, Hash};
use tercet_common::{UnixMillis, Value};

use crate::Record;
use crate::client::Reading;

/// The largest difference between two clocks, in milliseconds, at which expiry times are still copied exactly.
const TOLERANCE_MILLIS: i64 = 1_000;

/// How many milliseconds the cluster's clock is ahead of a source's. The default is for clocks that agree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Skew(pub(super) i64);

impl Skew {
    /// Returns the skew after new readings of both clocks. It is zero if the readings allow for that, and otherwise
    /// stays as it is while they allow for that, so slow answers change nothing. A new skew is the highest that they
    /// allow, so that no key expires early.
    pub(super) fn updated(self, source: &Reading, cluster: &Reading) -> Self {
        let tolerated = Self::range(source, cluster, TOLERANCE_MILLIS);
        let kept = [Self::default(), self].into_iter().find(|skew| tolerated.contains(&skew.0));
        kept.unwrap_or(Self(*Self::range(source, cluster, 0).end()))
    }

    /// Whether two clocks agree within half the tolerance, so that an import shortly before cannot have found a skew
    /// either.
    pub(super) fn is_surely_absent(source: &Reading, cluster: &Reading) -> bool {
        Self::range(source, cluster, TOLERANCE_MILLIS / 2).contains(&0)
    }

    /// The skews that two readings allow for, with a margin on both sides.
    fn range(source: &Reading, cluster: &Reading, margin: i64) -> RangeInclusive<i64> {
        let at = source.answered;
        let least = cluster.earliest_at(at).0.saturating_sub(source.latest_at(at).0);
        let most = cluster.latest_at(at).0.saturating_sub(source.earliest_at(at).0);
        least.saturating_sub(margin)..=most.saturating_add(margin)
    }

    /// Converts a time on the source's clock to the cluster's. The result is at least 1, because RESTORE takes 0 for no
    /// expiry.
    pub(super) fn translate(self, at: UnixMillis) -> UnixMillis {
        UnixMillis(at.0.saturating_add(self.0).max(1))
    }

    /// Translates the expiry of the key, and those of its elements.
    pub(super) fn translate_record(self, record: &mut Record) {
        if self == Self::default() {
            return;
        }
        record.expires_at = record.expires_at.map(|at| self.translate(at));
        if let Value::Hash(hash) = &mut record.value
            && hash.next_expiry().is_some()
        {
            // No field has expired at this time.
            let (mut translated, dawn) = (Hash::default(), UnixMillis(0));
            for (name, Field { value, expires_at }) in hash.iter(dawn) {
                translated.insert(
                    name,
                    Field { value, expires_at: expires_at.map(|at| self.translate(at)) },
                    dawn,
                );
            }
            *hash = translated;
        }
        if let Value::Set(set) = &mut record.value
            && set.has_expiries()
        {
            for (member, expires_at) in set.clone().with_expiries() {
                set.insert_until(member, expires_at.map(|at| self.translate(at)));
            }
        }
    }
}

/// Whether the key or one of its elements expires.
pub(super) fn has_expiry(record: &Record) -> bool {
    record.expires_at.is_some() || record.value.next_expiry().is_some()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn a_skew_changes_only_when_the_readings_rule_it_out() {
        let start = Instant::now();
        let reading = |time, asked, answered| Reading {
            time: UnixMillis(time),
            asked: start + Duration::from_millis(asked),
            answered: start + Duration::from_millis(answered),
        };
        let cluster = reading(100_000, 0, 10);
        let after = |known, source| Skew(known).updated(&source, &cluster).0;
        assert_eq!(after(0, reading(99_500, 10, 20)), 0, "half a second is tolerated");
        assert_eq!(after(0, reading(100_020, 10, 9_000)), 0, "a slow answer is no skew");
        assert_eq!(after(0, reading(40_000, 10, 20)), 60_020);
        assert_eq!(after(0, reading(160_000, 10, 20)), -59_980);
        assert_eq!(after(60_020, reading(40_300, 10, 20)), 60_020);
        assert_eq!(after(60_020, reading(100_000, 10, 20)), 0, "the source's clock was put right");
    }

    #[test]
    fn the_expiries_of_fields_are_translated_with_that_of_their_key() {
        let record = |later: i64| {
            let mut hash = Hash::default();
            for (name, at) in [("expiring", Some(1_000)), ("lasting", None)] {
                let field = Field { value: "v".into(), expires_at: at.map(|at| UnixMillis(at + later)) };
                hash.insert(name.into(), field, UnixMillis(0));
            }
            Record {
                database: 0,
                key: "k".into(),
                value: Value::Hash(hash),
                expires_at: Some(UnixMillis(2_000 + later)),
                is_blessed: false,
            }
        };
        let (mut found, expected) = (record(0), record(60_000));
        Skew(60_000).translate_record(&mut found);
        assert_eq!((found.expires_at, found.value.encode()), (expected.expires_at, expected.value.encode()));
    }
}
