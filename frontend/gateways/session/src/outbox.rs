//! Checks and prepares the commands that SQL transactions send through the outbox.
//!
//! Such commands have no client that could be told to try again. So the checks are divided by their consequence: a
//! *refusal* is final, and an *obstacle* makes the commands wait.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use tercet_commands::{CommandError, DatabaseOperation, Flag, KeyFlags, Property};
use tercet_common::Database;
use tercet_coordinator::shards::OwnShard;
use tercet_coordinator::{Coordinator, Loading, OpError};
use tercet_runner::program::Program;
use tercet_runner::{Failure, batch};
use tercet_table::{Entry, Form, slot_of_all};
use tercet_users::log;

use crate::clients::{Peer, Registration};
use crate::command::SessionContext;
use crate::command::transaction::step_on_keys;
use crate::confirmation::confirm;
use crate::freshness::Cached;
use crate::gateway::Gateway;
use crate::multi::Queued;
use crate::routing::NO_FLUSH;
use crate::state::Session;
use crate::{growth, monitor};

/// The address under which CLIENT LIST, MONITOR and the ACL log show the outbox.
const ADDRESS: &str = "outbox";

/// Whether the outbox takes this command: it has an effect that a transaction can hold, and never blocks.
pub fn accepts(entry: &Entry) -> bool {
    let is_in_transaction = entry.is_transactional() || entry.database_operation().is_some();
    let has_effect = entry.may_write() || entry.is(Property::Publishes);
    is_in_transaction && has_effect && !entry.has(Flag::Blocking) && !entry.has(Flag::Admin)
}

/// A command that has passed [`Sender::check`].
#[derive(Clone)]
pub struct Checked {
    pub reach: Reach,
    database: Database,
    entry: &'static Entry,
    words: Vec<Bytes>,
}

/// What a command can change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Durable keys, or nothing.
    Store,
    /// It empties the durable databases and the caches.
    Everything,
    /// Only the keys of caches.
    Cache,
    /// It only deletes keys of a cache.
    CacheDeletion,
}

/// The reason why the outbox's commands have to wait. It quotes no key or value.
#[derive(Debug, derive_more::Display)]
pub struct Obstacle(String);

impl<E: Into<Failure>> From<E> for Obstacle {
    fn from(error: E) -> Self {
        Self(error.into().line().into_owned())
    }
}

/// A session of the user `outbox-user` in one shard, which lasts for one attempt to run some transactions.
pub struct Sender {
    gateway: Arc<Gateway>,
    coordinator: Coordinator,
    session: Session,
    _registration: Registration,
}

impl Sender {
    /// Opens the session, once the users and functions are as current as a client's command in `shard` needs them.
    pub async fn open(gateway: &Arc<Gateway>, shard: &OwnShard) -> Result<Self, Obstacle> {
        if !gateway.users.is_loaded() {
            gateway.users.load().await.map_err(|_| OpError::Loading(Loading::Users))?;
        }
        if gateway.coordinator.shards().is_some() {
            confirm(gateway, Cached::Users, shard.serving_since).await?;
            confirm(gateway, Cached::Functions, shard.serving_since).await?;
        }
        let name = &gateway.config.outbox_user;
        let account = gateway.users.get(name.as_bytes()).filter(|account| account.user().is_enabled());
        let account = account.ok_or_else(|| {
            Obstacle("the user that `outbox-user` names does not exist, or is off".to_owned())
        })?;
        let registration =
            gateway.clients.enter(Peer { remote: ADDRESS.to_owned(), fd: -1, ..Peer::default() });
        let mut session = Session::new(registration.client.clone(), gateway);
        session.act_as(account, true);
        let coordinator = shard.coordinator.clone();
        Ok(Self { gateway: gateway.clone(), coordinator, session, _registration: registration })
    }

    /// Checks a command as MULTI does before it queues one. An error refuses the command's whole transaction.
    pub fn check(&mut self, database: i16, words: Vec<Bytes>) -> Result<Checked, CommandError> {
        let is_sharded = self.coordinator.shards().is_some();
        let database = self.database(database).ok_or(CommandError::text("ERR DB index is out of range"))?;
        if words.is_empty() {
            return Err(CommandError::text("ERR the row holds no valid command"));
        }
        let entry = self.gateway.table.resolve(&words)?;
        if !accepts(entry) {
            return Err(CommandError::text(format!(
                "ERR '{}' cannot be sent through the outbox",
                entry.name
            )));
        }
        let is_flush = matches!(
            entry.database_operation(),
            Some(DatabaseOperation::Flush | DatabaseOperation::FlushAll)
        );
        if is_sharded && is_flush {
            return Err(CommandError::text(NO_FLUSH));
        }
        self.session.select(database);
        let permitted = self.session.permit(&self.gateway, entry, &words, log::Context::Multi);
        permitted.map_err(|denial| denial.error(&self.session.account.name))?;
        Ok(Checked { reach: self.reach(database, entry, &words), database, entry, words })
    }

    /// Returns the commands that empty all caches, as a FLUSHALL that has been checked would.
    pub fn flushes_of_caches(&self) -> impl Iterator<Item = Checked> {
        let words = vec![Bytes::from_static(b"FLUSHDB")];
        let entry = self.gateway.table.resolve(&words).expect("every table has FLUSHDB");
        let flush = move |&database: &Database| Checked {
            reach: Reach::CacheDeletion,
            database,
            entry,
            words: words.clone(),
        };
        self.gateway.config.cache_databases.iter().map(flush)
    }

    fn reach(&self, database: Database, entry: &Entry, words: &[Bytes]) -> Reach {
        let is_cache = |number| self.database(number).is_some_and(|database| self.gateway.is_cache(database));
        let names_cache =
            |word: &Bytes| str::from_utf8(word).is_ok_and(|text| text.parse().is_ok_and(is_cache));
        let keys = entry.spec.keys.0;
        match entry.database_operation() {
            Some(DatabaseOperation::FlushAll) => Reach::Everything,
            Some(DatabaseOperation::Swap) if words[1..].iter().all(names_cache) => Reach::Cache,
            Some(DatabaseOperation::Swap) => Reach::Store,
            _ if !self.gateway.is_cache(database) || entry.is(Property::Publishes) => Reach::Store,
            Some(DatabaseOperation::Flush) => Reach::CacheDeletion,
            _ if !keys.is_empty() && keys.iter().all(|key| key.flags == KeyFlags::REMOVE) => {
                Reach::CacheDeletion
            }
            _ => Reach::Cache,
        }
    }

    /// Returns the database with this number, if it exists. Shards have only database 0 and the caches.
    fn database(&self, number: i16) -> Option<Database> {
        let count = if self.coordinator.shards().is_some() { 1 } else { self.coordinator.databases() };
        let database = Database::new(u16::try_from(number).ok()?)?;
        (database.get() < count || self.gateway.is_cache(database)).then_some(database)
    }

    /// Refuses a transaction that no single shard could run.
    pub fn check_slots(&self, commands: &[Checked]) -> Result<(), CommandError> {
        if self.coordinator.shards().is_some() {
            slot_of_all(commands.iter().map(|command| (command.entry, &command.words[..])))?;
        }
        Ok(())
    }

    /// Fails if no write may start at present. Errors that a script meets then say nothing about the script.
    pub fn check_service(&self) -> Result<(), Obstacle> {
        let (gateway, now) = (&self.gateway, Instant::now());
        let is_leaving =
            gateway.failover.is_leaving() || gateway.is_draining() || gateway.has_leaving_shard();
        if is_leaving || gateway.failover.holds(now) {
            return Err(OpError::MOVING.into());
        }
        if gateway.coordinator.is_read_only() {
            return Err(OpError::ReadOnly.into());
        }
        match gateway.pause.holds(|| true, now) {
            Some(_) => Err(Obstacle("CLIENT PAUSE holds writes back".to_owned())),
            None => Ok(()),
        }
    }

    /// Fails if a command has to wait for room, for eviction or for the search indexes.
    fn check_room(&mut self, Checked { entry, words, .. }: &Checked) -> Result<(), Obstacle> {
        let Self { gateway, session, .. } = self;
        // A script without flags would start, and get the refusal as the reply to its first write.
        if Form::of(entry.spec).is_some()
            && let Some(refusal) = growth::refusal(gateway)
            && (refusal.is_total || gateway.scripting.declared_flags(entry, words).is_none())
        {
            return Err(refusal.error.into());
        }
        let mut hold = session.hold_for_room(gateway, entry, words)?;
        if hold.is_none() && gateway.hub().changes().has_indexes() {
            hold = session.hold_for_indexes(gateway, entry, words, 0)?;
        }
        hold.map_or(Ok(()), |hold| Err(OpError::Busy(gateway.admission.hold(hold)).into()))
    }

    /// Returns the program that runs these commands as one MULTI, and replies with the array of their replies.
    pub async fn prepare(&mut self, commands: Vec<Checked>) -> Result<Program, Obstacle> {
        if self.coordinator.shards().is_some() {
            let code = self.gateway.scripting.fetch(commands.iter().map(|it| (it.entry, &it.words[..])));
            if let Some(code) = code {
                code.await?;
            }
        }
        let mut steps = Vec::with_capacity(commands.len());
        for command in commands {
            self.session.select(command.database);
            if !self.gateway.is_cache(command.database) {
                self.check_room(&command)?;
            }
            let Self { gateway, coordinator, session, .. } = self;
            monitor::show(gateway, session, command.entry, &command.words);
            let queued = Queued { entry: command.entry, words: command.words };
            let step =
                step_on_keys(&mut SessionContext { gateway, session, may_wait: false, coordinator }, queued);
            steps.push(step);
            tokio::task::consume_budget().await;
        }
        Ok(batch::prepare(&self.coordinator, steps).await)
    }
}

#[cfg(test)]
mod tests {
    use tercet_table::Run;

    use super::*;
    use crate::command::table::TABLE;

    /// Any other command would run outside the transaction, and so without its receipt.
    #[test]
    fn only_calls_scripts_flushes_and_swaps_are_accepted() {
        let accepted = || TABLE.entries().iter().filter(|entry| accepts(entry));
        let others = accepted().filter(|entry| !matches!(entry.spec.run, Some(Run::Call(_))));
        let mut names = Vec::from_iter(others.map(|entry| entry.name));
        names.sort_unstable();
        assert_eq!(names.join(" "), "eval evalsha fcall flushall flushdb swapdb");
        for (name, is_accepted) in [("lpush", true), ("publish", true), ("get", false), ("blpop", false)] {
            assert_eq!(accepted().any(|entry| entry.name == name), is_accepted, "{name}");
        }
    }
}
