//! One kind of fault, over and over, under load; then everything heals, and is checked.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use rand::RngExt;
use tercet_harness::postgres::TestPostgres;
use tercet_harness::progress::Progress;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::cluster::binary::Binary;
use crate::faults::{Kind, Needs};
use crate::judge::{history_of, judge};
use crate::load::{Load, Tally};
use crate::outbox::Application;
use crate::replicas::{Comparison, Difference, rows_of, wait_until_equal};
use crate::report::{Report, millis, write_stories};
use crate::seed::Seed;
use crate::violation::{Class, Violation};
use crate::{health, serve};

/// How long the cluster may take to be healthy after a fault, and to have equal copies at the end.
/// A worker that returns late causes two ring changes, and each takes up to 40 s under this load.
const HEAL_DEADLINE: Duration = Duration::from_secs(150);
/// The range of the pause between two faults, in milliseconds.
pub(crate) const CALM: std::ops::Range<u64> = 1_000..4_000;
/// The least number of rounds of a frontend's fault, so that it hits two frontends however short the run is.
const FRONTEND_ROUNDS_MIN: u64 = 2;
/// The most differing keys to report individually.
const DIFFERENCES_MAX: usize = 50;
/// The most violations whose keys' rows are looked up and added to the evidence.
const LOOKED_UP_MAX: usize = 20;
/// The size of a small disk in MiB. It has room for a database and its log (see [`Cluster::put_on_small_disks`]), and
/// for the large values that the load adds.
const SMALL_DISK_MIB: u64 = 1_024;
const SMALL_DISK_MIB_PER_SECOND: u64 = 3;

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) each: Duration,
    pub(crate) seed: u64,
    pub(crate) workers: u16,
    pub(crate) shards: u16,
    pub(crate) clients: usize,
    pub(crate) rate: u32,
    /// The directory to which the evidence of violations is written.
    pub(crate) evidence: PathBuf,
}

/// Runs one kind. Whatever goes wrong is in the report.
pub(crate) async fn run(kind: &Kind, settings: &Settings, binary: &Binary, progress: &Progress) -> Report {
    let mut report = Report { fault: kind.name, does: kind.does, undone: kind.undone, ..Report::default() };
    report.skipped = kind.obstacle().await;
    if report.skipped.is_some() {
        return report;
    }
    progress.say(&format!("{}: {}; then {}", kind.name, kind.does, kind.undone));
    let outcome = match kind.needs {
        Needs::Serve(fault) => {
            Box::pin(serve::attempt(fault, kind, settings, binary, progress, &mut report)).await
        }
        _ => attempt(kind, settings, binary, progress, &mut report).await,
    };
    if let Err(error) = outcome {
        report.violations.push(Violation::new(Class::Broken, format!("{error:#}")));
    }
    if !report.violations.is_empty() {
        let dir = evidence(settings, kind);
        match write_stories(&dir, settings.seed, &report) {
            Ok(()) => report.evidence = Some(dir),
            Err(error) => progress.say(&format!("evidence cannot be written to {}: {error}", dir.display())),
        }
    }
    report
}

pub(crate) fn evidence(settings: &Settings, kind: &Kind) -> PathBuf {
    settings.evidence.join(format!("{}-seed-{}", kind.name, settings.seed))
}

async fn attempt(
    kind: &Kind,
    settings: &Settings,
    binary: &Binary,
    progress: &Progress,
    report: &mut Report,
) -> anyhow::Result<()> {
    let seed = Seed::new(settings.seed, kind.name);
    // Frontends behind proxies are started in another way, without the setting `outbox`.
    let server =
        matches!(kind.needs, Needs::Frontends { has_proxies: false, .. }).then(|| TestPostgres::start(&[]));
    let database = server.as_ref().map(TestPostgres::create_database);
    let env = Vec::from_iter(database.as_deref().map(|database| ("TERCET_OUTBOX", database)));
    let mut cluster =
        Cluster::start_with(binary, settings.workers, settings.shards, kind.has_standby(), &env).await?;
    let application = match &database {
        Some(database) => Some(Application::start(binary, database, &seed).await?),
        None => None,
    };
    match kind.needs {
        Needs::Links => cluster.put_behind_links().await.context("putting workers behind proxies")?,
        Needs::SmallDisks => {
            let mib = SMALL_DISK_MIB + SMALL_DISK_MIB_PER_SECOND * settings.each.as_secs();
            cluster.put_on_small_disks(mib).await.context("putting data on small disks")?;
        }
        Needs::Frontends { has_proxies: true, .. } => {
            cluster.put_in_network().await.context("opening proxies")?
        }
        Needs::Nothing | Needs::Frontends { .. } | Needs::NoOtherFault | Needs::Serve(_) => {}
    }
    cluster.wait_until_whole(HEAL_DEADLINE).await?;
    let load = Load::start(cluster.resp().await?, cluster.shards, settings.clients, settings.rate, &seed);
    let outcome = async {
        rounds(kind, settings, &seed, &mut cluster, &load, progress, report).await?;
        if let Some(application) = application {
            report.violations.extend(application.finish(cluster.resp().await?[0]).await?);
        }
        anyhow::Ok(())
    }
    .await;
    let judged = finish(kind, &mut cluster, load, progress, report).await;
    if outcome.is_err() || judged.is_err() || !report.violations.is_empty() {
        cluster.copy_logs(&evidence(settings, kind).join("logs"))?;
    }
    outcome.and(judged)?;
    cluster.end().await
}

/// Injects faults until time is up.
async fn rounds(
    kind: &Kind,
    settings: &Settings,
    seed: &Seed,
    cluster: &mut Cluster,
    load: &Load,
    progress: &Progress,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut rng = seed.rng("faults");
    let begun = Instant::now();
    let left = || settings.each.saturating_sub(begun.elapsed());
    while !left().is_zero() || kind.aims_at_frontends() && report.rounds < FRONTEND_ROUNDS_MIN {
        let (mut fault, hold) = kind.draw(&mut rng, cluster.workers());
        let calm = Duration::from_millis(rng.random_range(CALM));
        tokio::time::sleep(calm.min(left())).await;
        if kind.aims_at_frontends() {
            let layout = cluster.even_layout().await?;
            load.wait_until_served().await?;
            load.begin_hit(fault.aim(&layout, report.rounds as usize).context("the fault has no target")?);
        }
        // The last one is cut short, so that the time is bounded.
        let hold = hold.min(left());
        fault.inject(cluster).await.with_context(|| fault.says())?;
        let what = format!("{}: {} for {} ms", kind.name, fault.says(), hold.as_millis());
        progress.at(begun.elapsed(), format!("{what}, {} acked", load.acked()));
        progress.say(&format!("{what} ({} acked)", load.acked()));
        if let Err(error) = health::hold(&*fault, hold, cluster, load).await {
            report.violations.push(Violation::new(Class::Untrue, format!("{}: {error:#}", fault.says())));
        }
        fault.heal(cluster).await.with_context(|| format!("undoing {}", fault.says()))?;
        load.end_hit();
        report.rounds += 1;
        match cluster.wait_until_whole(HEAL_DEADLINE).await {
            Ok(took) => report.longest_heal_ms = report.longest_heal_ms.max(millis(took)),
            Err(error) => {
                let text = format!("after {}: {error:#}", fault.says());
                report.violations.push(Violation::new(Class::Unhealed, text));
                return Ok(());
            }
        }
        if kind.loses_data {
            // Wait for repair first: a second loss before then could legitimately destroy the last
            // copy.
            let pause = load.pause().await;
            let equal = compare(cluster, progress, report).await;
            drop(pause);
            if equal.is_none() {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Heals everything, ends the load, and checks.
async fn finish(
    kind: &Kind,
    cluster: &mut Cluster,
    load: Load,
    progress: &Progress,
    report: &mut Report,
) -> anyhow::Result<()> {
    progress.say(&format!("{}: healing and checking", report.fault));
    cluster.heal().await.context("healing in the end")?;
    if let Err(error) = cluster.wait_until_whole(HEAL_DEADLINE).await {
        report.violations.push(Violation::new(Class::Unhealed, format!("in the end: {error:#}")));
    } else if let Err(error) = health::wait_until_calm(cluster).await {
        report.violations.push(Violation::new(Class::Untrue, format!("{error:#}")));
    }
    let finished = load.finish().await?;
    let already_unequal = report.count(|class| class == Class::Unequal) > 0;
    if !already_unequal {
        report.equal_after_ms = compare(cluster, progress, report).await.map(millis);
    }
    let books = finished.books(false).await?;
    let (acked, failed) = (books.acked, books.failures.len());
    progress.say(&format!(
        "{}: {acked} transfers, audits and queue commands acked, {failed} failed",
        report.fault
    ));
    report.violations.extend(books.violations);
    if let Some(first) = books.failures.first().filter(|_| !kind.fails_commands) {
        report
            .violations
            .push(Violation::new(Class::Failed, format!("{failed} transactions failed: {first}")));
    }
    // Only clients of the shards that were hit may see an error.
    let hits_shards = kind.aims_at_frontends() && cluster.shards > 1;
    if let Some(failures) = finished.unexcused().filter(|_| hits_shards && kind.fails_commands) {
        report.violations.push(Violation::new(Class::Failed, failures));
    }
    let record = finished.read().await?;
    let Tally { refused, uncertain, .. } = record.tally;
    report.count_operations(&record);
    report.longest_healthy_stall_ms =
        kind.aims_at_frontends().then(|| millis(record.tally.longest_healthy_stall));
    report.longest_hit_stall_ms = hits_shards.then(|| millis(record.tally.longest_hit_stall));
    report.reshardings_ms = cluster.reshardings.iter().copied().map(millis).collect();
    report.reshardings_ms.sort_unstable();
    for violation in &mut report.violations {
        if let Some(key) = &violation.key {
            violation.story = history_of(&record, key);
        }
    }
    if !kind.fails_commands && refused + uncertain > 0 {
        let words = record.tally.refusal.as_deref().map_or_default(|words| format!(": {words}"));
        let text = format!("{uncertain} commands were left uncertain and {refused} refused{words}");
        report.violations.push(Violation::new(Class::Failed, text));
    }
    let violations = tokio::task::spawn_blocking(move || judge(&record)).await.context("judging")?;
    for mut violation in violations {
        if let Some(key) = violation.key.as_deref().filter(|_| report.violations.len() < LOOKED_UP_MAX) {
            violation.story.push_str(&rows_of(cluster, key).await);
        }
        report.violations.push(violation);
    }
    Ok(())
}

/// Waits until all copies are equal; if they are not in time, the report says which.
async fn compare(cluster: &Cluster, progress: &Progress, report: &mut Report) -> Option<Duration> {
    let Comparison { keys, rows, took, differences } = match wait_until_equal(cluster, HEAL_DEADLINE).await {
        Ok(comparison) => comparison,
        // The client history can be judged all the same.
        Err(error) => {
            report.violations.push(Violation::new(Class::Broken, format!("{error:#}")));
            return None;
        }
    };
    let verdict = if differences.is_empty() { "equal" } else { "not equal" };
    progress.say(&format!("{}: {keys} keys in {rows} rows, {verdict} after {took:.1?}", report.fault));
    if differences.is_empty() {
        return Some(took);
    }
    let more = differences.len().saturating_sub(DIFFERENCES_MAX);
    for Difference { key, text } in differences.into_iter().take(DIFFERENCES_MAX) {
        report.violations.push(Violation::of_key(Class::Unequal, &key, text, String::new()));
    }
    if more > 0 {
        report
            .violations
            .push(Violation::new(Class::Unequal, format!("the copies of {more} more keys differ")));
    }
    None
}
