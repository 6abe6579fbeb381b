use std::time::Duration;

use tercet_common::message::{LEASE_MAX, LeaseRequest};

use super::*;

const LENGTH_US: u64 = 100_000;
const LENGTH: Duration = Duration::from_micros(LENGTH_US);

fn lease(holder: u64, length: Duration) -> ReplicaRequest {
    ReplicaRequest::Promises { since: 0, lease: Some(LeaseRequest { holder: Incarnation(holder), length }) }
}

impl Rig {
    /// Creates a rig in which the owner of `term(1)` holds a lease from time 0.
    fn leased() -> Self {
        let mut rig = Self::new();
        rig.granted(LENGTH);
        rig.replica.next_lease_record();
        rig.replica.on_lease_record(Ok(()));
        assert_eq!(rig.granted(LENGTH), LENGTH);
        rig
    }

    fn granted(&mut self, length: Duration) -> Duration {
        let ReplicaReply::Promises(told) = self.ask(lease(1, length)) else { panic!("not the promises") };
        told.lease
    }

    fn prepare_durably(&mut self, promise: Promise) {
        self.submit(prepare(promise));
        self.keep_promises();
    }

    fn is_prepared_at(&mut self, now_us: u64) -> bool {
        self.replica.on_lease_timer(now_us);
        self.answers().iter().any(|(_, reply)| matches!(reply, ReplicaReply::Prepared { .. }))
    }
}

#[test]
pub(super) fn a_rival_waits_for_the_lease_and_for_no_renewal() {
    let mut rig = Rig::leased();
    rig.prepare_durably(term(2));
    assert!(!rig.is_prepared_at(LENGTH_US - 1));
    rig.granted(LENGTH);
    assert_eq!(rig.replica.lease_timer(), Some(LENGTH));
    assert!(rig.is_prepared_at(LENGTH_US));
    assert_eq!(rig.replica.lease_timer(), None);
}

#[test]
pub(super) fn a_copy_waits_until_the_holder_has_entered_its_epoch() {
    let mut rig = Rig::leased();
    rig.replica.set_membership(membership(2, &ConfiguredRole::Stays));
    rig.submit(sync(SyncRequest::Look { partition: partition(), epoch: Epoch(2), hashes: Vec::new() }));
    rig.keep_promises();
    assert!(!rig.replica.work().scan);
    rig.prepare_durably(promise_in(2, 1));
    assert!(rig.replica.work().scan && rig.is_prepared_at(0));
}

#[test]
fn only_its_holder_gives_a_lease_back() {
    let mut rig = Rig::leased();
    rig.prepare_durably(term(2));
    rig.submit(lease(3, Duration::ZERO));
    assert!(!rig.is_prepared_at(0));
    assert_eq!(rig.replica.next_lease_record(), None);
    rig.submit(lease(1, Duration::ZERO));
    assert!(rig.is_prepared_at(0));
    assert_eq!(rig.replica.next_lease_record(), Some(Duration::ZERO));
    assert_eq!(rig.granted(LENGTH), Duration::ZERO, "the record may be lowered already");
}

#[test]
pub(super) fn a_lease_is_no_longer_than_the_recorded_length() {
    let mut rig = Rig::leased();
    assert_eq!(rig.granted(Duration::MAX), LENGTH);
    assert_eq!(rig.replica.next_lease_record(), Some(LEASE_MAX));
    rig.replica.on_lease_record(Err(StoreError::DiskFull("no space".into())));
    assert_eq!((rig.granted(Duration::MAX), rig.replica.next_lease_record()), (LENGTH, None));
    rig.replica.on_lease_timer(1_000_000);
    assert_eq!(rig.replica.next_lease_record(), Some(LEASE_MAX));
    rig.replica.on_lease_record(Ok(()));
    assert_eq!(rig.granted(Duration::MAX), LEASE_MAX);
}

#[test]
pub(super) fn a_restart_waits_out_the_recorded_lease_and_clears_it() {
    let mut rig = Rig::new();
    rig.replica.inherit_leases(LENGTH, 7);
    rig.prepare_durably(term(2));
    assert!(!rig.is_prepared_at(LENGTH_US + 6));
    assert_eq!(rig.replica.next_lease_record(), None);
    assert!(rig.is_prepared_at(LENGTH_US + 7));
    assert_eq!(rig.replica.next_lease_record(), Some(Duration::ZERO));
}
