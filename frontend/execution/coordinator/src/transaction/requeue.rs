//! Locks a transaction's keys again after its values have found no memory.
//!
//! A transaction loads its values one by one. If it waited for memory in between, many transactions could each hold a
//! part and wait for the rest. So it drops everything, learns the size of all its values, and waits for that much.

use std::sync::Arc;

use tercet_common::Key;
use tokio::sync::oneshot;

use super::{Intent, Locked, Need};
use crate::databases::locks::{Shares, databases_of};
use crate::databases::renumbered::Renumbered;
use crate::{Busy, OpError};

/// How often a transaction queues. Others may take the memory first, and values may grow.
const ATTEMPTS_MAX: usize = 3;

/// Locks `keys` once there is memory for their values. The caller must hold neither keys nor databases.
pub(super) async fn lock_when_there_is_memory(
    engine: &Arc<Renumbered>,
    keys: &[Key],
    need: Need,
    intent: Intent,
) -> Result<(Shares, Locked), OpError> {
    // Optional keys are taken only if their values are in memory.
    let required = if let Intent::Squash { required, .. } = intent { &keys[..required] } else { keys };
    for _ in 0..ATTEMPTS_MAX {
        let bytes = size_of_bodies(engine, required).await?;
        let turn = engine.stored.operations.await_memory(bytes).await?;
        // Whoever has closed a database may stand in this line too, so the turn must not wait for it.
        let shares = match engine.try_share(&databases_of(keys)) {
            Some(shares) => shares,
            None => {
                drop(turn);
                share(engine, keys).await?
            }
        };
        match engine.begin(keys.to_vec(), need, intent).await {
            Err(OpError::Busy(Busy::Memory)) => {}
            locked => return Ok((shares, locked?)),
        }
    }
    Err(OpError::Busy(Busy::Memory))
}

/// Returns the bytes that have to be fetched to have these keys' values whole.
async fn size_of_bodies(engine: &Arc<Renumbered>, keys: &[Key]) -> Result<usize, OpError> {
    let _shares = share(engine, keys).await?;
    let locked = engine.begin(keys.to_vec(), Need::Outline, Intent::Read).await?;
    let large = locked.versions.rows.iter().flatten().filter(|row| row.content.body().is_some());
    Ok(large.map(|row| row.content.data_len()).sum())
}

/// Waits until the databases of these keys are open, and shares them.
async fn share(engine: &Arc<Renumbered>, keys: &[Key]) -> Result<Shares, OpError> {
    let (tell, told) = oneshot::channel();
    engine.share(&databases_of(keys), move |_, shares| drop(tell.send(shares)));
    told.await.unwrap_or(Err(OpError::MOVING))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt;
    use parking_lot::Mutex;
    use tercet_common::{Body, BodyId, Content, DataType, Database, Databases, Incarnation};
    use tokio::sync::Notify;

    use super::*;
    use crate::engine::{Engine, MemoryTurn, OpFuture, Operations};
    use crate::gated::engine_over;
    use crate::memory::MemoryEngine;
    use crate::{CommitError, Coordinator, Op};

    /// An engine that has no memory for the first transactions that need whole values.
    struct Short {
        inner: Arc<MemoryEngine>,
        refusals: AtomicUsize,
        awaited_bytes: Mutex<Vec<usize>>,
        freed: Arc<Notify>,
        line: Arc<tokio::sync::Mutex<()>>,
    }

    impl Operations for Short {
        fn submit(&self, op: Op) {
            self.inner.submit(op);
        }

        fn begin(&self, keys: Vec<Key>, need: Need, intent: Intent) -> OpFuture<Locked> {
            let refuse = |left: usize| left.checked_sub(1).filter(|_| need == Need::Whole);
            match self.refusals.try_update(Ordering::Relaxed, Ordering::Relaxed, refuse) {
                Ok(_) => std::future::ready(Err(OpError::Busy(Busy::Memory))).boxed(),
                Err(_) => self.inner.begin(keys, need, intent),
            }
        }

        fn await_memory(&self, bytes: usize) -> OpFuture<MemoryTurn> {
            self.awaited_bytes.lock().push(bytes);
            let (freed, line) = (self.freed.clone(), self.line.clone());
            Box::pin(async move {
                let turn = line.lock_owned().await;
                freed.notified().await;
                Ok(turn)
            })
        }

        fn pieces_moved(&self) -> u64 {
            0
        }
    }

    fn short(refusals: usize) -> (Arc<Short>, Coordinator) {
        let (inner, (awaited_bytes, freed, line)) = (MemoryEngine::new(), Default::default());
        let short =
            Arc::new(Short { inner: inner.clone(), refusals: refusals.into(), awaited_bytes, freed, line });
        (short.clone(), Coordinator::new(Engine { operations: short, ..inner.into() }))
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_in_line_for_memory_lets_the_holder_of_its_database_pass() {
        let ((short, coordinator), keys) = (short(2), vec![Key::new(Database::ZERO, "a").unwrap()]);
        let mut first = coordinator.begin(keys.clone()).boxed();
        assert!((&mut first).now_or_never().is_none());
        let flusher = coordinator.excluding(vec![Databases::CLIENTS]).await.unwrap();
        let mut second = flusher.begin(keys).boxed();
        assert!((&mut second).now_or_never().is_none());
        short.freed.notify_one();
        assert!((&mut first).now_or_never().is_none());
        short.freed.notify_one();
        assert!(second.now_or_never().is_some_and(|begun| begun.is_ok()));
        // It does not queue again, or holders who follow each other could keep it out for ever.
        drop(flusher);
        assert!(tokio::time::timeout(std::time::Duration::from_secs(1), first).await.unwrap().is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_transaction_without_memory_holds_nothing_and_waits_for_all_its_values_at_once() {
        for refusals in 1..=ATTEMPTS_MAX + 1 {
            let (short, coordinator) = short(refusals);
            let keys = Vec::from(["a", "b"].map(|name| Key::new(Database::ZERO, name).unwrap()));
            for key in &keys {
                let body = Body::new(BodyId::new(Incarnation(1), 1), 2_000_000);
                short.inner.put_late(
                    key.clone(),
                    Content::Large { data_type: DataType::String, body, expires_at: None, is_blessed: false },
                );
            }
            let (mut begun, waits) = (coordinator.begin(keys.clone()).boxed(), refusals.min(ATTEMPTS_MAX));
            for _ in 0..waits {
                assert!((&mut begun).now_or_never().is_none());
                coordinator.lock(keys.clone(), Need::Outline, Intent::Write).await.unwrap();
                coordinator.excluding(vec![Databases::CLIENTS]).await.unwrap();
                short.freed.notify_one();
            }
            let locked = begun.await.map(|transaction| transaction.keys().to_vec());
            assert_eq!(locked, if refusals == waits { Ok(keys) } else { Err(OpError::Busy(Busy::Memory)) });
            assert_eq!(*short.awaited_bytes.lock(), vec![4_000_000; waits]);
        }
    }

    #[tokio::test]
    async fn a_transaction_begins_again_if_there_is_no_memory_for_a_further_key() {
        let (engine, coordinator) = engine_over(MemoryEngine::new());
        engine.obstacles.lock().refusal = Some(|_| Some(OpError::Busy(Busy::Memory).into()));
        let [first, further] = ["a", "b"].map(|name| vec![Key::new(Database::ZERO, name).unwrap()]);
        assert_eq!(coordinator.begin(first).await.unwrap().extend(further).await, Err(CommitError::Again));
    }
}
