//! An array without an end.

use std::ops::{Index, IndexMut};
use std::sync::Arc;

const PAGE_LEN: usize = 128;

/// An item has its default value until it is written.
#[derive(Clone, Default)]
pub(crate) struct Paged<T> {
    pages: Vec<Option<Arc<[T]>>>,
    default: T,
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
