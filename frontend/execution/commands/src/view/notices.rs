//! Lets a command record keyspace events and messages. The code that runs the command sends them after the
//! commit.

use hashbrown::HashSet;
use tercet_common::Value;

use super::View;
use crate::{Entry, Event, Message, Notice, Reply, Server};

impl<'a> View<'a> {
    pub fn with_server(self, server: &'a dyn Server) -> Self {
        Self { server, event_classes: server.event_classes(), ..self }
    }

    /// Records an event for a key that was just changed. `new` goes before it if the command has
    /// created the key, and `del` after it if the command has emptied a collection.
    pub fn notify(&mut self, at: usize, event: Event) {
        let exists = self.exists(at);
        if exists && self.slot(at).is_new && !self.slot(at).has_event {
            self.notify_only(at, Event::NEW);
        }
        self.notify_only(at, event);
        if !exists {
            self.notify_only(at, Event::DEL);
        }
    }

    /// Records the keyspace event for each key of the view. A key that the command names twice gets the event
    /// `new` only once.
    pub fn notify_all(&mut self, event: Event) {
        self.notify_each(event, None);
    }

    /// Records `event` for each key of the view, followed by `second` if that is given. A key that is named
    /// twice gets the event `new` only once.
    pub(crate) fn notify_each(&mut self, event: Event, second: Option<Event>) {
        let mut seen = HashSet::new();
        for at in self.places() {
            if self.event_classes.selects(Event::NEW) && seen.insert(self.key(at).clone()) {
                self.notify(at, event);
            } else {
                self.notify_only(at, event);
            }
            if let Some(second) = second {
                self.notify_only(at, second);
            }
        }
    }

    /// Whether the command has recorded an event for a key, even one that nobody is sent.
    pub(crate) fn has_event(&self, at: usize) -> bool {
        self.slot(at).has_event
    }

    pub fn notify_if(&mut self, is_changed: bool, at: usize, event: Event) {
        if is_changed {
            self.notify(at, event);
        }
    }

    /// Records the event for a destination key that a command has replaced by its result. If an empty result
    /// has deleted the key, it records `del` instead.
    pub fn notify_stored(&mut self, at: usize, event: Event) {
        if self.exists(at) {
            self.notify(at, event);
        } else if !self.slot(at).is_new {
            self.notify_only(at, Event::DEL);
        }
    }

    /// Replaces the key at `at` by a command's result of length `len`, without an expiry, and announces that.
    /// An empty result deletes the key. Returns the command's reply, which is the length.
    pub(crate) fn store_result(&mut self, at: usize, len: usize, value: Value, event: Event) -> Reply {
        match len {
            0 => self.delete(at),
            _ => self.set(at, Entry { value, expires_at: None, is_blessed: false }),
        }
        self.notify_stored(at, event);
        Reply::length(len)
    }

    /// Records `keymiss` if the key does not exist.
    pub fn notify_miss(&mut self, at: usize) {
        if self.event_classes.selects(Event::MISS) && !self.exists(at) {
            self.notices.push(Notice::Event(self.key(at).clone(), Event::MISS));
        }
    }

    /// Records exactly this keyspace event for key number `at`. Unlike [`Self::notify`], it adds neither
    /// `new` for a created key nor `del` for an emptied collection.
    pub fn notify_only(&mut self, at: usize, event: Event) {
        self.slot_mut(at).has_event = true;
        if self.event_classes.selects(event) {
            self.notices.push(Notice::Event(self.key(at).clone(), event));
        }
    }

    /// Records a message, and returns how many subscriptions it would reach right now.
    pub fn publish(&mut self, message: Message) -> usize {
        let receivers = self.server.receivers(&message);
        self.notices.push(Notice::Message(message));
        receivers
    }

    pub(crate) fn report_field_expiries(&self) {
        for slot in &*self.slots {
            if let Some(Entry { value, .. }) = &slot.entry
                && let Some(at) = value.next_expiry()
            {
                // Elements that have expired cost every later command some work, so they are not left until the last one goes.
                let last = if at.is_over(self.now) { Some(at) } else { value.end() };
                self.server.fields_expire(&slot.key, at, last);
            }
        }
    }

    /// Whether the key holds a hash or a set with elements that have expired but are still stored.
    pub(crate) fn has_expired_elements(&self, at: usize) -> bool {
        self.slot(at)
            .entry
            .as_ref()
            .and_then(|entry| entry.value.next_expiry())
            .is_some_and(|at| at.is_over(self.now))
    }

    /// Returns the notices that the command has recorded, in order.
    pub fn into_notices(self) -> Vec<Notice> {
        self.notices
    }
}
