//! The search for an order: Wing and Gong ("Testing and verifying concurrent objects", 1993) with
//! the memoisation of Lowe ("Testing for linearizability", 2017).
//!
//! A configuration is the set of operations that have taken effect, plus the resulting state. An
//! operation may come next if it was called before any remaining operation returned. Each
//! configuration is explored only once.
//!
//! Three rules keep each unknown outcome from doubling the work. An uncertain operation that would
//! change nothing is skipped, since it may as well never happen. Among interchangeable ones the
//! earliest call goes first, since it fits wherever a later one does. And a configuration is skipped
//! if the same state was reached with only some of its uncertain operations.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;

use crate::history::{Operation, OperationOutcome, Span};

/// A sequential specification: how one object, usually a key, behaves when operations run one at a time. Histories are
/// checked against it.
pub trait Model {
    type Command;
    type Answer;
    type State: Clone + Eq + Hash;

    fn initial(&self) -> Self::State;

    /// Whether two commands have the same effect on every state, whenever they were called.
    fn interchangeable(&self, one: &Self::Command, other: &Self::Command) -> bool;

    /// Returns the connection that sent a command, if its order matters. Answered commands of one connection take
    /// effect in the order of their calls, even if they overlap. Among equal times, the order of the history counts.
    fn connection(&self, _: &Self::Command) -> Option<u64> {
        None
    }

    /// Returns the states that can follow `state` if `command` takes effect within `span` and returns `answer` (`None`
    /// matches any answer). There are several if time alone may have changed the state first, and none if the answer is
    /// impossible.
    fn step(
        &self,
        state: &Self::State,
        command: &Self::Command,
        answer: Option<&Self::Answer>,
        span: Span,
    ) -> Vec<Self::State>;
}

/// The verdict on one key's history. Operations are named by their place in the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The history is linearizable, and `order` explains every answer. Uncertain operations that are not in it need
    /// never have happened.
    Linearizable { order: Vec<usize> },
    /// The history is not linearizable. `order` is the longest order that could be explained. One of the operations in
    /// `next` had to follow it, and none can.
    Violation { order: Vec<usize>, next: Vec<usize> },
    /// The search ran out of budget after `visited` configurations, so the history may or may not be linearizable.
    /// Callers must not count this as a pass.
    Undecided { visited: usize },
}

impl Verdict {
    pub fn is_linearizable(&self) -> bool {
        matches!(self, Self::Linearizable { .. })
    }
}

/// Searches for an order of the operations that explains every answer under `model`, visiting at most `budget`
/// configurations.
pub fn check<M: Model>(model: &M, history: &[Operation<M::Command, M::Answer>], budget: usize) -> Verdict {
    Search::new(model, history).run(budget)
}

/// The set of operations that have taken effect in one configuration of the search. `Search::required` and
/// `Search::open` are sorted by call time, so the required ones in the set are a prefix plus a few more. That is cheap
/// to hash however long the history is.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Done {
    /// The length of the longest prefix of `Search::required`, the answered operations, that has taken effect entirely.
    prefix: usize,
    /// The sorted indexes in `Search::required` of the answered operations that have taken effect beyond `prefix`.
    ahead: Vec<usize>,
    /// The sorted indexes in `Search::open` of the uncertain operations that have taken effect.
    open: Vec<usize>,
}

impl Done {
    /// Returns the priority of this configuration in the search. Most uncertain operations never happened, so the
    /// search tries other orders of the last few answered ones before it assumes that one more did.
    fn promise(&self) -> isize {
        const OPEN_COST: isize = 8;
        (self.prefix + self.ahead.len()).cast_signed() - OPEN_COST * self.open.len().cast_signed()
    }
}

/// One step of the search: an operation, and the step that it followed. Following these links back gives the order that
/// led to a configuration.
struct SearchNode {
    from: Option<usize>,
    operation: usize,
    depth: usize,
}

struct Search<'a, M: Model> {
    model: &'a M,
    history: &'a [Operation<M::Command, M::Answer>],
    /// The indexes in the history of the answered operations, sorted by call time. Every order must contain them all.
    required: Vec<usize>,
    /// The indexes in the history of the uncertain operations, sorted by call time. An order may leave any of them out.
    open: Vec<usize>,
    /// The index in `open` of the nearest earlier interchangeable operation, if any, for each entry of `open`.
    equal_before: Vec<Option<usize>>,
}

enum Pick {
    Required(usize),
    Open(usize),
}

impl<'a, M: Model> Search<'a, M> {
    fn new(model: &'a M, history: &'a [Operation<M::Command, M::Answer>]) -> Self {
        let those = |wanted: fn(&OperationOutcome<M::Answer>) -> bool| {
            let mut some: Vec<usize> = (0..history.len()).filter(|&i| wanted(&history[i].outcome)).collect();
            some.sort_by_key(|&i| history[i].called);
            some
        };
        let required = those(|outcome| matches!(outcome, OperationOutcome::Answered { .. }));
        let open = those(|outcome| matches!(outcome, OperationOutcome::Uncertain));
        let equal =
            |i: usize, j: usize| model.interchangeable(&history[open[i]].command, &history[open[j]].command);
        let equal_before = (0..open.len()).map(|i| (0..i).rev().find(|&j| equal(i, j))).collect();
        Self { model, history, required, open, equal_before }
    }

    fn run(&self, budget: usize) -> Verdict {
        let start = Done { prefix: 0, ahead: Vec::new(), open: Vec::new() };
        let mut steps: Vec<SearchNode> = Vec::new();
        let (mut seen, mut visited) = (HashMap::<_, Vec<Vec<usize>>>::new(), 0);
        let mut deepest: (Option<usize>, Done) = (None, start.clone());
        // Configurations are taken by priority and, among equals, the latest first.
        let mut frontier = BTreeMap::from([((0, 0), (start, self.model.initial(), None::<usize>))]);
        while let Some((_, (done, state, reached))) = frontier.pop_last() {
            if done.prefix == self.required.len() {
                return Verdict::Linearizable { order: order(&steps, reached) };
            }
            let ways = seen.entry((done.prefix, done.ahead.clone(), state.clone())).or_default();
            if ways.iter().any(|open| open.iter().all(|i| done.open.binary_search(i).is_ok())) {
                continue;
            }
            ways.push(done.open.clone());
            visited += 1;
            if visited > budget {
                return Verdict::Undecided { visited: budget };
            }
            let depth = |at: Option<usize>| at.map_or(0, |step| steps[step].depth);
            let here = depth(reached);
            if here > depth(deepest.0) {
                deepest = (reached, done.clone());
            }
            for pick in self.candidates(&done) {
                let operation = self.operation(&pick);
                let event = &self.history[operation];
                let after = self.model.step(&state, &event.command, event.answer(), event.span());
                for next in after {
                    if matches!(pick, Pick::Open(_)) && next == state {
                        continue;
                    }
                    steps.push(SearchNode { from: reached, operation, depth: here + 1 });
                    let done = self.with(&done, &pick);
                    frontier.insert((done.promise(), steps.len()), (done, next, Some(steps.len() - 1)));
                }
            }
        }
        let (reached, done) = deepest;
        let next = self.candidates(&done).filter(|pick| matches!(pick, Pick::Required(_)));
        Verdict::Violation {
            order: order(&steps, reached),
            next: next.map(|pick| self.operation(&pick)).collect(),
        }
    }

    fn operation(&self, pick: &Pick) -> usize {
        match *pick {
            Pick::Required(i) => self.required[i],
            Pick::Open(i) => self.open[i],
        }
    }

    /// Returns the operations that may take effect next, after those in `done`. The likeliest, answered ones in call
    /// order, go last so that they are tried first.
    fn candidates(&self, done: &Done) -> impl Iterator<Item = Pick> + use<M> {
        let (mut required, mut connections) = (Vec::new(), Vec::new());
        let mut horizon = u64::MAX;
        for i in done.prefix..self.required.len() {
            let span = self.history[self.required[i]].span();
            if span.called > horizon {
                break;
            }
            if done.ahead.binary_search(&i).is_err() {
                // Operations called after this one returned cannot come before it.
                horizon = horizon.min(span.returned);
                let connection = self.model.connection(&self.history[self.required[i]].command);
                if connection.is_none_or(|connection| !connections.contains(&connection)) {
                    connections.extend(connection);
                    required.push(i);
                }
            }
        }
        let taken = |i: usize| done.open.binary_search(&i).is_ok();
        let open: Vec<usize> = (0..self.open.len())
            .take_while(|&i| self.history[self.open[i]].called <= horizon)
            .filter(|&i| !taken(i) && self.equal_before[i].is_none_or(taken))
            .collect();
        open.into_iter().map(Pick::Open).chain(required.into_iter().rev().map(Pick::Required))
    }

    fn with(&self, done: &Done, pick: &Pick) -> Done {
        let mut done = done.clone();
        match *pick {
            Pick::Open(i) => insert(&mut done.open, i),
            Pick::Required(i) => {
                insert(&mut done.ahead, i);
                let reached =
                    done.ahead.iter().zip(done.prefix..).take_while(|(at, next)| *at == next).count();
                done.prefix += reached;
                done.ahead.drain(..reached);
            }
        }
        done
    }
}

fn insert(sorted: &mut Vec<usize>, item: usize) {
    let place = sorted.partition_point(|&other| other < item);
    sorted.insert(place, item);
}

fn order(steps: &[SearchNode], mut reached: Option<usize>) -> Vec<usize> {
    let mut order = Vec::new();
    while let Some(step) = reached {
        order.push(steps[step].operation);
        reached = steps[step].from;
    }
    order.reverse();
    order
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// The model of a register of numbers, with which the search is tested by itself. A write returns nothing, and a
    /// read returns the value that it saw.
    struct Register;

    #[derive(Clone, Debug, PartialEq)]
    enum Access {
        Write(u32),
        Read,
    }

    impl Model for Register {
        type Command = Access;
        type Answer = u32;
        type State = u32;

        fn initial(&self) -> u32 {
            0
        }

        fn interchangeable(&self, one: &Access, other: &Access) -> bool {
            one == other
        }

        fn step(&self, state: &u32, command: &Access, answer: Option<&u32>, _: Span) -> Vec<u32> {
            match command {
                Access::Write(value) => vec![*value],
                Access::Read if answer.is_none_or(|saw| saw == state) => vec![*state],
                Access::Read => Vec::new(),
            }
        }
    }

    fn write(value: u32, called: u64, at: u64) -> Operation<Access, u32> {
        Operation::answered(Access::Write(value), called, 0, at)
    }

    fn read(saw: u32, called: u64, at: u64) -> Operation<Access, u32> {
        Operation::answered(Access::Read, called, saw, at)
    }

    fn judge(history: &[Operation<Access, u32>]) -> Verdict {
        check(&Register, history, 100_000)
    }

    /// A [`Register`] whose writes all come from one connection.
    struct OneWriter;

    impl Model for OneWriter {
        type Command = Access;
        type Answer = u32;
        type State = u32;

        fn initial(&self) -> u32 {
            0
        }

        fn interchangeable(&self, one: &Access, other: &Access) -> bool {
            one == other
        }

        fn connection(&self, command: &Access) -> Option<u64> {
            (*command != Access::Read).then_some(1)
        }

        fn step(&self, state: &u32, command: &Access, answer: Option<&u32>, span: Span) -> Vec<u32> {
            Register.step(state, command, answer, span)
        }
    }

    #[test]
    fn the_commands_of_a_connection_keep_their_order_unless_they_are_uncertain() {
        let passes = |first, saw| {
            check(&OneWriter, &[first, write(2, 0, 9), read(saw, 10, 11)], 100).is_linearizable()
        };
        assert!(passes(write(1, 0, 9), 2) && !passes(write(1, 0, 9), 1));
        assert!(passes(Operation::uncertain(Access::Write(1), 0), 1));
    }

    #[test]
    fn an_empty_history_is_fine() {
        assert_eq!(judge(&[]), Verdict::Linearizable { order: vec![] });
    }

    #[test]
    fn the_order_of_the_verdict_explains_the_answers() {
        let verdict = judge(&[read(1, 0, 9), write(2, 3, 4), write(1, 1, 2), read(2, 5, 6)]);
        assert_eq!(verdict, Verdict::Linearizable { order: vec![2, 0, 1, 3] });
    }

    #[test]
    fn a_stale_read_is_found_and_named() {
        let verdict = judge(&[write(1, 0, 1), write(2, 2, 3), read(1, 4, 5)]);
        assert_eq!(verdict, Verdict::Violation { order: vec![0, 1], next: vec![2] });
    }

    #[test]
    fn two_readers_must_agree_on_the_order_of_writes() {
        let writes = || [write(1, 0, 9), write(2, 0, 9)];
        let forth = [read(1, 10, 11), read(2, 12, 13)];
        assert!(!judge(&writes().into_iter().chain(forth).collect::<Vec<_>>()).is_linearizable());
        let during = [read(1, 1, 2), read(2, 3, 4), read(1, 5, 6)];
        assert!(!judge(&writes().into_iter().chain(during).collect::<Vec<_>>()).is_linearizable());
        let fine = [read(1, 1, 2), read(2, 3, 4), read(2, 5, 6)];
        assert!(judge(&writes().into_iter().chain(fine).collect::<Vec<_>>()).is_linearizable());
    }

    #[test]
    fn a_return_and_a_call_at_the_same_time_are_concurrent() {
        assert!(judge(&[write(1, 0, 5), read(0, 5, 6)]).is_linearizable());
        assert!(!judge(&[write(1, 0, 5), read(0, 6, 7)]).is_linearizable());
    }

    #[test]
    fn an_uncertain_write_takes_effect_at_most_once_after_its_call() {
        let unknown = || Operation::uncertain(Access::Write(7), 2);
        assert!(judge(&[unknown(), read(0, 3, 4)]).is_linearizable());
        assert!(judge(&[unknown(), read(0, 3, 4), read(7, 5, 6)]).is_linearizable());
        assert!(!judge(&[read(7, 0, 1), unknown()]).is_linearizable(), "not before its call");
        let twice = [unknown(), read(7, 3, 4), write(1, 5, 6), read(7, 7, 8)];
        assert!(!judge(&twice).is_linearizable());
        let two = [unknown(), unknown(), read(7, 3, 4), write(1, 5, 6), read(7, 7, 8)];
        assert!(judge(&two).is_linearizable(), "two may");
    }

    #[test]
    fn a_refused_write_must_leave_no_trace() {
        let refused =
            || Operation { command: Access::Write(7), called: 0, outcome: OperationOutcome::NotApplied };
        assert!(judge(&[refused(), read(0, 1, 2)]).is_linearizable());
        assert!(!judge(&[refused(), read(7, 1, 2)]).is_linearizable());
    }

    #[test]
    fn a_search_beyond_its_budget_is_undecided() {
        // Twenty distinct uncertain writes give twenty states, and none explains reading an
        // unwritten value.
        let mut history: Vec<_> = (1..=20).map(|v| Operation::uncertain(Access::Write(v), 0)).collect();
        history.push(read(99, 1, 2));
        assert_eq!(check(&Register, &history, 10), Verdict::Undecided { visited: 10 });
        assert_matches!(check(&Register, &history, 21), Verdict::Violation { .. });
    }

    #[test]
    fn equal_uncertain_writes_do_not_enlarge_the_search() {
        let mut history: Vec<_> = (0..40).map(|_| Operation::uncertain(Access::Write(1), 0)).collect();
        history.push(read(99, 1, 2));
        assert_matches!(check(&Register, &history, 1000), Verdict::Violation { .. });
    }

    #[test]
    fn a_long_history_needs_few_configurations_per_operation() {
        let mut history = Vec::new();
        for i in 0..5000u32 {
            let at = u64::from(i) * 10;
            history.push(write(i + 1, at, at + 5));
            history.push(read(i + 1, at + 1, at + 9));
        }
        assert!(check(&Register, &history, 40_000).is_linearizable());
        history.push(read(4999, 60_000, 60_001));
        assert_matches!(check(&Register, &history, 40_000), Verdict::Violation { .. });
    }

    /// The reference checker: tries every order and every subset of open operations, without
    /// memoisation or pruning.
    fn brute_force(history: &[Operation<Access, u32>], done: u32, state: u32) -> bool {
        let left = || (0..history.len()).filter(|i| done & (1 << i) == 0);
        let answered = |i: &usize| history[*i].answer().is_some();
        if left().filter(answered).count() == 0 {
            return true;
        }
        let horizon = left().map(|i| history[i].span().returned).min().unwrap_or(u64::MAX);
        left()
            .filter(|&i| history[i].outcome != OperationOutcome::NotApplied && history[i].called <= horizon)
            .any(|i| {
                let event = &history[i];
                let after = Register.step(&state, &event.command, event.answer(), event.span());
                after.into_iter().any(|next| brute_force(history, done | 1 << i, next))
            })
    }

    fn any_operation() -> impl Strategy<Value = Operation<Access, u32>> {
        let command = prop_oneof![(1..3u32).prop_map(Access::Write), Just(Access::Read)];
        let outcome = prop_oneof![
            4 => (0..3u32, 0..8u64).prop_map(|(answer, at)| OperationOutcome::Answered { answer, at }),
            1 => Just(OperationOutcome::NotApplied),
            2 => Just(OperationOutcome::Uncertain),
        ];
        (command, 0..12u64, outcome).prop_map(|(command, called, outcome)| {
            let outcome = match outcome {
                OperationOutcome::Answered { answer, at } => {
                    OperationOutcome::Answered { answer, at: called + at }
                }
                other => other,
            };
            Operation { command, called, outcome }
        })
    }

    proptest! {
        #[test]
        fn the_search_agrees_with_brute_force(history in vec(any_operation(), 0..7)) {
            prop_assert_eq!(judge(&history).is_linearizable(), brute_force(&history, 0, 0));
        }
    }
}
