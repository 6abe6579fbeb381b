//! Collects and delivers what a write has to tell other clients when it ends: keyspace events, messages and
//! invalidations of client-side caches. It also passes the write's change of size to the estimate for `maxmemory`.

use std::sync::Arc;

use smallvec::SmallVec;
use tercet_commands::{Event, Notice, Server};
use tercet_common::{Content, Key, Row, UnixMillis};

use crate::{Caller, Hub};
use tercet_maxmemory::size_limit::size_of_key;
use tercet_messaging::inbox::Push;

/// The command of a blocked client that has run as part of a write.
pub struct Unblocked {
    pub caller: Caller,
    /// The number of keys in [`Announcement::changed`] that had changed before the blocked command ran.
    pub changed_before: usize,
    /// The keys that the command has read if it `only_reads`, and otherwise those that it has written.
    pub keys: Vec<Key>,
    pub only_reads: bool,
}

impl Unblocked {
    /// Updates client-side caching for the unblocked command. As in Redis, its client hears of earlier changes, then
    /// gets its reply, then hears of its own changes.
    fn announce(&self, hub: &Hub) {
        let (tracking, Caller { tracker, caches, .. }) = (hub.tracking(), self.caller);
        if let Some(tracker) = tracker.and_then(|id| tracking.tracker(id)) {
            tracker.inbox.push(Arc::new(Push::Unblocked));
            if self.only_reads && caches {
                tracking.remember(tracker.inbox.id, self.keys.iter());
            }
        }
        if !self.only_reads {
            tracking.invalidate(&self.keys, tracker);
        }
    }
}

/// Collects the notices, cache invalidations and change of size that a write causes, and delivers them when it ends.
///
/// Notices are sent only after a commit. Keys are invalidated however the write ends,
/// because a write whose outcome is unknown may have changed them.
pub struct Announcement {
    hub: Hub,
    pub changed: SmallVec<Key, 1>,
    pub notices: Vec<Notice>,
    /// The blocked commands that have run as part of the write, in order. It is empty unless some client has
    /// tracking on.
    pub unblocked: Vec<Unblocked>,
    /// The bytes that the write adds towards `maxmemory`.
    growth: i64,
}

impl Announcement {
    pub fn new(hub: Hub) -> Self {
        Self { hub, changed: SmallVec::new(), notices: Vec::new(), unblocked: Vec::new(), growth: 0 }
    }

    pub fn hub(&self) -> &Hub {
        &self.hub
    }

    /// Adds the keyspace events of SET or DEL, for a write that is not a command, such as a PUT over REST.
    pub fn replaced(&mut self, key: &Key, existed: bool, content: &Content) {
        let (classes, exists) = (self.hub.event_classes(), content.data_type().is_some());
        let events = [
            (Event::NEW, exists && !existed),
            (Event::SET, exists),
            (Event::EXPIRE, content.expires_at().is_some()),
            (Event::DEL, !exists),
        ];
        let events = events.into_iter().filter(|(event, happened)| *happened && classes.selects(*event));
        self.notices.extend(events.map(|(event, _)| Notice::Event(key.clone(), event)));
    }

    /// Forgets what an earlier run of the write has recorded.
    pub fn begin_run(&mut self) {
        self.notices.clear();
        self.growth = 0;
    }

    /// Records how the write changes a key's size, for the estimate that `maxmemory` uses. `before` is `None` also
    /// if the key was not read.
    pub fn resizes(&mut self, key: &Key, before: Option<&Row>, after: &Content) {
        if !self.hub.size_limit().is_set() {
            return;
        }
        self.growth += size_of_key(key, after) - before.map_or(0, |row| size_of_key(key, &row.content));
        let usage = self.hub.usage_table();
        if usage.ignores_reads() && after.data_type().is_some() {
            usage.touch(key, UnixMillis::now());
        }
    }

    /// Ends the write. If it is committed, this updates the size estimate, invalidates client-side caches and sends
    /// the notices. Otherwise it only invalidates. Call it before the writer gets its reply, and for each key in the
    /// order of its writes.
    pub fn end(mut self, is_committed: bool) {
        if !is_committed {
            return;
        }
        if !self.changed.first().is_some_and(|key| self.hub.is_cache(key.database())) {
            self.hub.size_limit().grow(self.growth);
            self.hub.replication_offset().count_changes(self.changed.len());
        }

        // A subscriber that reacts to an event must not find the old value in its cache.
        let own = self.unblocked.first().map_or(self.changed.len(), |first| first.changed_before);
        self.hub.tracking().invalidate(&self.changed[..own], self.hub.caller.tracker);
        self.unblocked.iter().for_each(|unblocked| unblocked.announce(&self.hub));
        self.changed.clear();
        self.hub.send(std::mem::take(&mut self.notices));
    }
}

impl Drop for Announcement {
    fn drop(&mut self) {
        // Even with NOLOOP the writer is told, because it cannot know what the keys hold.
        self.hub.tracking().invalidate(&self.changed, None);
    }
}
