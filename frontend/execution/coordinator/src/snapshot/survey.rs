//! Finds the databases that a snapshot has to read, so that empty ones cost it nothing.
//!
//! The workers scan a range of databases in one pass. Suppose that the first page of the range 1 to 16,383 has keys of
//! database 5. Its other keys would tell nothing new, so the survey goes on from that page's end in the ranges 1 to 4 and
//! 6 to 16,383. It thus makes at most one pass more than there are databases with keys.
//!
//! A key that has not been written since the snapshot's moment lives throughout the survey, which therefore finds its
//! database. The coverage has the old values of all other keys.

use std::collections::BTreeSet;

use tercet_common::{Database, Databases, PartitionId};

use crate::{Coordinator, OpError, ReadLevel, RowId};

/// The progress of a survey. Its databases have their stored numbers.
#[derive(Clone, smart_default::SmartDefault)]
pub(super) struct Survey {
    /// The databases that may have keys. Database 0 is not surveyed, because the workers' index of the others lacks it.
    #[default([Database::ZERO].into())]
    used: BTreeSet<Database>,
    /// The ranges that have yet to be scanned, each from a position on. `None` until the transaction log was asked.
    unscanned: Option<Vec<(Databases, RowId)>>,
}

impl Survey {
    pub(super) fn is_complete(&self) -> bool {
        self.unscanned.as_ref().is_some_and(Vec::is_empty)
    }

    /// Returns the first database from `first` on that may have keys. Both have the numbers that clients use.
    pub(super) fn first_used(&self, coordinator: &Coordinator, first: Database) -> Option<Database> {
        let numbering = coordinator.numbering();
        let mut rest = (first.get()..coordinator.databases()).filter_map(Database::new);
        rest.find(|database| self.used.contains(&numbering.stored(*database)))
    }

    /// Scans one page of about `limit` rows.
    pub(super) async fn step(mut self, coordinator: &Coordinator, limit: usize) -> Result<Self, OpError> {
        let flushes = &coordinator.engine.stored.flushes;
        let mut unscanned = match self.unscanned.take() {
            Some(unscanned) => unscanned,
            None => {
                // The log comes before the workers. In the other order, a checkpoint could move a key between the two
                // unseen.
                let logged = flushes.unapplied(Databases::OTHERS).await?.keys;
                self.used.extend(logged.iter().map(|logged| logged.key.database()));
                vec![(Databases::OTHERS, RowId::start_of(PartitionId::MIN))]
            }
        };
        if let Some((range, from)) = unscanned.pop() {
            let page = flushes.copies(from, limit, range, ReadLevel::Quorum).await?;
            self.used.extend(page.rows.iter().map(|row| row.key.database()));
            if let Some(next) = page.next {
                let numbering = coordinator.numbering();
                let is_selectable = |number| {
                    Database::new(number)
                        .is_some_and(|it| numbering.shown(it).get() < coordinator.databases())
                };
                let gaps =
                    self.gaps(range).filter(|gap| (gap.first.get()..=gap.last.get()).any(is_selectable));
                unscanned.extend(gaps.map(|gap| (gap, next)));
            }
        }
        Ok(Self { unscanned: Some(unscanned), ..self })
    }

    /// Iterates over the parts of `range` that lie between the used databases.
    fn gaps(&self, range: Databases) -> impl Iterator<Item = Databases> {
        let ends =
            self.used.range(range.first..=range.last).map(|used| used.get()).chain([range.last.get() + 1]);
        let mut next = range.first.get();
        ends.filter_map(move |end| {
            let first = std::mem::replace(&mut next, end + 1);
            (first < end)
                .then(|| Some(Databases { first: Database::new(first)?, last: Database::new(end - 1)? }))?
        })
    }
}
