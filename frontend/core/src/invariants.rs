//! Checks the invariants that are written on the fields of a core.

use tercet_common::PartitionId;

use super::key_queue::Phase;
use super::{Core, Target};

impl Core {
    /// Panics if an invariant of the core is broken. The check visits every operation under way, so it is
    /// meant for tests.
    pub fn check_invariants(&self) {
        assert_eq!(self.queues.len(), self.queue_of.len());
        for (id, queue) in self.queues.iter() {
            assert_eq!(self.queue_of.get(&queue.key), Some(&id));
            assert!(!matches!(queue.phase, Phase::Idle), "nothing would wake an idle queue");
            if let Phase::Put(put) = &queue.phase {
                assert_eq!(put.batch.sent.last(), Some(&put.row.ballot));
                assert_eq!(
                    self.partition(queue.partition).map(|p| p.group.epoch),
                    Some(put.row.ballot.epoch)
                );
            }
        }
        for (id, partition) in PartitionId::all().zip(&self.partitions) {
            let Some(partition) = partition else { continue };
            let queues = self.queues.iter().filter(|(_, queue)| queue.partition == id);
            assert_eq!(
                queues.filter(|(_, queue)| matches!(queue.phase, Phase::Put(_))).count(),
                partition.puts
            );
            for queue in &partition.waiting {
                assert!(
                    self.queues.get(*queue).is_some_and(|queue| matches!(queue.phase, Phase::Waiting { .. }))
                );
            }
            if let Some(promise) = partition.promise() {
                assert_eq!((promise.epoch, promise.term.incarnation), (partition.group.epoch, self.me));
            }
        }
        for worker in 0..self.names.len() {
            let calls = self.calls.iter().filter(|(_, call)| usize::from(call.worker) == worker);
            let sums = calls.fold((0, 0), |(weight, repairs), (_, call)| {
                (weight + call.weight, repairs + usize::from(matches!(call.target, Target::Repair(_))))
            });
            assert_eq!(sums, (self.bytes_in_flight[worker], self.repairs[worker]));
        }
    }
}
