//! `tercet status`: prints a frontend's view of its cluster as a table.

use std::fmt::Write;
use std::process::ExitCode;

use comfy_table::{CellAlignment, ContentArrangement, Table, presets};
use indicatif::{DecimalBytes, HumanCount};
use tercet_cli::units::age;
use tercet_coordinator::health::Severity;
use tercet_coordinator::one_process::{self, Fact};
use tercet_coordinator::overview::{DataSize, FailureCost, NOT_COUNTED, latency, without_load, worker_state};
use tercet_coordinator::status::{CacheStatus, ClusterStatus, Health, SizeLimitStatus};

use crate::frontend::{Frontend, FrontendAt};
use crate::node::{self, Trouble};
use crate::secrecy::without_secrets;

/// No line of the output is longer than this many columns, unless a single word is.
const WIDTH: usize = 100;
/// The columns that a line's label takes, including the space after it.
const LABEL_WIDTH: usize = 10;

#[derive(clap::Args, Debug)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) frontend: FrontendAt,
}

pub(crate) fn run(args: StatusArgs) -> anyhow::Result<ExitCode> {
    match ask(&args) {
        Ok((status, raw)) => {
            let text =
                if tercet_cli::output::is_json() { raw } else { render(&status) + &missing(&args.frontend) };
            // A closed pipe (`| head`) is not an error.
            let _ = std::io::Write::write_fmt(&mut std::io::stdout(), format_args!("{}\n", text.trim_end()));
            Ok(tercet_cli::exit::of(status.ready))
        }
        Err(error) => {
            eprintln!("tercet: {}{}", without_secrets(format!("{error:#}")), missing(&args.frontend));
            Ok(ExitCode::from(tercet_cli::exit::UNUSABLE))
        }
    }
}

/// Describes each part of a local cluster that does not run or was restarted. The commands that help are not wrapped,
/// so that they can be copied.
fn missing(at: &FrontendAt) -> String {
    let describe = |Trouble { id, state, remedies }| {
        let remedies: String = remedies.iter().map(|remedy| format!("\n  → {remedy}")).collect();
        format!("\n{}{remedies}", wrapped(&format!("{id} {state}"), 2))
    };
    node::troubles(at).into_iter().map(describe).collect()
}

#[tokio::main(flavor = "current_thread")]
async fn ask(args: &StatusArgs) -> anyhow::Result<(ClusterStatus, String)> {
    Frontend::find(&args.frontend)?.cluster_status().await?
}

pub(crate) fn render(status: &ClusterStatus) -> String {
    let mut out = String::new();
    let head = if status.one_database { process_lines(status) } else { cluster_lines(status) };
    let archive = status.archive.as_ref().map(|archive| ("archive", archive.to_string()));
    let source = status.replication.source.iter().map(|source| ("source", source.to_string()));
    let followers = source.chain(status.replication.followers.iter().map(|it| ("follower", it.to_string())));
    let followers =
        followers.chain(status.replication.absent_sites.iter().map(|it| ("follower", it.to_string())));
    let indexes = status.indexes.iter().map(|index| ("search", index.to_string()));
    let conditions = status
        .conditions()
        .iter()
        .flat_map(|it| [(it.severity.into_str(), it.to_string()), ("", format!("→ {}", it.remedy))]);
    for (name, value) in head
        .into_iter()
        .chain(status.cache.as_ref().map(|state| ("cache", cache(state))))
        .chain(shards(status))
        .chain(archive)
        .chain(followers)
        .chain(indexes)
        .chain(conditions)
    {
        let _ = writeln!(out, "{name:<LABEL_WIDTH$}{}", wrapped(&value, LABEL_WIDTH));
    }
    if !status.one_database {
        let _ = write!(out, "{}", workers(status));
    }
    out
}

/// The first lines for `tercet serve`, each with its label.
fn process_lines(status: &ClusterStatus) -> Vec<(&'static str, String)> {
    let fullness = |limit: &SizeLimitStatus| {
        let Fact { short, detail, .. } = one_process::fullness(status, limit);
        format!(
            "{short}: {} of {} are used; {detail}",
            DecimalBytes(limit.bytes),
            DecimalBytes(limit.bytes_max)
        )
    };
    vec![
        ("health", summary(status).to_owned()),
        (
            "store",
            format!("one copy of every key, in PostgreSQL; served for {}", age(status.uptime_seconds * 1000)),
        ),
        ("identity", identity(status)),
        ("version", status.versions().to_string()),
        ("keys", keys(status)),
        ("limit", status.size_limit.as_ref().map_or_else(|| "not measured yet".to_owned(), fullness)),
        ("standby", one_process::standby(status).to_string()),
        ("database", one_process::database(status).to_string()),
        ("vacuum", one_process::vacuum(status).to_string()),
    ]
}

/// The first lines for a cluster, each with its label.
fn cluster_lines(status: &ClusterStatus) -> Vec<(&'static str, String)> {
    let p = &status.partitions;
    // A frontend without a ring reports zeros for all that depends on it.
    let of_ring = |text: String| if status.epoch > 0 { text } else { "not known yet".to_owned() };
    let mut lines = vec![
        ("cluster", status.cluster_id.clone()),
        ("identity", identity(status)),
        ("health", summary(status).to_owned()),
        ("version", status.versions().to_string()),
        ("keys", keys(status)),
        ("epoch", of_ring(status.epoch.to_string())),
        (
            "ring",
            of_ring(format!(
                "{} partitions × {} {}; {} under-replicated, {} unavailable",
                p.total,
                status.replicas,
                if status.replicas == 1 { "replica" } else { "replicas" },
                p.under_replicated,
                p.unavailable,
            )),
        ),
        ("change", of_ring(change(status))),
        ("repair", of_ring(repair(status))),
        ("risk", of_ring(FailureCost::of(status).to_string())),
        ("frontend", frontend(status)),
        ("standbys", standbys(status)),
    ];
    lines.extend(status.size_limit.as_ref().map(|limit| ("limit", size_limit(limit))));
    lines
}

fn identity(status: &ClusterStatus) -> String {
    status.identity.clone().unwrap_or_else(|| "none yet".to_owned())
}

/// Breaks a text that starts in column `indent` into lines that fit [`WIDTH`], and indents the later ones.
/// It breaks between clauses where it can, so that a phrase can still be searched for.
fn wrapped(text: &str, indent: usize) -> String {
    let room = WIDTH - indent;
    let fits = |text: &str| text.trim_end().chars().count() <= room;
    let mut lines = Vec::new();
    for paragraph in text.lines() {
        // A command between backticks counts as one word, so that it can be copied.
        let mut is_code = false;
        let words = Vec::from_iter(paragraph.split_inclusive(|c| {
            is_code ^= c == '`' && paragraph.matches('`').count() % 2 == 0;
            c == ' ' && !is_code
        }));
        let mut line = String::new();
        for clause in words.split_inclusive(|word| word.trim_end().ends_with([':', ';', ',', '.'])) {
            let piece_words = if fits(&clause.concat()) { clause.len() } else { 1 };
            for piece in clause.chunks(piece_words).map(<[&str]>::concat) {
                if !line.is_empty() && !fits(&format!("{line}{piece}")) {
                    lines.push(std::mem::take(&mut line));
                }
                line.push_str(&piece);
            }
        }
        lines.push(line);
    }
    Vec::from_iter(lines.iter().map(|line| line.trim_end())).join(&format!("\n{:indent$}", ""))
}

/// The table of workers. It leaves out their counts of rows, which include deleted keys and Tercet's own records.
fn workers(status: &ClusterStatus) -> Table {
    let has_zones = status.workers.iter().any(|worker| !worker.zone.is_empty());
    let labels = ["worker", "address"].into_iter().chain(has_zones.then_some("zone")).chain(["state"]);
    let figures = ["partitions", "commit", "disk free", "heartbeat"];
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED).set_header(labels.clone().chain(figures));
    table.set_content_arrangement(ContentArrangement::Dynamic).set_width(WIDTH as u16);
    for w in &status.workers {
        let mut row = vec![w.id.to_string(), or_dash(w.address.clone())];
        row.extend(has_zones.then(|| or_dash(Some(w.zone.clone()).filter(|zone| !zone.is_empty()))));
        row.extend([
            worker_state(w).to_owned(),
            or_dash((status.epoch > 0).then(|| w.partitions.to_string())),
            or_dash(w.commit_micros.filter(|_| w.health == Health::Alive).map(latency)),
            or_dash(w.disk_free_bytes.map(|bytes| DecimalBytes(bytes).to_string())),
            or_dash(w.heartbeat_age_ms.map(|ms| format!("{} ago", age(ms)))),
        ]);
        table.add_row(row);
    }
    for column in table.column_iter_mut().skip(labels.count()) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

fn keys(status: &ClusterStatus) -> String {
    let Some(size) = DataSize::of(status) else { return NOT_COUNTED.to_owned() };
    let (keys, bytes) = (HumanCount(size.keys), DecimalBytes(size.bytes));
    format!("{keys} ({bytes}){}, as counted a few seconds ago", size.scope())
}

fn cache(state @ CacheStatus { databases, policy, .. }: &CacheStatus) -> String {
    let (keys, bytes, bytes_max) =
        (HumanCount(state.keys), DecimalBytes(state.bytes), DecimalBytes(state.bytes_max));
    let hits =
        state.hit_percent().map_or_default(|percent| format!("; {percent:.1} % of the reads were hits"));
    format!(
        "database {databases} is only in memory, and in no backup, archive or follower; {keys} keys take {bytes} of {bytes_max}, with {policy}{hits}"
    )
}

fn size_limit(SizeLimitStatus { bytes, bytes_max, set_by, policy }: &SizeLimitStatus) -> String {
    let (bytes, bytes_max) = (DecimalBytes(*bytes), DecimalBytes(*bytes_max));
    format!("{bytes} of {bytes_max} are used, with {policy}; `{set_by}` sets that limit")
}

fn summary(status: &ClusterStatus) -> &'static str {
    match status.worst() {
        _ if !status.ready => "NOT READY",
        Some(Severity::Critical) => "ready, but CRITICAL: see below",
        Some(_) => "ready: every key can be read and written, but see below",
        None => "ready: every key can be read and written",
    }
}

fn frontend(status: &ClusterStatus) -> String {
    let active = status.frontends.iter().find(|frontend| frontend.active);
    let role = if status.is_sharded() { "leads" } else { "is active" };
    let active = active.map(|active| format!("{} {role} at {}; ", active.name, active.address));
    let up = age(status.uptime_seconds * 1000);
    format!("{}up {up}", active.unwrap_or_default())
}

fn shards(status: &ClusterStatus) -> impl Iterator<Item = (&'static str, String)> {
    let shards =
        status.shards().into_iter().zip(crate::shards::lines(status)).filter(|_| status.is_sharded());
    shards.map(|((shard, _), line)| match status.load_of(&shard) {
        Some(load) => {
            ("shard", format!("{line}: {} keys, {} operations/s", load.keys, load.operations_per_second))
        }
        None => ("shard", format!("{line}: {}", without_load(&shard))),
    })
}

fn standbys(status: &ClusterStatus) -> String {
    let standbys = status.frontends.iter().filter(|frontend| !frontend.active).map(|standby| {
        format!("{} at {}{}", standby.name, standby.address, if standby.ready { "" } else { " (not ready)" })
    });
    standbys.reduce(|all, next| format!("{all}, {next}")).unwrap_or_else(|| "none".to_owned())
}

fn change(status: &ClusterStatus) -> String {
    match (&status.ring.change, &status.ring.waiting) {
        (Some(change), _) => format!(
            "{}: {} of {} partitions copied, {} keys and pages, {:.1} MB, for {}",
            change.what,
            change.copied,
            change.copies,
            change.rows,
            change.bytes as f64 / 1e6,
            age(change.since_seconds * 1000),
        ),
        (None, Some(why)) => format!("none; waiting: {why}"),
        (None, None) => "none".to_owned(),
    }
}

fn repair(status: &ClusterStatus) -> String {
    let healing = &status.healing;
    let compared = match healing.oldest_compare_seconds {
        Some(seconds) => format!("all replicas compared within the last {}", age(seconds * 1000)),
        None => "not all replicas compared yet".to_owned(),
    };
    match (healing.missed_keys, healing.suspect_partitions) {
        (0, 0) => format!("nothing to repair; {compared}"),
        (keys, partitions) => format!("{keys} keys to repair, {partitions} partitions to check; {compared}"),
    }
}

pub(crate) fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "–".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_is_not_ready_promises_nothing() {
        let text = render(&ClusterStatus::default());
        assert!(!text.contains("every key"));
        for label in ["keys", "epoch", "ring", "repair"] {
            assert!(
                text.lines().any(|line| line.starts_with(label) && line.ends_with(" yet")),
                "{label}: {text}"
            );
        }
        assert!(!text.contains("0 unavailable") && !text.contains("nothing to repair"), "{text}");
    }

    #[test]
    fn a_command_is_never_broken_into_lines() {
        let command = format!("`tercet node start w2 --data-dir /{}`", "d".repeat(WIDTH));
        assert_eq!(wrapped(&format!("run {command} now"), 2), format!("run\n  {command}\n  now"));
    }

    #[test]
    fn the_table_shows_dead_workers_and_unknown_values() {
        let status: ClusterStatus = serde_json::from_str(
            r#"{"cluster_id":"tercet","ready":false,"epoch":1,"incarnation":"ab","uptime_seconds":125,"replicas":3,
                "workers":[{"id":"w1","address":"kv-tercet-worker-0.kv-tercet-worker.default.svc.cluster.local:7380",
                  "zone":"a","health":"alive","breaker":"closed",
                  "heartbeat_age_ms":350,"last_heartbeat_ms":1,"database_commits":true,"commit_micros":1234,
                  "write_backlog":0,"disk_free_bytes":1,"keys":7,"version":"0","partitions":768,"primary_partitions":256},
                 {"id":"w2","address":null,"zone":"","health":"dead","breaker":"open","heartbeat_age_ms":null,
                  "last_heartbeat_ms":null,"database_commits":null,"commit_micros":null,"write_backlog":null,
                  "disk_free_bytes":null,"keys":null,"version":"dead","partitions":768,"primary_partitions":256},
                 {"id":"w3","address":null,"zone":"","health":"dead","breaker":"disconnected","role":"spare",
                  "heartbeat_age_ms":null,"last_heartbeat_ms":null,"database_commits":null,"commit_micros":null,
                  "write_backlog":null,"disk_free_bytes":null,"keys":null,"version":null,"partitions":0,
                  "primary_partitions":0}],
                "partitions":{"total":1024,"owned":5,"under_replicated":6,"unavailable":7},
                "ring":{"change":{"what":"w2 goes out","copies":768,"copied":12,"rows":345,"bytes":2500000,
                  "since_seconds":4},"waiting":null},
                "healing":{"missed_keys":8,"suspect_partitions":9,"oldest_compare_seconds":null},
                "frontends":[{"name":"f1","address":"","incarnation":"","active":true,"ready":true,"version":"0"},
                  {"name":"f2","address":"","incarnation":"","active":false,"ready":true,"version":"1"}],
                "loads":[{"first_slot":0,"keys":4,"bytes":2000,"operations_per_second":0}],
                "next_failure":{"worker":"w1","partitions":10}}"#,
        )
        .unwrap();
        let text = render(&status.judged());
        for part in [
            "problem   MemberDown (w2): its heartbeats do not arrive\n          → read its log",
            "NOT READY",
            "6 under-replicated, 7 unavailable",
            "up 2 min",
            "version   MIXED: 0 on f1, w1; 1 on f2\n",
            "350 ms ago",
            "1.2 ms",
            "keys      4 (2.00 kB)",
            "DEAD",
            "gone",
            "w2 goes out: 12 of 768 partitions copied, 345 keys and pages, 2.5 MB, for 4 s",
            "8 keys to repair, 9 partitions to check; not all",
            "one more failure costs 10 partitions: they would be unavailable if w1 failed",
        ] {
            assert!(text.contains(part), "{part} is not in:\n{text}");
        }
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
    }

    #[test]
    fn wide_lines_break_between_clauses_and_else_between_words() {
        let wrap = |text| wrapped(text, WIDTH - 12).replace(&" ".repeat(WIDTH - 12), "");
        assert_eq!(wrap("one: two three; four"), "one:\ntwo three;\nfour");
        assert_eq!(wrap("one two three four\nunbreakable-word"), "one two\nthree four\nunbreakable-word");
    }
}
