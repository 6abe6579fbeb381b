//! Computes the keys of one moment by replaying each shard's log on top of a base backup.
//!
//! The records are first sorted by key into temporary files, the *buckets*. So all of the input is
//! checked before any key is given out, and only one bucket's keys are in memory at a time.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Read, Seek, Write};

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use prost::Message;
use tercet_common::key::hash_slot;
use tercet_common::value::{Damaged, Open};
use tercet_common::{DataType, Database, Key, PartitionId, UnixMillis, Value, pages};
use tercet_core::transactions::names::{Names, described_hash, indexes, users};

use crate::catalog::Catalog;
use crate::frame::{Link, hash};
use crate::objects::{Base, TrackId};
use crate::record::{self, Kind, Numbering, Record};
use crate::track::{Overlap, Run, Track};

/// The number of temporary files into which a replay sorts the keys. A key is in the same one in
/// every replay, so that a restore can resume.
pub const BUCKETS: usize = 128;
/// The size, in bytes, up to which a replay collects a key's edits without applying them. Edits are applied
/// early once they exceed both this size and that of the value.
const EDITS_BYTES: usize = 64 * 1024;
const MEDIA_TYPES: u32 = Database::MEDIA_TYPES.get() as u32;

/// A key that was live at the restored moment, with its value and expiry. Its database is numbered as clients
/// saw it, or is a hidden one.
pub struct Restored {
    pub key: Key,
    pub value: Result<Value, Damaged>,
    pub expires_at: Option<UnixMillis>,
    pub is_blessed: bool,
}

/// The verified records for restoring one moment, sorted by key into temporary files. [`Self::bucket`]
/// computes the keys of one file at a time.
pub struct Replay {
    moment: UnixMillis,
    /// One entry for each track that has been read, in order: the names of its shard's hidden keys, and the
    /// time from which its base backup reflects no further change.
    legs: Vec<(Names, UnixMillis)>,
    numbering: Numbering,
    /// The stored numbers of the databases into which a second site was still loading a copy of its source.
    /// Their keys are incomplete, and are not restored.
    staging: Vec<u32>,
    /// The temporary files into which the records are sorted by key. Each record is preceded by the
    /// index of its leg and by its length.
    buckets: Vec<BufWriter<File>>,
}

/// The state of one key during a replay: its last whole value, and the edits that are not applied to it yet.
#[derive(Default)]
struct Version {
    /// The type of the value. `None` if the value is damaged, or if there are edits without a value.
    data_type: Option<DataType>,
    data: Vec<u8>,
    is_blessed: bool,
    edits: Vec<u8>,
    expires_at: Option<UnixMillis>,
}

impl Version {
    fn take_value(&mut self) -> Result<Value, Damaged> {
        let (data, edits) = (std::mem::take(&mut self.data).into(), std::mem::take(&mut self.edits));
        let data_type = self.data_type.ok_or(Damaged)?;
        let value = pages::blocking(|| match edits.is_empty() {
            true => Value::decode(data_type, &data),
            false => Ok(Open::decode(data_type, &data)?.edited(&edits)?.value().clone()),
        });
        value.map_err(|_| Damaged)?.map(|value| value.string().map_or(value, Value::String))
    }

    /// Applies one record of the archive to this version of a key. `is_exact` says that all edits
    /// which the base backup already had have been replayed. Until then the value may be a mixture
    /// that does not decode.
    fn apply(&mut self, record: &Record, is_exact: bool) {
        match record.kind() {
            Kind::Put => {
                let (data_type, is_blessed) = DataType::from_kind(record.data_type).unzip();
                *self = Self {
                    data_type,
                    is_blessed: is_blessed == Some(true),
                    data: record.data.to_vec(),
                    ..Self::default()
                };
            }
            Kind::Edit => {
                if is_exact && self.edits.len() > self.data.len().max(EDITS_BYTES) {
                    match self.take_value() {
                        Ok(value) => self.data = value.encode().into(),
                        Err(Damaged) => self.data_type = None,
                    }
                }
                self.edits.extend_from_slice(&record.data);
            }
            Kind::More if self.edits.is_empty() => self.data.extend_from_slice(&record.data),
            Kind::More => self.edits.extend_from_slice(&record.data),
            Kind::Damaged | Kind::Delete => *self = Self::default(),
        }
        self.expires_at = record.expires_at_ms.map(UnixMillis);
    }
}

fn partition_of(name: &[u8]) -> PartitionId {
    PartitionId::of_slot(hash_slot(name))
}

fn in_temporary_files() -> String {
    format!("writing to {} (set TMPDIR to use another directory)", std::env::temp_dir().display())
}

/// One track's share of a replay: a base backup, and the log from there up to a moment.
struct Leg<'a> {
    track: &'a Track,
    run: &'a Run,
    base: &'a Base,
    moment: UnixMillis,
    /// The partitions whose keys are read from this track. The keys of the track's other partitions come from
    /// a base backup of a later period.
    partitions: BTreeSet<PartitionId>,
}

impl Leg<'_> {
    fn bytes(&self) -> u64 {
        let Self { run, base, moment, .. } = self;
        let log = run.log_until(base, *moment).into_iter().map(|object| run.log[object]);
        log.chain(base.part_names(run.number).map(|name| run.parts[&name])).sum()
    }
}

impl Track {
    /// Returns the base backups from which `moment` can be restored, each with its run, newest first. At most
    /// two of each run are offered.
    fn bases_for(&self, moment: UnixMillis) -> impl Iterator<Item = (&Run, &Base)> {
        self.runs.iter().rev().flat_map(move |run| {
            let spans = run.spans().into_iter().rev().filter(move |(_, span)| span.contains(moment));
            spans.take(2).map(move |(base, _)| (run, base))
        })
    }
}

impl Catalog {
    /// Reads and checks the base backups and logs that are needed to restore `moment`. `is_wanted` selects
    /// clients' keys by name. `progress` is called with the number of bytes read so far, and the total. If
    /// the nearest base backup fails, the previous one is tried.
    pub async fn replay(
        &self,
        moment: UnixMillis,
        is_wanted: &dyn Fn(&[u8]) -> bool,
        progress: &dyn Fn(u64, u64),
    ) -> anyhow::Result<Replay> {
        if let Some(Overlap { first, second, .. }) =
            self.overlaps().iter().find(|it| it.span.contains(moment))
        {
            bail!(
                "a clock was set back, so that moment came twice: use --run {first} if the clock was right before, \
                 or --run {second} if it was right afterwards"
            );
        }
        let (mut failure, mut failed) = (None, Vec::new());
        'plans: while let Some(legs) = self.plan(moment, &failed) {
            let (total, read) = (legs.iter().map(Leg::bytes).sum(), std::cell::Cell::new(0));
            let progress = |bytes| {
                read.set(read.get() + bytes);
                progress(read.get(), total);
            };
            let mut replay = Replay::new(moment)?;
            for leg in &legs {
                if let Err(error) = replay.read(leg, is_wanted, &progress).await {
                    failure.get_or_insert(anyhow!(leg.track.id.locate(error)));
                    failed.push(leg.track.id);
                    continue 'plans;
                }
            }
            return Ok(replay);
        }
        Err(failure.unwrap_or_else(|| anyhow!("the archive does not have that moment")))
    }

    /// Chooses the base backups and logs that bring every partition to `moment`, oldest period first. Each
    /// occurrence of a track in `failed` skips one of that track's base backups. Returns `None` if some
    /// partition cannot be restored.
    fn plan(&self, mut moment: UnixMillis, failed: &[TrackId]) -> Option<Vec<Leg<'_>>> {
        let last = self
            .periods
            .iter()
            .rposition(|period| period.spans().iter().any(|span| span.contains(moment)))?;
        let (mut legs, mut without_base) = (Vec::new(), BTreeSet::from_iter(PartitionId::all()));
        for period in self.periods[..=last].iter().rev() {
            let (wanted, until) = (std::mem::take(&mut without_base), moment);
            for track in &period.tracks {
                let partitions =
                    BTreeSet::from_iter(track.id.names().partitions.iter().filter(|id| wanted.contains(id)));
                if partitions.is_empty() {
                    continue;
                }
                let (run, base) =
                    track.bases_for(until).nth(failed.iter().filter(|id| **id == track.id).count())?;
                if run.is_bridge(base) {
                    without_base.extend(&partitions);
                    moment = base.from;
                }
                legs.push(Leg { track, run, base, moment: until, partitions });
            }
        }
        legs.reverse();
        without_base.is_empty().then_some(legs)
    }
}

impl Replay {
    fn new(moment: UnixMillis) -> anyhow::Result<Self> {
        let buckets: Result<_, _> = (0..BUCKETS).map(|_| tempfile::tempfile().map(BufWriter::new)).collect();
        let buckets = buckets.with_context(in_temporary_files)?;
        Ok(Self { moment, legs: Vec::new(), numbering: Numbering::default(), staging: Vec::new(), buckets })
    }

    async fn read(
        &mut self,
        Leg { track, run, base, moment, partitions }: &Leg<'_>,
        is_wanted: &dyn Fn(&[u8]) -> bool,
        progress: &dyn Fn(u64),
    ) -> anyhow::Result<()> {
        let names = track.id.names();
        let (numbering, role, retired) =
            (Names::UNSHARDED.numbering(), Names::UNSHARDED.role(), names.retired());
        let is_whole = partitions.len() == names.partitions.count();
        let mut sort = |record: Record| {
            if record.is_of(&retired) {
                (0..BUCKETS).try_for_each(|bucket| self.append(bucket, &record))?;
            } else if !is_whole && !partitions.contains(&partition_of(&record.key)) {
                return Ok(());
            } else if record.is_of(&numbering) {
                self.numbering = Numbering::parse(&record.data)?;
            } else if record.is_of(&role) {
                // The staging databases follow the role's name and the source's identity.
                self.staging = str::from_utf8(&record.data)?
                    .split(' ')
                    .skip(2)
                    .map(str::parse)
                    .collect::<Result<_, _>>()?;
            } else if record.is_of(&indexes()) {
                // Definitions of search indexes are loaded last, so a resumed restore must not have passed
                // them.
                self.append(BUCKETS - 1, &record)?;
            } else if record.database == MEDIA_TYPES {
                self.append(hash(described_hash(&record.key)) as usize % BUCKETS, &record)?;
            } else if record.is_hidden() || is_wanted(&record.key) {
                self.append(hash(&record.key) as usize % BUCKETS, &record)?;
            }
            Ok(())
        };
        track.read_chain(base.part_names(run.number).collect(), Link::default(), progress, &mut sort).await?;
        track.read_log((run, base), *moment, progress, &mut sort).await?;
        self.legs.push((names, base.from));
        self.buckets.iter_mut().try_for_each(Write::flush).with_context(in_temporary_files)
    }

    fn append(&mut self, bucket: usize, record: &Record) -> anyhow::Result<()> {
        let (file, bytes) = (&mut self.buckets[bucket], record.encode_to_vec());
        let header = [self.legs.len(), bytes.len()].map(|number| (number as u32).to_be_bytes());
        let written = file.write_all(header.as_flattened()).and_then(|()| file.write_all(&bytes));
        written.with_context(in_temporary_files)
    }

    /// Returns the stored users as they were at the moment, or `None` if the cluster had stored none. A restore needs
    /// them before its first key.
    pub fn users(&mut self) -> anyhow::Result<Option<Restored>> {
        let key = users();
        Ok(self.bucket(hash(key.as_bytes()) as usize % BUCKETS)?.into_iter().find(|it| it.key == key))
    }

    /// Replays the records of one bucket, and returns its keys as they were at the moment. `bucket`
    /// must be below [`BUCKETS`].
    pub fn bucket(&mut self, bucket: usize) -> anyhow::Result<Vec<Restored>> {
        let mut file = BufReader::new(self.buckets[bucket].get_ref());
        file.rewind()?;
        let mut databases = BTreeMap::<u32, HashMap<Vec<u8>, Version>>::new();
        let mut retirements =
            Vec::from_iter(self.legs.iter().map(|(names, _)| (names.retired(), BTreeSet::new())));
        while !file.fill_buf()?.is_empty() {
            let mut header = [[0; 4]; 2];
            file.read_exact(header.as_flattened_mut())?;
            let [leg, len] = header.map(|number| u32::from_be_bytes(number) as usize);
            let ((names, exact_from), (retired_key, retired)) = (self.legs[leg], &mut retirements[leg]);
            let mut bytes = vec![0; len];
            file.read_exact(&mut bytes)?;
            let record = Record::decode(Bytes::from(bytes))?;
            if record.is_of(retired_key) {
                // A retired database is emptied before its next use, but not always through the log.
                *retired = record::retired(&record.data)?;
                for (_, keys) in databases.iter_mut().filter(|(stored, _)| retired.contains(*stored)) {
                    keys.retain(|name, _| !names.partitions.has(partition_of(name)));
                }
            } else if !retired.contains(&record.database) {
                let keys = databases.entry(record.database).or_default();
                match record.kind() {
                    Kind::Delete => _ = keys.remove(&record.key[..]),
                    _ => keys
                        .entry(record.key.to_vec())
                        .or_default()
                        .apply(&record, record.time_ms >= exact_from.0),
                }
            }
        }
        // A content type in its key's partition replaces one from before the first resharding.
        if let Some(records) = databases.get_mut(&MEDIA_TYPES) {
            let moved = records.keys().filter(|name| described_hash(name).len() < name.len());
            for replaced in Vec::from_iter(moved.map(|name| described_hash(name).to_vec())) {
                records.remove(&replaced);
            }
        }
        let mut restored = Vec::new();
        for (stored, keys) in databases.into_iter().filter(|(stored, _)| !self.staging.contains(stored)) {
            let database = self.numbering.shown(stored).try_into().ok().and_then(Database::new);
            let database = database.context("a record names no database")?;
            for (name, mut version) in keys {
                let expires_at = version.expires_at;
                if expires_at.is_none_or(|at| !at.is_over(self.moment)) {
                    restored.push(Restored {
                        key: Key::new(database, name)?,
                        value: version.take_value(),
                        expires_at,
                        is_blessed: version.is_blessed,
                    });
                }
            }
        }
        Ok(restored)
    }
}
