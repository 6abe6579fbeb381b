//! The directory of a seed's archive, and what an operator sees of the archive's progress. The directory is a real one.

use std::fs;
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
pub(super) async fn has_caught_up(run: &Run, moment: Duration) -> Result<(), String> {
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
