//! A Bloom filter of one partition's keys in the table, which tells that a key is new. Its size is fixed: a fuller
//! one takes more new keys for stored ones, which only costs their conflict check.

use tercet_common::KeyHash;

const WORDS: usize = 1_024;
/// The number of keys at which a filter counts as full. It then mistakes about one new key in six for a stored one.
pub(in crate::store) const FILTER_KEYS_MAX: usize = 16 * WORDS;

pub(in crate::store) struct Filter {
    words: Box<[u64; WORDS]>,
    /// The number of insertions since the filter was read from the table.
    insertions: usize,
}

impl Filter {
    /// Builds the filter from all key hashes of a partition. If there are [`FILTER_KEYS_MAX`] or more, the list may
    /// be incomplete, and the filter excludes no key.
    pub(in crate::store) fn of(hashes: &[[u8; 16]]) -> Self {
        let words = Box::new([if hashes.len() < FILTER_KEYS_MAX { 0 } else { u64::MAX }; WORDS]);
        let mut filter = Self { words, insertions: 0 };
        hashes.iter().for_each(|hash| filter.insert(KeyHash(*hash)));
        Self { insertions: 0, ..filter }
    }

    pub(super) fn insert(&mut self, hash: KeyHash) {
        let (word, bits) = position(hash);
        self.words[word] |= bits;
        self.insertions += 1;
    }

    /// Whether so many keys were written that reading the filter again, without the deleted ones, costs little for each.
    pub(super) fn is_worth_renewing(&self) -> bool {
        self.insertions >= FILTER_KEYS_MAX / 2
    }

    pub(in crate::store) fn excludes(&self, hash: KeyHash) -> bool {
        let (word, bits) = position(hash);
        self.words[word] & bits != bits
    }
}

fn position(KeyHash([high, low, a, b, c, ..]): KeyHash) -> (usize, u64) {
    (usize::from(u16::from_be_bytes([high, low])) % WORDS, 1 << (a % 64) | 1 << (b % 64) | 1 << (c % 64))
}
