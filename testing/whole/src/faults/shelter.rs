//! Keeps other faults away from some machines for a moment. Clones and restored disks are survived
//! only under conditions, and this brings those about while the other machines go on failing.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::time::sleep;

use super::RECONNECT_TIME;
use crate::os::clock;
use crate::os::random::millis;

/// By machine. The locks are taken in rising order, so no two faults wait for each other.
pub(crate) struct Shelters(Vec<Machine>);

#[derive(Default)]
struct Machine {
    /// Faults share it, and a shelter has it alone.
    access: RwLock<()>,
    /// When the machine has got over its faults.
    recovered_at: Mutex<Duration>,
}

impl Shelters {
    pub(crate) fn new(machines: usize) -> Self {
        Self((0..machines).map(|_| Machine::default()).collect())
    }

    /// Waits until a fault may hit these machines. It has to hold the result while it lasts.
    pub(crate) async fn expose(&self, machines: &BTreeSet<usize>) -> Vec<RwLockReadGuard<'_, ()>> {
        let (asked, mut guards) = (clock::now(), Vec::new());
        for machine in machines {
            guards.push(self.0[*machine].access.read().await);
        }
        // The faults that have waited would otherwise all begin together.
        if clock::now() > asked {
            sleep(millis(1.0, 1_000.0)).await;
        }
        guards
    }

    /// Waits until a fault may hit this machine, for a fault that takes no time. The caller must cause the fault at
    /// once.
    pub(super) async fn strike(&self, machine: usize) {
        let victims = BTreeSet::from([machine]);
        let _exposed = self.expose(&victims).await;
        self.allow_recovery(&victims, RECONNECT_TIME);
    }

    /// Waits for the faults of these machines to end. No other begins until the result is dropped.
    pub(crate) async fn shelter(&self, machines: &BTreeSet<usize>) -> Vec<RwLockWriteGuard<'_, ()>> {
        let mut guards = Vec::new();
        for machine in machines {
            guards.push(self.0[*machine].access.write().await);
        }
        guards
    }

    /// Notes that the machines may take so long to be in touch with all others.
    pub(crate) fn allow_recovery(&self, machines: &BTreeSet<usize>, time: Duration) {
        for machine in machines {
            let mut recovered_at = self.0[*machine].recovered_at.lock();
            *recovered_at = (*recovered_at).max(clock::now() + time);
        }
    }

    pub(super) async fn await_recovery(&self, machines: &BTreeSet<usize>) {
        let latest = machines.iter().map(|machine| *self.0[*machine].recovered_at.lock()).max();
        sleep(latest.unwrap_or_default().saturating_sub(clock::now())).await;
    }
}
