//! Whether the operations of a shard's clients get anywhere.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tercet_common::Database;

/// Each [`Waiting`] holds a reference to the flag, which it sets when it succeeds.
#[derive(Default)]
pub struct Progress(Arc<AtomicBool>);

/// An operation without an answer. The default does not count.
#[derive(Default)]
pub(super) struct Waiting(Option<Arc<AtomicBool>>);

impl Progress {
    /// Tercet's own records do not count: they can be served while clients' databases are stuck.
    pub(super) fn begin(&self, databases: &[Database]) -> Waiting {
        Waiting(databases.iter().any(|database| !database.is_hidden()).then(|| self.0.clone()))
    }

    /// A long operation has got further.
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
