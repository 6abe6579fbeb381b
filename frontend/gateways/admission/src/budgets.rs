//! The fixed limits on the commands that all clients together have in flight, and each client's share of them.

use tercet_common::memory::Headroom;
use tercet_config::Config;
use tercet_coordinator::Busy;

use crate::budget::{Budget, Reserved};
use crate::input::Input;

/// The size of the steps in which memory is reserved, in bytes. Most commands of a pipeline fit into the last
/// step, and need no atomic operation.
const MEMORY_STEP_BYTES: usize = 4096;

/// Bounds the number and the bytes of the commands in flight, and the input that has yet to start.
pub struct Budgets {
    /// The bytes of all commands in flight: the setting `operation-bytes-max`.
    memory: Budget,
    /// The number of commands in flight: the setting `operations-max`.
    operations: Budget,
    headroom: Headroom,
    input: Input,
}

impl Budgets {
    pub fn new(config: &Config) -> Self {
        Self {
            memory: Budget::within(config.operation_bytes_max, &config.memory.headroom),
            operations: Budget::new(config.operations_max),
            headroom: config.memory.headroom.clone(),
            input: Input::new(config),
        }
    }

    /// Returns the budget for bytes, for a gateway that reserves those of a request while it receives them.
    pub fn memory(&self) -> &Budget {
        &self.memory
    }

    #[inline]
    pub fn input(&self) -> &Input {
        &self.input
    }

    /// Returns the number of commands that all clients together have in flight.
    #[inline]
    pub fn in_flight(&self) -> usize {
        self.operations.used()
    }

    /// Returns the cause to report for a command whose [`Share`] could not grow.
    pub fn cause_of_wait(&self) -> Busy {
        if self.in_flight() >= self.operations.max() { Busy::Operations } else { Busy::Memory }
    }
}

/// What a client will have in flight once its next command has started.
#[derive(Clone, Copy)]
pub struct Need {
    pub commands: usize,
    /// The size of those commands, or `None` if the gateway has reserved their memory itself.
    pub bytes: Option<usize>,
    /// Whether the client has nothing else in flight.
    pub is_first: bool,
}

/// One client's part of the [`Budgets`], which is given back when this is dropped.
#[derive(Default)]
pub struct Share {
    memory: Reserved,
    operations: Reserved,
}

impl Share {
    /// Grows the share so that it covers `need`. Returns whether that fits.
    ///
    /// A client counts for at most half of the memory, so a command of any size can run beside
    /// others. Only a client with nothing in flight may use the second half of a budget, so deep
    /// pipelines and slow readers cannot shut others out. A frontend without headroom runs one command of each client at a
    /// time, because the size of their replies is unknown.
    #[inline]
    pub fn grow(&mut self, budgets: &Budgets, Need { commands, bytes, is_first }: Need) -> bool {
        let Budgets { memory, operations, headroom, .. } = budgets;
        if !is_first && headroom.left() == 0 {
            return false;
        }
        let divisor = if is_first { 1 } else { 2 };
        if let Some(bytes) = bytes {
            let bytes = bytes.next_multiple_of(MEMORY_STEP_BYTES);
            let bytes = if is_first { bytes.min(memory.max() / 2) } else { bytes };
            if !self.memory.grow_to(memory, bytes, memory.max() / divisor) {
                return false;
            }
        }
        self.operations.grow_to(operations, commands, operations.max() / divisor)
    }

    /// Gives back what a client with this many commands and bytes in flight does not need. Commands are given back only
    /// once half of them have ended, which spares most of them an atomic operation.
    #[inline]
    pub fn shrink(&mut self, commands: usize, bytes: usize) {
        self.memory.shrink_to(bytes.next_multiple_of(MEMORY_STEP_BYTES));
        if commands <= self.operations.amount() / 2 {
            self.operations.shrink_to(commands);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budgets() -> Budgets {
        let (operations_max, operation_bytes_max) = (10, 100 * MEMORY_STEP_BYTES);
        Budgets::new(&Config { operations_max, operation_bytes_max, ..Config::new(Vec::new()) })
    }

    #[test]
    fn a_pipeline_leaves_half_of_the_commands_to_clients_that_have_none_in_flight() {
        let (budgets, mut pipeline) = (budgets(), Share::default());
        let need = |commands| Need { commands, bytes: None, is_first: commands == 1 };
        assert!(pipeline.grow(&budgets, need(5)) && !pipeline.grow(&budgets, need(6)));
        let mut others = [(); 6].map(|()| Share::default());
        let fits = others.each_mut().map(|other| other.grow(&budgets, need(1)));
        assert_eq!(fits, [true, true, true, true, true, false]);
        assert_eq!(budgets.cause_of_wait(), Busy::Operations);
        pipeline.shrink(2, 0);
        assert_eq!(budgets.in_flight(), 7);
    }

    #[test]
    fn a_command_of_any_size_counts_for_half_of_the_memory() {
        let (budgets, mut shares) = (budgets(), [(); 3].map(|()| Share::default()));
        let huge = Need { commands: 1, bytes: Some(1 << 30), is_first: true };
        assert_eq!(shares.each_mut().map(|share| share.grow(&budgets, huge)), [true, true, false]);
        assert_eq!(budgets.cause_of_wait(), Busy::Memory);
        shares[0].shrink(0, 0);
        assert!(shares[2].grow(&budgets, huge));
    }

    #[test]
    fn without_headroom_a_client_runs_one_command_at_a_time() {
        let (budgets, mut share) = (budgets(), Share::default());
        budgets.headroom.set_resident(usize::MAX);
        assert!(share.grow(&budgets, Need { commands: 1, bytes: Some(1), is_first: true }));
        assert!(!share.grow(&budgets, Need { commands: 2, bytes: Some(2), is_first: false }));
    }
}
