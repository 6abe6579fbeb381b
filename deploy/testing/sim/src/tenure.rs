//! Schedules with transactions: a frontend serves only after it has claimed the cluster and taken
//! the transaction log over. The frontend before it goes on serving until it learns of that.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tercet_common::RingConfig;
use tercet_common::ring_config::Active;
use tercet_core::transactions::{self, LogLimits, Transactions};

use crate::agenda::{MILLISECOND, Time};
use crate::client::wall;
use crate::world::{Event, World};

/// What callbacks leave for the frontend's next turn.
pub(crate) enum Mail {
    Event(transactions::Event),
    /// Transactions are paused, so the flush of this operation may begin.
    Flush(usize),
}

#[derive(Clone, Default)]
pub(crate) struct Mailbox(Arc<Mutex<Vec<Mail>>>);

impl Mailbox {
    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut Vec<Mail>) -> T) -> T {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn send(&self, event: transactions::Event) {
        self.with(|mail| mail.push(Mail::Event(event)));
    }
}

/// A frontend's state while it believes it is active.
pub(crate) struct Tenure {
    pub transactions: Transactions,
    pub mailbox: Mailbox,
    turn_at: Option<Time>,
}

impl Tenure {
    pub(crate) fn is_idle(&self) -> bool {
        self.transactions.next_timer().is_none() && self.mailbox.with(|mail| mail.is_empty())
    }
}

impl World {
    /// Whether the frontend may use this configuration. If not, one that has not served yet claims
    /// the cluster, and one that has stops.
    pub(crate) fn may_adopt(&mut self, nth: usize, ring: &RingConfig) -> bool {
        let frontend = &mut self.frontends[nth];
        if !self.plan.transactions || ring.is_active(frontend.incarnation) {
            return true;
        }
        if frontend.core.is_some() {
            self.trace.say(self.now, || format!("f{} is deposed", nth + 1));
            self.stop_frontend(nth);
            if self.calm {
                self.start_frontend(nth);
            }
        } else if let Some(council) = &mut frontend.council
            && frontend.claimed.replace(ring.epoch) != Some(ring.epoch)
        {
            let active = Active { incarnation: frontend.incarnation, address: format!("f{nth}") };
            // If it is stale, a newer configuration comes into force and is claimed.
            let _ = council.propose(Arc::new(ring.claimed_by(active)), self.now);
        }
        false
    }

    pub(crate) fn begin_tenure(&mut self, nth: usize) {
        let mailbox = Mailbox::default();
        let sender = mailbox.clone();
        let mut limits = LogLimits {
            inline_value_max: *self.random.pick(&[0, 100, 100_000, 100_000]),
            whole_collection_max: *self.random.pick(&[0, 0, 128]),
            carried_whole_max: *self.random.pick(&[0, 8_192]),
            batch_max: *self.random.pick(&[0, 100, 100_000, 100_000]),
            segment_max: *self.random.pick(&[1, 4_000, 20_000, 1_000_000, 1_000_000]),
            segment_age_max: Duration::from_millis(*self.random.pick(&[20, 100, 500, 500])),
            quiet: Duration::from_millis(*self.random.pick(&[1, 20, 200, 200])),
            slice_keys: *self.random.pick(&[1, 2, 100, 100]),
        };
        if self.plan.lazy_checkpoints {
            let late = Duration::from_millis(300);
            limits = LogLimits { segment_max: 1_000_000, segment_age_max: late, quiet: late, ..limits };
        }
        let (me, inbox) = (self.frontends[nth].incarnation, Arc::new(move |event| sender.send(event)));
        let mut transactions = Transactions::new(me, &self.plan.tuning, limits, inbox);
        transactions.store_log();
        self.frontends[nth].tenure = Some(Tenure { transactions, mailbox, turn_at: None });
        self.choose_quorum(nth);
        self.plan_turn(nth);
    }

    pub(crate) fn plan_turn(&mut self, nth: usize) {
        let life = self.frontends[nth].life;
        let Some(tenure) = &mut self.frontends[nth].tenure else { return };
        let at = match tenure.transactions.next_timer() {
            _ if tenure.mailbox.with(|mail| !mail.is_empty()) => {
                self.now + self.random.spread(1, 3 * MILLISECOND)
            }
            Some(at) => (at.as_micros() as Time).max(self.now + 1),
            None => return,
        };
        if tenure.turn_at.is_none_or(|planned| at < planned) {
            tenure.turn_at = Some(at);
            self.agenda.plan(at, Event::Turn { frontend: nth, life });
        }
    }

    pub(crate) fn turn(&mut self, nth: usize) {
        let frontend = &mut self.frontends[nth];
        frontend.set_time(self.now);
        let (Some(tenure), Some(core)) = (&mut frontend.tenure, &mut frontend.core) else { return };
        if tenure.turn_at.take_if(|at| *at <= self.now).is_none() {
            return;
        }
        let mut events = Vec::new();
        for mail in tenure.mailbox.with(std::mem::take) {
            match mail {
                Mail::Event(event) => events.push(event),
                Mail::Flush(operation) => {
                    let (mailbox, flushed) = (tenure.mailbox.clone(), self.answers.flushed(operation));
                    let done = move |result| {
                        mailbox.send(transactions::Event::Resume);
                        flushed(result);
                    };
                    core.flush(self.keys[self.record.issued[operation].key].partition, Box::new(done));
                }
            }
        }
        tenure.transactions.at(Duration::from_micros(self.now), wall(self.now, frontend.skew));
        events.into_iter().for_each(|event| tenure.transactions.handle(core, event));
        tenure.transactions.turn(core);
        self.with_core(nth, |_| {});
    }

    /// Starts a flush as the real frontend does: between transactions.
    pub(crate) fn flush_after_pause(&mut self, nth: usize, operation: usize) {
        let Some(tenure) = &self.frontends[nth].tenure else { return };
        let (mailbox, flushed) = (tenure.mailbox.clone(), self.answers.flushed(operation));
        tenure.mailbox.send(transactions::Event::Pause(Box::new(move |paused| match paused {
            Ok(()) => mailbox.with(|mail| mail.push(Mail::Flush(operation))),
            Err(error) => {
                mailbox.send(transactions::Event::Resume);
                flushed(Err(error));
            }
        })));
        self.plan_turn(nth);
    }
}
