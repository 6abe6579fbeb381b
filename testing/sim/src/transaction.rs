//! The transactions of clients, and the check that they are strictly serializable.
//!
//! A transaction is one command for each of several keys, and every command answers what it saw.
//! That covers transfers, reads of all keys, reading one key to write another, and moving an
//! element from key to key.

use tercet_coordinator::{Change, CommitError, Need, WriteOp, Written};
use tercet_core::op::Versions;
use tercet_core::transactions::{Event, KeyChange, Lock, Order};
use tercet_history_checker::{Model, Operation, OperationOutcome, Span, Verdict, check};

use crate::agenda::MILLISECOND;
use crate::history::{Issued, Purpose};
use crate::judge::{BUDGET, show};
use crate::model::{Answer, Command, Register, State};
use crate::tenure::Mailbox;
use crate::world::World;

/// A client's transaction on its way through the frontend. Each of its `parts` is one command on one key.
struct Running {
    id: u64,
    mailbox: Mailbox,
    parts: Vec<WriteOp>,
    /// The number of the transaction's commands that have run.
    done: usize,
    changes: Vec<KeyChange>,
    /// The number of keys that the transaction names when it begins.
    declared: usize,
    begin: fn(Lock) -> Event,
    /// The next transaction in the same pipeline, which begins once this one has executed.
    next: Option<Box<Self>>,
}

impl Running {
    fn start(self) {
        let (count, event) = (self.declared, self.begin);
        self.lock(count, event);
    }

    /// Requests the locks on the keys of the transaction's next `count` commands, and runs those commands when the
    /// locks are granted.
    fn lock(self, count: usize, event: fn(Lock) -> Event) {
        let parts = &self.parts[self.done..][..count];
        let need_of = |part: &WriteOp| match (part.blind, part.update.looks_at_bytes()) {
            (true, _) => Need::Nothing,
            (false, false) => Need::Outline,
            (false, true) => Need::Whole,
        };
        let need = parts.iter().map(need_of).max().unwrap_or(Need::Whole);
        let keys = parts.iter().map(|part| part.key.clone()).collect();
        let (id, mailbox) = (self.id, self.mailbox.clone());
        let granted = Box::new(move |versions| match versions {
            Ok(versions) => self.run(versions),
            Err(error) => self.finish(Err(error)),
        });
        mailbox.send(event(Lock { id, keys, optional: None, need, granted }));
    }

    fn run(mut self, Versions { now, rows }: Versions) {
        for (part, row) in self.parts[self.done..].iter_mut().zip(&rows) {
            if let Change::Write(content) = part.update.apply(row.as_deref().filter(|_| !part.blind), now) {
                self.changes.push(KeyChange::new(part.key.clone(), content, row.as_deref()));
            }
        }
        self.done += rows.len();
        if self.done < self.parts.len() {
            return self.lock(1, Event::Extend);
        }
        let (id, mailbox, changes) = (self.id, self.mailbox.clone(), std::mem::take(&mut self.changes));
        let next = self.next.take();
        mailbox.send(Event::Commit {
            id,
            changes,
            order: Order::default(),
            done: Box::new(move |outcome| self.finish(outcome)),
        });
        next.into_iter().for_each(|next| next.start());
    }

    fn finish(self, outcome: Result<(), CommitError>) {
        let outcome = outcome.map(|()| Written::default()).map_err(CommitError::refusal);
        self.parts.into_iter().for_each(|part| part.update.finish(outcome.clone()));
        self.next.into_iter().for_each(|next| next.start());
    }
}

/// The sequential model of all keys as one object, with a transaction as one operation. A history that is linearizable
/// under it is strictly serializable.
struct Store {
    register: Register,
    keys: usize,
}

/// The commands of one transaction, each with the index of its key.
pub(crate) type Commands = Vec<(usize, Command)>;

impl Model for Store {
    type Command = Commands;
    type Answer = Vec<Answer>;
    type State = Vec<State>;

    fn initial(&self) -> Vec<State> {
        vec![None; self.keys]
    }

    fn interchangeable(&self, one: &Commands, other: &Commands) -> bool {
        one == other
    }

    fn step(
        &self,
        state: &Vec<State>,
        commands: &Commands,
        answers: Option<&Vec<Answer>>,
        span: Span,
    ) -> Vec<Vec<State>> {
        if commands[0].1 == Command::Swap {
            let (first, second) = state.split_at(self.keys / 2);
            return vec![[second, first].concat()];
        }
        let mut states = vec![state.to_vec()];
        for (nth, (key, command)) in commands.iter().enumerate() {
            let afters =
                self.register.step(&state[*key], command, answers.and_then(|all| all.get(nth)), span);
            let pairs = states.iter().flat_map(|state| afters.iter().map(|after| (state.clone(), *after)));
            let with = |(mut state, after): (Vec<State>, State)| {
                state[*key] = after;
                state
            };
            states = pairs.map(with).collect();
        }
        states
    }
}

impl World {
    /// Starts a client's random transaction at frontend `nth`, over one or more keys beginning with the one at index
    /// `first`. Sometimes a second transaction is pipelined behind it.
    pub(crate) fn issue_transaction(&mut self, nth: usize, client: usize, first: usize, only_reads: bool) {
        let Some(mailbox) = self.frontends[nth].tenure.as_ref().map(|tenure| tenure.mailbox.clone()) else {
            return;
        };
        let mut running =
            self.draw_transaction(nth, Purpose::Client(client), first, only_reads, mailbox.clone());
        if self.random.percent(25) {
            let first = self.random.index(self.keys.len());
            running.next =
                Some(Box::new(self.draw_transaction(nth, Purpose::Pipelined, first, only_reads, mailbox)));
        }
        running.start();
        self.plan_turn(nth);
    }

    fn draw_transaction(
        &mut self,
        nth: usize,
        purpose: Purpose,
        first: usize,
        only_reads: bool,
        mailbox: Mailbox,
    ) -> Running {
        let id = self.record.issued.len();
        let only_reads = only_reads || self.random.percent(25);
        let mut parts = Vec::new();
        for place in
            0..self.random.between(1, self.keys.len().min(self.plan.transaction_keys) as u64) as usize
        {
            let key = (first + place) % self.keys.len();
            let drawn = self.draw_command(key, (self.plan.operations + id + place) as u64);
            let command = if only_reads || drawn == Command::Flush { Command::Get } else { drawn };
            let purpose = if place == 0 { purpose } else { Purpose::Part };
            let operation = self.begin_operation(nth, purpose, key, command);
            parts.push(self.answers.write(operation, self.keys[key].key.clone(), command));
        }
        // Some transactions discover their keys one by one, as scripts do.
        let declared = if self.random.percent(25) { 1 } else { parts.len() };
        let begin = if only_reads && declared == parts.len() { Event::BeginRead } else { Event::Begin };
        Running { id: id as u64, mailbox, parts, done: 0, changes: Vec::new(), declared, begin, next: None }
    }

    /// Checks that the history is strictly serializable: one order of all transactions and single commands must explain
    /// every answer.
    pub(crate) fn check_serializable(&mut self) {
        let transactions = self.record.issued.chunk_by(|_, next| next.purpose == Purpose::Part);
        let mut history = Vec::new();
        for operation in transactions.filter(|parts| parts[0].counts()).map(|parts| self.as_one(parts)) {
            if operation.command[0].1 == Command::Flush && operation.outcome == OperationOutcome::Uncertain {
                // A flush that only a minority holds takes effect key by key.
                history.extend(
                    operation.command.iter().map(|part| Operation::uncertain(vec![*part], operation.called)),
                );
            } else {
                history.push(operation);
            }
        }
        let store =
            Store { register: Register { skew: self.plan.skew + MILLISECOND }, keys: self.keys.len() };
        match check(&store, &history, BUDGET) {
            Verdict::Linearizable { .. } => {}
            Verdict::Violation { order, next } => {
                self.violate(format!(
                    "no order explains the transactions\n{}",
                    show(&history, &order, &next)
                ));
            }
            Verdict::Undecided { visited } => {
                self.violate(format!("the transactions are undecided after {visited} configurations"));
            }
        }
    }

    fn as_one(&self, parts: &[Issued]) -> Operation<Commands, Vec<Answer>> {
        let mut outcome = OperationOutcome::<Vec<Answer>>::NotApplied;
        for part in parts {
            match (&mut outcome, &part.outcome) {
                (
                    OperationOutcome::Answered { answer: all, .. },
                    Some(OperationOutcome::Answered { answer, .. }),
                ) => all.push(*answer),
                (_, Some(OperationOutcome::Answered { answer, at })) => {
                    outcome = OperationOutcome::Answered { answer: vec![*answer], at: *at };
                }
                (_, Some(OperationOutcome::NotApplied)) => {}
                (_, Some(OperationOutcome::Uncertain) | None) => outcome = OperationOutcome::Uncertain,
            }
        }
        let command = match parts[0] {
            Issued { command: Command::Flush, key, .. } => {
                let is_flushed = |other: &usize| self.keys[*other].partition == self.keys[key].partition;
                (0..self.keys.len()).filter(is_flushed).map(|key| (key, Command::Flush)).collect()
            }
            _ => parts.iter().map(|part| (part.key, part.command)).collect(),
        };
        Operation { command, called: parts[0].called, outcome }
    }
}
