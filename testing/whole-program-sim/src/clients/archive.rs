//! The directory of a seed's archive and snapshots, and what an operator sees of the archive's progress. The directory is
//! a real one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use tercet_config::Location;
use tercet_monitoring::status::ArchiveStatus;

use super::http;
use crate::os::clock;
use crate::run::Run;
use crate::scenario::frontend_name;

/// The archive's path. Frontends tell each other about it, so it must be the same in every run of a seed.
const PATH: &str = "/proc/self/cwd/archive";

pub(crate) fn location() -> Location {
    Location::Directory(PATH.into())
}

pub(crate) fn snapshot_dir() -> PathBuf {
    Path::new(PATH).with_file_name("snapshots")
}

/// The inode, length and time of the last change of each file and directory of the archive and the snapshots.
pub(crate) struct Files(BTreeMap<PathBuf, (u64, u64, i64, i64)>);

impl Files {
    pub(crate) fn list() -> Self {
        let (mut files, mut unread) = (BTreeMap::new(), vec![PathBuf::from(PATH), snapshot_dir()]);
        while let Some(path) = unread.pop() {
            let Ok(file) = path.metadata() else { continue };
            if file.is_dir() {
                unread.extend(path.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()));
            }
            files.insert(path, (file.ino(), file.len(), file.mtime(), file.mtime_nsec()));
        }
        Self(files)
    }

    /// Returns the paths that have been written, created or deleted since this list was made.
    pub(crate) fn changed(&self) -> BTreeSet<PathBuf> {
        let now = Self::list();
        let paths = self.0.keys().chain(now.0.keys());
        paths.filter(|path| self.0.get(*path) != now.0.get(*path)).cloned().collect()
    }
}

/// A temporary directory, which holds the archive because it is the process's working directory. It is deleted when this
/// is dropped.
pub(crate) struct Directory(PathBuf);

impl Directory {
    pub(crate) fn create() -> Self {
        let path = std::env::temp_dir().join(format!("tercet-whole-sim-{:010}", std::process::id()));
        // A seed that has panicked may have had the same process id.
        _ = fs::remove_dir_all(&path);
        fs::create_dir(&path).and_then(|()| std::env::set_current_dir(&path)).expect("a temporary directory");
        Self(path)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        _ = fs::remove_dir_all(&self.0);
    }
}

/// Checks that the archive, if there is one, can restore every moment up to the simulated time `moment`.
pub(crate) async fn has_caught_up(run: &Run, moment: Duration) -> Result<(), String> {
    for frontend in (0..run.scenario.frontends).filter(|_| run.scenario.has_archive) {
        let elapsed = clock::now() - moment;
        let is_current = |it: &ArchiveStatus| {
            it.has_base && it.problem.is_none() && Duration::from_millis(it.lag_ms) < elapsed
        };
        let status = status(frontend).await;
        if !status.as_ref().is_some_and(is_current) {
            return Err(format!("the archive stays behind: {} says {status:?}", frontend_name(frontend)));
        }
    }
    Ok(())
}

async fn status(frontend: usize) -> Option<ArchiveStatus> {
    let (_, body) = http::request(frontend, "GET", "/admin/status").await?;
    serde_json::from_value(serde_json::from_str::<Value>(&body).ok()?.get_mut("archive")?.take()).ok()
}

/// Counts the gaps of the archive, if there is one. Each gap begins a further run, which has a numbered directory.
pub(super) fn gaps(run: &Run) -> usize {
    let entries = |dir: &Path| dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let is_run = |path: &PathBuf| path.join("head").exists();
    let root = Path::new(PATH);
    let tracks = entries(&root.join("shards")).chain([root.to_owned()]).filter(|_| run.scenario.has_archive);
    tracks.map(|track| entries(&track).filter(is_run).count().saturating_sub(1)).sum()
}
