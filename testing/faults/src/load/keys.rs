//! The keys that clients work on, and the history of each.
//!
//! - **counters**: raised by all clients at once, the hottest keys. Too many operations for a
//!   search; arithmetic judges them ([`tercet_history_checker::Counter`]).
//! - **hot** keys: each shared by a few clients, with all commands mixed. A key is put aside after
//!   some hundred operations and another takes its place, so that each history can be searched;
//!   what it holds is still checked at the end.
//! - **cold** keys: each client's own, touched now and then for the whole run. Those of the first
//!   client hold large values.
//! - **collections**: one of each type for the clients of each hot key, and replaced like hot keys.
//!
//! All keys of a client are in one shard, so that a fault of another shard must not hold it up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tercet_harness::layout::slot_of;
use tercet_history_checker::{Answer, Command, Operation};
use tercet_ring::shards::Partitions;

use super::collections::Type;

/// The number of counters in each shard.
pub(crate) const COUNTERS: usize = 3;
/// How many clients share a hot key. This bounds the concurrency in a history.
const CLIENTS_PER_HOT_KEY: usize = 5;
const COLD_KEYS_PER_CLIENT: usize = 20;
/// The number of operations after which a hot key is replaced by a new one.
const HOT_OPERATIONS: usize = 300;
/// The number of operations after which a cold key is replaced by a new one.
const COLD_OPERATIONS: usize = 2_000;

/// The prefix of keys with large values.
const LARGE: &str = "large:";

/// Whether a key's values are padded beyond what fits in a row.
pub(super) fn is_large(key: &str) -> bool {
    key.starts_with(LARGE)
}

/// Returns the least number of clients that gives each of several shards a patient and an impatient one.
pub(crate) fn clients_min(shards: usize) -> usize {
    if shards == 1 { 1 } else { shards * CLIENTS_PER_HOT_KEY }
}

/// Keeps the names whose hash slot belongs to shard `nth` out of `shards`.
pub(super) fn within(
    nth: usize,
    shards: usize,
    names: impl Iterator<Item = String>,
) -> impl Iterator<Item = String> {
    let slots = Partitions::split(shards).nth(nth).expect("one of the shards").slots();
    names.filter(move |name| slots.contains(&slot_of(name.as_bytes())))
}

/// Returns the shard in which a client works. Clients that share a hot key work in the same shard.
pub(super) fn shard_of(client: usize, shards: usize) -> usize {
    client / CLIENTS_PER_HOT_KEY % shards
}

pub(crate) type Event = Operation<Command, Answer>;

/// One key and its history.
#[derive(Debug)]
pub(crate) struct Key {
    pub(crate) name: String,
    history: Mutex<Vec<Event>>,
}

impl Key {
    pub(crate) fn note(&self, event: Event) {
        self.history.lock().push(event);
    }

    /// The history so far, in the order of the replies.
    pub(crate) fn history(&self) -> Vec<Event> {
        self.history.lock().clone()
    }
}

/// Holds the current key of a series, until it is replaced.
#[derive(Debug)]
struct Slot {
    prefix: String,
    shard: usize,
    operations_max: usize,
    current: Mutex<Arc<Key>>,
}

/// All keys of a run.
#[derive(Debug)]
pub(crate) struct Keys {
    shards: usize,
    counters: Vec<String>,
    hot: Vec<Slot>,
    cold: Vec<Slot>,
    collections: Vec<Slot>,
    all: Mutex<Vec<Arc<Key>>>,
    named: AtomicU64,
}

/// A client's next operation.
#[derive(Debug)]
pub(crate) enum NextOperation {
    Count(usize),
    On(Arc<Key>, Command),
}

impl Keys {
    pub(crate) fn new(shards: usize, clients: usize) -> Self {
        let slot = |prefix: String, shard, operations_max| {
            let nothing = Arc::new(Key { name: String::new(), history: Mutex::default() });
            Slot { prefix, shard, operations_max, current: Mutex::new(nothing) }
        };
        let keys = Self {
            shards,
            counters: (0..shards)
                .flat_map(|nth| within(nth, shards, (0..).map(|n| format!("counter:{n}"))).take(COUNTERS))
                .collect(),
            hot: (0..clients.div_ceil(CLIENTS_PER_HOT_KEY))
                .map(|n| slot(format!("hot:{n}"), n % shards, HOT_OPERATIONS))
                .collect(),
            cold: (0..clients * COLD_KEYS_PER_CLIENT)
                .map(|n| {
                    let kind = if n < COLD_KEYS_PER_CLIENT { LARGE } else { "cold:" };
                    slot(format!("{kind}{n}"), shard_of(n / COLD_KEYS_PER_CLIENT, shards), COLD_OPERATIONS)
                })
                .collect(),
            collections: (0..clients.div_ceil(CLIENTS_PER_HOT_KEY))
                .flat_map(|n| {
                    Type::ALL.map(|kind| slot(format!("{}{n}", kind.prefix()), n % shards, HOT_OPERATIONS))
                })
                .collect(),
            all: Mutex::default(),
            named: AtomicU64::new(0),
        };
        for slot in keys.hot.iter().chain(&keys.cold).chain(&keys.collections) {
            *slot.current.lock() = keys.fresh(slot);
        }
        keys
    }

    fn fresh(&self, slot: &Slot) -> Arc<Key> {
        let names = std::iter::repeat_with(|| {
            format!("{}:{}", slot.prefix, self.named.fetch_add(1, Ordering::Relaxed))
        });
        let name = within(slot.shard, self.shards, names).next().expect("the names have no end");
        let key = Arc::new(Key { name, history: Mutex::default() });
        self.all.lock().push(key.clone());
        key
    }

    fn current(&self, slot: &Slot) -> Arc<Key> {
        let mut current = slot.current.lock();
        if current.history.lock().len() >= slot.operations_max {
            *current = self.fresh(slot);
        }
        current.clone()
    }

    pub(crate) fn counter(&self, n: usize) -> &str {
        &self.counters[n]
    }

    /// Every key that there ever was, except the counters.
    pub(crate) fn all(&self) -> Vec<Arc<Key>> {
        self.all.lock().clone()
    }

    /// The `n`-th operation of `client`.
    pub(crate) fn step(&self, client: usize, n: u64, rng: &mut StdRng) -> NextOperation {
        let slot = match rng.random_range(0..100) {
            0..20 => {
                return NextOperation::Count(
                    shard_of(client, self.shards) * COUNTERS + rng.random_range(0..COUNTERS),
                );
            }
            20..45 => {
                let nth = rng.random_range(0..Type::ALL.len());
                let slot = &self.collections[client / CLIENTS_PER_HOT_KEY * Type::ALL.len() + nth];
                return NextOperation::On(
                    self.current(slot),
                    Type::ALL[nth].draw(format!("c{client}.{n}"), rng),
                );
            }
            45..75 => &self.hot[client / CLIENTS_PER_HOT_KEY],
            _ => &self.cold[client * COLD_KEYS_PER_CLIENT + rng.random_range(0..COLD_KEYS_PER_CLIENT)],
        };
        let (key, command) = (self.current(slot), command(client, n, rng));
        // INCR cannot work on a padded value.
        let command = if command == Command::Incr && is_large(&key.name) { Command::Get } else { command };
        NextOperation::On(key, command)
    }
}

/// A random command. Each value names its writer, so a read shows which write it saw.
fn command(client: usize, n: u64, rng: &mut StdRng) -> Command {
    let value = match rng.random_range(0..3) {
        // INCR takes these.
        0 => format!("{client}{n:06}"),
        _ => format!("c{client}.{n}"),
    };
    let value = value.into_bytes();
    // Shorter and longer than most faults.
    let ttl = rng.random_range(20..4_000) * 1_000;
    match rng.random_range(0..100) {
        0..35 => Command::Get,
        35..55 => Command::Set { value, ttl: None },
        55..60 => Command::Set { value, ttl: Some(ttl) },
        60..68 => Command::SetNx { value },
        68..76 => Command::Append { tail: value },
        76..86 => Command::Incr,
        86..94 => Command::Del,
        94..97 => Command::Expire { ttl },
        _ => Command::Expire { ttl: rng.random_range(1..4) * 1_000_000 },
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    fn steps(seed: u64) -> String {
        let keys = Keys::new(1, 7);
        let mut rng = StdRng::seed_from_u64(seed);
        let steps: Vec<NextOperation> = (0..500).map(|n| keys.step(6, n, &mut rng)).collect();
        format!("{steps:?}")
    }

    #[test]
    fn a_seed_decides_what_a_client_does() {
        assert_eq!(steps(1), steps(1));
        assert_ne!(steps(1), steps(2));
    }

    #[test]
    fn a_client_stays_in_its_shard() {
        let (keys, mut rng) = (Keys::new(3, clients_min(3)), StdRng::seed_from_u64(1));
        for (client, slots) in [(4, 0..5_456), (5, 5_456..10_912), (14, 10_912..16_384)] {
            for n in 0..200 {
                let name = match keys.step(client, n, &mut rng) {
                    NextOperation::Count(nth) => keys.counter(nth).to_owned(),
                    NextOperation::On(key, _) => key.name.clone(),
                };
                assert!(slots.contains(&slot_of(name.as_bytes())), "{name} of client {client}");
            }
        }
    }

    #[test]
    fn every_command_is_drawn() {
        let steps = steps(1);
        for name in ["Count(", "Get", "ttl: None", "ttl: Some(", "SetNx", "Append", "Incr", "Del", "Expire"] {
            assert!(steps.contains(name), "{name}");
        }
        for name in Type::ALL.map(Type::prefix).into_iter().chain(["Add(", "Remove(", "Push(", "Trim("]) {
            assert!(steps.contains(name), "{name}");
        }
    }

    #[test]
    fn a_hot_key_makes_room_for_another_and_is_not_forgotten() {
        let keys = Keys::new(1, 1);
        let before = keys.all().len();
        let first = keys.current(&keys.hot[0]);
        for at in 0..HOT_OPERATIONS as u64 {
            first.note(Event::uncertain(Command::Incr, at));
        }
        let second = keys.current(&keys.hot[0]);
        assert_ne!(first.name, second.name);
        assert_eq!(keys.all().len(), before + 1);
        assert!(keys.all().iter().any(|key| key.name == first.name));
    }
}
