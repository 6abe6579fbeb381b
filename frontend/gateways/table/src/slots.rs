//! The hash slot that a command belongs to.

use bytes::Bytes;
use tercet_commands::{CommandError, Flag, Positions, Property};
use tercet_common::key::hash_slot;

use crate::{Entry, Form};

pub const CROSSSLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// Returns the hash slot of a command's keys or shard channels, or CROSSSLOT if they are in several. Returns
/// `None` if the command names none, or is too malformed to tell: any frontend can answer it then.
pub fn slot_of(entry: &Entry, words: &[Bytes]) -> Result<Option<u16>, CommandError> {
    let of = |names: &[Bytes]| only(names.iter().map(|name| hash_slot(name)));
    let at = |positions: Positions| only(positions.within(words.len()).map(|at| hash_slot(&words[at])));
    match Form::of(entry.spec) {
        Some(form) => of(form.split(words).unwrap_or_default().0),
        // A client may end its subscriptions on any frontend.
        _ if entry.is(Property::Unsubscribes) => Ok(None),
        _ if entry.has(Flag::PubSub) => at(entry.spec.keys.routed_positions()),
        _ if entry.has(Flag::MovableKeys) => {
            only(entry.parsed_keys(words).unwrap_or_default().iter().map(|used| used.key.slot()))
        }
        _ => at(entry.positions),
    }
}

/// Returns the one hash slot of all commands of a transaction, or CROSSSLOT if they use several.
/// Returns `None` if none of them names a key.
pub fn slot_of_all<'a>(
    commands: impl IntoIterator<Item = (&'a Entry, &'a [Bytes])>,
) -> Result<Option<u16>, CommandError> {
    commands
        .into_iter()
        .try_fold(None, |slot, (entry, words)| only(slot_of(entry, words)?.into_iter().chain(slot)))
}

fn only(mut slots: impl Iterator<Item = u16>) -> Result<Option<u16>, CommandError> {
    let first = slots.next();
    if slots.all(|slot| Some(slot) == first) { Ok(first) } else { Err(CommandError::text(CROSSSLOT)) }
}

#[cfg(test)]
mod tests {
    use tercet_commands::GROUPS;
    use tercet_commands::testing::words;

    use super::*;
    use crate::{CommandTable, Run};

    #[test]
    fn a_call_has_the_slot_of_its_keys_wherever_they_stand() {
        let rows = Vec::from_iter(GROUPS.iter().copied().flatten().map(|row| row.map(Run::Call)));
        let table = CommandTable::new(&[&rows]).unwrap();
        let slot = |line| slot_of(table.resolve(&words(line)).unwrap(), &words(line));
        for line in ["GET a", "MSET a 1 {a}b 2", "LMPOP 2 a {a}b LEFT"] {
            assert_eq!(slot(line), Ok(Some(hash_slot(b"a"))), "{line}");
        }
        for line in ["MSET a 1 b 2", "LMPOP 2 a b LEFT"] {
            assert_eq!(slot(line), Err(CommandError::text(CROSSSLOT)), "{line}");
        }
        assert_eq!(slot("LMPOP x a LEFT"), Ok(None));
    }
}
