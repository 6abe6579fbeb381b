//! KEYS, SCAN, DBSIZE, RANDOMKEY, flushes and SWAPDB inside a transaction.
//!
//! The workers list what is committed, so their answer is corrected by the keys that the
//! transaction has created and deleted. Keys that it has not locked may come and go meanwhile.

use bytes::Bytes;
use tercet_commands::DatabaseOperation::{self, Count, Flush, FlushAll, List, Page, Sample, Swap};
use tercet_commands::generic::bless::NO_EVICT;
use tercet_commands::glob::glob_match;
use tercet_commands::{Args, Call, CommandError, KeyUse, Reply};
use tercet_common::{Database, Databases, Key, UnixMillis};
use tercet_coordinator::Coordinator;
use tercet_core::transactions::names;
use tercet_messaging::inbox::Viewer;
use tercet_runner::KEYS_MAX;
use tercet_runner::program::{Halt, Scope};
use tercet_table::Run;

use super::generic::{flush, swapdb};
use crate::gateway::Gateway;
use crate::routing::NO_FLUSH;

/// A database as a running transaction sees it.
#[derive(Clone, Copy)]
pub(super) struct Keyspace<'a> {
    pub(super) viewer: &'a Viewer,
    pub(super) gateway: &'a Gateway,
    /// The coordinator that lists the keys. With several shards, listings show only the keys that
    /// the transaction can reach.
    pub(super) coordinator: &'a Coordinator,
    pub(super) scope: &'a Scope,
    pub(super) database: Database,
}

impl Keyspace<'_> {
    /// Runs the command called `name`, whose row has this `operation`, with the words that follow its name.
    pub(super) fn call(
        self,
        operation: DatabaseOperation,
        name: &'static str,
        words: Vec<Bytes>,
    ) -> Result<Reply, Halt> {
        let mut args = Args::new(name, self.database, words, UnixMillis::now)
            .within(tercet_runner::limits(self.coordinator));
        let parsed = match operation {
            Flush | FlushAll if args.limits().is_sharded => Err(CommandError::fatal(NO_FLUSH)),
            Flush => flush::parse(args).map(|()| self.flush(self.database.into())),
            FlushAll => flush::parse(args).map(|()| self.flush(Databases::CLIENTS)),
            Swap => swapdb::parse(self.coordinator, args).map(|pair| self.swap(pair)),
            List | Page | Count | Sample => Ok(self.list(operation, name, &args.rest())),
        };
        parsed.unwrap_or_else(|error| Ok(error.into_reply()?))
    }

    fn list(self, operation: DatabaseOperation, name: &'static str, args: &[Bytes]) -> Result<Reply, Halt> {
        let mut reply = self.run(name, args.to_vec())?;
        match (operation, &mut reply) {
            (Count, Reply::Integer(count)) => *count = (*count + self.growth()).max(0),
            (List, Reply::Array(keys)) => {
                keys.retain(|key| !self.is_changed(key));
                keys.extend(self.written(args.first(), None));
            }
            (Page, Reply::Array(page)) => {
                if let ([_, Reply::Array(keys)], [cursor, options @ ..]) = (&mut page[..], args) {
                    self.correct_page(keys, cursor == "0", options);
                    // BLESS SCAN has this flag where SCAN has its options.
                    if options.first().is_some_and(|flag| flag.eq_ignore_ascii_case(NO_EVICT.as_bytes())) {
                        let is_blessed = |name: &Reply| {
                            self.key(name).is_some_and(|key| self.scope.draft().is_left_blessed(&key))
                        };
                        keys.retain(|name| !self.is_changed(name) || is_blessed(name));
                    }
                }
            }
            (Sample, key) if *key == Reply::Null || self.is_changed(key) => {
                let mut all = self.all()?;
                let any = (!all.is_empty()).then(|| all.swap_remove(rand::random_range(0..all.len())));
                *key = Reply::bulk_or_null(any);
            }
            _ => {}
        }
        Ok(reply)
    }

    fn flush(self, databases: Databases) -> Result<Reply, Halt> {
        let left = self
            .scope
            .draft()
            .change_databases(&[databases], async |held| held.flush(databases, KEYS_MAX).await);
        let too_many =
            || CommandError::fatal("ERR too many keys to flush in a transaction; send the flush by itself");
        let mut keys = left.ok_or(Halt::NeedsThread)??.ok_or_else(too_many)?;
        // The indexes go too, even if this transaction has only just created the first one.
        let catalog = names::indexes();
        if databases.has(Database::ZERO)
            && self.scope.draft().is_changed(&catalog)
            && !keys.contains(&catalog)
        {
            keys.push(catalog);
        }
        // Unlike DEL, this causes no keyspace events.
        let mut delete = Call::new(keys.into_iter().map(KeyUse::overwrite), |view| {
            view.places().for_each(|at| view.delete(at));
            Ok(Reply::OK)
        });
        self.scope.call(&mut delete)
    }

    fn swap(self, (one, other): (Database, Database)) -> Result<Reply, Halt> {
        let swapped = self
            .scope
            .draft()
            .change_databases(&[one.into(), other.into()], async |held| held.swap(&[(one, other)]).await);
        swapped.ok_or(Halt::NeedsThread)??;
        Ok(Reply::OK)
    }

    /// Corrects a page of SCAN for the transaction's own changes. The keys that it has written are put on the
    /// first page. A later page may repeat them, which SCAN is allowed to do.
    fn correct_page(self, keys: &mut Vec<Reply>, is_first: bool, options: &[Bytes]) {
        if !is_first {
            return keys
                .retain(|name| !self.key(name).is_some_and(|key| self.scope.draft().is_deleted(&key)));
        }
        let option = |name: &[u8]| {
            options
                .as_chunks()
                .0
                .iter()
                .rfind(|[option, _]| option.eq_ignore_ascii_case(name))
                .map(|[_, value]| value)
        };
        keys.retain(|key| !self.is_changed(key));
        keys.extend(self.written(option(b"match"), option(b"type")));
    }

    fn all(self) -> Result<Vec<Bytes>, Halt> {
        let Reply::Array(keys) = self.list(List, "keys", &["*".into()])? else { return Ok(Vec::new()) };
        Ok(keys.iter().filter_map(|name| self.key(name)).map(|key| key.bytes()).collect())
    }

    fn run(self, name: &'static str, args: Vec<Bytes>) -> Result<Reply, Halt> {
        let args = Args::new(name, self.scope.draft().outside_number(self.database), args, UnixMillis::now);
        let handler = self.gateway.table.find(name.as_bytes()).and_then(|entry| entry.spec.run);
        Ok(self.scope.wait(async {
            let started = match handler {
                Some(Run::Data(start)) => start(self.coordinator, args),
                Some(Run::Listing(start)) => start(self.coordinator, self.viewer.clone(), args),
                _ => Err(CommandError::fatal(format!("ERR '{name}' cannot run in a transaction"))),
            };
            match started {
                Ok(pending) => pending.await,
                Err(error) => Ok(error.into_reply()?),
            }
        })??)
    }

    fn key(self, name: &Reply) -> Option<Key> {
        let Reply::Bulk(name) = name else { return None };
        Key::new(self.database, name.clone()).ok()
    }

    fn is_changed(self, name: &Reply) -> bool {
        self.key(name).is_some_and(|key| self.scope.draft().is_changed(&key))
    }

    /// Returns the net number of keys that the transaction has added to this database: those
    /// created minus those deleted.
    fn growth(self) -> i64 {
        let draft = self.scope.draft();
        let here = draft.changed().filter(|(key, _)| key.database() == self.database);
        here.map(|(key, now)| i64::from(now.is_some()) - i64::from(draft.row(key).is_some())).sum()
    }

    /// The keys that the transaction has written and not deleted again, as far as its user may read them.
    fn written(self, pattern: Option<&Bytes>, type_name: Option<&Bytes>) -> Vec<Reply> {
        let draft = self.scope.draft();
        let live = draft.changed().filter_map(|(key, data_type)| Some((key, data_type?)));
        live.filter(|(key, _)| key.database() == self.database && self.viewer.sees(key.as_bytes()))
            .filter(|(key, _)| pattern.is_none_or(|pattern| glob_match(pattern, key.as_bytes(), false)))
            .filter(|(_, data_type)| {
                type_name.is_none_or(|name| name.eq_ignore_ascii_case(data_type.name().as_bytes()))
            })
            .map(|(key, _)| Reply::Bulk(key.bytes()))
            .collect()
    }
}
