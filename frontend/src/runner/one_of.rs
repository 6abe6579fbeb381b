//! Calls that look at several keys and change one of them: SUNIONSTORE, LMPOP, SORT … STORE.
//!
//! ```text
//! all keys read ─▶ function ─▶ which key changes? ─▶ update of that key, with the function inside ─▶ reply
//!       ▲                            └ none: reply             └ another one would change
//!       └──────────────────────────────────────────────────────┘
//! ```
//!
//! The key that changes is changed atomically, from what it holds at that moment. The others are seen as they were shortly
//! before, and not all at one moment: that takes a transaction, as does a change of two keys, which is refused.

use std::sync::Arc;

use hashbrown::HashMap;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tercet_commands::{Access, Call, Change, CommandError, KeyUse, Limits, Part, Reply, Slot, View};
use tercet_common::{Key, Row, UnixMillis};

use super::{Failure, KEYS_MAX, Others, Pending, RANDOM, Rows, SEVERAL_KEYS, fetch, limits, rows, write};
use crate::coordinator::Coordinator;

/// How often a call begins again because another key than before would change.
const ROUNDS_MAX: usize = 16;

const UNSTEADY: &str = "BUSY the keys of this command kept changing; nothing was done";

/// A call with what it is shown.
struct Attempt {
    call: Call,
    rows: Rows,
    others: Others,
    limits: Limits,
}

/// What a run made of the keys.
#[expect(clippy::large_enum_variant, reason = "lives for one call")]
enum Outcome {
    Nothing(Reply),
    /// The place of the key that changes.
    One(usize, Change, Reply),
}

impl Attempt {
    fn run(&mut self, now: UnixMillis) -> Result<Outcome, CommandError> {
        let shown = self.call.keys.iter().zip(&self.rows);
        let slots = shown.map(|(used, row)| match used.access {
            Access::Overwrite => Ok(Slot::whole(used.key.clone(), None)),
            Access::Read | Access::Update => rows::slot(used, row.as_deref(), None),
        });
        let mut slots = slots.collect::<Result<SmallVec<[Slot; 4]>, _>>()?;
        let reply = RANDOM.with_borrow_mut(|random| {
            let view = View::new(&mut slots, now, random, self.limits);
            self.call.run(&mut view.with_others(&self.others))
        })?;
        let changes = slots.into_iter().map(|slot| slot.into_change(now)).enumerate();
        let mut changes = changes.filter(|(_, change)| *change != Change::Keep);
        match (changes.next(), changes.next()) {
            (None, _) => Ok(Outcome::Nothing(reply)),
            (Some((place, change)), None) => Ok(Outcome::One(place, change, reply)),
            (Some(_), Some(_)) => Err(SEVERAL_KEYS),
        }
    }
}

pub(super) fn start(coordinator: &Coordinator, call: Call) -> Pending {
    // Whole, as the function may come to change what it looks at.
    let keys: Vec<KeyUse> =
        call.keys.iter().map(|used| KeyUse { part: Part::Whole, ..used.clone() }).collect();
    let (found, coordinator) = (fetch(coordinator, &keys), coordinator.clone());
    Pending::later(async move {
        let limits = limits(&coordinator);
        let attempt = Attempt { call, rows: found.await?, others: HashMap::new(), limits };
        change_one(coordinator, keys, attempt).await
    })
}

async fn change_one(
    coordinator: Coordinator,
    keys: Vec<KeyUse>,
    mut attempt: Attempt,
) -> Result<Reply, Failure> {
    for _ in 0..ROUNDS_MAX {
        let place = loop {
            match attempt.run(UnixMillis::now()) {
                Ok(Outcome::Nothing(reply)) => return Ok(reply),
                Ok(Outcome::One(place, ..)) => break place,
                Err(CommandError::Undeclared(missing)) => search(&coordinator, missing, &mut attempt).await?,
                Err(error) => return Err(error.into()),
            }
        };
        let used = KeyUse { part: Part::Whole, ..attempt.call.keys[place].clone() };
        // The function may run again after a take-over; nobody else looks meanwhile.
        let shared = Arc::new(Mutex::new(attempt));
        let inside = shared.clone();
        let decide = move |row: Option<&Row>, now| {
            let mut attempt = inside.lock();
            attempt.rows[place] = row.map(|row| Arc::new(row.clone()));
            match attempt.run(now) {
                Ok(Outcome::One(at, change, reply)) if at == place => (change, Ok(reply)),
                Ok(Outcome::One(..)) => (Change::Keep, Err(CommandError::text(UNSTEADY))),
                Ok(Outcome::Nothing(reply)) => (Change::Keep, Ok(reply)),
                Err(error) => (Change::Keep, Err(error)),
            }
        };
        match write(&coordinator, used, move |row, now, _| decide(row, now)).await?.1 {
            Err(CommandError::Text(text)) if text == UNSTEADY => {}
            // It came upon a key that it did not need before.
            Err(CommandError::Undeclared(_)) => {}
            reply => return Ok(reply?),
        }
        let rows = fetch(&coordinator, &keys).await?;
        // The update has ended and let go of it.
        let Some(back) = Arc::into_inner(shared) else { return Err(CommandError::text(UNSTEADY).into()) };
        attempt = Attempt { rows, others: HashMap::new(), ..back.into_inner() };
    }
    Err(CommandError::text(UNSTEADY).into())
}

async fn search(coordinator: &Coordinator, missing: Vec<Key>, attempt: &mut Attempt) -> Result<(), Failure> {
    for keys in missing.chunks(KEYS_MAX) {
        let uses: Vec<KeyUse> = keys.iter().cloned().map(KeyUse::read).collect();
        for (key, row) in keys.iter().zip(fetch(coordinator, &uses).await?) {
            attempt.others.insert(key.clone(), rows::entry(row.as_deref())?);
        }
    }
    Ok(())
}
