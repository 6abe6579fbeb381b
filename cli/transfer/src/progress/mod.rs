//! Records in the cluster what a restore or an import has loaded, so that the same command can load the rest.
//!
//! An application may have used the cluster in between. A key that is absent then was either never loaded, or has been
//! deleted since, and only the first kind may be loaded. So each key is stored in one transaction with its [`Stamp`].
//!
//! The record is in the cluster because it must vanish with the data. It consists of keys in database 0: a hash, the
//! *head*, and lists of stamps, at most one in each hash slot.

mod stamp;

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use redis::{Cmd, FromRedisValue, cmd};
use tercet_common::key::SLOTS;
use xxhash_rust::xxh3::xxh3_128;

pub(crate) use self::stamp::{NameHash, Stamp, Stamps, Version};
use crate::client::{Client, Refusal, unless_refused};
use crate::own_keys;

/// The time to live of the head. After a day, the same command line is more likely meant as a new one.
const HEAD_SECONDS: u32 = 86_400;
/// The time to live of a list of stamps, which must outlast the head.
const LIST_SECONDS: u32 = HEAD_SECONDS + 3_600;
/// A cluster of one shard has lists only in the slots below this number, one for each connection of the loader.
pub(crate) const FIRST_SLOTS: u16 = 4;
/// The most elements of a list that are read with one command, and the most lost keys in one element.
const PAGE_LEN: usize = 1024;

/// The field of the head that counts the runs.
const RUNS: &str = "runs";
/// The field of the head which says that lists may be in any slot.
const SHARDED: &str = "sharded";

/// The field of the head that has the number of elements in all lists when the last run ended. It is empty while a run
/// lasts, and so after an interruption.
const ELEMENTS: &str = "elements";
/// The field of the head that has the cluster's count of evictions when the last run began.
const EVICTIONS: &str = "evictions";

/// Whether a source gives the same values in every run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stability {
    /// A backup, or a moment of an archive.
    Fixed,
    /// A server or a file, of which another run may find newer values. Its stamps have versions.
    Changing,
}

pub(crate) struct Progress {
    id: u128,
    head: String,
    stability: Stability,
    is_merge: bool,
    /// The fields that earlier runs have left in the head. It is empty for a first run, and for a merge.
    earlier: HashMap<String, Vec<u8>>,
    /// The number of this run, from when it has begun to write until it has ended. A merge has none.
    run: Option<u32>,
    /// The slots that may have a list.
    slots: Mutex<BTreeSet<u16>>,
    /// The number of elements that the lists have at least, unless one has been evicted.
    elements: AtomicU64,
}

impl Progress {
    /// Looks for earlier runs of the load that `name` identifies. Without them and without `is_merge`, it fails if the
    /// cluster has keys. It writes nothing.
    pub(crate) fn find(
        cluster: &mut Client,
        name: &str,
        stability: Stability,
        is_merge: bool,
    ) -> anyhow::Result<Self> {
        let id = xxh3_128(name.as_bytes());
        let (head, mut earlier) = (own_keys::name(id), HashMap::new());
        if !is_merge {
            // A user who may not read this key does not see all others either.
            let context = "without --merge, the cluster has to be seen to be empty";
            earlier = cluster.call_on(&head, cmd("HGETALL").arg(&head)).context(context)?;
            ensure!(
                !earlier.is_empty() || is_empty(cluster).context(context)?,
                "the cluster is not empty: flush it first, or use --merge"
            );
        }
        Ok(Self {
            id,
            head,
            stability,
            is_merge,
            earlier,
            run: None,
            slots: Mutex::default(),
            elements: AtomicU64::new(0),
        })
    }

    pub(crate) fn is_merge(&self) -> bool {
        self.is_merge
    }

    pub(crate) fn is_resumed(&self) -> bool {
        !self.earlier.is_empty()
    }

    pub(crate) fn has_versions(&self) -> bool {
        self.stability == Stability::Changing
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.run.is_some()
    }

    /// Returns what an earlier run has [noted](Self::note) under this name.
    pub(crate) fn noted(&self, name: &str) -> Option<&[u8]> {
        self.earlier.get(name).map(Vec::as_slice)
    }

    fn noted_number<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        str::from_utf8(self.noted(name)?).ok()?.parse().ok()
    }

    /// Writes the head with these notes, and returns the stamps of earlier runs. It is not for a merge. `evictions` is
    /// a text that changes when the cluster evicts a key, or `None` if it has evicted none.
    pub(crate) fn begin(
        &mut self,
        cluster: &mut Client,
        notes: &[(&str, String)],
        evictions: Option<String>,
    ) -> anyhow::Result<Stamps> {
        let stamps =
            if self.is_resumed() { self.resume(cluster, evictions.as_deref())? } else { Stamps::default() };
        let run = self.noted_number::<u32>(RUNS).unwrap_or(0).saturating_add(1);
        let fields = (RUNS, run, ELEMENTS, "", EVICTIONS, evictions.unwrap_or_default());
        self.write_head(cluster, cmd("HSET").arg(&self.head).arg(fields).arg(notes))?;
        self.run = Some(run);
        Ok(stamps)
    }

    /// Reads the stamps of earlier runs. Fails if some may be missing, because deleted keys would then come back.
    fn resume(&mut self, cluster: &mut Client, evictions: Option<&str>) -> anyhow::Result<Stamps> {
        self.find_lists(cluster, self.noted(SHARDED).is_some())?;
        let stamps = self.read_stamps(cluster)?;
        let is_whole = match self.noted_number::<u64>(ELEMENTS) {
            Some(stored) => self.elements.load(Ordering::Relaxed) >= stored,
            None => evictions.is_none_or(|count| self.noted(EVICTIONS) == Some(count.as_bytes())),
        };
        ensure!(
            is_whole,
            "the cluster may have evicted a part of the record of what has been loaded: flush it first, or use --merge"
        );
        eprintln!("resuming: only what is missing is loaded. To start over, flush the cluster first");
        self.renew_lists(cluster)?;
        Ok(stamps)
    }

    /// Counts an element that a committed transaction has added to a list.
    pub(crate) fn count_element(&self) {
        self.elements.fetch_add(1, Ordering::Relaxed);
    }

    /// Stores a value in the head for later runs, unless no record is being kept.
    pub(crate) fn note(&self, cluster: &mut Client, name: &str, value: &str) -> anyhow::Result<()> {
        match self.run {
            Some(_) => self.write_head(cluster, cmd("HSET").arg(&self.head).arg((name, value))),
            None => Ok(()),
        }
    }

    /// Gives the head its whole time to live again.
    pub(crate) fn renew(&self, cluster: &mut Client) -> anyhow::Result<()> {
        self.run.map_or(Ok(()), |_| cluster.call_on(&self.head, &expire(&self.head, HEAD_SECONDS)))
    }

    /// Whether this run's head has gone, through a flush or an eviction.
    pub(crate) fn is_lost(&self, cluster: &mut Client) -> anyhow::Result<bool> {
        Ok(self.has_begun()
            && !cluster.call_on::<bool>(&self.head, cmd("HEXISTS").arg((&self.head, RUNS)))?)
    }

    fn write_head(&self, cluster: &mut Client, write: &Cmd) -> anyhow::Result<()> {
        let commands = [write, &expire(&self.head, HEAD_SECONDS)].map(Cmd::get_packed_command);
        let written = cluster.retry_on((0, self.head.as_bytes()), |connection| {
            Ok(connection.transaction(&commands)?.into_iter().try_for_each(|reply| reply.map(drop))?)
        });
        written.with_context(|| format!("recording the progress in the key {}", self.head))
    }

    /// Sees to it that later runs look for the list of this slot. Call it before [`Self::stamping`].
    pub(crate) fn announce(&self, cluster: &mut Client, slot: u16) -> anyhow::Result<()> {
        let mut slots = self.slots.lock();
        if slot >= FIRST_SLOTS && slots.last().is_none_or(|last| *last < FIRST_SLOTS) {
            self.note(cluster, SHARDED, "yes")?;
        }
        slots.insert(slot);
        Ok(())
    }

    /// Returns the encoded commands that add stamps to the list of `slot`, inside a transaction on `database`. There
    /// are none if no record is being kept.
    pub(crate) fn stamping(&self, database: u64, slot: u16, stamps: &[Stamp]) -> Vec<Vec<u8>> {
        let Some(run) = self.run else { return Vec::new() };
        let select = |other: u64| (database != 0).then(|| cmd("SELECT").arg(other).get_packed_command());
        select(0)
            .into_iter()
            .chain(self.append(slot, &stamp::encode(run, stamps)))
            .chain(select(database))
            .collect()
    }

    fn append(&self, slot: u16, element: &[u8]) -> [Vec<u8>; 2] {
        let list = own_keys::name_in_slot(self.id, slot);
        [cmd("RPUSH").arg(&list).arg(element), &expire(&list, LIST_SECONDS)].map(Cmd::get_packed_command)
    }

    /// Cancels the stamps of keys that are not in the cluster through no doing of an application, so that the next run
    /// loads them. If the cluster has no room for that, the record is deleted, and no run can follow.
    pub(crate) fn cancel(&mut self, cluster: &mut Client, names: &[NameHash]) -> anyhow::Result<()> {
        let Some(run) = self.run else { return Ok(()) };
        let list = own_keys::name_in_slot(self.id, 0);
        for names in names.chunks(PAGE_LEN) {
            self.announce(cluster, 0)?;
            let commands = self.append(0, &stamp::encode_lost(run, names));
            let stored = cluster.retry_on((0, list.as_bytes()), |it| it.transaction(&commands));
            if unless_refused(stored, Refusal::is_permanent)?.is_none() {
                return self.delete(cluster);
            }
            self.count_element();
        }
        Ok(())
    }

    /// Leaves the record for another run.
    pub(crate) fn keep(&self, cluster: &mut Client) -> anyhow::Result<()> {
        let noted = self.note(cluster, ELEMENTS, &self.elements.load(Ordering::Relaxed).to_string());
        // A full cluster refuses the note. The next run then treats this one as interrupted.
        unless_refused(noted, Refusal::is_permanent)?;
        self.renew_lists(cluster)
    }

    /// Deletes the record. From then on, the same command needs `--merge`. A merge deletes the record of an earlier
    /// run, if its user may.
    pub(crate) fn delete(&mut self, cluster: &mut Client) -> anyhow::Result<()> {
        if self.is_merge {
            let found = cluster.call_on::<bool>(&self.head, cmd("EXISTS").arg(&self.head));
            if unless_refused(found, Refusal::is_permanent)? != Some(true) {
                return Ok(());
            }
            self.find_lists(cluster, true)?;
        } else if self.run.take().is_none() {
            return Ok(());
        }
        // The head goes first, since without all lists it would let another run load keys again.
        let deleted = cluster.call_on::<()>(&self.head, cmd("DEL").arg(&self.head));
        if unless_refused(deleted, Refusal::is_permanent)?.is_some() {
            self.call_on_lists::<()>(cluster, |list| cmd("DEL").arg(list).clone())?;
        }
        self.slots.get_mut().clear();
        Ok(())
    }

    fn find_lists(&mut self, cluster: &mut Client, was_sharded: bool) -> anyhow::Result<()> {
        *self.slots.get_mut() = (0..if was_sharded { SLOTS } else { FIRST_SLOTS }).collect();
        let mut exist =
            self.call_on_lists::<bool>(cluster, |list| cmd("EXISTS").arg(list).clone())?.into_iter();
        self.slots.get_mut().retain(|_| exist.next() == Some(true));
        Ok(())
    }

    fn renew_lists(&self, cluster: &mut Client) -> anyhow::Result<()> {
        self.call_on_lists::<()>(cluster, |list| expire(list, LIST_SECONDS)).map(drop)
    }

    fn read_stamps(&self, cluster: &mut Client) -> anyhow::Result<Stamps> {
        let page = |list: &str, first: usize| cmd("LRANGE").arg((list, first, first + PAGE_LEN - 1)).clone();
        let first_pages = self.call_on_lists::<Vec<Vec<u8>>>(cluster, |list| page(list, 0))?;
        let mut decoder = stamp::Decoder::default();
        for (list, mut elements) in self.lists().into_iter().zip(first_pages) {
            for next in (PAGE_LEN..).step_by(PAGE_LEN) {
                let added = elements.iter().try_for_each(|element| decoder.add(element));
                added.with_context(|| {
                    format!("the key {list} is damaged: flush the cluster, or use --merge")
                })?;
                self.elements.fetch_add(elements.len() as u64, Ordering::Relaxed);
                if elements.len() < PAGE_LEN {
                    break;
                }
                elements = cluster.call_on(&list, &page(&list, next))?;
            }
        }
        Ok(decoder.finish())
    }

    fn lists(&self) -> Vec<String> {
        self.slots.lock().iter().map(|slot| own_keys::name_in_slot(self.id, *slot)).collect()
    }

    /// Runs a command on each list, and returns the replies in the order of the slots.
    fn call_on_lists<T: FromRedisValue>(
        &self,
        cluster: &mut Client,
        command: impl Fn(&str) -> Cmd,
    ) -> anyhow::Result<Vec<T>> {
        let commands = self.lists().into_iter().map(|list| (command(&list).get_packed_command(), list));
        let commands = Vec::from_iter(commands.map(|(command, list)| (Bytes::from(list), command)));
        let replies = cluster.call_each(0, commands.iter().map(|(key, command)| (&key[..], &command[..])))?;
        replies.into_iter().map(|reply| Ok(T::from_redis_value(reply?)?)).collect()
    }
}

fn expire(key: &str, seconds: u32) -> Cmd {
    cmd("EXPIRE").arg(key).arg(seconds).clone()
}

fn is_empty(cluster: &mut Client) -> anyhow::Result<bool> {
    for database in cluster.databases()? {
        for keys in cluster.scan_shards(database) {
            if !keys?.is_empty() {
                return Ok(false);
            }
        }
    }
    Ok(true)
}
