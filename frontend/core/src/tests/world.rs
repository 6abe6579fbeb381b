//! Frontends (real cores), model replicas, and a network between them that the test controls.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tercet_common::pages::{MemorySource, Pager};
use tercet_common::{
    Content, Database, Epoch, Incarnation, Key, PartitionId, ReplicaReply, ReplicaRequest, Row, UnixMillis,
    WorkerId,
};

use super::super::{CallId, Core, FilterBudget, Group, Outgoing, Packing, Tuning, WorkerIx};
use super::replica::Replica;
use crate::op::{Change, Found, Op, OpError, ReadLevel, ReadOp, Update, WriteOp, Written};

pub(crate) const TUNING: Tuning = Tuning {
    hedge_after: Duration::from_millis(50),
    replica_timeout: Duration::from_millis(500),
    request_timeout: Duration::from_secs(5),
    slow_timeout: Duration::from_secs(5),
    quorum_grace: Duration::from_millis(500),
    value_bytes_max: 1024 * 1024,
    collection_len_max: 10_000,
    collection_bytes_max: 1024 * 1024,
    inline_bytes_max: 1024 * 1024,
    cache_bytes: 0,
    opened_bytes: 1024 * 1024,
};

/// The incarnation of frontend 0. The others count up from it.
pub(super) const FIRST_INCARNATION: u64 = 100;
/// The time of day at which a world begins.
pub(super) const START: UnixMillis = UnixMillis(1_000_000);

thread_local! {
    /// The store for the pages of large values in this test. Pages do not travel over the simulated network.
    pub(super) static PAGES: Arc<MemorySource> = Arc::default();
}

pub(crate) fn pager(incarnation: u64) -> Arc<Pager> {
    Pager::new(Incarnation(incarnation), 0, PAGES.with(Arc::clone))
}

fn pack(core: &mut Core, Packing { key, open, waiter }: Packing) {
    let write = open.write_pages(&core.opened.pager, &key, |name, page| {
        PAGES.with(|pages| pages.0.lock().insert(name, page));
        true
    });
    core.packed(
        waiter,
        Some(Content::Open { open: Arc::new(write.finish().unwrap()), expires_at: None, is_blessed: false }),
    );
}

/// A request or reply on its way.
#[derive(Clone, Debug)]
pub(super) enum Packet {
    Request { frontend: usize, worker: WorkerIx, call: CallId, request: ReplicaRequest },
    Reply { frontend: usize, call: CallId, reply: ReplicaReply },
}

pub(super) struct World {
    pub(super) cores: Vec<Core>,
    pub(super) replicas: Vec<Replica>,
    pub(super) wire: Vec<Packet>,
    pub(super) now: Duration,
    pub(super) wall: UnixMillis,
    /// Whether the cores keep clients' expired keys, as those of a follower do.
    pub(super) is_expiry_suspended: bool,
    /// The workers that were sent a deferred put since the last check.
    pub(super) deferred_to: Vec<WorkerIx>,
}

impl World {
    /// Creates a world with this many frontends, in which replicas 0, 1 and 2 hold every partition. The owner caches
    /// are off, so every read asks the replicas.
    pub(super) fn new(frontends: usize) -> Self {
        Self::with_workers(frontends, 3, 0)
    }

    /// Creates a world with three replicas and this many frontends, each with an owner cache of 1 MiB.
    pub(super) fn caching(frontends: usize) -> Self {
        Self::with_workers(frontends, 3, 1024 * 1024)
    }

    /// Creates a world with these numbers of frontends and workers, and owner caches of `cache_bytes`. Workers 0, 1
    /// and 2 hold every partition, and further ones nothing yet.
    pub(super) fn with_workers(frontends: usize, workers: WorkerIx, cache_bytes: usize) -> Self {
        let tuning = Tuning { cache_bytes, ..TUNING };
        let names: Vec<WorkerId> = (1..=workers).map(|n| WorkerId::new(&format!("w{n}")).unwrap()).collect();
        let core = |n: usize| {
            let partitions = PartitionId::all().map(|id| (id, Group::stable(Epoch(1), 0..3)));
            let mut core = Core::new(
                Incarnation(FIRST_INCARNATION + n as u64),
                tuning.clone(),
                pager(FIRST_INCARNATION + n as u64),
                names.clone(),
                partitions,
            );
            (0..workers).for_each(|worker| core.peer(worker, true));
            core
        };
        Self {
            cores: (0..frontends).map(core).collect(),
            replicas: (0..workers).map(Replica::new).collect(),
            wire: Vec::new(),
            now: Duration::ZERO,
            wall: START,
            is_expiry_suspended: false,
            deferred_to: Vec::new(),
        }
    }

    /// Turns on Bloom filters in all cores of the world.
    pub(super) fn filtering(mut self) -> Self {
        self.cores.iter_mut().for_each(|core| core.keep_filters(FilterBudget::new(1024 * 1024)));
        self
    }

    /// Runs `event` on one frontend's core at the world's time, and puts the requests that it sends on the wire.
    pub(super) fn with(&mut self, frontend: usize, event: impl FnOnce(&mut Core)) {
        let core = &mut self.cores[frontend];
        core.at(self.now, self.wall);
        if self.is_expiry_suspended {
            core.expire_by(UnixMillis(0));
        }
        event(core);
        while let Some(packing) = core.out.packings.pop() {
            pack(core, packing);
        }
        if std::mem::take(&mut core.out.read_index_due) {
            core.prove();
        }
        for Outgoing { worker, call, request, priority } in core.out.sends.drain(..) {
            self.deferred_to.extend(priority.is_deferred.then_some(worker));
            self.wire.push(Packet::Request { frontend, worker, call, request });
        }
        let completions = std::mem::take(&mut core.out.completions);
        completions.into_iter().for_each(|completion| completion.deliver());
    }

    pub(super) fn deliver(&mut self, packet: Packet) {
        match packet {
            Packet::Request { frontend, worker, call, request } => {
                let reply = self.replicas[usize::from(worker)].handle(request);
                self.wire.push(Packet::Reply { frontend, call, reply });
            }
            Packet::Reply { frontend, call, reply } => self.with(frontend, |core| core.reply(call, reply)),
        }
    }

    /// Delivers packets in order until the wire is empty, and drops those for which `lost` returns true.
    pub(super) fn run(&mut self, mut lost: impl FnMut(&Packet) -> bool) {
        while !self.wire.is_empty() {
            let packet = self.wire.remove(0);
            if !lost(&packet) {
                self.deliver(packet);
            }
        }
    }

    /// Delivers packets in order until `stop` returns true for the next one, which stays on the wire.
    pub(super) fn run_until(&mut self, mut stop: impl FnMut(&Packet) -> bool) {
        while self.wire.first().is_some_and(|packet| !stop(packet)) {
            let packet = self.wire.remove(0);
            self.deliver(packet);
        }
    }

    pub(super) fn run_all(&mut self) {
        self.run(|_| false);
    }

    /// Lets time pass, firing timers on the way and delivering what they send.
    pub(super) fn pass(&mut self, time: Duration, mut lost: impl FnMut(&Packet) -> bool) {
        let end = self.now + time;
        while self.now < end {
            self.now = (self.now + Duration::from_millis(10)).min(end);
            for frontend in 0..self.cores.len() {
                self.with(frontend, Core::tick);
            }
            self.run(&mut lost);
        }
    }

    pub(super) fn set(&mut self, frontend: usize, key: &str, value: &str) -> Answer<Written> {
        let content = Content::string(value.to_owned(), None);
        self.write(frontend, key, true, move |_, _| Change::Write(content.clone()))
    }

    pub(super) fn write(
        &mut self,
        frontend: usize,
        key: &str,
        blind: bool,
        f: impl FnMut(Option<&Row>, UnixMillis) -> Change + Send + 'static,
    ) -> Answer<Written> {
        self.write_key(frontend, self::key(key), blind, f)
    }

    pub(super) fn write_key(
        &mut self,
        frontend: usize,
        key: Key,
        blind: bool,
        f: impl FnMut(Option<&Row>, UnixMillis) -> Change + Send + 'static,
    ) -> Answer<Written> {
        let answer = Answer::default();
        let update = Box::new(Recorded { f, answer: answer.clone() });
        let op = WriteOp { key, blind, update };
        self.with(frontend, |core| core.submit(Op::Write(op)));
        answer
    }

    /// Submits an increment of a key. Returns its pending answer, and a cell that receives the new number.
    pub(super) fn incr(&mut self, frontend: usize, key: &str) -> (Answer<Written>, Arc<Mutex<i64>>) {
        let made = Arc::new(Mutex::new(0));
        let result = made.clone();
        let answer = self.write(frontend, key, false, move |current, _| {
            let next = current.map_or(0, number) + 1;
            *result.lock().unwrap() = next;
            Change::Write(Content::string(next.to_string(), None))
        });
        (answer, made)
    }

    pub(super) fn get(&mut self, frontend: usize, key: &str) -> Answer<Option<Found>> {
        self.read(frontend, key, ReadLevel::Quorum)
    }

    pub(super) fn read(&mut self, frontend: usize, key: &str, level: ReadLevel) -> Answer<Option<Found>> {
        self.read_key(frontend, self::key(key), level)
    }

    pub(super) fn read_key(&mut self, frontend: usize, key: Key, level: ReadLevel) -> Answer<Option<Found>> {
        let answer = Answer::default();
        let given = answer.clone();
        let done = Box::new(move |result| given.give(result));
        let op = ReadOp { key, level, whole: true, done };
        self.with(frontend, |core| core.submit(Op::Read(op)));
        answer
    }
}

/// Returns a predicate that matches the requests to this worker.
pub(super) fn to(worker: WorkerIx) -> impl Fn(&Packet) -> bool {
    move |packet| matches!(packet, Packet::Request { worker: w, .. } if *w == worker)
}

pub(crate) fn key(name: &str) -> Key {
    Key::new(Database::ZERO, name.to_owned()).unwrap()
}

pub(super) fn text(row: &Row) -> String {
    match &row.content {
        Content::Tombstone => "(deleted)".to_owned(),
        content => String::from_utf8(content.inline_data().to_vec()).unwrap(),
    }
}

pub(super) fn number(row: &Row) -> i64 {
    text(row).parse().unwrap()
}

/// An operation's result; empty while it is under way. Giving it twice is a failure of the
/// core.
pub(super) struct Answer<T>(Arc<Mutex<Option<Result<T, OpError>>>>);

impl<T> Default for Answer<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> Clone for Answer<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Answer<T> {
    pub(super) fn give(&self, result: Result<T, OpError>) {
        let before = self.0.lock().unwrap().replace(result);
        assert!(before.is_none(), "an operation was answered twice");
    }

    pub(super) fn take(&self) -> Option<Result<T, OpError>> {
        self.0.lock().unwrap().take()
    }

    pub(super) fn is_given(&self) -> bool {
        self.0.lock().unwrap().is_some()
    }
}

pub(super) struct Recorded<F> {
    pub(super) f: F,
    pub(super) answer: Answer<Written>,
}

impl<F: FnMut(Option<&Row>, UnixMillis) -> Change + Send> Update for Recorded<F> {
    fn apply(&mut self, current: Option<&Row>, now: UnixMillis) -> Change {
        (self.f)(current, now)
    }

    fn finish(self: Box<Self>, outcome: Result<Written, OpError>) {
        self.answer.give(outcome);
    }
}
