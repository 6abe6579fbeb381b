//! Names the keys that a restore or an import keeps in the cluster while it runs.

use std::sync::LazyLock;

use tercet_common::key::{SLOTS, hash_slot};

const PREFIX: &str = "tercet:loading:";

/// For each hash slot, the lowest number that leads to it as a hash tag.
static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let (mut tags, mut missing) = (vec![None; SLOTS.into()], SLOTS);
    for tag in 0u32.. {
        let known = &mut tags[usize::from(hash_slot(tag.to_string().as_bytes()))];
        missing -= u16::from(known.is_none());
        known.get_or_insert(tag);
        if missing == 0 {
            break;
        }
    }
    tags.into_iter().flatten().collect()
});

pub(crate) fn name(id: u128) -> String {
    format!("{PREFIX}{id:032x}")
}

/// Like [`name`], for a key in this hash slot. Only such a key can share a transaction with the slot's other keys in a
/// cluster of several shards.
pub(crate) fn name_in_slot(id: u128, slot: u16) -> String {
    format!("{}:{{{}}}", name(id), TAGS[usize::from(slot)])
}

pub(crate) fn is_own(key: &[u8]) -> bool {
    let id = key.strip_prefix(PREFIX.as_bytes()).and_then(|rest| rest.first_chunk::<32>());
    id.is_some_and(|id| id.iter().all(u8::is_ascii_hexdigit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_name_that_no_application_uses() {
        for slot in 0..SLOTS {
            let key = name_in_slot(7, slot);
            assert!(hash_slot(key.as_bytes()) == slot && is_own(key.as_bytes()), "{key}");
        }
        assert!(!is_own(b"tercet:loading:dock"));
    }
}
