//! Carries out the commands of a scenario in a [`World`], and records what happens.

use std::collections::{HashMap, HashSet};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tercet_common::{Content, Epoch, Key, PartitionId, UnixMillis};

use super::notation;
use crate::op::{Change, CommitError, Need, Versions};
use crate::tests::replica::Snapshot;
use crate::tests::world::{Answer, Packet, TUNING, World, key, number, text};
use crate::transactions::names::Names;
use crate::transactions::{Event, KeyChange, Lock, LogLimits, Order, Transactions};
use crate::{CallId, Core, Group, Replicas, WorkerIx};

const FRONTENDS: usize = 2;
const WORKERS: WorkerIx = 4;

/// A waiting client: it returns the trace's line for its reply, once that has come.
type Client = Box<dyn Fn() -> Option<String>>;

#[derive(Default)]
struct Frontend {
    /// The frontend's transactions, which exist once it has become active.
    transactions: Option<Transactions>,
    events: Arc<Mutex<Vec<Event>>>,
    is_paused: bool,
    /// The workers to which this frontend's requests are lost.
    cut: HashSet<WorkerIx>,
    /// The worker from which each reply on the wire comes.
    asked: HashMap<CallId, WorkerIx>,
}

pub(super) struct Player {
    world: World,
    frontends: [Frontend; FRONTENDS],
    clients: Vec<Client>,
    epoch: Epoch,
    last_transaction: u64,
    trace: Vec<String>,
}

fn index(prefix: char, name: &str) -> u16 {
    let number = name.strip_prefix(prefix).and_then(|number| number.parse::<u16>().ok());
    number.unwrap_or_else(|| panic!("expected a name like {prefix}1, not {name}")) - 1
}

fn workers(list: &str) -> Replicas {
    list.split(',').map(|name| index('w', name)).collect()
}

impl Player {
    pub(super) fn new() -> Self {
        Self {
            world: World::with_workers(FRONTENDS, WORKERS, 0),
            frontends: Default::default(),
            clients: Vec::new(),
            epoch: Epoch(1),
            last_transaction: 0,
            trace: Vec::new(),
        }
    }

    /// Carries out a command, and returns its trace.
    pub(super) fn play(&mut self, command: &str) -> Vec<String> {
        match command.split_whitespace().collect::<Vec<_>>()[..] {
            ["start", "with", "caches"] => self.world = World::with_workers(FRONTENDS, WORKERS, 1024 * 1024),
            ["wait", millis, "ms"] => (0..millis.parse::<u32>().unwrap()).for_each(|_| self.tick()),
            ["show", name] => self.show(&key(name)),
            ["place", name, "on", replicas] => self.place(&key(name), workers(replicas), None),
            ["place", name, "on", old, "and", new] => {
                self.place(&key(name), workers(old), Some(workers(new)))
            }
            ["copy", name, "from", sources, "to", to] => {
                self.copy(&key(name), workers(sources), index('w', to))
            }
            [frontend, ref words @ ..] => self.play_at(index('f', frontend).into(), words),
            [] => panic!("a command is empty"),
        }
        self.settle();
        take(&mut self.trace)
    }

    fn play_at(&mut self, nth: usize, words: &[&str]) {
        match *words {
            ["SET", name, value] => self.set(nth, name, value, None),
            ["SET", name, value, "PX", millis] => {
                let end = UnixMillis(self.world.wall.0.saturating_add(millis.parse().unwrap()));
                self.set(nth, name, value, Some(end));
            }
            ["GET", name] => {
                let answer = self.world.get(nth, name);
                self.expect(nth, answer, |found| found.map_or("(nil)".to_owned(), |found| text(&found.row)));
            }
            ["transfers", amount, "from", from, "to", to] => {
                self.transfer(nth, amount.parse().unwrap(), [key(from), key(to)]);
            }
            ["flushes", "the", "partition", "of", name] => {
                let answer = Answer::default();
                self.expect(nth, answer.clone(), |()| "OK".to_owned());
                let done = Box::new(move |result| answer.give(result));
                self.world.with(nth, |core| core.flush(key(name).partition(), done));
            }
            ["becomes", "active"] => self.claim(nth),
            ["pauses"] => self.frontends[nth].is_paused = true,
            ["resumes"] => self.frontends[nth].is_paused = false,
            ["is", "cut", "off", "from", list] => self.frontends[nth].cut.extend(workers(list)),
            ["is", "reconnected"] => self.frontends[nth].cut.clear(),
            _ => panic!("unknown command: {words:?}"),
        }
    }

    fn expect<T: 'static>(&mut self, nth: usize, answer: Answer<T>, show: fn(T) -> String) {
        self.clients.push(Box::new(move || {
            let reply = answer.take()?.map_or_else(|error| format!("error: {error}"), show);
            Some(format!("f{} answers {reply}", nth + 1))
        }));
    }

    fn set(&mut self, nth: usize, name: &str, value: &str, end: Option<UnixMillis>) {
        let content = Content::string(value.to_owned(), end);
        let answer = self.world.write(nth, name, true, move |_, _| Change::Write(content.clone()));
        self.expect(nth, answer, |_| "OK".to_owned());
    }

    fn transfer(&mut self, nth: usize, amount: i64, accounts: [Key; 2]) {
        self.last_transaction += 1;
        let (id, keys, events) =
            (self.last_transaction, accounts.to_vec(), self.frontends[nth].events.clone());
        let answer = Answer::<[i64; 2]>::default();
        self.expect(nth, answer.clone(), |[from, to]| format!("{from} and {to}"));
        let granted = Box::new(move |versions: Result<Versions, CommitError>| {
            let rows = versions.unwrap().rows;
            let balance = |n: usize| rows[n].as_deref().map_or(0, number);
            let balances = [balance(0) - amount, balance(1) + amount];
            let change = |n: usize| {
                let content = Content::string(balances[n].to_string(), None);
                KeyChange::new(accounts[n].clone(), content, rows[n].as_deref())
            };
            let changes = vec![change(0), change(1)];
            let done = Box::new(move |outcome: Result<(), CommitError>| {
                answer.give(outcome.map(|()| balances).map_err(CommitError::refusal));
            });
            events.lock().push(Event::Commit { id, changes, order: Order::default(), done });
        });
        let lock = Lock { id, keys, optional: None, need: Need::Whole, granted };
        self.frontends[nth].events.lock().push(Event::Begin(lock));
    }

    /// Makes a frontend the active one in a new epoch. The replicas learn of that epoch from the frontend's
    /// first prepare.
    fn claim(&mut self, nth: usize) {
        self.epoch.0 += 1;
        let group = Group::stable(self.epoch, 0..3);
        self.world.with(nth, |core| PartitionId::all().for_each(|id| core.reconfigure(id, group.clone())));
        let (me, events) = (self.world.cores[nth].me, self.frontends[nth].events.clone());
        let inbox = Arc::new(move |event| events.lock().push(event));
        self.frontends[nth].transactions =
            Some(Transactions::new(me, Names::UNSHARDED, &TUNING, LogLimits::default(), inbox));
    }

    fn place(&mut self, key: &Key, replicas: Replicas, next: Option<Replicas>) {
        self.epoch.0 += 1;
        let group = Group { epoch: self.epoch, replicas, next };
        self.world.replicas.iter_mut().for_each(|replica| replica.configure(key.partition(), group.clone()));
        for nth in 0..FRONTENDS {
            self.world.with(nth, |core| core.reconfigure(key.partition(), group.clone()));
        }
    }

    fn copy(&mut self, key: &Key, sources: Replicas, joining: WorkerIx) {
        let mut joined = Snapshot::default();
        for source in sources {
            joined.join(self.world.replicas[usize::from(source)].snapshot(key.partition()));
        }
        let joining = &mut self.world.replicas[usize::from(joining)];
        joining.copy_flush(key.partition(), &joined);
        joining.copy_key(key, &joined);
    }

    fn show(&mut self, key: &Key) {
        for (number, replica) in (1..).zip(&self.world.replicas) {
            let row = replica.rows.get(key);
            self.trace.extend(row.map(|row| format!("w{number} holds {}", notation::version(row))));
        }
        if self.trace.is_empty() {
            self.trace.push("no worker holds a row".to_owned());
        }
    }

    /// Lets a millisecond pass. If anything happens, the trace gives the time first.
    fn tick(&mut self) {
        self.world.now += Duration::from_millis(1);
        self.world.wall.0 += 1;
        let start = self.trace.len();
        for nth in (0..FRONTENDS).filter(|nth| !self.frontends[*nth].is_paused) {
            self.world.with(nth, Core::tick);
        }
        self.settle();
        if self.trace.len() > start {
            self.trace.insert(start, format!("at {} ms:", self.world.now.as_millis()));
        }
    }

    /// Delivers packets in the order sent, until nothing more happens without time passing.
    fn settle(&mut self) {
        loop {
            (0..FRONTENDS).for_each(|nth| self.run_transactions(nth));
            self.clients.retain(|client| {
                let Some(reply) = client() else { return true };
                self.trace.push(reply);
                false
            });
            if self.world.wire.is_empty() {
                return;
            }
            let packet = self.world.wire.remove(0);
            self.deliver(packet);
        }
    }

    fn run_transactions(&mut self, nth: usize) {
        let Frontend { transactions: Some(transactions), events, is_paused: false, .. } =
            &mut self.frontends[nth]
        else {
            return;
        };
        transactions.at(self.world.now, self.world.wall);
        loop {
            let due = take(&mut *events.lock());
            self.world.with(nth, |core| {
                let parked = Event::Parked(take(&mut core.out.parked));
                std::iter::once(parked).chain(due).for_each(|event| transactions.handle(core, event));
                transactions.turn(core);
                transactions.check_invariants(core);
            });
            if events.lock().is_empty() && transactions.next_timer().is_none_or(|at| at > self.world.now) {
                return;
            }
        }
    }

    fn deliver(&mut self, packet: Packet) {
        match &packet {
            Packet::Request { frontend, worker, call, request } => {
                let is_lost = self.frontends[*frontend].cut.contains(worker);
                let (arrow, request) = (if is_lost { "-x" } else { "->" }, notation::request(request));
                self.trace.push(format!("f{} {arrow} w{}  {request}", frontend + 1, worker + 1));
                if is_lost {
                    return;
                }
                self.frontends[*frontend].asked.insert(*call, *worker);
            }
            Packet::Reply { frontend, call, reply } => {
                let worker = self.frontends[*frontend].asked.remove(call).unwrap();
                self.trace.push(format!("f{} <- w{}  {}", frontend + 1, worker + 1, notation::reply(reply)));
            }
        }
        self.world.deliver(packet);
    }
}
