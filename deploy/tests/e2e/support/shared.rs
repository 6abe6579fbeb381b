//! One default cluster of four workers, shared by all tests that need nothing special.
//!
//! Tests that touch only their own keys run concurrently ([`shared`]). A test that empties the
//! store, counts keys or kills parts runs exclusively ([`alone`]), and must leave the cluster
//! healthy. If it fails, the cluster is discarded and the next test gets a new one. The cluster
//! stops with the last test that uses it.

use std::ops::Deref;
use std::sync::{Arc, Weak};

use tokio::sync::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::Cluster;

static CLUSTER: Mutex<Weak<Cluster>> = Mutex::const_new(Weak::new());
static TURN: RwLock<()> = RwLock::const_new(());

/// Shared access to the cluster.
pub(crate) struct Shared {
    cluster: Arc<Cluster>,
    _turn: RwLockReadGuard<'static, ()>,
}

/// Exclusive access to the cluster.
pub(crate) struct Alone {
    cluster: Option<Arc<Cluster>>,
    _turn: RwLockWriteGuard<'static, ()>,
}

pub(crate) async fn shared() -> Shared {
    // Hold a reference while waiting, so that the cluster does not stop between two tests.
    let _kept = CLUSTER.lock().await.upgrade();
    let turn = TURN.read().await;
    Shared { cluster: cluster().await, _turn: turn }
}

pub(crate) async fn alone() -> Alone {
    let _kept = CLUSTER.lock().await.upgrade();
    let turn = TURN.write().await;
    Alone { cluster: Some(cluster().await), _turn: turn }
}

/// Exclusive use of the machine, for tests whose own clusters keep it busy. Neither another such test nor one
/// of the shared cluster runs meanwhile.
pub(crate) async fn turn() -> RwLockWriteGuard<'static, ()> {
    TURN.write().await
}

async fn cluster() -> Arc<Cluster> {
    let mut slot = CLUSTER.lock().await;
    if let Some(cluster) = slot.upgrade() {
        return cluster;
    }
    // On a slow machine, a worker that a test has stopped would be replaced, and its return would take
    // minutes. The tests of healing have clusters of their own for that.
    let cluster = Arc::new(Cluster::start_with_env(&[], &[("TERCET_HEARTBEAT_TIMEOUT", "60s")]).await);
    cluster.wait_until_whole().await;
    *slot = Arc::downgrade(&cluster);
    cluster
}

impl Deref for Shared {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl Deref for Alone {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        self.cluster.as_ref().expect("held until dropped")
    }
}

impl Drop for Alone {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // Print the logs now and not when the cluster is dropped, since a waiting test may
            // still hold it.
            self.print_logs();
            // Other tests are waiting for their turn, so the slot is unlocked, or locked by one
            // that still considers the old cluster good.
            if let Ok(mut slot) = CLUSTER.try_lock() {
                *slot = Weak::new();
            }
        }
        self.cluster = None;
    }
}
