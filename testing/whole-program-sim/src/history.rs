//! Records the clients' operations on each group of keys, and checks at the end that each group's history is
//! linearizable. A *group* is two keys with the same hash tag; see [`crate::model`].
//!
//! The check first tries cheap searches among the likely orders, and searches all orders only if those find none.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tercet_history_checker::{Operation, OperationOutcome, Verdict, check};

use crate::model::{Command, Group, InCallOrder, KeyCommand, Numbers, VALUE_SPACING};
use crate::os::clock;
use crate::run::Violation;
use crate::trace::note;

/// The hash tag of each group of keys. The tags are chosen so that every quarter of the hash slots has a group of
/// strings and a group of lists.
pub(crate) const TAGS: [&str; 10] = ["b", "c", "d", "a", "f", "g", "h", "e", "j", "i"];
/// The index of the first group of keys that holds lists, which clients use as queues. The groups before it hold
/// strings.
pub(crate) const FIRST_QUEUE: usize = 4;
/// The indexes of the groups that hold hashes and have a search index. The one number in each hash is used like a
/// string.
pub(crate) const DOCUMENTS: Range<usize> = 8..TAGS.len();

/// The most configurations that the linearizability check may visit for one history. It is high because dozens of
/// commands end at once after a long fault.
const BUDGET: usize = 5_000_000;
/// The lengths to which [`is_explained_near_answers`] shortens the time between a command's call and its answer. Each
/// is as long as a few commits.
const SHORT_SPANS: [Duration; 3] =
    [Duration::from_millis(50), Duration::from_millis(100), Duration::from_millis(200)];
const OPEN_MAX: usize = 8;
/// The number of clients' operations that a group's history needs for each sample of the follower that it takes.
const OPERATIONS_PER_SAMPLE: usize = 3;
/// The connection id under which samples of the follower are recorded. They count as reads on one connection, so no
/// sample may show an earlier state than the one before it.
const FOLLOWER_CONNECTION: u64 = u64::MAX;

type History = Vec<Operation<Command, Vec<Numbers>>>;

/// The histories of all groups of keys, in which the clients record their operations.
#[derive(Default)]
pub(crate) struct Histories {
    groups: Mutex<[History; TAGS.len()]>,
    /// The samples of what the follower has held, as one history per group.
    samples: Mutex<[History; TAGS.len()]>,
    last_time: AtomicU64,
}

/// An operation's place in the histories.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    group: usize,
    index: usize,
}

impl Histories {
    /// Returns the simulated time in nanoseconds, raised if necessary so that no two calls return the same timestamp.
    fn time(&self) -> u64 {
        self.last_time.fetch_max(clock::now().as_nanos() as u64, Ordering::Relaxed);
        self.last_time.fetch_add(1, Ordering::Relaxed)
    }

    /// Records the call of a command in a group's history, and returns its entry. The outcome is uncertain until an
    /// answer or a refusal is recorded.
    pub(crate) fn call(&self, group: usize, command: Command) -> Entry {
        let history = &mut self.groups.lock()[group];
        history.push(Operation::uncertain(command, self.time()));
        Entry { group, index: history.len() - 1 }
    }

    pub(crate) fn answer(&self, entry: Entry, answer: Vec<Numbers>) {
        self.groups.lock()[entry.group][entry.index].outcome =
            OperationOutcome::Answered { answer, at: self.time() };
    }

    /// Records the answer to an operation, and that it came on connection `id`. The operation must then have taken
    /// effect after the answered ones which that connection sent before it.
    pub(crate) fn answer_in_order(&self, entry: Entry, answer: Vec<Numbers>, id: u64) {
        self.answer(entry, answer);
        if let Command::Steps { connection, .. } = &mut self.groups.lock()[entry.group][entry.index].command {
            *connection = Some(id);
        }
    }

    pub(crate) fn refuse(&self, entry: Entry) {
        self.groups.lock()[entry.group][entry.index].outcome = OperationOutcome::NotApplied;
    }

    /// Replaces the command of a recorded operation, when the replies have shown more precisely what it covered.
    pub(crate) fn amend(&self, entry: Entry, command: Command) {
        self.groups.lock()[entry.group][entry.index].command = command;
    }

    /// Records a command in the same group and with the same call time as `entry`, and returns its own entry. The
    /// outcome is uncertain until an answer or a refusal is recorded.
    pub(crate) fn call_with(&self, entry: Entry, command: Command) -> Entry {
        let history = &mut self.groups.lock()[entry.group];
        history.push(Operation::uncertain(command, history[entry.index].called));
        Entry { index: history.len() - 1, ..entry }
    }

    /// Records `keys`, the follower's values of a group's two keys, as a read that was called at `since` and is
    /// answered at the present time. Does nothing if the group has enough samples. `since` must not decrease from one
    /// call to the next.
    pub(crate) fn offer_sample(&self, group: usize, database: usize, since: Duration, keys: [Numbers; 2]) {
        let operations = self.groups.lock()[group].len();
        let samples = &mut self.samples.lock()[group];
        if samples.len() * OPERATIONS_PER_SAMPLE < operations {
            let steps = vec![KeyCommand::Get(0), KeyCommand::Get(1)];
            samples.push(Operation {
                command: Command::Steps { database, steps, connection: Some(FOLLOWER_CONNECTION) },
                called: since.as_nanos() as u64,
                outcome: OperationOutcome::Answered { answer: keys.into(), at: self.time() },
            });
        }
    }

    /// Returns how many more writes a group may get before one of its commands is answered. Only groups of lists have a
    /// limit: each order of uncertain writes gives another list, so a dozen of them would exhaust the linearizability
    /// check.
    pub(crate) fn room(&self, group: usize) -> usize {
        let history = &self.groups.lock()[group];
        let latest = history.iter().rev().take_while(|operation| operation.answer().is_none());
        let open = latest.filter(|operation| matches!(operation.outcome, OperationOutcome::Uncertain));
        if (FIRST_QUEUE..DOCUMENTS.start).contains(&group) {
            OPEN_MAX.saturating_sub(open.count())
        } else {
            usize::MAX
        }
    }

    /// Returns a copy of the clients' operations, without the follower's samples.
    pub(crate) fn copy(&self) -> Self {
        Self { groups: Mutex::new(self.groups.lock().clone()), ..Self::default() }
    }

    /// Lets `change` rewrite each of the clients' operations.
    pub(crate) fn rewrite(&self, change: impl Fn(&mut Operation<Command, Vec<Numbers>>)) {
        self.groups.lock().iter_mut().flatten().for_each(change);
    }

    pub(crate) fn answered(&self) -> usize {
        self.groups.lock().iter().flatten().filter(|operation| operation.answer().is_some()).count()
    }

    pub(crate) fn judge(&self, report: impl Fn(Violation, String)) {
        for (group, history) in self.groups.lock().iter_mut().enumerate() {
            history.retain(|operation| match &operation.command {
                Command::Steps { steps, .. } if steps.iter().all(KeyCommand::only_reads) => {
                    operation.answer().is_some()
                }
                _ => true,
            });
            let mut sampled = [&history[..], &self.samples.lock()[group][..]].concat();
            if is_explained_near_answers(&sampled) || is_explained_in_call_order(&sampled) {
                continue;
            }
            let (tag, has_samples) = (TAGS[group], sampled.len() > history.len());
            if has_samples && is_explained_in_call_order(history) {
                judge_samples(tag, &mut sampled, &report);
                continue;
            }
            narrow(history);
            match check(&Group { excuses_flushes: false }, history, BUDGET) {
                Verdict::Linearizable { .. } if has_samples => judge_samples(tag, &mut sampled, &report),
                Verdict::Linearizable { .. } => {}
                Verdict::Undecided { .. } => report(Violation::Undecided, format!("the keys of {{{tag}}}")),
                Verdict::Violation { order, next } => {
                    let violation = match check(&Group { excuses_flushes: true }, history, BUDGET) {
                        Verdict::Linearizable { .. } => Violation::Flush,
                        _ if group < FIRST_QUEUE => Violation::Strings,
                        _ if DOCUMENTS.contains(&group) => Violation::Searches,
                        _ => Violation::Jobs,
                    };
                    report(violation, describe_dead_end(tag, history, &order, &next));
                }
            }
        }
    }
}

/// Whether the history is linearizable if every answered command took effect shortly before its answer.
///
/// A paused frontend collects dozens of commands that all overlap, which have too many orders to try. But it runs them
/// only when it resumes. Shortening a command's span allows no new order, so `true` proves that the original history is
/// linearizable, while `false` proves nothing.
fn is_explained_near_answers(history: &History) -> bool {
    SHORT_SPANS.iter().any(|span| {
        let mut history = history.clone();
        for operation in &mut history {
            if let OperationOutcome::Answered { at, .. } = operation.outcome {
                operation.called = operation.called.max(at.saturating_sub(span.as_nanos() as u64));
            }
        }
        check(&InCallOrder(Group { excuses_flushes: false }), &history, BUDGET / 100).is_linearizable()
    })
}

fn is_explained_in_call_order(history: &History) -> bool {
    check(&InCallOrder(Group { excuses_flushes: false }), history, BUDGET / 10).is_linearizable()
}

/// Reports a violation if `history`, which includes the follower's samples, is not linearizable. The caller has found
/// it linearizable without them, so the follower is to blame. Nothing is reported if the search runs out of budget.
fn judge_samples(tag: &str, history: &mut History, report: &impl Fn(Violation, String)) {
    narrow(history);
    if let Verdict::Violation { order, next } = check(&Group { excuses_flushes: false }, history, BUDGET / 10)
    {
        report(Violation::Follower, describe_dead_end(tag, history, &order, &next));
    }
}

/// Describes a history that is not linearizable, by the operations in `next`, none of which can follow `order`. Also
/// writes the last operations of `order` to the trace.
fn describe_dead_end(tag: &str, history: &History, order: &[usize], next: &[usize]) -> String {
    for &index in &order[order.len().saturating_sub(12)..] {
        note!("explained: {}", describe(&history[index]));
    }
    let next: Vec<_> = next.iter().map(|&index| describe(&history[index])).collect();
    format!("nothing explains, on {{{tag}}}, {}", next.join(" or "))
}

/// Rewrites a history so that the linearizability check is faster and has the same verdict. An uncertain write whose
/// unique value was seen is marked as having taken effect by then, and all values that no client has seen are made
/// equal.
fn narrow(history: &mut History) {
    let mut seen_at = BTreeMap::new();
    for operation in history.iter() {
        let OperationOutcome::Answered { answer, at } = &operation.outcome else { continue };
        for number in answer.iter().flatten() {
            let first = seen_at.entry(number / VALUE_SPACING).or_insert(*at);
            *first = *at.min(first);
        }
    }
    for Operation { command, called, outcome } in history {
        let Command::Steps { steps, .. } = command else { continue };
        for step in steps {
            let (KeyCommand::Set(_, value @ VALUE_SPACING..) | KeyCommand::Push(_, value @ VALUE_SPACING..)) =
                step
            else {
                continue;
            };
            match seen_at.get(&(*value / VALUE_SPACING)) {
                None => *value = i64::MIN,
                Some(&at) if matches!(outcome, OperationOutcome::Uncertain) && at > *called => {
                    *outcome = OperationOutcome::Answered { answer: Vec::new(), at }
                }
                Some(_) => {}
            }
        }
    }
}

fn describe(operation: &Operation<Command, Vec<Numbers>>) -> String {
    let seconds = |nanos: u64| nanos as f64 / 1e9;
    let call = format!("{:?} at {:.4}", operation.command, seconds(operation.called));
    match &operation.outcome {
        OperationOutcome::Answered { answer, at } => {
            format!("{call}, answered {answer:?} at {:.4}", seconds(*at))
        }
        outcome => format!("{call}, {outcome:?}"),
    }
}
