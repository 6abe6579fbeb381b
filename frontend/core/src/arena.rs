//! A slab whose ids are never reused for another item, so that a late answer cannot reach the wrong
//! one.
//!
//! An id combines an entry's index with a generation, which rises whenever the entry is freed. A lookup with
//! the id of a removed item therefore finds nothing, even if another item has taken its entry.

/// The handle of an item in an [`Arena`], laid out as `generation << 32 | index`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct Id(u64);

impl Id {
    pub(super) fn raw(self) -> u64 {
        self.0
    }

    pub(super) fn from_raw(raw: u64) -> Self {
        Self(raw)
    }

    fn index(self) -> usize {
        (self.0 & u64::from(u32::MAX)) as usize
    }
}

struct Entry<T> {
    /// The generation that an id needs to find `item`. It changes before the entry is used again.
    generation: u64,
    /// The item, or `None` while the entry is free.
    item: Option<T>,
}

/// The number of bits in one word of [`Arena::taken`].
const WORD: usize = u64::BITS as usize;

/// A slab of items that are addressed by [`Id`]. The id of a removed item does not find a later item in the
/// same entry.
pub(super) struct Arena<T> {
    /// The entries, at the indexes that their ids contain.
    entries: Vec<Entry<T>>,
    /// The indexes of the entries that have no item.
    free: Vec<u32>,
    /// One bit per occupied entry, so that iterating stays fast when a burst has left many free
    /// ones.
    taken: Vec<u64>,
    /// The mask at which generations wrap around, so that ids leave their top bits to the caller.
    generation_mask: u64,
}

impl<T> Default for Arena<T> {
    fn default() -> Self {
        Self::new(crate::CallId::BITS)
    }
}

impl<T> Arena<T> {
    /// Creates an empty arena whose ids stay below `2^id_bits`. The index takes 32 of these bits.
    pub(super) fn new(id_bits: u32) -> Self {
        let generation_mask = (1 << (id_bits - 32)) - 1;
        Self { entries: Vec::new(), free: Vec::new(), taken: Vec::new(), generation_mask }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len() - self.free.len()
    }

    pub(super) fn insert(&mut self, item: T) -> Id {
        let index = self.free.pop().unwrap_or_else(|| {
            self.entries.push(Entry { generation: 0, item: None });
            self.taken.resize(self.entries.len().div_ceil(WORD), 0);
            (self.entries.len() - 1) as u32
        });
        self.taken[index as usize / WORD] |= 1 << (index as usize % WORD);
        let entry = &mut self.entries[index as usize];
        entry.item = Some(item);
        Id(entry.generation << 32 | u64::from(index))
    }

    fn entry(&self, id: Id) -> Option<&Entry<T>> {
        self.entries.get(id.index()).filter(|e| e.generation == id.0 >> 32)
    }

    pub(super) fn get(&self, id: Id) -> Option<&T> {
        self.entry(id)?.item.as_ref()
    }

    pub(super) fn get_mut(&mut self, id: Id) -> Option<&mut T> {
        let entry = self.entries.get_mut(id.index()).filter(|e| e.generation == id.0 >> 32)?;
        entry.item.as_mut()
    }

    pub(super) fn remove(&mut self, id: Id) -> Option<T> {
        let mask = self.generation_mask;
        let entry = self.entries.get_mut(id.index()).filter(|e| e.generation == id.0 >> 32)?;
        let item = entry.item.take()?;
        entry.generation = (entry.generation + 1) & mask;
        self.taken[id.index() / WORD] &= !(1 << (id.index() % WORD));
        self.free.push(id.index() as u32);
        Some(item)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.entries.iter_mut().filter_map(|entry| entry.item.as_mut())
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.iter().map(|(_, item)| item)
    }

    pub(super) fn ids_where(&self, wanted: impl Fn(&T) -> bool) -> Vec<Id> {
        self.iter().filter(|(_, item)| wanted(item)).map(|(id, _)| id).collect()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Id, &T)> {
        let taken = self.taken.iter().enumerate().flat_map(|(at, word)| {
            let rest = std::iter::successors(Some(*word), |word| Some(word & word.wrapping_sub(1)));
            rest.take_while(|word| *word != 0).map(move |word| at * WORD + word.trailing_zeros() as usize)
        });
        taken.filter_map(|index| {
            let Entry { generation, item } = &self.entries[index];
            Some((Id(generation << 32 | index as u64), item.as_ref()?))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_id_does_not_find_the_item_that_reuses_its_entry() {
        let mut arena = Arena::new(56);
        let first = arena.insert("first");
        assert_eq!(arena.remove(first), Some("first"));
        let second = arena.insert("second");
        assert_eq!(arena.get(first), None);
        assert_eq!(arena.remove(first), None);
        assert_eq!(arena.get(second), Some(&"second"));
        assert_eq!((arena.len(), arena.iter().count()), (1, 1));
    }

    #[test]
    fn iteration_visits_exactly_the_present_items() {
        let mut arena = Arena::new(56);
        let ids: Vec<Id> = (0..200).map(|n| arena.insert(n)).collect();
        let gone = |n: usize| n.is_multiple_of(3) || (64..128).contains(&n);
        for id in ids.iter().enumerate().filter(|(n, _)| gone(*n)).map(|(_, id)| id) {
            arena.remove(*id);
        }
        let left: Vec<(Id, usize)> = arena.iter().map(|(id, n)| (id, *n)).collect();
        let expected: Vec<_> = ids.iter().copied().zip(0..200).filter(|(_, n)| !gone(*n)).collect();
        assert_eq!(left, expected);
    }
}
