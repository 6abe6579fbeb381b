//! Where a frontend's clients go while shards come and go, and when it sends them away. Pure: what the
//! frontend can do and the time go in, a verdict comes out.

use std::time::Duration;

use super::election::SILENCE;

/// How long commands wait for the next active frontend before they get errors, and a frontend that is told to
/// stop for its shards to move.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(5);
/// A stopping frontend redirects its clients for this long, so that busy ones have left when it closes.
const REDIRECT_TIME: Duration = Duration::from_secs(1);
/// Outlasts a reconnect, and lets waiting commands get their errors first.
const ALONE_TIMEOUT: Duration = Duration::from_secs(1);
/// After a pause of this process, commands wait this long for news of a successor.
const CATCH_UP: Duration = Duration::from_millis(300);

/// The kinds of [`super::Route`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Way {
    Local,
    Relay,
    Wait,
    #[default]
    Loading,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Facts {
    pub(super) is_sharded: bool,
    pub(super) is_leader: bool,
    /// Its own gateways can serve, or redirect.
    pub(super) is_open: bool,
    pub(super) has_uplink: bool,
    /// The next active frontend has to wait: for this one's commands, or for the workers' disks.
    pub(super) is_held_up: bool,
    /// Another frontend answers.
    pub(super) has_company: bool,
    /// Enough of them for a quorum of some partition. The worker on its own machine alone serves nobody.
    pub(super) reaches_workers: bool,
    pub(super) is_stopping: bool,
    /// Another frontend could serve its clients.
    pub(super) has_successor: bool,
    /// It holds no shard, and knows where each one is.
    pub(super) has_handed_over: bool,
    pub(super) has_clients: bool,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) struct Verdict {
    pub(super) way: Way,
    /// Close the listeners, and each connection once it has its answers.
    pub(super) closes: bool,
    /// Close the connections, so that the clients move to another frontend.
    pub(super) is_cut_off: bool,
    /// The process was paused, and has probably been replaced.
    pub(super) is_catching_up: bool,
}

/// For how long a condition has held without a break.
#[derive(Default)]
struct Since(Option<Duration>);

impl Since {
    fn lasts(&mut self, holds: bool, length: Duration, now: Duration) -> bool {
        self.0 = holds.then(|| self.0.unwrap_or(now));
        self.0.is_some_and(|since| now - since >= length)
    }
}

#[derive(Default)]
pub(super) struct Clients {
    pub(super) way: Way,
    /// The clients of a single frontend have nowhere to move.
    pub(super) knows_another: bool,
    waiting: Since,
    stopping: Since,
    redirecting: Since,
    alone: Since,
    looked_at: Duration,
    caught_up_at: Duration,
}

impl Clients {
    /// There is a successor, and it gets its own time to recover.
    pub(super) fn wait_longer(&mut self) {
        (self.waiting, self.stopping) = Default::default();
    }

    /// Call it whenever the facts have changed, and several times a second.
    pub(super) fn next(&mut self, it: Facts, now: Duration) -> Verdict {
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
        Verdict { way: self.way, closes, is_cut_off, is_catching_up: now < self.caught_up_at }
    }
}
