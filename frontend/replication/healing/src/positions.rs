//! Moves workers' positions in their peers' journals without reading a journal.
//!
//! A put is sent to all replicas at once. So when the frontend sees a peer's journal at seq `s`,
//! every put up to `s` has been sent to the target as well. After the longest time that a put may
//! take, the target has either stored it or is known to have missed it. Once everything it missed
//! is repaired, the target has all that the journal says up to `s`.
//!
//! ```text
//!  t: w1 is at 4711      t + life      the repair queue is worked off → the target's position for w1 is 4711
//! ```
//!
//! The repair queue knows most of the keys that a target has missed, and repairs them once the
//! target can be asked. That is far cheaper than reading journals, which name millions of keys
//! under load. A delta sync reads them only for what the queue cannot know: writes that earlier
//! frontends had under way, puts with an unknown outcome, and keys that the queue had no room for.
//! It waits until all of these are in the journals. It leaves out the partitions that have an absent
//! replica, and is repeated once any of those can be compared.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tercet_common::PartitionId;
use tercet_common::sync::Position;
use tercet_core::WorkerIx;

/// A snapshot of the repair queue's state for one worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Standing {
    /// Whether the worker's queue is empty, and none of its missed writes is still being repaired.
    pub is_done: bool,
    /// The running total of missed writes that only a comparison of replicas can find.
    /// (`unrepaired` counts those that need a delta sync.)
    pub forgotten: u64,
    pub unrepaired: u64,
}

/// How many times a position in a journal may advance within the longest duration of a put.
/// Frequent steps pay off after a failover, when a delta sync compares all keys written since the
/// position.
const STEPS_PER_LIFE: u32 = 8;

/// One worker's missed writes, and its positions in its peers' journals.
#[derive(Default)]
struct Target {
    /// The last time at which all of the worker's known missed writes had been repaired, or `None`
    /// if it has missed a write since.
    whole: Option<Duration>,
    /// The number of writes that the worker may have missed and the repair queue cannot name, since
    /// this frontend started.
    unknown: u64,
    /// The time from which the peers' journals, as their heartbeats report them, include every
    /// write that the worker may have missed unknown to the repair queue.
    shown: Duration,
    /// The time at which a delta sync of this worker is to begin, or `None` if it needs none.
    due: Option<Duration>,
    /// Whether the sync that is due only repeats one that has done all for which the disks had room.
    awaits_room: bool,
    /// Whether this worker itself has refused rows of its last sync for lack of disk space.
    is_full: bool,
    /// The partitions that this worker's last sync has left out. Its positions stand still while there are any.
    left_out: BTreeSet<PartitionId>,
    /// The journal seqs that wait to be confirmed as this worker's positions, each with the time
    /// when it was seen, by the peer's uuid.
    seen: BTreeMap<String, VecDeque<(u64, Duration)>>,
    /// The confirmed positions that have not been handed out for this worker to store yet, by the
    /// peer's uuid.
    confirmed: BTreeMap<String, u64>,
}

impl Target {
    /// Whether delta syncs have covered all that the worker may have missed unknown to the repair queue.
    fn is_synced(&self) -> bool {
        self.due.is_none() && self.left_out.is_empty()
    }
}

/// Tracks how far each worker is known to have the writes in its peers' journals, and when it needs
/// a delta sync. All times come from one monotonic clock.
pub struct Positions {
    put_life: Duration,
    report_age: Duration,
    targets: BTreeMap<WorkerIx, Target>,
}

impl Positions {
    /// Creates a tracker without workers. `put_life` is the longest time from the start of a put
    /// until each replica has committed it or is known to have missed it. `report_age` is the
    /// greatest age of a live worker's last heartbeat.
    pub fn new(put_life: Duration, report_age: Duration) -> Self {
        Self { put_life, report_age, targets: BTreeMap::new() }
    }

    /// Starts tracking a worker that has missed nothing yet.
    pub fn add(&mut self, target: WorkerIx) {
        self.targets.entry(target).or_default();
    }

    pub fn remove(&mut self, target: WorkerIx) {
        self.targets.remove(&target);
    }

    /// Records a peer's journal seq from a heartbeat. Report earlier misses with [`Self::missed`]
    /// first.
    pub fn observe(&mut self, peer: WorkerIx, uuid: &str, seq: u64, now: Duration) {
        let put_life = self.put_life;
        for (_, target) in self.targets.iter_mut().filter(|(worker, _)| **worker != peer) {
            if !target.is_synced() {
                continue;
            }
            let seen = target.seen.entry(uuid.to_owned()).or_default();
            let is_safe = |at: Duration| target.whole.is_some_and(|whole| whole >= at + put_life);
            while let Some((seq, _)) = seen.pop_front_if(|(_, at)| is_safe(*at)) {
                target.confirmed.insert(uuid.to_owned(), seq);
            }
            let is_new = |(last, at): &(u64, Duration)| seq > *last && now >= *at + put_life / STEPS_PER_LIFE;
            if seen.len() <= STEPS_PER_LIFE as usize && seen.back().is_none_or(is_new) {
                seen.push_back((seq, now));
            }
        }
    }

    /// Records that a put or flush did not reach `target`, or may not have. Its positions stop
    /// advancing until the write is repaired.
    pub fn missed(&mut self, target: WorkerIx) {
        if let Some(target) = self.targets.get_mut(&target) {
            target.whole = None;
        }
    }

    /// Records that `target` may have missed writes that the repair queue does not know, and
    /// schedules a delta sync. `ended` is the time by which its peers have committed those writes,
    /// if they ever do.
    pub fn lost_track(&mut self, target: WorkerIx, ended: Duration) {
        if let Some(target) = self.targets.get_mut(&target) {
            target.shown = target.shown.max(ended + self.report_age);
            // A sync that is due already is not put off by later ones.
            target.due.get_or_insert(target.shown);
            target.awaits_room = false;
            target.seen.clear();
        }
    }

    /// Records the state of the worker's repair queue.
    pub fn repairs(&mut self, worker: WorkerIx, standing: Standing, now: Duration) {
        let Some(target) = self.targets.get_mut(&worker) else { return };
        target.whole = standing.is_done.then_some(now);
        let unknown = standing.forgotten + standing.unrepaired;
        if std::mem::replace(&mut target.unknown, unknown) != unknown {
            self.lost_track(worker, now + self.put_life);
        }
    }

    /// Returns whether `target` is known to lack no write: its repair queue is done, and it needs
    /// no delta sync.
    pub fn is_whole(&self, target: WorkerIx) -> bool {
        self.targets.get(&target).is_some_and(|target| target.whole.is_some() && target.is_synced())
    }

    /// Whether a delta sync of `target` is due now or later, even if it has to wait for disk space.
    pub fn needs_sync(&self, target: WorkerIx) -> bool {
        self.targets.get(&target).is_some_and(|target| target.due.is_some())
    }

    /// Whether a delta sync of the target should begin now.
    pub fn is_due(&self, target: WorkerIx, now: Duration) -> bool {
        self.targets.get(&target).and_then(|target| target.due).is_some_and(|due| due <= now)
    }

    /// Records the end of a delta sync of `target` with all its peers, which started at `began`. If
    /// some missed writes may not have been in the journals by then, another sync becomes due.
    pub fn synced(&mut self, target: WorkerIx, began: Duration) {
        if let Some(target) = self.targets.get_mut(&target) {
            target.due = (began < target.shown).then_some(target.shown);
            target.is_full = false;
        }
    }

    /// Records that a delta sync of `target`, which started at `began`, has done all for which the disks had room.
    /// `is_full` says whether the target is among the workers that lacked it.
    pub fn ran_out_of_room(&mut self, target: WorkerIx, began: Duration, is_full: bool) {
        if let Some(target) = self.targets.get_mut(&target) {
            (target.awaits_room, target.is_full) = (began >= target.shown, is_full);
        }
    }

    /// Records which partitions the delta sync of `target` that has just ended has left out.
    pub fn left_out(&mut self, target: WorkerIx, partitions: &BTreeSet<PartitionId>) {
        if let Some(target) = self.targets.get_mut(&target) {
            target.left_out.clone_from(partitions);
        }
    }

    /// Whether the last delta sync of `target` has left the partition out.
    pub fn is_left_out(&self, target: WorkerIx, partition: PartitionId) -> bool {
        self.targets.get(&target).is_some_and(|target| target.left_out.contains(&partition))
    }

    /// Schedules a delta sync of each worker whose last one has left out a partition that is no longer `out_of_reach`.
    pub fn resume(&mut self, out_of_reach: &BTreeSet<PartitionId>, now: Duration) {
        for target in self.targets.values_mut().filter(|target| !target.left_out.is_subset(out_of_reach)) {
            target.due.get_or_insert(now);
        }
    }

    /// Whether a delta sync may yet bring `target` writes that the repair queue cannot name. That is not so while its
    /// disk is full, although each read that finds it behind makes another sync due.
    pub fn awaits_sync(&self, target: WorkerIx) -> bool {
        self.targets
            .get(&target)
            .is_some_and(|target| target.due.is_some() && !target.awaits_room && !target.is_full)
    }

    /// Returns the journal positions that were confirmed since the last call, by the worker that is
    /// to store them. Losing one does no harm, because later ones replace it.
    pub fn take_confirmed(&mut self) -> Vec<(WorkerIx, Vec<Position>)> {
        let positions = |(worker, target): (&WorkerIx, &mut Target)| {
            let confirmed = std::mem::take(&mut target.confirmed).into_iter();
            (*worker, confirmed.map(|(peer, seq)| Position { peer, seq }).collect::<Vec<_>>())
        };
        self.targets.iter_mut().map(positions).filter(|(_, positions)| !positions.is_empty()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIFE: Duration = Duration::from_secs(2);
    const REPORT_AGE: Duration = Duration::from_secs(1);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn confirmed(positions: &mut Positions) -> Vec<u64> {
        positions.take_confirmed().into_iter().flat_map(|(_, p)| p.into_iter().map(|p| p.seq)).collect()
    }

    /// Returns a tracker of worker 1, whose peer in these tests is worker 2.
    fn positions() -> Positions {
        let mut positions = Positions::new(LIFE, REPORT_AGE);
        positions.add(1);
        positions
    }

    const WAITS: Standing = Standing { is_done: false, forgotten: 0, unrepaired: 0 };
    const DONE: Standing = Standing { is_done: true, ..WAITS };

    /// Observes worker 2's journal, then worker 1's repairs.
    fn look(positions: &mut Positions, second: u64, seq: u64, standing: Standing) {
        positions.observe(2, "w2", seq, at(second));
        positions.repairs(1, standing, at(second));
    }

    #[test]
    fn a_seq_is_confirmed_once_every_put_of_its_time_has_ended() {
        let mut positions = positions();
        look(&mut positions, 11, 100, DONE);
        look(&mut positions, 12, 150, DONE);
        look(&mut positions, 13, 200, DONE);
        assert!(confirmed(&mut positions).is_empty(), "puts from second 11 may have failed just now");
        look(&mut positions, 14, 250, DONE);
        assert_eq!(confirmed(&mut positions), [100]);
        look(&mut positions, 15, 300, DONE);
        assert_eq!(confirmed(&mut positions), [150], "the position keeps up");
        look(&mut positions, 16, 350, DONE);
        look(&mut positions, 17, 400, DONE);
        assert_eq!(confirmed(&mut positions), [250]);
    }

    #[test]
    fn no_position_is_confirmed_while_repairs_are_pending() {
        let mut positions = positions();
        look(&mut positions, 11, 100, DONE);
        positions.missed(1);
        (12..40).for_each(|second| look(&mut positions, second, 1_000 + second, WAITS));
        assert!(confirmed(&mut positions).is_empty());
    }

    /// Under bulk load, workers are briefly unreachable all the time. Reading journals each time
    /// would be far too expensive.
    #[test]
    fn writes_repaired_from_the_queue_need_no_delta_sync() {
        let mut positions = positions();
        for second in 11..40 {
            positions.missed(1);
            look(&mut positions, second, second, DONE);
            assert!(!positions.is_due(1, at(second)));
        }
        assert!(confirmed(&mut positions).is_empty(), "each time, something was missed after the last look");
        look(&mut positions, 40, 40, DONE);
        assert_eq!(confirmed(&mut positions), [19], "a moment without is enough");
    }

    /// A late sync would have to read everything that clients wrote while it waited.
    #[test]
    fn a_sync_is_due_exactly_when_the_journals_include_the_unknown_writes() {
        let mut positions = positions();
        positions.lost_track(1, at(20));
        assert!(!positions.is_due(1, at(20)), "a heartbeat may be from before");
        assert!(positions.is_due(1, at(21)));
        (20..30).for_each(|second| look(&mut positions, second, 100, DONE));
        positions.synced(1, at(21));
        assert!(!positions.is_due(1, at(30)), "one is enough");
        assert!(confirmed(&mut positions).is_empty(), "not before it had ended");
        (31..35).for_each(|second| look(&mut positions, second, 200, DONE));
        assert_eq!(confirmed(&mut positions), [200]);
    }

    #[test]
    fn misses_unknown_to_the_queue_cause_a_sync_after_their_puts_have_ended() {
        let mut positions = positions();
        let unknown = Standing { forgotten: 1, unrepaired: 1, ..DONE };
        positions.repairs(1, Standing { forgotten: 1, ..DONE }, at(20));
        positions.repairs(1, unknown, at(22));
        assert!(
            !positions.is_due(1, at(22)) && positions.is_due(1, at(23)),
            "the second does not put it off"
        );
        positions.synced(1, at(23));
        assert!(!positions.is_due(1, at(24)) && positions.is_due(1, at(25)), "the second may show only now");
        positions.synced(1, at(25));
        positions.repairs(1, unknown, at(26));
        assert!(!positions.is_due(1, at(40)), "it is told once");
    }

    #[test]
    fn a_sync_that_has_left_partitions_out_is_repeated_once_one_is_in_reach() {
        let (mut positions, away) = (positions(), BTreeSet::from([PartitionId::MIN, PartitionId::MAX]));
        positions.lost_track(1, at(20));
        positions.synced(1, at(21));
        positions.left_out(1, &away);
        (22..30).for_each(|second| look(&mut positions, second, 100, DONE));
        positions.resume(&away, at(30));
        assert!(!positions.awaits_sync(1) && !positions.is_due(1, at(30)));
        assert!(!positions.is_whole(1) && confirmed(&mut positions).is_empty());
        positions.resume(&[PartitionId::MAX].into(), at(31));
        assert!(positions.is_due(1, at(31)) && positions.is_left_out(1, PartitionId::MIN));
    }

    #[test]
    fn a_worker_has_no_position_in_its_own_journal() {
        let mut positions = positions();
        for second in 11..20 {
            positions.observe(1, "w1", 100, at(second));
            positions.repairs(1, DONE, at(second));
        }
        assert!(confirmed(&mut positions).is_empty());
    }

    #[test]
    fn a_sync_is_awaited_until_one_has_covered_all_misses_as_far_as_the_disks_allow() {
        let mut positions = Positions::new(LIFE, REPORT_AGE);
        positions.add(1);
        assert!(!positions.awaits_sync(1));
        positions.lost_track(1, at(10));
        positions.ran_out_of_room(1, at(10), false);
        assert!(positions.awaits_sync(1), "that sync began too early");
        positions.ran_out_of_room(1, at(11), false);
        assert!(!positions.awaits_sync(1) && positions.is_due(1, at(12)));
        positions.lost_track(1, at(20));
        assert!(positions.awaits_sync(1));
        positions.ran_out_of_room(1, at(20), true);
        positions.lost_track(1, at(30));
        assert!(!positions.awaits_sync(1), "only collections can make room on its disk");
        positions.synced(1, at(21));
        assert!(positions.awaits_sync(1));
        positions.synced(1, at(31));
        assert!(!positions.awaits_sync(1));
    }
}
