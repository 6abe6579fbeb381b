//! Defines the names of an archive's objects, and the *documents* among them: the small JSON objects that
//! identify the archive ([`ArchiveIdentity`]), record a run's progress ([`Head`]) or describe a base backup ([`Base`]).

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use anyhow::{Context, ensure};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tercet_common::UnixMillis;
use tercet_core::transactions::names::Names;
use tercet_home::Claim;
use tercet_ring::Partitions;
use tercet_ring::shards::SHARDS_MAX;

use crate::frame::{Link, hash};

pub(crate) const UNSHARDED_FORMAT: u32 = 1;
/// The archive's format number from the first resharding on. Releases without shards must refuse this format,
/// because they would mistake the end of the first track for the latest moment.
pub(crate) const SHARDED_FORMAT: u32 = 2;
/// The name of the archive's directory that contains all tracks except the one from before the first
/// resharding.
pub(crate) const TRACKS: &str = "shards";
/// The name of the object that marks a location as an archive, and holds its format, id and claim.
pub(crate) const OWNER: &str = "archive";
/// The size, in bytes, at which an archive object takes no further frame.
pub(crate) const OBJECT_BYTES: usize = 8 * 1024 * 1024;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ArchiveIdentity {
    pub(crate) format: u32,
    /// The archive's random id. The cluster draws it, and keeps it with its data.
    pub(crate) id: u64,
    /// The claim that tells the owner from its copies, which have the same id. Release 0.8.0 and earlier write none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) claim: Option<Claim>,
}

impl ArchiveIdentity {
    /// Returns the archive's id, or an error if the archive has a format that this release does not
    /// know.
    pub(crate) fn known_id(&self) -> anyhow::Result<u64> {
        ensure!(
            (UNSHARDED_FORMAT..=SHARDED_FORMAT).contains(&self.format),
            "the archive has format {}, and this release knows those up to {SHARDED_FORMAT}",
            self.format
        );
        Ok(self.id)
    }
}

/// Names a *track*: the archive of one shard for one *period*, which is the time between two reshardings.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, smart_default::SmartDefault)]
pub struct TrackId {
    /// The number of the ring configuration that began the period; 0 before the first resharding.
    pub period: u64,
    #[default(1)]
    pub count: usize,
    /// The index of the track's shard within its period, from 0 to `count - 1`.
    pub nth: usize,
}

impl TrackId {
    pub(crate) fn names(self) -> Names {
        Names { partitions: Partitions::split(self.count).nth(self.nth).expect("`nth` is below `count`") }
    }

    /// Iterates over the ids of all tracks of this track's period, itself included.
    pub(crate) fn siblings(self) -> impl Iterator<Item = Self> {
        (0..self.count).map(move |nth| Self { nth, ..self })
    }

    /// Returns the track's directory within the archive, or `None` for the first track, which lies
    /// at the top.
    pub(crate) fn directory(self) -> Option<String> {
        (self.period > 0).then(|| format!("{TRACKS}/{:06}-{}-of-{}", self.period, self.nth + 1, self.count))
    }

    pub(crate) fn parse(directory: &str) -> Option<Self> {
        let (period, shard) = directory.split_once('/')?.1.split_once('-')?;
        let (number, count) = shard.split_once("-of-")?;
        let nth = number.parse::<usize>().ok()?.checked_sub(1)?;
        let id = Self { period: period.parse().ok()?, count: count.parse().ok()?, nth };
        (nth < id.count && id.count <= SHARDS_MAX && id.directory()? == directory).then_some(id)
    }

    /// Prefixes a message about one of this track's objects with the track's directory, if it has
    /// one.
    pub(crate) fn locate(self, message: impl fmt::Display) -> String {
        self.directory()
            .map_or_else(|| format!("{message:#}"), |directory| format!("in {directory}: {message:#}"))
    }
}

/// Identifies a run, which is a stretch of archived writes without a gap, by its track and its number. The
/// text form is the argument of `--run`, such as `2` or `shards/000007-1-of-3/2`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RunId {
    pub(crate) track: TrackId,
    pub(crate) number: u64,
}

impl fmt::Display for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.track.directory().iter().try_for_each(|directory| write!(f, "{directory}/"))?;
        self.number.fmt(f)
    }
}

impl FromStr for RunId {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (track, number) = match text.rsplit_once('/') {
            Some((directory, number)) => (TrackId::parse(directory), number),
            None => (Some(TrackId::default()), text),
        };
        let (track, number) =
            track.zip(number.parse().ok()).context("expected a run such as 2 or shards/000007-1-of-3/2")?;
        Ok(Self { track, number })
    }
}

/// The document that records how far a run's log has come at least. It reveals the loss of the last
/// log objects, and proves that nothing was written in a quiet time.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) run_id: u64,
    pub(crate) began: UnixMillis,
    pub(crate) end: Link,
    /// The time up to which the log is complete: the frames before `end` hold every change before
    /// it.
    pub(crate) until: UnixMillis,
    /// The position at which the run's log starts, if the log has every change since its period began. Only
    /// such a run can continue from the previous period without a base backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) origin: Option<Link>,
    /// The number of the ring configuration in which the shard's transaction log was closed at `end`, if it
    /// was. The closing marks the end of the period only if the very next configuration is the resharding.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) closed_in: Option<u64>,
}

/// The document that describes a base backup, which is a scan of all keys. Each key appears as it
/// was at some time between `start` and `from`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Base {
    /// The position in the log from which changes are replayed on top of this base backup.
    pub(crate) start: Link,
    /// The earliest moment that can be restored from this base backup.
    pub(crate) from: UnixMillis,
    /// The hash of the last frame of each *part*, in order. Parts are the objects that hold the base backup's
    /// frames, and the hashes name them. The first part begins at the default link.
    pub(crate) parts: Vec<u128>,
}

impl Base {
    pub(crate) fn name(&self, run: u64) -> String {
        format!("{run:06}/bases/{:012}-{}", self.start.number, self.from.0)
    }

    pub(crate) fn is_name(name: &str) -> bool {
        let numbers = name.splitn(3, '/').nth(2).and_then(|rest| rest.split_once('-'));
        numbers.is_some_and(|(start, from)| {
            start.len() >= 12 && start.parse::<u64>().is_ok() && from.parse::<i64>().is_ok()
        })
    }

    pub(crate) fn part_name(&self, run: u64, hash: u128) -> String {
        format!("{run:06}/parts/{:012}/{hash:032x}", self.start.number)
    }

    pub(crate) fn part_names(&self, run: u64) -> impl Iterator<Item = String> {
        self.parts.iter().map(move |hash| self.part_name(run, *hash))
    }
}

/// Parses the object name of a base backup's part, and returns the number of the log frame from which that
/// backup is replayed. Returns `None` if the name is not that of a part.
pub(crate) fn start_of_part(name: &str) -> Option<u64> {
    let rest = name.splitn(3, '/').nth(2)?;
    let (start, hash) = rest.split_once('/')?;
    let (start, hash) = (start.parse().ok()?, u128::from_str_radix(hash, 16).ok()?);
    (rest == format!("{start:012}/{hash:032x}")).then_some(start)
}

/// Whether a file or directory with this name could belong to an archive. Listings skip all other names.
pub(crate) fn may_be_own(name: &str) -> bool {
    [OWNER, TRACKS, "head", "log", "bases", "parts"].contains(&name)
        || name.split('-').all(|word| word == "of" || word.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Parses the name of a run's directory, such as `000002`, and returns the run's number. Returns `None` for
/// any other name.
pub(crate) fn run_of(directory: &str) -> Option<u64> {
    directory.parse().ok().filter(|run| format!("{run:06}") == directory)
}

/// Whether a directory holds an archive, or the remains of one.
pub fn is_archive(directory: &Path) -> bool {
    let mut names = directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.any(|name| name == OWNER || name == TRACKS || name.to_str().and_then(run_of).is_some())
}

pub(crate) fn head_name(run: u64) -> String {
    format!("{run:06}/head")
}

/// The facts that the name of an archived log object states: the numbers of its first and its last frame, and
/// the time up to which the last frame makes the log complete.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogObject {
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) until: UnixMillis,
}

impl LogObject {
    pub(crate) fn name(&self, run: u64) -> String {
        format!("{run:06}/log/{:012}-{:012}-{}", self.first, self.last, self.until.0)
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (first, rest) = name.rsplit('/').next()?.split_once('-')?;
        let (last, until) = rest.split_once('-')?;
        let object = Self {
            first: first.parse().ok()?,
            last: last.parse().ok()?,
            until: UnixMillis(until.parse().ok()?),
        };
        (object.name(run_of(name.split('/').next()?)?) == name).then_some(object)
    }
}

fn checksum_line(json: &[u8]) -> Vec<u8> {
    format!("\n{:032x}\n", hash(json)).into_bytes()
}

/// Encodes a document for the archive as one line of JSON, followed by a line with its hash.
pub(crate) fn encode(document: &impl Serialize) -> Bytes {
    let mut bytes = serde_json::to_vec(document).expect("documents are plain data");
    bytes.extend(checksum_line(&bytes));
    bytes.into()
}

pub(crate) fn decode<T: DeserializeOwned>(name: &str, bytes: &[u8]) -> anyhow::Result<T> {
    let (json, rest) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n').unwrap_or(0));
    ensure!(rest == checksum_line(json), "{name} is damaged: its checksum is wrong");
    serde_json::from_slice(json).with_context(|| format!("{name} is damaged"))
}
