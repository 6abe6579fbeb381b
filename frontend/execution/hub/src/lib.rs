//! Reports each command and each write to the parts of a frontend that observe them.
//!
//! ```text
//! write executes ─▶ watches, change queue
//!        └─▶ Announcement ─ write has ended ─▶ channels, tracking, size of the data, expiring fields
//! ```
//!
//! A [`Hub`] holds one of each observer, and is the [`Server`] that commands see. The larger observers have crates of
//! their own: [`tercet_messaging`], [`tercet_changes`] and [`tercet_maxmemory`].

mod announcement;
pub mod backpressure;
pub mod blessings;
pub mod caches;
pub mod disks;
pub mod field_expiry;
pub mod ledger;
pub mod offset;
mod raw;
mod tentative;
pub mod watches;

use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use tercet_commands::{Call, EncodingLimits, Event, EventClasses, Lookup, Message, Notice, Server, Usage};
use tercet_common::memory::MemoryLimits;
use tercet_common::{Key, UnixMillis};
use tercet_monitoring::symptom::BackgroundWork;
use tercet_scheduler::Scheduler;

pub use self::announcement::{Announcement, Unblocked};
use self::blessings::Blessings;
use self::disks::{DiskState, Disks};
use self::field_expiry::FieldExpirySchedule;
use self::ledger::Ledger;
use self::offset::ReplicationOffset;
use self::raw::RawStrings;
pub use self::tentative::TentativeHub;
use self::watches::Watches;
use tercet_changes::Changes;
use tercet_maxmemory::size_limit::{DatabaseRoom, Settings, SizeLimit};
use tercet_maxmemory::usage::UsageTable;
use tercet_messaging::channels::Channels;
use tercet_messaging::inbox::{Inbox, InboxLimits};
use tercet_messaging::monitors::Monitors;
use tercet_messaging::outboxes::Outboxes;
use tercet_messaging::tracking::Tracking;

/// A handle to the frontend's hub. Cheap to clone.
#[derive(Clone, Default)]
pub struct Hub {
    shared: Arc<Shared>,
    caller: Caller,
}

#[derive(Default)]
struct Shared {
    memory: OnceLock<MemoryLimits>,
    ledger: Ledger,
    background: BackgroundWork,
    scheduler: Scheduler,
    changes: Changes,
    replication_offset: ReplicationOffset,
    channels: Channels,
    outboxes: Outboxes,
    tracking: Tracking,
    monitors: Monitors,
    usage: UsageTable,
    caches: OnceLock<caches::Caches>,
    size_limit: SizeLimit,
    disks: Disks,
    raw_strings: RawStrings,
    field_expiry_schedule: FieldExpirySchedule,
    blessings: Blessings,
    has_earlier_release: AtomicBool,
    watches: Watches,
    inbox_limits: Arc<InboxLimits>,
    event_classes: AtomicU16,
    encoding_limits: Mutex<EncodingLimits>,
}

/// The client whose command runs with a handle. The default suits all clients without tracking.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Caller {
    /// The client's id, if it has tracking on.
    pub tracker: Option<u64>,
    /// Whether the client may cache what this command reads.
    pub caches: bool,
    /// Whether the client has set CLIENT NO-TOUCH, so that its commands do not count as uses of their keys.
    pub no_touch: bool,
}

impl Hub {
    pub fn for_caller(self, caller: Caller) -> Self {
        Self { caller, ..self }
    }

    /// Gives the hub the frontend's limits on memory. Only the first call counts, and it must come before the hub is
    /// used. A hub without this call has the default limits.
    pub fn limit_memory(&self, limits: &MemoryLimits) {
        let limits = self.shared.memory.get_or_init(|| limits.clone());
        self.shared.ledger.limit(limits);
        self.shared.changes.limit_weight(limits.kept_writes_bytes);
        self.shared.tracking.limit_bytes(limits.table_bytes);
        self.shared.inbox_limits.headroom.get_or_init(|| limits.headroom.clone());
    }

    pub fn memory(&self) -> &MemoryLimits {
        static PLENTY: LazyLock<MemoryLimits> = LazyLock::new(MemoryLimits::default);
        self.shared.memory.get().unwrap_or_else(|| &PLENTY)
    }

    pub fn ledger(&self) -> &Ledger {
        &self.shared.ledger
    }

    pub fn background(&self) -> &BackgroundWork {
        &self.shared.background
    }

    pub fn scheduler(&self) -> &Scheduler {
        &self.shared.scheduler
    }

    /// The queue from which search indexes and followers read the writes.
    pub fn changes(&self) -> &Changes {
        &self.shared.changes
    }

    pub fn replication_offset(&self) -> &ReplicationOffset {
        &self.shared.replication_offset
    }

    pub fn channels(&self) -> &Channels {
        &self.shared.channels
    }

    pub fn watches(&self) -> &Watches {
        &self.shared.watches
    }

    pub fn outboxes(&self) -> &Outboxes {
        &self.shared.outboxes
    }

    pub fn caller(&self) -> Caller {
        self.caller
    }

    pub fn tracking(&self) -> &Tracking {
        &self.shared.tracking
    }

    pub fn monitors(&self) -> &Monitors {
        &self.shared.monitors
    }

    pub fn usage_table(&self) -> &UsageTable {
        &self.shared.usage
    }

    pub fn size_limit(&self) -> &SizeLimit {
        &self.shared.size_limit
    }

    /// Changes `maxmemory` or its policy.
    pub fn change_size_limit(&self, change: impl FnOnce(&mut Settings)) {
        self.shared.usage.follow(&self.shared.size_limit.change(change));
    }

    pub fn disks(&self) -> &Disks {
        &self.shared.disks
    }

    /// Takes what the workers have said about their room. The room in a single database also limits the data's size.
    pub fn set_disks(&self, state: DiskState) {
        let signed = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
        let room = state.limit.map(|limit| DatabaseRoom {
            bytes_max: signed(limit.data_bytes_max),
            cache_bytes_max: signed(limit.cache_bytes_max),
        });
        match (self.size_limit().settings().database, room) {
            (None, Some(_)) => self.change_size_limit(|settings| settings.database = room),
            (Some(old), Some(new)) if old != new => self.size_limit().move_room(new),
            _ => {}
        }
        self.shared.disks.set(state);
    }

    /// The size of the data in bytes, as it is compared with [the limit](Settings::effective_max). It is `None` if there
    /// is no limit.
    pub fn limited_bytes(&self) -> Option<u64> {
        let estimate = self.size_limit().size().map(i64::cast_unsigned);
        estimate.or_else(|| self.disks().state().limit.map(|limit| limit.data_bytes))
    }

    /// Records an access that is no command, such as a GET over REST.
    pub fn accessed(&self, key: &Key) {
        self.touch(key, Lookup::Normal, UnixMillis::now());
    }

    /// Whether this kind of lookup by the caller counts as a use of the key, for its idle time and frequency.
    fn is_access(&self, lookup: Lookup) -> bool {
        (lookup == Lookup::Touch || lookup == Lookup::Normal && !self.caller.no_touch)
            && !self.shared.usage.ignores_reads()
    }

    pub fn field_expiry_schedule(&self) -> &FieldExpirySchedule {
        &self.shared.field_expiry_schedule
    }

    pub fn blessings(&self) -> &Blessings {
        &self.shared.blessings
    }

    /// Sets the answer of [`Server::has_earlier_release`].
    pub fn set_earlier_release(&self, is_present: bool) {
        self.shared.has_earlier_release.store(is_present, Ordering::Relaxed);
    }

    pub fn inbox_limits(&self) -> &Arc<InboxLimits> {
        &self.shared.inbox_limits
    }

    pub fn set_event_classes(&self, classes: EventClasses) {
        self.shared.event_classes.store(classes.0, Ordering::Relaxed);
    }

    pub fn change_encoding_limits(&self, change: impl FnOnce(&mut EncodingLimits)) {
        change(&mut self.shared.encoding_limits.lock());
    }

    /// Whether a write that replaces a key has to read it first, because an event depends on it.
    pub fn needs_old_version(&self) -> bool {
        let classes = self.event_classes();
        classes.selects(Event::NEW) || classes.selects(Event::EXPIRED)
    }

    /// Whether a write that replaces this key has to read it first, because a keyspace event or a search index
    /// depends on the old version, or because it may be blessed.
    pub fn needs_old_version_of(&self, key: &Key) -> bool {
        self.needs_old_version()
            || self.blessings().may_have(key)
            || self.changes().is_any_indexed(std::slice::from_ref(key))
    }

    /// Whether the caller may cache what it reads.
    pub fn is_caching(&self) -> bool {
        self.caller.caches
    }

    /// Remembers that the caller may cache what a call reads. Call it before the keys are read, or
    /// while they are locked: a write in between would go unnoticed.
    pub fn track(&self, call: &Call) {
        if let Caller { tracker: Some(id), caches: true, .. } = self.caller
            && call.only_reads()
        {
            self.tracking().remember(id, call.keys.iter().map(|used| &used.key));
        }
    }

    /// Sends notices at once. Those of a write go through an [`Announcement`].
    pub fn send(&self, notices: Vec<Notice>) {
        for notice in notices {
            match notice {
                Notice::Message(message) => {
                    self.channels().publish(&message);
                    if !message.is_sharded {
                        self.outboxes().send(&message, &self.memory().headroom);
                    }
                }
                Notice::ScriptCommand(database, words) => self.monitors().show(database, "lua", &words),
                Notice::Event(key, event) => self.notify(&key, event),
            }
        }
    }

    /// Whether anybody is told of expired keys: subscribers of keyspace events, client-side caches, or followers.
    pub fn reports_expiries(&self) -> bool {
        self.event_classes().selects(Event::EXPIRED)
            || self.tracking().is_active()
            || self.changes().has_followers()
    }

    /// Reports keys whose expiry a quorum has committed.
    pub fn expired(&self, keys: &[Key]) {
        self.changes().record_expired(keys);
        self.tracking().invalidate(keys, None);
        keys.iter().for_each(|key| self.notify(key, Event::EXPIRED));
    }

    fn notify(&self, key: &Key, event: Event) {
        let (classes, database) = (self.event_classes(), key.database());
        if !classes.selects(event) || database.is_hidden() {
            return;
        }
        let publish = |space: &str, subject: &[u8], payload: Bytes| {
            let channel = [format!("__{space}@{database}__:").as_bytes(), subject].concat().into();
            self.channels().publish(&Message { channel, payload, is_sharded: false });
        };
        if classes.contains(EventClasses::KEYSPACE) {
            publish("keyspace", key.as_bytes(), event.name.into());
        }
        if classes.contains(EventClasses::KEYEVENT) {
            publish("keyevent", event.name.as_bytes(), key.bytes());
        }
    }

    /// Ends a client's subscriptions, tracking and monitoring, and drops what it has not read.
    pub fn forget(&self, inbox: &Inbox) {
        self.channels().forget(inbox);
        self.tracking().stop(inbox.id);
        self.monitors().remove(inbox.id);
        inbox.clear();
    }
}

impl Server for Hub {
    fn event_classes(&self) -> EventClasses {
        EventClasses(self.shared.event_classes.load(Ordering::Relaxed))
    }

    fn receivers(&self, message: &Message) -> usize {
        self.channels().receivers(message)
    }

    fn encoding_limits(&self) -> EncodingLimits {
        *self.shared.encoding_limits.lock()
    }

    fn touch(&self, key: &Key, lookup: Lookup, now: UnixMillis) {
        if self.is_access(lookup) {
            self.usage_table_of(key).touch(key, now);
        }
    }

    fn has_earlier_release(&self) -> bool {
        self.shared.has_earlier_release.load(Ordering::Relaxed)
    }

    fn fields_expire(&self, key: &Key, next: UnixMillis, last: Option<UnixMillis>) {
        let is_awaited = self.tracking().is_active()
            || self.changes().has_followers()
            || self.event_classes().selects(Event::FIELDS_EXPIRED)
            || self.event_classes().selects(Event::MEMBERS_EXPIRED);
        let due = if is_awaited { Some(next) } else { last };
        let is_durable = !self.is_cache(key.database());
        if due.is_some() && is_durable {
            self.field_expiry_schedule().note_durable();
        }
        // The keys of a cache must not take all room from durable ones.
        let bytes_max = self.memory().table_bytes / if is_durable { 1 } else { 2 };
        if due.is_some_and(|due| !self.field_expiry_schedule().note(key, due, bytes_max)) {
            // The expiry will go unnoticed, so nobody may cache the key.
            self.tracking().invalidate(std::slice::from_ref(key), None);
        }
    }

    fn usage(&self, key: &Key, now: UnixMillis) -> Usage {
        self.usage_table_of(key).get(key, now)
    }

    fn set_usage(&self, key: &Key, usage: Usage, now: UnixMillis) {
        self.usage_table_of(key).set(key, usage, now);
    }

    fn is_raw(&self, key: &Key) -> bool {
        self.shared.raw_strings.contains(key)
    }

    fn set_raw(&self, key: &Key, is_raw: bool) {
        self.shared.raw_strings.set(key, is_raw);
    }
}
