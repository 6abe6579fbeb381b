//! The changes of one key, as clients name it.

use std::collections::BTreeSet;

use tercet_common::{Key, UnixMillis};
use tercet_core::transactions::names::Names;

use crate::catalog::Catalog;
use crate::frame::Link;
use crate::record::{self, Kind, Numbering, Record};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Event {
    /// The last moment whose restore does not have it.
    pub at: UnixMillis,
    pub kind: EventKind,
    /// The size of the value or of the edits.
    pub bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EventKind {
    Set,
    Edit,
    Expiry,
    Delete,
    Flush,
    Swap,
}

impl EventKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Edit => "edit",
            Self::Expiry => "expiry",
            Self::Delete => "delete",
            Self::Flush => "flush",
            Self::Swap => "swap",
        }
    }
}

/// Follows a key's database through swaps and flushes. The records of one time are judged together,
/// because those of a transaction have no order.
struct Follower<'a> {
    key: &'a Key,
    /// The keys of the numbering, of the retired databases, and of the mark of a small flush.
    layout: [Key; 3],
    stored: u32,
    retired: BTreeSet<u32>,
    /// The records of the latest time that may concern the key.
    pending: Vec<Record>,
    tell: &'a mut dyn FnMut(Event),
}

impl Follower<'_> {
    fn visit(&mut self, record: Record) -> anyhow::Result<()> {
        if self.pending.first().is_some_and(|first| first.time_ms != record.time_ms) {
            self.settle()?;
        }
        if record.key == self.key.as_bytes() || self.layout.iter().any(|key| record.is_of(key)) {
            self.pending.push(record);
        }
        Ok(())
    }

    fn settle(&mut self) -> anyhow::Result<()> {
        let (records, [numbering, retired, flushed]) = (std::mem::take(&mut self.pending), &self.layout);
        let Some(at) = records.first().map(|first| UnixMillis(first.time_ms)) else { return Ok(()) };
        let (before, was_retired, mut is_flush) = (self.stored, self.retired.clone(), false);
        for record in &records {
            if record.is_of(numbering) {
                self.stored = Numbering::parse(&record.data)?.stored(self.key.database().get().into());
            } else if record.is_of(retired) {
                self.retired = record::retired(&record.data)?;
                is_flush |= self.retired.contains(&before) && !was_retired.contains(&before);
            }
            is_flush |= record.is_of(flushed) && before == 0;
        }
        // A flush ends by swapping the emptied database back.
        let is_swap = self.stored != before && !was_retired.contains(&self.stored);
        let whole = is_flush.then_some(EventKind::Flush).or(is_swap.then_some(EventKind::Swap));
        let mut events = Vec::from_iter(whole.map(|kind| Event { at, kind, bytes: 0 }));
        for record in records.iter().filter(|record| record.database == self.stored) {
            let kind = match (record.kind(), events.last_mut()) {
                (Kind::More, Some(last)) => {
                    last.bytes += record.data.len();
                    continue;
                }
                (Kind::Delete, _) if is_flush => continue,
                (Kind::Delete, _) => EventKind::Delete,
                (Kind::Edit, _) if record.data.is_empty() => EventKind::Expiry,
                (Kind::Edit, _) => EventKind::Edit,
                _ => EventKind::Set,
            };
            events.push(Event { at, kind, bytes: record.data.len() });
        }
        // The records of a base have no time.
        events.into_iter().filter(|_| at.0 != 0).for_each(&mut *self.tell);
        Ok(())
    }
}

impl Catalog<'_> {
    /// Tells the events of all spans, oldest first. It reads the whole log.
    pub async fn history(
        &self,
        key: &Key,
        progress: &dyn Fn(u64),
        tell: &mut dyn FnMut(Event),
    ) -> anyhow::Result<()> {
        for run in &self.runs {
            let mut spans = run.spans();
            spans.dedup_by_key(|(_, span)| span.to);
            for (base, span) in spans {
                let mut follower = Follower {
                    key,
                    layout: [
                        Names::UNSHARDED.numbering(),
                        Names::UNSHARDED.retired(),
                        Names::UNSHARDED.flushed(),
                    ],
                    stored: key.database().get().into(),
                    retired: BTreeSet::new(),
                    pending: Vec::new(),
                    tell,
                };
                let mut visit = |record| follower.visit(record);
                // A base begins with the numbering.
                let first_part = base.part_names(run.number).take(1).collect();
                self.read_chain(first_part, Link::default(), progress, &mut visit).await?;
                self.read_log((run, base), span.to, progress, &mut visit).await?;
                follower.settle()?;
            }
        }
        Ok(())
    }
}
