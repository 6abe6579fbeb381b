//! An archive's contents and restorable states, judged from its listing and its documents.

use std::collections::BTreeMap;

use anyhow::ensure;
use futures_util::{StreamExt, TryStreamExt, stream};
use tercet_common::UnixMillis;

use crate::objects::{self, Base, Head, LogObject, OWNER, Owner, head_name};
use crate::store::Store;

const DOCUMENTS_AT_ONCE: usize = 16;

/// Moments that can be restored, both ends included.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Span {
    pub from: UnixMillis,
    pub to: UnixMillis,
}

impl Span {
    pub fn contains(&self, moment: UnixMillis) -> bool {
        (self.from..=self.to).contains(&moment)
    }
}

pub struct Catalog<'a> {
    pub(crate) store: &'a Store,
    /// Names the cluster that writes the archive. A restore can do without it.
    pub id: Option<u64>,
    /// Oldest first.
    pub(crate) runs: Vec<Run>,
}

/// A stretch of history in which the archive got every write.
#[derive(Default)]
pub(crate) struct Run {
    pub(crate) number: u64,
    pub(crate) head: Option<Head>,
    /// When a later run began. This one reaches past that only if a clock was wrong.
    superseded_at: Option<UnixMillis>,
    /// Oldest first.
    pub(crate) bases: Vec<Base>,
    /// With their sizes. They may overlap, because a successor sends again what it does not know to
    /// have arrived.
    pub(crate) log: BTreeMap<LogObject, u64>,
    pub(crate) parts: BTreeMap<String, u64>,
    /// The documents that do not decode, each with its error.
    pub(crate) damaged: BTreeMap<String, String>,
}

/// Frames of a log without a hole.
#[derive(Clone, Copy)]
pub(crate) struct Reach {
    /// The number of the first frame that is not there.
    pub(crate) end: u64,
    pub(crate) until: UnixMillis,
}

impl Run {
    /// Documents are read before the objects that they name are listed, because they are written
    /// after them.
    async fn read(store: &Store, number: u64) -> anyhow::Result<Self> {
        let (mut run, head) = (Self { number, ..Self::default() }, head_name(number));
        let names = store.list(&format!("{number:06}/bases")).await?.into_keys().chain([head.clone()]);
        let get = |name: String| async move { store.get(&name).await.map(|bytes| (name, bytes)) };
        let documents: Vec<_> =
            stream::iter(names).map(get).buffered(DOCUMENTS_AT_ONCE).try_collect().await?;
        for (name, bytes) in documents {
            let decoded = match bytes {
                None => continue,
                Some(bytes) if name == head => {
                    objects::decode(&name, &bytes).map(|head| run.head = Some(head))
                }
                Some(bytes) => objects::decode(&name, &bytes).map(|base| run.bases.push(base)),
            };
            run.damaged.extend(decoded.err().map(|error| (name, format!("{error:#}"))));
        }
        run.parts = store.list(&format!("{number:06}/parts")).await?;
        let log = store.list(&format!("{number:06}/log")).await?;
        run.log = log.into_iter().filter_map(|(name, size)| Some((LogObject::parse(&name)?, size))).collect();
        Ok(run)
    }

    /// The objects with the frames from `next` on, up to the first hole.
    pub(crate) fn log_from(&self, mut next: u64) -> impl Iterator<Item = &LogObject> {
        self.log.keys().filter(move |object| {
            let continues = (object.first..=object.last).contains(&next);
            if continues {
                next = object.last.saturating_add(1);
            }
            continues
        })
    }

    pub(crate) fn reach(&self, start: u64) -> Reach {
        let last = self.log_from(start).last();
        let (end, until) =
            last.map_or((start, UnixMillis(0)), |last| (last.last.saturating_add(1), last.until));
        let head = self.head.filter(|head| head.end.number == end);
        Reach { end, until: head.map_or(until, |head| head.until.max(until)) }
    }

    pub(crate) fn has_parts(&self, base: &Base) -> bool {
        base.part_names(self.number).all(|name| self.parts.contains_key(&name))
    }

    /// The bases that can restore anything, oldest first.
    pub(crate) fn spans(&self) -> Vec<(&Base, Span)> {
        let (mut spans, mut known) = (Vec::new(), None::<Reach>);
        for base in self.bases.iter().filter(|base| self.has_parts(base)) {
            let shared = known.filter(|reach| base.start.number <= reach.end);
            let reach = known.insert(shared.unwrap_or_else(|| self.reach(base.start.number)));
            let to = self.superseded_at.map_or(reach.until, |at| at.min(reach.until));
            spans.extend((base.from <= to).then_some((base, Span { from: base.from, to })));
        }
        spans
    }

    /// The latest moment that it is known to have had.
    pub(crate) fn until(&self) -> UnixMillis {
        let times = self.log.keys().map(|object| object.until);
        times.chain(self.head.map(|head| head.until)).max().unwrap_or_default()
    }

    fn problems(&self) -> Vec<String> {
        let (mut missing, head) = (Vec::new(), head_name(self.number));
        if let Some(first) = self.bases.first() {
            missing.extend((self.head.is_none() && !self.damaged.contains_key(&head)).then_some(head));
            // A listing may miss objects that were written while it ran. They lie behind the head.
            let (mut next, end) = (first.start.number, self.head.map(|head| head.end.number));
            let ranges = self.log.keys().map(|object| (object.first, object.last));
            for (first, last) in ranges.chain(end.map(|end| (end, end))) {
                if first > next && end.is_none_or(|end| next < end) {
                    missing.push(format!("{:06}/log/{next:012}-*", self.number));
                }
                next = next.max(last.saturating_add(1));
            }
        }
        let parts = self.bases.iter().flat_map(|base| base.part_names(self.number));
        missing.extend(parts.filter(|name| !self.parts.contains_key(name)));
        self.damaged
            .values()
            .cloned()
            .chain(missing.iter().map(|name| format!("{name} is missing")))
            .collect()
    }
}

impl<'a> Catalog<'a> {
    pub async fn read(store: &'a Store) -> anyhow::Result<Self> {
        let owner = store.get(OWNER).await?.and_then(|bytes| objects::decode(OWNER, &bytes).ok());
        let (id, mut runs, mut superseded_at) = (owner.map(Owner::known_id).transpose()?, Vec::new(), None);
        for number in store.runs().await?.into_iter().rev() {
            let run = Run { superseded_at, ..Run::read(store, number).await? };
            superseded_at = superseded_at.into_iter().chain(run.head.map(|head| head.began)).min();
            if run.head.is_some() || run.bases.len() + run.log.len() + run.parts.len() + run.damaged.len() > 0
            {
                runs.insert(0, run);
            }
        }
        ensure!(id.is_some() || !runs.is_empty(), "there is no archive at that location");
        Ok(Self { store, id, runs })
    }

    /// Sorted, and with a gap between any two.
    pub fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<_> = self.runs.iter().flat_map(Run::spans).map(|(_, span)| span).collect();
        spans.sort();
        spans.dedup_by(|next, kept| {
            let overlaps = next.from <= kept.to;
            if overlaps {
                kept.to = kept.to.max(next.to);
            }
            overlaps
        });
        spans
    }

    /// The times that came twice because a clock was set back, each with the run that had it first.
    /// Nothing tells which clock was right, so they are restored only after [`Self::keep_run`].
    pub fn overlaps(&self) -> Vec<(u64, Span)> {
        let overlap = |run: &Run| {
            let began = run.superseded_at.filter(|began| *began < run.until())?;
            Some((run.number, Span { from: began, to: run.until() }))
        };
        self.runs.iter().filter_map(overlap).collect()
    }

    /// Forgets all runs but one, by default the last.
    pub fn keep_run(&mut self, number: Option<u64>) {
        let number = number.or(self.runs.last().map(|run| run.number));
        self.runs.retain(|run| Some(run.number) == number);
        self.runs.iter_mut().for_each(|run| run.superseded_at = None);
    }

    /// The last moment of the archive. `None` if that is unknown or cannot be restored, so that an
    /// earlier one never passes for it.
    pub fn latest(&self) -> Option<UnixMillis> {
        let run = self.runs.last()?;
        Some(run.spans().last()?.1.to).filter(|to| run.head.is_some_and(|head| head.until <= *to))
    }

    pub fn bases(&self) -> usize {
        self.runs.iter().map(|run| run.bases.len()).sum()
    }

    /// The size of each log object and each part.
    pub fn sizes(&self) -> impl Iterator<Item = u64> {
        self.runs.iter().flat_map(|run| run.log.values().chain(run.parts.values())).copied()
    }

    /// The missing objects and the damaged documents.
    pub fn problems(&self) -> Vec<String> {
        let mut problems: Vec<_> = self.runs.iter().flat_map(Run::problems).collect();
        problems.extend(self.id.is_none().then(|| format!("the object `{OWNER}` is missing or damaged")));
        let unfinished = self.runs.last().filter(|run| run.bases.is_empty());
        problems.extend(
            unfinished.map(|run| format!("{:06}/bases/* is missing, or not complete yet", run.number)),
        );
        problems
    }
}
