//! Tells caches from durable databases, and reports the keys that a cache removes by itself.

use std::fmt;
use std::sync::Arc;

use tercet_commands::Event;
use tercet_common::{Database, Key};
use tercet_maxmemory::eviction::EvictionPolicy;
use tercet_maxmemory::usage::UsageTable;

use crate::Hub;

/// The databases that are caches, by the numbers that clients use. Cheap to clone.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct CacheDatabases(Option<Arc<[Database]>>);

impl CacheDatabases {
    pub const NONE: Self = Self(None);

    pub fn new(databases: &[Database]) -> Self {
        let mut sorted = databases.to_vec();
        sorted.sort_unstable();
        Self((!sorted.is_empty()).then(|| sorted.into()))
    }

    /// Whether the keys of this database live only in memory. If there is any cache, those of
    /// [`Database::CACHE_RECORDS`] do too.
    #[inline]
    pub fn has(&self, database: Database) -> bool {
        let is_among = |sorted: &[Database]| {
            sorted.binary_search(&database).is_ok() || database == Database::CACHE_RECORDS
        };
        self.0.as_deref().is_some_and(is_among)
    }

    /// Returns the clients' databases that are caches, in ascending order.
    pub fn as_slice(&self) -> &[Database] {
        self.0.as_deref().unwrap_or_default()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

/// Shows the numbers as the setting `cache-databases` takes them.
impl fmt::Display for CacheDatabases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.as_slice().iter().map(Database::to_string)).join(","))
    }
}

/// The part of a hub that exists only if there are caches.
pub(crate) struct Caches {
    databases: CacheDatabases,
    /// The use of the caches' keys, for OBJECT. In the common table they would push out the use of durable keys, by
    /// which those are evicted.
    usage: UsageTable,
}

impl Hub {
    /// Names the databases that are caches. Only the first call that names any counts, and it must come before the hub
    /// is used.
    pub fn declare_caches(&self, databases: &CacheDatabases, policy: EvictionPolicy) {
        if databases.is_empty() {
            return;
        }
        self.shared.caches.get_or_init(|| {
            let (usage, mut settings) = (UsageTable::default(), self.size_limit().settings());
            settings.policy = policy;
            usage.follow(&settings);
            Caches { databases: databases.clone(), usage }
        });
    }

    #[inline]
    pub fn cache_databases(&self) -> &CacheDatabases {
        static NONE: CacheDatabases = CacheDatabases::NONE;
        self.shared.caches.get().map_or(&NONE, |caches| &caches.databases)
    }

    /// Whether the database that clients know by this number is a cache.
    #[inline]
    pub fn is_cache(&self, database: Database) -> bool {
        self.cache_databases().has(database)
    }

    /// Returns the table that records the use of this key.
    pub(crate) fn usage_table_of(&self, key: &Key) -> &UsageTable {
        let caches = self.shared.caches.get().filter(|caches| caches.databases.has(key.database()));
        caches.map_or(&self.shared.usage, |caches| &caches.usage)
    }

    /// Tells client-side caches and subscribers that a key of a cache has expired or was evicted, as `event` says.
    /// Followers never had the key.
    pub fn vanished(&self, key: &Key, event: Event) {
        if !key.database().is_hidden() {
            self.tracking().invalidate(std::slice::from_ref(key), None);
            self.notify(key, event);
        }
    }
}
