//! Arrays without an end.

use std::ops::{Index, IndexMut};
use std::sync::Arc;

const PAGE_LEN: usize = if cfg!(test) { 4 } else { 128 };

/// An item has its default value until it is written.
#[derive(Clone, Default)]
pub(crate) struct Paged<T> {
    pages: Vec<Option<Arc<[T]>>>,
    default: T,
}

/// An array that has pages only where an item differs from the default.
#[derive(Clone, Default)]
pub(crate) struct Sparse<T> {
    items: Paged<T>,
    /// For each page, how many of its items differ.
    used: Vec<u8>,
    pages: usize,
}

impl<T> Index<u32> for Paged<T> {
    type Output = T;

    fn index(&self, at: u32) -> &T {
        match self.pages.get(at as usize / PAGE_LEN) {
            Some(Some(page)) => &page[at as usize % PAGE_LEN],
            _ => &self.default,
        }
    }
}

impl<T: Clone> IndexMut<u32> for Paged<T> {
    fn index_mut(&mut self, at: u32) -> &mut T {
        let number = at as usize / PAGE_LEN;
        if number >= self.pages.len() {
            self.pages.resize(number + 1, None);
        }
        let page = self.pages[number].get_or_insert_with(|| vec![self.default.clone(); PAGE_LEN].into());
        &mut Arc::make_mut(page)[at as usize % PAGE_LEN]
    }
}

impl<T: Clone + PartialEq> Sparse<T> {
    pub(crate) fn replace(&mut self, at: u32, item: T) -> T {
        let number = at as usize / PAGE_LEN;
        self.used.resize(self.used.len().max(number + 1), 0);
        let used = &mut self.used[number];
        self.pages += usize::from(*used == 0);
        *used += u8::from(item != self.items.default);
        let old = std::mem::replace(&mut self.items[at], item);
        *used -= u8::from(old != self.items.default);
        if *used == 0 {
            self.items.pages[number] = None;
            self.pages -= 1;
        }
        old
    }

    /// Without what the items point to.
    pub(crate) fn memory(&self) -> usize {
        self.pages * size_of::<[T; PAGE_LEN]>()
    }
}

impl<T> Index<u32> for Sparse<T> {
    type Output = T;

    fn index(&self, at: u32) -> &T {
        &self.items[at]
    }
}
