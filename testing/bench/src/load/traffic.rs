//! The commands that [steady clients](super::steady) send.

use rand::RngExt;
use rand::rngs::SmallRng;
use redis::Cmd;

use super::work::{Work, random_text};

const VALUE_BYTES: usize = 100;
/// The number of hashes that [`Request::Count`] increments.
const COUNTERS: u64 = 1_000;
const SESSION_SECONDS: u64 = 60;
/// The key and the field of the counter that [`Request::Tally`] increments.
pub(crate) const TALLY: [&str; 2] = ["tally", "n"];

/// A kind of command. Each client repeats a cycle of these kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// Reads one of the stored keys.
    Get,
    /// Overwrites one of the stored keys.
    Set,
    /// Increments one of [`COUNTERS`] hashes.
    Count,
    /// Increments [`TALLY`], whose value can be checked afterwards.
    Tally,
    /// Stores a new key that lives for [`SESSION_SECONDS`].
    Session,
    /// Appends a job to the client's own queue.
    Push,
    /// Takes the oldest job from the client's own queue.
    Pop,
}

use Request::{Count, Get, Pop, Push, Session, Set, Tally};

/// This cycle reads and overwrites the stored keys in equal parts.
pub(crate) const HALF_SET: &[Request] = &[Get, Set];
/// This cycle has every kind of command. The data set stops growing once the first sessions expire.
pub(crate) const MIXED: &[Request] = &[Get, Set, Push, Get, Count, Session, Get, Set, Pop, Tally];

impl Request {
    /// Makes a command of this kind for the client with this number. `keys` is the number of stored keys.
    pub(super) fn command(self, client: usize, keys: u64, rng: &mut SmallRng) -> Cmd {
        let stored = format!("{}{}", Work::prefix(VALUE_BYTES), rng.random_range(0..keys));
        let value = random_text(rng, VALUE_BYTES);
        match self {
            Get => Cmd::get(stored),
            Set => Cmd::set(stored, value),
            Count => Cmd::hincr(format!("counter:{}", rng.random_range(0..COUNTERS)), "n", 1),
            Tally => Cmd::hincr(TALLY[0], TALLY[1], 1),
            Session => Cmd::set_ex(format!("session:{}", rng.random::<u64>()), value, SESSION_SECONDS),
            Push => Cmd::rpush(format!("queue:{client}"), value),
            Pop => Cmd::lpop(format!("queue:{client}"), None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mixed_cycle_pops_what_it_pushes_and_names_only_stored_keys() {
        let mut rng = rand::make_rng();
        let packed = MIXED.iter().flat_map(|request| request.command(7, 1, &mut rng).get_packed_command());
        let text = String::from_utf8(packed.collect()).unwrap();
        let count = |word: &str| text.lines().filter(|line| *line == word).count();
        assert_eq!(["RPUSH", "LPOP", "queue:7", "HINCRBY", "SETEX"].map(count), [1, 1, 2, 2, 1]);
        assert_eq!(count("v100:0"), count("GET") + count("SET"));
    }
}
