//! The checks at the end of a schedule: each key's replicas are equal, vector clocks agree with ballots, and each key's
//! history is linearizable.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt::Debug;

use tercet_common::{Content, Promise, Row};
use tercet_core::WorkerIx;
use tercet_history_checker::{Operation, OperationOutcome, Verdict, check};
use tercet_worker::store::memory::Peeked;

use crate::agenda::MILLISECOND;
use crate::model::{Answer, Command, Register};
use crate::world::World;

/// The most configurations that the linearizability check may visit for one history. Schedules are so small that it
/// never comes near this limit.
pub(crate) const BUDGET: usize = 2_000_000;

impl World {
    /// Checks that each key's replicas all hold the same version, or all hold nothing.
    pub(crate) fn check_converged(&mut self) {
        let Some(configuration) = self.newest() else { return self.violate("the cluster has not formed") };
        for key in self.keys.clone() {
            let group = &configuration.groups[key.partition.index()];
            let peek =
                |worker: &WorkerIx| self.workers[usize::from(*worker)].disk.peek(key.partition, key.hash);
            let held: Vec<Peeked> = group.replicas.iter().map(peek).collect();
            // A replica may have collected a tombstone or flush, or never received it.
            let live = |held: &Peeked| held.row.clone().filter(|row| row.content != Content::Tombstone);
            if held
                .windows(2)
                .any(|pair| live(&pair[0]).map(without_file) != live(&pair[1]).map(without_file))
            {
                let name = String::from_utf8_lossy(key.key.as_bytes()).into_owned();
                return self.violate(format!("the replicas of {name} differ: {held:?}"));
            }
            for row in held.iter().filter_map(live) {
                group.replicas.iter().for_each(|worker| self.check_serves(usize::from(*worker), &row));
            }
        }
    }

    /// Checks that a key's chosen versions have the same order by vector clock as by ballot. There
    /// are two exceptions: an owner pruned the clock in between, or a ring change lies in between,
    /// whose copy may have given a majority an in-doubt write of the older epoch after the owner had
    /// learned what was chosen. In those cases the older version must only not have seen the newer
    /// one.
    pub(crate) fn check_clocks(&mut self) {
        let mut versions = std::mem::take(&mut self.record.versions);
        versions.sort_by_key(|version| (version.key, version.ballot));
        for pair in versions.windows(2) {
            let [older, newer] = pair else { continue };
            let wanted = if older.ballot == newer.ballot { Ordering::Equal } else { Ordering::Less };
            let seen = older.clock.partial_cmp(&newer.clock) == Some(wanted);
            let pruned = || {
                let partition = self.keys[older.key].partition;
                // An owner keeps its own entry.
                let own = newer.clock.has_seen(older.ballot);
                let (from, to) = (older.ballot.promise(), newer.ballot.promise());
                let between = |by: &Promise| *by <= to && (*by > from || *by == from && own);
                self.record.pruned.iter().any(|(of, by)| *of == partition && between(by))
            };
            let excused = || {
                let moved = older.ballot.epoch < newer.ballot.epoch;
                !older.clock.has_seen(newer.ballot) && (moved || pruned())
            };
            if older.key == newer.key && !seen && !excused() {
                return self.violate(format!("clocks contradict ballots: {older:?} and {newer:?}"));
            }
        }
    }

    /// Checks that each key's history is linearizable.
    pub(crate) fn check_histories(&mut self) {
        let model = Register { skew: self.plan.skew + MILLISECOND };
        for key in 0..self.keys.len() {
            let partition = self.keys[key].partition;
            let history = self.record.history(key, |other| self.keys[other].partition == partition);
            if self.is_counter(key) {
                self.check_counter(key, &history);
            }
            match check(&model, &history, BUDGET) {
                Verdict::Linearizable { .. } => {}
                Verdict::Violation { order, next } => {
                    let shown = show(&history, &order, &next);
                    self.violate(format!("no order explains what clients of key {key} saw\n{shown}"));
                }
                Verdict::Undecided { visited } => {
                    self.violate(format!("key {key} is undecided after {visited} configurations"));
                }
            }
        }
    }

    /// Checks that a counter's final value lies between the number of acknowledged INCRs and that plus the uncertain
    /// ones, and that no two INCRs returned the same number.
    fn check_counter(&mut self, key: usize, history: &[Operation<Command, Answer>]) {
        let mut made: BTreeMap<u128, u32> = BTreeMap::new();
        let (mut uncertain, mut last) = (0, 0);
        for operation in history {
            match (&operation.command, &operation.outcome) {
                (Command::Incr, OperationOutcome::Answered { answer: Answer::Saw(saw), .. }) => {
                    *made.entry(saw.unwrap_or(0) + 1).or_default() += 1;
                }
                (Command::Incr, OperationOutcome::Uncertain) => uncertain += 1,
                // The last operation is a read, made after the cluster went quiet.
                (_, OperationOutcome::Answered { answer: Answer::Saw(saw), .. }) => last = saw.unwrap_or(0),
                _ => {}
            }
        }
        let acknowledged = made.values().map(|n| u128::from(*n)).sum::<u128>();
        if made.values().any(|n| *n > 1) || last < acknowledged || last > acknowledged + uncertain {
            self.violate(format!(
                "counter {key} is {last} after {acknowledged} acknowledged and {uncertain} uncertain: {made:?}"
            ));
        }
    }
}

/// Returns the row with the file name of its body normalised, so that rows can be compared. Replicas may keep the same
/// body in files of different names.
fn without_file(mut row: Row) -> Row {
    if let Content::Large { body, .. } = &mut row.content {
        body.root = body.id;
    }
    row
}

/// Formats a history in the order of its calls. Each line shows the operation's place in `order`, or `??` if it is
/// among `next`, the operations that could not be placed.
pub(crate) fn show<C: Debug, A: Debug>(
    history: &[Operation<C, A>],
    order: &[usize],
    next: &[usize],
) -> String {
    let line = |(nth, operation): (usize, &Operation<C, A>)| {
        let place = order.iter().position(|at| *at == nth).map(|place| format!("{:>3}.", place + 1));
        let place = place.unwrap_or_else(|| if next.contains(&nth) { "  ??".into() } else { "    ".into() });
        format!("{place} {:>9} {:?} {:?}", operation.called, operation.command, operation.outcome)
    };
    let mut indices: Vec<usize> = (0..history.len()).collect();
    indices.sort_by_key(|i| history[*i].called);
    indices.into_iter().map(|i| line((i, &history[i]))).collect::<Vec<_>>().join("\n")
}
