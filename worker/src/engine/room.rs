//! Tells the replica and the heartbeats how much room the disk has for copies.

use tercet_common::{PartitionId, Refusal};
use tercet_monitoring::symptom::{Name, Symptom};
use tercet_proto::v1::WorkerSpace;

use super::Engine;
use crate::replica::Role;
use crate::store::Room;

impl Engine {
    /// Measures the disk, and passes the result on to the replica.
    pub(super) fn measure_room(&self) -> Option<Room> {
        let room = self.store.usage().room;
        self.replica.lock().set_room(room, self.now_us());
        room
    }

    /// Measures the disk, and checks that it has room for `bytes` bytes of a large value that is copied from another
    /// replica.
    pub(crate) fn check_room(&self, partition: PartitionId, bytes: u64) -> Result<(), Refusal> {
        self.measure_room();
        self.replica.lock().check_room(partition, bytes)
    }

    /// Returns the worker's free and used disk space, for a heartbeat. Returns `None` if the worker cannot see its
    /// disk, or has not measured its data yet.
    pub(crate) fn space(&self) -> Option<WorkerSpace> {
        let room = self.measure_room()?;
        let sizes = Some(self.store.partition_bytes()).filter(|sizes| !sizes.is_empty())?;
        let replica = self.replica.lock();
        let is_held = |id| replica.membership().place(id).is_some_and(|place| place.role == Role::Replica);
        let held = Vec::from_iter(PartitionId::all().zip(&sizes).filter(|(id, _)| is_held(*id)));
        let held_bytes: u64 = held.iter().map(|(_, bytes)| **bytes).sum();
        Some(WorkerSpace {
            room_bytes: room.copy_bytes,
            stored_bytes: sizes.iter().sum(),
            partition_bytes: held_bytes.div_ceil(held.len().max(1) as u64),
            refuses_copies: replica.stats().refuses_copies,
        })
    }

    pub(super) fn room_symptoms(&self) -> impl Iterator<Item = Symptom> {
        self.measure_room();
        let stats = self.stats();
        let refused = [
            stats.refuses_copies.then_some("its disk has no room for the partitions that it should get"),
            stats.refuses_repairs.then_some("its disk has no room for the writes that it has missed"),
        ];
        refused.into_iter().flatten().map(|cause| Symptom::new(Name::CopyingPaused, cause))
    }
}
