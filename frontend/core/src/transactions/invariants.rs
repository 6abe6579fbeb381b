//! Checks the invariants that are written on the fields of the transactions' state.

use tercet_common::{PartitionId, RowId};

use super::working_set::{Entry, EntryId, LoadFailure, Logged};
use super::{Cores, Phase, Transactions};

impl Transactions {
    /// Panics if an invariant of the transactions' state is broken. The check visits every pinned key, so it
    /// is meant for tests.
    pub fn check_invariants(&self, cores: &mut impl Cores) {
        self.log.check_invariants();
        self.answers.check_invariants();
        assert!(self.is_ready() || self.open.is_empty());
        assert_eq!(self.segment.number, self.log.slot.segment);
        assert!(self.checkpoint.iter().all(|running| running.segment.number + 1 == self.segment.number));

        let entries = || self.entries.iter().map(|(_, entry)| entry);
        let shares: usize = entries().filter_map(|entry| entry.checkpoint_share).sum();
        assert_eq!(shares, self.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.in_flight));
        let flushable = entries().filter(|entry| entry.key.database() == tercet_common::Database::ZERO);
        assert_eq!(flushable.count(), self.entries.flushable);
        let first = (tercet_common::Database::ZERO, RowId::start_of(PartitionId::MIN));
        let mut indexed_keys = 0;
        for ((_, id), indexed) in self.entries.scan_order.starting_at(first) {
            assert_eq!(self.entries[indexed.entry].row_id, Some(id));
            indexed_keys += 1;
        }
        assert_eq!(entries().filter(|entry| entry.row_id.is_some()).count(), indexed_keys);
        for (at, entry) in self.entries.iter() {
            assert_eq!(self.entries.find(&entry.key), Some(at));
            assert!(cores.with(entry.partition, |core| core.pins.contains_key(&entry.key)));
            assert!(self.names.partitions.has(entry.partition));
            assert!(!entry.is_granted || !entry.queue.is_empty());
            self.check_steps(at, entry);
        }
        self.check_locks();
    }

    fn check_steps(&self, at: EntryId, entry: &Entry) {
        let steps = &entry.steps;
        assert!(steps.is_sorted_by_key(|step| step.position) && steps.is_sorted_by_key(|step| step.segment));
        assert!(steps.iter().all(|step| Some(step.segment) <= entry.logged.segment()));
        assert!(steps.iter().all(|step| step.segment >= self.log.head.first_segment), "a step was trimmed");
        assert!(!steps.is_empty() || entry.changed_in <= self.log.durable);
        assert!(
            entry
                .load_failure
                .is_none_or(|load_failure| (load_failure == LoadFailure::NotLoaded) == steps.is_empty())
        );
        assert!(
            steps.iter().all(|step| (step.position.tenure < self.log.head.tenure) == entry.is_recovered())
        );
        match entry.logged {
            Logged::No => return,
            Logged::Recovered { .. } => {
                assert!(!steps.is_empty() && !entry.is_granted && entry.loaded().is_none())
            }
            Logged::Sealed { .. } => assert!(steps.is_empty() || entry.loaded().is_some()),
        }
        assert!(entry.row_id.is_some() && (entry.replayed.is_some() || !entry.is_recovered()));
        let mut segments =
            self.checkpoint.iter().map(|checkpoint| &checkpoint.segment).chain([&self.segment]);
        assert!(
            segments
                .any(|segment| Some(segment.number) == entry.logged.segment() && segment.keys.contains(&at))
        );
    }

    fn check_locks(&self) {
        for (&id, transaction) in &self.open {
            let entries = || transaction.keys.iter().map(|at| &self.entries[*at]);
            assert!(entries().all(|entry| entry.queue.iter().filter(|(_, other)| *other == id).count() == 1));
            let missing = if let Phase::Locking { missing, .. } = transaction.phase { missing } else { 0 };
            assert_eq!(entries().filter(|entry| !entry.is_held_by(id)).count(), missing);
        }
    }
}
