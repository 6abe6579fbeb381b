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
    /// The latest time that the driver has passed in, on the driver's clock. It never goes back.
    now: Duration,
    /// The time at which each holder's lease ends on each partition. The vectors are indexed by partition.
    ends: BTreeMap<Incarnation, Vec<Duration>>,
    /// The time until which leases granted before the store was opened may last. Their holders are unknown, so every
    /// frontend waits for them.
    inherited_end: Duration,
    /// The earliest end of a lease that a request is waiting for, or `None` if no request waits.
    timer: Option<Duration>,
    /// The longest lease that may be granted. The store has at least this length on record, so a restarted worker waits
    /// long enough. No granted lease has longer to run.
    recorded: Duration,
    /// The lease length that should be on record: the longest one requested since the last holder gave its lease back.
    wanted: Duration,
    /// The lease length that is being written to the store, or `None` if no such write is running.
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

    /// Whether a frontend other than `promised` may still hold a lease on the partition. If so, sets the lease timer to
    /// fire no later than that lease's end.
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
    /// Whether this waiting request must also wait for other frontends' leases to end. It must if its answer leads to
    /// writes that a lease's holder would not know of: a prepare, or a scan in a joint epoch.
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
    /// Adopts the lease length that the store has on record, and assumes that unknown frontends hold leases for that
    /// long from `now_us`. Call it with each [`Self::open`].
    pub fn inherit_leases(&mut self, recorded: Duration, now_us: u64) {
        self.leases.at(now_us);
        self.leases.recorded = recorded;
        if !mutants::on(Mutant::LeaseForgotten) {
            self.leases.inherited_end = self.leases.now + recorded;
        }
    }

    /// Grants or renews a read lease on the partitions that are promised to the holder, and returns the granted length.
    /// That is at most the length on record in the store, and may be zero. A request for length zero gives the lease
    /// back.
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

    /// Returns the time, on the driver's clock, until which other frontends would wait for `holder`'s lease on the
    /// partition. Leases inherited from before the store was opened count too.
    pub fn lease_end(&self, id: PartitionId, holder: Incarnation) -> Duration {
        let granted = self.leases.ends.get(&holder).map_or(Duration::ZERO, |ends| ends[id.index()]);
        granted.max(self.leases.inherited_end)
    }

    /// Returns the time, on the driver's clock, at which to call [`Self::on_lease_timer`]. Returns `None` if no request
    /// waits for the end of a lease.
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

    /// Returns the lease length that the driver should write to the store, if a write is due. Call
    /// [`Self::on_lease_record`] when the write has ended.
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
