//! A Bloom filter of key hashes that grows in layers, within a shared budget.
//!
//! A key sets one bit in each word of one block, so a lookup touches one cache line per layer.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tercet_common::KeyHash;

/// The number of keys for each 256-bit block. At 16 bits per key, a full layer has about one false positive
/// in 800 lookups.
const KEYS_PER_BLOCK: usize = 16;
const LAYER_KEYS_MIN: usize = 1_024;

type Block = [u32; 8];

/// The bytes that Bloom filters may still take. Clones share them, so that one large partition can
/// use what the partitions of other cores leave.
#[derive(Clone, Debug)]
pub struct FilterBudget(Arc<AtomicUsize>);

impl FilterBudget {
    pub fn new(bytes: usize) -> Self {
        Self(Arc::new(AtomicUsize::new(bytes)))
    }
}

#[derive(Debug)]
pub(super) struct OverBudget;

struct Layer {
    /// The layer's bits. All bits of one key lie in the same block.
    blocks: Vec<Block>,
    /// The budget that gets the memory of `blocks` back when the layer is dropped.
    budget: FilterBudget,
}

impl Drop for Layer {
    fn drop(&mut self) {
        self.budget.0.fetch_add(size_of_val(&self.blocks[..]), Ordering::Relaxed);
    }
}

impl Layer {
    /// Returns the index of a key's block in this layer, and the bits that the key sets there. Both come from
    /// the end of the hash, because digests are sorted by its start.
    fn place(&self, KeyHash(hash): KeyHash) -> (usize, Block) {
        let share = u64::from(u32::from_le_bytes([hash[4], hash[5], hash[6], hash[7]]));
        let block = (share * self.blocks.len() as u64) >> u32::BITS;
        (block as usize, std::array::from_fn(|word| 1 << (hash[8 + word] % 32)))
    }
}

/// A Bloom filter of key hashes. It grows by adding layers, and a lookup checks all of them.
#[derive(Default)]
pub(super) struct Bloom {
    /// The layers, from the oldest on. Keys are added to the last one.
    layers: Vec<Layer>,
    /// The number of keys in all layers.
    len: usize,
    /// The number of further keys that fit into the last layer.
    spare: usize,
}

impl Bloom {
    /// The approximate number of distinct keys that were inserted. A key that was a false positive is not
    /// counted.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn may_contain(&self, hash: KeyHash) -> bool {
        self.layers.iter().rev().any(|layer| {
            let (block, bits) = layer.place(hash);
            layer.blocks[block].iter().zip(bits).all(|(word, bit)| word & bit != 0)
        })
    }

    /// Makes room for `keys` more keys, adding a layer if need be, or fails if the budget lacks the memory. A
    /// new layer at least doubles the capacity.
    pub(super) fn reserve(&mut self, keys: usize, budget: &FilterBudget) -> Result<(), OverBudget> {
        if keys > self.spare {
            let blocks = keys.max(self.len).max(LAYER_KEYS_MIN).div_ceil(KEYS_PER_BLOCK);
            let take = |free: usize| free.checked_sub(blocks.checked_mul(size_of::<Block>())?);
            budget.0.try_update(Ordering::Relaxed, Ordering::Relaxed, take).map_err(|_| OverBudget)?;
            self.layers.push(Layer { blocks: vec![[0; 8]; blocks], budget: budget.clone() });
            self.spare = blocks * KEYS_PER_BLOCK;
        }
        Ok(())
    }

    /// Adds a key's hash. Fails if the filter would have to grow beyond the budget; it then lacks the key,
    /// and must be dropped.
    pub(super) fn insert(&mut self, hash: KeyHash, budget: &FilterBudget) -> Result<(), OverBudget> {
        if !self.may_contain(hash) {
            self.reserve(1, budget)?;
            let layer = self.layers.last_mut().ok_or(OverBudget)?;
            let (block, bits) = layer.place(hash);
            layer.blocks[block].iter_mut().zip(bits).for_each(|(word, bit)| *word |= bit);
            self.len += 1;
            self.spare -= 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::{Database, Key};

    use super::*;

    #[test]
    fn a_filter_has_all_keys_and_few_false_positives_within_its_budget() {
        let hash = |n: usize| Key::new(Database::ZERO, n.to_string()).unwrap().hash();
        let budget = FilterBudget::new(64 * 1024);
        let mut bloom = Bloom::default();
        let held = (0..40_000).take_while(|n| bloom.insert(hash(*n), &budget).is_ok()).count();
        assert!((32_768..34_000).contains(&held), "{held}");
        assert!((0..held).all(|n| bloom.may_contain(hash(n))));
        let false_positives = (40_000..50_000).filter(|n| bloom.may_contain(hash(*n))).count();
        assert!(false_positives < 120, "{false_positives}");
        drop(bloom);
        assert!(Bloom::default().reserve(32_768, &budget).is_ok(), "the memory is given back");
        assert!(Bloom::default().reserve(usize::MAX, &budget).is_err());
    }
}
