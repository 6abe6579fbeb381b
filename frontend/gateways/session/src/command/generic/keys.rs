//! KEYS, RANDOMKEY and DBSIZE, which list, sample and count the keys of a database.

use tercet_commands::glob::{glob_match, literal_prefix};
use tercet_commands::{
    Args, Category, CommandError, DatabaseOperation, Flag, Keys, Property, Reply, ResponsePolicy, Syntax,
    Tips,
};
use tercet_common::{Database, KeyFilter, KeyHash, PartitionId};
use tercet_coordinator::{Accuracy, Coordinator, OpError, RowId};
use tercet_messaging::inbox::Viewer;
use tercet_runner::Pending;

use crate::command::{Handler, Spec};

pub(super) static KEYS: Spec = Spec {
    name: "keys",
    arity: 2,
    syntax: Syntax("pattern"),
    flags: &[Flag::ReadOnly],
    keys: Keys::NONE,
    tips: Tips::AllShards(ResponsePolicy::Concatenate),
    categories: &[Category::Keyspace, Category::Dangerous],
    properties: &[Property::OnDatabase(DatabaseOperation::List)],
    group: "generic",
    summary: "Returns all key names that match a pattern.",
    since: "1.0.0",
    complexity: "O(N) with N being the number of keys in the database.",
    notes: "No snapshot: it reads page by page. More than a million matching keys, or more than 64 MiB of them, are \
            an error; use SCAN.",
    subcommands: &[],
    run: Some(Handler::Listing(keys)),
};

pub(super) static RANDOMKEY: Spec = Spec {
    name: "randomkey",
    arity: 1,
    syntax: Syntax::NONE,
    keys: Keys::NONE,
    tips: Tips::AllShards(ResponsePolicy::Special),
    categories: &[Category::Keyspace],
    properties: &[Property::OnDatabase(DatabaseOperation::Sample)],
    summary: "Returns a random key name from the database.",
    complexity: "O(1)",
    notes: "The first key behind a random place, so not every key is equally likely.",
    run: Some(Handler::Listing(randomkey)),
    ..KEYS
};

pub(super) static DBSIZE: Spec = Spec {
    name: "dbsize",
    arity: 1,
    syntax: Syntax::NONE,
    flags: &[Flag::ReadOnly, Flag::Fast],
    keys: Keys::NONE,
    tips: Tips::AllShards(ResponsePolicy::Sum),
    categories: &[Category::Keyspace],
    properties: &[Property::OnDatabase(DatabaseOperation::Count)],
    group: "server",
    summary: "Returns the number of keys in the database.",
    complexity: "O(N) with N being the number of keys in the database.",
    notes: "Counted partition by partition, not as of one moment.",
    run: Some(Handler::Data(dbsize)),
    ..KEYS
};

pub(crate) const KEYS_MAX: usize = 1_000_000;
pub(crate) const KEYS_BYTES_MAX: usize = 64 * 1024 * 1024;
const PAGE_KEYS: usize = 10_000;

fn keys(coordinator: &Coordinator, viewer: Viewer, mut args: Args) -> Result<Pending, CommandError> {
    let pattern = args.next_bytes()?;
    let prefix = pattern.slice(..literal_prefix(&pattern));
    let filter = KeyFilter { database: args.database(), prefix, data_type: None };
    let coordinator = coordinator.clone();
    Ok(Pending::later(async move {
        let mut found = Found::default();
        let mut from = Some(RowId::start_of(PartitionId::MIN));
        while let Some(at) = from {
            let page = coordinator.keys(at, PAGE_KEYS, filter.clone()).await?;
            for listed in page.keys {
                if glob_match(&pattern, listed.key.as_bytes(), false) && viewer.sees(listed.key.as_bytes()) {
                    found.push(listed.key.bytes(), KEYS_MAX, KEYS_BYTES_MAX)?;
                }
            }
            from = page.next;
        }
        Ok(Reply::Array(found.keys))
    }))
}

#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) keys: Vec<Reply>,
    bytes: usize,
}

impl Found {
    pub(crate) fn push(
        &mut self,
        key: bytes::Bytes,
        keys_max: usize,
        bytes_max: usize,
    ) -> Result<(), CommandError> {
        self.bytes += key.len();
        if self.keys.len() >= keys_max || self.bytes > bytes_max {
            return Err(CommandError::fatal(format!(
                "ERR more than {keys_max} keys or {bytes_max} bytes of keys match; use SCAN"
            )));
        }
        self.keys.push(Reply::Bulk(key));
        Ok(())
    }
}

fn randomkey(coordinator: &Coordinator, viewer: Viewer, args: Args) -> Result<Pending, CommandError> {
    let (coordinator, database) = (coordinator.clone(), args.database());
    Ok(Pending::later(async move {
        let own = coordinator.partitions();
        let partition = PartitionId::new(rand::random_range(own.first.get()..=own.last.get()));
        let hash = KeyHash(rand::random());
        let from = partition.map(|partition| RowId { partition, hash });
        Ok(first_key(&coordinator, &viewer, database, from).await?.map_or(Reply::Null, Reply::Bulk))
    }))
}

/// Returns the first visible key at or after `from` in the order of listings, or the very first key if there is none
/// after it.
async fn first_key(
    coordinator: &Coordinator,
    viewer: &Viewer,
    database: Database,
    from: Option<RowId>,
) -> Result<Option<bytes::Bytes>, OpError> {
    let mut limit = 1;
    for mut from in [from, Some(RowId::start_of(PartitionId::MIN))] {
        while let Some(at) = from {
            let filter = KeyFilter { database, ..KeyFilter::default() };
            let page = coordinator.keys(at, limit, filter).await?;
            if let Some(listed) = page.keys.iter().find(|listed| viewer.sees(listed.key.as_bytes())) {
                return Ok(Some(listed.key.bytes()));
            }
            // A page has no key to show if they are hidden or the transaction log has deleted them, and many such pages may follow.
            (from, limit) = (page.next, PAGE_KEYS.min(limit * 8));
        }
    }
    Ok(None)
}

fn dbsize(coordinator: &Coordinator, args: Args) -> Result<Pending, CommandError> {
    let (coordinator, database) = (coordinator.clone(), args.database());
    Ok(Pending::later(async move {
        if coordinator.is_cache(database) {
            return Ok(Reply::unsigned(coordinator.count_cache(database).await?));
        }
        let count =
            coordinator.count(Accuracy::ExactKeys).await?.get(&database).map_or(0, |count| count.live);
        Ok(Reply::unsigned(count))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::testing::Gateway;

    #[test]
    fn keys_randomkey_and_dbsize_show_the_stored_keys() {
        Gateway::check(
            r#"
            randomkey => nil
            dbsize => :0
            keys * => []
            mset firstname Jack lastname Stuntman age 35 => +OK
            keys a?? => ["age"]
            keys nothing* => []
            keys *[!-~]ge => ["age"]
            dbsize => :3
            del firstname lastname => :2
            keys * => ["age"]
            randomkey => "age"
            pexpire age 100 => :1
            @advance 101
            dbsize => :0
            keys * => []
            randomkey => nil
            keys => -ERR wrong number of arguments for 'keys' command
            dbsize x => -ERR wrong number of arguments for 'dbsize' command
            "#,
        );
    }

    #[test]
    fn each_database_lists_its_own_keys() {
        Gateway::check(
            r#"
            mset a 0 b 0 => +OK
            @select 15
            randomkey => nil
            set c 15 => +OK
            keys * => ["c"]
            scan 0 => ["0", ["c"]]
            dbsize => :1
            randomkey => "c"
            exists a b => :0
            @select 0
            dbsize => :2
            exists c => :0
            "#,
        );
    }

    #[test]
    fn a_random_place_behind_all_keys_wraps_round() {
        let mut gateway = Gateway::new();
        gateway.script("set k v => +OK");
        let last = PartitionId::new(tercet_common::PARTITIONS - 1)
            .map(|partition| RowId { partition, hash: KeyHash([0xff; 16]) });
        let found = futures_util::FutureExt::now_or_never(first_key(
            &gateway.coordinator,
            &Viewer::default(),
            Database::ZERO,
            last,
        ));
        assert_eq!(found.unwrap().unwrap(), Some(bytes::Bytes::from_static(b"k")));
    }

    #[test]
    fn keys_is_bounded() {
        let mut found = Found::default();
        let key = bytes::Bytes::from_static(b"abc");
        assert!(found.push(key.clone(), 2, 100).is_ok());
        assert!(found.push(key.clone(), 2, 100).is_ok());
        assert!(found.push(key.clone(), 2, 100).is_err());
        assert!(Found::default().push(key, 2, 2).is_err());
    }
}
