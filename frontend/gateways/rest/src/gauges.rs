//! Gauges that are read when Prometheus asks, so that commands need not keep them up to date.

use std::sync::LazyLock;

use metrics_exporter_prometheus::formatting::sanitize_label_value;
use tercet_coordinator::health::Condition;
use tercet_coordinator::replication::SourceStatus;
use tercet_messaging::channels::Kind;
use tercet_monitoring::activity::ACTIVITY;
use tercet_monitoring::metrics as m;

use crate::App;
use crate::v1::changes::FEEDS_MAX;

pub(super) fn collect(app: &App) {
    app.process.collect();
    // Prometheus's `rate` misses the first events of a counter that was not exported at zero.
    LazyLock::force(&ACTIVITY);
    for entry in app.gateway.table().entries() {
        if app.gateway.stats.command(entry.id).histogram().is_some() {
            m::COMMAND_INFO.gauge(&[entry.name, entry.spec.group]).set(1.0);
        }
    }
    let hub = app.gateway.hub();
    tercet_coordinator::jobs::publish(hub.scheduler());
    for (label, kind) in [("channel", Kind::Channel), ("pattern", Kind::Pattern), ("shard", Kind::Shard)] {
        m::PUBSUB_CHANNELS.gauge(&[label]).set(hub.channels().count(kind) as f64);
    }
    let replication = app.gateway.replication().status();
    m::FOLLOWERS.gauge(&[]).set(replication.followers.len() as f64);
    let slowest_ms = replication.followers.iter().map(|follower| follower.lag_ms).max().unwrap_or(0);
    m::REPLICATION_LAG.gauge(&["followers"]).set(slowest_ms as f64 / 1000.0);
    m::REPLICATION_LAG.gauge(&["cluster"]).set(own_lag_seconds(replication.source.as_ref()));
    m::TRACKED_KEYS.gauge(&[]).set(hub.tracking().totals().keys as f64);
    m::DATASET_BYTES.gauge(&[]).set(hub.limited_bytes().unwrap_or(0) as f64);
    m::MAXMEMORY_BYTES.gauge(&[]).set(hub.size_limit().settings().effective_max() as f64);
    m::BLOCKED_CLIENTS.gauge(&[]).set(app.coordinator.waiters().len() as f64);
    m::CHANGE_FEEDS.gauge(&[]).set((FEEDS_MAX - app.feeds.available_permits()) as f64);
}

/// Returns how far the cluster is behind its source. That is 0 without a source, and NaN until the first copy is
/// complete.
fn own_lag_seconds(source: Option<&SourceStatus>) -> f64 {
    source.map_or(0.0, |source| source.lag_ms.map_or(f64::NAN, |ms| ms as f64 / 1000.0))
}

/// Renders the metric family `tercet_condition` as text. It bypasses the recorder, which cannot remove the
/// series of a condition that has ended.
pub(super) fn conditions(conditions: &[Condition]) -> String {
    let m::Metric { name, help, .. } = m::CONDITION;
    let line = |it: &Condition| {
        let (severity, part) = (it.severity.into_str(), sanitize_label_value(&it.part));
        format!("{name}{{condition=\"{}\",severity=\"{severity}\",part=\"{part}\"}} 1\n", it.name)
    };
    format!("# HELP {name} {help}\n# TYPE {name} gauge\n{}\n", String::from_iter(conditions.iter().map(line)))
}

/// Leaves out the series of workers that the status does not list, such as removed ones. The recorder cannot
/// remove a series, and its last value would raise an alert for ever. A frontend that does not know its workers
/// yet keeps all series.
pub(super) fn without_other_workers(text: &str, workers: &[&str]) -> String {
    let is_kept = |line: &&str| {
        let label = line.split_once("{worker=\"").and_then(|(_, rest)| rest.split_once('"'));
        label.is_none_or(|(worker, _)| workers.is_empty() || workers.contains(&worker))
    };
    text.split_inclusive('\n').filter(is_kept).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_site_without_its_first_copy_has_no_known_lag() {
        let lag = |lag_ms| {
            own_lag_seconds(Some(&SourceStatus { identity: String::new(), lag_ms, is_loading: true }))
        };
        assert!(lag(None).is_nan());
        assert_eq!([lag(Some(1_500)), own_lag_seconds(None)], [1.5, 0.0]);
    }

    #[test]
    fn every_series_of_an_unknown_worker_is_left_out() {
        for metric in m::ALL.iter().filter(|metric| metric.labels.contains(&"worker")) {
            let line = |worker: &str| {
                let value = |label: &str| if label == "worker" { worker.to_owned() } else { "x".to_owned() };
                let labels = Vec::from_iter(metric.labels.iter().map(|it| format!("{it}=\"{}\"", value(it))));
                format!("{}{{{}}} 1\n", metric.name, labels.join(","))
            };
            let text = ["# HELP\n".to_owned(), line("w1"), line("w10"), "\n".to_owned()].concat();
            assert_eq!(without_other_workers(&text, &["w1", "w2"]), format!("# HELP\n{}\n", line("w1")));
            assert_eq!(without_other_workers(&text, &[]), text);
        }
    }
}
