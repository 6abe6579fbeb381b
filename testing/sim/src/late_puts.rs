//! Simulates a race between a frontend's threads. A real thread submits the put of a key's logged steps after it has
//! left the transactions' mutex, so other threads can get in between. In some schedules, such puts therefore reach the
//! core some turns late.

use tercet_common::PartitionId;
use tercet_core::Core;
use tercet_core::op::WriteOp;
use tercet_core::transactions::Cores;

use crate::plan::{Kind, Plan};
use crate::tenure::{Mail, Mailbox};

impl Plan {
    pub(crate) fn with_late_puts(mut self, seed: u64) -> Self {
        self.late_puts = seed / Kind::LATE_PUTS_FROM % 2 == 1;
        self
    }
}

/// The access of a frontend's transactions to its core, which can delay the puts of logged steps.
pub(crate) struct SharedCore<'a> {
    pub core: &'a mut Core,
    /// The mailbox in which puts of logged steps wait for a later turn. Without one, they reach the core at once.
    pub late: Option<&'a Mailbox>,
}

impl Cores for SharedCore<'_> {
    fn with<T>(&mut self, _: PartitionId, event: impl FnOnce(&mut Core) -> T) -> T {
        event(self.core)
    }

    fn submit_soon(&mut self, op: WriteOp) {
        match self.late {
            Some(mailbox) => mailbox.post(Mail::LatePut(op)),
            None => self.core.submit_soon(op),
        }
    }
}
