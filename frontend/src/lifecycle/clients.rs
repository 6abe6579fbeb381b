//! Decides where a frontend's clients are routed while shards come and go, and when their connections are closed. The
//! module is pure: [`Clients::next`] takes the current [`Facts`] and the time, and returns a [`ClientPlan`] that the
//! driver applies.

use std::time::Duration;

use super::election::SILENCE;

/// How long commands wait for the next active frontend before they get errors. It is also how long a stopping frontend
/// waits for its shards to move.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(5);
/// A stopping frontend redirects its clients for this long, so that busy ones have left when it closes.
const REDIRECT_TIME: Duration = Duration::from_secs(1);
/// How long a frontend must be isolated before it disconnects its clients. This outlasts a reconnect, and lets waiting
/// commands get their errors first.
const ALONE_TIMEOUT: Duration = Duration::from_secs(1);
/// After a pause of this process, commands wait this long for news of a successor.
const CATCH_UP: Duration = Duration::from_millis(300);

/// The variants of [`super::Route`] without their payloads, for the pure code that chooses among them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Way {
    Local,
    Relay,
    Wait,
    #[default]
    Loading,
}

/// The state of a frontend from which the route of its clients is decided.
#[derive(Clone, Copy, Default)]
pub(super) struct Facts {
    pub(super) is_sharded: bool,
    pub(super) is_leader: bool,
    /// Whether this frontend's own gateways can serve or redirect commands.
    pub(super) is_open: bool,
    pub(super) has_uplink: bool,
    /// Whether the next active frontend is delayed for a known reason: it waits for this one's commands to finish, or
    /// for the workers' slow disks. That time does not count towards [`WAIT_MAX`].
    pub(super) is_held_up: bool,
    /// Whether this frontend is in contact with another frontend.
    pub(super) has_company: bool,
    /// Whether this frontend reaches enough workers for a quorum of some partition. The worker on its own machine is
    /// not enough.
    pub(super) reaches_workers: bool,
    pub(super) is_stopping: bool,
    /// Whether another frontend could serve this one's clients.
    pub(super) has_successor: bool,
    /// Whether this frontend holds no shard, and knows where each one is served.
    pub(super) has_handed_over: bool,
    pub(super) has_clients: bool,
}

/// The decision on what to do with a frontend's clients.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct ClientPlan {
    pub(super) way: Way,
    /// Whether to close the listeners, and each connection once its commands are answered.
    pub(super) closes: bool,
    /// Whether this frontend is isolated and must close its connections, so that the clients move to another frontend.
    pub(super) is_cut_off: bool,
    /// Whether this process has just resumed from a pause, in which it has probably been replaced as the active
    /// frontend.
    pub(super) is_catching_up: bool,
}

/// A timer that holds the time since which a condition has been true without a break, or `None` while it is false.
#[derive(Default)]
struct Since(Option<Duration>);

impl Since {
    fn lasts(&mut self, holds: bool, length: Duration, now: Duration) -> bool {
        self.0 = holds.then(|| self.0.unwrap_or(now));
        self.0.is_some_and(|since| now - since >= length)
    }
}

/// The state machine that chooses the route of a frontend's clients, and times how long they have waited.
#[derive(Default)]
pub(super) struct Clients {
    pub(super) way: Way,
    /// Whether this frontend has ever been in contact with another. If not, it never sends its clients away, because
    /// they have nowhere to move.
    pub(super) knows_another: bool,
    waiting: Since,
    stopping: Since,
    redirecting: Since,
    alone: Since,
    looked_at: Duration,
    caught_up_at: Duration,
}

impl Clients {
    /// Restarts the timers for waiting clients and for stopping. Call it when a new frontend has claimed the cluster,
    /// so that it gets the full time to recover.
    pub(super) fn wait_longer(&mut self) {
        (self.waiting, self.stopping) = Default::default();
    }

    /// Decides the clients' route, and whether their connections are closed. Call it whenever the facts have changed,
    /// and several times a second.
    pub(super) fn next(&mut self, it: Facts, now: Duration) -> ClientPlan {
        if now - std::mem::replace(&mut self.looked_at, now) >= SILENCE {
            self.caught_up_at = now + CATCH_UP;
        }
        let unserved = if it.is_sharded { Way::Local } else { Way::Loading };
        let way = match self.way {
            _ if it.is_open => Way::Local,
            _ if it.has_uplink => Way::Relay,
            way if way == unserved => way,
            _ => Way::Wait,
        };
        let redirect_time = if it.is_sharded && it.has_clients { REDIRECT_TIME } else { Duration::ZERO };
        let have_left = self.redirecting.lasts(
            it.is_stopping && it.has_handed_over && way != Way::Wait,
            redirect_time,
            now,
        );
        let closes = self.stopping.lasts(it.is_stopping && !it.is_held_up, WAIT_MAX, now)
            || have_left
            || it.is_stopping && !it.has_successor;
        let is_late = self.waiting.lasts(way == Way::Wait && !it.is_held_up, WAIT_MAX, now);
        self.way = if way == Way::Wait && (is_late || closes) { unserved } else { way };

        self.knows_another |= way == Way::Relay || way == Way::Local && it.has_company;
        let is_alone = match self.way {
            Way::Local => !it.has_company && !it.reaches_workers,
            Way::Loading => !it.is_leader,
            Way::Relay | Way::Wait => false,
        };
        let is_cut_off = self.alone.lasts(is_alone, ALONE_TIMEOUT, now) && self.knows_another;
        ClientPlan { way: self.way, closes, is_cut_off, is_catching_up: now < self.caught_up_at }
    }
}
