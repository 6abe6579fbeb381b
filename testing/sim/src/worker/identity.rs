//! A worker's identity: its heartbeat, the high-water marks it keeps for others, and taking a new
//! uuid.

use futures_util::FutureExt;
use tercet_common::sync::{HighWaterMark, PeerProgress};
use tercet_membership::beat::{Beat, Identity, Report};
use tercet_ring::ring_proposer::Voter;
use tercet_ring::ring_register::RegisterState;
use tercet_worker::store::memory::Snapshot;
use tercet_worker::store::{MemoryDisk, Store};

use super::{Worker, new_disk};
use crate::calls::Envelope;

impl Worker {
    /// Replaces the disk of a stopped worker by an old backup. `successor` is the slot reserved for its new identity;
    /// see [`Worker::set_back`].
    pub(crate) fn restore(&mut self, backup: &Snapshot, successor: usize, name: &str, partitions: usize) {
        let disk = new_disk(name, partitions);
        disk.restore(backup);
        self.set_back = Some((std::mem::replace(&mut self.disk, disk), successor));
    }

    /// Whether a restart of this worker could hide that its disk was rolled back. That is so once its journal has grown
    /// since the start, because it may then have reached the high-water mark that the witnesses hold.
    pub(crate) fn would_hide_rollback(&self) -> bool {
        self.set_back.is_some() && self.disk.journal_seq() > self.opened_seq
    }

    /// Gives the worker a new uuid and returns it. The old identity no longer exists.
    pub(crate) fn renew(&mut self) -> Option<String> {
        self.process.as_ref()?.store.renew_identity().now_or_never()?.ok()
    }

    /// Makes this worker the successor of `of`, which has changed its identity to `uuid`. It takes over that worker's
    /// id, disk and register states, and `of` is killed and marked as gone.
    pub(crate) fn succeed(&mut self, of: &mut Self, uuid: String) {
        of.kill();
        of.is_gone = true;
        std::mem::swap(&mut self.disk, &mut of.disk);
        std::mem::swap(&mut self.archive, &mut of.archive);
        // Keep the lost disk, since the writes on it were acknowledged.
        if let Some((lost, _)) = of.set_back.take() {
            of.disk = lost;
        }
        self.voter = Voter { id: of.voter.id.clone(), uuid };
    }

    /// Returns the worker's current disk and, after a rollback, the earlier one, which holds the writes that it
    /// acknowledged.
    pub(crate) fn disks(&self) -> impl Iterator<Item = &MemoryDisk> {
        [&self.disk].into_iter().chain(self.set_back.as_ref().map(|(lost, _)| lost))
    }

    /// Returns the heartbeat that this worker sends to each frontend, or `None` while it cannot use its data.
    pub(crate) fn beat(&self, address: String, frontends: u32, virtual_nodes: u32) -> Option<Beat> {
        let Voter { id, uuid } = &self.voter;
        self.is_open().then(|| Beat {
            worker: id.clone(),
            identity: Identity { uuid: uuid.clone(), boot_generation: self.generation },
            address,
            source: None,
            is_local: false,
            journal_seq: self.disk.journal_seq(),
            opened_journal_seq: self.opened_seq,
            frontends,
            zone: String::new(),
            virtual_nodes,
            version: String::new(),
            symptoms: Vec::new(),
            jobs: Vec::new(),
            report: Report { database_commits: true, ..Report::default() },
        })
    }

    /// Returns the boot generation that the worker got when it last opened its store.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the uuid and boot generation of the worker's data.
    pub(crate) fn life_of_data(&self) -> (&str, u64) {
        (&self.voter.uuid, self.generation)
    }

    /// Returns the durable state of the worker's ring register, as far as the worker knows it, or `None` while the
    /// worker is down or its replica is closed.
    pub(crate) fn register(&self) -> Option<&RegisterState> {
        self.process.as_ref().filter(|p| p.replica.is_open()).map(|p| p.acceptor.state())
    }

    pub(crate) fn decide(&mut self, envelope: Envelope) {
        if let Some(process) = &mut self.process {
            process.acceptor.submit(envelope);
        }
    }

    /// Returns the high-water marks that this worker has stored for other workers, or `None` if they cannot be read.
    pub(crate) fn recall(&self) -> Option<Vec<HighWaterMark>> {
        let memory = self.process.as_ref()?.store.recall().now_or_never()?.ok()?;
        Some(memory.witnesses)
    }

    pub(crate) fn remember(&self, witnesses: Vec<HighWaterMark>) -> Option<()> {
        let memory = PeerProgress { witnesses, ..PeerProgress::default() };
        self.process.as_ref()?.store.remember(memory).now_or_never()?.ok()
    }
}
