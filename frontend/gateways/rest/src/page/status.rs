//! The page at `/`: the state of the cluster.

use std::time::Instant;

use axum::response::Response;
use http::Uri;
use tercet_common::{Key, UnixMillis, WorkerId};
use tercet_coordinator::health::{Condition, Severity};
use tercet_coordinator::overview::{FailureCost, latency, worker_state};
use tercet_coordinator::status::{Breaker, ClusterStatus, Health, WorkerStatus};

use super::{
    Html, data, duration, frontends, grouped, html, jobs, lookup, one_process, paragraph, preview, prose,
    ring, shards,
};
use crate::App;
use crate::caller::Caller;
use crate::problem::Problem;

const SLOW_COMMANDS_SHOWN: usize = 8;
const COMMAND_PREVIEW_BYTES: usize = 120;
/// The number of colors for workers, which are the classes `c0` to `c7` of the style sheet.
const COLORS: usize = 8;

/// Renders the page. A user who may not run INFO gets only the keys and the command box.
pub(crate) async fn serve(caller: &Caller, target: &Uri) -> Result<Response, Problem> {
    if caller.identity.is_provisional {
        caller.permit("info", None)?;
    }
    let (app, wanted) = (&caller.app, lookup::wanted(caller, target));
    let status = match (caller.may("info", None), app.coordinator.shards()) {
        (false, _) => None,
        (true, Some(_)) => Some(app.coordinator.cluster_status().await),
        (true, None) => Some(ClusterStatus::clone(&app.gateway.recent_status(Instant::now()))),
    };
    let status = status.map(|status| crate::help::shown_to(caller, status));
    let mut out = Html::default();
    html!(out, "<p id='stale' class='card banner bad' role='alert' data-kept hidden></p>");
    let title = match &status {
        Some(status) if status.one_database => process(&mut out, app, status),
        Some(status) => cluster(&mut out, app, status, wanted.iter().flatten().next()),
        None => {
            html!(
                out,
                "<p id='limited' class='card'>You are logged in as <b>{}</b>. The state of the cluster and the \
                 copies of keys are shown only to users who may run <code>INFO</code>.</p>",
                String::from_utf8_lossy(caller.identity.account.name.as_ref()),
            );
            "Keys"
        }
    };
    data::space(&mut out);
    lookup::render(&mut out, caller, &wanted).await;
    data::command_box(&mut out);
    // Jobs come and go, which would move the forms if they stood below.
    status.iter().for_each(|status| jobs::render(&mut out, status));
    if caller.may("slowlog|get", None) {
        slow_commands(&mut out, caller);
    }
    if let Some(status) = &status {
        let subject = match status.one_database {
            true => "One copy of every key, in PostgreSQL · serving".to_owned(),
            false => format!("Cluster {} · ring epoch {} · frontend up", status.cluster_id, status.epoch),
        };
        html!(
            out,
            "<small id='about'>{} for {} · Tercet {}</small>",
            subject,
            duration(status.uptime_seconds * 1000),
            env!("CARGO_PKG_VERSION"),
        );
    }
    html!(out, "<noscript data-kept><small>Reload the page to update it.</small></noscript>");
    Ok(out.into_page(title))
}

/// Writes the state of `tercet serve`, and returns its headline.
fn process(out: &mut Html, app: &App, status: &ClusterStatus) -> &'static str {
    let headline = summary(out, status);
    html!(out, "<section id='tiles' class='tiles fifths'>");
    one_process::tiles(out, status);
    app.rates.render(out);
    html!(out, "</section>");
    headline
}

/// Writes the state of the cluster, and returns its headline. The ring marks the partition of `key`.
fn cluster(out: &mut Html, app: &App, status: &ClusterStatus, key: Option<&Key>) -> &'static str {
    let headline = summary(out, status);
    html!(out, "<section id='tiles' class='tiles'>");
    safety(out, status);
    data::size_tile(out, status);
    app.rates.render(out);
    html!(out, "</section><div class='split'><section id='ring' class='card'><h2>Ring</h2>");
    match app.coordinator.engine().inspect().and_then(|workers| workers.ring()) {
        Some(config) => ring::render(out, &config, status, key.map(Key::partition)),
        None => html!(out, "<p>There is no ring yet.</p>"),
    }
    html!(out, "</section>");
    workers(out, status);
    html!(out, "</div>");
    frontends::render(out, status);
    shards::render(out, status);
    headline
}

/// Writes the summary of the cluster's state, and returns its headline.
fn summary(out: &mut Html, status: &ClusterStatus) -> &'static str {
    let (tone, headline) = match status.worst() {
        Some(_) if status.epoch == 0 && status.one_database => ("warn", "Starting"),
        Some(_) if status.epoch == 0 => ("warn", "Waiting for workers"),
        Some(_) if !status.ready => ("bad", "Keys are unavailable"),
        Some(Severity::Critical) => ("bad", "Needs attention now"),
        Some(Severity::Problem) => ("warn", "Serving, but something has failed"),
        Some(Severity::Warning) => ("warn", "Serving, with warnings"),
        None => ("good", "Healthy"),
    };
    html!(out, "<section id='summary' aria-live='polite'>");
    html!(out, "<div class='card banner {}'><h1>{}</h1>", tone, headline);
    if status.worst() != Some(Severity::Critical) {
        html!(out, "<p>Every key can be read and written.</p>");
    }
    html!(out, "<ul class='conditions'>");
    for Condition { name, severity, part, cause, remedy } in status.conditions() {
        html!(
            out,
            "<li data-name='{0} {1}'><span class='badge {2}'>{0}</span> ",
            name,
            part,
            tone_of(*severity)
        );
        // One process has no other parts from which the name of this one would have to tell it.
        if !status.one_database {
            html!(out, "<b>{}</b> ", part);
        }
        prose(out, cause);
        html!(out, "<br><small>");
        prose(out, remedy);
        html!(out, "</small>");
    }
    html!(out, "</ul>");
    for pressure in status.pressure.iter().filter(|pressure| pressure.limited_by.is_some()) {
        html!(out, "<p>Clients queue for {}.</p>", pressure);
    }
    for index in &status.indexes {
        paragraph(out, &format!("The search {index}."));
    }
    if let Some(archive) = &status.archive {
        paragraph(out, &format!("Archive: {archive}."));
    }
    if let Some(change) = &status.ring.change {
        html!(
            out,
            "<p>The ring is changing: {0}. <progress value='{1}' max='{2}'></progress> {1} of {2} copies made.</p>",
            change.what,
            change.copied,
            change.copies,
        );
    }
    if let Some(reason) = &status.ring.waiting {
        paragraph(out, &format!("The ring cannot change yet ({reason})."));
    }
    html!(out, "</div></section>");
    headline
}

fn safety(out: &mut Html, status: &ClusterStatus) {
    let mut tile = |title: &str, is_fine: bool, value: String, note: String| {
        let tone = if is_fine { "" } else { "warn" };
        html!(
            out,
            "<div class='card {}'><h2>{}</h2><b>{}</b><small>{}</small></div>",
            tone,
            title,
            value,
            note
        );
    };
    let in_service = status.workers.iter().filter(|worker| !worker.is_drained());
    let (up, all) = (in_service.clone().filter(|worker| is_up(worker)).count(), in_service.count());
    tile(
        "Workers alive",
        up == all,
        format!("{up} of {all}"),
        match status.replicas {
            0 => "copies per key: not known yet".to_owned(),
            copies => format!("copies per key: {copies}"),
        },
    );

    if status.epoch == 0 {
        for title in ["Copies missing", "One more failure costs"] {
            tile(title, true, "–".to_owned(), "the ring is not known yet".to_owned());
        }
        return;
    }
    let missing = status.partitions.under_replicated;
    let repairs = format!("keys waiting for repair: {}", grouped(status.healing.missed_keys));
    let partitions = match missing {
        0 => "None".to_owned(),
        1 => "1 partition".to_owned(),
        _ => format!("{} partitions", grouped(missing)),
    };
    tile("Copies missing", missing == 0, partitions, repairs);

    let FailureCost { is_least, mut loss, reason, .. } = FailureCost::of(status);
    loss[..1].make_ascii_uppercase();
    tile("One more failure costs", is_least, loss, reason);
}

fn tone_of(severity: Severity) -> &'static str {
    if severity == Severity::Warning { "warn" } else { "bad" }
}

fn is_up(worker: &WorkerStatus) -> bool {
    worker.health == Health::Alive && (worker.breaker == Breaker::Closed || worker.partitions == 0)
}

/// Returns the tone and the text of a worker's badge: its worst condition, or else its state.
fn state<'a>(status: &'a ClusterStatus, worker: &WorkerStatus) -> (&'static str, &'a str) {
    match status.conditions().iter().find(|it| it.part == worker.id.as_str()) {
        Some(worst) => (tone_of(worst.severity), &worst.name),
        None => (if worker.is_drained() { "warn" } else { "good" }, worker_state(worker)),
    }
}

/// Returns the CSS class that gives a worker its color, or `down` if the worker is not up.
pub(super) fn color(status: &ClusterStatus, id: &WorkerId) -> String {
    let rank = status.workers.iter().filter(|worker| worker.id < *id).count();
    match status.workers.iter().any(|worker| worker.id == *id && is_up(worker)) {
        true => format!("c{}", rank % COLORS),
        false => "down".to_owned(),
    }
}

fn workers(out: &mut Html, status: &ClusterStatus) {
    const COLUMNS: [&str; 4] = ["Partitions", "Commit", "Disk free", "Heartbeat"];
    html!(out, "<section id='workers' class='card'><h2>Workers</h2><table><thead><tr><th>Worker");
    COLUMNS.iter().for_each(|column| html!(out, "<th>{}", column));
    html!(out, "<tbody>");
    for worker in &status.workers {
        let (tone, text) = state(status, worker);
        html!(
            out,
            "<tr><td><span class='dot {}'></span><b>{}</b> <span class='badge {}'>{}</span><br><small>{} {}</small>",
            color(status, &worker.id),
            worker.id,
            tone,
            text,
            worker.address.as_deref().unwrap_or_default(),
            worker.zone,
        );
        let cells = [
            (status.epoch > 0).then(|| grouped(worker.partitions)),
            worker.commit_micros.filter(|_| is_up(worker)).map(latency),
            worker.disk_free_bytes.map(|bytes| format!("{:.1} GB", bytes as f64 / 1e9)),
            worker.heartbeat_age_ms.map(|age| format!("{} ago", duration(age))),
        ];
        for (column, cell) in COLUMNS.iter().zip(cells) {
            html!(out, "<td data-label='{}'>{}", column, cell.as_deref().unwrap_or("–"));
        }
    }
    html!(out, "</table></section>");
}

fn slow_commands(out: &mut Html, caller: &Caller) {
    html!(out, "<section id='slow' class='card'><h2>Slow commands</h2>");
    let entries = caller.app.gateway.stats.slowlog.newest(SLOW_COMMANDS_SHOWN, &caller.viewer());
    if entries.is_empty() {
        return html!(out, "<p>The slow log is empty.</p></section>");
    }
    html!(out, "<table><thead><tr><th>Command<th>Took<th>When<th>Client<tbody>");
    for entry in entries {
        html!(
            out,
            "<tr><td><code>{}</code><td data-label='Took'>{}<td data-label='When'>{} ago<td><small>{} {}</small>",
            preview(&entry.words.join(&b' '), COMMAND_PREVIEW_BYTES),
            latency(entry.took.as_micros() as u64),
            duration(UnixMillis::now().0.abs_diff(entry.at.0)),
            entry.client,
            entry.client_name,
        );
    }
    html!(out, "</table></section>");
}
