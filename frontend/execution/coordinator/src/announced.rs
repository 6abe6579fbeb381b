//! Writes of one key that take no lock. They are decided inside the engine, and call the commit hook from there.

use std::sync::Arc;

use tercet_changes::is_followed;
use tercet_common::{Key, Row, UnixMillis};
use tercet_hub::Announcement;

use super::api::{Change, Coordinator, Op, OpError, Update, WriteOp, Written};
use super::commit_hook::{CommitHook, Effect};
use super::databases::locks::Shares;
use super::databases::renumbered::Renumbered;
use super::responder::{Answer, Responder};
use super::waiters::Waiters;

/// How much a write needs to see of the version that it replaces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueDetail {
    /// The write does not see the old version, which saves a read. The outline is shown anyway if a keyspace event
    /// or a search index depends on it, or if the key may be blessed.
    Blind,
    /// The write sees the old version, but a large value may come without its bytes.
    Outline,
    Whole,
}

impl Coordinator {
    /// Writes one key as `decide` chooses, like [`Self::write`], but `decide` also chooses the notices (events and
    /// messages). It may run several times. The notices of its last run are sent when the write is acknowledged,
    /// whether or not anybody waits for the answer. Ballots may be provisional. A blessed key stays so.
    pub fn write_announced<T, F>(
        &self,
        key: Key,
        value_detail: ValueDetail,
        decide: F,
    ) -> Answer<(Written, T)>
    where
        T: Send + 'static,
        F: FnMut(Option<&Row>, UnixMillis, &mut Announcement) -> (Change, T) + Send + 'static,
    {
        self.submit_announced(key, value_detail, false, decide)
    }

    pub(super) fn submit_announced<T, F>(
        &self,
        key: Key,
        value_detail: ValueDetail,
        needs_ballots: bool,
        decide: F,
    ) -> Answer<(Written, T)>
    where
        T: Send + 'static,
        F: FnMut(Option<&Row>, UnixMillis, &mut Announcement) -> (Change, T) + Send + 'static,
    {
        let hook = CommitHook::new(self);
        let value_detail = if value_detail == ValueDetail::Blind && self.hub().needs_old_version_of(&key) {
            ValueDetail::Outline
        } else {
            value_detail
        };
        let (responder, answer) = Answer::channel(self.engine.waiting(&[key.database()]));
        let reads = match value_detail {
            _ if hook.saves_old_value(&key) => ValueDetail::Whole,
            // A cache finishes a write under its mutex, where the write could not begin again. Its reads cost little.
            ValueDetail::Blind if self.is_cache(key.database()) => ValueDetail::Outline,
            _ => value_detail,
        };
        let mut update = Box::new(Announced {
            key: key.clone(),
            decide,
            is_shown_version: value_detail != ValueDetail::Blind,
            reads,
            needs_ballots,
            is_read_only: false,
            must_read: false,
            engine: self.engine.clone(),
            hook,
            waiters: self.waiters().clone(),
            out: Err(OpError::Uncertain),
            responder,
            shares: Shares::new(),
        });
        tercet_proto::trace::uses(&key);
        self.engine.share(&[key.database()], move |engine, shares| {
            match shares {
                Ok(shares) => update.shares = shares,
                Err(error) => return update.finish(Err(error)),
            }
            update.is_read_only = engine.numbering.is_read_only() && is_followed(&key);
            engine.submit(Op::Write(WriteOp { key, blind: reads == ValueDetail::Blind, update }));
        });
        answer
    }
}

/// A write of one key on its way through the engine. It runs `decide`, and reports to the commit hook.
struct Announced<F, T> {
    key: Key,
    decide: F,
    /// Whether `decide` is shown the version that the write replaces.
    is_shown_version: bool,
    /// How much of the replaced version the engine reads, for `decide` or for a snapshot.
    reads: ValueDetail,
    needs_ballots: bool,
    is_read_only: bool,
    /// Whether the write has begun blind, and has to begin again with a read because its key has been blessed since.
    must_read: bool,
    engine: Arc<Renumbered>,
    hook: CommitHook,
    waiters: Waiters,
    /// The output of the last run of `decide`.
    out: Result<T, OpError>,
    responder: Responder<(Written, T)>,
    shares: Shares,
}

impl<F, T> Update for Announced<F, T>
where
    F: FnMut(Option<&Row>, UnixMillis, &mut Announcement) -> (Change, T) + Send + 'static,
    T: Send + 'static,
{
    fn apply(&mut self, current: Option<&Row>, now: UnixMillis) -> Change {
        self.hook.begin_attempt();
        self.must_read =
            self.reads == ValueDetail::Blind && self.hook.announcement.hub().blessings().has_noted(&self.key);
        if self.must_read {
            return Change::Keep;
        }
        let shown = current.filter(|_| self.is_shown_version);
        let (change, out) = (self.decide)(shown, now, &mut self.hook.announcement);
        let change = match change {
            Change::Write(content) if current.is_some_and(|row| row.content.is_blessed()) => {
                Change::Write(content.blessed(true))
            }
            change => change,
        };
        if let Change::Write(content) = &change {
            if self.is_read_only {
                self.out = Err(OpError::ReadOnly);
                return Change::Keep;
            }
            self.responder.may_take_effect();
            let effect = Effect {
                key: &self.key,
                before: current,
                after: Some(content),
                edits: None,
                alerts_watchers: true,
            };
            self.hook.executed(&[], std::iter::once(effect), self.reads != ValueDetail::Blind, now);
            // Only a transaction can serve blocked clients, so they have to look for themselves.
            self.waiters.ring(&self.key);
        }
        self.out = Ok(out);
        change
    }

    fn looks_at_bytes(&self) -> bool {
        self.reads != ValueDetail::Outline
    }

    fn needs_ballots(&self) -> bool {
        self.needs_ballots
    }

    fn finish(mut self: Box<Self>, outcome: Result<Written, OpError>) {
        if self.must_read && outcome.is_ok() {
            self.reads = ValueDetail::Outline;
            let (engine, key) = (self.engine.clone(), self.key.clone());
            return engine.submit(Op::Write(WriteOp { key, blind: false, update: self }));
        }
        let Self { hook, out, responder, .. } = *self;
        let answer = outcome.and_then(|written| Ok((written, out?)));
        hook.end(&answer.as_ref().map(|_| ()).map_err(|error| error.clone().into()));
        responder.respond(answer);
    }
}
