//! Schedules with transactions: a frontend serves only after it has claimed the cluster and taken
//! the transaction log over. The frontend before it goes on serving until it learns of that.

use std::sync::Arc;
use std::time::Duration;

use tercet_common::PartitionId;
use tercet_core::transactions::names::Names;
use tercet_core::transactions::{self, LogLimits, Transactions};
use tercet_core::{Core, FlushDone};
use tercet_ring::RingConfig;
use tercet_ring::ring_config::Active;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::agenda::{MILLISECOND, Time};
use crate::archive;
use crate::client::wall;
use crate::gateway::Gateway;
use crate::late_puts::SharedCore;
use crate::world::{Event, World};

/// A piece of work that a callback leaves for the frontend's next turn, in which its transactions handle their events.
pub(crate) enum Mail {
    Event(transactions::Event),
    Op(tercet_core::op::Op),
    LatePut(tercet_core::op::WriteOp),
    Core(Box<dyn FnOnce(&mut Core) + Send>),
    /// A closure that runs on the whole simulation after the frontend's turn.
    Later(Box<dyn FnOnce(&mut World) + Send>),
}

impl Mail {
    pub(crate) fn core(work: impl FnOnce(&mut Core) + Send + 'static) -> Self {
        Self::Core(Box::new(work))
    }

    pub(crate) fn later(work: impl FnOnce(&mut World) + Send + 'static) -> Self {
        Self::Later(Box::new(work))
    }
}

/// The sender through which callbacks leave mail for a tenure's next turn. Mail is dropped once the tenure has ended.
#[derive(Clone)]
pub(crate) struct Mailbox(UnboundedSender<Mail>);

impl Mailbox {
    pub(crate) fn post(&self, mail: Mail) {
        let _ = self.0.send(mail);
    }

    pub(crate) fn send(&self, event: transactions::Event) {
        self.post(Mail::Event(event));
    }

    /// Flushes a partition as the real frontend does: between transactions.
    pub(crate) fn flush(&self, partition: PartitionId, flushed: FlushDone) {
        let (paused, resumed) = (self.clone(), self.clone());
        let done = move |result| {
            resumed.send(transactions::Event::Resume);
            flushed(result);
        };
        self.send(transactions::Event::Pause(Box::new(move |result| match result {
            Ok(()) => paused.post(Mail::core(move |core| core.flush(partition, Box::new(done)))),
            Err(_) => done(result),
        })));
    }
}

/// A frontend's state while it believes that it is active: its transactions, their mailbox and, in some schedules, a
/// gateway.
pub(crate) struct Tenure {
    pub gateway: Option<Gateway>,
    pub transactions: Transactions,
    pub mailbox: Mailbox,
    mail: UnboundedReceiver<Mail>,
    /// Whether the frontend has begun an exit from the log, after which its transactions stand still for good. See
    /// [`crate::exit`].
    pub has_left_log: bool,
    pub is_tapped: bool,
    turn_at: Option<Time>,
}

impl Tenure {
    pub(crate) fn serves(&self) -> bool {
        self.transactions.is_ready()
            && !self.has_left_log
            && self.gateway.as_ref().is_none_or(Gateway::serves)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.serves()
            && self.transactions.next_timer().is_none()
            && self.mail.is_empty()
            && self.gateway.as_ref().is_none_or(Gateway::is_idle)
    }
}

impl World {
    /// Returns whether frontend `nth` may use this ring configuration. If the configuration names another frontend as
    /// active, one that has not served yet proposes its own claim, and one that has served is stopped as deposed.
    pub(crate) fn may_adopt(&mut self, nth: usize, ring: &RingConfig) -> bool {
        let frontend = &mut self.frontends[nth];
        if !self.plan.transactions || ring.is_active(frontend.incarnation) {
            return true;
        }
        if frontend.core.is_some() {
            if self.now < frontend.unaware_until && !self.calm {
                return false;
            }
            self.trace.say(self.now, || format!("f{} is deposed", nth + 1));
            self.stop_frontend(nth);
            if self.calm {
                self.start_frontend(nth);
            }
        } else if let Some(ring_manager) = &mut frontend.ring_manager
            && frontend.claimed.replace(ring.epoch) != Some(ring.epoch)
        {
            let active = Active { incarnation: frontend.incarnation, address: format!("f{nth}") };
            // If the claim is stale, a newer configuration comes into force, and is claimed in turn.
            let _ = ring_manager.propose(Arc::new(ring.claimed_by(active)), self.now);
        }
        false
    }

    pub(crate) fn begin_tenure(&mut self, nth: usize) {
        let (sender, mail) = unbounded_channel();
        let mailbox = Mailbox(sender);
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
        if self.archive.is_some() && self.plan.padding > 0 {
            // A part with the padding would exceed the workers' limit on values, and no write can go past the log.
            limits.batch_max = 100_000;
        }
        let (me, inbox) = (self.frontends[nth].incarnation, Arc::new(move |event| sender.send(event)));
        let mut transactions = Transactions::new(me, Names::UNSHARDED, &self.plan.tuning, limits, inbox);
        // Some tenures write the log as the stored formats up to 14 have it.
        transactions.use_holders(limits.quiet != Duration::from_millis(1));
        let is_tapped = self.archive.as_mut().is_some_and(|archive| archive.taps_next_tenure(me));
        if is_tapped {
            transactions.open_tap();
        }
        let gateway = self.plan.gateways.then(|| self.gateway(nth, mailbox.clone()));
        self.frontends[nth].tenure = Some(Tenure {
            gateway,
            transactions,
            mailbox,
            mail,
            has_left_log: false,
            is_tapped,
            turn_at: None,
        });
        self.choose_quorum(nth);
        self.plan_turn(nth);
    }

    pub(crate) fn plan_turn(&mut self, nth: usize) {
        let life = self.frontends[nth].life;
        let Some(tenure) = &mut self.frontends[nth].tenure else { return };
        let at = match tenure.transactions.next_timer().filter(|_| !tenure.has_left_log) {
            _ if !tenure.mail.is_empty() => self.now + self.random.spread(1, 3 * MILLISECOND),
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
        let mail: Vec<_> = std::iter::from_fn(|| tenure.mail.try_recv().ok()).collect();
        let (transactions, mut later) = (&mut tenure.transactions, Vec::new());
        transactions.at(Duration::from_micros(self.now), wall(self.now, frontend.skew));
        let late = self.plan.late_puts.then_some(&tenure.mailbox);
        for mail in mail {
            match mail {
                Mail::Event(_) if tenure.has_left_log => {}
                Mail::Event(event) => transactions.handle(&mut SharedCore { core, late }, event),
                Mail::LatePut(op) if self.random.percent(30) => core.submit_past_pin(op),
                Mail::LatePut(_) => tenure.mailbox.post(mail),
                Mail::Op(op) => archive::submit(transactions, tenure.is_tapped, core, op),
                Mail::Core(work) => work(core),
                Mail::Later(work) => later.push(work),
            }
            transactions.check_invariants(core);
        }
        if !tenure.has_left_log {
            transactions.turn(&mut SharedCore { core, late });
            transactions.check_invariants(core);
        }
        let percent = if transactions.awaits_release() { 50 } else { 5 };
        self.ship(nth, percent);
        later.into_iter().for_each(|work| work(self));
        self.with_core(nth, |_| {});
    }
}
