//! `tercet restore`: loads a backup, or a moment of an archive, into a cluster.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::ensure;
use redis::cmd;
use tercet_cli::output;
use tercet_formats::Input;
use tercet_formats::rdb::Reader;

use super::loader::{Loaded, Loader};
use super::manifest::{DATA, INDEXES, Manifest, USERS};
use super::{VALUE_BYTES_MAX, archive, bytes_bar};
use crate::client::{Client, ClusterAt};

/// Load a backup, or any moment of an archive, into a cluster of any size
///
/// The checksums are verified before anything is written. Run it again to resume a restore that
/// was interrupted.
#[derive(clap::Args, Debug)]
pub struct RestoreArgs {
    /// The directory of a backup, or an archive: a directory or s3://BUCKET/PREFIX
    #[arg(value_name = "SOURCE")]
    dir: PathBuf,

    #[command(flatten)]
    choice: archive::restore::Choice,
    /// Accept a cluster that is not empty: keys of the backup are replaced, others stay
    #[arg(long)]
    merge: bool,
    /// Only verify the checksums; needs no cluster
    #[arg(long, conflicts_with = "merge")]
    check: bool,
    #[command(flatten)]
    cluster: ClusterAt,
}

pub fn run(args: &RestoreArgs) -> anyhow::Result<ExitCode> {
    if archive::is_archive(&args.dir) {
        let client = (!args.check).then(|| args.cluster.connect()).transpose()?;
        return archive::restore::run(&args.dir.to_string_lossy(), &args.choice, client, args.merge);
    }
    ensure!(args.choice.is_default(), "--at and --match need an archive, and {} is none", args.dir.display());
    if args.check {
        return Manifest::verify(&args.dir).map(output::report);
    }
    restore(&mut args.cluster.connect()?, &args.dir, args.merge).map(Loaded::report)
}

/// The key in database 0 that holds how many bytes of the backup are restored. It is kept in the
/// cluster because it must vanish with the data, and because a backup may be read-only.
pub(super) fn progress_key(manifest: &Manifest) -> String {
    format!("tercet:restore:{}", manifest.sha256[DATA])
}

pub(super) fn restore(client: &mut Client, dir: &Path, merge: bool) -> anyhow::Result<Loaded> {
    let manifest = Manifest::verify(dir)?;
    let file = File::open(dir.join(DATA))?;
    let (len, mut input) = (file.metadata()?.len(), Input::new(file));
    let mut reader = Reader::new(&mut input, VALUE_BYTES_MAX)?;
    let progress = progress_key(&manifest);
    let restored: Option<u64> = client.call_on(&progress, cmd("GET").arg(&progress))?;
    match restored {
        Some(bytes) => eprintln!("resuming after {bytes} of {len} bytes"),
        None => {
            check_target(client, merge)?;
            client.call_on::<()>(&progress, cmd("SET").arg(&progress).arg(0))?;
        }
    }
    let (mut loader, bar) = (Loader::new(client), bytes_bar(len));
    let users = std::fs::read(dir.join(USERS))?;
    let users = users.split(|byte| *byte == b'\n');
    loader.warn_of_users(users.clone())?;
    if !manifest.damaged.is_empty() {
        eprintln!("warning: the backup lacks keys that were damaged: {}", manifest.damaged.join(", "));
    }
    while let Some(entry) = reader.entry()? {
        bar.set_position(reader.position());
        if reader.position() > restored.unwrap_or_default() {
            loader.entry(entry)?;
            if loader.has_stored_all() {
                client.call_on::<()>(&progress, cmd("SET").arg(&progress).arg(reader.position()))?;
            }
        }
    }
    loader.users(users)?;
    if manifest.has_indexes() {
        loader.indexes(&std::fs::read(dir.join(INDEXES))?);
    }
    let loaded = Loaded { moment: Some(manifest.moment), ..loader.finish()? };
    // After a refusal the key stays, so that the restore can be resumed once the cause is fixed.
    if loaded.refused == 0 {
        client.call_on::<()>(&progress, cmd("DEL").arg(&progress))?;
    }
    Ok(loaded)
}

pub(super) fn check_target(client: &mut Client, merge: bool) -> anyhow::Result<()> {
    ensure!(merge || is_empty(client)?, "the cluster is not empty: flush it first, or use --merge");
    Ok(())
}

fn is_empty(client: &mut Client) -> anyhow::Result<bool> {
    for database in client.databases()? {
        for keys in client.scan_shards(database) {
            if !keys?.is_empty() {
                return Ok(false);
            }
        }
    }
    Ok(true)
}
