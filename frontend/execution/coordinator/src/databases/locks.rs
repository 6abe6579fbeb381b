//! A readers-writer lock on each client database.
//!
//! A command shares the locks of its keys' databases until it has ended. A flush or a swap takes
//! them exclusively, so it meets no command half done. Commands that arrive meanwhile start in
//! their order afterwards. There is one exclusive holder at a time, so they cannot deadlock.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use hashbrown::HashMap;
use parking_lot::RwLock;
use smallvec::SmallVec;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Database, Databases, Key};
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::api::{Busy, OpError};

/// How long a flush or a swap waits for earlier holders of the exclusive lock. It then waits up to
/// [`DRAIN_TIMEOUT`] for the commands under way.
const TURN_TIMEOUT: Duration = Duration::from_mins(1);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long commands wait for an exclusive holder once it has its databases. After that they are refused until it ends.
const HOLD_TIMEOUT: Duration = Duration::from_secs(30);

/// A shared lock on one database. The channel carries no values: it closes when the last holder drops its
/// share, which wakes an exclusive locker.
type LockShare = Arc<watch::Sender<()>>;
pub(crate) type Shares = SmallVec<LockShare, 1>;
pub(crate) type DatabaseSet = SmallVec<Database, 4>;

type Start = Box<dyn FnOnce(Result<Shares, OpError>) + Send>;

pub(crate) fn databases_of(keys: &[Key]) -> DatabaseSet {
    let mut databases = DatabaseSet::new();
    for database in keys.iter().map(Key::database) {
        if let Err(at) = databases.binary_search(&database) {
            databases.insert(at, database);
        }
    }
    databases
}

#[derive(Default)]
pub(crate) struct DatabaseLocks {
    state: RwLock<State>,
    turn: Arc<Mutex<()>>,
}

#[derive(Default)]
struct State {
    shares: HashMap<Database, LockShare>,
    /// Shares that are no longer given out, but may still be held.
    draining: Vec<(Database, watch::Receiver<()>)>,
    /// The databases that are locked exclusively, and so closed to other commands.
    closed: Vec<Databases>,
    /// The commands that wait for closed databases, in order of arrival. Clients' limits on commands in
    /// flight bound their number. The mutex only makes the state `Sync`.
    waiting: parking_lot::Mutex<Vec<(DatabaseSet, Start)>>,
    is_refusing: bool,
}

fn includes(ranges: &[Databases], database: Database) -> bool {
    !database.is_hidden() && ranges.iter().any(|range| range.has(database))
}

impl State {
    fn is_open(&self, databases: &[Database]) -> bool {
        !databases.iter().any(|database| includes(&self.closed, *database))
            || mutants::on(Mutant::DatabaseLeftOpen)
    }

    fn share(&mut self, databases: &[Database]) -> Shares {
        databases.iter().map(|database| self.shares.entry(*database).or_default().clone()).collect()
    }

    /// Ends the exclusive lock, unless commands wait that have to be started first. Returns whether it has
    /// ended.
    fn try_open(&mut self) -> bool {
        let is_idle = self.waiting.get_mut().is_empty();
        if is_idle {
            self.closed = Vec::new();
        }
        is_idle
    }
}

impl DatabaseLocks {
    pub(crate) fn try_share(&self, databases: &[Database]) -> Option<Shares> {
        let existing: Option<Shares> = {
            let state = self.state.read();
            state
                .is_open(databases)
                .then(|| databases.iter().map(|at| state.shares.get(at).cloned()).collect())?
        };
        existing.or_else(|| {
            let mut state = self.state.write();
            state.is_open(databases).then(|| state.share(databases))
        })
    }

    /// Calls `start` as soon as the databases can be shared, after all that waited before it.
    pub(crate) fn share(&self, databases: &[Database], start: Start) {
        let mut state = self.state.write();
        let shares = match state.is_open(databases) {
            true => Ok(state.share(databases)),
            false if state.is_refusing => Err(OpError::Busy(Busy::Database)),
            false => return state.waiting.get_mut().push((databases.into(), start)),
        };
        drop(state);
        start(shares);
    }

    /// Locks these databases exclusively: waits for earlier exclusive holders, closes the databases, and
    /// waits for the commands under way in them. Fails as busy if either wait times out. The caller must hold
    /// no share.
    pub(crate) async fn exclude(self: &Arc<Self>, databases: Vec<Databases>) -> Result<Exclusive, OpError> {
        let turn = match self.turn.clone().try_lock_owned() {
            Ok(turn) => turn,
            Err(_) => timeout(TURN_TIMEOUT, self.turn.clone().lock_owned())
                .await
                .map_err(|_| OpError::Busy(Busy::Database))?,
        };
        let mut exclusive =
            Exclusive { locks: self.clone(), turn: Some(turn), is_settled: false.into(), deadline: None };
        let holders: Vec<_> = {
            let State { shares, draining, closed, is_refusing, .. } = &mut *self.state.write();
            (*closed, *is_refusing) = (databases, false);
            let withdrawn = shares.extract_if(|database, _| includes(closed, *database));
            draining.extend(withdrawn.map(|(database, share)| (database, share.subscribe())));
            draining.retain(|(_, holders)| holders.has_changed().is_ok());
            draining.iter().filter(|(database, _)| includes(closed, *database)).cloned().collect()
        };
        if !holders.is_empty() && !mutants::on(Mutant::DatabaseUndrained) {
            let drained = async {
                for (_, mut holders) in holders {
                    let _closed = holders.changed().await;
                }
            };
            timeout(DRAIN_TIMEOUT, drained).await.map_err(|_| OpError::Busy(Busy::EarlierCommands))?;
        }
        let locks = self.clone();
        exclusive.deadline = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            sleep(HOLD_TIMEOUT).await;
            locks.refuse_sharers();
        })));
        Ok(exclusive)
    }

    fn refuse_sharers(&self) {
        let mut state = self.state.write();
        state.is_refusing = true;
        let waiting = std::mem::take(state.waiting.get_mut());
        drop(state);
        waiting.into_iter().for_each(|(_, start)| start(Err(OpError::Busy(Busy::Database))));
    }

    /// Ends an exclusive lock by starting the waiting commands. New ones queue behind them until none is
    /// left.
    fn reopen(&self) {
        loop {
            let mut state = self.state.write();
            if state.try_open() {
                return;
            }
            let waiting = std::mem::take(state.waiting.get_mut()).into_iter();
            let admitted: Vec<_> =
                waiting.map(|(databases, start)| (state.share(&databases), start)).collect();
            drop(state);
            admitted.into_iter().for_each(|(shares, start)| start(Ok(shares)));
        }
    }
}

/// Exclusive locks on some databases. Nobody else changes the numbering while this lives, so its
/// holder may use all other databases too.
pub struct Exclusive {
    locks: Arc<DatabaseLocks>,
    turn: Option<OwnedMutexGuard<()>>,
    /// Whether it is established that no earlier write can still take effect in the locked databases. It is
    /// set before the lock's holder reads a key.
    pub(super) is_settled: AtomicBool,
    /// The task that refuses other commands after [`HOLD_TIMEOUT`].
    deadline: Option<AbortOnDropHandle<()>>,
}

impl Exclusive {
    pub(super) fn databases(&self) -> Vec<Databases> {
        self.locks.state.read().closed.clone()
    }

    pub fn covers(&self, Databases { first, last }: Databases) -> bool {
        self.locks.state.read().closed.iter().any(|range| range.has(first) && range.has(last))
    }

    /// Makes commands on the locked databases fail as busy instead of waiting, including those that wait
    /// already. This is for a lock that may be held for an unknown time.
    pub(super) fn refuse_others(&self) {
        self.locks.refuse_sharers();
    }
}

impl Drop for Exclusive {
    fn drop(&mut self) {
        // This may run in a commit's callback, where no command may start.
        if !self.locks.state.write().try_open()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let (locks, turn) = (self.locks.clone(), self.turn.take());
            runtime.spawn(async move {
                locks.reopen();
                drop(turn);
            });
        }
    }
}
