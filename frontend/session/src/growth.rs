//! Which commands `maxmemory` refuses or holds up.

use bytes::Bytes;
use tercet_commands::{CommandError, Flag};
use tercet_coordinator::hub::size_limit::Verdict;
use tercet_scripts::Flags;

use super::Session;
use super::command::table::Entry;
use super::gateway::Gateway;

pub(super) const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// Whether code with these flags is refused as a whole. Code without flags is refused at its first
/// write, if that may add data.
pub(super) fn refuses_code(flags: Flags) -> bool {
    !flags.allow_oom && !flags.no_writes
}

impl Session {
    /// Whether a command has to wait for eviction. Fails if there is no room for it.
    pub(super) fn waits_for_eviction(
        &mut self,
        gateway: &Gateway,
        entry: &Entry,
        words: &[Bytes],
    ) -> Result<bool, CommandError> {
        let any = |is_one: &dyn Fn(&Entry, &[Bytes]) -> bool| {
            let mut queued = self.queued_commands(entry).iter();
            is_one(entry, words) || queued.any(|queued| is_one(queued.entry, &queued.words))
        };
        let may_grow = |entry: &Entry, _: &[Bytes]| {
            entry.has(Flag::DenyOom) || entry.may_write() && !entry.has(Flag::Write)
        };
        let is_refused = |entry: &Entry, words: &[Bytes]| {
            entry.has(Flag::DenyOom)
                || gateway.scripting.declared_flags(entry.name, words).is_some_and(refuses_code)
        };
        match gateway.hub().size_limit().verdict() {
            Verdict::Wait => Ok(!self.queues(entry) && any(&may_grow)),
            Verdict::Refuse if any(&is_refused) => Err(self.refuse(&words[0], CommandError::text(OOM))),
            Verdict::Proceed | Verdict::Refuse => Ok(false),
        }
    }
}
