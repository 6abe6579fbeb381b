//! Writes of one key, which the hub hears of before the writer does.

use tercet_common::{Key, Row, UnixMillis};
use tercet_hub::Announcement;
use tercet_hub::changes::{self, Recorded, is_followed};

use super::api::{Change, Coordinator, Op, OpError, Update, WriteOp, Written};
use super::databases::locks::Shares;
use super::memory_budget::Reservation;
use super::responder::{Answer, Responder};
use crate::snapshot::Ticket;

/// How much a write needs to see of the version that it replaces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueDetail {
    /// Nothing, which saves a read. The outline is shown anyway if a keyspace event depends on it.
    Blind,
    /// A large value may come without its bytes.
    Outline,
    Whole,
}

impl Coordinator {
    /// Like [`Self::write`], but `decide` chooses the notices. Those of its last run are sent when
    /// the write is acknowledged, whether or not anybody waits for the answer. Ballots may be
    /// provisional.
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
        let ticket = self.snapshots().ticket();
        let value_detail = if value_detail == ValueDetail::Blind && self.hub().needs_old_version_of(&key) {
            ValueDetail::Outline
        } else {
            value_detail
        };
        let (responder, answer) = Answer::channel(self.engine.progress.begin(&[key.database()]));
        let saving = ticket.needs(&key).then(|| ticket.clone());
        let mut update = Box::new(Announced {
            decide,
            value_detail,
            needs_ballots,
            unchanged: Some(key.clone()),
            announcement: Announcement::new(self.hub().clone()),
            out: Err(OpError::Uncertain),
            recorded: Recorded::default(),
            is_read_only: false,
            responder,
            _held: (self.reservation(), ticket),
            shares: Shares::new(),
        });
        tercet_proto::trace::uses(&key);
        self.engine.share(&[key.database()], move |engine, shares| {
            match shares {
                Ok(shares) => update.shares = shares,
                Err(error) => return update.finish(Err(error)),
            }
            update.is_read_only = engine.numbering.is_read_only() && is_followed(&key);
            let mut op = WriteOp { key, blind: value_detail == ValueDetail::Blind, update };
            if let Some(ticket) = saving {
                op = ticket.saving(op);
            }
            engine.submit(Op::Write(op));
        });
        answer
    }
}

struct Announced<F, T> {
    decide: F,
    value_detail: ValueDetail,
    needs_ballots: bool,
    /// The key, until a run of `decide` changes it.
    unchanged: Option<Key>,
    announcement: Announcement,
    is_read_only: bool,
    /// These two are of the last run.
    out: Result<T, OpError>,
    recorded: Recorded,
    responder: Responder<(Written, T)>,
    _held: (Option<Reservation>, Ticket),
    shares: Shares,
}

impl<F, T> Update for Announced<F, T>
where
    F: FnMut(Option<&Row>, UnixMillis, &mut Announcement) -> (Change, T) + Send,
    T: Send,
{
    fn apply(&mut self, current: Option<&Row>, now: UnixMillis) -> Change {
        self.announcement.begin_run();
        self.recorded = Recorded::default();
        let (change, out) = (self.decide)(current, now, &mut self.announcement);
        if let Change::Write(content) = &change {
            if self.is_read_only {
                self.out = Err(OpError::ReadOnly);
                return Change::Keep;
            }
            self.responder.may_take_effect();
            self.announcement.changed.extend(self.unchanged.take());
            self.announcement.resizes_last(current, content);
            self.announcement.tell_watchers();
            let change = |key| changes::Change { key, before: current, after: content, edits: None };
            let (changes, is_read) =
                (self.announcement.changed.iter().map(change), self.value_detail != ValueDetail::Blind);
            self.recorded = self.announcement.hub().changes().record(&[], changes, is_read, now);
        }
        self.out = Ok(out);
        change
    }

    fn looks_at_bytes(&self) -> bool {
        self.value_detail != ValueDetail::Outline
    }

    fn needs_ballots(&self) -> bool {
        self.needs_ballots
    }

    fn finish(self: Box<Self>, outcome: Result<Written, OpError>) {
        let Self { announcement, out, responder, recorded, .. } = *self;
        recorded.end(&outcome);
        let answer = outcome.and_then(|written| Ok((written, out?)));
        announcement.end(answer.is_ok());
        responder.respond(answer);
    }
}
