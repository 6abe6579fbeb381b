//! An application whose SQL transactions send commands, and the check that each has run once and in its order.
//!
//! The transactions overlap, so they commit in another order than they began. Each pushes its number twice to one of a few
//! lists, and some also send a command that fails.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tercet_outbox::Outbox;
use tercet_outbox::memory::{MemoryOutbox, State};
use tokio::time::{Instant, sleep};

use super::connection::call_owner;
use super::recovery::retry;
use crate::history::TAGS;
use crate::os::random::{chance, millis, within};
use crate::run::{Run, Violation};
use crate::trace::note;

const LISTS: usize = 3;
const SESSIONS: usize = 4;

/// Whether this seed has an outbox, unless the command line asks for something else. One in three runs `tercet serve`.
pub(crate) fn has_seed(seed: u64) -> bool {
    matches!(seed % 20, 4 | 14 | 17)
}

fn key(list: usize) -> String {
    format!("{{{}}}outbox", TAGS[list])
}

/// A transaction that has committed. Its times are [unique numbers](Run::unique), and so is its name.
#[derive(Clone, Copy)]
struct Committed {
    list: usize,
    last_sent_at: u64,
    committed_at: u64,
    has_failing_command: bool,
    /// Whether the database has gone back to a time before the commit. The commands may have run by then.
    is_lost: bool,
}

/// The application's database, and the record of its transactions.
pub(crate) struct Application {
    database: MemoryOutbox,
    /// Whether requests to the database are sometimes lost.
    is_flaky: Arc<AtomicBool>,
    committed: Mutex<BTreeMap<u64, Committed>>,
}

/// An earlier state of the application's database, and its time.
pub(crate) struct Backup(State, u64);

impl Application {
    pub(crate) fn new(holds_keys: bool) -> Self {
        let is_flaky = Arc::new(AtomicBool::new(false));
        let flaky = is_flaky.clone();
        let wire = move || (!(flaky.load(Ordering::Relaxed) && chance(0.02))).then(|| millis(0.1, 30.0));
        Self {
            database: MemoryOutbox::new(holds_keys, Arc::new(wire)),
            is_flaky,
            committed: Mutex::default(),
        }
    }

    pub(crate) fn back_up(&self, run: &Run) -> Backup {
        Backup(self.database.state().clone(), run.unique())
    }

    pub(crate) fn restore(&self, Backup(state, at): Backup) {
        note!("FAULT the outbox goes back");
        self.database.restore(state);
        self.committed.lock().values_mut().for_each(|it| it.is_lost |= it.committed_at > at);
    }

    async fn transact(&self, run: &Run) {
        let (transaction, number, list) = (self.database.begin(), run.unique(), within(0..LISTS));
        let has_failing_command = chance(0.1);
        for _ in 0..2 {
            sleep(millis(0.1, 200.0)).await;
            self.database.send(transaction, 0, &format!("RPUSH {} {number}", key(list)));
        }
        if has_failing_command {
            self.database.send(transaction, 0, &format!("INCRBY {} {number}", key(list)));
        }
        let last_sent_at = run.unique();
        sleep(millis(0.1, 500.0)).await;
        if self.database.end(transaction, chance(0.85)) {
            note!("the SQL transaction {number} commits");
            let committed_at = run.unique();
            let committed =
                Committed { list, last_sent_at, committed_at, has_failing_command, is_lost: false };
            self.committed.lock().insert(number, committed);
        }
    }

    /// Commits a transaction at once, and returns its id.
    fn commit_now(&self, run: &Run) -> i64 {
        let (transaction, number, list) = (self.database.begin(), run.unique(), 0);
        (0..2).for_each(|_| self.database.send(transaction, 0, &format!("RPUSH {} {number}", key(list))));
        let last_sent_at = run.unique();
        assert!(self.database.end(transaction, true));
        let committed_at = run.unique();
        let committed =
            Committed { list, last_sent_at, committed_at, has_failing_command: false, is_lost: false };
        self.committed.lock().insert(number, committed);
        transaction.xid
    }

    /// Fails over to a replica that lags. Before any relay can poll, transactions then use all lost ids again, and one
    /// more. A poll that builds on the last one finds only the later of them, and so runs those out of order.
    async fn fail_over(&self, run: &Run) {
        let backup = self.back_up(run);
        self.commit_now(run);
        sleep(millis(10.0, 1_000.0)).await;
        let last_lost = self.commit_now(run);
        self.restore(backup);
        while self.commit_now(run) <= last_lost {}
    }

    /// Judges the contents of one list.
    fn judge(&self, list: usize, pushed: &[u64]) -> Result<(), String> {
        let committed = self.committed.lock();
        let (mut ran, mut last_sent_at) = (BTreeMap::new(), 0);
        for pair in pushed.chunks(2) {
            let number = pair[0];
            let Some(it) = committed.get(&number) else {
                return Err(format!("{number} ran without a commit"));
            };
            if pair != [number; 2] {
                return Err(format!("the commands of {number} did not run together"));
            }
            if ran.insert(number, ()).is_some() {
                return Err(format!("{number} ran twice"));
            }
            if it.committed_at < last_sent_at && !it.is_lost {
                return Err(format!("{number} ran after a transaction that sent a command after its commit"));
            }
            last_sent_at = last_sent_at.max(it.last_sent_at);
        }
        let failed = self.database.state().failed.clone();
        for (number, it) in committed.iter().filter(|(_, it)| it.list == list && !it.is_lost) {
            if !ran.contains_key(number) {
                return Err(format!("{number} has committed, but has not run"));
            }
            let failures = failed.iter().filter(|(row, _)| row.words[2] == number.to_string()).count();
            if failures != usize::from(it.has_failing_command) {
                return Err(format!("{number} has {failures} failed commands"));
            }
        }
        Ok(())
    }
}

/// Returns the outbox for the frontend on this machine. Copies and foreigners have none.
pub(crate) fn of(run: &Run, machine: usize) -> Option<Arc<dyn Outbox>> {
    let application = run.application.as_ref().filter(|_| machine < run.scenario.frontends)?;
    Some(Arc::new(application.database.clone()))
}

/// Runs the application until the faults end. In a cluster, its database also fails over to replicas that lag.
pub(super) async fn work(run: Arc<Run>) {
    let Some(application) = &run.application else { return };
    application.is_flaky.store(!run.scenario.faults.is_empty(), Ordering::Relaxed);
    let sessions = (0..SESSIONS).map(|_| async {
        loop {
            application.transact(&run).await;
            sleep(millis(1.0, 300.0)).await;
        }
    });
    let failovers = async {
        while !run.scenario.has_one_database && !run.scenario.faults.is_empty() {
            run.sleep_until_event(Duration::from_secs(4)).await;
            application.fail_over(&run).await;
        }
    };
    run.calm
        .run_until_cancelled(async { tokio::join!(futures_util::future::join_all(sessions), failovers) })
        .await;
    application.is_flaky.store(false, Ordering::Relaxed);
}

/// Waits until the outbox is empty, and judges the lists. Then it gives the failed commands up, as an operator would.
pub(super) async fn check(run: &Arc<Run>, deadline: Instant) -> Result<(), String> {
    let Some(application) = &run.application else { return Ok(()) };
    let is_empty = || {
        let waiting = application.database.state().pending.len();
        std::future::ready((waiting == 0).ok_or_else(|| format!("{waiting} transactions stay in the outbox")))
    };
    retry(deadline, is_empty).await?;
    for list in 0..LISTS {
        let pushed = retry(deadline, || async {
            let reply = call_owner(run.clone(), format!("LRANGE {} 0 -1", key(list))).await;
            reply.numbers().ok_or_else(|| format!("{} cannot be read: {reply:?}", key(list)))
        })
        .await?;
        let pushed = Vec::from_iter(pushed.into_iter().map(|number| number as u64));
        if let Err(why) = application.judge(list, &pushed) {
            run.report(Violation::Outbox, format!("the SQL transaction {why}"));
        }
    }
    application.database.state().failed.clear();
    Ok(())
}
