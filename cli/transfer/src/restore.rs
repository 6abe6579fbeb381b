//! `tercet restore`: loads a backup, or a moment of an archive, into a cluster.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::ensure;
use tercet_cli::output;
use tercet_formats::Input;
use tercet_formats::rdb::Reader;

use super::default_user::{self, StandIn};
use super::loader::{Kinds, Loaded, Loader};
use super::manifest::{DATA, INDEXES, Manifest, USERS};
use super::progress::{Progress, Stability};
use super::protection::{self, Copying, Loss, Side};
use super::selection::Selection;
use super::terms::{Terms, exit_code};
use super::users::Dialect;
use super::{VALUE_BYTES_MAX, archive, bytes_bar};
use crate::client::{Client, ClusterAt};

/// Load a backup, or any moment of an archive, into a cluster of any size
///
/// The checksums are verified before anything is written. If a restore is interrupted, or the cluster
/// refuses keys, run it again to load what is missing.
#[derive(clap::Args, Debug)]
pub struct RestoreArgs {
    /// The directory of a backup, or an archive: a directory or s3://BUCKET/PREFIX
    #[arg(value_name = "SOURCE")]
    dir: PathBuf,

    #[command(flatten)]
    choice: archive::restore::Choice,
    #[command(flatten)]
    scope: Scope,
    /// Only verify the checksums; needs no cluster
    #[arg(long, conflicts_with_all = ["merge", "default_user"])]
    check: bool,
    #[command(flatten)]
    cluster: ClusterAt,
}

// What a restore loads, and on which terms. A doc comment here would become the command's help.
#[derive(clap::Args, Debug, Default)]
pub(crate) struct Scope {
    #[command(flatten)]
    pub(crate) selection: Selection,
    #[command(flatten)]
    pub(crate) terms: Terms,
    /// With --merge, load the users too. That brings back their old passwords, and users that were deleted
    #[arg(long, conflicts_with = "pattern")]
    users: bool,
    /// With --merge, load the search indexes too, in place of those of the same name
    #[arg(long, conflicts_with = "pattern")]
    indexes: bool,
}

pub fn run(args: &RestoreArgs) -> anyhow::Result<ExitCode> {
    let (scope, allow_incomplete) = (&args.scope, args.scope.terms.allow_incomplete);
    scope.check()?;
    if archive::is_archive(&args.dir) {
        let client = (!args.check).then(|| args.cluster.connect()).transpose()?;
        return archive::restore::run(&args.dir.to_string_lossy(), &args.choice, client, scope);
    }
    ensure!(args.choice.is_default(), "--at needs an archive, and {} is none", args.dir.display());
    if args.check {
        let manifest = Manifest::verify(&args.dir)?;
        output::print(&manifest);
        return Ok(exit_code(manifest.damaged.is_empty(), allow_incomplete));
    }
    Ok(restore(&mut args.cluster.connect()?, &args.dir, scope)?.report(allow_incomplete))
}

pub(super) fn restore(client: &mut Client, dir: &Path, scope: &Scope) -> anyhow::Result<Loaded> {
    let manifest = Manifest::verify(dir)?;
    let file = File::open(dir.join(DATA))?;
    let (len, mut input) = (file.metadata()?.len(), Input::new(file));
    let mut reader = Reader::new(&mut input, VALUE_BYTES_MAX)?;
    let progress = scope.progress(client, &format!("backup {}", manifest.sha256[DATA]))?;
    let users = std::fs::read(dir.join(USERS))?;
    let users = users.split(|byte| *byte == b'\n');
    let Started { mut loader, warnings, _stand_in } =
        scope.start(client, progress, users.clone(), Vec::new())?;
    let bar = bytes_bar(len);
    while let Some(entry) = reader.entry()? {
        bar.set_position(reader.position());
        if scope.selection.has_entry(&entry) {
            loader.entry(entry)?;
        }
    }
    if !scope.selection.is_partial() {
        loader.flush()?;
        loader.users(users)?;
        if manifest.has_indexes() {
            loader.indexes(&std::fs::read(dir.join(INDEXES))?);
        }
    }
    let loaded = loader.finish(scope.terms.allow_incomplete)?;
    let mut loaded = Loaded { moment: Some(manifest.moment), warnings, ..loaded };
    // The list does not tell whether a damaged key matches, so all of them count.
    manifest.damaged.iter().for_each(|key| loaded.refuse(key, "it was damaged, so the backup lacks it"));
    Ok(loaded)
}

/// A restore that has passed its checks.
pub(super) struct Started {
    pub(super) loader: Loader,
    pub(super) warnings: Vec<String>,
    /// The login that the loader needs until the restore ends.
    pub(super) _stand_in: Option<StandIn>,
}

impl Scope {
    fn check(&self) -> anyhow::Result<()> {
        let Terms { default_user, functions, .. } = self.terms;
        let is_partial = self.selection.is_partial();
        ensure!(!default_user || !is_partial, "--match restores no users: leave out --default-user");
        ensure!(!functions || !is_partial, "--match restores no functions: leave out --functions");
        ensure!(!default_user || self.kinds().users, "with --merge, --default-user needs --users");
        Ok(())
    }

    fn kinds(&self) -> Kinds {
        let [functions, users, indexes] = [self.terms.functions, self.users, self.indexes]
            .map(|is_asked| !self.selection.is_partial() && (is_asked || !self.terms.merge));
        Kinds { functions, users, indexes }
    }

    /// Looks for earlier runs of this restore from the source that `name` identifies, as [`Progress::find`] does.
    pub(super) fn progress(&self, client: &mut Client, name: &str) -> anyhow::Result<Progress> {
        let name = format!("{name} {:?}", self.selection.pattern);
        Progress::find(client, &name, Stability::Fixed, self.terms.merge)
    }

    /// Sees to it that the cluster protects the data as the source did whose ACL LIST had these lines, or fails.
    /// `notes` are for the progress.
    pub(super) fn start<'a>(
        &self,
        client: &mut Client,
        progress: Progress,
        lines: impl Iterator<Item = &'a [u8]>,
        notes: Vec<(&'static str, String)>,
    ) -> anyhow::Result<Started> {
        let (source, kinds) = (Side::of_users(Dialect::default().read(lines)), self.kinds());
        // Passwords may have been changed since the first run.
        let copies_default = self.terms.default_user && !progress.is_resumed();
        let copying = if copies_default { Copying::UsersAndDefault } else { Copying::Users };
        let option = match (self.selection.is_partial() || progress.is_resumed(), kinds.users) {
            (true, _) => None,
            (false, true) => Some("--default-user"),
            (false, false) => Some("--users --default-user"),
        };
        let mut losses = source.losses(&Side::of(client)?, copying, option);
        losses.retain(|loss| kinds.users || matches!(loss, Loss::Protection(_)));
        let warnings = protection::accept(losses, self.terms.allow_unprotected)?;
        let _stand_in = if copies_default { default_user::copy(&source, client)? } else { None };
        let mut loader = Loader::for_run(client, progress, kinds, notes);
        if copies_default {
            loader.note_users(source.users.as_deref().unwrap_or_default())?;
        }
        Ok(Started { loader, warnings, _stand_in })
    }
}
