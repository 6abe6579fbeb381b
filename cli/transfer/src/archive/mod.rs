//! `tercet archive`: looks into a continuous archive, without a cluster.

mod moment;
pub(super) mod restore;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use indicatif::HumanBytes;
use serde_json::json;
use tercet_archive::{Catalog, Event, Overlap, Span, Store};
use tercet_cli::output::{self, timestamp};
use tercet_cli::units::age;
use tercet_common::{Database, Key, UnixMillis};
use tokio::runtime::Runtime;

use super::bytes_bar;
use super::manifest::MANIFEST;

/// Look into a continuous archive: what it can restore, whether it is intact, when a key changed
#[derive(clap::Subcommand, Debug)]
pub enum ArchiveCommand {
    /// Show the span of time that the archive can restore, and its lag, size and gaps
    Status(ArchiveAt),
    /// Read everything, and name the objects that are damaged or missing
    Verify(ArchiveAt),
    /// List when a key changed, and when its database was flushed or swapped
    ///
    /// `tercet restore --at` with one of these times gives the state just before that change.
    History {
        #[command(flatten)]
        archive: ArchiveAt,
        /// The key's name
        key: OsString,
        /// The key's database
        #[arg(long, value_name = "N", default_value_t = 0)]
        db: u16,
    },
}

#[derive(clap::Args, Debug)]
pub struct ArchiveAt {
    /// A directory, or s3://BUCKET/PREFIX with the AWS_… variables
    url: String,
}

/// Whether the source of a restore names a continuous archive, as opposed to a backup directory.
pub(super) fn is_archive(source: &Path) -> bool {
    source.to_string_lossy().contains("://")
        || tercet_archive::is_mistaken_path(&source.to_string_lossy()) && !source.exists()
        || tercet_archive::is_archive(source) && !source.join(MANIFEST).exists()
}

fn open(url: &str) -> anyhow::Result<(Runtime, Store)> {
    Ok((tokio::runtime::Builder::new_current_thread().enable_all().build()?, Store::open(&url.parse()?)?))
}

pub fn run(command: &ArchiveCommand) -> anyhow::Result<ExitCode> {
    let (ArchiveCommand::Status(archive)
    | ArchiveCommand::Verify(archive)
    | ArchiveCommand::History { archive, .. }) = command;
    let (runtime, store) = open(&archive.url)?;
    let mut catalog = runtime.block_on(Catalog::read(&store))?;
    let is_fine = match command {
        ArchiveCommand::Status(_) => {
            let now = runtime.block_on(catalog.cluster_time(&store, UnixMillis::now()))?;
            status(&catalog, now)
        }
        ArchiveCommand::Verify(_) => runtime.block_on(verify(&catalog)),
        ArchiveCommand::History { key, db, .. } => {
            let database =
                Database::new(*db).filter(|db| !db.is_hidden()).context("there is no such database")?;
            runtime.block_on(history(&catalog, &Key::new(database, key.clone().into_vec())?))?
        }
    };
    Ok(tercet_cli::exit::of(is_fine))
}

fn shown(span: &Span) -> String {
    format!("{} to {}", timestamp(span.from), timestamp(span.to))
}

fn gaps(spans: &[Span]) -> Vec<Span> {
    spans.windows(2).map(|pair| Span { from: pair[0].to, to: pair[1].from }).collect()
}

/// Describes what the archive can restore, with one line for each span of time, gap, overlap and problem.
fn coverage(catalog: &Catalog) -> String {
    let spans = catalog.spans();
    let mut lines = Vec::from_iter(spans.is_empty().then(|| "restores  nothing".to_owned()));
    let mut gaps = gaps(&spans).into_iter();
    for span in &spans {
        lines.push(format!("restores  {}", shown(span)));
        lines.extend(gaps.next().map(|gap| format!("GAP       {}", shown(&gap))));
    }
    for Overlap { first: run, span, .. } in catalog.overlaps() {
        lines.push(format!(
            "TWICE     {}: a clock was set back after run {run}; choose with --run",
            shown(&span)
        ));
    }
    lines.extend(catalog.problems().iter().map(|problem| format!("PROBLEM   {problem}")));
    lines.join("\n")
}

fn status(catalog: &Catalog, now: UnixMillis) -> bool {
    let (spans, problems) = (catalog.spans(), catalog.problems());
    let (earliest, latest) = (spans.first().map(|span| span.from), spans.last().map(|span| span.to));
    let lag_ms = latest.map(|latest| (now.0 - latest.0).max(0) as u64);
    let (objects, bytes, bases) = (catalog.sizes().count(), catalog.sizes().sum(), catalog.bases());
    let lag = lag_ms.map_or_default(|ms| format!("\nlag       {}", age(ms)));
    let shards = if catalog.shards() > 1 { format!("; shards: {}", catalog.shards()) } else { String::new() };
    let text = format!(
        "{}{lag}\nsize      {} in {objects} objects; bases: {bases}{shards}",
        coverage(catalog),
        HumanBytes(bytes)
    );
    let as_json = |Span { from, to }: &Span| json!({ "from": timestamp(*from), "to": timestamp(*to), "from_ms": from, "to_ms": to });
    let json = json!({
        "format": catalog.format,
        "shards": catalog.shards(),
        "id": catalog.id.map(|id| format!("{id:016x}")),
        "earliest": earliest.map(timestamp),
        "earliest_ms": earliest,
        "latest": latest.map(timestamp),
        "latest_ms": latest,
        "lag_ms": lag_ms,
        "bytes": bytes,
        "objects": objects,
        "bases": bases,
        "spans": Vec::from_iter(spans.iter().map(as_json)),
        "gaps": Vec::from_iter(gaps(&spans).iter().map(as_json)),
        "overlaps": Vec::from_iter(catalog.overlaps().iter().map(|overlap| as_json(&overlap.span))),
        "problems": problems,
    });
    output::either(text, &json);
    catalog.latest().is_some() && problems.is_empty()
}

async fn verify(catalog: &Catalog) -> bool {
    let (objects, bytes) = (catalog.sizes().count(), catalog.sizes().sum());
    let bar = bytes_bar(bytes);
    let problems = catalog.verify(&move |bytes| bar.inc(bytes)).await;
    let intact = format!("the archive is intact: {} in {objects} objects", HumanBytes(bytes));
    let text = if problems.is_empty() { intact } else { problems.join("\n") };
    output::either(text, &json!({ "objects": objects, "bytes": bytes, "problems": problems }));
    problems.is_empty()
}

async fn history(catalog: &Catalog, key: &Key) -> anyhow::Result<bool> {
    let (bar, mut count) = (bytes_bar(catalog.sizes().sum()), 0u64);
    let mut tell = |Event { at, kind, bytes }| {
        let size = if bytes > 0 { format!(", {}", HumanBytes(bytes as u64)) } else { String::new() };
        let json = json!({ "at": timestamp(at), "at_ms": at, "event": kind.to_string(), "bytes": bytes });
        bar.suspend(|| output::either(format!("{}  {kind}{size}", timestamp(at)), &json));
        count += 1;
    };
    catalog.history(key, &|bytes| bar.inc(bytes), &mut tell).await?;
    bar.finish_and_clear();
    let is_intact = catalog.problems().is_empty();
    if count == 0 || !is_intact || catalog.spans().len() > 1 {
        eprintln!("{count} changes in the time that the archive has:\n{}", coverage(catalog));
    }
    Ok(is_intact)
}
