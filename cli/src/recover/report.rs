//! The report of a recovery: what it has found on the disks, and what may be lost. It is printed as text or JSON before
//! anything is changed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use comfy_table::{Table, presets};
use indicatif::HumanBytes;
use serde::Serialize;
use tercet_cli::output::timestamp;
use tercet_common::{Database, Key, PARTITIONS, PartitionId, WorkerId};

use super::disk::Disk;
use super::doubtful::Doubtful;
use super::layout::{Repair, Selectable};
use super::log::Amendment;
use super::metadata::{Fate, Metadata};
use super::space::{self, stored_size};
use super::survivors::Survivors;
use super::versions::{Choice, Copies, DiskCopy, is_client_key};

/// A reason why a recovered key may differ from what clients last wrote. It is displayed as the heading of such keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, derive_more::Display)]
#[serde(rename_all = "snake_case")]
pub(super) enum Doubt {
    #[display("Keys that count as deleted, because one later disk lacks them and has collected tombstones")]
    TakenAsDeleted,
    #[display("Keys that stay, although replicas lack them and may have deleted them")]
    MayBeDeleted,
    #[display("Keys that may go back to an older version, because another is damaged or incomplete")]
    OlderVersion,
    #[display("Keys without a complete version, which answer with an error until they are replaced")]
    Unreadable,
    #[display("Keys that stay as a later disk has them, so that logged transactions skip them")]
    NewerThanLog,
    #[display("Keys that get their logged edits, but may lack earlier ones")]
    OlderThanLog,
    #[display("Keys whose logged changes are dropped, because they are incomplete or do not fit")]
    StepsUnusable,
    #[display("Keys of transactions behind a gap in the log, which are not replayed")]
    BehindGap,
    #[display("Parts of the transaction log that are lost, with changes to unknown keys")]
    LogIncomplete,
    #[display(
        "Keys whose changes in the logs of an earlier cluster's shards are left out, because the cluster that \
         was founded over its data may have written them since"
    )]
    EarlierShard,
    #[display(
        "Keys that get their value from the log of earlier disks, because a later disk has missed that write"
    )]
    FromEarlierLog,
    #[display(
        "Keys whose changes in the log of earlier disks are left out, because they may have been written since"
    )]
    OnlyInEarlierLog,
}

#[derive(Serialize, derive_more::Display)]
#[serde(untagged)]
pub(super) enum Report {
    Findings(Box<Findings>),
    #[display(
        "An earlier run has merged all data. Only the new configuration is missing, on {}.",
        list(unfinished)
    )]
    LastStep {
        unfinished: Vec<WorkerId>,
    },
}

impl Report {
    pub(super) fn of_last_step(disks: &[Disk]) -> Self {
        let unfinished = disks.iter().filter(|disk| disk.recovery.is_some());
        Self::LastStep { unfinished: unfinished.map(|disk| disk.worker.clone()).collect() }
    }

    /// Chooses `dir` for the values that the recovery drops in doubt, if there are any.
    pub(super) fn save_doubtful_keys_in(&mut self, dir: &Path) {
        if let Self::Findings(findings) = self {
            findings.doubtful_keys_dir = (!findings.doubtful.is_empty()).then(|| dir.to_owned());
        }
    }

    /// Fails if the merged data will not fit on some disk.
    pub(super) fn check_space(&self) -> anyhow::Result<()> {
        let Self::Findings(findings) = self else { return Ok(()) };
        let short = list(findings.workers.iter().filter(|worker| worker.lacks_room).map(|worker| &worker.id));
        ensure!(short.is_empty(), "the merged data will not fit on {short}. {}", space::ADVICE);
        Ok(())
    }
}

#[derive(Default, Serialize)]
pub(super) struct Findings {
    cluster: String,
    workers: Vec<Worker>,
    missing_workers: BTreeSet<WorkerId>,
    /// The number of copies that each key has in the new cluster. It is below `copies_wanted` if there are too few
    /// disks.
    copies: usize,
    copies_wanted: usize,
    /// Whether no disk has a ring configuration, so that the new one is made up from the rows.
    ring_lost: bool,
    /// Whether the stored cluster was founded over the rows of an earlier one with shards, so that the new cluster
    /// gets those shards.
    earlier_shards: bool,
    shards: usize,
    /// The number of keys that clients will find, without those that exist only in a transaction log.
    pub(super) keys: u64,
    pub(super) databases: Vec<Selectable>,
    /// The number of keys in databases that are flushed or spare, which clients will not find.
    pub(super) flushed_keys: u64,
    pub(super) metadata: BTreeMap<Metadata, Fate>,
    pub(super) replayed_keys: usize,
    pub(super) partitions_lost: usize,
    pub(super) partitions_without_quorum: usize,
    partitions_outdated: usize,
    pub(super) doubts: BTreeMap<Doubt, Doubted>,
    /// The directory in which the values that are dropped in doubt are saved, or `None` if there are none.
    pub(super) doubtful_keys_dir: Option<PathBuf>,
    #[serde(skip)]
    pub(super) doubtful: Doubtful,
    #[serde(skip)]
    named_keys_max: usize,
}

#[derive(Serialize)]
struct Worker {
    id: WorkerId,
    last_ran: Option<String>,
    configuration: Option<u64>,
    state: &'static str,
    partitions: usize,
    keys: u64,
    /// The number of client keys of which this worker has the version that stays.
    newest: u64,
    damaged_rows: u64,
    /// An estimate of the bytes that the recovery copies to this worker's disk.
    added_bytes: u64,
    /// The free bytes above the reserve on the worker's disk, or `None` if they are not checked. See [`Disk::room`].
    room_bytes: Option<u64>,
    /// Whether the free space is less than the bytes that will be added to all databases on the same file system.
    lacks_room: bool,
}

#[derive(Default, Serialize)]
pub(super) struct Doubted {
    count: usize,
    pub(super) keys: Vec<String>,
}

impl Findings {
    pub(super) fn new(survivors: &Survivors, logs: &[Amendment], named_keys_max: usize) -> Self {
        let Survivors { disks, old, new, .. } = survivors;
        let worker = |disk: &Disk| Worker {
            id: disk.worker.clone(),
            last_ran: disk.last_ran.map(timestamp),
            configuration: disk.config.as_ref().map(|config| config.epoch.0),
            state: match disk.recovery {
                Some(_) => "half recovered",
                None if survivors.is_outdated(disk) => "outdated",
                None => "latest",
            },
            partitions: PartitionId::all().filter(|id| survivors.is_replica(disk, *id)).count(),
            keys: 0,
            newest: 0,
            damaged_rows: 0,
            added_bytes: 0,
            room_bytes: None,
            lacks_room: false,
        };
        let held = Vec::from_iter(PartitionId::all().filter(|id| !survivors.is_lost(*id)));
        let whole = |id| survivors.replicas(id).filter(|(_, disk)| disk.record(id).holes.is_empty()).count();
        let mut findings = Self {
            cluster: old.cluster_id.clone(),
            workers: disks.iter().map(worker).collect(),
            missing_workers: old
                .members
                .iter()
                .map(|member| member.id.clone())
                .filter(|id| new.index_of(id).is_none())
                .collect(),
            copies: new.replicas.min(disks.len()),
            copies_wanted: new.replicas,
            ring_lost: !survivors.has_ring(),
            earlier_shards: survivors.has_earlier_shards(),
            shards: new.shards.len(),
            metadata: survivors.metadata_fates(),
            replayed_keys: logs.iter().map(|log| log.replayed.len()).sum(),
            partitions_lost: usize::from(PARTITIONS) - held.len(),
            partitions_without_quorum: held.iter().filter(|id| whole(**id) < survivors.quorum(**id)).count(),
            partitions_outdated: held.iter().filter(|id| survivors.is_only_outdated(**id)).count(),
            doubtful: Doubtful::of(logs),
            named_keys_max,
            ..Self::default()
        };
        logs.iter().flat_map(|log| &log.doubts).for_each(|(doubt, key)| findings.doubt(*doubt, Some(key)));
        survivors.left_out.iter().for_each(|key| findings.doubt(Doubt::EarlierShard, Some(key)));
        findings
    }

    pub(super) fn count(&mut self, survivors: &Survivors, copies: &Copies, choice: &Choice) {
        if let Some(row) = choice.row.as_ref().filter(|row| survivors.is_copied(row)) {
            for index in survivors.targets(copies.id.partition).filter(|index| !copies.held[*index].is(row)) {
                self.workers[index].added_bytes += stored_size(row);
            }
        }
        let kept = choice.client_key();
        for (worker, held) in self.workers.iter_mut().zip(&copies.held) {
            worker.keys += u64::from(held.row().is_some_and(is_client_key));
            worker.newest += u64::from(kept.is_some_and(|row| held.is(row)));
            worker.damaged_rows += u64::from(matches!(held, DiskCopy::Damaged(_)));
        }
        self.doubtful.note(copies, choice);
        if let Some(doubt) = choice.doubt {
            self.doubt(doubt, copies.key.as_ref());
        }
    }

    pub(super) fn add_layout(&mut self, Repair { databases, flushed_keys, fates, shown, .. }: Repair) {
        self.doubtful.layout = shown;
        self.keys = databases.iter().map(|database| database.keys).sum();
        (self.databases, self.flushed_keys) = (databases, flushed_keys);
        for (metadata, fate) in fates {
            let known = self.metadata.entry(metadata).or_insert(fate);
            *known = fate.max(*known);
        }
    }

    /// Records each disk's free space, and whether the copied data will fit. Call it once all keys are counted. `rooms`
    /// has the [room](Disk::room) of each disk.
    pub(super) fn add_rooms(&mut self, disks: &[Disk], rooms: Vec<Option<u64>>) {
        for (index, room) in rooms.into_iter().enumerate() {
            let device = disks[index].space.device;
            let sharing = (0..disks.len())
                .filter(|other| *other == index || device.is_some() && disks[*other].space.device == device);
            let added: u64 = sharing.map(|other| self.workers[other].added_bytes).sum();
            let worker = &mut self.workers[index];
            (worker.room_bytes, worker.lacks_room) = (room, room.is_some_and(|room| room < added));
        }
    }

    fn doubt(&mut self, doubt: Doubt, key: Option<&Key>) {
        // Receipts are not reported, because the connections that they belong to are gone.
        if key.is_some_and(|key| key.database() == Database::RECEIPTS) {
            return;
        }
        if matches!(doubt, Doubt::OnlyInEarlierLog | Doubt::NewerThanLog | Doubt::BehindGap)
            && let Some(metadata) = key.and_then(Metadata::defined_in)
        {
            self.metadata.entry(metadata).or_insert(Fate::Outdated);
        }
        let doubted = self.doubts.entry(doubt).or_default();
        doubted.count += 1;
        if let Some(key) = key.filter(|_| doubted.keys.len() < self.named_keys_max) {
            let name = key.as_bytes().escape_ascii();
            doubted.keys.push(match key.database() {
                Database::ZERO => name.to_string(),
                database => format!("{name} (stored database {database})"),
            });
        }
    }

    fn write_space(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for worker in self.workers.iter().filter(|worker| worker.added_bytes > 0) {
            let room = match worker.room_bytes {
                Some(bytes) => format!("It has {} free above its reserve", HumanBytes(bytes)),
                None => "Its free space is not checked, so make sure that this fits".to_owned(),
            };
            writeln!(f, "The disk of {} gets about {}. {room}.", worker.id, HumanBytes(worker.added_bytes))?;
        }
        Ok(())
    }

    fn write_metadata(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.ring_lost {
            writeln!(
                f,
                "- The ring configuration is LOST. Deleted and flushed keys may be back. The workers get equal weights, \
                 and no zones unless --zone names them. The number of shards is {}.",
                self.shards
            )?;
        }
        for (metadata, fate) in &self.metadata {
            writeln!(f, "- {}", metadata.explanation(*fate))?;
            for Selectable { database, stored_as, keys } in
                self.databases.iter().filter(|_| *metadata == Metadata::Numbering)
            {
                write!(f, "    SELECT {database} finds the {keys} keys of stored database {stored_as}")?;
                match *database < Database::CLIENTS_DEFAULT {
                    true => writeln!(f)?,
                    false => writeln!(f, ", if the setting `databases` is above {database}")?,
                }
            }
        }
        Ok(())
    }

    fn table(&self) -> Table {
        let mut table = Table::new();
        let header = ["worker", "last ran", "ring", "state", "partitions", "keys", "newest", "damaged"];
        table.load_style(presets::UTF8_FULL_CONDENSED).set_header(header);
        for worker in &self.workers {
            table.add_row([
                worker.id.to_string(),
                worker.last_ran.clone().unwrap_or_default(),
                worker.configuration.map_or_default(|number| number.to_string()),
                worker.state.to_owned(),
                worker.partitions.to_string(),
                worker.keys.to_string(),
                worker.newest.to_string(),
                worker.damaged_rows.to_string(),
            ]);
        }
        table
    }
}

fn list<'a>(workers: impl IntoIterator<Item = &'a WorkerId>) -> String {
    Vec::from_iter(workers.into_iter().map(WorkerId::as_str)).join(", ")
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Found of cluster `{}`:\n{}", self.cluster, self.table())?;
        writeln!(
            f,
            "Keys that stay: {}. Keys that the transaction log then writes: {}.",
            self.keys, self.replayed_keys
        )?;
        if self.earlier_shards {
            writeln!(
                f,
                "This cluster was founded over the data of one with shards, and has never served. The new cluster gets \
                 {} shards, which replay their logs.",
                self.shards
            )?;
        }
        if self.flushed_keys > 0 {
            writeln!(f, "Keys in flushed databases, which clients will not find: {}.", self.flushed_keys)?;
        }
        self.write_space(f)?;
        writeln!(
            f,
            "\nWhat may be lost:\n- Every write after the moment of the latest disk, and earlier ones that only lost copies had."
        )?;
        for (count, what) in [
            (
                self.partitions_lost,
                match self.ring_lost {
                    true => "have no key here. They were empty, or THEIR KEYS ARE LOST",
                    false => "have no replica here. THEIR KEYS ARE LOST, or go back to leftovers of any age",
                },
            ),
            (self.partitions_without_quorum, "have no quorum here, and may lack earlier writes too"),
            (
                self.partitions_outdated,
                "are only on outdated disks, and may lack their part of a transaction or a flush",
            ),
        ] {
            if count > 0 {
                writeln!(f, "- {count} of {PARTITIONS} partitions {what}.")?;
            }
        }
        self.write_metadata(f)?;
        for (doubt, Doubted { count, keys }) in &self.doubts {
            writeln!(f, "- {doubt}: {count}")?;
            keys.iter().try_for_each(|key| writeln!(f, "    {key}"))?;
            if *count > self.named_keys_max {
                writeln!(f, "    (--keys {count} names all)")?;
            }
        }
        if let Some(dir) = &self.doubtful_keys_dir {
            writeln!(
                f,
                "The values that are dropped in doubt are saved first, in {}, as files that `tercet import` loads.",
                dir.display()
            )?;
        }
        let members = list(self.workers.iter().map(|worker| &worker.id));
        write!(
            f,
            "\nThe new cluster consists of {members}. It has a new identity, and an archive needs a new location."
        )?;
        if !self.missing_workers.is_empty() {
            write!(
                f,
                "\nShut out for good, unless they come with empty databases: {}.",
                list(&self.missing_workers)
            )?;
        }
        if self.copies < self.copies_wanted {
            write!(
                f,
                "\nEach key has only {} of {} copies until more workers have joined.",
                self.copies, self.copies_wanted
            )?;
        }
        Ok(())
    }
}
