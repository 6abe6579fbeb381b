//! A gateway's view of the other frontends, and of its own way out of service.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tercet_commands::Message;
use tercet_coordinator::status::{FrontendStatus, StandbyStatus};
use tercet_monitoring::symptom::Symptom;
use tokio::sync::Notify;

use crate::orders::Orders;

/// The interval at which a command is retried while [`Failover::holds`] keeps it from starting.
pub const HOLD: Duration = Duration::from_millis(2);
/// Limits on the remembered master names, which every report to a standby carries.
const MASTER_NAMES_MAX: usize = 64;
const MASTER_NAME_BYTES_MAX: usize = 256;

/// A gateway's knowledge of the other frontends and of its own hand-over. The frontend's life cycle
/// writes it; connections and commands read it.
#[derive(Default)]
pub struct Failover {
    is_standby: AtomicBool,
    was_resharded: AtomicBool,
    own_name: Mutex<String>,
    is_leaving: AtomicBool,
    has_left: AtomicBool,
    is_draining: AtomicBool,
    origin: Origin,
    /// The time after which commands are held back, in milliseconds after `origin`, plus one, or 0
    /// for never. See [`Self::trust_until`].
    trusted_until: AtomicU64,
    awaited_listeners: AtomicUsize,
    frontends: Mutex<Vec<FrontendStatus>>,
    /// The standbys of `tercet serve`, which run no frontend.
    standbys: Mutex<Vec<StandbyStatus>>,
    /// The Redis address of the last standby that was ready, or else of the previous active frontend.
    last_peer: Mutex<Option<String>>,
    /// The names that Sentinel clients have asked for: each once, the latest last.
    master_names: Mutex<Vec<String>>,
    /// The `+switch-master` messages of this take-over, for subscribers that move here after them.
    /// Locked while they are published and while a subscriber moves, so that it gets them either way.
    pub announced: Mutex<Vec<Message>>,
    successor: Mutex<String>,
    ordered: Notify,
    reshardings: Orders,
    /// The symptoms of all frontends that this one hears of.
    symptoms: Mutex<Vec<Symptom>>,
}

#[derive(smart_default::SmartDefault)]
struct Origin(#[default(Instant::now())] Instant);

impl Failover {
    /// Whether another frontend is known to be active.
    pub fn is_standby(&self) -> bool {
        self.is_standby.load(Ordering::Relaxed)
    }

    pub fn set_standby(&self, is_standby: bool) {
        self.is_standby.store(is_standby, Ordering::Relaxed);
    }

    /// Whether the cluster has several shards, or ever had.
    pub fn was_resharded(&self) -> bool {
        self.was_resharded.load(Ordering::Relaxed)
    }

    pub fn set_resharded(&self) {
        self.was_resharded.store(true, Ordering::Relaxed);
    }

    /// This frontend's name among [`Self::frontends`].
    pub fn own_name(&self) -> String {
        self.own_name.lock().clone()
    }

    pub fn set_own_name(&self, name: String) {
        *self.own_name.lock() = name;
    }

    /// Begins a hand-over: from now on, connections start no more commands. The caller must wake
    /// them.
    pub fn begin_leaving(&self) {
        self.is_leaving.store(true, Ordering::SeqCst);
    }

    /// Lets the connections move to the next gateway once their commands have ended. The caller
    /// must wake them.
    pub fn leave(&self) {
        self.begin_leaving();
        self.has_left.store(true, Ordering::SeqCst);
    }

    pub fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::SeqCst)
    }

    pub fn has_left(&self) -> bool {
        self.has_left.load(Ordering::SeqCst)
    }

    /// Begins the shutdown. The caller must wake the connections.
    pub(crate) fn drain(&self) {
        self.is_draining.store(true, Ordering::Release);
    }

    #[inline]
    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Acquire)
    }

    /// Sets the time until which this frontend assumes that it is still active; `None` means
    /// indefinitely. Commands wait after that time, unless this is called again.
    ///
    /// A process that was paused has probably been replaced, and a command that waits can still
    /// move to the successor. Safety does not depend on this: the workers refuse a frontend that
    /// has been replaced.
    pub fn trust_until(&self, until: Option<Instant>) {
        self.trusted_until.store(until.map_or(0, |until| self.millis(until)), Ordering::Relaxed);
    }

    /// Holds commands back until `count` subscribers have moved to this gateway, so that they miss
    /// no message.
    pub fn await_listeners(&self, count: usize) {
        self.awaited_listeners.store(count, Ordering::Release);
    }

    pub fn listener_arrived(&self) {
        let _ = self.awaited_listeners.try_update(Ordering::AcqRel, Ordering::Acquire, |n| n.checked_sub(1));
    }

    /// Returns whether commands must not start yet, because this frontend may have been replaced,
    /// or subscribers are still moving here.
    pub fn holds(&self, now: Instant) -> bool {
        let until = self.trusted_until.load(Ordering::Relaxed);
        until != 0 && self.millis(now) >= until || self.awaited_listeners.load(Ordering::Acquire) > 0
    }

    fn millis(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.origin.0).as_millis() as u64 + 1
    }

    /// The active frontends, then the standbys. Empty at a standby that relays.
    pub fn frontends(&self) -> Vec<FrontendStatus> {
        self.frontends.lock().clone()
    }

    pub fn set_frontends(&self, frontends: Vec<FrontendStatus>) {
        if let Some(standby) = frontends.iter().find(|frontend| frontend.ready && !frontend.active) {
            self.set_last_peer(&standby.address);
        }
        *self.frontends.lock() = frontends;
    }

    pub fn standbys(&self) -> Vec<StandbyStatus> {
        self.standbys.lock().clone()
    }

    pub fn set_standbys(&self, standbys: Vec<StandbyStatus>) {
        *self.standbys.lock() = standbys;
    }

    /// Returns the Redis address of the last ready standby, or else of the previous active
    /// frontend. While there is no standby, one is likely to appear there.
    pub(crate) fn last_peer(&self) -> Option<String> {
        self.last_peer.lock().clone()
    }

    pub fn set_last_peer(&self, address: &str) {
        *self.last_peer.lock() = Some(address.to_owned());
    }

    pub(crate) fn symptoms(&self) -> Vec<Symptom> {
        self.symptoms.lock().clone()
    }

    pub fn set_symptoms(&self, symptoms: Vec<Symptom>) {
        *self.symptoms.lock() = symptoms;
    }

    pub fn reshardings(&self) -> &Orders {
        &self.reshardings
    }

    pub fn master_names(&self) -> Vec<String> {
        self.master_names.lock().clone()
    }

    /// Remembers a master name that a Sentinel client has asked for, so that a failover is
    /// announced under it. Ignores a name that cannot be a word of an announcement.
    pub fn remember_master_name(&self, name: &str) {
        if !(1..=MASTER_NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_whitespace) {
            return;
        }
        let mut names = self.master_names.lock();
        names.retain(|known| known != name);
        if names.len() == MASTER_NAMES_MAX {
            names.remove(0);
        }
        names.push(name.to_owned());
    }

    /// Asks for a hand-over to the standby of this name, or to any. Returns the successor's name,
    /// or `None` if no such standby is ready.
    pub fn order(&self, name: Option<&str>) -> Option<String> {
        let ready = self.frontends().into_iter().filter(|frontend| frontend.ready && !frontend.active);
        let wanted = ready.filter(|standby| name.is_none_or(|name| name == standby.name));
        let successor = wanted.min_by_key(|standby| standby.clock_skew_seconds != 0)?.name;
        self.successor.lock().clone_from(&successor);
        self.ordered.notify_one();
        Some(successor)
    }

    /// Waits until [`Self::order`] requests a hand-over, and returns the successor's name.
    /// Cancel-safe.
    pub async fn ordered(&self) -> String {
        self.ordered.notified().await;
        self.successor.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_usable_master_names_are_remembered() {
        let failover = Failover::default();
        for n in 0..100 {
            for name in [&n.to_string(), "orders", "", "two words", &"x".repeat(MASTER_NAME_BYTES_MAX + 1)] {
                failover.remember_master_name(name);
            }
        }
        assert_eq!(failover.master_names()[MASTER_NAMES_MAX - 3..], ["98", "99", "orders"]);
    }
}
