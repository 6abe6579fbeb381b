//! Turns the model's commands into operations for the real coordinator core, and collects their results for the
//! history.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tercet_common::{Ballot, BodyId, Content, Key, Row, UnixMillis, VectorClock};
use tercet_core::op::{Change, Found, Op, OpError, ReadLevel, ReadOp, Update, WriteOp, Written};

use crate::agenda::{MILLISECOND, Time};
use crate::model::{Answer, Command};
use crate::values::Values;

/// The true Unix time at which every schedule begins, in milliseconds.
const BEGAN: i64 = 1_700_000_000_000;

/// Returns the Unix time that a wall clock which is `skew` milliseconds ahead shows at the simulated time `now`.
pub(crate) fn wall(now: Time, skew: i64) -> UnixMillis {
    UnixMillis(BEGAN + (now / MILLISECOND).cast_signed() + skew)
}

fn wall_of(time: Time) -> UnixMillis {
    wall(time, 0)
}

fn time_of(wall: UnixMillis) -> Time {
    (wall.0 - BEGAN).cast_unsigned() * MILLISECOND
}

/// The result of a finished client operation, with the operation's number in the history.
pub(crate) struct Ended {
    pub operation: usize,
    pub result: Result<ClientReply, OpError>,
}

pub(crate) struct ClientReply {
    pub answer: Answer,
    /// The ballot and vector clock of the version that was read or written, or `None` if the answer came from no row.
    pub version: Option<(Ballot, VectorClock)>,
}

/// A shared collector for the answers to clients' operations. Clones use the same state.
#[derive(Clone)]
pub(crate) struct Answers(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    ended: Vec<Ended>,
    /// The bytes of each large value's body, as its frontend wrote them. Checks compare the replicas' copies with
    /// these.
    bodies: BTreeMap<BodyId, Bytes>,
    values: Values,
}

impl Answers {
    pub(crate) fn new(values: Values) -> Self {
        Self(Arc::new(Mutex::new(State { values, ..State::default() })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn with_values<T>(&self, work: impl FnOnce(&mut Values) -> T) -> T {
        work(&mut self.state().values)
    }

    pub(crate) fn give(&self, operation: usize, result: Result<ClientReply, OpError>) {
        self.state().ended.push(Ended { operation, result });
    }

    pub(crate) fn take(&self) -> Vec<Ended> {
        std::mem::take(&mut self.state().ended)
    }

    pub(crate) fn note_body(&self, body: BodyId, bytes: Bytes) {
        self.state().bodies.entry(body).or_insert(bytes);
    }

    pub(crate) fn body(&self, body: BodyId) -> Option<Bytes> {
        self.state().bodies.get(&body).cloned()
    }

    pub(crate) fn has_bodies(&self) -> bool {
        !self.state().bodies.is_empty()
    }

    /// Returns the model's number for the value of a row, looking up its body if the value is large.
    fn number(&self, row: &Row) -> Option<u128> {
        let State { values, bodies, .. } = &*self.state();
        match row.content.body() {
            Some(body) => values.number(&row.content.with_bytes(bodies.get(&body.id)?.clone())),
            None => values.number(&row.content),
        }
    }

    /// Returns the callback that records the result of a flush as the answer to `operation`.
    pub(crate) fn flushed(&self, operation: usize) -> Box<dyn FnOnce(Result<(), OpError>) + Send> {
        let answers = self.clone();
        Box::new(move |result| {
            answers.give(operation, result.map(|()| ClientReply { answer: Answer::Done, version: None }));
        })
    }

    /// Builds the core's operation for `command`, which must not be a flush. Its result is recorded as the answer to
    /// `operation`.
    pub(crate) fn operation(&self, operation: usize, key: Key, command: Command, level: ReadLevel) -> Op {
        if command == Command::Get {
            let answers = self.clone();
            let done = Box::new(move |result: Result<Option<Found>, OpError>| {
                let told = result.map(|found| ClientReply {
                    answer: Answer::Saw(found.as_ref().and_then(|found| answers.number(&found.row))),
                    version: found.map(|found| (found.row.ballot, found.row.clock.clone())),
                });
                answers.give(operation, told);
            });
            return Op::Read(ReadOp { key, level, whole: true, done });
        }
        Op::Write(self.write(operation, key, command))
    }

    pub(crate) fn write(&self, operation: usize, key: Key, command: Command) -> WriteOp {
        let update = Box::new(Running { operation, command, saw: None, answers: self.clone() });
        WriteOp { key, blind: command.is_blind(), update }
    }
}

struct Running {
    operation: usize,
    command: Command,
    saw: Option<u128>,
    answers: Answers,
}

impl Update for Running {
    fn apply(&mut self, current: Option<&Row>, _: UnixMillis) -> Change {
        self.saw = current.and_then(|row| self.answers.number(row));
        let end = current.and_then(|row| row.content.expires_at()).map(time_of);
        match self.command.apply(self.saw) {
            Err(_) => Change::Keep,
            Ok(None) => Change::Write(Content::Tombstone),
            Ok(Some(value)) => {
                let end = self.command.expiry(end).map(wall_of);
                Change::Write(match current.map(|row| &row.content) {
                    Some(before) if !self.looks_at_bytes() => before.expiring(end),
                    before => self.answers.state().values.content(self.operation, before, value, end),
                })
            }
        }
    }

    fn looks_at_bytes(&self) -> bool {
        !matches!(self.command, Command::Expire { .. })
    }

    fn needs_ballots(&self) -> bool {
        self.operation.is_multiple_of(11)
    }

    fn finish(self: Box<Self>, outcome: Result<Written, OpError>) {
        let answer = if self.command.is_blind() { Answer::Done } else { Answer::Saw(self.saw) };
        let told = outcome
            .map(|Written { ballot, clock, .. }| ClientReply { answer, version: Some((ballot, clock)) });
        self.answers.give(self.operation, told);
    }
}
