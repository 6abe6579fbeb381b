//! Works out which moments a whole archive can restore.
//!
//! A *period* is the time between two reshardings, and has one *track* for each shard. Restoring a
//! moment needs every track of its period.
//!
//! Until a track has a base, it continues from the end of the previous period. This *bridge* counts
//! only if the heads prove that no write lies in between: `docs/protocol/archive.md#the-archive`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use futures_util::future::try_join_all;
use tercet_common::UnixMillis;
use tokio::time::{Instant, sleep};

use crate::objects::{self, ArchiveIdentity, Base, OWNER, RunId, SHARDED_FORMAT, TrackId, UNSHARDED_FORMAT};
use crate::store::Store;
use crate::track::{CLOCK_STEP_MAX_MS, Overlap, Run, Span, Track};

const HEAD_POLL: Duration = Duration::from_secs(2);
/// The greatest age that the newest head of a run can have while the cluster is running and not idle.
const HEAD_AGE_MAX: Duration = Duration::from_secs(5);

/// The table of contents of an archive: its periods, tracks, runs and base backups. It is built from the
/// store's listings and small documents, without reading any log object or part.
pub struct Catalog {
    /// The random id of the cluster that writes the archive. `None` if the object that holds the id is
    /// missing or damaged, which does not prevent a restore.
    pub id: Option<u64>,
    pub format: u32,
    /// Whether the archive's format says that the cluster was resharded, but no track covers the time after
    /// the resharding.
    has_lost_end: bool,
    /// The archive's periods between reshardings, oldest first.
    pub(crate) periods: Vec<Period>,
}

/// The part of an archive that covers the time between two reshardings.
pub(crate) struct Period {
    pub(crate) number: u64,
    /// The period's tracks, one for each shard in order. A track that is missing from the store has
    /// no runs.
    pub(crate) tracks: Vec<Track>,
}

impl Period {
    /// Reads every period that has objects in the store, oldest first. The bridges between them are
    /// not computed.
    pub(crate) async fn read_all(store: &Store) -> anyhow::Result<Vec<Self>> {
        let mut firsts = BTreeSet::from([TrackId::default()]);
        firsts.extend(store.tracks().await?.into_iter().map(|id| TrackId { nth: 0, ..id }));
        let mut periods = Vec::new();
        for first in firsts {
            let tracks = try_join_all(first.siblings().map(|id| Track::read(store, id))).await?;
            periods.push(Self { number: first.period, tracks });
        }
        periods.retain(|period| period.runs().next().is_some());
        Ok(periods)
    }

    pub(crate) fn runs(&self) -> impl Iterator<Item = (RunId, &Run)> {
        self.tracks.iter().flat_map(|track| track.runs.iter().map(|run| (track.id_of(run), run)))
    }

    pub(crate) fn spans(&self) -> Vec<Span> {
        self.tracks.iter().map(Track::spans).reduce(Span::intersect).unwrap_or_default()
    }

    /// Returns the time that both this period and a later one cover, because a clock was set back.
    /// Small differences between the frontends' clocks do not count.
    fn overlap(&self, later: &Self) -> Option<Overlap> {
        let (first, to) = self.runs().map(|(id, run)| (id, run.until())).max_by_key(|(_, until)| *until)?;
        let starts = later.runs().filter_map(|(id, run)| Some((id, run.head?.began)));
        let (second, from) = starts.min_by_key(|(_, began)| *began)?;
        (to.0.saturating_sub(from.0) > CLOCK_STEP_MAX_MS).then_some(Overlap {
            first,
            second,
            span: Span { from, to },
        })
    }

    /// Returns the first moment after all of this period's changes, if each of its logs was closed
    /// for the resharding that began `next`.
    fn end_before(&self, next: &Self) -> Option<UnixMillis> {
        self.tracks.iter().try_fold(UnixMillis(0), |end, track| {
            let head = track.runs.last()?.head?;
            let is_final = head.closed_in?.checked_add(1) == Some(next.number);
            is_final.then(|| end.max(UnixMillis(head.until.0.saturating_add(1))))
        })
    }

    /// Connects this period to the following one, if the heads prove that no write lies between them. This
    /// period's runs are extended to their common end. If that end can be restored, each run of `next` that
    /// reaches back to the resharding gets a bridge, which replaces a base backup.
    fn bridge_to(&mut self, next: &mut Self) {
        let Some(end) = self.end_before(next).filter(|_| self.overlap(next).is_none()) else { return };
        let heads = self.tracks.iter_mut().filter_map(|track| track.runs.last_mut()?.head.as_mut());
        heads.for_each(|head| head.until = end);
        if self.tracks.iter().all(|track| track.last_span().is_some()) {
            for run in next.tracks.iter_mut().flat_map(|track| &mut track.runs) {
                let origin = run.head.and_then(|head| head.origin);
                run.bridge = origin.map(|start| Base { start, from: end, parts: Vec::new() });
            }
        }
    }
}

impl Catalog {
    pub async fn read(store: &Store) -> anyhow::Result<Self> {
        let owner =
            store.get(OWNER).await?.and_then(|bytes| objects::decode::<ArchiveIdentity>(OWNER, &bytes).ok());
        let id = owner.as_ref().map(ArchiveIdentity::known_id).transpose()?;
        let mut periods = Vec::<Period>::new();
        for mut period in Period::read_all(store).await? {
            if let Some(previous) = periods.last_mut() {
                previous.bridge_to(&mut period);
            }
            periods.push(period);
        }
        ensure!(id.is_some() || !periods.is_empty(), "there is no archive at that location");
        let is_resharded = periods.iter().any(|period| period.number > 0);
        let format =
            if is_resharded { SHARDED_FORMAT } else { owner.map_or(UNSHARDED_FORMAT, |owner| owner.format) };
        Ok(Self { id, format, has_lost_end: format == SHARDED_FORMAT && !is_resharded, periods })
    }

    /// Waits until the archive can restore `moment`, if that moment is past and is only missing because an
    /// idle cluster has not written its next head yet. Rereads the catalog meanwhile, and calls `tell` once
    /// before it waits. Returns `Ok` without the moment if that head is overdue.
    pub async fn wait_for(
        &mut self,
        store: &Store,
        moment: UnixMillis,
        now: UnixMillis,
        tell: impl FnOnce(),
    ) -> anyhow::Result<()> {
        let Some(latest) = self.latest().filter(|latest| *latest < moment && moment <= now) else {
            return Ok(());
        };
        let age = Duration::from_millis(now.0.abs_diff(latest.0));
        let Some(left) = (store.quiet_interval() * 4 / 3).checked_sub(age) else { return Ok(()) };
        tell();
        let deadline = Instant::now() + left;
        while self.latest() < Some(moment) && Instant::now() < deadline {
            sleep(HEAD_POLL).await;
            *self = Self::read(store).await?;
        }
        Ok(())
    }

    /// Estimates the cluster's present time, for a tool that has only the archive. `own` is the time of the
    /// tool's machine, and is returned if the newest head is close to it. Otherwise either that clock is
    /// wrong or the archive has stopped. The function then rereads the archive for a few seconds, and returns
    /// the time of the next head if one appears, or else `own`.
    pub async fn cluster_time(&mut self, store: &Store, own: UnixMillis) -> anyhow::Result<UnixMillis> {
        let Some(first) = self.newest_head() else { return Ok(own) };
        let age = |time: UnixMillis| Duration::from_millis(time.0.abs_diff(first.0));
        if age(own) <= store.quiet_interval() + HEAD_AGE_MAX {
            return Ok(own);
        }
        let began = Instant::now();
        while began.elapsed() + HEAD_POLL <= HEAD_AGE_MAX {
            sleep(HEAD_POLL).await;
            *self = Self::read(store).await?;
            // A head that leaps further ends an outage, and may be old already.
            let follows = |next: &UnixMillis| *next > first && age(*next) <= began.elapsed() + HEAD_AGE_MAX;
            if let Some(next) = self.newest_head().filter(follows) {
                return Ok(next);
            }
        }
        Ok(own)
    }

    /// Returns the time, by the cluster's clock, of the newest head in the archive's last period.
    fn newest_head(&self) -> Option<UnixMillis> {
        self.periods.last()?.tracks.iter().filter_map(|track| Some(track.runs.last()?.head?.until)).max()
    }

    pub(crate) fn tracks(&self) -> impl Iterator<Item = &Track> {
        self.periods.iter().flat_map(|period| &period.tracks)
    }

    /// Returns the number of shards in the archive's last period, or 1 if the archive has no period yet.
    pub fn shards(&self) -> usize {
        self.periods.last().map_or(1, |period| period.tracks.len())
    }

    /// Returns the spans of time that the archive can restore, sorted, and with a gap between any
    /// two.
    pub fn spans(&self) -> Vec<Span> {
        Span::unite(self.periods.iter().flat_map(Period::spans))
    }

    /// Returns the spans of time that came twice because a clock was set back. Nothing tells which
    /// clock was right, so they can be restored only after [`Self::keep_runs`].
    pub fn overlaps(&self) -> Vec<Overlap> {
        let across = self.periods.iter().enumerate().flat_map(|(nth, period)| {
            self.periods[nth + 1..].iter().filter_map(|later| period.overlap(later))
        });
        self.tracks().flat_map(Track::overlaps).chain(across).collect()
    }

    /// Resolves a time that came twice by restricting the catalog to the given runs. It forgets the other
    /// runs of their tracks, all other periods, and all bridges. If `runs` is empty, it keeps the last run of
    /// each shard in the last period. The store is not changed.
    pub fn keep_runs(&mut self, runs: &[RunId]) {
        let number =
            runs.first().map(|run| run.track.period).or(self.periods.last().map(|period| period.number));
        self.periods.retain(|period| Some(period.number) == number);
        for track in self.periods.iter_mut().flat_map(|period| &mut period.tracks) {
            let named = runs.iter().find(|run| run.track == track.id);
            if named.is_some() || runs.is_empty() {
                track.keep_run(named.map(|run| run.number));
            }
            track.runs.iter_mut().for_each(|run| run.bridge = None);
        }
    }

    /// Returns the archive's latest moment, which is the end of the track that is furthest behind. Returns
    /// `None` if that moment is unknown or cannot be restored, so that an earlier moment is never mistaken
    /// for it.
    pub fn latest(&self) -> Option<UnixMillis> {
        let period = self.periods.last().filter(|_| !self.has_lost_end)?;
        let ends = period.tracks.iter().map(|track| Vec::from_iter(track.last_span()));
        Some(ends.reduce(Span::intersect)?.pop()?.to)
    }

    pub fn bases(&self) -> usize {
        self.tracks().flat_map(|track| &track.runs).map(|run| run.bases.len()).sum()
    }

    /// Iterates over the sizes, in bytes, of all log objects and all parts of base backups.
    pub fn sizes(&self) -> impl Iterator<Item = u64> {
        let runs = self.tracks().flat_map(|track| &track.runs);
        runs.flat_map(|run| run.log.values().chain(run.parts.values())).copied()
    }

    /// Returns one message for each object that the archive's listing lacks, and for each damaged
    /// document.
    pub fn problems(&self) -> Vec<String> {
        let current = self.periods.last().map(|period| period.number);
        let mut problems: Vec<_> =
            self.tracks().flat_map(|track| track.problems(Some(track.id.period) == current)).collect();
        problems.extend(self.id.is_none().then(|| format!("the object `{OWNER}` is missing or damaged")));
        problems.extend(
            self.has_lost_end.then(|| format!("{}/* is missing, or not written yet", objects::TRACKS)),
        );
        problems
    }
}
