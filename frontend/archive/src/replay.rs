//! Computes the keys of one moment from a base and the log behind it.
//!
//! The records are first sorted by key into temporary files, the *buckets*. So all of the input is
//! checked before any key is given out, and only one bucket's keys are in memory at a time.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Read, Seek, Write};

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use prost::Message;
use tercet_common::value::{Damaged, Open};
use tercet_common::{DataType, Database, Key, UnixMillis, Value, pages};
use tercet_core::transactions::names::Names;

use crate::catalog::{Catalog, Run};
use crate::frame::{Link, hash};
use crate::objects::Base;
use crate::record::{self, Kind, Numbering, Record};

/// A key is in the same bucket in every replay, so that a restore can resume.
pub const BUCKETS: usize = 128;
/// Edits are applied once they are longer than this and than their value.
const EDITS_BYTES: usize = 64 * 1024;

/// A key that was live at the moment. Its database is numbered as clients saw it, or is a hidden one.
pub struct Restored {
    pub key: Key,
    pub value: Result<Value, Damaged>,
    pub expires_at: Option<UnixMillis>,
}

pub struct Replay {
    moment: UnixMillis,
    /// The base shows no change from this time on.
    exact_from: UnixMillis,
    numbering: Numbering,
    buckets: Vec<BufWriter<File>>,
}

#[derive(Default)]
struct Version {
    /// `None` if the value is damaged, or if there are edits without a value.
    data_type: Option<DataType>,
    data: Vec<u8>,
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

    /// `is_exact`: the edits that the base had already have all been replayed. Until then the value
    /// may be a mixture that does not decode.
    fn apply(&mut self, record: &Record, is_exact: bool) {
        match record.kind() {
            Kind::Put => {
                let data_type = record.data_type.try_into().ok().and_then(DataType::from_code);
                *self = Self { data_type, data: record.data.to_vec(), ..Self::default() };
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

fn in_temporary_files() -> String {
    format!("writing to {} (set TMPDIR to use another directory)", std::env::temp_dir().display())
}

impl Catalog<'_> {
    /// Reads what a moment needs. `is_wanted` chooses among clients' keys by name. `progress` is told
    /// the bytes read so far, and their total. If the nearest base fails, the one before it is tried.
    pub async fn replay(
        &self,
        moment: UnixMillis,
        is_wanted: &dyn Fn(&[u8]) -> bool,
        progress: &dyn Fn(u64, u64),
    ) -> anyhow::Result<Replay> {
        if let Some((run, _)) = self.overlaps().iter().find(|(_, span)| span.contains(moment)) {
            bail!(
                "a clock was set back, so that moment came twice: use --run {run} if the clock was right before, \
                 or --run {} if it was right afterwards",
                run + 1
            );
        }
        let mut failure = None;
        for run in self.runs.iter().rev() {
            let spans = run.spans().into_iter().rev();
            for (base, _) in spans.filter(|(_, span)| span.contains(moment)).take(2) {
                match self.replay_base((run, base), moment, is_wanted, progress).await {
                    Ok(replay) => return Ok(replay),
                    Err(error) => _ = failure.get_or_insert(error),
                }
            }
        }
        Err(failure.unwrap_or_else(|| anyhow!("the archive does not have that moment")))
    }

    async fn replay_base(
        &self,
        (run, base): (&Run, &Base),
        moment: UnixMillis,
        is_wanted: &dyn Fn(&[u8]) -> bool,
        progress: &dyn Fn(u64, u64),
    ) -> anyhow::Result<Replay> {
        let parts: Vec<_> = base.part_names(run.number).collect();
        let log = run.log_until(base, moment).into_iter().map(|object| run.log[object]);
        let (total, read) =
            (log.chain(parts.iter().map(|name| run.parts[name])).sum(), std::cell::Cell::new(0));
        let progress = |bytes| {
            read.set(read.get() + bytes);
            progress(read.get(), total);
        };
        let buckets: Result<_, _> = (0..BUCKETS).map(|_| tempfile::tempfile().map(BufWriter::new)).collect();
        let buckets = buckets.with_context(in_temporary_files)?;
        let mut replay = Replay { moment, exact_from: base.from, numbering: Numbering::default(), buckets };
        let (numbering, retired) = (Names::UNSHARDED.numbering(), Names::UNSHARDED.retired());
        let mut sort = |record: Record| {
            if record.is_of(&numbering) {
                replay.numbering = Numbering::parse(&record.data)?;
            } else if record.is_of(&retired) {
                (0..BUCKETS).try_for_each(|bucket| replay.append(bucket, &record))?;
            } else if record.is_hidden() || is_wanted(&record.key) {
                replay.append(hash(&record.key) as usize % BUCKETS, &record)?;
            }
            Ok(())
        };
        self.read_chain(parts, Link::default(), &progress, &mut sort).await?;
        self.read_log((run, base), moment, &progress, &mut sort).await?;
        replay.buckets.iter_mut().try_for_each(Write::flush).with_context(in_temporary_files)?;
        Ok(replay)
    }
}

impl Replay {
    fn append(&mut self, bucket: usize, record: &Record) -> anyhow::Result<()> {
        let (file, bytes) = (&mut self.buckets[bucket], record.encode_to_vec());
        let written =
            file.write_all(&(bytes.len() as u32).to_be_bytes()).and_then(|()| file.write_all(&bytes));
        written.with_context(in_temporary_files)
    }

    /// The keys of a bucket below [`BUCKETS`].
    pub fn bucket(&mut self, bucket: usize) -> anyhow::Result<Vec<Restored>> {
        let mut file = BufReader::new(self.buckets[bucket].get_ref());
        file.rewind()?;
        let mut databases = BTreeMap::<u32, HashMap<Vec<u8>, Version>>::new();
        let (mut retired, retired_key) = (BTreeSet::new(), Names::UNSHARDED.retired());
        while !file.fill_buf()?.is_empty() {
            let mut len = [0; 4];
            file.read_exact(&mut len)?;
            let mut bytes = vec![0; u32::from_be_bytes(len) as usize];
            file.read_exact(&mut bytes)?;
            let record = Record::decode(Bytes::from(bytes))?;
            if record.is_of(&retired_key) {
                // A retired database is emptied before its next use, but not always through the log.
                retired = record::retired(&record.data)?;
                databases.retain(|stored, _| !retired.contains(stored));
            } else if !retired.contains(&record.database) {
                let keys = databases.entry(record.database).or_default();
                match record.kind() {
                    Kind::Delete => _ = keys.remove(&record.key[..]),
                    _ => keys
                        .entry(record.key.to_vec())
                        .or_default()
                        .apply(&record, record.time_ms >= self.exact_from.0),
                }
            }
        }
        let mut restored = Vec::new();
        for (stored, keys) in databases {
            let database = self.numbering.shown(stored).try_into().ok().and_then(Database::new);
            let database = database.context("a record names no database")?;
            for (name, mut version) in keys {
                let expires_at = version.expires_at;
                if expires_at.is_none_or(|at| !at.is_over(self.moment)) {
                    restored.push(Restored {
                        key: Key::new(database, name)?,
                        value: version.take_value(),
                        expires_at,
                    });
                }
            }
        }
        Ok(restored)
    }
}
