//! `tercet status`: what a frontend knows of its cluster, as a table.

use std::fmt::Write;
use std::process::ExitCode;

use comfy_table::{CellAlignment, Table, presets};
use tercet_cli::datadir::DataDir;
use tercet_cli::units::age;
use tercet_coordinator::health::Severity;
use tercet_coordinator::status::{Breaker, ClusterStatus, Health, Role};

use crate::frontend::{Frontend, FrontendAt};
use crate::up::control::{self, Answer, Request};
use crate::up::part::{Kind, PartStatus};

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
            let _ = std::io::Write::write_all(&mut std::io::stdout(), text.trim_end().as_bytes());
            let _ = std::io::Write::write_all(&mut std::io::stdout(), b"\n");
            Ok(ExitCode::from(if status.ready { 0 } else { tercet_cli::exit::FAILED }))
        }
        Err(error) => {
            eprintln!("tercet: {error:#}{}", missing(&args.frontend));
            Ok(ExitCode::from(tercet_cli::exit::UNUSABLE))
        }
    }
}

/// A line for each part of a local cluster that has exited by itself, with what can be done.
fn missing(at: &FrontendAt) -> String {
    let local = at.rest.is_none().then(|| DataDir::locate(at.place.data_dir.as_deref()));
    let running = local.and_then(Result::ok).and_then(|dir| dir.running());
    let parts = match running.map(|running| control::ask(&running.control, &Request::List)) {
        Some(Ok(Answer::Parts { parts })) => parts,
        _ => return String::new(),
    };
    let missing = parts.iter().filter(|part| part.retry_at.is_some() || part.restarts > 0);
    missing.map(|part| format!("\n{} {}{}", part.id, part.told(), remedy(part))).collect()
}

fn remedy(part: &PartStatus) -> String {
    match part.kind {
        Kind::Database if part.retry_at.is_some() => format!(
            "\n  if its data is lost or damaged, `tercet node replace {}` gives it an empty database",
            part.id.trim_end_matches("-db")
        ),
        Kind::Database | Kind::Worker | Kind::Frontend => String::new(),
    }
}

fn ask(args: &StatusArgs) -> anyhow::Result<(ClusterStatus, String)> {
    let frontend = Frontend::find(&args.frontend)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(frontend.cluster_status())?
}

pub(crate) fn render(status: &ClusterStatus) -> String {
    let p = &status.partitions;
    let mut out = String::new();
    let head = [
        ("cluster", status.cluster_id.clone()),
        ("identity", status.identity.clone().unwrap_or_else(|| "none yet".to_owned())),
        ("health", summary(status).to_owned()),
        ("version", status.versions().to_string()),
        ("epoch", status.epoch.to_string()),
        (
            "ring",
            format!(
                "{} partitions × {} replicas; {} under-replicated, {} unavailable, {} owned{}",
                p.total,
                status.replicas,
                p.under_replicated,
                p.unavailable,
                p.owned,
                if status.is_sharded() { "" } else { " by this frontend" }
            ),
        ),
        ("change", change(status)),
        ("repair", repair(status)),
        ("next", next_failure(status)),
        ("frontend", frontend(status)),
        ("standbys", standbys(status)),
    ];
    let archive = status.archive.as_ref().map(|archive| ("archive", archive.to_string()));
    let source = status.replication.source.iter().map(|source| ("source", source.to_string()));
    let followers = source.chain(status.replication.followers.iter().map(|it| ("follower", it.to_string())));
    let indexes = status.indexes.iter().map(|index| ("search", index.to_string()));
    let conditions = status
        .conditions()
        .iter()
        .flat_map(|it| [(it.severity.as_str(), it.to_string()), ("", format!("→ {}", it.remedy))]);
    for (name, value) in head
        .into_iter()
        .chain(shards(status))
        .chain(archive)
        .chain(followers)
        .chain(indexes)
        .chain(conditions)
    {
        let _ = writeln!(out, "{name:<9} {value}");
    }
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED).set_header([
        "worker",
        "address",
        "zone",
        "role",
        "health",
        "requests",
        "heartbeat",
        "database",
        "commit",
        "backlog",
        "keys",
        "partitions",
        "primary",
    ]);
    for w in &status.workers {
        table.add_row([
            w.id.to_string(),
            or_dash(w.address.as_deref().map(str::to_owned)),
            or_dash(Some(w.zone.clone()).filter(|zone| !zone.is_empty())),
            role(w.role, w.health).to_owned(),
            health(w.health).to_owned(),
            breaker(w.breaker).to_owned(),
            or_dash(w.heartbeat_age_ms.map(|ms| format!("{} ago", age(ms)))),
            or_dash(w.database_commits.map(|ok| if ok { "commits" } else { "DOES NOT COMMIT" }.to_owned())),
            or_dash(w.commit_micros.map(|us| format!("{:.1} ms", us as f64 / 1000.0))),
            or_dash(w.write_backlog.map(|n| n.to_string())),
            or_dash(w.keys.map(|n| n.to_string())),
            w.partitions.to_string(),
            w.primary_partitions.to_string(),
        ]);
    }
    for column in table.column_iter_mut().skip(8) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    let _ = write!(out, "{table}");
    out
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
    let active = active.map(|active| format!("; {} {role} at {}", active.name, active.address));
    let up = age(status.uptime_seconds * 1000);
    format!("incarnation {}, up {up}{}", status.incarnation, active.unwrap_or_default())
}

fn shards(status: &ClusterStatus) -> impl Iterator<Item = (&'static str, String)> {
    let shards =
        status.shards().into_iter().zip(crate::shards::lines(status)).filter(|_| status.is_sharded());
    shards.map(|((shard, _), line)| match status.load_of(&shard) {
        Some(load) => {
            ("shard", format!("{line}: {} keys, {} operations/s", load.keys, load.operations_per_second))
        }
        None => ("shard", format!("{line}: on its way")),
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
            "{}: {} of {} partitions copied, {} rows, {:.1} MB, for {}",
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
    format!(
        "{} missed keys wait, {} partitions to compare; {compared}",
        healing.missed_keys, healing.suspect_partitions
    )
}

fn next_failure(status: &ClusterStatus) -> String {
    match &status.next_failure.worker {
        None if !status.ready => "the cluster has to become ready first".to_owned(),
        None if status.worst() == Some(Severity::Critical) => "deal with what is critical first".to_owned(),
        None => "any one worker may fail, and every key can still be read and written".to_owned(),
        Some(worker) if status.next_failure.partitions == 0 => format!(
            "if {worker} failed, keys with a damaged copy in {} partitions could not be read",
            status.next_failure.impaired
        ),
        Some(worker) => {
            format!(
                "if {worker} failed, {} more partitions would be unavailable",
                status.next_failure.partitions
            )
        }
    }
}

fn role(role: Role, health: Health) -> &'static str {
    match role {
        // A dead spare cannot replace anyone, so do not list it as a spare.
        Role::Spare if health == Health::Dead => "gone",
        Role::Member => "member",
        Role::Joining => "joining",
        Role::Leaving => "leaving",
        Role::Spare => "spare",
        Role::Replaced => "REPLACED",
    }
}

fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "–".to_owned())
}

fn health(health: Health) -> &'static str {
    match health {
        Health::Alive => "alive",
        Health::Suspect => "SUSPECT",
        Health::Dead => "DEAD",
        Health::Unknown => "not seen",
    }
}

fn breaker(breaker: Breaker) -> &'static str {
    match breaker {
        Breaker::Closed => "flow",
        Breaker::Open => "held back",
        Breaker::HalfOpen => "probing",
        Breaker::Disconnected => "no link",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_is_not_ready_promises_nothing() {
        assert!(!render(&ClusterStatus::default()).contains("every key"));
    }

    #[test]
    fn the_table_tells_who_is_dead_and_what_is_unknown() {
        let status: ClusterStatus = serde_json::from_str(
            r#"{"cluster_id":"tercet","ready":false,"epoch":1,"incarnation":"ab","uptime_seconds":125,"replicas":3,
                "workers":[{"id":"w1","address":"127.0.0.1:7","zone":"a","health":"alive","breaker":"closed",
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
                  {"name":"f2","address":"","incarnation":"","active":false,"ready":true}],
                "next_failure":{"worker":"w1","partitions":10}}"#,
        )
        .unwrap();
        let text = render(&status.judged());
        for part in [
            "problem   MemberDown (w2): its heartbeats do not arrive\n          → read its log",
            "NOT READY",
            "6 under-replicated, 7 unavailable",
            "up 2 min",
            "version   MIXED: 0 on f1, w1; 0.1.0 on f2\n",
            "350 ms ago",
            "1.2 ms",
            "DEAD",
            "held back",
            "no link",
            "gone",
            "w2 goes out: 12 of 768 partitions copied, 345 rows, 2.5 MB, for 4 s",
            "8 missed keys wait, 9 partitions to compare; not all",
            "if w1 failed, 10 more",
        ] {
            assert!(text.contains(part), "{part} is not in:\n{text}");
        }
    }
}
