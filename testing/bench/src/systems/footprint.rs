//! The memory and the disk space that a cluster takes.

use std::path::Path;

use serde::Serialize;
use tercet_harness::processes::resident_bytes;

use super::tercet::Tercet;

/// A footprint has the sizes of a cluster at one moment, in MiB. Each is a sum over all parts of a kind.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Footprint {
    /// The resident memory of the frontends that run.
    pub(crate) frontends: f64,
    /// The resident memory of the workers that run, without their PostgreSQL.
    pub(crate) workers: f64,
    /// The files of the databases' tables and indexes.
    pub(crate) databases: f64,
    /// The databases' write-ahead logs, which grow until they reach PostgreSQL's limit.
    pub(crate) wal: f64,
    /// The files of the archive, which grows with every write.
    pub(crate) archive: f64,
}

impl Footprint {
    /// Measures a cluster. The sizes come from its files, so they include databases that are down.
    pub(crate) async fn of(tercet: &Tercet) -> anyhow::Result<Self> {
        let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        let resident = |pids: &[i32]| mib(pids.iter().filter_map(|pid| resident_bytes(*pid)).sum());
        let pids = tercet.pids().await?;
        Ok(Self {
            frontends: resident(&pids.frontend),
            workers: resident(&pids.workers),
            databases: mib(bytes_under(tercet.up.dir(), Some("base"))),
            wal: mib(bytes_under(tercet.up.dir(), Some("pg_wal"))),
            archive: mib(tercet.archive.as_ref().map_or(0, |dir| bytes_under(dir.path(), None))),
        })
    }
}

/// Adds up the lengths of the files under `dir`. With a name in `only`, a file counts only if it lies under a directory
/// of that name. Files that vanish meanwhile are left out.
fn bytes_under(dir: &Path, only: Option<&str>) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => {
            bytes_under(&entry.path(), only.filter(|name| entry.file_name() != *name))
        }
        Ok(_) if only.is_none() => entry.metadata().map_or(0, |file| file.len()),
        _ => 0,
    });
    bytes.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_under_the_named_directories_count() {
        let dir = tempfile::tempdir().unwrap();
        for (path, bytes) in [("w1/base/5", 1), ("w2/base", 20), ("w2/pg_wal", 300)] {
            std::fs::create_dir_all(dir.path().join(path)).unwrap();
            std::fs::write(dir.path().join(path).join("file"), vec![0; bytes]).unwrap();
        }
        assert_eq!(
            [Some("base"), Some("none"), None].map(|only| bytes_under(dir.path(), only)),
            [21, 0, 321]
        );
    }
}
