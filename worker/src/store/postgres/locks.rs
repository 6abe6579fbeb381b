//! The keys of a store's advisory locks. These locks belong to the whole database, so each schema has its own keys.

use super::server::hash;
use crate::config::SchemaName;

pub(super) struct LockKeys {
    /// The lock that a worker holds while it runs.
    pub(super) worker: i64,
    /// The lock that all pooled connections share. It marks them as a worker's, which neither a role nor a name can do,
    /// since applications may share the role and poolers may replace the name.
    pub(super) pool: i64,
}

impl LockKeys {
    /// The keys of the default schema: "tercet" and "tercets" in ASCII.
    pub(super) const DEFAULT: Self = Self { worker: 0x7465_7263_6574, pool: 0x74_6572_6365_7473 };

    /// Every release must compute the same keys. They are positive, and above those of the default schema.
    pub(super) fn of(schema: &SchemaName) -> Self {
        if schema.is_default() {
            return Self::DEFAULT;
        }
        let key =
            |purpose: &str| ((hash(&format!("tercet {purpose} {schema}")) >> 2) | (1 << 62)).cast_signed();
        Self { worker: key("worker"), pool: key("pool") }
    }

    /// Returns the worker's key as the function `take_back_records` spells it.
    pub(super) fn worker_literal(&self) -> String {
        format!("x'{:x}'", self.worker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_never_change() {
        let keys = |name: &str| {
            let keys = LockKeys::of(&name.parse().unwrap());
            format!("{} {:x}", keys.worker_literal(), keys.pool)
        };
        assert_eq!(keys("tercet"), "x'746572636574' 74657263657473");
        assert_eq!(keys("jobs"), "x'4e690da3b9384897' 560ffdf8764b6c08");
    }
}
