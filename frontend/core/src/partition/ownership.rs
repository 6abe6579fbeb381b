//! The ownership of partitions: take-overs and their retries.
//!
//! Before a frontend puts to a partition, it sends a prepare with a new term to the replicas, and owns the
//! partition once a quorum has promised that term. Key queues and flushes wait meanwhile. A failed take-over
//! is retried after a growing pause with jitter, so that two frontends cannot outbid each other for ever. The
//! rules: `docs/protocol/writes.md#take-over`.

use std::time::Duration;

use tercet_common::{Ballot, Incarnation, Promise, Refusal, ReplicaReply, Term, VectorClock};
use tercet_ring::quorum::QuorumTracker;

use super::Action;
use crate::calls::Answer;
use crate::workers::Workers;
use crate::{Group, Replicas, Tuning, WorkerIx};

/// The most entries in a put's clock, which every row stores. More arise only if frontends restart
/// many times between two comparisons.
pub(crate) const PUT_CLOCK_ENTRIES_MAX: usize = 32;

/// How often in a row an owner that was outbid takes the partition back at once. After that it backs
/// off, or two frontends could outbid each other for ever.
const PROMPT_RETAKES_MAX: u32 = 3;

/// Whether this frontend owns one partition, and how it gets it.
///
/// ```text
/// Unowned ─▶ Preparing ─▶ a quorum promises ─▶ Owned ─▶ outbid, fenced, or a new epoch ─▶ Unowned
///    ▲           └─ no quorum can ─▶ pause ─┐
///    └──────────────────────────────────────┘
/// ```
///
/// Invariant: the promise in `stage` names this frontend, and its term is not above `seen`. So no term is bid twice.
#[derive(Default)]
pub(crate) struct Ownership {
    /// This frontend, which all of its terms name.
    me: Incarnation,
    /// The present state in the diagram above.
    stage: Stage,
    /// The versions that the owner has seen: the clock of the highest version that a replica reported at the
    /// take-over, and those of minority versions met since.
    context: VectorClock,
    /// The highest term that this frontend has seen for the partition, in any epoch. The next take-over bids
    /// above it. Within an epoch that is necessary, or replicas that have promised a rival would refuse.
    seen: Term,
    /// The last term in which this frontend owned the partition.
    owned_in: Term,
    /// Whether another frontend's term above `owned_in` has been seen since the last take-over.
    had_rival: bool,
    /// The replicas that have answered the current term's prepare.
    promised: Replicas,
    /// The number of the current prepare, by which answers to earlier prepares are recognized.
    round: u32,
    /// The number of take-overs that have failed in a row, which sets the pause before the next one.
    attempts: u32,
    /// The number of terms that were lost to rival frontends since an operation last succeeded.
    outbid: u32,
    /// The time before which no take-over or flush is retried. A timer for any other time belongs to a
    /// cancelled pause.
    paused_until: Option<Duration>,
}

#[derive(Default)]
enum Stage {
    #[default]
    Unowned,
    Preparing(Bid),
    Owned(Promise),
}

/// A prepare that has been sent, and waits for a quorum of promises.
struct Bid {
    /// The promise that the replicas are asked for.
    promise: Promise,
    /// The replicas' answers, as far as they bear on the quorum.
    tracker: QuorumTracker,
    /// Whether a replica has refused because of a higher term.
    has_rival: bool,
    /// Whether none of the replicas that have promised so far has ever stored anything of the partition.
    is_blank: bool,
    /// The ballot of the version whose clock is the partition's `context` so far.
    adopted: Ballot,
}

/// How a take-over has ended.
#[derive(PartialEq, Debug)]
pub(super) enum TakeOverEnd {
    /// The partition is owned. `had_rival` says whether another frontend may have owned it since the last time.
    Won {
        is_blank: bool,
        had_rival: bool,
    },
    /// The first attempt simply did not know the current term, so the next one needs no pause.
    TermUnknown,
    /// Another frontend is using the partition.
    Outbid,
    Unanswered,
}

impl Ownership {
    pub(super) fn new(me: Incarnation) -> Self {
        Self { me, ..Self::default() }
    }

    /// The promise under which this frontend owns the partition, or `None` if it does not own it.
    pub(crate) fn promise(&self) -> Option<Promise> {
        if let Stage::Owned(promise) = self.stage { Some(promise) } else { None }
    }

    /// Whether a replica has answered the current term's prepare.
    pub(crate) fn has_promised(&self, worker: WorkerIx) -> bool {
        self.promised.contains(&worker)
    }

    pub(crate) fn awaits(&self, round: u32) -> bool {
        self.round == round && matches!(self.stage, Stage::Preparing(_))
    }

    /// Returns the ballot and the vector clock for the owner's put with this seq. The clock is its context plus the
    /// put's dot, cut to the limit on entries.
    pub(crate) fn version(&self, promise: Promise, seq: u64) -> (Ballot, VectorClock) {
        let mut clock = self.context.with_dot(self.me, seq);
        clock.cut(PUT_CLOCK_ENTRIES_MAX, self.me);
        (promise.ballot(seq), clock)
    }

    /// Adds the clock of a minority version, which the take-over may have missed, to the clocks of future puts.
    pub(crate) fn met(&mut self, clock: &VectorClock) {
        self.context.join(clock);
    }

    /// Prunes earlier owners from the clocks of future puts, if the partition is still owned under `promise`.
    pub(crate) fn prune(&mut self, promise: Promise) {
        if self.promise() == Some(promise) {
            self.context = VectorClock::new();
        }
    }

    /// Records a promise that a replica has shown, so that the next take-over bids above it.
    pub(crate) fn saw(&mut self, Promise { term, .. }: Promise) {
        self.seen = self.seen.max(term);
        self.had_rival |= term > self.owned_in && term.incarnation != self.owned_in.incarnation;
    }

    /// Records that an operation has succeeded, after which a lost term is taken back at once again.
    pub(crate) fn succeeded(&mut self) {
        self.outbid = 0;
    }

    /// Returns an upper bound on the promises under which this frontend has put anything to the partition.
    pub(super) fn highest_promise(&self, group: &Group) -> Promise {
        Promise { epoch: group.epoch, term: self.seen }
    }

    /// Starts a take-over with a term above all that were seen, unless the partition is owned or being taken over.
    /// If no quorum is reachable, it only asks for a pause.
    pub(super) fn bid(&mut self, group: &Group, workers: &Workers) -> Option<Action> {
        let Stage::Unowned = self.stage else { return None };
        if !group.is_quorum(|w| workers.is_available(w)) {
            self.attempts += 1;
            return Some(Action::Pause);
        }
        self.seen = Term { n: self.seen.n + 1, incarnation: self.me };
        self.round += 1;
        self.promised.clear();
        // Start from an empty context, so that pruned entries stay pruned. The quorum reports all
        // that is chosen.
        self.context = VectorClock::new();
        let (promise, tracker, adopted) = (self.highest_promise(group), workers.tracker(group), Ballot::ZERO);
        self.stage = Stage::Preparing(Bid { promise, tracker, has_rival: false, is_blank: true, adopted });
        Some(Action::Prepare { promise, round: self.round })
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused_until.is_some()
    }

    /// Gives up the term unless it is above `over`, and returns whether to pause before the next bid. A higher term
    /// is given up only if it has been overtaken too, so that late refusals do not each cost a take-over.
    pub(super) fn give_up(&mut self, over: Promise) -> bool {
        let Some(promise) = self.promise().filter(|own| *own <= over || own.term < self.seen) else {
            return false;
        };
        self.stage = Stage::Unowned;
        self.outbid += u32::from(promise.term < self.seen);
        if self.outbid > PROMPT_RETAKES_MAX {
            self.attempts = self.outbid - PROMPT_RETAKES_MAX;
        }
        self.outbid > PROMPT_RETAKES_MAX
    }

    /// Voids the term at the end of an epoch. Returns whether the partition was owned or being taken over.
    pub(super) fn void(&mut self) -> bool {
        self.attempts = 0;
        !matches!(std::mem::take(&mut self.stage), Stage::Unowned) || self.is_paused()
    }

    /// Counts a replica's answer to a prepare, and returns the verdict if that ends the take-over.
    pub(super) fn answered(&mut self, round: u32, worker: WorkerIx, answer: Answer) -> Option<TakeOverEnd> {
        let (shown, report) = match answer {
            Answer::Reply(ReplicaReply::Refused(Refusal::Promise { promised })) => (Some(promised), None),
            // A replica that was repaired may hold what a quorum has chosen in a term that it never
            // promised.
            Answer::Reply(ReplicaReply::Prepared { vector, highest }) => {
                (Some(highest.promise()), Some((vector, highest)))
            }
            Answer::Reply(_) | Answer::Lost => (None, None),
        };
        shown.inspect(|shown| self.saw(*shown));
        if self.round != round {
            return None;
        }
        self.promised.extend(report.is_some().then_some(worker));
        let Stage::Preparing(bid) = &mut self.stage else { return None };
        let is_outranked = shown.is_some_and(|shown| report.is_none() || shown > bid.promise);
        bid.has_rival |= is_outranked;
        if let Some((vector, highest)) = report.filter(|_| !is_outranked) {
            bid.is_blank &= highest == Ballot::ZERO;
            bid.tracker.ack(worker);
            // The highest version's writer had seen all that was chosen below it. A lower vector, such as
            // that of a worker which returns to the partition, would only bring pruned entries back.
            // Late answers are left out: they may cover puts of a higher term, which this one must not
            // claim to have seen.
            self.context.follow_report(&mut bid.adopted, highest, &vector);
        } else {
            bid.tracker.fail(worker);
        }
        let Bid { promise, is_blank, has_rival, .. } = *bid;
        if bid.tracker.reached() {
            self.stage = Stage::Owned(promise);
            self.attempts = 0;
            self.owned_in = promise.term;
            return Some(TakeOverEnd::Won { is_blank, had_rival: std::mem::take(&mut self.had_rival) });
        }
        if !bid.tracker.unreachable() {
            return None;
        }
        self.stage = Stage::Unowned;
        self.attempts += 1;
        Some(match has_rival {
            true if self.attempts == 1 => TakeOverEnd::TermUnknown,
            true => TakeOverEnd::Outbid,
            false => TakeOverEnd::Unanswered,
        })
    }

    /// Begins the pause before the next attempt of a take-over or flush, unless one is running, and returns its
    /// length. It grows with each failure, and has jitter so that rival frontends do not retry at the same moment.
    pub(super) fn pause(&mut self, now: Duration, tuning: &Tuning, jitter: &mut Jitter) -> Option<Duration> {
        if self.is_paused() {
            return None;
        }
        // With its jitter, the pause leaves half of an operation's time for the take-over.
        let delay = tuning.resend_delay(self.attempts).min(tuning.request_timeout / 4);
        let pause = delay + jitter.below(delay);
        self.paused_until = Some(now + pause);
        Some(pause)
    }

    /// Ends the pause if its time has come, and returns whether it did.
    pub(crate) fn end_pause(&mut self, now: Duration) -> bool {
        self.paused_until.take_if(|until| now >= *until).is_some()
    }

    /// Abandons the attempts to get a partition that is neither owned nor being prepared.
    pub(super) fn reset_backoff(&mut self) {
        if let Stage::Unowned = self.stage {
            self.attempts = 0;
            self.paused_until = None;
        }
    }

    pub(super) fn check_invariants(&self, group: &Group) {
        if let Stage::Owned(promise) | Stage::Preparing(Bid { promise, .. }) = self.stage {
            assert_eq!((promise.epoch, promise.term.incarnation), (group.epoch, self.me));
            assert!(promise.term <= self.seen);
        }
    }
}

/// A xorshift generator, which serves only to spread the retries of take-overs.
pub(super) struct Jitter(u64);

impl Jitter {
    pub(super) fn new(me: Incarnation) -> Self {
        Self(me.0 | 1)
    }

    fn below(&mut self, span: Duration) -> Duration {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        span.mul_f64((self.0 >> 40) as f64 / (1u64 << 24) as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::parts::{ME, TUNING, group, ms, prepared, refused, rival, workers};

    /// Bids, gives the same answer from two replicas, and returns the bid's term and its verdict.
    fn bid(ownership: &mut Ownership, answer: impl Fn() -> Answer) -> (u64, TakeOverEnd) {
        let Some(Action::Prepare { promise, round }) = ownership.bid(&group(), &workers()) else { panic!() };
        assert_eq!(ownership.answered(round, 0, answer()), None);
        assert_eq!(ownership.answered(round - 1, 1, answer()), None, "an earlier round does not count");
        let verdict = ownership.answered(round, 1, answer()).unwrap();
        ownership.check_invariants(&group());
        (promise.term.n, verdict)
    }

    #[test]
    fn a_refused_take_over_bids_above_the_rival_and_remembers_it() {
        let mut ownership = Ownership::new(ME);
        let promised = |n| move || refused(Refusal::Promise { promised: rival(n) });
        assert_eq!(bid(&mut ownership, promised(5)), (1, TakeOverEnd::TermUnknown));
        assert_eq!(bid(&mut ownership, promised(8)), (6, TakeOverEnd::Outbid));
        assert_eq!(bid(&mut ownership, || Answer::Lost), (9, TakeOverEnd::Unanswered));
        assert_eq!(bid(&mut ownership, prepared), (10, TakeOverEnd::Won { is_blank: true, had_rival: true }));
        assert!(ownership.has_promised(1) && !ownership.has_promised(2));
    }

    #[test]
    fn an_owner_that_is_outbid_again_and_again_backs_off() {
        let mut ownership = Ownership::new(ME);
        let pauses = [10, 20, 30, 40].map(|n| {
            bid(&mut ownership, prepared);
            assert!(
                !ownership.give_up(Promise::ZERO) && ownership.promise().is_some(),
                "the refusal is late"
            );
            ownership.saw(rival(n));
            ownership.give_up(Promise::ZERO)
        });
        assert_eq!(pauses, [false, false, false, true]);
        let pause = ownership.pause(ms(0), &TUNING, &mut Jitter::new(ME)).unwrap();
        assert!((ms(40)..ms(80)).contains(&pause));
        assert_eq!([ms(39), pause].map(|now| ownership.end_pause(now)), [false, true]);
    }
}
