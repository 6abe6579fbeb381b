//! The hub as one run of a script sees it.
//!
//! The run may be thrown away, and may have taken a path that the script never takes. So its accesses to keys are
//! collected here, and reach the hub only if it is committed.

use std::cell::RefCell;

use hashbrown::HashMap;
use tercet_commands::{Call, EncodingLimits, EventClasses, Lookup, Message, Server, Usage};
use tercet_common::{Key, UnixMillis};

use crate::Hub;
use tercet_maxmemory::usage::FIRST_FREQUENCY;

/// A view of the hub for one run of a script. It collects the run's accesses to keys, and passes them on only
/// if the run is committed.
#[derive(derive_new::new)]
pub struct TentativeHub {
    hub: Hub,
    #[new(default)]
    traces: RefCell<HashMap<Key, Trace>>,
}

/// The accesses and other metadata that a run has recorded for one key, to be passed on to the hub at the
/// commit.
#[derive(Clone, Copy, Default)]
struct Trace {
    /// The idle time or frequency that RESTORE has given the key during the run.
    usage: Option<Usage>,
    /// The number of accesses since `usage` was set, or else in the whole run.
    accesses: u32,
    is_raw: Option<bool>,
    /// Whether the client may cache what it has read of the key.
    is_tracked: bool,
}

impl TentativeHub {
    /// Notes the keys of a reading call, so that they are tracked for the client's cache if the run is
    /// committed. See [`Hub::track`].
    pub fn track(&self, call: &Call) {
        if self.hub.is_caching() && call.only_reads() {
            call.keys.iter().for_each(|used| self.change(&used.key, |trace| trace.is_tracked = true));
        }
    }

    /// Passes the collected accesses on to the hub, when the run is committed. The keys must still be locked.
    pub fn apply(self, now: UnixMillis) {
        for (key, Trace { usage, accesses, is_raw, is_tracked }) in self.traces.into_inner() {
            usage.into_iter().for_each(|usage| self.hub.set_usage(&key, usage, now));
            (0..accesses).for_each(|_| self.hub.touch(&key, Lookup::Touch, now));
            is_raw.into_iter().for_each(|is_raw| self.hub.set_raw(&key, is_raw));
            if let Some(tracker) = self.hub.caller().tracker.filter(|_| is_tracked) {
                self.hub.tracking().remember(tracker, std::iter::once(&key));
            }
        }
    }

    fn trace(&self, key: &Key) -> Trace {
        self.traces.borrow().get(key).copied().unwrap_or_default()
    }

    fn change(&self, key: &Key, change: impl FnOnce(&mut Trace)) {
        change(self.traces.borrow_mut().entry(key.clone()).or_default());
    }
}

impl Server for TentativeHub {
    fn event_classes(&self) -> EventClasses {
        self.hub.event_classes()
    }

    fn receivers(&self, message: &Message) -> usize {
        self.hub.receivers(message)
    }

    fn encoding_limits(&self) -> EncodingLimits {
        self.hub.encoding_limits()
    }

    fn has_earlier_release(&self) -> bool {
        self.hub.has_earlier_release()
    }

    fn touch(&self, key: &Key, lookup: Lookup, _: UnixMillis) {
        if self.hub.is_access(lookup) {
            self.change(key, |trace| trace.accesses = trace.accesses.saturating_add(1));
        }
    }

    /// Reports a hash with expiring fields to the hub at once. That only schedules a later check of the hash,
    /// which does no harm if the run is thrown away.
    fn fields_expire(&self, key: &Key, next: UnixMillis, last: Option<UnixMillis>) {
        self.hub.fields_expire(key, next, last);
    }

    /// Returns a key's idle time or frequency, allowing for the run's own accesses. A frequency rises at
    /// random, so these raise it only to that of a new key.
    fn usage(&self, key: &Key, now: UnixMillis) -> Usage {
        let Trace { usage, accesses, .. } = self.trace(key);
        match (self.hub.usage(key, now), usage) {
            (Usage::IdleSeconds(_), _) if accesses > 0 => Usage::IdleSeconds(0),
            (Usage::IdleSeconds(_), Some(Usage::Frequency(_))) => Usage::IdleSeconds(0),
            (Usage::Frequency(_), Some(Usage::IdleSeconds(_))) => Usage::Frequency(FIRST_FREQUENCY),
            (Usage::Frequency(0), None) if accesses > 0 => Usage::Frequency(FIRST_FREQUENCY),
            (stored, restored) => restored.unwrap_or(stored),
        }
    }

    fn set_usage(&self, key: &Key, usage: Usage, _: UnixMillis) {
        self.change(key, |trace| (trace.usage, trace.accesses) = (Some(usage), 0));
    }

    fn is_raw(&self, key: &Key) -> bool {
        self.trace(key).is_raw.unwrap_or_else(|| self.hub.is_raw(key))
    }

    fn set_raw(&self, key: &Key, is_raw: bool) {
        self.change(key, |trace| trace.is_raw = Some(is_raw));
    }
}
