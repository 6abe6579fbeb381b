//! `tercet backup`: copies a snapshot into a directory, with a resume point after each page.

use std::fs::{DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use tercet_cli::output;

use super::manifest::{DATA, INDEXES, MANIFEST, Manifest, PROGRESS, USERS, read_json, write_json};
use super::rdb_writer::{ResumePoint, Writer};
use super::selection::Selection;
use super::snapshot::{Snapshot, is_gone};
use super::terms::exit_code;
use super::{keys_bar, write_whole};
use crate::client::{Client, ClusterAt};

/// The most snapshots that one run of a backup tries. A backup starts over if its snapshot is gone.
const ATTEMPTS: usize = 3;

/// Save all keys as of one moment, with functions and users, while clients keep working
///
/// Run it again with the same directory to resume a backup that was interrupted.
#[derive(clap::Args, Debug)]
pub struct BackupArgs {
    /// A new or empty directory
    dir: PathBuf,
    #[command(flatten)]
    selection: Selection,
    /// Exit with 0 although damaged keys are left out
    #[arg(long)]
    allow_incomplete: bool,
    #[command(flatten)]
    cluster: ClusterAt,
}

pub fn run(args: &BackupArgs) -> anyhow::Result<ExitCode> {
    ensure!(
        !tercet_archive::is_mistaken_path(&args.dir.to_string_lossy()),
        "a backup goes to a local directory; if you do mean a directory of that name, begin it with ./"
    );
    let manifest = backup(&mut args.cluster.connect()?, &args.dir, &args.selection)?;
    output::print(&manifest);
    Ok(exit_code(manifest.damaged.is_empty(), args.allow_incomplete))
}

pub(super) fn backup(client: &mut Client, dir: &Path, selection: &Selection) -> anyhow::Result<Manifest> {
    let _lock = claim(dir)?;
    client.mention_caches();
    let mut attempt = 1;
    loop {
        match Backup::open(client, dir, selection)?.complete(client) {
            Err(error) if is_gone(&error) && attempt < ATTEMPTS => eprintln!("{error}; starting over"),
            result => return result,
        }
        attempt += 1;
    }
}

/// The lock on the directory of a backup, which lasts until this is dropped.
#[derive(Debug)]
pub(super) struct Claim(File);

impl Drop for Claim {
    fn drop(&mut self) {
        // Closing the file would not be enough while a process that another thread is starting still shares it.
        _ = self.0.unlock();
    }
}

/// Creates and locks the directory of a backup. Fails unless it is empty or holds an unfinished backup.
pub(super) fn claim(dir: &Path) -> anyhow::Result<Claim> {
    let shown = dir.display();
    DirBuilder::new().recursive(true).mode(0o700).create(dir).with_context(|| format!("creating {shown}"))?;
    let lock = Claim(File::open(dir)?);
    let is_taken = matches!(lock.0.try_lock(), Err(std::fs::TryLockError::WouldBlock));
    ensure!(!is_taken, "another backup is being written to {shown}");
    ensure!(!dir.join(MANIFEST).exists(), "{shown} holds a complete backup: choose a new directory");
    if !dir.join(PROGRESS).exists() {
        let is_empty = dir.read_dir()?.flatten().all(|entry| entry.file_name() == "lost+found");
        ensure!(is_empty, "{shown} is not empty: choose a new directory");
        save(dir, None)?;
    }
    Ok(lock)
}

#[derive(Serialize, Deserialize)]
struct Progress {
    snapshot: Snapshot,
    file: ResumePoint,
    pattern: Option<String>,
}

fn save(dir: &Path, progress: Option<Progress>) -> anyhow::Result<()> {
    write_json(&dir.join(PROGRESS), &progress)
}

pub(super) struct Backup<'a> {
    dir: &'a Path,
    selection: &'a Selection,
    snapshot: Snapshot,
    writer: Writer,
}

impl<'a> Backup<'a> {
    /// Resumes the backup in a claimed directory, or begins one.
    pub(super) fn open(client: &mut Client, dir: &'a Path, selection: &'a Selection) -> anyhow::Result<Self> {
        let progress: Option<Progress> = read_json(&dir.join(PROGRESS))?;
        let data = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(dir.join(DATA))?;
        if let Some(Progress { snapshot, file, pattern }) = progress {
            ensure!(
                pattern == selection.shown(),
                "{} holds an unfinished backup with another --match: choose a new directory",
                dir.display()
            );
            eprintln!("resuming the backup of {} after {} keys", snapshot.moment, snapshot.keys_read);
            return Ok(Self { dir, selection, snapshot, writer: Writer::resume(data, file)? });
        }
        let mut writer = Writer::new(data)?;
        let (mut users, mut indexes) = (client.users()?, Vec::new());
        if selection.is_partial() {
            // This line tells a restore how the keys were protected.
            users.retain(|line| line.starts_with(b"user default "));
        } else {
            client.libraries()?.iter().try_for_each(|text| writer.library(text))?;
            indexes = client.indexes()?;
        }
        let mut users = users.join(&b'\n');
        users.push(b'\n');
        write_whole(&dir.join(USERS), |mut file| Ok(file.write_all(&users)?))?;
        // An earlier attempt may have saved indexes, so its file is overwritten even if there are none any more.
        if !indexes.is_empty() || dir.join(INDEXES).exists() {
            write_whole(&dir.join(INDEXES), |mut file| Ok(file.write_all(&indexes)?))?;
        }
        Ok(Self { dir, selection, snapshot: Snapshot::begin(client)?, writer })
    }

    pub(super) fn copy_page(&mut self, client: &mut Client) -> anyhow::Result<()> {
        save(
            self.dir,
            Some(Progress {
                snapshot: self.snapshot.clone(),
                file: self.writer.resume_point()?,
                pattern: self.selection.shown(),
            }),
        )?;
        let copied = self.snapshot.read_page(client, self.selection, &mut self.writer);
        if copied.as_ref().is_err_and(is_gone) {
            self.snapshot.end(client);
            save(self.dir, None)?;
        }
        copied
    }

    fn complete(mut self, client: &mut Client) -> anyhow::Result<Manifest> {
        let bar = keys_bar(client.total_key_estimate());
        while !self.snapshot.is_done() {
            self.copy_page(client)?;
            bar.set_position(self.snapshot.keys_read);
        }
        self.writer.finish()?;
        let manifest = Manifest::seal(self.dir, self.snapshot.clone(), self.selection.shown_safely())?;
        std::fs::remove_file(self.dir.join(PROGRESS))?;
        self.snapshot.end(client);
        Ok(manifest)
    }
}
