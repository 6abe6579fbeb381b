//! Keeps other faults away from some machines for a moment. The cluster survives clones and restored disks only if
//! certain machines are healthy at the time. A *shelter* ensures that, while the other machines go on failing.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::time::sleep;

use super::RECONNECT_TIME;
use crate::os::clock;
use crate::os::random::millis;

/// The locks that keep faults away from sheltered machines, indexed by machine. They are taken in rising order, so no
/// two faults wait for each other.
pub(crate) struct Shelters(Vec<Machine>);

#[derive(Default)]
struct Machine {
    /// The machine's lock, which each fault holds shared while it lasts, and a shelter holds exclusively.
    access: RwLock<()>,
    /// The simulated time by which the machine will have recovered from its faults so far.
    recovered_at: Mutex<Duration>,
}

impl Shelters {
    pub(crate) fn new(machines: usize) -> Self {
        Self((0..machines).map(|_| Machine::default()).collect())
    }

    /// Waits until none of these machines is sheltered, so that a fault may hit them. The caller must hold the returned
    /// guards while the fault lasts.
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

    /// Waits for the faults of these machines to end, and then shelters the machines: no other fault hits them until
    /// the returned guards are dropped.
    pub(crate) async fn shelter(&self, machines: &BTreeSet<usize>) -> Vec<RwLockWriteGuard<'_, ()>> {
        let mut guards = Vec::new();
        for machine in machines {
            guards.push(self.0[*machine].access.write().await);
        }
        guards
    }

    /// Records that these machines may need `time`, counted from the present, to be in touch with all others again.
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
