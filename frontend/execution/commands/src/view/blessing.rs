//! Reads and changes the mark with which BLESS protects a key from eviction.

use super::View;
use crate::CommandError;

impl View<'_> {
    pub fn is_blessed(&self, at: usize) -> bool {
        match &self.slot(at).part {
            Some((outline, _)) => outline.is_blessed,
            None => self.slot(at).entry.as_ref().is_some_and(|entry| entry.is_blessed) && self.exists(at),
        }
    }

    /// Sets or removes the mark of an existing key, which the view must show whole. Returns whether that is a change.
    pub fn set_blessed(&mut self, at: usize, is_blessed: bool) -> bool {
        let is_change = self.exists(at) && self.is_blessed(at) != is_blessed;
        let slot = self.slot_mut(at);
        if let Some(entry) = slot.entry.as_mut().filter(|_| is_change) {
            (entry.is_blessed, slot.is_written) = (is_blessed, true);
        }
        is_change
    }

    /// Fails while a process of release 0.8.0 runs in the cluster. Call it before a key is blessed, or a set member is
    /// given an expiry, since that release would take either for damage.
    pub(crate) fn check_no_earlier_release(&self) -> Result<(), CommandError> {
        if self.server.has_earlier_release() {
            return Err(CommandError::fatal(
                "ERR finish the upgrade of all frontends and workers before you bless a key or let a set member expire",
            ));
        }
        Ok(())
    }
}
