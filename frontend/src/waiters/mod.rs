//! Clients that wait until a key has something for them (BLPOP, XREAD BLOCK).
//!
//! All writes of this frontend tell of what they may have given ([`News`]). While nobody waits that
//! costs one load.

mod lines;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use hashbrown::HashMap;
use parking_lot::Mutex;
use tercet_commands::{Awaited, Change};
use tercet_common::Key;
use tokio::sync::Notify;

pub use self::lines::Gift;
use self::lines::{Called, Lines, Ticket};

/// All who wait at one frontend. Cheap to clone.
#[derive(Clone, Default)]
pub struct Waiters(Arc<Shared>);

#[derive(Default)]
struct Shared {
    waiting: Mutex<Waiting>,
    count: AtomicUsize,
}

#[derive(Default)]
struct Waiting {
    lines: Lines,
    bells: HashMap<Ticket, Arc<Notify>>,
}

impl Waiters {
    /// How many clients wait.
    pub fn len(&self) -> usize {
        self.0.count.load(Ordering::Acquire)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Takes a place in the lines of these keys. Who is first there is called at once.
    pub fn join(&self, keys: impl IntoIterator<Item = Key>, awaited: Awaited) -> Waiter {
        let bell = Arc::new(Notify::new());
        let mut waiting = self.0.waiting.lock();
        let (ticket, called) = waiting.lines.join(keys, awaited);
        waiting.bells.insert(ticket, bell.clone());
        self.0.count.store(waiting.lines.len(), Ordering::Release);
        waiting.ring(called);
        Waiter { waiters: self.clone(), ticket, bell, presence: Presence::default() }
    }

    /// A key has changed.
    pub fn given(&self, key: &Key, gift: Gift) {
        if !self.is_empty() {
            self.event(|lines| lines.given(key, gift));
        }
    }

    /// Any key may have changed.
    pub fn recheck_all(&self) {
        self.event(Lines::recheck_all);
    }

    fn event(&self, event: impl FnOnce(&mut Lines) -> Called) {
        let mut waiting = self.0.waiting.lock();
        let called = event(&mut waiting.lines);
        waiting.ring(called);
    }
}

impl Waiting {
    fn ring(&self, called: Called) {
        for ticket in called {
            if let Some(bell) = self.bells.get(&ticket) {
                bell.notify_one();
            }
        }
    }
}

/// Whether somebody who waited is still there.
#[derive(Clone, Default)]
pub struct Presence(Arc<AtomicBool>);

impl Presence {
    pub fn is_over(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// One client's place in the lines. Gives it up when dropped.
pub struct Waiter {
    waiters: Waiters,
    ticket: Ticket,
    bell: Arc<Notify>,
    presence: Presence,
}

impl Waiter {
    /// Returns when there may be something. Cancel-safe.
    pub async fn called(&self) {
        self.bell.notified().await;
    }

    pub fn presence(&self) -> Presence {
        self.presence.clone()
    }

    /// An attempt to take something has been submitted.
    pub fn submitted(&self) {
        self.waiters.event(|lines| lines.submitted(self.ticket));
    }

    /// It found nothing.
    pub fn unserved(&self) {
        self.waiters.event(|lines| lines.unserved(self.ticket));
    }

    /// It found something.
    pub fn served(self) {
        self.waiters.event(|lines| lines.leave(self.ticket, true));
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.presence.0.store(true, Ordering::Release);
        let mut waiting = self.waiters.0.waiting.lock();
        // Nobody is called where it was served: then it has left already.
        let called = waiting.lines.leave(self.ticket, false);
        waiting.bells.remove(&self.ticket);
        self.waiters.0.count.store(waiting.lines.len(), Ordering::Release);
        waiting.ring(called);
    }
}

/// What is to be told of a key once its change has ended, well or not: told when this is dropped.
pub struct News {
    waiters: Waiters,
    key: Key,
    gift: Option<Gift>,
}

impl News {
    pub fn new(waiters: Waiters, key: Key) -> Self {
        Self { waiters, key, gift: None }
    }

    /// The last change noted is the one that counts.
    pub fn note(&mut self, change: &Change) {
        self.gift = Gift::of(change);
    }
}

impl Drop for News {
    fn drop(&mut self) {
        if let Some(gift) = self.gift {
            self.waiters.given(&self.key, gift);
        }
    }
}
