//! The commands of one connection that are under way, in the order of their arrival.
//!
//! Replies leave in this order, so only the front one is ever waited for. Nothing is lost by that:
//! a command goes on by itself once it is started. Transactions keep their order in the session's
//! [`tercet_runner::Sequence`]. Only *direct* commands, which go straight to one key's replicas,
//! could be overtaken. So they are *barriers*, like SCAN and the commands about the connection: each waits for
//! all before it, and all after it wait.
//!
//! The number in flight is bounded by a window that shrinks when replies are large, so that a
//! thousand GETs of large values do not pile up before a client that does not read.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use futures_util::FutureExt;
use tercet_admission::Turn;
use tercet_commands::{Flag, Property, Reply};
use tercet_runner::{Failure, Meter, Pending};
use tercet_table::{Entry, Overlap};

use super::slowlog::Words;
use super::state::Session;

/// The limit, in bytes, on the arguments of one connection's commands in flight. A command that is
/// alone may be larger.
pub const BYTES_MAX: usize = 64 * 1024 * 1024;
/// The number of commands that a new connection may have in flight. It is enough for common
/// pipelines, and small in case the values turn out to be large.
const WINDOW_START: usize = 8;
/// The largest reply, in bytes, that widens a connection's window of commands in flight.
const SMALL_REPLY_BYTES: usize = 16 * 1024;
/// The target size of all replies in flight, if they are like the last one.
const REPLIES_BYTES_TARGET: usize = 16 * 1024 * 1024;

/// How a command shares the pipeline with others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Footprint {
    Barrier,
    /// The command only reads one key.
    Read,
    /// The command uses no keys but those that it names.
    Named,
    /// The command may use any key, or send a message.
    Any,
}

/// The record of a command until it is answered.
#[derive(Debug)]
pub struct Call {
    /// The command's entry in the command table, or `None` if no such command exists.
    pub entry: Option<&'static Entry>,
    pub started_at: Instant,
    pub words: Words,
    pub keys: usize,
    pub disposition: Disposition,
    /// Whether the command's reply is suppressed, as by CLIENT REPLY.
    pub muted: bool,
}

impl Call {
    /// Returns whether the command is an EXEC, whose reply holds those of its queued commands.
    pub(crate) fn runs_queue(&self) -> bool {
        self.entry.is_some_and(|entry| entry.is(Property::RunsQueue))
    }
}

/// Classifies a command for the statistics on its time and outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disposition {
    Ran,
    /// The command ran and may have blocked, so its duration is not recorded.
    Waited,
    /// The command was answered QUEUED. It runs with EXEC, and is counted there.
    Queued,
    /// The command was refused before its handler ran.
    Rejected,
}

/// A started command.
pub struct Slot {
    pub call: Call,
    pub answer: Result<Pending, Failure>,
    pub footprint: Footprint,
    /// The size of the command's arguments, in bytes.
    pub weight: usize,
    /// Whether the command may write.
    pub(super) writes: bool,
    /// When the command began to wait for its start.
    pub(super) waiting_since: Instant,
    pub(super) turn: Option<Arc<Turn>>,
}

/// The commands of one connection that have started and are not answered yet, in the order of their
/// arrival. It limits their number and size, and yields their replies in order.
#[derive(Default)]
pub struct Pipeline {
    slots: VecDeque<Slot>,
    /// The number of commands in flight whose footprint is [`Footprint::Read`].
    read_count: usize,
    barrier: bool,
    bytes: usize,
    window: usize,
    window_max: usize,
    /// The highest number of commands in flight since the pipeline was last empty.
    peak: usize,
    /// The time that the commands have computed on other threads.
    pub(super) meter: Meter,
}

impl Pipeline {
    pub fn new(window_max: usize) -> Self {
        Self { window: WINDOW_START, window_max: window_max.max(1), ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// Bytes of the arguments of all commands in flight.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the only command in flight may wait for as long as its client likes.
    pub(super) fn is_blocked(&self) -> bool {
        self.barrier && self.slots.front().is_some_and(|slot| slot.call.disposition == Disposition::Waited)
    }

    /// Whether all commands in flight only read keys, so that their replies are all that comes of them.
    pub fn only_reads(&self) -> bool {
        self.slots.iter().all(|slot| slot.call.entry.is_some_and(|it| it.is_data() && it.has(Flag::ReadOnly)))
    }

    /// Whether the next reply is that of an EXEC.
    pub fn awaits_exec(&self) -> bool {
        self.slots.front().is_some_and(|slot| slot.call.runs_queue())
    }

    pub fn has_barrier(&self) -> bool {
        self.barrier
    }

    pub fn footprint(&self, session: &Session, entry: &Entry, words: &[Bytes]) -> Footprint {
        let is_ordered = |entry: &Entry| entry.overlap != Overlap::Barrier;
        match entry.overlap {
            // A message to the client itself comes before the replies of its later commands.
            Overlap::AnyKeys if session.is_subscribed => Footprint::Barrier,
            // Otherwise a write would end the tracking of what a command behind it has just read.
            _ if session.tracking.is_some()
                && !entry.has(Flag::Write)
                && self.slots.len() > self.read_count =>
            {
                Footprint::Barrier
            }
            _ if session.queue_of(entry).is_some_and(|queue| {
                !queue.is_long() && queue.commands.iter().all(|queued| is_ordered(queued.entry))
            }) =>
            {
                Footprint::Any
            }
            Overlap::Barrier if entry.is(Property::SetsReplyMode) => Footprint::Named,
            Overlap::Barrier => Footprint::Barrier,
            Overlap::OneKey if !entry.has(Flag::Write) => Footprint::Read,
            Overlap::OneKey | Overlap::Independent => Footprint::Named,
            Overlap::MayBlock if words.iter().any(|word| word.eq_ignore_ascii_case(b"block")) => {
                Footprint::Barrier
            }
            Overlap::AnyKeys | Overlap::MayBlock => Footprint::Any,
        }
    }

    /// Returns whether the window allows one more command in flight, regardless of its footprint
    /// and size.
    pub fn has_capacity(&self) -> bool {
        self.slots.len() < self.window.min(self.window_max)
    }

    /// Whether a command may start now.
    pub fn admits(&self, footprint: Footprint, weight: usize) -> bool {
        if self.slots.is_empty() {
            return true;
        }
        footprint != Footprint::Barrier
            && !self.barrier
            && self.has_capacity()
            && self.bytes + weight <= BYTES_MAX
    }

    pub fn push(&mut self, slot: Slot) {
        if self.slots.is_empty() {
            // Clients tend to repeat their pipelines, and growing step by step copies every slot.
            self.slots.reserve_exact(std::mem::take(&mut self.peak));
        }
        self.peak = self.peak.max(self.slots.len() + 1);
        match &slot.footprint {
            Footprint::Barrier => self.barrier = true,
            Footprint::Read => self.read_count += 1,
            Footprint::Named | Footprint::Any => {}
        }
        self.bytes += slot.weight;
        self.slots.push_back(slot);
    }

    /// The oldest command and its answer, once it is there; `None` if there is no command.
    pub fn poll_front(&mut self, cx: &mut Context<'_>) -> Poll<Option<(Call, Result<Reply, Failure>)>> {
        let polled = match self.slots.front_mut() {
            Some(Slot { answer: Ok(pending), .. }) => {
                let _metered = self.meter.enter();
                Some(ready!(pending.poll_unpin(cx)))
            }
            _ => None,
        };
        let Some(slot) = self.slots.pop_front() else { return Poll::Ready(None) };
        self.bytes -= slot.weight;
        match &slot.footprint {
            Footprint::Barrier => self.barrier = false,
            Footprint::Read => self.read_count -= 1,
            Footprint::Named | Footprint::Any => {}
        }
        let answer = match (polled, slot.answer) {
            (Some(answer), _) => answer,
            (None, Err(failure)) => Err(failure),
            (None, Ok(_)) => unreachable!("what was started was polled above"),
        };
        Poll::Ready(Some((slot.call, answer)))
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter()
    }

    /// Gives each command that still runs the answer `error`. Returns their true replies in order, with their turns.
    pub(super) fn detach(&mut self, error: impl Fn(&Call) -> Failure) -> Vec<(Pending, Option<Arc<Turn>>)> {
        let running =
            self.slots.iter_mut().filter(|slot| !matches!(slot.answer, Ok(Pending::Ready(_)) | Err(_)));
        let detach = |slot: &mut Slot| {
            Some((std::mem::replace(&mut slot.answer, Err(error(&slot.call))).ok()?, slot.turn.take()))
        };
        running.filter_map(detach).collect()
    }

    /// Adjusts the window of commands in flight to the size of a reply, in bytes: a small reply
    /// widens it by one, and a large one may narrow it.
    pub fn replied(&mut self, bytes: usize) {
        self.window = if bytes > SMALL_REPLY_BYTES {
            (REPLIES_BYTES_TARGET / bytes).clamp(1, self.window)
        } else {
            (self.window + 1).min(self.window_max)
        };
    }

    /// Frees the pipeline's memory if it is empty. Meant for a connection that has become idle.
    pub fn shrink(&mut self) {
        if self.slots.is_empty() {
            self.slots = VecDeque::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn slot(footprint: Footprint) -> Slot {
        Slot {
            turn: None,
            writes: false,
            waiting_since: Instant::now(),
            call: Call {
                entry: None,
                started_at: Instant::now(),
                words: Words::default(),
                keys: 0,
                disposition: Disposition::Ran,
                muted: false,
            },
            answer: Ok(Pending::Ready(Reply::OK)),
            footprint,
            weight: 1,
        }
    }

    fn pop(pipeline: &mut Pipeline) {
        let mut cx = Context::from_waker(std::task::Waker::noop());
        assert_matches!(pipeline.poll_front(&mut cx), Poll::Ready(Some(_)));
    }

    #[test]
    fn a_barrier_is_alone() {
        let mut pipeline = Pipeline::new(100);
        assert!(pipeline.admits(Footprint::Barrier, 1));
        pipeline.push(slot(Footprint::Barrier));
        assert!(!pipeline.admits(Footprint::Named, 1));
        pop(&mut pipeline);
        assert!(pipeline.admits(Footprint::Named, 1));
    }

    #[test]
    fn number_and_bytes_are_bounded() {
        let mut pipeline = Pipeline::new(2);
        assert!(pipeline.admits(Footprint::Named, BYTES_MAX + 1), "a single command may be larger");
        pipeline.push(slot(Footprint::Named));
        assert!(!pipeline.admits(Footprint::Named, BYTES_MAX));
        pipeline.push(slot(Footprint::Named));
        assert!(!pipeline.admits(Footprint::Named, 1));
    }

    #[test]
    fn large_replies_narrow_the_window() {
        let mut pipeline = Pipeline::new(1_000);
        pipeline.replied(REPLIES_BYTES_TARGET / 4);
        assert_eq!(pipeline.window, 4);
        pipeline.replied(usize::MAX);
        assert_eq!(pipeline.window, 1);
        for _ in 0..2_000 {
            pipeline.replied(10);
        }
        assert_eq!(pipeline.window, 1_000);
    }
}
