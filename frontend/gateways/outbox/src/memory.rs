//! An outbox in memory, for tests and the simulation. Its ids and snapshots behave like PostgreSQL's.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::{
    Answer, Connection, FailedRows, Listing, Location, Outbox, Reader, Row, Snapshot, TransactionId, Waiting,
};

/// Decides the fate of each request, and of each answer: it arrives after a delay, or with `None` is lost.
pub type Wire = Arc<dyn Fn() -> Option<Duration> + Send + Sync>;

/// A handle to the database. Each connection is a clone of it, and survives a [restore](Self::restore) as if it led through
/// a pooler.
#[derive(Clone)]
pub struct MemoryOutbox {
    state: Arc<Mutex<State>>,
    holds_keys: bool,
    wire: Wire,
}

/// The contents of the database.
#[derive(Clone, Default)]
pub struct State {
    life: u64,
    /// A clock that ticks whenever a transaction begins. A restore does not set it back.
    now: i64,
    last_xid: i64,
    /// The highest id of a transaction that has ended.
    last_ended: i64,
    last_row: i64,
    running: BTreeMap<TransactionId, Vec<Row>>,
    pub reader: Option<Reader>,
    pub pending: BTreeMap<TransactionId, Vec<Row>>,
    /// The failed commands, each with its reply.
    pub failed: Vec<(Row, String)>,
    /// Whether deletions fail, as they do without the permission.
    pub refuses_deletions: bool,
}

impl State {
    fn is_read_by(&self, name: &str) -> bool {
        self.reader.as_ref().is_some_and(|reader| reader.name == name)
    }
}

impl MemoryOutbox {
    pub fn new(holds_keys: bool, wire: Wire) -> Self {
        Self { state: Arc::default(), holds_keys, wire }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Begins a transaction, and gives it its id at once, as an earlier write of the application would.
    pub fn begin(&self) -> TransactionId {
        let mut state = self.state();
        state.now += 1;
        state.last_xid += 1;
        let id = TransactionId { began_at: state.now, xid: state.last_xid };
        state.running.insert(id, Vec::new());
        id
    }

    /// Sends a command whose words are separated by spaces, unless a restore has ended the transaction.
    pub fn send(&self, transaction: TransactionId, database: i16, command: &str) {
        let mut state = self.state();
        state.last_row += 1;
        let words = command.split_terminator(' ').map(|word| Bytes::from(word.to_owned())).collect();
        let row = Row { id: state.last_row, database, words };
        if let Some(rows) = state.running.get_mut(&transaction) {
            rows.push(row);
        }
    }

    /// Commits a transaction or rolls it back. Returns whether it has committed, which it cannot after a restore.
    pub fn end(&self, transaction: TransactionId, commits: bool) -> bool {
        let mut state = self.state();
        let Some(rows) = state.running.remove(&transaction) else { return false };
        state.last_ended = state.last_ended.max(transaction.xid);
        if commits && !rows.is_empty() {
            state.pending.insert(transaction, rows);
        }
        commits
    }

    /// Goes back to an `earlier` state, as a failover to a lagging replica does. Running transactions are rolled back.
    pub fn restore(&self, earlier: State) {
        let mut state = self.state();
        let (life, now, last_ended) = (state.life + 1, state.now, earlier.last_xid);
        *state = State { life, now, last_ended, running: BTreeMap::new(), ..earlier };
    }

    fn request<'a, T: Send + 'a>(
        &'a self,
        statement: impl FnOnce(&mut State) -> Result<T, String> + Send + 'a,
    ) -> Answer<'a, T> {
        Box::pin(async move {
            self.travel().await?;
            let result = statement(&mut self.state());
            self.travel().await?;
            result
        })
    }

    async fn travel(&self) -> Result<(), String> {
        let delay = (self.wire)().ok_or_else(|| "the connection has ended".to_owned())?;
        tokio::time::sleep(delay).await;
        Ok(())
    }
}

impl Outbox for MemoryOutbox {
    fn connect(&self) -> Answer<'_, Box<dyn Connection>> {
        self.request(|_| Ok(Box::new(self.clone()) as Box<dyn Connection>))
    }

    fn schema_of_keys(&self) -> Option<&str> {
        self.holds_keys.then_some("tercet")
    }
}

impl Connection for MemoryOutbox {
    fn reader(&mut self) -> Answer<'_, (Option<Reader>, Location)> {
        self.request(|state| Ok((state.reader.clone(), Location::default())))
    }

    fn set_reader<'a>(&'a mut self, earlier: Option<&'a Reader>, reader: &'a Reader) -> Answer<'a, bool> {
        self.request(move |state| {
            let is_unchanged = state.reader.as_ref() == earlier;
            if is_unchanged {
                state.reader = Some(reader.clone());
            }
            Ok(is_unchanged)
        })
    }

    fn poll<'a>(
        &'a mut self,
        reader: &'a str,
        since: Option<&'a Snapshot>,
        limit: usize,
    ) -> Answer<'a, Option<Listing>> {
        self.request(move |state| {
            if !state.is_read_by(reader) {
                return Ok(None);
            }
            let xmax = state.last_ended + 1;
            let running = state.running.keys().map(|id| id.xid).filter(|xid| *xid < xmax).collect();
            let is_new = |xid| since.is_none_or(|since| xid >= since.xmax || since.running.contains(&xid));
            let mut listed = Vec::from_iter(state.pending.iter().filter(|(id, _)| is_new(id.xid)));
            listed.sort_by_key(|(_, rows)| rows.last().map(|row| row.id));
            let bytes =
                |rows: &[Row]| rows.iter().flat_map(|row| &row.words).map(|word| word.len() + 100).sum();
            let waiting =
                listed.into_iter().take(limit).map(|(id, rows)| Waiting { id: *id, bytes: bytes(rows) });
            let snapshot = Snapshot { life: state.life.to_string(), xmax, running };
            Ok(Some(Listing { snapshot, now: state.now, waiting: waiting.collect() }))
        })
    }

    fn fetch<'a>(&'a mut self, transactions: &'a [TransactionId]) -> Answer<'a, Vec<Vec<Row>>> {
        self.request(move |state| {
            Ok(transactions.iter().map(|id| state.pending.get(id).cloned().unwrap_or_default()).collect())
        })
    }

    fn settle<'a>(
        &'a mut self,
        reader: &'a str,
        life: &'a str,
        transactions: &'a [TransactionId],
        failed: &'a [FailedRows],
    ) -> Answer<'a, ()> {
        self.request(move |state| {
            if state.refuses_deletions || !state.is_read_by(reader) || life != state.life.to_string() {
                return Err("nothing was deleted".to_owned());
            }
            for FailedRows { transaction, row, reply } in failed {
                let rows = state.pending.get(transaction).into_iter().flatten();
                let rows = rows.filter(|it| row.is_none_or(|id| id == it.id));
                state.failed.extend(rows.map(|it| (it.clone(), reply.clone())));
            }
            let deleted = BTreeSet::from_iter(transactions);
            state.pending.retain(|id, _| !deleted.contains(id));
            Ok(())
        })
    }

    fn count_failed(&mut self) -> Answer<'_, u64> {
        self.request(|state| Ok(state.failed.len() as u64))
    }
}
