//! Writes base backups when they are due, and deletes objects that are past the retention. Both decisions
//! rest on the archive's own listing, so an archive that has lost objects gets a new base backup.

use tercet_common::UnixMillis;

use super::Shipper;
use super::claim::{Overtaken, Permit};
use super::gauges::report_gap;
use crate::catalog::Period;
use crate::objects::{Base, head_name, start_of_part};
use crate::store::Store;
use crate::track::{Run, Track};

/// The ratio of log size to base size at which a new base is due, provided that the log since the last base has also
/// reached the minimum size.
const LOG_PER_BASE: u64 = 4;
const LOG_WEIGHT_MIN: u64 = 256 * 1024 * 1024;

/// Estimates the cost of restoring a log object of `size` bytes. The result is in bytes, and includes a fixed
/// amount for the request.
pub(super) fn weight(size: u64) -> u64 {
    size + 16 * 1024
}

impl Run {
    /// Returns the weight of log objects that may still follow the base backup `last` before a new backup is
    /// due, or `None` if one is due already. If `last` is old, any log object after it makes one due.
    fn base_due_in(&self, last: &Base, is_old: bool) -> Option<u64> {
        let size: u64 = last.part_names(self.number).map(|name| self.parts[&name]).sum();
        let log: u64 = self.log_from(last.start.number).map(|object| weight(self.log[object])).sum();
        if is_old { 0 } else { LOG_WEIGHT_MIN.max(size * LOG_PER_BASE) }.checked_sub(log)
    }

    /// Deletes the run's objects that are not needed to restore any moment from `cutoff` on. The run keeps a
    /// base backup unless it is superseded and ended before `cutoff`. The documents of base backups are
    /// deleted first, so that no backup is left incomplete.
    async fn trim(&self, store: &Store, cutoff: UnixMillis, is_superseded: bool) -> anyhow::Result<()> {
        let is_over = is_superseded && self.until() < cutoff;
        let kept = self.spans().into_iter().rfind(|(_, span)| span.from <= cutoff).map(|(base, _)| base);
        let start = if is_over { u64::MAX } else { kept.map_or(0, |base| base.start.number) };
        let first_kept = kept.map(|base| base.name(self.number));
        let documents =
            self.bases.iter().map(|base| base.name(self.number)).chain(self.damaged.keys().cloned());
        let documents = documents.filter(|name| is_over || Some(name) < first_kept.as_ref()).collect();
        let log = self.log.keys().filter(|object| object.last < start).map(|object| object.name(self.number));
        let parts = self.parts.keys().filter(|name| start_of_part(name).is_some_and(|of| of < start));
        let rest = parts.cloned().chain(log).chain(is_over.then(|| head_name(self.number))).collect();
        store.delete(documents).await?;
        store.delete(rest).await
    }
}

impl Track {
    /// Deletes the objects that no moment from `cutoff` on needs, in all runs up to and including `last`.
    /// `is_superseded` says that a later period replaces this track, so that not even `last` has to keep a
    /// base backup.
    async fn trim(&self, last: &Run, cutoff: UnixMillis, is_superseded: bool) -> anyhow::Result<()> {
        let (can_restore, mut trimmed) = (!last.spans().is_empty(), Ok(()));
        for run in &self.runs[..self.runs.partition_point(|run| run.number <= last.number)] {
            let is_superseded = is_superseded || can_restore && run.number < last.number;
            trimmed = trimmed.and(run.trim(&self.store, cutoff, is_superseded).await);
        }
        trimmed
    }
}

/// Deletes the objects that are past `cutoff` in all periods before `current`. Ended periods have no shipper,
/// so the first shard does this for them. A period's end is kept, since a bridge needs it, until each shard
/// of a later period has a base backup from before the cutoff.
async fn trim_periods_before(archive: &Store, current: u64, cutoff: UnixMillis) -> anyhow::Result<()> {
    let has_earlier = archive.tracks().await?.first().is_some_and(|first| first.period < current);
    if !has_earlier && archive.runs().await?.is_empty() {
        return Ok(());
    }
    let periods = Period::read_all(archive).await?;
    let needed =
        periods.iter().rfind(|period| period.spans().first().is_some_and(|span| span.from <= cutoff));
    for period in &periods[..periods.partition_point(|period| period.number < current)] {
        let is_superseded = needed.is_some_and(|needed| period.number < needed.number)
            && period.runs().all(|(_, run)| run.until() < cutoff);
        for track in &period.tracks {
            if let Some(last) = track.runs.last() {
                track.trim(last, cutoff, is_superseded).await?;
            }
        }
    }
    Ok(())
}

impl Shipper {
    /// Runs one round of upkeep: deletes the objects that are past the retention, and writes a base backup if
    /// one is due.
    pub(crate) async fn upkeep(&self) -> anyhow::Result<()> {
        let index = self.spool().await;
        let store = match self.permit(&index).await {
            Ok(Permit { store, head: Some(_), .. }) => store,
            Err(error) if !error.is::<Overtaken>() => return Err(error),
            // The first upload of a run calls for the upkeep.
            _ => return Ok(()),
        };
        let archive = self.store().await?;
        let track = Track::read(archive, self.tenure.track).await?;
        let Some(run) = track.runs.iter().find(|run| run.number == index.run) else { return Ok(()) };
        let is_whole =
            |base: &&Base| run.has_parts(base) && run.reach(base.start.number).end >= index.uploaded.number;
        let last = run.bases.last().filter(is_whole);
        let retention = i64::try_from(self.settings.retention.as_millis()).unwrap_or(i64::MAX);
        let due_in = last.and_then(|last| run.base_due_in(last, index.until.0 - last.from.0 > retention / 2));
        self.observed.send_modify(|observed| {
            // The gap of a run that is not open was counted when the run ended.
            let is_lost = index.is_open && last.is_none() && (observed.has_base || !run.bases.is_empty());
            if is_lost && !observed.has_counted_loss {
                report_gap(
                    "objects are missing: they were deleted, or a frontend with another `archive` was active",
                );
            }
            observed.has_counted_loss = is_lost;
            (observed.has_base, observed.base_due_in) = (last.is_some() && index.is_open, due_in);
        });
        // The time of a closed run stands still. Each run's newest base stays until the run is superseded.
        let now = if index.is_open { index.until } else { UnixMillis::now() };
        // A full archive needs the deletions first, and one that forbids them still needs bases.
        let longest = i64::try_from(self.source.longest_retention().as_millis()).unwrap_or(i64::MAX);
        let kept = if tercet_common::time::is_disputed() { i64::MAX } else { retention.max(longest) };
        let cutoff = UnixMillis(now.0.saturating_sub(kept));
        let mut trimmed = track.trim(run, cutoff, false).await;
        if track.id.nth == 0 && track.id.period > 0 {
            trimmed = trimmed.and(trim_periods_before(archive, track.id.period, cutoff).await);
        }
        if due_in.is_none() && index.is_open {
            self.write_base(&store, run, &index, last.is_none()).await?;
            self.upload_due.notify_one();
            self.upkeep_due.notify_one();
        }
        trimmed
    }
}
