//! The directory of a backup.
//!
//! ```text
//! data.rdb        keys and function libraries; Redis can load it, too
//! users.acl       the users, as ACL LIST shows them, with hashed passwords
//! indexes.bin     the definitions of the search indexes, if there are any
//! manifest.json   format, moment and checksums; written last, so it marks a complete backup
//! progress.json   only while the backup is unfinished
//! ```

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tercet_cli::text_file::read_text;

use super::rdb_writer::for_each_chunk;
use super::snapshot::{Snapshot, left_out, moments};
use super::write_whole;

pub(super) const DATA: &str = "data.rdb";
pub(super) const USERS: &str = "users.acl";
pub(super) const INDEXES: &str = "indexes.bin";
pub(super) const MANIFEST: &str = "manifest.json";
pub(super) const PROGRESS: &str = "progress.json";

/// The format number of a backup. It is raised whenever an older `tercet` could not restore the backup.
const FORMAT: u32 = 1;

#[derive(Debug, Serialize, Deserialize, derive_more::Display)]
#[display(
    "the backup is {}: {keys} keys{} as of {}{}",
    if damaged.is_empty() { "complete" } else { "INCOMPLETE" },
    pattern.as_ref().map_or_default(|pattern| format!(" that match {pattern}")),
    moments(moment, last_moment.as_deref()),
    left_out(damaged)
)]
pub(super) struct Manifest {
    format: u32,
    pub(super) moment: String,
    /// The latest moment of any shard, if they differ. `moment` is the earliest.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_moment: Option<String>,
    pub(super) keys: u64,
    /// The pattern of `--match`. With one, the backup has no functions, no search indexes, and only the user `default`.
    #[serde(rename = "match", skip_serializing_if = "Option::is_none")]
    pattern: Option<String>,
    /// The keys that were left out because they are damaged.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) damaged: Vec<String>,
    pub(super) sha256: BTreeMap<String, String>,
}

impl Manifest {
    /// Marks the files in `dir` as a complete backup.
    pub(super) fn seal(dir: &Path, snapshot: Snapshot, pattern: Option<String>) -> anyhow::Result<Self> {
        let Snapshot { moment, last_moment, keys_read: keys, damaged, .. } = snapshot;
        let manifest = Self {
            format: FORMAT,
            moment,
            last_moment,
            keys,
            pattern,
            damaged,
            sha256: checksums(dir, dir.join(INDEXES).exists())?,
        };
        write_json(&dir.join(MANIFEST), &manifest)?;
        Ok(manifest)
    }

    pub(super) fn has_indexes(&self) -> bool {
        self.sha256.contains_key(INDEXES)
    }

    /// Reads the manifest and checks every file against it.
    pub(super) fn verify(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(MANIFEST);
        ensure!(
            !dir.is_file(),
            "{} is a file, and a backup is a directory: try `tercet import`",
            dir.display()
        );
        ensure!(path.exists(), "{} holds no complete backup: {MANIFEST} is missing", dir.display());
        let format =
            &read_json::<BTreeMap<String, serde_json::Value>>(&path)?.remove("format").unwrap_or_default();
        ensure!(*format == FORMAT, "the backup has format {format}: use the version of tercet that wrote it");
        let manifest: Self = read_json(&path)?;
        let checksums = checksums(dir, manifest.has_indexes())?;
        if let Some(name) = manifest.sha256.keys().find(|name| !checksums.contains_key(*name)) {
            bail!("{MANIFEST} lists the file {name:?}, which this version of tercet cannot restore");
        }
        for (name, actual) in checksums {
            ensure!(manifest.sha256.get(&name) == Some(&actual), "{name} is damaged: its checksum is wrong");
        }
        Ok(manifest)
    }
}

fn checksums(dir: &Path, has_indexes: bool) -> anyhow::Result<BTreeMap<String, String>> {
    let checksum = |name: &str| {
        let (path, mut hash) = (dir.join(name), Sha256::new());
        File::open(&path)
            .and_then(|file| for_each_chunk(&file, 0..u64::MAX, |chunk| hash.update(chunk)))
            .with_context(|| format!("reading {}", path.display()))?;
        Ok((name.to_owned(), hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect()))
    };
    [DATA, USERS].into_iter().chain(has_indexes.then_some(INDEXES)).map(checksum).collect()
}

pub(super) fn read_json<T: DeserializeOwned>(path: &Path) -> anyhow::Result<T> {
    let read = || anyhow::Ok(serde_json::from_str(&read_text(path)?)?);
    read().with_context(|| format!("reading {}", path.display()))
}

pub(super) fn write_json(path: &Path, value: &impl Serialize) -> anyhow::Result<()> {
    write_whole(path, |file| Ok(serde_json::to_writer_pretty(file, value)?))
}
