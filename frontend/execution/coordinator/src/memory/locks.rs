//! Locks and transactions for the in-memory test engine. Each locked key has a queue of waiting writes and
//! transactions, and a commit applies all its changes or none.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tercet_common::{Content, Key};
use tokio::sync::oneshot;

use super::{MemoryEngine, State};
use crate::api::{Busy, OpError, WriteOp};
use crate::transaction::{CommitError, Committed, KeyChange, Locked, Locks, Need, Order, Versions};

/// An operation waiting for a locked key.
pub(super) enum Waiting {
    Write(WriteOp),
    Lock(oneshot::Sender<KeyLock>),
}

/// The lock on one key of the in-memory engine. Dropping it frees the key.
pub(super) struct KeyLock {
    engine: Arc<MemoryEngine>,
    key: Key,
}

impl Drop for KeyLock {
    fn drop(&mut self) {
        self.engine.unlock(&self.key);
    }
}

struct MemoryLocks {
    engine: Arc<MemoryEngine>,
    locks: Vec<KeyLock>,
    /// The engine's number of flushes when the keys were read. The commit is refused if there has been a
    /// flush since.
    flushes: u64,
}

impl Locks for MemoryLocks {
    fn extend(&mut self, keys: Vec<Key>) -> BoxFuture<'static, Result<Versions, CommitError>> {
        let (now, mut state) = (self.engine.now(), self.engine.state.lock());
        if keys.iter().any(|key| state.locked.contains_key(key)) {
            return Box::pin(async { Err(CommitError::Again) });
        }
        let rows = keys.iter().map(|key| state.live(key, now).cloned().map(Arc::new)).collect();
        for key in keys {
            state.locked.insert(key.clone(), VecDeque::new());
            state.held_since.insert(key.clone(), now);
            self.locks.push(KeyLock { engine: self.engine.clone(), key });
        }
        Box::pin(async move { Ok(Versions { now, rows }) })
    }

    fn commit(self: Box<Self>, changes: Vec<KeyChange>, _: Order, done: Committed) {
        done(
            self.engine.commit(
                self.flushes,
                changes.into_iter().map(|change| (change.key, change.content)).collect(),
            ),
        );
    }
}

impl MemoryEngine {
    pub(super) async fn lock(
        self: Arc<Self>,
        mut keys: Vec<Key>,
        optional: Vec<Key>,
        need: Need,
    ) -> Result<Locked, OpError> {
        let mut locks = Vec::with_capacity(keys.len());
        for key in keys.iter().collect::<std::collections::BTreeSet<_>>() {
            locks.push(self.clone().lock_key(key.clone()).await?);
        }
        if need != Need::Nothing && self.state.lock().damaged.iter().any(|key| keys.contains(key)) {
            return Err(OpError::Damaged);
        }
        let is_met = |failure: &OpError| *failure != OpError::Abstained || need != Need::Nothing;
        if let Some(failure) = self.failure.lock().clone().filter(is_met) {
            return Err(failure);
        }
        let (now, mut state) = (self.now(), self.state.lock());
        for key in optional {
            if state.locked.contains_key(&key) {
                break;
            }
            state.locked.insert(key.clone(), VecDeque::new());
            locks.push(KeyLock { engine: self.clone(), key: key.clone() });
            keys.push(key);
        }
        state.held_since.extend(keys.iter().map(|key| (key.clone(), now)));
        let row = |key| state.live(key, now).filter(|_| need != Need::Nothing).cloned().map(Arc::new);
        let rows = keys.iter().map(row).collect();
        let flushes = state.flushes;
        drop(state);
        Ok(Locked {
            versions: Versions { now, rows },
            locks: Box::new(MemoryLocks { engine: self, locks, flushes }),
        })
    }

    async fn lock_key(self: Arc<Self>, key: Key) -> Result<KeyLock, OpError> {
        let freed = {
            let mut state = self.state.lock();
            match state.locked.get_mut(&key) {
                None => {
                    state.locked.insert(key.clone(), VecDeque::new());
                    None
                }
                Some(queue) => {
                    let (tx, rx) = oneshot::channel();
                    queue.push_back(Waiting::Lock(tx));
                    Some(rx)
                }
            }
        };
        match freed {
            None => Ok(KeyLock { engine: self, key }),
            Some(freed) => freed.await.map_err(|_| OpError::Busy(Busy::Key)),
        }
    }

    /// Runs the operations waiting for the key, up to the next one that locks it.
    fn unlock(self: &Arc<Self>, key: &Key) {
        loop {
            let mut state = self.state.lock();
            state.held_since.remove(key);
            let next = state.locked.get_mut(key).and_then(VecDeque::pop_front);
            match next {
                None => drop(state.locked.remove(key)),
                Some(Waiting::Write(op)) => {
                    let (update, outcome) = self.apply(&mut state, op);
                    drop(state);
                    update.finish(outcome);
                    continue;
                }
                Some(Waiting::Lock(waiting)) => {
                    drop(state);
                    // If the waiter has given up, the lock comes back and is dropped.
                    drop(waiting.send(KeyLock { engine: self.clone(), key: key.clone() }));
                }
            }
            return;
        }
    }

    fn commit(&self, flushes: u64, changes: Vec<(Key, Content)>) -> Result<(), CommitError> {
        if let Some(failure) = self.failure.lock().clone().filter(|it| *it != OpError::Abstained) {
            return Err(failure.into());
        }
        let changes: Vec<_> = changes.into_iter().map(|(key, content)| (key, content.packed())).collect();
        changes.iter().try_for_each(|(_, content)| self.check(content))?;
        let state: &mut State = &mut self.state.lock();
        if let Some(refusal) = state.refusal.take() {
            return Err(refusal);
        }
        if state.flushes != flushes {
            return Err(CommitError::Again);
        }
        state.admit_write()?;
        for (key, content) in changes {
            state.put(key, content);
        }
        if std::mem::take(&mut state.loses_answer) { Err(OpError::Uncertain.into()) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tercet_common::{Database, UnixMillis};

    use super::*;
    use crate::engine::Flushes;
    use crate::{Change, Coordinator, Transaction};

    fn key(name: &'static str) -> Key {
        Key::new(Database::ZERO, name).unwrap()
    }

    fn write(name: &'static str, value: &'static str) -> (Key, Change) {
        (key(name), Change::Write(Content::string(value, None)))
    }

    fn begin(coordinator: &Coordinator, keys: &[&'static str]) -> Option<Transaction> {
        let begun = coordinator.begin(keys.iter().map(|name| key(name)).collect()).now_or_never();
        begun.map(|begun| begun.unwrap_or_else(|error| panic!("{error}")))
    }

    fn get(coordinator: &Coordinator, name: &'static str) -> String {
        let row = coordinator.get(key(name)).now_or_never().unwrap().unwrap();
        row.map_or_default(|row| String::from_utf8(row.content.inline_data().to_vec()).unwrap())
    }

    #[test]
    fn writes_wait_for_a_transaction_and_reads_do_not() {
        let coordinator = Coordinator::new(MemoryEngine::new());
        let transaction = begin(&coordinator, &["b", "a", "b"]).unwrap();
        assert!(transaction.keys() == [key("b"), key("a")] && transaction.get(&key("a")).is_none());

        let mut set = Box::pin(coordinator.set(key("b"), Content::string("later", None)));
        assert!(set.as_mut().now_or_never().is_none());
        assert_eq!(get(&coordinator, "b"), "");
        let changes = vec![write("b", "2"), write("a", "1")];
        assert_eq!(transaction.commit(changes).now_or_never(), Some(Ok(())));
        assert!(set.now_or_never().unwrap().is_ok());
        assert_eq!((get(&coordinator, "a"), get(&coordinator, "b")), ("1".into(), "later".into()));
    }

    #[test]
    fn a_transaction_that_is_dropped_changes_nothing_and_frees_its_keys() {
        let coordinator = Coordinator::new(MemoryEngine::new());
        let first = begin(&coordinator, &["a", "b"]).unwrap();
        let given_up = Box::pin(coordinator.begin(vec![key("a")]));
        let mut given_up = given_up;
        assert!(given_up.as_mut().now_or_never().is_none());
        drop(given_up);
        drop(first);
        assert!(begin(&coordinator, &["a", "b"]).is_some());
    }

    #[test]
    fn a_transaction_that_read_before_a_flush_must_begin_again() {
        let engine = MemoryEngine::new();
        let coordinator = Coordinator::new(engine.clone());
        let transaction = begin(&coordinator, &["a", "b"]).unwrap();
        engine.flush().now_or_never();
        let outcome = transaction.commit(vec![write("a", "1")]).now_or_never();
        assert_eq!((outcome, get(&coordinator, "a")), (Some(Err(CommitError::Again)), String::new()));
    }

    #[test]
    fn all_or_nothing_also_where_one_value_is_too_large() {
        let engine = MemoryEngine::with_value_bytes_max(3);
        engine.set_now(UnixMillis(7));
        let coordinator = Coordinator::new(engine);
        let transaction = begin(&coordinator, &["a", "b"]).unwrap();
        assert_eq!(transaction.now(), UnixMillis(7));
        let outcome = transaction.commit(vec![write("a", "1"), write("b", "long")]).now_or_never();
        let too_large = OpError::ValueTooLarge { len: 4, max: 3 };
        assert_eq!(outcome, Some(Err(CommitError::Failed(too_large))));
        assert_eq!(get(&coordinator, "a"), "");
    }
}
