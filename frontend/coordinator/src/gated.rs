//! An engine for tests that decide when each operation runs.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tercet_common::Key;
use tokio::sync::watch;

use crate::engine::{Engine, Operations};
use crate::memory::MemoryEngine;
use crate::transaction::{Intent, Locked, Need};
use crate::{Coordinator, Op, OpError};

/// A wait that ends only when a test has failed.
pub const HANG: Duration = Duration::from_secs(30);

type Start = Box<dyn FnOnce(&MemoryEngine) + Send>;

/// An engine that can keep operations and transactions waiting.
pub struct GatedEngine {
    pub inner: Arc<MemoryEngine>,
    held: Mutex<Option<VecDeque<Start>>>,
    submitted: watch::Sender<usize>,
}

impl GatedEngine {
    pub fn coordinator(self: &Arc<Self>) -> Coordinator {
        Coordinator::new(self.engine())
    }

    pub fn engine(self: &Arc<Self>) -> Engine {
        Engine { operations: self.clone(), ..self.inner.clone().into() }
    }

    pub fn hold(&self) {
        self.held.lock().get_or_insert_default();
    }

    /// Lets the oldest operation through.
    pub fn release_one(&self) {
        let op = self.held.lock().as_mut().and_then(VecDeque::pop_front);
        op.expect("an operation is held")(&self.inner);
    }

    /// Opens the gate for later operations. Those that are held pass when the result is called.
    pub fn set_aside(&self) -> impl FnOnce() + use<> {
        let held = self.held.lock().take();
        let inner = self.inner.clone();
        move || held.into_iter().flatten().for_each(|op| op(&inner))
    }

    pub fn release(&self) {
        self.set_aside()();
    }

    pub fn submitted(&self) -> usize {
        *self.submitted.borrow()
    }

    /// Waits until this many operations have been submitted in all.
    pub async fn until_submitted(&self, count: usize) {
        let mut submitted = self.submitted.subscribe();
        let wait = submitted.wait_for(|n| *n >= count);
        tokio::time::timeout(HANG, wait).await.expect("operations are submitted").expect("the engine exists");
    }

    fn pass(&self, op: Start) {
        let mut held = self.held.lock();
        match &mut *held {
            Some(queue) => queue.push_back(op),
            None => op(&self.inner),
        }
        drop(held);
        self.submitted.send_modify(|n| *n += 1);
    }
}

impl Operations for GatedEngine {
    fn submit(&self, op: Op) {
        self.pass(Box::new(|engine| engine.submit(op)));
    }

    fn begin(
        &self,
        keys: Vec<Key>,
        need: Need,
        intent: Intent,
    ) -> BoxFuture<'static, Result<Locked, OpError>> {
        let (tell, told) = tokio::sync::oneshot::channel();
        self.pass(Box::new(move |engine| drop(tell.send(engine.begin(keys, need, intent)))));
        Box::pin(async { tokio::task::unconstrained(told).await.map_err(|_| OpError::MOVING)?.await })
    }

    fn are_in_memory(&self, keys: &[Key]) -> Vec<bool> {
        vec![self.held.lock().is_none(); keys.len()]
    }

    fn pieces_moved(&self) -> u64 {
        self.inner.pieces_moved()
    }
}

pub fn engine() -> (Arc<GatedEngine>, Coordinator) {
    engine_over(MemoryEngine::new())
}

pub fn engine_over(inner: Arc<MemoryEngine>) -> (Arc<GatedEngine>, Coordinator) {
    let engine = Arc::new(GatedEngine { inner, held: Mutex::default(), submitted: watch::Sender::new(0) });
    (engine.clone(), engine.coordinator())
}
