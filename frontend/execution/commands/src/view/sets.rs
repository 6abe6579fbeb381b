//! Typed access to sets, which never shows a command an expired member.

use tercet_common::value::{LiveSet, Set};

use super::View;
use crate::{CommandError, Event};

impl View<'_> {
    pub fn set_of(&self, at: usize) -> Result<Option<LiveSet<'_>>, CommandError> {
        Ok(self.stored_set(at)?.map(|set| set.as_of(self.now)))
    }

    /// Returns the set in key number `at`, to be changed in place. Its expired members are removed first. A missing key
    /// gets an empty set, which is not stored if it stays empty.
    pub fn set_of_mut(&mut self, at: usize) -> Result<&mut Set, CommandError> {
        self.remove_expired_members(at)?;
        self.stored_set_mut(at)
    }

    /// Removes the expired members of the set in key number `at`, and announces that. Any other key is left alone.
    pub(crate) fn remove_expired_members(&mut self, at: usize) -> Result<(), CommandError> {
        let now = self.now;
        let is_set = self.slot(at).entry.as_ref().is_some_and(|entry| entry.value.has_expiring_members());
        if is_set && self.has_expired_elements(at) {
            self.stored_set_mut(at)?.remove_expired(now);
            self.notify(at, Event::MEMBERS_EXPIRED);
        }
        Ok(())
    }
}
