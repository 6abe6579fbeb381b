//! Groups and consumers by number and by name.

use bytes::Bytes;

use super::super::Damaged;
use crate::seq::Seq;

/// An item with a unique number, and a name that is unique in its scope.
pub(super) trait Listed: Clone + PartialEq {
    fn number(&self) -> u64;
    /// For a consumer, the number of its group.
    fn scope(&self) -> u64;
    fn name(&self) -> &Bytes;
}

#[derive(Clone, PartialEq, Debug)]
pub(super) struct Roster<T: Clone> {
    by_number: Seq<T>,
    by_name: Seq<Name>,
}

#[derive(Clone, PartialEq, Debug)]
struct Name {
    scope: u64,
    name: Bytes,
    number: u64,
}

impl<T: Clone> Default for Roster<T> {
    fn default() -> Self {
        Self { by_number: Seq::default(), by_name: Seq::default() }
    }
}

impl<T: Listed> Roster<T> {
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.by_number.iter()
    }

    pub(super) fn len(&self) -> usize {
        self.by_number.len()
    }

    fn place(&self, number: u64) -> Result<usize, usize> {
        self.by_number.search(|item| item.number().cmp(&number))
    }

    fn place_of_name(&self, scope: u64, name: &[u8]) -> Result<usize, usize> {
        self.by_name.search(|item| (item.scope, &item.name[..]).cmp(&(scope, name)))
    }

    pub(super) fn get(&self, number: u64) -> Option<&T> {
        self.by_number.get(self.place(number).ok()?)
    }

    pub(super) fn find(&self, scope: u64, name: &[u8]) -> Option<&T> {
        let at = self.place_of_name(scope, name).ok()?;
        self.get(self.by_name.get(at)?.number)
    }

    /// All in a scope, sorted by name.
    pub(super) fn scope(&self, scope: u64) -> impl Iterator<Item = &T> {
        let start = self.by_name.partition_point(|item| item.scope < scope);
        let end = self.by_name.partition_point(|item| item.scope <= scope);
        self.by_name.range(start..end).filter_map(|name| self.get(name.number))
    }

    pub(super) fn count(&self, scope: u64) -> usize {
        self.by_name.partition_point(|item| item.scope <= scope)
            - self.by_name.partition_point(|item| item.scope < scope)
    }

    /// Adds one, or replaces the one with the same number and name.
    pub(super) fn put(&mut self, item: T) -> Result<(), Damaged> {
        let (number, scope) = (item.number(), item.scope());
        match (self.place(number), self.place_of_name(scope, item.name())) {
            (Ok(at), Ok(named)) if self.by_name.get(named).is_some_and(|name| name.number == number) => {
                self.by_number.replace(at, item);
            }
            (Err(at), Err(named)) => {
                self.by_name.insert(named, Name { scope, name: item.name().clone(), number });
                self.by_number.insert(at, item);
            }
            _ => return Err(Damaged),
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<T> {
        let item = self.by_number.remove(self.place(number).ok()?)?;
        if let Ok(named) = self.place_of_name(item.scope(), item.name()) {
            self.by_name.remove(named);
        }
        Some(item)
    }
}
