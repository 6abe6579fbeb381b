//! A worker's acceptor for ring configurations, modelled on the real engine. It runs one register
//! step at a time, persists it before answering, and passes decided configurations to the replica.
//!
//! ```text
//!   ask ─▶ real RegisterState::step ─▶ begun ── durable (KeepRegister) ── told (RegisterKept) ─▶ answer
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::FutureExt;
use tercet_membership::ring_manager::Call;
use tercet_ring::RingConfig;
use tercet_ring::ring_register::RegisterState;
use tercet_worker::store::{MemoryStore, RingRegister, Store};

use crate::calls::Envelope;

/// Every state of the ring register that a worker has written to its disk. Encoding 1024 rows would dominate the run
/// time, so the store holds only an index into this list. Losing or rolling back the disk affects that index.
#[derive(Clone, Default)]
pub(crate) struct Archive(Vec<RegisterState>);

impl Archive {
    fn record(&mut self, state: &RegisterState) -> RingRegister {
        let newest = state.vote.as_ref().map(|vote| &vote.config).or(state.decided.as_ref());
        let number = self.0.len().to_le_bytes().to_vec();
        self.0.push(state.clone());
        RingRegister {
            promised: state.promised,
            accepted: state.vote.as_ref().map_or_default(|vote| vote.term),
            // There may be a promise only.
            ring: newest.map(|ring| (ring.epoch, number)),
        }
    }

    fn find(&self, kept: &RingRegister) -> RegisterState {
        let promised = || RegisterState { promised: kept.promised, ..RegisterState::default() };
        let Some((_, number)) = &kept.ring else { return promised() };
        let number = number.as_slice().try_into().map(usize::from_le_bytes);
        number.ok().and_then(|number| self.0.get(number)).cloned().unwrap_or_else(promised)
    }
}

struct Keeping {
    envelope: Envelope,
    next: RegisterState,
    kept: Option<bool>,
}

/// A worker process's Paxos acceptor for ring configurations: the register's state in memory, the calls that wait, and
/// the step that is being stored.
#[derive(Default)]
pub(crate) struct Acceptor {
    state: RegisterState,
    waiting: VecDeque<Envelope>,
    keeping: Option<Keeping>,
}

impl Acceptor {
    /// Loads the register's state from `kept`, the record in the worker's store. Returns the newest configuration that
    /// it knows to be decided.
    pub(crate) fn load(&mut self, archive: &Archive, kept: &RingRegister) -> Option<Arc<RingConfig>> {
        self.state = archive.find(kept);
        self.state.decided.clone()
    }

    pub(crate) fn state(&self) -> &RegisterState {
        &self.state
    }

    pub(crate) fn submit(&mut self, envelope: Envelope) {
        self.waiting.push_back(envelope);
    }

    /// Drops the waiting calls unanswered, because the store is unusable.
    pub(crate) fn refuse(&mut self) {
        self.waiting.clear();
    }

    pub(crate) fn is_keeping(&self) -> bool {
        self.keeping.is_some()
    }

    /// Handles the waiting calls to the register until one needs a write to the store, and appends the answers to
    /// `answers`. `uuid` identifies this worker's data, and calls for another uuid are dropped.
    pub(crate) fn go_on(&mut self, uuid: &str, answers: &mut Vec<(Envelope, RegisterState)>) {
        while self.keeping.is_none() {
            let Some(envelope) = self.waiting.pop_front() else { return };
            let Call::Decide(ask) = envelope.call() else { continue };
            if envelope.life().0 != uuid {
                continue;
            }
            match self.state.step(ask) {
                None => answers.push((envelope, self.state.clone())),
                Some(next) => self.keeping = Some(Keeping { envelope, next, kept: None }),
            }
        }
    }

    /// Writes the register's pending step to the store. With `fails` set, the store reports an error: after writing the
    /// step if it is `Some(true)`, and without writing it if it is `Some(false)`.
    pub(crate) fn keep(&mut self, store: &MemoryStore, archive: &mut Archive, fails: Option<bool>) {
        let Some(keeping) = &mut self.keeping else { return };
        let kept = fails != Some(false)
            && matches!(store.keep_register(archive.record(&keeping.next)).now_or_never(), Some(Ok(())));
        keeping.kept = Some(kept && fails.is_none());
    }

    /// Finishes the register's pending step, and appends its answer to `answers` if the write succeeded. Returns the
    /// decided configuration if it is new to the worker.
    pub(crate) fn kept(&mut self, answers: &mut Vec<(Envelope, RegisterState)>) -> Option<Arc<RingConfig>> {
        let Keeping { envelope, next, .. } =
            self.keeping.take_if(|keeping| keeping.kept.is_some()).filter(Keeping::is_kept)?;
        let news = next.decided.clone().filter(|_| next.number() > self.state.number());
        self.state = next;
        answers.push((envelope, self.state.clone()));
        news
    }
}

impl Keeping {
    fn is_kept(&self) -> bool {
        self.kept == Some(true)
    }
}
