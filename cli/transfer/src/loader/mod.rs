//! Stores records, function libraries and users in a cluster.
//!
//! Keys are collected into batches, which go out over several pipelined connections. What the
//! cluster refuses for good is named and counted, and the rest is still loaded.

mod definitions;
mod evictions;
mod report;
mod resumed;
mod send;
mod staging;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;

use anyhow::ensure;
use bytes::Bytes;
use redis::{Cmd, cmd};
use tercet_common::UnixMillis;
use tercet_common::key::hash_slot;
use tercet_formats::{Entry, media_type};

pub(crate) use self::definitions::Kinds;
use self::definitions::{INDEXES_BEFORE, digest_of_indexes};
use self::evictions::{Evictions, Gone};
pub(crate) use self::report::Loaded;
use self::resumed::{Resumed, Step};
use self::send::{Outcome, Queued, Stamping, WINDOW_BYTES, Write};
use super::commands::{self, Existing};
use super::fit::Fit;
use super::live::Source;
use super::progress::{FIRST_SLOTS, NameHash, Progress, Version};
use super::{KEYS_SHOWN_MAX, Record, in_parallel, key_name};
use crate::client::{Client, Refusal, WINDOW_LEN, unless_refused};

const CONNECTIONS: usize = FIRST_SLOTS as usize;
const BATCH_KEYS: usize = 32 * 1024;
const BATCH_BYTES: usize = 16 * 1024 * 1024;

const UNKNOWN_PART: &str = "an unknown part of the keys";
const WRITTEN_MEANWHILE: &str = "it has been written in the cluster since the first run, and stays as it is";
const EVICTED: &str = "the cluster has evicted it: raise `maxmemory`";
const EVICTED_OR_DELETED: &str = "an earlier run stored it, but it has been evicted or deleted since";

pub(crate) struct Loader {
    clients: [Client; CONNECTIONS],
    fit: Fit,
    kinds: Kinds,
    progress: Option<Progress>,
    /// The notes for the progress, until [`Self::begin`] has run.
    first_notes: Option<Vec<(&'static str, String)>>,
    /// Present if an earlier run has loaded a part, from [`Self::begin`] on.
    resumed: Option<Resumed>,
    evictions: Option<Evictions>,
    /// Reads keys back from the cluster. It is made when it is first needed.
    reader: Option<Source>,
    /// The writes that wait to be sent, by database and key. There is one per key, so their order does not matter.
    batch: BTreeMap<u64, HashMap<Bytes, Queued>>,
    media_types: Vec<Bytes>,
    indexes: Option<Vec<u8>>,
    batch_keys: usize,
    batch_bytes: usize,
    /// The function libraries and users that were loaded or spared, as the report would name them.
    labels: HashSet<String>,
    /// The keys that were named because an application has written them, so that each is named once.
    conflicts: HashSet<NameHash>,
    /// The keys that this run has stored with a blessing.
    blessed: HashSet<NameHash>,
    /// Whether the cluster has refused or evicted something that another run could load once the cause is fixed.
    is_worth_repeating: bool,
    loaded: Loaded,
}

impl Loader {
    /// Makes a loader that replaces whatever it is given, and keeps no record of it.
    pub(crate) fn new(client: &mut Client) -> Self {
        Self {
            clients: std::array::from_fn(|_| client.another()),
            fit: Fit::of(client),
            kinds: Kinds::ALL,
            progress: None,
            first_notes: None,
            resumed: None,
            evictions: None,
            reader: None,
            batch: BTreeMap::new(),
            media_types: Vec::new(),
            indexes: None,
            batch_keys: 0,
            batch_bytes: 0,
            labels: HashSet::new(),
            conflicts: HashSet::new(),
            blessed: HashSet::new(),
            is_worth_repeating: false,
            loaded: Loaded::default(),
        }
    }

    /// Makes the loader of a restore or an import. It writes nothing before its first entry, so that a damaged source
    /// changes nothing. `notes` are for the progress.
    pub(crate) fn for_run(
        client: &mut Client,
        progress: Progress,
        kinds: Kinds,
        notes: Vec<(&'static str, String)>,
    ) -> Self {
        Self { kinds, progress: Some(progress), first_notes: Some(notes), ..Self::new(client) }
    }

    /// Does what must precede the first write, unless that has been done.
    pub(crate) fn begin(&mut self) -> anyhow::Result<()> {
        let Some((mut notes, progress)) = self.first_notes.take().zip(self.progress.as_mut()) else {
            return Ok(());
        };
        let client = &mut self.clients[0];
        let evicted = self.evictions.insert(Evictions::watch(client, progress.is_resumed())?).count_before();
        if progress.is_resumed() {
            self.resumed = Some(Resumed::new(progress.begin(client, &notes, evicted)?));
            staging::delete_leftover(client, progress)?;
        } else if !progress.is_merge() {
            notes.push((INDEXES_BEFORE, digest_of_indexes(client)?));
            progress.begin(client, &notes, evicted)?;
        }
        Ok(())
    }

    pub(crate) fn is_resumed(&self) -> bool {
        self.progress.as_ref().is_some_and(Progress::is_resumed)
    }

    /// Whether an earlier run has loaded this key. That is known from [`Self::begin`] on.
    pub(crate) fn has_stamp(&self, database: u64, key: &[u8]) -> bool {
        self.resumed.as_ref().is_some_and(|resumed| resumed.was_loaded(NameHash::of(database, key)))
    }

    /// Whether this run may [edit](Self::edit) a key that it has been given, because no application's value is there.
    pub(crate) fn may_edit(&self, database: u64, key: &[u8]) -> bool {
        self.resumed.as_ref().is_none_or(|resumed| resumed.is_claimed(NameHash::of(database, key)))
    }

    pub(crate) fn entry(&mut self, entry: Entry) -> anyhow::Result<()> {
        match entry {
            Entry::Record(record) => self.record(&record).map(drop),
            Entry::Library(text) => self.library(&text),
            Entry::MediaType(record) => {
                self.begin()?;
                let bytes = record.len();
                self.media_types.push(record);
                self.count(bytes)
            }
            Entry::Skipped { database, key, reason } => {
                self.refuse(&key_name(database, &key), reason);
                Ok(())
            }
        }
    }

    /// Stores a record, usually by adding it to the batch, or counts it as refused. Returns `false` if it has expired
    /// by the cluster's clock; the cluster's key is then left as it is.
    pub(crate) fn record(&mut self, record: &Record) -> anyhow::Result<bool> {
        self.begin()?;
        let (now, Record { database, key, .. }) = (self.clients[0].now()?, record);
        if record.has_expired(now) {
            self.loaded.expired += 1;
            return Ok(false);
        }
        if let Err(reason) = self.fit.check(record, now) {
            self.refuse_for_now(&key_name(*database, key), reason);
            return Ok(true);
        }
        let version = self.needs_versions().then(|| Version::of(record, now));
        let write = Write {
            database: *database,
            key: key.clone(),
            version,
            is_deletion: false,
            ends_at: end_of(record),
        };
        let Some(existing) = self.admit(&write)? else { return Ok(true) };
        // SET and RESTORE would keep a blessing that the source has cleared since, but staging replaces the whole key.
        let is_cleared = !record.is_blessed && !self.blessed.is_empty() && self.blessed.remove(&write.name());
        self.blessed.extend(record.is_blessed.then(|| write.name()));
        if !is_cleared && let Some(command) = commands::whole(record, self.fit.value_bytes_max, existing) {
            return self.queue(write, &command).map(|()| true);
        }
        self.flush()?;
        let progress = self.progress.as_ref().filter(|progress| progress.has_begun());
        match staging::store(&mut self.clients[0], (record, &write), existing, progress)? {
            Outcome::Refused(_) | Outcome::RefusedWithStamp(_)
                if record.has_expired(self.clients[0].read_clock()?.time) =>
            {
                self.loaded.expired += 1;
                Ok(false)
            }
            outcome => self.settle(write, outcome).map(|()| true),
        }
    }

    pub(crate) fn delete(&mut self, database: u64, key: Bytes) -> anyhow::Result<()> {
        self.begin()?;
        if self.fit.check_name(database, &key).is_err() {
            return Ok(());
        }
        let (command, version) = (commands::delete(&key), self.needs_versions().then_some(Version::ABSENT));
        let write = Write { database, key, version, is_deletion: true, ends_at: None };
        match self.admit(&write)? {
            Some(Existing::Replace) => return self.queue(write, &command),
            Some(Existing::Keep) => _ = self.batch.entry(database).or_default().remove(&write.key),
            None => {}
        }
        Ok(())
    }

    fn needs_versions(&self) -> bool {
        self.progress.as_ref().is_some_and(|it| it.is_resumed() || it.has_begun() && it.has_versions())
    }

    /// Decides how a write treats the key that the cluster may have. Returns `None` if it is not to be made.
    fn admit(&mut self, write: &Write) -> anyhow::Result<Option<Existing>> {
        let Some((resumed, wanted)) = self.resumed.as_mut().zip(write.version) else {
            return Ok(Some(Existing::Replace));
        };
        let read = || read_version(&mut self.reader, &mut self.clients[0], write);
        Ok(match resumed.step(write.name(), wanted, read)? {
            Step::Create => Some(Existing::Keep),
            Step::Replace => {
                resumed.claim(write.name());
                Some(Existing::Replace)
            }
            Step::Skip => {
                self.loaded.earlier += u64::from(!write.is_deletion);
                self.evictions.iter_mut().try_for_each(|evictions| evictions.note(write))?;
                None
            }
            Step::Conflict => {
                self.refuse_conflict(write);
                None
            }
        })
    }

    fn queue(&mut self, write: Write, command: &Cmd) -> anyhow::Result<()> {
        let command = command.get_packed_command();
        let bytes = command.len();
        self.batch.entry(write.database).or_default().insert(write.key.clone(), (write, command));
        self.count(bytes)
    }

    /// Counts an item of the batch, and sends the batch once it is full.
    fn count(&mut self, bytes: usize) -> anyhow::Result<()> {
        self.batch_keys += 1;
        self.batch_bytes += bytes;
        if self.batch_keys >= BATCH_KEYS || self.batch_bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    pub(crate) fn refusals(&self) -> u64 {
        self.loaded.refused
    }

    /// Runs encoded commands that edit one key, in order. They are not safe to repeat, so after an
    /// error the key must be stored again whole.
    pub(crate) fn edit(
        &mut self,
        (database, key): (u64, &Bytes),
        commands: impl Iterator<Item = Vec<u8>>,
    ) -> anyhow::Result<()> {
        let mut evictions = self.evictions.as_mut().filter(|evictions| evictions.is_listing());
        self.clients[0].attempt_on((database, key), |connection| {
            let Some(evictions) = &mut evictions else { return send::in_order(connection, commands, None) };
            // Edits of an evicted key would make a part of the value pass for the whole.
            ensure!(connection.call::<bool>(cmd("EXISTS").arg(&key[..]))?, "the key is gone");
            send::in_order(connection, commands, None)?;
            let expiry: i64 = connection.call(cmd("PEXPIRETIME").arg(&key[..]))?;
            let (is_deletion, ends_at) = (expiry == -2, (expiry >= 0).then_some(UnixMillis(expiry)));
            evictions.note(&Write { database, key: key.clone(), version: None, is_deletion, ends_at })
        })
    }

    pub(crate) fn flush(&mut self) -> anyhow::Result<()> {
        (self.batch_keys, self.batch_bytes) = (0, 0);
        for (database, writes) in std::mem::take(&mut self.batch) {
            let mut writes = Vec::from_iter(writes.into_values());
            let outcomes = self.send(database, &mut writes)?;
            for ((write, _), outcome) in writes.into_iter().zip(outcomes) {
                self.settle(write, outcome)?;
            }
        }
        self.store_media_types()
    }

    /// Sends writes of one database over all connections. It may reorder them, and returns their outcomes in the new
    /// order.
    fn send(&mut self, database: u64, writes: &mut [Queued]) -> anyhow::Result<Vec<Outcome>> {
        let slots = self.clients[0].slots();
        if slots.is_sharded() {
            // Sorted by frontend, most windows go to one frontend, and the connections to different ones.
            writes.sort_by_cached_key(|(write, _)| (slots.address_of(&write.key), hash_slot(&write.key)));
        }
        let progress = self.progress.as_ref().filter(|progress| progress.has_begun());
        progress.map_or(Ok(()), |progress| progress.renew(&mut self.clients[0]))?;
        let bytes_max = WINDOW_BYTES.min(self.fit.value_bytes_max);
        let shares = writes.chunks(writes.len().div_ceil(CONNECTIONS).max(1));
        let outcomes =
            in_parallel(self.clients.iter_mut().zip(shares).zip(0..), |((client, share), own_slot)| {
                match progress {
                    Some(progress) => {
                        Stamping { client, progress, database, own_slot, bytes_max }.send(share)
                    }
                    None => send::plain(client, database, share),
                }
            });
        let outcomes: Vec<_> = Result::from_iter(outcomes)?;
        Ok(outcomes.into_iter().flatten().collect())
    }

    /// Counts the outcome of a write.
    fn settle(&mut self, write: Write, outcome: Outcome) -> anyhow::Result<()> {
        let client = &mut self.clients[0];
        match outcome {
            Outcome::Written => {}
            // An attempt whose reply was lost may have created the key.
            Outcome::Exists if Some(read_version(&mut self.reader, client, &write)?.0) == write.version => {}
            Outcome::Exists => {
                self.refuse_conflict(&write);
                return Ok(());
            }
            Outcome::RefusedWithStamp(refusal) => {
                self.progress.iter_mut().try_for_each(|progress| progress.cancel(client, &[write.name()]))?;
                return self.settle(write, Outcome::Refused(refusal));
            }
            Outcome::Refused(refusal) => {
                self.refuse_for_now(&key_name(write.database, &write.key), refusal);
                return Ok(());
            }
        }
        self.loaded.keys += 1;
        self.resumed.iter_mut().for_each(|resumed| resumed.claim(write.name()));
        self.evictions.iter_mut().try_for_each(|evictions| evictions.note(&write))
    }

    /// Stores the records of content types, which must come after their keys.
    fn store_media_types(&mut self) -> anyhow::Result<()> {
        let mut records = Vec::new();
        for record in std::mem::take(&mut self.media_types) {
            // If a key has kept another value, the record would take the content type away from that.
            if self.loaded.refused == 0 && !self.is_resumed() || self.has_described_value(&record)? {
                records.push(Vec::from(record));
            }
        }
        for records in records.chunks(WINDOW_LEN) {
            self.clients[0].call::<()>(cmd("SNAPSHOT").arg("SETTYPES").arg(records))?;
        }
        Ok(())
    }

    /// Whether the cluster has the value to which the record of a content type applies, as far as the user may see.
    fn has_described_value(&mut self, record: &[u8]) -> anyhow::Result<bool> {
        let Some(described) = media_type::described(record) else { return Ok(true) };
        let get = cmd("GET").arg(&described.key[..]).clone();
        let key = (described.database, &described.key[..]);
        let value = self.clients[0].retry_on(key, |connection| connection.call::<Option<Vec<u8>>>(&get));
        Ok(unless_refused(value, Refusal::is_permanent)?.flatten().is_some_and(|it| described.has_value(&it)))
    }

    fn refuse_conflict(&mut self, write: &Write) {
        if self.conflicts.insert(write.name()) {
            self.refuse(&key_name(write.database, &write.key), WRITTEN_MEANWHILE);
        }
    }

    /// Like [`Self::refuse`], for a reason that lies with the cluster.
    fn refuse_for_now(&mut self, what: &str, reason: impl fmt::Display) {
        self.is_worth_repeating = true;
        self.refuse(what, reason);
    }

    pub(crate) fn refuse(&mut self, what: &str, reason: impl fmt::Display) {
        if self.loaded.refused < KEYS_SHOWN_MAX {
            self.loaded.refuse(what, reason);
        } else {
            self.loaded.refused += 1;
        }
    }

    /// Counts the keys that were loaded and have been evicted as refused.
    fn check_evictions(&mut self) -> anyhow::Result<()> {
        let Some(evictions) = self.evictions.take() else { return Ok(()) };
        let (mut cluster, mut lost) = (self.clients[0].another(), Vec::new());
        let is_known = evictions.check(&mut cluster, |Gone { database, key }| {
            if self.may_edit(database, &key) {
                self.loaded.keys = self.loaded.keys.saturating_sub(1);
                self.refuse_for_now(&key_name(database, &key), EVICTED);
                lost.push(NameHash::of(database, &key));
            } else {
                self.loaded.earlier = self.loaded.earlier.saturating_sub(1);
                self.refuse(&key_name(database, &key), EVICTED_OR_DELETED);
            }
        })?;
        if !is_known {
            self.refuse(UNKNOWN_PART, "the cluster has begun to evict keys meanwhile");
        }
        self.progress.iter_mut().try_for_each(|progress| progress.cancel(&mut cluster, &lost))
    }

    /// Stores the batch, and deletes the record of the progress unless it `is_kept` for another run. The loader goes on
    /// without one.
    pub(crate) fn end_progress(&mut self, is_kept: bool) -> anyhow::Result<()> {
        self.begin()?;
        self.flush()?;
        let (Some(progress), client) = (&mut self.progress, &mut self.clients[0]) else { return Ok(()) };
        let is_lost = progress.is_lost(client)?;
        if is_kept && progress.has_begun() && !is_lost {
            return progress.keep(client);
        }
        progress.delete(client)?;
        if is_lost && self.loaded.refused == 0 {
            self.refuse(UNKNOWN_PART, "the cluster was flushed meanwhile, or has evicted keys");
        }
        Ok(())
    }

    /// Stores the rest, and returns the report. If the cluster has not taken everything and `allow_incomplete` does not
    /// accept that, the record of the progress stays for another run.
    pub(crate) fn finish(mut self, allow_incomplete: bool) -> anyhow::Result<Loaded> {
        self.begin()?;
        self.flush()?;
        self.store_indexes()?;
        self.check_evictions()?;
        self.end_progress(self.is_worth_repeating && !allow_incomplete)?;
        Ok(self.loaded)
    }
}

/// The time at which a key expires, or the last of its elements does.
fn end_of(record: &Record) -> Option<UnixMillis> {
    record.expires_at.into_iter().chain(record.value.end()).min()
}

/// Reads the version that the key of `write` has in the cluster, and then the cluster's time.
fn read_version(
    reader: &mut Option<Source>,
    cluster: &mut Client,
    write: &Write,
) -> anyhow::Result<(Version, UnixMillis)> {
    let reader = reader.get_or_insert_with(|| Source::node(cluster.another(), None));
    let found = reader.fetch_untranslated(write.database, std::slice::from_ref(&write.key), cluster)?;
    Ok(match found.into_iter().flatten().next() {
        Some(Entry::Record(record)) => {
            let now = cluster.now()?;
            (Version::of(&record, now), now)
        }
        _ => (Version::ABSENT, cluster.read_clock()?.time),
    })
}
