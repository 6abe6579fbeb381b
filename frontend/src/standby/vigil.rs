//! Holds commands back after a pause of this process, during which it has probably been replaced.

use std::time::{Duration, Instant};

use super::Role;
use super::election::SILENCE;
use crate::session::gateway::Gateway;

/// How long commands wait for news of a successor.
const CATCH_UP: Duration = Duration::from_millis(300);

pub(super) struct Vigil {
    looked_at: Instant,
    caught_up_at: Instant,
}

impl Vigil {
    pub(super) fn new() -> Self {
        Self { looked_at: Instant::now(), caught_up_at: Instant::now() }
    }

    /// Call it several times a second. Returns `false` while the process catches up.
    pub(super) fn keep(&mut self, role: &Role, gateway: &Gateway, can_be_replaced: bool) -> bool {
        let now = Instant::now();
        if now - std::mem::replace(&mut self.looked_at, now) >= SILENCE {
            self.caught_up_at = now + CATCH_UP;
            role.membership.membership().reread();
        }
        let has_caught_up = now >= self.caught_up_at;
        if has_caught_up {
            gateway.failover.trust_until(can_be_replaced.then(|| now + SILENCE));
        }
        has_caught_up
    }
}
