//! The row `many` measures rates and routine events with ten million keys, against one million.
//!
//! Storing the keys takes long, so all steps of a size share one cluster. A step that fails is noted in the report, and
//! the next step still runs.
//!
//! Steady clients should not feel the [`EVENTS`]: their p99 has a target, and none of their commands may fail.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use super::lasting::{Lasting, settle};
use super::{Bench, Report, STEADY_RATE, Timeline, WORKERS, upkeep};
use crate::cli::Size;
use crate::figure::Figure;
use crate::figure::Target::{AtLeast, AtMost};
use crate::load::steady::{Plan, Steady};
use crate::load::traffic::HALF_SET;
use crate::load::work::{Popularity, Work};
use crate::load::{self, FILL_DEADLINE, Load};
use crate::sample::{Series, Span};
use crate::systems::Kind;
use crate::systems::tercet::Tercet;

const FRONTENDS: u16 = 2;
const COPIES: f64 = 3.0;
/// The rates with a warm cache have these names and percentages of GETs.
const MIXES: [(&str, u8); 2] = [("warm 95 % GET", 95), ("warm half SET", 50)];
const MIX_SPAN: Span = Span { warm_up: Duration::from_secs(1), lasting: Duration::from_secs(20) };
/// DBSIZE is sent this often, and the median time counts. A call takes only milliseconds, so the median of a few calls
/// would mostly show what else the machine did at that moment.
const COUNTS: usize = 501;
/// The length of the step in which steady clients run beside no event.
const QUIET: Duration = Duration::from_secs(30);
/// Steady clients run this long before an event, so that they are connected.
const BEFORE: Duration = Duration::from_secs(1);
/// Steady clients run this long after an event, so that they see its aftermath.
const AFTER: Duration = Duration::from_secs(4);
/// Steady clients run this long after a flush, while its keys are deleted.
const AFTER_FLUSH: Duration = Duration::from_secs(20);
/// The steady clients' p99 is taken this often. The ninth decile of those has the unit [`HIGH_P99`].
const P99_INTERVAL: Duration = Duration::from_secs(2);
const HIGH_P99: &str = "ms (p99, 9th decile)";
/// The steps that share a cluster. `bulk` loads another database, and `flush` flushes that.
const STEPS: [&str; 10] =
    ["disk", "rates", "dbsize", "nothing", "backup", "bulk", "flush", "failover", "restart", "replacement"];
/// The steps whose [`HIGH_P99`] is compared with that of the step `nothing`.
const EVENTS: [&str; 4] = ["backup", "bulk", "flush", "replacement"];
/// The target for the [`HIGH_P99`] of the step `nothing`.
const QUIET_MS_MAX: f64 = 12.0;
/// During an event, the [`HIGH_P99`] may be this many times that of the step `nothing`, or [`UNFELT_MS`] if that is more.
const SLOWDOWN_MAX: f64 = 3.0;
const UNFELT_MS: f64 = 50.0;

fn label(step: &str, keys: u64) -> String {
    format!("{step}, {keys} keys")
}

/// Whether a step runs: because it is wanted, or because a wanted step needs its data or is compared with it.
fn is_needed(step: &str, wants: impl Fn(&str) -> bool) -> bool {
    let dependents: &[&str] = match step {
        "nothing" => &EVENTS,
        "backup" => &["restore"],
        "bulk" => &["flush"],
        _ => &[],
    };
    wants(step) || dependents.iter().copied().any(wants)
}

/// Adds the ratio of the steady clients' p99 to its limit, for the quiet cluster and for each event that was measured.
fn judge_events(keys: u64, report: &mut Report) {
    let Some(quiet) = report.find(&label("nothing", keys), HIGH_P99) else { return };
    let limit = |name: String, of: fn(f64) -> f64| {
        Figure::new(name, HIGH_P99, quiet.values.iter().copied().map(of).collect())
    };
    report.ratio(&quiet, &limit(format!("{QUIET_MS_MAX} ms"), |_| QUIET_MS_MAX), Some(AtMost(1.0)));
    let name = format!("{SLOWDOWN_MAX} × nothing, or {UNFELT_MS} ms");
    let allowed = limit(name, |quiet_ms| (SLOWDOWN_MAX * quiet_ms).max(UNFELT_MS));
    for step in EVENTS {
        if let Some(during) = report.find(&label(step, keys), HIGH_P99) {
            report.ratio(&during, &allowed, Some(AtMost(1.0)));
        }
    }
}

impl Bench<'_> {
    pub(super) async fn many_keys(&self, report: &mut Report) -> anyhow::Result<()> {
        report.wide = true;
        for &size in &self.args.sizes {
            let keys = self.keys_of(size);
            let outcome = Box::pin(self.measure_size(keys, report)).await;
            report.note(&format!("{keys} keys"), outcome);
            judge_events(keys, report);
        }
        let mut compare = |step, unit, target| {
            let [large, small] = [Size::Large, Size::Small].map(|size| label(step, self.keys_of(size)));
            report.compare(&large, &small, unit, target);
        };
        MIXES.into_iter().for_each(|(step, _)| compare(step, "1/s", Some(AtLeast(0.8))));
        ["DBSIZE", "failover", "restart"].into_iter().for_each(|step| compare(step, "ms", Some(AtMost(2.0))));
        ["backup", "replacement", "restore"].into_iter().for_each(|step| compare(step, "ms", None));
        Ok(())
    }

    fn keys_of(&self, size: Size) -> u64 {
        self.settings.scaled(if size == Size::Small { 1_000_000 } else { 10_000_000 })
    }

    /// Returns the number of keys that the rates with a warm cache use. That number is the same at both sizes.
    fn working_set(&self) -> u64 {
        self.keys_of(Size::Small)
    }

    async fn start_cluster(&self) -> anyhow::Result<Tercet> {
        let frontends = format!("--frontends={FRONTENDS}");
        match self.args.first_setup() {
            Kind::Production => Tercet::production(self.place, WORKERS, FRONTENDS).await,
            Kind::Archiving => Tercet::archiving(self.place, WORKERS, &[&frontends]).await,
            _ => Tercet::start_with(self.place, WORKERS, &[&frontends], &[]).await,
        }
    }

    async fn measure_size(&self, keys: u64, report: &mut Report) -> anyhow::Result<()> {
        let dir = tempfile::tempdir_in(&self.place.dir)?;
        let backup = dir.path().join("backup");
        let mut tercet = self.start_cluster().await?;
        self.store(&tercet, keys, report).await?;
        for step in STEPS {
            if is_needed(step, |step| self.args.wants(step)) {
                self.progress.say(&label(step, keys));
                let outcome = Box::pin(self.take_step(step, &mut tercet, keys, &backup, report)).await;
                report.note(&label(step, keys), outcome);
            }
        }
        report.note("stopping the cluster", tercet.end().await);
        // Dropping the cluster deletes its data, which makes room on the disk for the restored cluster.
        drop(tercet);
        if self.args.wants("restore") {
            let name = label("restore", keys);
            self.progress.say(&name);
            let mut tercet = self.start_cluster().await?;
            report.took(&name, upkeep::transfer(&tercet, "restore", &backup).await?);
            upkeep::count_keys(tercet.resp(), keys).await?;
            tercet.end().await?;
        }
        Ok(())
    }

    async fn store(&self, tercet: &Tercet, keys: u64, report: &mut Report) -> anyhow::Result<()> {
        let name = label("load", keys);
        self.progress.say(&name);
        let load = Load::start_in_order(tercet.resp(), Lasting::Load.work(keys))?;
        let Series { whole, intervals } = load.record(FILL_DEADLINE).await?;
        report.add(&name, "1/s", whole.per_second);
        report.waits(&name, &whole);
        report.sample(&name, whole);
        report.timelines.push(Timeline { system: name.leak(), round: 1, intervals });
        settle(&tercet.pids().await?).await
    }

    /// Runs the step that has this name in `--workloads`.
    async fn take_step(
        &self,
        step: &str,
        tercet: &mut Tercet,
        keys: u64,
        backup: &Path,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let name = &label(step, keys);
        match step {
            "disk" => report.add(name, "bytes per copy", tercet.stored_bytes().await? / COPIES / keys as f64),
            "rates" => {
                self.warm_rates(tercet.resp(), keys, report).await?;
                settle(&tercet.pids().await?).await?;
            }
            "dbsize" => {
                // A count passes every row that has not reached the tables. Without this wait, its time would show
                // how many of those the load has left, and not how it depends on the number of keys.
                tercet.rest().await?;
                let mut times = Vec::new();
                for _ in 0..COUNTS {
                    times.push(upkeep::count_keys(tercet.resp(), keys).await?);
                }
                times.sort();
                report.took(&label("DBSIZE", keys), times[COUNTS / 2]);
                report.add(&label("DBSIZE", keys), "ms (longest)", times[COUNTS - 1].as_secs_f64() * 1e3);
            }
            "restart" => {
                report.note("stopping the cluster", tercet.end().await);
                report.took(name, upkeep::restart(tercet, FRONTENDS).await?);
                upkeep::until_whole(tercet).await?;
                if self.args.wants("replacement") {
                    settle(&tercet.pids().await?).await?;
                }
            }
            _ => {
                if step == "nothing" {
                    // Work that is left from the load would raise this p99, and with it the events' limit.
                    report.note("waiting for a quiet cluster", tercet.rest().await);
                }
                self.beside_clients(step, tercet, keys, backup, report).await?;
            }
        }
        Ok(())
    }

    /// Reads the working set into the cache, and then measures each of [`MIXES`] on it.
    async fn warm_rates(&self, at: SocketAddr, keys: u64, report: &mut Report) -> anyhow::Result<()> {
        let read = Work { clients: 8, ..Work::template("*100 GET v100:{i}", self.working_set() / 100) };
        report.note("warming the cache", load::fill(at, read).await);
        for (step, reads_percent) in MIXES {
            let work = Lasting::Mix(reads_percent, Popularity::Even).work(self.working_set());
            let (name, sample) = (label(step, keys), load::measure(at, work, MIX_SPAN).await?);
            report.add(&name, "1/s", sample.per_second);
            report.waits(&name, &sample);
            report.sample(&name, sample);
        }
        Ok(())
    }

    /// Times the event of a step while steady clients use all keys through the standby, and reports what those clients saw.
    async fn beside_clients(
        &self,
        step: &str,
        tercet: &Tercet,
        keys: u64,
        backup: &Path,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let name = &label(step, keys);
        let [active, standby] = tercet.up.active_and_standby().await?;
        let (frontends, rate) = (vec![standby.address], self.settings.rate.unwrap_or(STEADY_RATE));
        let clients = Steady::start(Plan { frontends, cycle: HALF_SET, keys, rate });
        let event = async {
            if step == "nothing" {
                tokio::time::sleep(QUIET).await;
                return None;
            }
            tokio::time::sleep(BEFORE).await;
            let took = match step {
                "backup" => upkeep::transfer(tercet, "backup", backup).await,
                "bulk" => upkeep::load_other_database(active.address, keys / 4).await,
                "flush" => upkeep::flush_other_database(active.address).await,
                "failover" => upkeep::fail_over(tercet, &active.name, standby.address).await,
                _ => upkeep::replace_worker(tercet).await,
            };
            tokio::time::sleep(if step == "flush" { AFTER_FLUSH } else { AFTER }).await;
            Some(took)
        };
        let (took, p99s) = with_p99s(&clients, event).await;
        if let Some(took) = took {
            let outcome = took.map(|took| report.took(name, took));
            report.note(name, outcome);
        }
        if let Some(p99) = ninth_decile(p99s) {
            report.add(name, HIGH_P99, p99.as_secs_f64() * 1e3);
        }
        let seen = clients.finish().await.0;
        let failures = seen.failures;
        report.clients(name, seen);
        if step == "failover" {
            tercet.up.node("start", &active.name).await?;
            return Ok(());
        }
        if matches!(step, "backup" | "bulk" | "flush") {
            settle(&tercet.pids().await?).await?;
        }
        anyhow::ensure!(failures == 0, "{failures} commands of the steady clients failed");
        Ok(())
    }
}

/// Runs an event, and also returns the clients' p99 of each [`P99_INTERVAL`]. An interval without any answer counts
/// with its whole length.
async fn with_p99s<T>(clients: &Steady, event: impl Future<Output = T>) -> (T, Vec<Duration>) {
    let (mut event, mut p99s) = (std::pin::pin!(event), Vec::new());
    loop {
        if let Ok(output) = tokio::time::timeout(P99_INTERVAL, &mut event).await {
            return (output, p99s);
        }
        let latency = clients.take_interval().latency.filter(|latency| latency.p99_us > 0);
        p99s.push(latency.map_or(P99_INTERVAL, |latency| Duration::from_micros(latency.p99_us)));
    }
}

fn ninth_decile(mut times: Vec<Duration>) -> Option<Duration> {
    times.sort();
    Some(times[times.len().checked_sub(1)? * 9 / 10])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_may_triple_the_quiet_p99_or_raise_it_to_50_ms() {
        let verdicts = |p99s: [f64; 3]| {
            let mut report = Report::default();
            for (step, ms) in ["nothing", "backup", "flush"].into_iter().zip(p99s) {
                report.add(&label(step, 7), HIGH_P99, ms);
            }
            judge_events(7, &mut report);
            Vec::from_iter(report.ratios.iter().filter_map(|ratio| ratio.reached))
        };
        assert_eq!(verdicts([10.0, 50.0, 51.0]), [true, true, false]);
        assert_eq!(verdicts([30.0, 90.0, 91.0]), [false, true, false]);
    }

    #[test]
    fn an_event_brings_along_only_the_steps_that_it_needs() {
        let steps = |wanted: &str| {
            Vec::from_iter(STEPS.into_iter().filter(|step| is_needed(step, |name| name == wanted)))
        };
        assert_eq!(steps("flush"), ["nothing", "bulk", "flush"]);
        assert_eq!(steps("replacement"), ["nothing", "replacement"]);
        assert_eq!(steps("restore"), ["backup"]);
    }

    #[test]
    fn the_ninth_decile_leaves_out_the_worst_tenth() {
        let of = |count| ninth_decile((1..=count).rev().map(Duration::from_secs).collect());
        assert_eq!([0, 1, 20].map(|count| of(count).map(|it| it.as_secs())), [None, Some(1), Some(18)]);
    }
}
