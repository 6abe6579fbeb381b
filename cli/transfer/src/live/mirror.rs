//! Makes keys in the cluster what they are at the source.
//!
//! To copy a large collection after each change would stall the source. So such a key is read once
//! together with the offset of the replication stream, and from there on its edits are passed on.
//! After anything else, such as an error or a command on several keys, it is copied again.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};

use anyhow::{bail, ensure};
use bytes::Bytes;
use tercet_common::{UnixMillis, Value};
use tercet_formats::{Entry, shown};
use tokio_util::sync::CancellationToken;

use super::Options;
use super::changes::{Change, Changes, Edit, Name};
use super::direction::Target;
use super::history::Reset;
use super::source::{Found, Source, WINDOW_KEYS};
use crate::client::Client;
use crate::loader::{Loaded, Loader};
use crate::{key_name, keys_bar};

/// The size, in bytes, from which a value counts as large. Smaller values are copied whole after each change.
const LARGE_BYTES: usize = 32 * 1024;
/// The margin before a key's expiry, in milliseconds, that allows for clocks that differ. An edit must not meet a key
/// that has expired in the cluster but not at the source.
const EXPIRY_MARGIN_MILLIS: i64 = 10_000;

pub(super) struct Mirror<'a> {
    pub(super) source: &'a mut Source,
    cluster: Client,
    target: Target,
    pub(super) loader: Loader,
    /// The gravest reset of the source that does not stop the import.
    tolerated: Option<Reset>,
    hasher: RandomState,
    /// By database, the hashes of the keys that this import has written: a flush at the source
    /// deletes no others. `None` if a flush stops the import.
    written: Option<BTreeMap<u64, HashSet<u64>>>,
    /// Hashes of the keys that were named as not loaded, so that each is named once.
    skipped: HashSet<u64>,
    /// The names of the unknown commands for which the source has told no keys, so that each is reported once.
    keyless: HashSet<Vec<u8>>,
    /// Large keys, with their version once they have changed.
    large: HashMap<Name, Option<Version>>,
    /// Streams with consumer groups. They are copied again at the end, because reading entries
    /// sends no notification and is not replicated in full.
    streams: BTreeSet<Name>,
}

/// The cluster's version of a large key.
struct Version {
    /// The id of a history of the replication stream. This version has all changes up to `offset` in that history.
    history: String,
    offset: u64,
    expires_at: Option<UnixMillis>,
    field_expires_at: Option<UnixMillis>,
}

impl<'a> Mirror<'a> {
    pub(super) fn new(
        source: &'a mut Source,
        cluster: &mut Client,
        loader: Loader,
        options: &Options,
    ) -> anyhow::Result<Self> {
        let tolerated = if options.allow_reset {
            Some(Reset::Replaced)
        } else {
            options.follow.then_some(Reset::Flushed)
        };
        let mut mirror = Self {
            source,
            cluster: cluster.another(),
            target: Target::of(cluster)?,
            loader,
            hasher: RandomState::new(),
            tolerated,
            written: tolerated.map(|_| BTreeMap::new()),
            skipped: HashSet::new(),
            keyless: HashSet::new(),
            large: HashMap::new(),
            streams: BTreeSet::new(),
        };
        mirror.check_source()?;
        Ok(mirror)
    }

    /// Fails if what was read from the source must not be written: because the source was reset, or follows the cluster
    /// ([`Target::check`]). A source of several primaries is a cluster, which follows nobody.
    pub(super) fn check_source(&mut self) -> anyhow::Result<()> {
        if let [only] = &Vec::from_iter(self.source.primaries())[..] {
            self.target.check(self.source.client(only))?;
        }
        let mut resets = self.source.history().resets.iter();
        if let Some((node, reset)) = resets.find(|(_, reset)| Some(**reset) > self.tolerated) {
            // These keys were read before the reset.
            self.loader.flush()?;
            bail!(reset.explain(node));
        }
        Ok(())
    }

    /// Fails if the cluster has a key from an earlier run that the source lacks. Nothing tells whether the source has
    /// deleted such a key or lost it.
    pub(super) fn check_leftovers(&mut self) -> anyhow::Result<()> {
        self.loader.begin()?;
        for database in
            self.source.database.map_or_else(|| self.cluster.databases(), |only| Ok(vec![only]))?
        {
            for keys in self.cluster.scan_shards(database) {
                let mut keys = keys?;
                keys.retain(|key| self.loader.has_stamp(database, key));
                if let Some(nth) = self.source.has(database, &keys)?.iter().position(|exists| !exists) {
                    bail!(
                        "the import cannot resume, because the source lacks {}, which the cluster has. To keep such \
                         keys, use --merge; to start over, flush the cluster first",
                        key_name(database, &keys[nth])
                    );
                }
            }
        }
        Ok(())
    }

    /// Deals with a node that is no primary any more, whose last deletions may not have been seen.
    pub(super) fn retire(&mut self, node: &str) -> anyhow::Result<()> {
        let has_successor = self.source.history().retire(node);
        if self.written.is_none() {
            self.loader.refuse(&format!("what has changed at {node}"), "it has ceased to be a primary");
        }
        self.prune(None, (!has_successor && self.tolerated < Some(Reset::Replaced)).then_some(node))
    }

    pub(super) fn copy_all(&mut self, stop: &CancellationToken) -> anyhow::Result<()> {
        let bar = keys_bar(self.source.key_estimate());
        for node in self.source.primaries() {
            for database in self.source.databases(&node)? {
                for keys in self.source.client(&node).another().scan_all(database) {
                    ensure!(!stop.is_cancelled(), "interrupted before all keys were copied");
                    let keys = keys?;
                    self.copy(Some(&node), database, &keys)?;
                    bar.inc(keys.len() as u64);
                }
            }
        }
        self.loader.flush()
    }

    /// Brings the cluster up to date with the `changes` that were seen on the source's `node`: deletes flushed
    /// keys, passes on the edits of large keys, and copies the other changed keys again.
    pub(super) fn apply(&mut self, node: &str, mut changes: Changes) -> anyhow::Result<()> {
        self.resolve_unknown(node, &mut changes)?;
        changes.emptied.iter().try_for_each(|database| self.prune(*database, None))?;
        if changes.is_refilled {
            let is_emptied =
                |database: &u64| [None, Some(*database)].iter().any(|it| changes.emptied.contains(it));
            for database in self.source.databases(node)?.into_iter().filter(is_emptied) {
                for keys in self.source.client(node).another().scan_all(database) {
                    self.copy(Some(node), database, &keys?)?;
                }
            }
        }
        let (mut changed, only) = (Vec::new(), self.source.database);
        for (name, change) in
            changes.keys.into_iter().filter(|(name, _)| only.is_none_or(|only| only == name.0))
        {
            let is_done = match (change, changes.position.as_ref().filter(|_| self.large.contains_key(&name)))
            {
                (Change::Edits(edits), Some(position)) => {
                    self.pass_on(node, &name, &position.history, edits)?
                        || self.copy_with_version(node, &name)?
                }
                _ => false,
            };
            changed.extend((!is_done).then_some(name));
        }
        self.copy_names(Some(node), changed)
    }

    /// Asks `node` for the keys of the commands that Tercet does not know, and adds them to the changes. If it names
    /// none for a command, any key may have changed.
    fn resolve_unknown(&mut self, node: &str, changes: &mut Changes) -> anyhow::Result<()> {
        let (commands, mut named) = (std::mem::take(&mut changes.unknown), BTreeSet::new());
        for ((database, words), keys) in commands.iter().zip(self.source.keys_of(node, &commands)?) {
            let Some(keys) = keys else {
                if self.keyless.insert(words[0].to_ascii_lowercase()) {
                    eprintln!(
                        "{node} does not tell which keys {} changes, so all keys are copied again after each call",
                        shown(&words[0])
                    );
                }
                changes.note_gap();
                continue;
            };
            named.extend(keys.iter().cloned());
            changes.note_keys(*database, keys);
        }
        if named.is_empty() {
            return Ok(());
        }
        // Like MOVE, a command may have made one of its keys in another database.
        let named = Vec::from_iter(named);
        for database in self.source.databases(node)? {
            for keys in named.chunks(WINDOW_KEYS) {
                let exist = self.source.has(database, keys)?;
                changes.note_keys(database, keys.iter().zip(exist).filter(|it| it.1).map(|it| it.0.clone()));
            }
        }
        Ok(())
    }

    /// Deletes the keys that this import has written and the source no longer has. `None` stands
    /// for all databases. If such keys may have gone with a `lost` node, it fails instead.
    fn prune(&mut self, only: Option<u64>, lost: Option<&str>) -> anyhow::Result<()> {
        self.loader.flush()?;
        // A key may have been replaced by another of its name.
        self.large.values_mut().for_each(|version| *version = None);
        let databases = self.written.iter().flat_map(BTreeMap::keys).copied();
        for database in Vec::from_iter(databases.filter(|database| only.is_none_or(|only| only == *database)))
        {
            for keys in self.cluster.another().scan_shards(database) {
                let mut keys = keys?;
                let written = self.written.as_ref().and_then(|written| written.get(&database));
                keys.retain(|key| {
                    written.is_some_and(|written| written.contains(&self.hasher.hash_one(key)))
                });
                let exist = self.source.has(database, &keys)?;
                self.check_source()?;
                if let Some(node) = lost.filter(|_| exist.contains(&false)) {
                    bail!(Reset::Replaced.explain(node));
                }
                for (exists, key) in exist.into_iter().zip(keys) {
                    if !exists {
                        self.store((database, key), None)?;
                    }
                }
            }
        }
        self.loader.flush()
    }

    pub(super) fn finish(mut self, options: &Options) -> anyhow::Result<Loaded> {
        let streams = Vec::from_iter(std::mem::take(&mut self.streams));
        self.copy_names(None, streams)?;
        let libraries = self.source.libraries()?;
        self.check_source()?;
        libraries.iter().try_for_each(|text| self.loader.library(text))?;
        if options.users {
            self.loader.listed_users(&self.source.users()?)?;
        }
        self.loader.finish(options.terms.allow_incomplete)
    }

    /// Runs those `edits` of a large key in the cluster that its version there lacks. Returns `false` if that
    /// cannot be done safely, so that the key must be copied whole.
    fn pass_on(
        &mut self,
        node: &str,
        name: &Name,
        history: &str,
        mut edits: Vec<Edit>,
    ) -> anyhow::Result<bool> {
        self.check_source()?;
        if edits.iter().any(|edit| edit.expires_at.is_some()) {
            let skew = self.source.skew(node, &mut self.cluster)?;
            edits.iter_mut().for_each(|edit| edit.translate(&name.1, skew));
        }
        let version = self.large.get_mut(name).and_then(Option::as_mut);
        let Some(version) = version.filter(|version| version.history == history) else { return Ok(false) };
        let edits = &edits[edits.partition_point(|edit| edit.offset <= version.offset)..];
        let expiries = || edits.iter().filter_map(|edit| edit.expires_at);
        let earliest = expiries().chain(version.expires_at).chain(version.field_expires_at).min();
        let is_far = |now: UnixMillis| earliest.is_none_or(|at| at.0 > now.0 + EXPIRY_MARGIN_MILLIS);
        version.expires_at = expiries().next_back().or(version.expires_at);
        Ok(is_far(self.cluster.now()?)
            && self.loader.edit((name.0, &name.1), edits.iter().map(|edit| edit.command.clone())).is_ok()
            && is_far(self.cluster.now()?))
    }

    /// Copies a large key, and records the offset of the replication stream that the copy includes, so that later
    /// edits can be passed on. Returns `false` if the source does not tell that offset, for example because MULTI
    /// is forbidden.
    fn copy_with_version(&mut self, node: &str, name: &Name) -> anyhow::Result<bool> {
        let Ok((found, history, offset)) =
            self.source.fetch_with_offset(node, name.0, &name.1, &mut self.cluster)
        else {
            return Ok(false);
        };
        self.check_source()?;
        let version = match &found {
            Some(Entry::Record(record)) => {
                let field_expires_at = record.value.next_expiry();
                Some(Version { history, offset, expires_at: record.expires_at, field_expires_at })
            }
            _ => None,
        };
        let refusals = self.loader.refusals();
        self.store(name.clone(), found)?;
        self.loader.flush()?;
        let is_stored = self.loader.refusals() == refusals && self.loader.may_edit(name.0, &name.1);
        if let Some(known) = self.large.get_mut(name).filter(|_| is_stored) {
            *known = version;
        }
        Ok(true)
    }

    /// Copies the named keys from the source to the cluster, asking `node` first. `names` must be sorted by
    /// database.
    fn copy_names(&mut self, node: Option<&str>, names: Vec<Name>) -> anyhow::Result<()> {
        for group in names.chunk_by(|a, b| a.0 == b.0) {
            self.copy(node, group[0].0, &Vec::from_iter(group.iter().map(|(_, key)| key.clone())))?;
        }
        self.loader.flush()
    }

    fn copy(&mut self, node: Option<&str>, database: u64, keys: &[Bytes]) -> anyhow::Result<()> {
        let keys = Vec::from_iter(keys.iter().filter(|key| self.source.selection.has(key)).cloned());
        for keys in keys.chunks(WINDOW_KEYS) {
            let fetched = self.source.fetch(node, database, keys, &mut self.cluster)?;
            self.check_source()?;
            for (key, found) in keys.iter().zip(fetched) {
                self.store((database, key.clone()), found)?;
            }
        }
        Ok(())
    }

    fn store(&mut self, name: Name, found: Found) -> anyhow::Result<()> {
        let (database, hash) = (name.0, self.hasher.hash_one(&name.1));
        self.large.remove(&name);
        self.streams.remove(&name);
        let written = self.written.as_mut().map(|written| written.entry(database).or_default());
        match found {
            Some(Entry::Record(record)) if self.loader.record(&record)? => {
                if matches!(&record.value, Value::Stream(stream) if stream.group_count() > 0) {
                    self.streams.insert(name.clone());
                }
                if let Some(written) = written {
                    written.insert(hash);
                    self.large.extend((record.value.stored_len() >= LARGE_BYTES).then_some((name, None)));
                }
                Ok(())
            }
            Some(skipped @ Entry::Skipped { .. }) => {
                if self.skipped.insert(self.hasher.hash_one(&name)) {
                    self.loader.entry(skipped)?;
                }
                // An earlier value of the key must not pass for this one.
                let was_written = written.is_some_and(|written| written.remove(&hash));
                if was_written { self.loader.delete(database, name.1) } else { Ok(()) }
            }
            _ => {
                written.into_iter().for_each(|written| _ = written.remove(&hash));
                self.loader.delete(database, name.1)
            }
        }
    }
}
