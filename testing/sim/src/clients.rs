//! Issues the clients' commands and records the replies.

use tercet_coordinator::ReadLevel;
use tercet_core::op::OpError;
use tercet_core::{Missed, WorkerIx};
use tercet_history_checker::OperationOutcome;

use crate::agenda::MILLISECOND;
use crate::client::{ClientReply, Ended};
use crate::history::{Issued, Purpose, Version};
use crate::model::{Answer, Command};
use crate::values::TORN;
use crate::world::{Event, World};

/// The number of uncertain writes after which a key gets only reads.
const UNCERTAIN_MAX: usize = 6;

impl World {
    /// Issues an idle client's next command.
    pub(crate) fn client_turn(&mut self, client: usize) {
        if self.to_issue == 0 {
            return;
        }
        // Most clients are at the first frontend.
        let others = self.plan.clients.saturating_sub(self.plan.frontends);
        let mut frontend = client.saturating_sub(others) % self.plan.frontends;
        if self.plan.transactions {
            // Pick any frontend that believes it is active.
            let first = self.random.index(self.plan.frontends);
            let mut all = (first..self.plan.frontends).chain(0..first);
            frontend = all.find(|nth| self.frontends[*nth].serves()).unwrap_or(first);
        }
        if !self.frontends[frontend].serves() || self.plan.is_only_slow && self.is_starting() {
            self.agenda.plan(
                self.now + self.plan.think_time.max(10 * MILLISECOND).max(self.now / 32),
                Event::Client(client),
            );
            return;
        }
        let nth = self.plan.operations - self.to_issue;
        self.to_issue -= 1;
        let key = self.draw_key();
        let drawn = self.draw_command(key, nth as u64);
        // Each uncertain outcome doubles the checker's search space.
        let uncertain =
            self.record.uncertain(|o| o.key == key || o.command == Command::Flush || self.plan.transactions);
        if self.runtime.is_some() {
            let command =
                if uncertain < 2 * UNCERTAIN_MAX && drawn != Command::Flush { drawn } else { Command::Get };
            return self.issue_to_gateway(frontend, Purpose::Client(client), key, command);
        }
        if self.plan.transactions && self.random.percent(self.plan.transacts) {
            return self.issue_transaction(frontend, client, key, uncertain >= 2 * UNCERTAIN_MAX);
        }
        let command = if uncertain < UNCERTAIN_MAX { drawn } else { Command::Get };
        let level = match self.random.below(100) {
            // Only repair reads all replicas, and it does not wait for a slow one.
            _ if self.plan.transactions || self.plan.is_only_slow => ReadLevel::Quorum,
            8..14 => ReadLevel::All,
            _ => ReadLevel::Quorum,
        };
        self.issue(frontend, Purpose::Client(client), key, command, level);
    }

    fn draw_key(&mut self) -> usize {
        let is_hot = self.random.percent(self.plan.hot_key);
        if is_hot { self.keys.len() - 1 } else { self.random.index(self.keys.len()) }
    }

    pub(crate) fn draw_command(&mut self, key: usize, nth: u64) -> Command {
        let counter = self.is_counter(key);
        let random = &mut self.random;
        if self.plan.extra_reads > 0 && random.percent(self.plan.extra_reads) {
            return Command::Get;
        }
        if counter {
            return if random.percent(70) { Command::Incr } else { Command::Get };
        }
        // Every SET writes a unique value, and INCR and APPEND cannot make two of them collide.
        let value = u128::from(1_000 + 20 * nth);
        let end = (self.now / MILLISECOND + random.spread(1, 300)) * MILLISECOND;
        let expires = self.plan.expiry && random.percent(40);
        let deletes = self.plan.deletes;
        match random.below(100) {
            n if n < self.plan.sets => Command::Set { value, expires_at: expires.then_some(end) },
            0..40 => Command::Incr,
            40..50 => Command::SetNx { value },
            50..58 => Command::Append { digit: (1 + nth % 9) as u8 },
            n if (58..58 + deletes).contains(&n) => Command::Del,
            n if self.plan.expiry && (58 + deletes..63 + deletes).contains(&n) => Command::Expire { at: end },
            n if self.plan.flushes && (63 + deletes..66 + deletes).contains(&n) => Command::Flush,
            _ => Command::Get,
        }
    }

    /// Whether this key is the schedule's counter, which sees only INCR and GET, and no flush.
    pub(crate) fn is_counter(&self, key: usize) -> bool {
        key == 0 && self.plan.counter
    }

    pub(crate) fn issue(
        &mut self,
        nth: usize,
        purpose: Purpose,
        key: usize,
        command: Command,
        level: ReadLevel,
    ) {
        let frontend = &self.frontends[nth];
        // The frontend's own clock says when a time to live ends.
        let skew = frontend.skew * MILLISECOND.cast_signed();
        let command = match command {
            Command::Set { value, expires_at: Some(at) } => {
                Command::Set { value, expires_at: Some(at.saturating_add_signed(skew)) }
            }
            Command::Expire { at } => Command::Expire { at: at.saturating_add_signed(skew) },
            other => other,
        };
        if let Some(end) = command.expiry(None) {
            self.plan_sweeps(self.keys[key].partition.index(), end);
        }
        // A flush would delete the counter too.
        let counter = self.plan.counter && self.keys[key].partition == self.keys[0].partition;
        let command = if command == Command::Flush && counter { Command::Get } else { command };
        let operation = self.begin_operation(nth, purpose, key, command);
        if command == Command::Flush {
            let (partition, done) = (self.keys[key].partition, self.answers.flushed(operation));
            let mailbox = self.frontends[nth].tenure.as_ref().map(|tenure| tenure.mailbox.clone());
            self.with_core(nth, |core| match mailbox {
                Some(mailbox) => mailbox.flush(partition, done),
                None => core.flush(partition, done),
            });
        } else {
            let op = self.answers.operation(operation, self.keys[key].key.clone(), command, level);
            match self.frontends[nth].tenure.as_ref().filter(|tenure| tenure.is_tapped) {
                Some(tenure) => {
                    tenure.mailbox.post(crate::tenure::Mail::Op(op));
                    self.plan_turn(nth);
                }
                None => self.with_core(nth, |core| core.submit(op)),
            }
        }
    }

    /// Adds an operation to the history, and returns its number.
    pub(crate) fn begin_operation(
        &mut self,
        frontend: usize,
        purpose: Purpose,
        key: usize,
        command: Command,
    ) -> usize {
        let (life, called) = (self.frontends[frontend].life, self.now);
        let operation =
            self.record.begin(Issued { purpose, frontend, life, key, command, called, outcome: None });
        self.trace
            .say(called, || format!("#{operation} {purpose:?} asks f{}: {command:?} {key}", frontend + 1));
        operation
    }

    /// Records the outcome of an operation that a frontend has answered.
    pub(crate) fn conclude(&mut self, Ended { operation, result }: Ended) {
        let Issued { command, key, purpose, .. } = self.record.issued[operation].clone();
        self.trace.say(self.now, || {
            let told =
                result.as_ref().map(|told| (told.answer, told.version.as_ref().map(|v| v.0.to_string())));
            format!("#{operation} {command:?} is told {told:?}")
        });
        let outcome = match &result {
            Ok(told) => OperationOutcome::Answered { answer: told.answer, at: self.now },
            Err(OpError::Uncertain) if command != Command::Get => OperationOutcome::Uncertain,
            Err(_) => OperationOutcome::NotApplied,
        };
        if !self.record.end(operation, outcome) {
            return self.violate(format!("#{operation} was answered twice"));
        }
        match (&result, purpose) {
            (Ok(ClientReply { answer: Answer::Saw(Some(TORN)), .. }), _) => {
                self.violate(format!("#{operation} saw a value that nobody wrote"));
            }
            (Err(error), Purpose::Final) => {
                self.violate(format!("#{operation} failed although all is well: {error}"));
            }
            (Err(error), Purpose::Client(_)) if self.is_caused_by_slowness(error) => {
                self.violate(format!("#{operation} failed although the disks are merely slow: {error}"));
            }
            (Err(_), Purpose::Repair(worker)) => {
                let frontend = self.record.issued[operation].frontend;
                let missed = vec![(worker, Missed::Key(self.keys[key].key.clone()))];
                self.frontends[frontend].note_missed(missed);
                self.plan_repair(frontend);
            }
            (_, Purpose::Client(client)) => {
                self.approach_sequel();
                self.let_think(client);
            }
            _ => {}
        }
        // A write that went through the transaction log has no ballot of its own yet.
        if let Ok(ClientReply { version: Some((ballot, clock)), answer }) = result
            && ballot.epoch > tercet_common::Epoch(0)
        {
            self.check_durable(operation, key, ballot, answer);
            // An answer that comes from a flush ballot has no version of the key.
            if !clock.entries().is_empty() {
                self.record.versions.push(Version { key, ballot, clock });
            }
        }
    }

    pub(crate) fn let_think(&mut self, client: usize) {
        let at = self.now + self.random.below(self.plan.think_time) + 1;
        self.agenda.plan(at, Event::Client(client));
    }

    /// Checks that an acknowledged version, or a higher one, is durable at a majority of the key's replicas.
    fn check_durable(&mut self, operation: usize, key: usize, ballot: tercet_common::Ballot, answer: Answer) {
        let sim_key = &self.keys[key];
        // As the frontend sees it: there may be a newer configuration, of which it has not heard.
        let frontend = &self.frontends[self.record.issued[operation].frontend];
        let Some(configuration) = &frontend.configuration else { return };
        let mut group = configuration.groups[sim_key.partition.index()].clone();
        // A pinned key keeps its acknowledged version when a ring change begins. The joining replica gets
        // that version from the copy, like any other of an earlier epoch.
        if self.plan.transactions && ballot.epoch < group.epoch {
            group.next = None;
        }
        let holds = |worker: WorkerIx| {
            let mut held = self.workers[usize::from(worker)]
                .disks()
                .map(|disk| disk.peek(sim_key.partition, sim_key.hash));
            held.any(|held| held.ballot >= ballot || held.gc_threshold >= ballot)
        };
        if !group.is_quorum(holds) {
            self.violate(format!(
                "#{operation} was told {answer:?} at {ballot}, which no quorum of {group:?} holds"
            ));
        }
    }
}
