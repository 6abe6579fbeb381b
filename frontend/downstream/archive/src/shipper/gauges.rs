//! Exports the archive's lag, backlog and failure as gauges. All shards of a process share these gauges, so
//! each shows the worst value among the shards.

use std::collections::BTreeMap;
use std::mem::DropGuard;

use parking_lot::Mutex;
use tercet_monitoring::metrics::{
    ARCHIVE_BACKLOG, ARCHIVE_FAILING, ARCHIVE_GAPS, ARCHIVE_LAG, ARCHIVE_UPLOADED,
};
use tercet_monitoring::status::ArchiveStatus;

static SHOWN: Mutex<BTreeMap<u64, ArchiveStatus>> = Mutex::new(BTreeMap::new());

/// Sets the archive's gauges from the worst status of this process's shippers, and registers its counters.
/// The gauges are 0 while no shipper runs.
pub fn export_metrics() {
    let shown = SHOWN.lock();
    let status = shown.values().cloned().reduce(ArchiveStatus::worst).unwrap_or_default();
    ARCHIVE_LAG.gauge(&[]).set(status.lag_ms as f64 / 1e3);
    ARCHIVE_BACKLOG.gauge(&[]).set(status.backlog_bytes as f64);
    ARCHIVE_FAILING.gauge(&[]).set(u8::from(status.problem.is_some()));
    ARCHIVE_UPLOADED.counter(&[]).increment(0);
    ARCHIVE_GAPS.counter(&[]).increment(0);
}

/// Logs a gap in the archive, and counts it in the metric for which the alert ArchiveGap fires.
pub(super) fn report_gap(reason: &str) {
    ARCHIVE_GAPS.counter(&[]).increment(1);
    tracing::error!(reason, "the archive has a gap from here to the end of its next base");
}

/// Shows a shipper's `status` in the archive's gauges for as long as this is polled.
pub(super) async fn keep_showing(status: impl Fn() -> ArchiveStatus) {
    let id: u64 = rand::random();
    let _shown = DropGuard::new((), |()| {
        SHOWN.lock().remove(&id);
        export_metrics();
    });
    loop {
        let status = status();
        SHOWN.lock().insert(id, status);
        export_metrics();
        tokio::time::sleep(super::GAUGES_INTERVAL).await;
    }
}
