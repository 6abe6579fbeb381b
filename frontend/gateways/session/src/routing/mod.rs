//! Sends each command of a sharded cluster to its shard, or its client to that shard's frontend.

pub(super) mod following;
mod merge;

use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use futures_util::FutureExt;
use tercet_commands::DatabaseOperation::{Flush, FlushAll};
use tercet_commands::{CommandError, Property};
use tercet_common::key::hash_slot;
use tercet_common::{Database, PartitionId};
use tercet_coordinator::shards::{Destination, Neighbour, ShardGuard, ShardMap, Shards};
use tercet_messaging::channels::Kind;
use tercet_ring::Partitions;
use tercet_runner::{Failure, Pending};
use tercet_table::{CROSSSLOT, Entry, Form, slot_of, slot_of_all};

use super::gateway::Gateway;
use super::roles::split;
use super::state::{Session, commands_of};

pub(super) const NO_FLUSH: &str =
    "ERR with several shards, a flush cannot be part of a transaction or script; send it by itself";
const UNSERVED: &str = "Hash slot not served";
const OUTDATED_FLUSH: &str = "slots have left this frontend since the flush was sent; nothing was flushed";

/// A running command's hold on its shard. A planned move of the shard waits until the guard in it
/// is released.
pub(super) struct ShardHold {
    pub(super) guard: ShardGuard,
    /// The command's hash slot, by which it follows its shard when that moves. It is `None` for a
    /// command that does not follow: a script without keys, or one of an HTTP request.
    slot: Option<u16>,
}

pub(super) enum Route {
    Shard(ShardHold),
    /// The command needs no particular shard, and runs at this frontend.
    Frontend,
    /// The command's shard is moving, so it waits. The client is woken when the map of shards
    /// changes.
    Wait {
        until: Instant,
    },
}

/// The progress of routing one command to its shard, kept with the command while it waits.
#[derive(Default)]
pub(super) struct Search {
    slot: Option<Option<u16>>,
    deadline: Option<Instant>,
    code: Option<Pending>,
}

impl Search {
    /// Loads the scripts and functions that the command needs into memory ([`tercet_scripting::Scripting::fetch`]),
    /// and is ready once they are there.
    pub(super) fn poll_code(
        &mut self,
        cx: &mut Context<'_>,
        gateway: &Gateway,
        session: &Session,
        (entry, words): (&Entry, &[Bytes]),
    ) -> Poll<Result<(), Failure>> {
        if self.code.is_none() {
            self.code = gateway.scripting.fetch(commands_of(session, entry, words));
        }
        if let Some(code) = &mut self.code {
            *code = Pending::Ready(ready!(code.poll_unpin(cx))?);
        }
        Poll::Ready(Ok(()))
    }
}

/// Where a client's commands in flight run.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Spread {
    #[default]
    Nowhere,
    /// All commands in flight run in this one shard, or outside any shard if it is `None`.
    One(Option<Partitions>),
    Several,
}

impl Spread {
    pub(super) fn with(self, hold: Option<&ShardHold>) -> Self {
        let new = Self::One(hold.map(|hold| hold.guard.coordinator().partitions()));
        if self == Self::Nowhere || self == new { new } else { Self::Several }
    }
}

/// The state by which one client's commands are routed to shards.
#[derive(Default)]
pub struct Routing {
    pub(super) spread: Spread,
    /// The guard of the shard in which all of the session's commands run, if it is bound to one.
    /// They run there even while the shard is leaving, because the move waits for this very guard.
    pub(super) within: Option<ShardGuard>,
    /// The earliest time at which the client's unstarted commands can have been sent, or `None` if
    /// they have waited at another frontend.
    pub sent_since: Option<Instant>,
    /// The map of shards under which a command has waited in vain. While that map is current, the
    /// rest of the pipeline does not wait.
    given_up: Weak<ShardMap>,
    /// The map of shards against which the client's shard subscriptions were last checked.
    followed: Weak<ShardMap>,
}

impl Routing {
    pub(super) fn new() -> Self {
        Self { sent_since: Some(Instant::now()), ..Self::default() }
    }

    pub(super) fn route(
        &mut self,
        shards: &Shards,
        session: &mut Session,
        (entry, words): (&Entry, &[Bytes]),
        search: &mut Search,
        now: Instant,
    ) -> Result<Route, CommandError> {
        let is_flush = matches!(entry.database_operation(), Some(Flush | FlushAll));
        if session.multi.is_some() && is_flush {
            return Err(CommandError::text(NO_FLUSH));
        }
        let queue = session.queue_of(entry);
        // These answer without looking at a key.
        if queue.is_some_and(|queue| queue.is_broken || session.watching.has_changed()) {
            return Ok(Route::Frontend);
        }
        let commands = || commands_of(session, entry, words);
        commands().try_for_each(|(entry, _)| check_database(session, entry))?;
        let named = match search.slot {
            Some(known) => known,
            None if queue.is_some() => slot_of_all(commands())?,
            None => slot_of(entry, words)?,
        };
        search.slot = Some(named);
        if let Some(guard) = self.within.clone() {
            return Ok(Route::Shard(ShardHold { guard, slot: None }));
        }
        let watched = queue.map_or_default(|_| session.watching.slots());
        let (slot, map) = (named.or(watched.first().copied()), shards.map());
        let place = slot.map(|slot| (slot, map.find(PartitionId::of_slot(slot))));
        if map.leads_elsewhere() && !matches!(place, Some((_, None))) {
            session.note_command(entry, slot, matches!(place, Some((_, Some(Destination::Here(_))))));
        }
        let commands = || commands_of(session, entry, words);
        let found = match place {
            Some((_, Some(Destination::Here(guard)))) => Some(Some(guard)),
            // A client that followed MOVED would repeat the transaction without its WATCH.
            Some((_, Some(Destination::There(_))))
                if session.multi.is_some() && session.watching.has_moved(&map) =>
            {
                session.watching.assume_changed();
                Some(None)
            }
            Some((slot, Some(Destination::There(other)))) => return Err(redirect(slot, &other)),
            Some((_, None)) => None,
            // Its client takes an OK for all the slots that were here when it asked.
            None if is_flush => match map.enter_for_flush() {
                Some(_) if self.sent_since < map.shrank_at => {
                    return Err(CommandError::ClusterDown(OUTDATED_FLUSH.into()));
                }
                guards => guards.map(|_| None),
            },
            // CLUSTER SLOTS shows a shard on its way as this frontend's, so a client would take it for scanned.
            None if entry.begins_scan(words) => map.is_served().then_some(None),
            // It may use keys that it has not declared.
            None if commands().any(|(entry, _)| Form::of(entry.spec).is_some()) => {
                map.enter_own().map(|guards| guards.into_iter().next())
            }
            // While the shards are closed, the outboxes drain before their subscribers move.
            None if commands().any(|(entry, _)| entry.is(Property::Publishes)) => {
                map.places.iter().any(|(range, _)| map.find(range.first).is_some()).then_some(None)
            }
            None => Some(None),
        };
        let Some(found) = found else { return self.wait(shards, &map, search, now) };
        search.deadline = None;
        let Some(guard) = found else { return Ok(Route::Frontend) };
        if watched.iter().any(|slot| !guard.coordinator().partitions().slots().contains(slot)) {
            return Err(CommandError::text(CROSSSLOT));
        }
        Ok(Route::Shard(ShardHold { guard, slot }))
    }

    fn wait(
        &mut self,
        shards: &Shards,
        map: &Arc<ShardMap>,
        search: &mut Search,
        now: Instant,
    ) -> Result<Route, CommandError> {
        let until = *search.deadline.get_or_insert(now + shards.patience);
        if now < until && self.given_up.as_ptr() != Arc::as_ptr(map) {
            return Ok(Route::Wait { until });
        }
        self.given_up = Arc::downgrade(map);
        Err(CommandError::ClusterDown(UNSERVED.into()))
    }

    /// Returns the client's shard channels that another frontend serves, unless the map of shards is the same as at the
    /// last call.
    pub(super) fn departed_channels(&mut self, gateway: &Gateway, session: &Session) -> Vec<Bytes> {
        let Some(map) = gateway.coordinator.shards().map(|shards| shards.map()) else { return Vec::new() };
        if self.followed.as_ptr() == Arc::as_ptr(&map) {
            return Vec::new();
        }
        self.followed = Arc::downgrade(&map);
        let has_departed = |name: &Bytes| {
            matches!(map.find(PartitionId::of_slot(hash_slot(name))), Some(Destination::There(_)))
        };
        session.client.inbox.subscriptions.names(Kind::Shard).into_iter().filter(has_departed).collect()
    }
}

/// Refuses a command on keys unless the session uses a cache, or database 0, the only durable one in a sharded cluster.
/// The session may have selected another before the cluster was divided.
fn check_database(session: &Session, entry: &Entry) -> Result<(), CommandError> {
    let database = session.database();
    let uses_keys = || entry.is_data() || entry.is_transactional() || entry.is(Property::GuardsTransaction);
    if database == Database::ZERO
        || session.caches.has(database)
        || entry.spec.group == "pubsub"
        || !uses_keys()
    {
        return Ok(());
    }
    Err(CommandError::text(format!(
        "ERR database {database} is selected, but a cluster of several shards has only database 0"
    )))
}

pub(super) fn redirect(
    slot: u16,
    Neighbour { resp_address, shares_address, .. }: &Neighbour,
) -> CommandError {
    match shares_address {
        true => CommandError::ClusterDown(
            format!("{UNSERVED}: two frontends announce {resp_address}; give each its own `resp-advertise`")
                .into(),
        ),
        false => moved(slot, resp_address),
    }
}

/// Builds the MOVED error that redirects a slot to `address`. As in Redis, an IPv6 address has no
/// brackets.
fn moved(slot: u16, address: &str) -> CommandError {
    let (host, port) = split(address);
    CommandError::text(format!("MOVED {slot} {host}:{port}"))
}
