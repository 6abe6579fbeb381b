//! Moving a client's connection from one gateway to another, without the client noticing.
//!
//! A move needs only a [`Handover`]: the session as of the last answered command, and the input since. A
//! local connection makes one when its gateway leaves service. A standby keeps one for each of its clients,
//! and updates it with the [`ResumePoint`]s that come with the replies, so it needs nothing from an active
//! frontend that has crashed.

mod exposure;
mod progress;
mod saved;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::{Buf, Bytes, BytesMut};
use tercet_commands::{Flag, Property, parse_i64};
use tercet_common::{Database, UnixMillis};
use tercet_coordinator::receipts::{Origin, ReceiptLog};
use tercet_session::command::table::TABLE;

pub use self::exposure::Exposure;
pub(super) use self::exposure::command_id;
pub(super) use self::progress::Progress;
pub(super) use self::saved::{SavedSession, subscriptions};

/// A client's subscriptions: maps each channel name or pattern to a bit mask, with one bit for
/// every [`tercet_messaging::channels::Kind`] that it is subscribed as.
pub type Subscriptions = BTreeMap<Bytes, u32>;

/// The state of a client's connection while it moves between two gateways: its session and its
/// unanswered input. The default value describes a new client.
#[derive(Clone, Default)]
pub struct Handover {
    /// The client's session as an encoded [`SavedSession`], or `None` if none has been saved yet.
    pub session: Option<Bytes>,
    pub(crate) subscriptions: Subscriptions,
    /// The commands queued since MULTI, followed by all input that is not answered.
    pub input: BytesMut,
    /// The offset in `input` at which the commands queued since MULTI end.
    pub queued: usize,
    /// The offset in `input` up to which a lost frontend may have started the commands.
    pub doubtful: usize,
    /// The offset in `input` up to which a lost frontend may have run commands without storing
    /// receipts. It never exceeds `doubtful`.
    pub(crate) waived: usize,
    /// Identifies this connection's commands in receipts. Its `confirmed` position is that of the
    /// first byte of `input`.
    pub origin: Origin,
    /// Since when the first unanswered command has waited, apart from the time that `session` records for it. It is
    /// `None` for a new client.
    pub(crate) front_since: Option<Instant>,
}

/// A report from the active frontend to a standby, which updates the standby's [`Handover`] for one
/// client. It holds the changes since the previous report, and is consistent with the output sent
/// up to it.
#[derive(Default)]
pub struct ResumePoint {
    /// The number of further input bytes whose commands are answered, and which the standby need
    /// not keep.
    pub done: usize,
    /// The number of input bytes after the `done` ones whose commands were answered with QUEUED,
    /// and must be kept until EXEC.
    pub queued: usize,
    pub session: Option<Bytes>,
    /// Whether `subscriptions` is the client's complete set. Otherwise it has only the names that
    /// may have changed.
    pub replaces_subscriptions: bool,
    pub subscriptions: Subscriptions,
}

/// The state that a gateway needs, besides the unanswered input, to continue a client's connection that
/// another gateway has begun.
pub struct Arrival {
    pub session: Option<Bytes>,
    pub subscriptions: Subscriptions,
    /// One exposure for each command at the start of the input that another frontend has seen. The
    /// commands after those run normally.
    pub exposures: Vec<Exposure>,
    pub receipts: Arc<ReceiptLog>,
    /// The input offsets at which commands end, for those commands whose outcome can be looked up in the
    /// receipts. They belong to the last entries of `exposures`, in the same order.
    pub ends: Vec<usize>,
}

/// The stream on which the active frontend answers a client whose connection a standby relays.
pub trait Relayed {
    /// Sends what has been written since the last call, and the resume point, in one frame.
    fn send(&mut self, resume_point: Option<ResumePoint>);
}

impl Handover {
    /// Applies a resume point: drops the answered input, and updates the session and the
    /// subscriptions. The caller must have checked that the resume point lies within the input.
    pub fn advance(&mut self, resume_point: ResumePoint) {
        if resume_point.done > 0 || resume_point.session.is_some() {
            self.front_since = Some(Instant::now());
        }
        self.input.advance(resume_point.done);
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        // A gateway that is still reading the queue reports only a part of it.
        self.queued = self.queued.saturating_sub(resume_point.done).max(resume_point.queued);
        self.doubtful = self.doubtful.saturating_sub(resume_point.done);
        self.waived = self.waived.saturating_sub(resume_point.done);
        self.origin.confirmed += resume_point.done as u64;
        // The bytes are copied, because the originals share the buffer of a whole batch.
        if let Some(session) = resume_point.session {
            self.session = Some(Bytes::copy_from_slice(&session));
        }
        if resume_point.replaces_subscriptions {
            self.subscriptions.clear();
        }
        for (name, kinds) in resume_point.subscriptions {
            match kinds {
                0 => self.subscriptions.remove(&name),
                _ => self.subscriptions.insert(Bytes::copy_from_slice(&name), kinds),
            };
        }
    }

    /// Records the loss of a frontend that had been sent the first `sent` bytes of the input, of
    /// which it may have run the first `waived` without receipts.
    pub fn lose(&mut self, sent: usize, waived: usize) {
        (self.doubtful, self.waived) = (self.doubtful.max(sent), self.waived.max(waived));
        self.origin.generation += u64::from(self.doubtful > 0);
    }

    /// Whether a command in the first `sent` bytes of the input may run in one of these databases.
    ///
    /// The commands of a cache leave no receipts, so such input counts as waived when their frontend is lost. A write that
    /// ran again could bring back a value that another client has replaced since.
    pub fn may_use(&self, sent: usize, databases: &[Database]) -> bool {
        if databases.is_empty() {
            return false;
        }
        let saved = self.session.as_deref().and_then(SavedSession::from_bytes);
        let selections = exposure::commands(&self.input[..sent]).filter_map(|(words, _)| {
            let entry = TABLE.resolve(&words).ok()?;
            match words.get(1) {
                Some(number) if entry.is(Property::SelectsDatabase) => parse_i64(number),
                // That is RESET, which also selects database 0.
                _ => entry.is(Property::EndsAllSubscriptions).then_some(0),
            }
        });
        let mut selected = selections.chain([saved.map_or(0, |saved| saved.database.into())]);
        selected.any(|number| databases.iter().any(|database| i64::from(database.get()) == number))
    }

    /// Returns the start of the input that another frontend has seen: the queued commands, and
    /// those that may have been started.
    fn seen(&self) -> &[u8] {
        &self.input[..self.doubtful.max(self.queued)]
    }

    /// Copies the commands that a lost frontend may have run from the `earlier` hand-over into this one. That
    /// is needed if a connection moves on before it has answered them all.
    ///
    /// The unanswered ones are the last `scanned + unscanned` such commands of `earlier`. The first `scanned`
    /// of these are appended to the input here. The other `unscanned` are still in the connection's buffer,
    /// which the caller appends. All keep their positions in the connection's input, so that the next gateway
    /// finds their receipts.
    pub(crate) fn carry_over_doubtful(&mut self, earlier: &Self, scanned: usize, unscanned: usize) {
        let ends: Vec<_> = exposure::commands(earlier.seen()).map(|(_, end)| end).collect();
        let start_of_last = |count| ends.iter().rev().nth(count).copied().unwrap_or(0);
        let (start, base) = (start_of_last(unscanned + scanned), self.input.len());
        self.input.extend_from_slice(&earlier.input[start..start_of_last(unscanned)]);
        [self.queued, self.doubtful, self.waived] =
            [earlier.queued, earlier.doubtful, earlier.waived].map(|end| base + end.saturating_sub(start));
        match (earlier.origin.confirmed + start as u64).checked_sub(base as u64) {
            Some(confirmed) => self.origin = Origin { confirmed, ..earlier.origin },
            None => self.waived = self.doubtful,
        }
    }

    /// Whether the client had logged in when its session was saved.
    pub fn is_logged_in(&self) -> bool {
        self.session.as_deref().and_then(SavedSession::from_bytes).is_some_and(|saved| saved.is_logged_in())
    }

    pub fn has_unanswered_input(&self) -> bool {
        self.unanswered_bytes() > 0
    }

    pub fn unanswered_bytes(&self) -> usize {
        self.input.len().saturating_sub(self.queued)
    }

    /// Returns since when the client has awaited a write, or `None` if it awaits none, or is blocked anyway.
    pub fn awaits_write_since(&self) -> Option<Instant> {
        let commands = exposure::commands(&self.input[self.queued.min(self.input.len())..]);
        let mut entries = commands.filter_map(|(words, _)| TABLE.resolve(&words).ok());
        let first = entries
            .find(|entry| entry.may_write() || entry.is(Property::RunsQueue) || entry.has(Flag::Blocking))?;
        self.front_since.filter(|_| !first.has(Flag::Blocking))
    }

    /// Records that further input may be added. Call it before each read.
    pub fn expect_input(&mut self) {
        if !self.has_unanswered_input() {
            (self.origin.waiting_since, self.front_since) = (UnixMillis::now(), Some(Instant::now()));
        }
    }

    /// Returns the session with the time added that its blocked command has waited, so that the command keeps its
    /// deadline. Returns `None` if no command is blocked.
    fn session_with_wait(&self) -> Option<Bytes> {
        let mut saved = SavedSession::from_bytes(self.session.as_deref()?)?;
        let may_block = || {
            let first = exposure::commands(self.seen()).next();
            first.is_some_and(|(words, _)| TABLE.resolve(&words).is_ok_and(|entry| entry.has(Flag::Blocking)))
        };
        if saved.interrupted.is_none() && (saved.is_multi_broken.is_some() || !may_block()) {
            return None;
        }
        saved.interrupted.get_or_insert_default().add_wait(self.front_since?.elapsed());
        Some(saved.to_bytes())
    }

    pub fn arrival(&self) -> Arrival {
        let (exposures, ends) =
            exposure::judge(&TABLE, self.seen(), self.queued, self.waived.max(self.queued));
        Arrival {
            session: self.session_with_wait().or_else(|| self.session.clone()),
            subscriptions: self.subscriptions.clone(),
            exposures,
            receipts: ReceiptLog::new(self.origin),
            ends,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tercet_session::blocked::Interrupted;

    use super::*;

    /// Returns a hand-over whose `input` has been at a lost frontend for ten seconds.
    fn lost(input: &str) -> Handover {
        let session = Some(SavedSession::default().to_bytes());
        let front_since = Instant::now().checked_sub(Duration::from_secs(10));
        let mut handover = Handover { session, input: input.into(), front_since, ..Handover::default() };
        handover.lose(input.len(), 0);
        handover
    }

    fn interrupted(handover: &Handover) -> Option<Interrupted> {
        SavedSession::from_bytes(&handover.arrival().session.unwrap()).unwrap().interrupted
    }

    #[test]
    fn only_a_blocking_command_at_the_front_brings_its_waiting_time_along() {
        for input in ["BLPOP q 20\r\n", "XREAD BLOCK 20000 STREAMS s 0\r\nPING\r\n"] {
            assert!(interrupted(&lost(input)).unwrap().waited() >= Duration::from_secs(10), "{input}");
        }
        for input in ["", "BLPOP q 2", "INCR n\r\nBLPOP q 20\r\n"] {
            assert!(interrupted(&lost(input)).is_none(), "{input}");
        }
    }

    #[test]
    fn reads_alone_need_no_look_at_the_receipts() {
        assert!(lost("GET k\r\nXREAD BLOCK 0 STREAMS s $\r\n").arrival().ends.is_empty());
        assert_eq!(lost("GET k\r\nINCR n\r\n").arrival().ends, [7, 15]);
    }
}
