//! The failure detector for one other frontend, which decides when a standby should claim the cluster. It is pure: the
//! results of polls, the workers' reports and the time go in, and a reason for a claim comes out.
//!
//! A needless claim is safe, but costs clients a pause and some UNCERTAIN answers.

use std::time::Duration;

/// A poll from another frontend is answered after this long even if this frontend's report has not changed.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the active frontend may be silent before it is suspected. This outlasts a poll whose packet is lost twice:
/// TCP sends it again after 200 ms, and after 400 ms more.
pub(super) const SILENCE: Duration = Duration::from_millis(750);
/// How long the active frontend may report that it has lost the workers before a standby takes over. Its calls have
/// timed out by then, and this leaves time for its first probes, which a worker answers even if its disk is slow.
const WITHOUT_WORKERS: Duration = Duration::from_millis(400);
/// The gap between two checks of the active frontend above which this process assumes that it was itself paused.
const OWN_PAUSE: Duration = Duration::from_millis(600);
/// How long the other standbys wait for the chosen successor of a hand-over before they claim the cluster themselves.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The number of failed polls in a row after which a frontend counts as unreachable. One failure may be a broken
/// connection, but the second is a failure to connect.
const FAILURES: u32 = 2;
/// How long the workers may take to report a frontend that has just become active, which is two heartbeats. For this
/// long, a deposed frontend does not trust their report that none is active.
const WORKER_REPORT_DELAY: Duration = Duration::from_secs(5);

/// The outcome of polling the active frontend's address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PeerStatus {
    Alive,
    /// The frontend answers, but most workers send it neither replies nor keepalives.
    CutOff,
    /// The frontend has handed its shard over. `to_us` says whether this frontend is asked to claim it.
    Released {
        to_us: bool,
    },
    /// Another incarnation answers at the frontend's address.
    Replaced,
    Unreachable,
}

/// A summary of the voting workers' latest heartbeats, as far as it matters for failover.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Workers {
    /// The number of voting workers that are members and are not dead, and so may be sent requests.
    pub(super) count: u32,
    /// Whether a majority of the voters is alive and commits.
    pub(super) are_alive: bool,
    /// Whether a majority of the voters is in the middle of a slow commit, which commands would still wait for.
    pub(super) are_slow: bool,
    /// Whether the workers are in touch with a frontend that says it is active: at least one voter says so, and no
    /// majority says otherwise.
    pub(super) hear_active: bool,
    /// Whether a majority of the voters sends heartbeats to no other frontend than this one.
    pub(super) know_only_us: bool,
    /// Whether some worker sent heartbeats to another frontend too when it was last heard.
    pub(super) know_another: bool,
}

/// A standby's failure detector for one incarnation of the active frontend.
#[derive(Debug)]
pub(super) struct Election {
    /// When this process last lost the cluster without handing it over.
    deposed_at: Option<Duration>,
    looked_at: Duration,
    has_met: bool,
    heard_at: Duration,
    failures: u32,
    /// The status from the last poll that was answered, and the time since which the answers have had that status.
    answer: Option<(PeerStatus, Duration)>,
}

impl Election {
    pub(super) fn new(deposed_at: Option<Duration>, now: Duration) -> Self {
        Self { deposed_at, looked_at: now, has_met: false, heard_at: now, failures: 0, answer: None }
    }

    pub(super) fn hear(&mut self, peer_status: PeerStatus, now: Duration) {
        if peer_status == PeerStatus::Unreachable {
            self.failures = self.failures.saturating_add(1);
            return;
        }
        (self.failures, self.heard_at) = (0, now);
        self.has_met |= peer_status != PeerStatus::Replaced;
        if self.answer.is_none_or(|(last, _)| last != peer_status) {
            self.answer = Some((peer_status, now));
        }
    }

    /// Returns the reason for claiming the cluster at this time, or `None` if the active frontend should be left alone.
    /// Call it several times a second.
    pub(super) fn look(&mut self, workers: Workers, now: Duration) -> Option<&'static str> {
        if now - std::mem::replace(&mut self.looked_at, now) > OWN_PAUSE {
            *self = Self { has_met: self.has_met, ..Self::new(self.deposed_at, now) };
        }
        if workers.know_only_us {
            return Some("the workers know no other frontend");
        }
        let deposed_at = self.deposed_at;
        let suspicion = match self.answer {
            Some((PeerStatus::Released { to_us: true }, _)) => {
                return Some("the active frontend has handed over");
            }
            Some((PeerStatus::Released { .. }, since)) => {
                return (now - since >= SUCCESSOR_TIMEOUT)
                    .then_some("the chosen successor has not taken over");
            }
            Some((PeerStatus::Replaced, _)) if deposed_at.is_none() => {
                return Some("the active frontend has restarted");
            }
            Some((PeerStatus::Replaced, _)) => "another frontend answers at the active one's address",
            Some((PeerStatus::CutOff, since)) if workers.are_alive && now - since >= WITHOUT_WORKERS => {
                "the active frontend has lost the workers"
            }
            _ if self.failures >= FAILURES => "the active frontend cannot be reached",
            _ if now - self.heard_at >= SILENCE => "the active frontend is silent",
            _ => return None,
        };
        // Two frontends that reach the workers but not each other must not take turns forever. So
        // one that has never reached the active frontend goes by what the workers hear.
        let is_missed = !workers.hear_active && deposed_at.is_none_or(|at| now - at >= WORKER_REPORT_DELAY);
        (self.has_met || is_missed).then_some(suspicion)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Workers = Workers {
        count: 3,
        are_alive: true,
        are_slow: false,
        hear_active: true,
        know_only_us: false,
        know_another: true,
    };

    const DEPOSED: Option<Duration> = Some(ms(0));

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn met() -> Election {
        let mut election = Election::new(None, ms(0));
        election.hear(PeerStatus::Alive, ms(0));
        election
    }

    /// Returns the millisecond at which the standby claims, if it gets this poll result every 100 ms for a minute.
    fn claims_at(mut election: Election, peer_status: Option<PeerStatus>, workers: Workers) -> Option<u64> {
        (0..60_000).step_by(100).find(|now| {
            peer_status.inspect(|peer_status| election.hear(*peer_status, ms(*now)));
            election.look(workers, ms(*now)).is_some()
        })
    }

    #[test]
    fn each_peer_status_leads_to_a_claim_after_its_own_delay() {
        for (peer_status, expected) in [
            (Some(PeerStatus::Alive), None),
            (None, Some(800)),
            (Some(PeerStatus::Unreachable), Some(100)),
            (Some(PeerStatus::Replaced), Some(0)),
            (Some(PeerStatus::CutOff), Some(400)),
            (Some(PeerStatus::Released { to_us: true }), Some(0)),
            (Some(PeerStatus::Released { to_us: false }), Some(1_500)),
        ] {
            assert_eq!(claims_at(met(), peer_status, USUAL), expected, "{peer_status:?}");
        }
    }

    #[test]
    fn a_standby_does_not_take_its_own_pause_for_silence() {
        let mut election = met();
        let claimed = (30_000..).step_by(100).find(|now| election.look(USUAL, ms(*now)).is_some());
        assert_eq!(claimed, Some(30_800));
    }

    #[test]
    fn no_pause_of_the_standby_between_two_polls_causes_a_claim() {
        for pause in (0..2_000).map(ms) {
            let mut election = met();
            assert_eq!(election.look(USUAL, POLL_INTERVAL), None);
            assert_eq!(election.look(USUAL, POLL_INTERVAL + pause), None, "{pause:?}");
        }
    }

    #[test]
    fn frontends_that_cannot_reach_each_other_do_not_take_turns() {
        for peer_status in [None, Some(PeerStatus::Unreachable), Some(PeerStatus::Replaced)] {
            let deposed = || Election::new(DEPOSED, ms(0));
            assert_eq!(claims_at(deposed(), peer_status, USUAL), None, "{peer_status:?}");
            assert!(
                claims_at(deposed(), peer_status, Workers { hear_active: false, ..USUAL }).is_some(),
                "{peer_status:?}"
            );
        }
    }

    #[test]
    fn a_frontend_that_restarts_does_not_wait_for_its_former_self() {
        let started = || Election::new(None, ms(0));
        assert_eq!(claims_at(started(), None, Workers { know_only_us: true, ..USUAL }), Some(0));
        assert_eq!(claims_at(started(), Some(PeerStatus::Replaced), USUAL), Some(0));
    }

    #[test]
    fn workers_that_fail_everybody_cause_no_stream_of_claims() {
        assert_eq!(claims_at(met(), Some(PeerStatus::CutOff), Workers::default()), None);
    }

    #[test]
    fn a_deposed_frontend_takes_over_as_quickly_as_any_other() {
        assert_eq!(claims_at(Election::new(DEPOSED, ms(0)), Some(PeerStatus::CutOff), USUAL), Some(400));
    }
}
