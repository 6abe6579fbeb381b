//! Loads one moment of an archive into a cluster.

use std::process::ExitCode;
use std::sync::mpsc;

use anyhow::{Context, ensure};
use bytes::Bytes;
use serde_json::json;
use tercet_archive::{BUCKETS, Catalog, Replay, Restored, RunId};
use tercet_cli::output::{self, timestamp};
use tercet_commands::rdb::restore_functions;
use tercet_common::value::Damaged;
use tercet_common::{Database, UnixMillis};
use tercet_coordinator::snapshot::media_types::{self, described_key};
use tercet_core::transactions::names;
use tercet_formats::{Entry, Record};
use tercet_session::command::table::TABLE;
use tercet_users::stored_lines;

use super::{coverage, moment, open};
use crate::client::Client;
use crate::loader::{Loaded, Loader};
use crate::protection::Side;
use crate::restore::{Scope, Started};
use crate::selection::Selection;
use crate::{VALUE_BYTES_MAX, bar, bytes_bar, key_name};

/// The note in the progress that has the moment of the first run, in Unix milliseconds.
const MOMENT: &str = "moment";

#[derive(clap::Args, Debug)]
pub(crate) struct Choice {
    /// The archive's moment: 2026-12-27T14:03:00Z, a local time, or "10 minutes ago" [default: the latest]
    #[arg(long, value_name = "MOMENT")]
    at: Option<String>,

    /// Restore from this run of the archive, if a moment came twice because a clock was set back. Give one for each shard
    #[arg(long, value_name = "N", requires = "at")]
    run: Vec<RunId>,
}

impl Choice {
    pub(crate) fn is_default(&self) -> bool {
        self.at.is_none()
    }

    /// The moment that `--at` means at the time `now`.
    fn moment(&self, now: UnixMillis) -> anyhow::Result<Option<UnixMillis>> {
        let parsed = self.at.as_deref().map(|text| moment::parse(text, now, &moment::local_zone()));
        parsed.transpose().context("--at")
    }

    /// Returns a text that is the same for two runs of one restore. It depends on the text of `--at` and not on the
    /// moment, so that "10 minutes ago" resumes with its first meaning.
    fn name(&self, archive: u64) -> String {
        format!("archive {archive} {:?} {:?}", self.at, Vec::from_iter(self.run.iter().map(RunId::to_string)))
    }
}

/// Restores the chosen moment of the archive at `url` into the cluster of `client`, resuming an interrupted restore.
/// Without a client, it only checks that the moment can be restored.
pub(crate) fn run(
    url: &str,
    choice: &Choice,
    mut client: Option<Client>,
    scope: &Scope,
) -> anyhow::Result<ExitCode> {
    let (selection, terms) = (&scope.selection, scope.terms);
    let is_relative = choice.moment(UnixMillis::now())? != choice.moment(UnixMillis(0)).unwrap_or_default();
    let (runtime, store) = open(url)?;
    let mut catalog = runtime.block_on(Catalog::read(&store))?;
    let now = match &mut client {
        Some(client) => client.now()?,
        None if is_relative => runtime.block_on(catalog.cluster_time(&store, UnixMillis::now()))?,
        None => UnixMillis::now(),
    };
    let asked = choice.moment(now)?;
    if let Some(moment) = asked {
        let tell = || eprintln!("waiting for the archive to reach {}", timestamp(moment));
        runtime.block_on(catalog.wait_for(&store, moment, now, tell))?;
    }
    // The latest state is that of the last run, whatever its clock said.
    if !choice.run.is_empty() || asked.is_none() && !catalog.overlaps().is_empty() {
        catalog.keep_runs(&choice.run);
    }
    let Some(mut client) = client else {
        let moment = choose(&catalog, asked)?;
        return check(runtime.block_on(replay(&catalog, moment, selection))?, moment);
    };
    let progress = scope.progress(&mut client, &choice.name(catalog.id.unwrap_or_default()))?;
    let first_moment = progress.noted(MOMENT).and_then(tercet_commands::parse_i64).map(UnixMillis);
    let moment = choose(&catalog, first_moment.or(asked))?;
    eprintln!("restoring {}", timestamp(moment));
    let mut replay = runtime.block_on(replay(&catalog, moment, selection))?;
    let users = match replay.users()? {
        Some(stored) => stored.value.ok().and_then(|value| stored_lines(&TABLE, &value.encode())),
        None => Some(Vec::new()),
    };
    ensure!(
        users.is_some() || terms.allow_unprotected,
        "the archive's list of users is damaged, so it cannot tell how the data was protected: protect the cluster, and \
         add --allow-unprotected"
    );
    let (lines, notes) = (users.iter().flatten().map(Vec::as_slice), vec![(MOMENT, moment.0.to_string())]);
    let Started { mut loader, warnings, _stand_in } = scope.start(&mut client, progress, lines, notes)?;
    if let Some(note) = Side::of(&mut client)?.note_for_archive().filter(|_| warnings.is_empty()) {
        eprintln!("note: {note}");
    }
    let bar = bar(BUCKETS as u64, "{wide_bar} {percent} % loaded, {eta} left");
    let mut media_types = Vec::new();
    // The next bucket is decoded while this one is sent. The channel has no room, so at most two are in
    // memory. An error drops its receiver, which ends the decoding.
    std::thread::scope(|scope| -> anyhow::Result<()> {
        let (sender, decoded) = mpsc::sync_channel::<anyhow::Result<Vec<Restored>>>(0);
        scope.spawn(move || (0..BUCKETS).try_for_each(|bucket| sender.send(replay.bucket(bucket)).ok()));
        for (bucket, keys) in (0..BUCKETS).zip(decoded) {
            bar.set_position(bucket as u64);
            for restored in keys? {
                load(&mut loader, restored, selection, &mut media_types)?;
            }
        }
        Ok(())
    })?;
    media_types.into_iter().try_for_each(|record| loader.entry(Entry::MediaType(record)))?;
    if let Err(error) = loader.find_extras() {
        eprintln!("cannot list the cluster's function libraries and users: {error:#}");
    }
    let loaded =
        Loaded { moment: Some(timestamp(moment)), warnings, ..loader.finish(terms.allow_incomplete)? };
    bar.finish_and_clear();
    Ok(loaded.report(terms.allow_incomplete))
}

fn choose(catalog: &Catalog, asked: Option<UnixMillis>) -> anyhow::Result<UnixMillis> {
    let no_end = || {
        format!("the end of the archive cannot be restored; choose a moment with --at\n{}", coverage(catalog))
    };
    let moment = asked.or_else(|| catalog.latest()).with_context(no_end)?;
    let is_covered = catalog.spans().iter().any(|span| span.contains(moment));
    ensure!(is_covered, "the archive does not have {}\n{}", timestamp(moment), coverage(catalog));
    Ok(moment)
}

async fn replay(catalog: &Catalog, moment: UnixMillis, selection: &Selection) -> anyhow::Result<Replay> {
    let bar = bytes_bar(0);
    let progress = |read, total| {
        bar.set_length(total);
        bar.set_position(read);
    };
    catalog.replay(moment, &|key| selection.has(key), &progress).await
}

fn check(mut replay: Replay, moment: UnixMillis) -> anyhow::Result<ExitCode> {
    let (mut keys, moment) = (0, timestamp(moment));
    for bucket in 0..BUCKETS {
        for Restored { key, value, .. } in replay.bucket(bucket)? {
            value.with_context(|| key_name(key.database().get().into(), key.as_bytes()))?;
            keys += u64::from(!key.database().is_hidden());
        }
    }
    output::either(
        format!("the archive has {keys} keys as of {moment}"),
        &json!({ "keys": keys, "moment": moment }),
    );
    Ok(ExitCode::SUCCESS)
}

/// Gives a key of the archive to the loader. The record of a content type is added to `media_types` instead, because
/// its key may be in a later bucket.
fn load(
    loader: &mut Loader,
    Restored { key, value, expires_at, is_blessed }: Restored,
    selection: &Selection,
    media_types: &mut Vec<Bytes>,
) -> anyhow::Result<()> {
    if !key.database().is_hidden() {
        let (database, key) = (key.database().get().into(), key.bytes());
        return loader.entry(match value {
            Ok(value) => Entry::Record(Box::new(Record { database, key, value, expires_at, is_blessed })),
            Err(damaged) => Entry::Skipped { database, key, reason: damaged.to_string() },
        });
    }
    let is_damaged = value.is_err();
    let bytes = value.map_or_default(|value| value.encode());
    match key.database() {
        Database::MEDIA_TYPES if described_key(&bytes).is_some_and(|key| selection.has(key.as_bytes())) => {
            media_types.push(media_types::encode(&key, &bytes).into());
        }
        _ if selection.is_partial() => {}
        Database::MEDIA_TYPES if is_damaged => loader.refuse("a content type", Damaged),
        Database::SCRIPTS if is_damaged => loader.refuse("the list of functions", Damaged),
        Database::TRANSACTIONS if key == names::indexes() && is_damaged => {
            loader.refuse("the list of search indexes", Damaged);
        }
        Database::SCRIPTS => match restore_functions(&bytes, VALUE_BYTES_MAX) {
            Ok(libraries) => libraries.iter().try_for_each(|text| loader.library(text))?,
            Err(error) => loader.refuse("the list of functions", error),
        },
        Database::TRANSACTIONS if key == names::indexes() => loader.indexes(&bytes),
        Database::SHARED if key == names::users() => match stored_lines(&TABLE, &bytes) {
            Some(lines) => loader.users(lines.iter().map(Vec::as_slice))?,
            None => loader.refuse("the list of users", Damaged),
        },
        _ => {}
    }
    Ok(())
}
