//! Simulates a frontend of release 0.1 that makes an *exit*: it takes a key out of the transaction log by writing exit
//! markers, and then writes to the key directly. It crashes at a random point, and its successors have to recover the
//! log from any part of that sequence.

use prost::Message;
use tercet_common::{Ballot, Content, Row, UnixMillis};
use tercet_core::op::{Change, OpError, Update, WriteOp, Written};
use tercet_core::transactions::record::{self, Record};
use tercet_core::transactions::{
    self,
    names::{self, Names},
};
use tercet_proto::v1::{ExitMarker, LogPosition};

use crate::history::Purpose;
use crate::model::Command;
use crate::tenure::{Mail, Mailbox};
use crate::world::{Event, World};

/// The progress of a frontend that is taking a key out of the log with exit markers, as release 0.1 did.
struct Exit {
    frontend: usize,
    mailbox: Mailbox,
    key: usize,
    tenure: u64,
    version: Content,
    /// The number of the exit's puts that have succeeded, which selects the next one.
    puts: usize,
}

struct ExitPut(Exit, Content);

impl Update for ExitPut {
    fn apply(&mut self, _: Option<&Row>, _: UnixMillis) -> Change {
        Change::Write(self.1.clone())
    }

    fn finish(self: Box<Self>, outcome: Result<Written, OpError>) {
        let Ok(Written { ballot, .. }) = outcome else { return };
        let exit = Exit { puts: self.0.puts + 1, ..self.0 };
        exit.mailbox.clone().post(Mail::later(move |world| world.continue_exit(exit, ballot)));
    }
}

impl World {
    /// Makes the active frontend begin to take a key out of the log with exit markers, and schedules its crash. Does
    /// nothing unless the key's changes are durable and no put is under way.
    pub(crate) fn begin_exit(&mut self) {
        let Some(nth) = self.active().filter(|nth| self.frontends[*nth].serves()) else { return };
        let Some(tenure) = self.stored_tenure(nth) else { return };
        // The last key is not in the log's partition.
        let (key, frontend) = (self.keys.len() - 1, &mut self.frontends[nth]);
        let (Some(held), Some(core)) = (&mut frontend.tenure, &mut frontend.core) else { return };
        let (tell, mut told) = tokio::sync::oneshot::channel();
        let peeked = Box::new(move |version| drop(tell.send(version)));
        held.transactions.handle(core, transactions::Event::Peek(self.keys[key].key.clone(), peeked));
        let (Ok(Ok(Some(row))), 0) = (told.try_recv(), core.in_flight().0) else {
            return self.with_core(nth, |_| ());
        };
        held.has_left_log = true;
        let (mailbox, version) = (held.mailbox.clone(), row.content.clone());
        let crash = Event::Crash { frontend: nth, life: frontend.life };
        self.agenda.plan(self.now + self.random.below(40 * self.plan.round_trip()), crash);
        self.continue_exit(Exit { frontend: nth, mailbox, key, tenure, version, puts: 0 }, Ballot::ZERO);
    }

    /// Returns the tenure number in the newest log head that frontend `nth` has written to any disk.
    fn stored_tenure(&self, nth: usize) -> Option<u64> {
        let hash = Names::UNSHARDED.head().hash();
        let heads =
            self.workers.iter().filter_map(|worker| worker.disk.peek(Names::UNSHARDED.partition(), hash).row);
        let own = heads.filter(|row| row.ballot.term.incarnation == self.frontends[nth].incarnation);
        match record::decode(own.max_by_key(|row| row.ballot)?.content.inline_data()).ok()?.records.last()? {
            Record::Head(head) => Some(head.tenure),
            _ => None,
        }
    }

    /// Starts the next put of an exit from the log. `ballot` is that of the previous put. Any of the puts may become an
    /// in-doubt write.
    fn continue_exit(&mut self, exit: Exit, ballot: Ballot) {
        if exit.puts > 0 && self.random.percent(if exit.puts < 4 { 20 } else { 80 }) {
            self.leave_in_doubt_write();
        }
        let (nth, key) = (exit.frontend, self.keys[exit.key].key.clone());
        let [earlier, all] = [0, u64::MAX].map(|batch| Some(LogPosition { tenure: exit.tenure, batch }));
        let marker = |applied, applying: Option<_>| {
            let marker = ExitMarker { applied, applying, ballot: applying.map(|_| ballot.into()) };
            (names::exit_marker(&key), Content::string(marker.encode_to_vec(), None))
        };
        let (key, content) = match exit.puts {
            // The first marker says nothing new. It only yields a ballot for the next marker to announce.
            0 => marker(earlier, None),
            1 => marker(earlier, all),
            2 => (key, exit.version.clone()),
            3 => marker(all, None),
            _ => {
                let command = *self.random.pick(&[
                    Command::Incr,
                    Command::Del,
                    Command::Set { value: 500, expires_at: None },
                ]);
                let operation = self.begin_operation(nth, Purpose::Pipelined, exit.key, command);
                let write = self.answers.write(operation, key, command);
                return self.with_core(nth, |core| core.submit_past_pin(write));
            }
        };
        let update = Box::new(ExitPut(exit, content));
        self.with_core(nth, |core| core.submit_past_pin(WriteOp { key, blind: true, update }));
    }
}
