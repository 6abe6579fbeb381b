//! Tracks whether clients' operations in a shard are waiting, and whether any succeeds, so that a stalled
//! shard can be detected.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tercet_common::Database;

/// A flag that says that some operation of a shard has succeeded. Each [`Waiting`] operation holds a
/// reference to it, so the count of references also tells whether any is waiting.
#[derive(Default)]
pub struct Progress(Arc<AtomicBool>);

/// Marks an operation as unanswered in its shard's [`Progress`] for as long as it lives. The default value is
/// not tracked.
#[derive(Default)]
pub(crate) struct Waiting(Option<Arc<AtomicBool>>);

impl Progress {
    /// Registers an operation on these databases as waiting. One that uses only Tercet's hidden databases is
    /// not tracked, because those can be served while clients' databases are stuck.
    pub(super) fn begin(&self, databases: &[Database]) -> Waiting {
        Waiting(databases.iter().any(|database| !database.is_hidden()).then(|| self.0.clone()))
    }

    /// Records that a long operation has made progress, which counts like a success.
    pub(super) fn advanced(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub fn is_awaited(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// Whether an operation has succeeded or advanced since the last call.
    pub fn take_success(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

impl Waiting {
    pub(super) fn succeeded(&self) {
        self.0.iter().for_each(|flag| flag.store(true, Ordering::Relaxed));
    }
}
