//! Saves the values that a recovery drops although that may be wrong, so that `tercet import` can bring them back. Each
//! kind of doubt gets an RDB file of its own, because an operator may want the keys of one kind and not of another.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use tercet_common::{Content, Key, PartitionId};
use tercet_coordinator::databases::numbering::Layout;
use tercet_session::rdb_writer::Writer;

use super::layout::selected_as;
use super::log::{Amendment, Edits};
use super::merge::Walk;
use super::report::Doubt;
use super::survivors::Survivors;
use super::versions::{Choice, Copies};

pub(super) const ADVICE: &str = "To bring saved keys back, run `tercet import FILE --merge` before applications write: it \
    replaces keys of the same name. `tercet import FILE --verify` lists the keys that it would change.";

/// A value that the recovery drops: `content` with these logged `edits`, and the doubt about dropping it.
#[derive(Clone)]
pub(super) struct Dropped {
    pub(super) doubt: Doubt,
    pub(super) key: Key,
    pub(super) content: Content,
    pub(super) edits: Vec<u8>,
}

impl Dropped {
    pub(super) fn whole(doubt: Doubt, key: Key, content: Content) -> Self {
        Self { doubt, key, content, edits: Vec::new() }
    }
}

/// The places of the clients' values that a recovery drops in doubt, as its survey has found them.
#[derive(Default)]
pub(super) struct Doubtful {
    /// The partitions in which keys are taken as deleted. Their rows are read again, since there can be any number.
    partitions: BTreeSet<PartitionId>,
    logged: Vec<Dropped>,
    /// The [replayed keys](Amendment::replayed) of all logs.
    replayed: BTreeMap<Key, Option<Edits>>,
    /// The replayed keys whose log [is incomplete](Amendment::is_incomplete).
    may_be_set_back: BTreeSet<Key>,
    /// The new cluster's layout, which gives each key the number of its database in the files.
    pub(super) layout: Layout,
}

/// A complete file of saved keys.
#[derive(derive_more::Display)]
#[display("{doubt}: {keys} saved in {}", path.display())]
pub(super) struct Saved {
    pub(super) doubt: Doubt,
    pub(super) path: PathBuf,
    keys: u64,
}

impl Doubtful {
    pub(super) fn of(logs: &[Amendment]) -> Self {
        let is_value = |it: &&Dropped| !it.key.database().is_hidden() && it.content != Content::Tombstone;
        let logged = logs.iter().flat_map(|log| &log.dropped).filter(is_value).cloned().collect();
        let incomplete = logs.iter().filter(|log| log.is_incomplete);
        Self {
            logged,
            may_be_set_back: incomplete.flat_map(|log| log.replayed.keys().cloned()).collect(),
            replayed: logs.iter().flat_map(|log| log.replayed.clone()).collect(),
            ..Self::default()
        }
    }

    pub(super) fn note(&mut self, copies: &Copies, choice: &Choice) {
        if is_taken_as_deleted(copies, choice) {
            self.partitions.insert(copies.id.partition);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.partitions.is_empty() && self.logged.is_empty()
    }

    /// Writes the files into the new directory `dir`, which only its owner may read, and makes them durable.
    pub(super) async fn save(&self, survivors: &Survivors, dir: &Path) -> anyhow::Result<Vec<Saved>> {
        let parent = dir.parent().unwrap_or(dir);
        std::fs::create_dir_all(parent)?;
        DirBuilder::new().mode(0o700).create(dir)?;
        let mut files = Files { survivors, doubtful: self, dir, open: BTreeMap::new() };
        for &partition in &self.partitions {
            let mut walk = Walk::new(survivors, partition);
            while let Some(stretch) = walk.next().await? {
                for (copies, _) in
                    stretch.iter().filter(|(copies, choice)| is_taken_as_deleted(copies, choice))
                {
                    files.add_newest(copies).await?;
                }
            }
        }
        for dropped in &self.logged {
            files.add(dropped).await?;
        }
        let finish = |(writer, saved): (Writer, Saved)| writer.finish().map(|()| saved);
        let saved = files.open.into_values().map(finish).collect::<Result<_, _>>()?;
        [dir, parent].into_iter().try_for_each(|dir| File::open(dir)?.sync_all())?;
        Ok(saved)
    }
}

fn is_taken_as_deleted(copies: &Copies, choice: &Choice) -> bool {
    choice.doubt == Some(Doubt::TakenAsDeleted)
        && copies.database().is_some_and(|database| !database.is_hidden())
}

/// The files that are being written. Each is created with its first key.
struct Files<'a> {
    survivors: &'a Survivors,
    doubtful: &'a Doubtful,
    dir: &'a Path,
    open: BTreeMap<Doubt, (Writer, Saved)>,
}

impl Files<'_> {
    /// Adds the newest complete version of a key that is taken as deleted, with the edits that the log has for it.
    async fn add_newest(&mut self, copies: &Copies) -> anyhow::Result<()> {
        let flush = self.survivors.flush(copies.id.partition);
        let versions = copies.versions().into_iter();
        for row in versions.take_while(|row| row.content != Content::Tombstone && !row.is_flushed_by(flush)) {
            let mut dropped = Dropped::whole(Doubt::TakenAsDeleted, row.key.clone(), row.content.clone());
            match self.doubtful.replayed.get(&row.key) {
                // This version may stem from a batch that the log has lost.
                Some(None) if self.doubtful.may_be_set_back.contains(&row.key) => {
                    dropped.doubt = Doubt::LogIncomplete;
                }
                // The log has a later value or a deletion, which an import must not undo.
                Some(None) => break,
                Some(Some(edits)) => {
                    dropped.content = row.content.expiring(edits.expires_at);
                    dropped.edits.clone_from(&edits.bytes);
                }
                None => {}
            }
            if self.add(&dropped).await? {
                break;
            }
        }
        Ok(())
    }

    /// Adds a value to the file of its doubt. Returns `false` if it is incomplete, or its database is flushed.
    async fn add(&mut self, Dropped { doubt, key, content, edits }: &Dropped) -> anyhow::Result<bool> {
        let Some(database) = selected_as(&self.doubtful.layout, key.database()) else { return Ok(false) };
        let Some(value) = self.survivors.load(key, content, edits).await? else { return Ok(false) };
        let (writer, saved) = match self.open.entry(*doubt) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(missing) => {
                // The file is named like the doubt in the report's JSON.
                let name = serde_json::to_value(doubt)?;
                let path = self.dir.join(name.as_str().unwrap_or_default()).with_extension("rdb");
                let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
                missing.insert((Writer::new(file)?, Saved { doubt: *doubt, path, keys: 0 }))
            }
        };
        let entry = tercet_commands::Entry {
            value,
            expires_at: content.expires_at(),
            is_blessed: content.is_blessed(),
        };
        writer.key(database.into(), key.as_bytes(), &entry)?;
        saved.keys += 1;
        Ok(true)
    }
}
