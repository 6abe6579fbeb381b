//! Works out the resume points of a connection that a standby relays.
//!
//! A resume point tells the standby how much input has been answered and what the session was then,
//! so that another frontend can continue from there. The connection reports each read, scan, start,
//! reply and write to its [`Progress`]. All offsets count bytes since the connection arrived at this
//! gateway.

use std::collections::VecDeque;
use std::time::Instant;

use bytes::Bytes;
use tercet_commands::Property;
use tercet_session::blocked::{Blocked, Interrupted};
use tercet_session::command::table::Entry;
use tercet_session::gateway::Gateway;
use tercet_session::{ReplyMode, Session};

use super::ResumePoint;
use super::saved::{self, SavedSession};

/// A MULTI or EXEC whose effect on the session is known in advance, so that the next command need
/// not wait for the session to be saved.
#[derive(Clone, Copy)]
enum Bracket {
    Multi,
    Exec,
}

/// A command that has been scanned, and is not answered yet.
struct Unanswered {
    /// The offset in the input at which this command ends.
    end: usize,
    bracket: Option<Bracket>,
    /// The session's CLIENT REPLY mode after this command, or `None` until the command has started.
    reply_mode: Option<ReplyMode>,
}

/// Returns whether a command leaves the session's state unchanged, so that the session need not be
/// saved after it.
fn is_plain(entry: &Entry) -> bool {
    entry.is_data() || entry.is_transactional() || entry.is(Property::LeavesSessionUnchanged)
}

/// Tracks how much of a relayed connection's input is answered, and the session at that point, to
/// produce the resume points for its standby.
#[derive(Default)]
pub(crate) struct Progress {
    read: usize,
    /// The offset in the input at which the last scanned command ends.
    pub(crate) scanned: usize,
    unanswered: VecDeque<Unanswered>,
    answered: usize,
    /// The offset in the input at which the commands that wait for EXEC begin, or `None` outside
    /// MULTI.
    queue_start: Option<usize>,
    /// Whether the last started command may have changed the session, so that the saved copy is out
    /// of date.
    is_dirty: bool,
    touched_names: Vec<Bytes>,
    touched_all_names: bool,
    /// The saved session as of the last answered command. It is out of date if that command has set
    /// `is_dirty`.
    session: SavedSession,
    /// The session as it was last put into a resume point, kept so that an unchanged session is not
    /// sent again.
    marked_session: Option<SavedSession>,
    /// The number of input bytes that all resume points so far report as done, including `next`.
    done: usize,
    next: ResumePoint,
    /// The offset in the output up to which the `next` resume point accounts for the replies. The
    /// point is sent when exactly that much has been written.
    next_at: usize,
    written: usize,
}

impl Progress {
    pub(crate) fn new(session: &Session) -> Self {
        Self { is_dirty: true, queue_start: session.multi.as_ref().map(|_| 0), ..Self::default() }
    }

    pub(crate) fn read(&mut self, bytes: usize) {
        self.read += bytes;
    }

    /// Returns the number of bytes of input that have been read past the last command that was
    /// reported to [`Self::scanned`].
    pub(crate) fn unscanned(&self) -> usize {
        self.read - self.scanned
    }

    /// Records that a command has been scanned, and that `rest` bytes of the input read so far
    /// follow it.
    pub(crate) fn scanned(&mut self, rest: usize) {
        self.scanned = self.read - rest;
        self.unanswered.push_back(Unanswered { end: self.scanned, bracket: None, reply_mode: None });
    }

    /// Records that all input has been scanned. Empty lines at its end count as part of the
    /// previous command.
    pub(crate) fn scanned_all(&mut self) {
        *self.unanswered.back_mut().map_or(&mut self.answered, |last| &mut last.end) = self.read;
    }

    /// Records that the oldest unanswered command has been answered, and applies its known effects
    /// to the saved session.
    pub(crate) fn answered(&mut self) {
        let Some(Unanswered { end, bracket, reply_mode }) = self.unanswered.pop_front() else { return };
        self.answered = end;
        if let Some(mode) = reply_mode {
            self.session.set_reply_mode(mode);
        }
        let SavedSession { is_multi_broken, is_watching, .. } = &mut self.session;
        match bracket {
            Some(Bracket::Multi) => (self.queue_start, *is_multi_broken) = (Some(end), Some(false)),
            Some(Bracket::Exec) => (self.queue_start, *is_multi_broken, *is_watching) = (None, None, false),
            None => {}
        }
    }

    /// Records how the last scanned command may change the session and its subscriptions. Must be
    /// called before the command runs.
    pub(crate) fn runs(&mut self, session: &Session, entry: &Entry, words: &[Bytes]) {
        let bracket = match &session.multi {
            None if entry.is(Property::OpensQueue) => Some(Bracket::Multi),
            Some(queue)
                if entry.is(Property::RunsQueue)
                    && queue.commands.iter().all(|queued| is_plain(queued.entry)) =>
            {
                Some(Bracket::Exec)
            }
            _ => None,
        };
        if let Some(last) = self.unanswered.back_mut() {
            last.bracket = bracket;
        }
        let is_plain = is_plain(entry) || bracket.is_some() || entry.is(Property::SetsReplyMode);
        self.is_dirty |= !is_plain || session.caching || session.interrupted.is_some();
        if !is_plain {
            self.touch_names(entry, words);
            for queued in session.queued_commands(entry) {
                self.touch_names(queued.entry, &queued.words);
            }
        }
    }

    /// Records the reply mode that the last scanned command leaves behind. Must be called when that
    /// command has been started, queued or refused.
    pub(crate) fn started(&mut self, session: &Session) {
        if let Some(last) = self.unanswered.back_mut() {
            last.reply_mode = Some(session.reply_mode);
        }
    }

    fn touch_names(&mut self, entry: &Entry, words: &[Bytes]) {
        if entry.changes_subscriptions() || entry.is(Property::EndsAllSubscriptions) {
            self.touched_all_names |= words.len() == 1;
            self.touched_names.extend_from_slice(&words[1..]);
        }
    }

    /// Marks the saved session as out of date after a change that [`Self::runs`] cannot foresee,
    /// such as a refusal that breaks a transaction.
    pub(crate) fn session_changed(&mut self) {
        self.is_dirty = true;
    }

    /// Marks the saved session as out of date if its provisional login has been confirmed, which
    /// can happen without a command from the client.
    pub(crate) fn follow_login(&mut self, session: &Session, gateway: &Gateway) {
        self.is_dirty |= self.session.is_provisional && !session.is_provisional(gateway);
    }

    /// Adds a blocked reader's positions in its streams to the saved session, as soon as they are known. After a crash,
    /// the successor would otherwise take `$` for a later id, and skip the entries in between.
    pub(crate) fn follow_wait(&mut self, blocked: &Blocked) {
        if blocked.has_positions()
            && !self.session.interrupted.as_ref().is_some_and(Interrupted::has_positions)
        {
            self.session.interrupted = Some(blocked.interrupt(Instant::now()));
        }
    }

    /// Returns whether the saved session may be out of date. If so, no command may start before
    /// [`Self::save`].
    pub(crate) fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    /// Records the session. All started commands must have their replies in the output.
    pub(crate) fn save(&mut self, session: &Session, gateway: &Gateway) {
        self.is_dirty = false;
        self.queue_start = session.multi.as_ref().map(|_| self.queue_start.unwrap_or(self.answered));
        self.session = SavedSession::of(session, gateway);
        if std::mem::take(&mut self.touched_all_names) {
            self.next.replaces_subscriptions = true;
            self.next.subscriptions = saved::subscriptions(session);
        }
        for name in std::mem::take(&mut self.touched_names) {
            let kinds = saved::kinds(session, &name);
            self.next.subscriptions.insert(name, kinds);
        }
    }

    /// Moves the next resume point to the end of the output, of which `unwritten` bytes are buffered.
    pub(crate) fn mark(&mut self, unwritten: usize) {
        if self.marked_session.as_ref() != Some(&self.session) {
            self.next.session = Some(self.marked_session.insert(self.session.clone()).to_bytes());
        }
        let done = self.queue_start.unwrap_or(self.answered);
        self.next.done += done - std::mem::replace(&mut self.done, done);
        self.next.queued = self.answered - done;
        self.next_at = self.written + unwritten;
    }

    /// Records that `bytes` more bytes of output were written. Returns the resume point to send
    /// with them, if the output has reached it and there is something to report.
    pub(crate) fn wrote(&mut self, bytes: usize) -> Option<ResumePoint> {
        self.written += bytes;
        let has_news = bytes > 0 || self.next.done > 0 || self.next.session.is_some();
        (has_news && self.written == self.next_at).then(|| std::mem::take(&mut self.next))
    }
}
