//! Wall-clock time as data. Used for expiry only: never to order versions.

/// Milliseconds since the Unix epoch. Always fits a PostgreSQL `bigint`.
#[derive(
    Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default, serde::Serialize, serde::Deserialize,
)]
pub struct UnixMillis(pub i64);

impl UnixMillis {
    /// The machine's clock. Shells call this; rules take the result as an argument.
    pub fn now() -> Self {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        Self(since.map_or(0, |d| i64::try_from(d.as_millis()).unwrap_or(i64::MAX)))
    }

    /// Whether a key with this expiry time has expired. As in Redis, it lives through that
    /// millisecond.
    pub fn is_over(self, now: Self) -> bool {
        self < now
    }

    /// The latest expiry time that is over at `now`, for range queries.
    pub fn latest_over(now: Self) -> Self {
        Self(now.0.saturating_sub(1))
    }

    /// Whether this time is now or in the past. Setting such an expiry deletes the key at once, as
    /// in Redis, although [`Self::is_over`] would give it the rest of the millisecond.
    pub fn has_come(self, now: Self) -> bool {
        self <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_is_over_from_the_next_millisecond_on() {
        let now = UnixMillis(10);
        for (end, over, come) in [(9, true, true), (10, false, true), (11, false, false)] {
            let end = UnixMillis(end);
            assert_eq!((end.is_over(now), end.has_come(now)), (over, come), "{end:?}");
            assert_eq!(end <= UnixMillis::latest_over(now), over, "{end:?}");
        }
    }
}
