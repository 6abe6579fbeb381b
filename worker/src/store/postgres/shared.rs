//! Lets several calls use one pooled connection at the same time.
//!
//! The driver sends each statement at once, and PostgreSQL runs them in order, each as a transaction of its own. So a
//! [sole](crate::sole) worker keeps a distant database busy with the few connections that it may have.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::pool::Pooled;

/// How long calls may go on joining the last shared connection while others wait for one of their own.
const KEPT_MAX: Duration = Duration::from_millis(250);

/// A pooled connection, which goes back to its pool when the last call that uses it has dropped it. No other call uses it
/// unless it was [offered](Joinable::offer).
pub(super) struct Shared(Arc<Taken>);

struct Taken {
    /// It is `None` only while it is dropped.
    client: Option<Pooled>,
    is_discarded: AtomicBool,
}

impl Shared {
    /// Has the connection closed once the other calls have ended, and lets no further one join.
    pub(super) fn discard(self) {
        self.0.is_discarded.store(true, Ordering::Relaxed);
    }

    /// Returns how long a statement may take if each may take `timeout` once the database has begun it.
    pub(super) fn patience(&self, timeout: Duration) -> Duration {
        timeout * Arc::strong_count(&self.0) as u32
    }
}

impl From<Pooled> for Shared {
    fn from(client: Pooled) -> Self {
        Self(Arc::new(Taken { client: Some(client), is_discarded: AtomicBool::new(false) }))
    }
}

impl Deref for Shared {
    type Target = Pooled;

    fn deref(&self) -> &Pooled {
        self.0.client.as_ref().expect("only the destructor takes it")
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        if *self.is_discarded.get_mut() {
            drop(self.client.take().map(Pooled::take));
        }
    }
}

/// The connections of a pool that further calls may join, each with the time at which it left the pool, oldest first.
#[derive(Default)]
pub(super) struct Joinable(Vec<(Weak<Taken>, Instant)>);

impl Joinable {
    pub(super) fn offer(&mut self, shared: &Shared) {
        self.forget_unusable();
        self.0.push((Arc::downgrade(&shared.0), Instant::now()));
    }

    /// Returns the connection with the fewest calls. Under a steady load none would ever go back to the pool, so if
    /// `others_wait` there, one of them takes no more calls.
    pub(super) fn join(&mut self, others_wait: bool) -> Option<Shared> {
        self.forget_unusable();
        if others_wait
            && self.0.first().is_some_and(|(_, since)| self.0.len() > 1 || since.elapsed() > KEPT_MAX)
        {
            self.0.remove(0);
        }
        self.0.iter().min_by_key(|(taken, _)| taken.strong_count())?.0.upgrade().map(Shared)
    }

    fn forget_unusable(&mut self) {
        self.0.retain(|(taken, _)| {
            taken.upgrade().is_some_and(|taken| !taken.is_discarded.load(Ordering::Relaxed))
        });
    }
}
