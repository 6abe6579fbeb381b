//! The data directory of a local cluster.
//!
//! ```text
//! DATA/tercet.json     what it is: format, workers by name, PostgreSQL's major version, cluster id (written last: until
//!                      then the directory is not in use)
//!      lock            held by the running `tercet up`
//!      running.json    how to reach it
//!      settings.json   the options that a start keeps if it leaves them out; no secret
//!      secrets/        cluster-secret, password (0700, files 0600)
//!      tls/            authorities and certificates, with --tls
//!      config/         PostgreSQL's configuration, written at every start
//!      databases/w1/   PostgreSQL's data
//!      postgresql/     PostgreSQL's programs, if they had to be fetched
//!      snapshots/      what SAVE and BGSAVE write, unless `snapshot-dir` is set
//!      logs/           one per part
//!      run/            sockets, unless the path does not do for one
//! ```
//!
//! **A run may be killed at any point, and the next one recovers.** Files are replaced atomically
//! through a temporary file next to them. The next run removes leftover temporary files once it
//! holds the lock. A directory that we have used before is accepted even if it holds foreign files.

use std::fs::{File, TryLockError};
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use rand::distr::{Alphanumeric, SampleString};
use serde::{Deserialize, Serialize};
use tercet_machine::places;

use crate::earlier;
use crate::text_file::read_text;

/// The format number of `tercet.json`. It is raised whenever an older `tercet` could no longer read the directory.
const FORMAT: u32 = 2;
pub const WORKERS_DEFAULT: u16 = 4;
const SECRET_CHARS: usize = 43; // 256 bits
/// The names of all entries that Tercet creates in a data directory, except the temporary files of [`DataDir::write`].
const ENTRIES: &[&str] = &[
    "tercet.json",
    "lock",
    "running.json",
    "settings.json",
    "secrets",
    "tls",
    "config",
    "databases",
    "postgresql",
    "snapshots",
    "logs",
    "run",
    // The Debian package makes its data directory the home of its user.
    PERSONAL_SECRET_FILE,
];
/// The file in a home directory with the cluster secret of that user's frontends and workers, unless they are given one.
pub const PERSONAL_SECRET_FILE: &str = ".tercet-cluster-secret";
/// The text between the worker's name and the timestamp in the name of a database directory that was set aside.
const SET_ASIDE: &str = ".set-aside-";

/// A data directory that may or may not exist.
#[derive(Clone, Debug)]
pub struct DataDir {
    root: PathBuf,
}

/// The contents of `tercet.json`, which describe the cluster in a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub(crate) format: u32,
    /// The workers to start. Each has its database here.
    pub workers: Vec<String>,
    /// Workers that have handed over their partitions. Their databases may still be here.
    pub drained: Vec<String>,
    pub postgres_major: u32,
    pub cluster_id: String,
}

impl Manifest {
    /// Creates the manifest of a new cluster, with a random cluster id.
    pub fn new(workers: Vec<String>, postgres_major: u32) -> Self {
        let random = Alphanumeric.sample_string(&mut rand::rng(), 12);
        let cluster_id = format!("local-{random}");
        Self { format: FORMAT, workers, drained: Vec::new(), postgres_major, cluster_id }
    }

    /// Returns the name for the next worker to be added. No current or drained worker has had that name.
    pub fn next_worker(&self) -> String {
        let number = |id: &String| id.strip_prefix('w')?.parse::<u32>().ok();
        let last = self.workers.iter().chain(&self.drained).filter_map(number).max();
        format!("w{}", last.unwrap_or_default().saturating_add(1))
    }

    /// Marks a worker as drained. Returns whether the manifest changed.
    pub fn drained(&mut self, id: &str) -> bool {
        Self::moved(&mut self.workers, &mut self.drained, id)
    }

    /// Marks a drained worker as in use again. Returns whether the manifest changed.
    pub fn stays(&mut self, id: &str) -> bool {
        Self::moved(&mut self.drained, &mut self.workers, id)
    }

    fn moved(from: &mut Vec<String>, to: &mut Vec<String>, id: &str) -> bool {
        let Some(at) = from.iter().position(|known| known == id) else { return false };
        to.push(from.remove(at));
        // Sort w10 after w9.
        to.sort_by(|a, b| (a.len(), a).cmp(&(b.len(), b)));
        true
    }
}

/// Returns the worker names `w1` to `w{n}`.
pub(crate) fn numbered(n: u16) -> Vec<String> {
    (1..=n).map(|n| format!("w{n}")).collect()
}

/// Whether a process serves this address. The kernel accepts connections for a paused one too, but
/// only a running one closes them.
fn answers(address: SocketAddr) -> std::io::Result<()> {
    const PROBE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);
    let stream = std::net::TcpStream::connect_timeout(&address, PROBE_TIMEOUT)?;
    stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
    stream.shutdown(std::net::Shutdown::Write)?;
    stream.peek(&mut [0]).map(drop)
}

/// The contents of `running.json`, which tell other commands how to reach the `tercet up` that is using the directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Running {
    pub pid: i32,
    pub control: PathBuf,
    pub run_dir: PathBuf,
    pub resp: SocketAddr,
    pub rest: SocketAddr,
    /// The RESP and REST addresses of `frontend2` and so on.
    #[serde(default)]
    pub more_frontends: Vec<[SocketAddr; 2]>,
    /// The TLS files for clients, if the frontend uses TLS.
    pub tls: Option<tercet_tls::Files>,
}

/// An exclusive lock on the directory, released on drop or when the process exits.
#[derive(Debug)]
pub struct Lock {
    _file: File,
}

impl DataDir {
    pub fn at(root: &Path) -> anyhow::Result<Self> {
        let root = std::path::absolute(root).with_context(|| format!("finding {}", root.display()))?;
        // Paths reach PostgreSQL's configuration and connection strings, which are text.
        anyhow::ensure!(
            root.to_str().is_some_and(|text| !text.contains(['\n', '\r'])),
            "{root:?} is not plain text"
        );
        Ok(Self { root })
    }

    /// Returns the data directory at `explicit`, or the user's default one if no path is given.
    pub fn locate(explicit: Option<&Path>) -> anyhow::Result<Self> {
        match explicit {
            Some(root) => Self::at(root),
            None => Self::at(&Self::default_root()?),
        }
    }

    pub fn default_root() -> anyhow::Result<PathBuf> {
        places::default_data_dir()
            .context("neither HOME nor XDG_DATA_HOME is set: say where the data goes with --data-dir")
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn snapshots(&self) -> PathBuf {
        self.root.join("snapshots")
    }

    pub fn logs(&self) -> PathBuf {
        self.root.join("logs")
    }

    pub fn tls(&self) -> PathBuf {
        self.root().join("tls")
    }

    pub fn config(&self) -> PathBuf {
        self.root.join("config")
    }

    pub fn databases(&self) -> PathBuf {
        self.root.join("databases")
    }

    pub fn programs(&self) -> PathBuf {
        places::downloads(&self.root)
    }

    pub fn run_dir(&self) -> PathBuf {
        self.root.join("run")
    }

    pub fn cluster_secret_file(&self) -> PathBuf {
        self.root.join("secrets").join("cluster-secret")
    }

    pub fn password_file(&self) -> PathBuf {
        self.root.join("secrets").join("password")
    }

    /// Returns the clients' password of the running cluster, or `None` if there is none or this user may not read its
    /// file.
    pub fn password(&self) -> Option<String> {
        read_text(&self.password_file()).ok()
    }

    /// Returns the record of the `tercet up` that is using this directory, if it answers on its socket. Checking
    /// the pid is not enough: pids are reused, and a killed process may linger as a zombie.
    pub fn running(&self) -> Option<Running> {
        let mut run =
            self.last_run().filter(|run| std::os::unix::net::UnixStream::connect(&run.control).is_ok())?;
        if !run.more_frontends.is_empty() {
            // Tools go to a frontend that is up.
            let mut all = [[run.resp, run.rest]].into_iter().chain(run.more_frontends.clone());
            let answering = all.find(|[_, rest]| answers(*rest).is_ok());
            [run.resp, run.rest] = answering.unwrap_or([run.resp, run.rest]);
        }
        Some(run)
    }

    /// The record of the latest run, whether or not it is still alive.
    pub fn last_run(&self) -> Option<Running> {
        serde_json::from_str(&read_text(&self.root.join("running.json")).ok()?).ok()
    }

    pub fn set_running(&self, running: &Running) -> anyhow::Result<()> {
        self.write("running.json", &serde_json::to_vec_pretty(running)?, 0o600)
    }

    pub fn clear_running(&self) {
        let _ = std::fs::remove_file(self.root.join("running.json"));
    }

    /// Fails if the directory has never been used by Tercet and contains foreign files.
    pub fn check_that_it_is_ours(&self) -> anyhow::Result<()> {
        // The lock file is the last thing that a first run creates while setting up.
        let was_in_use = self.root.join("lock").is_file() && self.databases().is_dir();
        if was_in_use || !self.root.exists() {
            return Ok(());
        }
        for entry in
            std::fs::read_dir(&self.root).with_context(|| format!("reading {}", self.root.display()))?
        {
            let name = entry?.file_name();
            if !ENTRIES.iter().any(|known| name == *known) && name != "lost+found" {
                bail!(
                    "{} is not a data directory of Tercet: it contains {name:?}. Choose an empty or new directory",
                    self.root.display()
                );
            }
        }
        Ok(())
    }

    /// Creates the directory if needed and locks it. Fails if it is not ours or is in use.
    pub fn take(&self, mode: u32) -> anyhow::Result<Lock> {
        self.check_that_it_is_ours()?;
        create_dir(&self.root, mode)?;
        create_dir(&self.logs(), 0o700)?;
        create_dir(&self.root.join("secrets"), 0o700)?;
        create_dir(&self.config(), mode)?;
        create_dir(&self.databases(), mode)?;
        let path = self.root.join("lock");
        let file = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(&path)
            .with_context(|| format!("opening {}", path.display()))?;
        match file.try_lock() {
            Ok(()) => {
                self.clear_unfinished()?;
                Ok(Lock { _file: file })
            }
            Err(TryLockError::WouldBlock) => Err(self.in_use()),
            Err(TryLockError::Error(error)) => bail!("locking {}: {error}", path.display()),
        }
    }

    /// The error for a second `tercet up` in this directory.
    pub fn in_use(&self) -> anyhow::Error {
        let who = self.running().map_or_default(|r| format!(" (process {}, RESP on {})", r.pid, r.resp));
        anyhow::anyhow!(
            "another `tercet up` runs on {}{who}: use that cluster, stop it first, or start this one with another \
             --data-dir and other ports",
            self.root.display()
        )
    }

    /// Removes the temporary files that a killed run left in [`Self::write`]. Nothing else writes
    /// to these directories.
    fn clear_unfinished(&self) -> anyhow::Result<()> {
        for dir in [&self.root, &self.root.join("secrets"), &self.config()] {
            for entry in std::fs::read_dir(dir).with_context(|| format!("reading {}", dir.display()))? {
                let entry = entry?;
                if is_unfinished(&entry.file_name().to_string_lossy()) && entry.file_type()?.is_file() {
                    let path = entry.path();
                    std::fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))?;
                }
            }
        }
        Ok(())
    }

    /// Reads the manifest; `None` if the directory is not initialised yet.
    pub fn manifest(&self) -> anyhow::Result<Option<Manifest>> {
        let path = self.root.join("tercet.json");
        let text = match read_text(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("reading {}", path.display())),
        };
        // The format is read first: a newer one may have other fields.
        #[derive(Deserialize)]
        struct Format {
            format: u32,
        }
        let format: Format =
            serde_json::from_str(&text).with_context(|| format!("reading {}", path.display()))?;

        let manifest = match format.format {
            FORMAT => serde_json::from_str(&text),
            earlier::FORMAT_NUMBERED => earlier::numbered_manifest(&text),
            other => bail!(
                "{} has format {other}, this tercet knows {FORMAT}: use the version of tercet that wrote it",
                path.display(),
            ),
        };
        manifest.map(Some).with_context(|| format!("reading {}", path.display()))
    }

    /// Writes the manifest durably. Until the first call the directory counts as uninitialised, and
    /// its databases may be incomplete.
    pub fn set_manifest(&self, manifest: &Manifest) -> anyhow::Result<()> {
        self.write("tercet.json", &serde_json::to_vec_pretty(manifest)?, 0o644)
    }

    /// The workers to start. An existing directory keeps its own, which only `tercet node add` and
    /// `tercet drain` change.
    pub fn agree_on_workers(
        &self,
        manifest: Option<&Manifest>,
        wanted: Option<u16>,
    ) -> anyhow::Result<Vec<String>> {
        let Some(Manifest { workers, .. }) = manifest else {
            return Ok(numbered(wanted.unwrap_or(WORKERS_DEFAULT)));
        };
        if let Some(wanted) = wanted.filter(|wanted| workers.len() != usize::from(*wanted)) {
            bail!(
                "the data in {} is that of {} workers, not {wanted}: leave --workers out and add workers to the running \
                 cluster with `tercet node add`, or use another --data-dir",
                self.root.display(),
                workers.len()
            );
        }
        Ok(workers.clone())
    }

    /// Keeps the clients' password where only the owner reads it; `None` removes it.
    pub fn set_password(&self, password: Option<&str>) -> anyhow::Result<()> {
        match password {
            Some(password) => self.write("secrets/password", password.as_bytes(), 0o600),
            None => match std::fs::remove_file(self.password_file()) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    Err(error).context("removing the old password")
                }
                _ => Ok(()),
            },
        }
    }

    /// Generates the cluster secret unless it exists.
    pub fn ensure_cluster_secret(&self) -> anyhow::Result<()> {
        if read_text(&self.cluster_secret_file()).is_ok_and(|secret| !secret.trim().is_empty()) {
            return Ok(());
        }
        self.write("secrets/cluster-secret", random_secret().as_bytes(), 0o600)
    }

    /// Replaces a file atomically and durably. The caller must hold the lock, because whoever takes it removes
    /// the temporary files.
    pub fn write(&self, name: &str, content: &[u8], mode: u32) -> anyhow::Result<()> {
        let path = self.root.join(name);
        tercet_os::file::replace(&path, mode, |mut file| file.write_all(content))
            .with_context(|| format!("writing {}", path.display()))
    }

    /// Renames a worker's database to a timestamped name. Returns the new path, or `None` if there
    /// was no database.
    pub fn set_aside(&self, worker: &str) -> anyhow::Result<Option<PathBuf>> {
        let database = self.databases().join(worker);
        if !database.exists() {
            return Ok(None);
        }
        let free = |n: u32| {
            let again = if n > 1 { format!("-{n}") } else { String::new() };
            let aside = self.databases().join(format!("{worker}{SET_ASIDE}{}{again}", now()));
            (!aside.exists()).then_some(aside)
        };
        let aside = (1..).find_map(free).context("no name is free")?;
        std::fs::rename(&database, &aside)
            .and_then(|()| File::open(self.databases())?.sync_all())
            .with_context(|| format!("setting {} aside", database.display()))?;
        Ok(Some(aside))
    }
}

/// Returns a new cluster secret.
pub fn random_secret() -> String {
    Alphanumeric.sample_string(&mut rand::rng(), SECRET_CHARS)
}

/// Whether this is one of our temporary files.
fn is_unfinished(name: &str) -> bool {
    name.strip_suffix(tercet_os::file::UNFINISHED).is_some_and(|of| !of.is_empty())
}

/// A timestamp for file names, such as `2026-12-19T23.51.09Z`. It avoids ISO 8601's colons, which
/// some tools need quoted.
fn now() -> String {
    jiff::Timestamp::now().strftime("%Y-%m-%dT%H.%M.%SZ").to_string()
}

/// Creates `dir` and any missing parents. `dir` itself gets `mode`, whatever the umask is.
pub fn create_dir(dir: &Path, mode: u32) -> anyhow::Result<()> {
    std::fs::create_dir_all(dir)
        .and_then(|()| std::fs::set_permissions(dir, std::fs::Permissions::from_mode(mode)))
        .with_context(|| format!("creating {}", dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dir() -> (tempfile::TempDir, DataDir) {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::at(&temp.path().join("data")).unwrap();
        (temp, dir)
    }

    #[test]
    fn a_directory_can_be_locked_only_once() {
        let (_temp, dir) = dir();
        let lock = dir.take(0o700).unwrap();
        let text = dir.take(0o700).unwrap_err().to_string();
        assert!(text.contains("another `tercet up` runs on"), "{text}");
        drop(lock);
        dir.take(0o700).unwrap();
    }

    #[test]
    fn a_foreign_directory_is_refused() {
        let (_temp, dir) = dir();
        std::fs::create_dir(dir.root()).unwrap();
        std::fs::write(dir.root().join("thesis.tex"), "x").unwrap();
        assert!(dir.take(0o700).unwrap_err().to_string().contains("thesis.tex"));
        assert_eq!(std::fs::read_dir(dir.root()).unwrap().count(), 1);
    }

    /// Simulates a run that was killed while it wrote each of its files, in a directory that also holds foreign
    /// files.
    #[test]
    fn temporary_files_of_a_killed_run_are_removed_and_foreign_files_stay() {
        let (_temp, dir) = dir();
        drop(dir.take(0o700).unwrap());
        let left = ["tercet.json.new", "running.json.new", "secrets/password.new", "config/w1.conf.new"];
        let others = ["core.4711", "notes.txt", ".tmpfiles", "databases/w1.new"];
        left.iter().chain(&others).for_each(|name| std::fs::write(dir.root().join(name), "{").unwrap());
        let lock = dir.take(0o700).unwrap();
        assert!(left.iter().all(|name| !dir.root().join(name).exists()));
        assert!(others.iter().all(|name| dir.root().join(name).exists()));
        dir.write("tercet.json", b"{}", 0o644).unwrap();
        assert_eq!(read_text(&dir.root().join("tercet.json")).unwrap(), "{}");
        drop(lock);
    }

    #[test]
    fn a_first_run_may_be_killed_while_it_makes_the_directory() {
        let (_temp, dir) = dir();
        let made = ["", "logs", "secrets", "config", "databases"];
        for n in 1..=made.len() {
            made[..n].iter().for_each(|name| std::fs::create_dir_all(dir.root().join(name)).unwrap());
            dir.take(0o700).unwrap();
            std::fs::remove_dir_all(dir.root()).unwrap();
        }
    }

    #[test]
    fn a_database_is_set_aside_under_a_name_of_its_own() {
        let (_temp, dir) = dir();
        let _lock = dir.take(0o700).unwrap();
        assert_eq!(dir.set_aside("w1").unwrap(), None);
        let aside = [1, 2, 3].map(|n| {
            std::fs::create_dir(dir.databases().join("w1")).unwrap();
            std::fs::write(dir.databases().join("w1/which"), n.to_string()).unwrap();
            dir.set_aside("w1").unwrap().unwrap()
        });
        assert!(
            aside.iter().zip(1..).all(|(aside, n)| read_text(&aside.join("which")).unwrap() == n.to_string())
        );
        let name = aside[0].file_name().unwrap().to_string_lossy().into_owned();
        assert!(name.starts_with("w1.set-aside-20") && !dir.databases().join("w1").exists(), "{name}");
    }

    #[test]
    fn the_manifest_fixes_the_workers() {
        let (_temp, dir) = dir();
        let _lock = dir.take(0o700).unwrap();
        assert_eq!(dir.manifest().unwrap(), None);
        assert_eq!(dir.agree_on_workers(None, None).unwrap().len(), usize::from(WORKERS_DEFAULT));
        let five = dir.agree_on_workers(None, Some(5)).unwrap();
        assert_eq!(five, ["w1", "w2", "w3", "w4", "w5"]);
        let manifest = Manifest::new(five.clone(), 15);
        dir.set_manifest(&manifest).unwrap();
        assert_eq!(dir.manifest().unwrap().as_ref(), Some(&manifest));
        assert_eq!(dir.agree_on_workers(Some(&manifest), None).unwrap(), five);
        let text = dir.agree_on_workers(Some(&manifest), Some(4)).unwrap_err().to_string();
        assert!(text.contains("5 workers") && text.contains("tercet node add"), "{text}");
    }

    #[test]
    fn a_drained_worker_is_recorded_and_not_started() {
        let mut manifest = Manifest::new(numbered(10), 15);
        assert!(manifest.drained("w9") && manifest.drained("w10"));
        assert!(!manifest.drained("w9") && !manifest.drained("w11"), "no news");
        assert_eq!(manifest.workers, numbered(8));
        assert_eq!(manifest.next_worker(), "w11", "not the name of one whose data may be there still");
        assert!(manifest.stays("w10") && manifest.stays("w9"));
        assert!(!manifest.stays("w9") && !manifest.stays("w11"), "no news, or none of ours");
        assert_eq!((manifest.workers, manifest.drained), (numbered(10), Vec::new()));
    }

    #[test]
    fn a_manifest_with_only_a_worker_count_is_understood() {
        let (_temp, dir) = dir();
        let _lock = dir.take(0o700).unwrap();
        let old = r#"{"format": 1, "workers": 3, "postgres_major": 15, "cluster_id": "local-x"}"#;
        std::fs::write(dir.root().join("tercet.json"), old).unwrap();
        let manifest = dir.manifest().unwrap().unwrap();
        assert_eq!(manifest, Manifest { cluster_id: "local-x".into(), ..Manifest::new(numbered(3), 15) });
        dir.set_manifest(&manifest).unwrap();
        assert_eq!(dir.manifest().unwrap(), Some(manifest));
    }

    #[test]
    fn a_newer_format_is_refused_and_a_broken_manifest_is_no_empty_directory() {
        let (_temp, dir) = dir();
        let _lock = dir.take(0o700).unwrap();
        std::fs::write(dir.root().join("tercet.json"), r#"{"format": 3, "shards": 9}"#).unwrap();
        assert!(dir.manifest().unwrap_err().to_string().contains("format 3"));
        std::fs::write(dir.root().join("tercet.json"), "").unwrap();
        assert!(dir.manifest().is_err());
    }

    #[test]
    fn secrets_are_private_and_stay() {
        use std::os::unix::fs::PermissionsExt;
        let (_temp, dir) = dir();
        let _lock = dir.take(0o711).unwrap();
        dir.ensure_cluster_secret().unwrap();
        let first = read_text(&dir.cluster_secret_file()).unwrap();
        dir.ensure_cluster_secret().unwrap();
        assert_eq!(read_text(&dir.cluster_secret_file()).unwrap(), first);
        assert_eq!(dir.cluster_secret_file().metadata().unwrap().permissions().mode() & 0o777, 0o600);
        dir.set_password(Some("p")).unwrap();
        assert_eq!(dir.password().as_deref(), Some("p"));
        dir.set_password(None).unwrap();
        assert_eq!(dir.password(), None);
    }
}
