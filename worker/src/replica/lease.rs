//! Read leases: while one lasts, no other frontend takes its partitions over. See `docs/protocol/reads.md#read-leases`.
//!
//! Times are on the driver's clock, like [`super::Ticket::arrived_us`]. A clock that stands still only makes
//! others wait longer.

use std::collections::BTreeMap;
use std::time::Duration;

use tercet_common::message::{LEASE_MAX, LeaseRequest};
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Incarnation, PartitionId};

use super::Replica;
use super::partition::Continuation;
use crate::store::StoreError;

const RECORD_RETRY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Leases {
    /// The latest time that the driver has named.
    now: Duration,
    /// When each holder's lease ends, by partition.
    ends: BTreeMap<Incarnation, Vec<Duration>>,
    /// Leases from before the store was opened may last until then. Their holders are unknown.
    inherited_end: Duration,
    /// The earliest end that a request waits for.
    timer: Option<Duration>,
    /// The store has at least this length on record, and no lease has longer to run.
    recorded: Duration,
    /// The longest length asked for since the last lease was given back.
    wanted: Duration,
    /// The length that is being stored.
    recording: Option<Duration>,
    retry_at: Duration,
}

impl Leases {
    pub(super) fn at(&mut self, now_us: u64) {
        self.now = self.now.max(Duration::from_micros(now_us));
    }

    pub(super) fn is_record_due(&self) -> bool {
        let may_lower = self.now >= self.inherited_end || mutants::on(Mutant::LeaseRecordLowered);
        (self.wanted > self.recorded || self.wanted < self.recorded && may_lower)
            && self.recording.is_none()
            && self.now >= self.retry_at
    }

    /// Whether another frontend than `promised` may hold a lease on the partition. If so, the timer is set.
    pub(super) fn wait_for_others(&mut self, id: PartitionId, promised: Incarnation) -> bool {
        let others = self.ends.iter().filter(|(holder, _)| **holder != promised);
        let end = others.map(|(_, ends)| ends[id.index()]).fold(self.inherited_end, Duration::max);
        if end > self.now {
            self.timer = Some(self.timer.map_or(end, |timer| timer.min(end)));
        }
        end > self.now
    }
}

impl Continuation {
    /// Whether its answer leads to writes that the holder of a lease would not know of.
    pub(super) fn waits_for_leases(&self, is_joint: bool) -> bool {
        match self {
            Self::AnswerPrepared => !mutants::on(Mutant::ClaimPastLease),
            // After the copy, the partition has quorums that know of no lease.
            Self::Scan(_) => is_joint && !mutants::on(Mutant::CopyPastLease),
            Self::Read { .. } | Self::Change(_) => false,
        }
    }
}

impl Replica {
    /// Takes the length that the store has on record. Call it with each [`Self::open`].
    pub fn inherit_leases(&mut self, recorded: Duration, now_us: u64) {
        self.leases.at(now_us);
        self.leases.recorded = recorded;
        if !mutants::on(Mutant::LeaseForgotten) {
            self.leases.inherited_end = self.leases.now + recorded;
        }
    }

    /// Returns the length that is granted.
    pub(super) fn lease(&mut self, LeaseRequest { holder, length }: LeaseRequest) -> Duration {
        let (leases, length) = (&mut self.leases, length.min(LEASE_MAX));
        leases.ends.retain(|_, ends| ends.iter().any(|end| *end > leases.now));
        if length.is_zero() {
            self.take_lease_back(holder);
            return Duration::ZERO;
        }
        leases.wanted = leases.wanted.max(length);
        let granted = if mutants::on(Mutant::LeaseUnrecorded) { length } else { length.min(leases.recorded) };
        let until = leases.now + granted;
        let ends = leases.ends.entry(holder).or_insert_with(|| vec![Duration::ZERO; self.partitions.len()]);
        for (end, partition) in ends.iter_mut().zip(&self.partitions) {
            if partition.promise.term.incarnation == holder || mutants::on(Mutant::RenewalPastClaim) {
                *end = until.max(*end);
            }
        }
        granted
    }

    fn take_lease_back(&mut self, holder: Incarnation) {
        self.leases.ends.remove(&holder);
        if self.leases.ends.is_empty() {
            self.leases.wanted = Duration::ZERO;
        }
        self.release_lease_waiters();
    }

    /// Until when other frontends would wait for this one's lease on the partition.
    pub fn lease_end(&self, id: PartitionId, holder: Incarnation) -> Duration {
        let granted = self.leases.ends.get(&holder).map_or(Duration::ZERO, |ends| ends[id.index()]);
        granted.max(self.leases.inherited_end)
    }

    /// When to call [`Self::on_lease_timer`]. `None`: no request waits for the end of a lease.
    pub fn lease_timer(&self) -> Option<Duration> {
        self.leases.timer
    }

    pub fn on_lease_timer(&mut self, now_us: u64) {
        self.leases.at(now_us);
        self.release_lease_waiters();
    }

    fn release_lease_waiters(&mut self) {
        if self.leases.timer.take().is_some() {
            PartitionId::all().take(self.partitions.len()).for_each(|id| self.release(id));
        }
    }

    /// The length to put on record now, if any. Call [`Self::on_lease_record`] when that has ended.
    pub fn next_lease_record(&mut self) -> Option<Duration> {
        let length = self.work().lease_record.then_some(self.leases.wanted)?;
        // From here on the store may hold either length.
        self.leases.recorded = self.leases.recorded.min(length);
        self.leases.recording = Some(length);
        Some(length)
    }

    pub fn on_lease_record(&mut self, outcome: Result<(), StoreError>) {
        let Some(length) = self.leases.recording.take() else { return };
        match outcome {
            Ok(()) => self.leases.recorded = length,
            Err(StoreError::Unreachable(_) | StoreError::Refused(_) | StoreError::Broken(_)) => self.lose(),
            Err(_) => self.leases.retry_at = self.leases.now + RECORD_RETRY,
        }
    }
}
