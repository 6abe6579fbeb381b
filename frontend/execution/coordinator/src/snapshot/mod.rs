//! Snapshots: all keys as they were at one moment, read page by page while clients write.
//!
//! A snapshot is copy-on-write. After its moment, the **cut**, the first write to a key that has
//! not been read yet saves the old value. The reader walks the live keys, skips those that were
//! overwritten, and gets the saved values in their place.
//!
//! Every write holds a [`Ticket`] from submission to completion, so a snapshot can wait for writes
//! without ever holding one up:
//!
//! 1. Register, and wait for older tickets. From here on every write knows the value it replaces.
//! 2. Cut, and wait for older tickets. From here on reads see all that was decided before the cut.
//!
//! A snapshot lives in one frontend's memory. Whatever changes keys without showing their old
//! values, such as a flush, must abort it. With several shards it has those of its frontend, and
//! ends when one of them comes or goes.

mod coverage;
pub mod media_types;
mod read;
mod survey;
#[cfg(test)]
mod tests;
mod ticket;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tercet_common::UnixMillis;
use tercet_hub::Hub;
use tercet_ring::Partitions;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use self::coverage::Coverage;
pub use self::coverage::{PART_BYTES, Page};
use self::survey::Survey;
pub(crate) use self::ticket::Inclusion;
pub use self::ticket::Ticket;
use crate::databases::numbering::Numbering;
use crate::engine::Fence;
use crate::{Busy, OpError};

const SNAPSHOTS_MAX: usize = 8;
/// A snapshot that nobody reads for this long is closed.
const IDLE_MAX: Duration = Duration::from_mins(10);
/// How often a snapshot that nobody reads checks whether it has to give its memory up.
const IDLE_CHECK: Duration = Duration::from_secs(1);
/// How long a new snapshot waits for writes in flight.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    #[error("the snapshot is gone: {0}")]
    Gone(&'static str),
    #[error("{SNAPSHOTS_MAX} snapshots are open already")]
    TooMany,
    #[error("the next page of the snapshot is {next}")]
    WrongPage { next: u64 },
    /// A read of the cluster has failed. The snapshot stays open, so the same request may be repeated.
    #[error(transparent)]
    Op(#[from] OpError),
}

/// Identifies which keys a frontend serves, and in which tenure. If the scope differs at a later time, the frontend
/// may have missed writes in between, and its snapshots are invalid.
#[derive(Clone, PartialEq, Eq)]
enum Scope {
    All {
        incarnation: String,
    },
    /// The frontend serves the shards `own`. The counter `arrivals` reveals a shard that has left and come back.
    Shards {
        own: Vec<Partitions>,
        arrivals: u64,
    },
}

impl Scope {
    fn partitions(&self) -> Vec<Partitions> {
        match self {
            Self::All { .. } => vec![Partitions::ALL],
            Self::Shards { own, .. } => own.clone(),
        }
    }
}

struct Snapshot {
    id: String,
    scope: Scope,
    coverage: Mutex<Coverage>,
    /// Locked exclusively while the snapshot is cut, and shared while a write reports its changes. See
    /// [`Ticket::hold_cuts`].
    cutting: RwLock<()>,
    /// The fence of a snapshot that a reader of the change queue continues. If it is set, a page counts only if the
    /// fence has held while it was read.
    fence: Mutex<Option<Fence>>,
    /// Whether the keys of the last page lay so close together that the next one is scanned without a listing.
    is_dense: AtomicBool,
    survey: Mutex<Survey>,
    /// The number of the next page, and the page before it. That is kept in case its reply is lost, until the next one
    /// is asked for.
    progress: tokio::sync::Mutex<(u64, Option<Arc<Page>>)>,
    /// The client that has used the snapshot last, and when it did. `None` if the frontend reads the snapshot itself.
    reader: Mutex<Option<(Weak<dyn Send + Sync>, Instant)>>,
    activity: Notify,
}

impl Snapshot {
    /// When the snapshot was used last, if its client has disconnected since. The client may come back, so the
    /// snapshot stays open until its place or its memory is needed.
    fn abandoned_after(&self) -> Option<Instant> {
        self.reader.lock().as_ref().filter(|(client, _)| client.strong_count() == 0).map(|(_, used)| *used)
    }
}

/// The open snapshots of a frontend. Cheap to clone.
#[derive(Clone, Default)]
pub struct Snapshots(Arc<RwLock<Ticket>>);

impl Snapshots {
    /// Returns a ticket for a write. The write must take it before it is submitted, and hold it until it has ended.
    pub fn ticket(&self) -> Ticket {
        self.0.read().clone()
    }

    /// Waits for the writes and transactions that are under way.
    pub async fn drain(&self) {
        let older_writes = self.0.write().renew(|_| {});
        older_writes.ended().await;
    }

    /// Opens a snapshot, and returns its id and its moment. `at_cut` is called at that moment, while no write is
    /// decided, and returns the numbering of the databases.
    async fn begin(
        &self,
        scope: Scope,
        fence: Option<Fence>,
        hub: &Hub,
        at_cut: impl FnOnce() -> Numbering,
    ) -> Result<(String, UnixMillis), SnapshotError> {
        let snapshot = Arc::new(Snapshot {
            id: format!("{:032x}", rand::random::<u128>()),
            coverage: Mutex::new(Coverage::new(scope.partitions(), hub.memory().clone())),
            scope,
            cutting: RwLock::default(),
            fence: fence.into(),
            is_dense: AtomicBool::new(false),
            survey: Mutex::default(),
            progress: tokio::sync::Mutex::default(),
            reader: Mutex::default(),
            activity: Notify::new(),
        });
        self.make_place();
        let older_writes = {
            let mut ticket = self.0.write();
            if ticket.snapshots().len() >= SNAPSHOTS_MAX {
                return Err(SnapshotError::TooMany);
            }
            ticket.renew(|open| open.push(snapshot.clone()))
        };
        tokio::spawn(self.clone().end_when_idle(snapshot.clone(), hub.clone()));
        let cut = async {
            older_writes.ended().await;
            {
                let _no_write_decides = snapshot.cutting.write();
                snapshot.coverage.lock().cut(at_cut());
            }
            let moment = UnixMillis::now();
            self.drain().await;
            moment
        };
        match timeout(BEGIN_TIMEOUT, cut).await {
            Ok(moment) => Ok((snapshot.id.clone(), moment)),
            Err(_) => {
                self.end(&snapshot.id);
                Err(OpError::Busy(Busy::EarlierCommands).into())
            }
        }
    }

    /// Notes that a client uses a snapshot. It counts as connected for as long as `client` exists.
    pub fn used_by(&self, id: &str, client: Weak<dyn Send + Sync>) {
        if let Some(snapshot) = self.find(id) {
            *snapshot.reader.lock() = Some((client, Instant::now()));
        }
    }

    /// If all places are taken, closes the snapshot that has been abandoned for longest.
    fn make_place(&self) {
        let open = self.0.read().snapshots().to_vec();
        let oldest = open.iter().filter_map(|it| Some((it.abandoned_after()?, &it.id))).min();
        if let Some((_, id)) = oldest.filter(|_| open.len() >= SNAPSHOTS_MAX) {
            self.end(id);
        }
    }

    /// Closes a snapshot, if it is open.
    pub fn end(&self, id: &str) {
        if let Some(snapshot) = self.find(id) {
            // Later writes save nothing, so a read that is under way must not complete.
            snapshot.coverage.lock().abort("it was closed");
            self.0.write().renew(|open| open.retain(|other| other.id != id));
            snapshot.activity.notify_one();
        }
    }

    /// The urgency of the most urgent snapshot. It counts for all of them, since they take their steps in turn.
    fn urgency(&self) -> f64 {
        let open = self.0.read().snapshots().to_vec();
        open.iter().map(|snapshot| snapshot.coverage.lock().urgency()).fold(0.0, f64::max)
    }

    fn find(&self, id: &str) -> Option<Arc<Snapshot>> {
        self.0.read().snapshots().iter().find(|snapshot| snapshot.id == id).cloned()
    }

    /// Closes a snapshot once nobody has read it for long, or once it is abandoned and memory is short. Frees its last
    /// page however it is closed.
    async fn end_when_idle(self, snapshot: Arc<Snapshot>, hub: Hub) {
        let mut read_at = Instant::now();
        while self.find(&snapshot.id).is_some() {
            let refusals = hub.ledger().refusals();
            if timeout(IDLE_CHECK, snapshot.activity.notified()).await.is_ok() {
                read_at = Instant::now();
            } else if read_at.elapsed() >= IDLE_MAX
                || hub.ledger().refusals() != refusals && snapshot.abandoned_after().is_some()
            {
                self.end(&snapshot.id);
            }
        }
        // Older tickets keep the snapshot alive, and their transactions may be waiting for the memory of its page.
        snapshot.progress.lock().await.1 = None;
    }
}
