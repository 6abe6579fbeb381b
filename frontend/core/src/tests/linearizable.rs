//! The model of one key, against which the histories of random schedules are checked.

use tercet_history_checker::{DEFAULT_BUDGET, Model, Operation, Span, check};

/// An operation on the modelled key, with its answer. In a write, `None` stands for an unknown answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// An increment, with the number that it produced.
    Incr(Option<i64>),
    /// A write of `value`. If it `expires`, the value may be gone at any later time, but then stays gone.
    Set {
        value: i64,
        expires: bool,
    },
    /// A SETNX of this value, and whether it set the value.
    SetNx(i64, Option<bool>),
    /// A deletion, and whether it found a value.
    Del(Option<bool>),
    Flush,
    Get(Option<i64>),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Event {
    pub(super) kind: Kind,
    pub(super) called: u64,
    /// The step at which the operation was answered, or `u64::MAX` if its outcome is unknown.
    pub(super) returned: u64,
}

/// The key's value, and whether it expires.
type State = Option<(i64, bool)>;

impl Kind {
    /// Returns the key's state after this operation, or `None` if the operation cannot have given its answer
    /// in `state`.
    fn after(self, state: State) -> Option<State> {
        let fits = |answer: Option<bool>, fact: bool| answer.is_none_or(|a| a == fact);
        match self {
            Self::Incr(made) => {
                let next = state.map_or(0, |(value, _)| value) + 1;
                made.is_none_or(|made| made == next).then_some(Some((next, false)))
            }
            Self::Set { value, expires } => Some(Some((value, expires))),
            Self::SetNx(value, did) => fits(did, state.is_none()).then_some(state.or(Some((value, false)))),
            Self::Del(did) => fits(did, state.is_some()).then_some(None),
            Self::Flush => Some(None),
            Self::Get(saw) => (saw == state.map(|(value, _)| value)).then_some(state),
        }
    }
}

struct Register;

impl Model for Register {
    type Command = Kind;
    type Answer = ();
    type State = State;

    fn initial(&self) -> State {
        None
    }

    fn interchangeable(&self, one: &Kind, other: &Kind) -> bool {
        one == other
    }

    fn step(&self, state: &State, kind: &Kind, _: Option<&()>, _: Span) -> Vec<State> {
        let expired = matches!(state, Some((_, true))).then_some(None);
        expired.into_iter().chain([*state]).filter_map(|state| kind.after(state)).collect()
    }
}

/// Whether some order of the events explains all answers.
pub(super) fn is_linearizable(events: &[Event]) -> bool {
    let history = events.iter().map(|event| match event.returned {
        u64::MAX => Operation::uncertain(event.kind, event.called),
        at => Operation::answered(event.kind, event.called, (), at),
    });
    check(&Register, &Vec::from_iter(history), DEFAULT_BUDGET).is_linearizable()
}

#[test]
fn the_model_rejects_values_that_come_back() {
    let event = |kind, at| Event { kind, called: at, returned: at };
    let set = |expires| event(Kind::Set { value: 7, expires }, 0);
    let seen = |value, at| event(Kind::Get(value), at);
    assert!(is_linearizable(&[set(true), seen(Some(7), 1), seen(None, 2)]));
    assert!(!is_linearizable(&[set(true), seen(None, 1), seen(Some(7), 2)]));
    assert!(!is_linearizable(&[set(false), seen(None, 1)]));
    assert!(!is_linearizable(&[set(false), event(Kind::Del(Some(true)), 1), seen(Some(7), 2)]));
    assert!(!is_linearizable(&[set(false), event(Kind::Flush, 1), seen(Some(7), 2)]));
    assert!(!is_linearizable(&[set(false), event(Kind::SetNx(8, Some(true)), 1)]));
    assert!(is_linearizable(&[set(false), event(Kind::SetNx(8, Some(false)), 1), seen(Some(7), 2)]));
}
