//! Tests of the order, the limits and the retries of healing tasks.

use super::*;

const TUNING: Tuning = Tuning {
    at_once: 8,
    at_once_per_worker: 4,
    routine_every: Duration::from_secs(10),
    first_routine: Duration::ZERO,
    retry_after: Duration::from_millis(250),
    retry_after_max: Duration::from_secs(15),
};

fn at(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn p(n: u16) -> PartitionId {
    PartitionId::new(n).unwrap()
}

/// Returns a schedule with ten partitions on workers 0, 1 and 2, in which no routine comparison is due for a
/// long time.
fn schedule() -> Schedule {
    let mut schedule = Schedule::new(TUNING, 0);
    (0..10).for_each(|n| schedule.place(p(n), vec![0, 1, 2], &[]));
    schedule.next_routine = at(1_000_000);
    schedule
}

fn works(schedule: &mut Schedule, now: Duration) -> Vec<Work> {
    std::iter::from_fn(|| schedule.next(now, |_| true)).map(|task| task.work).collect()
}

#[test]
fn the_most_urgent_kind_goes_first() {
    let mut schedule = schedule();
    schedule.place(p(5), vec![0, 1, 2, 3], &[3]);
    schedule.collect(p(1), at(0));
    schedule.delta();
    schedule.touched(p(2), at(0));
    schedule.copy(p(5), 3);
    let expected = [
        Work::Copy { partition: p(5), joining: 3 },
        Work::Compare { partition: p(2) },
        Work::Delta,
        Work::Collect { partition: p(1) },
    ];
    assert_eq!(works(&mut schedule, at(0)), expected);
}

#[test]
fn a_task_that_can_wait_is_in_the_way_only_of_work_that_it_keeps_out() {
    let mut schedule = schedule();
    schedule.scrub(p(1), at(0));
    let [scrub, routine] = [0, 1_000_000].map(|now| schedule.next(at(now), |_| true).unwrap());
    let in_the_way = |schedule: &Schedule| [&scrub, &routine].map(|task| schedule.is_in_the_way(task));
    schedule.collect(p(1), at(0));
    schedule.scrub(p(0), at(0));
    assert_eq!(in_the_way(&schedule), [false, false]);
    schedule.damaged(p(1), at(0));
    schedule.touched(p(0), at(0));
    assert_eq!(in_the_way(&schedule), [true, true]);
}

#[test]
fn a_collection_waits_for_a_replica_that_is_behind_and_holds_up_nothing_else() {
    let mut schedule = schedule();
    (1..=2).for_each(|n| schedule.collect(p(n), at(0)));
    schedule.touched(p(1), at(0));
    schedule.hold_collections(|partition| partition == p(1));
    let comparison = schedule.next(at(0), |_| true).unwrap();
    assert_eq!(comparison.work, Work::Compare { partition: p(1) });
    schedule.ended(comparison, Ended::Done, at(1));
    assert_eq!(works(&mut schedule, at(1)), [Work::Collect { partition: p(2) }]);
    schedule.hold_collections(|_| false);
    assert_eq!(works(&mut schedule, at(2)), [Work::Collect { partition: p(1) }]);
}

#[test]
fn no_worker_has_more_than_its_share_and_none_waits_for_another() {
    let mut schedule = schedule();
    schedule.place(p(20), vec![4, 5, 6], &[]);
    (0..10).for_each(|n| schedule.touched(p(n), at(0)));
    schedule.touched(p(20), at(0));
    let begun = works(&mut schedule, at(0));
    assert_eq!(begun.len(), 5);
    assert_eq!(begun[4], Work::Compare { partition: p(20) });
}

#[test]
fn copies_of_partitions_that_lack_a_replica_may_take_more_than_others() {
    let begun = |alive: fn(WorkerIx) -> bool| {
        let mut schedule = schedule();
        for n in 0..40 {
            schedule.place(p(n), vec![0, 1, 2, 3], &[3]);
            schedule.copy(p(n), 3);
        }
        std::iter::from_fn(|| schedule.next(at(0), alive)).count()
    };
    let share = TUNING.at_once_per_worker;
    assert_eq!(begun(|_| true), share / PLANNED);
    assert_eq!(begun(|worker| worker != 0), URGENT * share);
}

#[test]
fn a_scrub_that_can_wait_keeps_no_collection_out_and_other_tasks_hold_it_back() {
    let mut schedule = schedule();
    schedule.scrub(p(1), at(0));
    schedule.touched(p(2), at(0));
    let [comparison, scrub] = [(); 2].map(|()| schedule.next(at(0), |_| true).unwrap());
    [1, 2].into_iter().for_each(|n| schedule.collect(p(n), at(0)));
    assert_eq!([1, 2].map(|n| schedule.is_held(p(n))), [false, true]);
    assert_eq!(works(&mut schedule, at(0)), [Work::Collect { partition: p(1) }]);
    [comparison, scrub].into_iter().for_each(|task| schedule.ended(task, Ended::Done, at(0)));
    schedule.touched(p(1), at(0));
    assert_eq!(works(&mut schedule, at(0)), [Work::Collect { partition: p(2) }]);
}

#[test]
fn paused_kinds_wait_while_others_begin() {
    let mut schedule = schedule();
    schedule.pause(vec![Kind::Scrub, Kind::Routine]);
    schedule.started(0);
    schedule.scrub(p(1), at(0));
    schedule.damaged(p(2), at(0));
    assert_eq!(works(&mut schedule, at(0)), [Work::Scrub { partition: p(2) }]);
    schedule.pause(Vec::new());
    assert_eq!([(); 2].map(|()| schedule.next(at(0), |_| true).unwrap().kind), [Kind::Scrub, Kind::Routine]);
}

/// Runs all tasks that may begin at `now` while worker 2 is slow, and returns their kinds and partitions.
fn beside_slow_worker(schedule: &mut Schedule, now: Duration) -> Vec<(Kind, Option<u16>)> {
    schedule.set_slow(vec![2], now);
    let mut begun = Vec::new();
    while let Some(task) = schedule.next(now, |_| true) {
        begun.push((task.kind, task.work.partition().map(PartitionId::get)));
        schedule.ended(task, Ended::Done, now);
    }
    begun
}

#[test]
fn a_slow_replica_sets_routine_work_aside_but_no_repair_and_no_ordered_scrub() {
    let mut schedule = schedule();
    schedule.place(p(20), vec![4, 5, 6], &[]);
    schedule.place(p(5), vec![0, 1, 2, 3], &[3]);
    schedule.started(0);
    for n in [1, 20] {
        schedule.collect(p(n), at(0));
        schedule.scrub(p(n), at(1));
    }
    schedule.copy(p(5), 3);
    schedule.damaged(p(1), at(0));
    schedule.touched(p(1), at(0));
    schedule.delta();
    schedule.scrub(p(2), at(1));
    schedule.order_scrub(p(2));
    let expected = [
        (Kind::Copy, Some(5)),
        (Kind::Damage, Some(1)),
        (Kind::Touched, Some(1)),
        (Kind::Delta, None),
        (Kind::Collect, Some(20)),
        (Kind::Scrub, Some(2)),
        (Kind::Scrub, Some(20)),
        (Kind::Routine, Some(20)),
        (Kind::Routine, Some(20)),
    ];
    assert_eq!(beside_slow_worker(&mut schedule, at(1)), expected);
    let set_aside = |schedule: &Schedule| {
        Vec::from_iter(Kind::ALL.into_iter().filter(|kind| schedule.has_set_aside(*kind)))
    };
    assert_eq!(set_aside(&schedule), [Kind::Collect, Kind::Scrub, Kind::Routine]);
    assert!(schedule.is_held(p(1)));
    schedule.set_slow(Vec::new(), at(2));
    assert!(set_aside(&schedule).is_empty() && !schedule.is_held(p(1)));
    assert_eq!(schedule.next(at(2), |_| true).unwrap().work, Work::Collect { partition: p(1) });
}

#[test]
fn nothing_starves_beside_a_worker_that_is_always_slow() {
    let mut schedule = Schedule::new(TUNING, 0);
    schedule.place(p(1), vec![0, 1, 2], &[]);
    schedule.place(p(20), vec![4, 5, 6], &[]);
    let mut minutes = BTreeMap::<Kind, Vec<u64>>::new();
    for minute in 0..=245 {
        let now = Duration::from_secs(60 * minute);
        // Asking again for a task must not put its deadline off, and neither must a restart.
        if minute < 10 {
            schedule.collect(p(1), now);
            schedule.scrub(p(1), now);
        }
        schedule.started(2);
        for (kind, _) in beside_slow_worker(&mut schedule, now).into_iter().filter(|(_, n)| *n == Some(1)) {
            minutes.entry(kind).or_default().push(minute);
        }
    }
    let expected =
        [(Kind::Collect, vec![5, 11]), (Kind::Scrub, vec![5, 11]), (Kind::Routine, vec![5, 125, 245])];
    assert_eq!(minutes, BTreeMap::from(expected));
}

#[test]
fn a_collection_that_is_set_aside_makes_no_comparison_urgent_and_its_retry_does_not_wait_again() {
    let mut schedule = schedule();
    schedule.started(0);
    let routine = schedule.next(at(0), |_| true).unwrap();
    schedule.collect(p(0), at(0));
    schedule.set_slow(vec![2], at(0));
    assert!(!schedule.is_in_the_way(&routine));
    schedule.set_slow(vec![2], SET_ASIDE_MAX);
    assert!(schedule.is_in_the_way(&routine));
    schedule.ended(routine, Ended::Done, SET_ASIDE_MAX);
    for now in [SET_ASIDE_MAX, SET_ASIDE_MAX + TUNING.retry_after] {
        let task = schedule.next(now, |_| true).unwrap();
        assert_eq!(task.kind, Kind::Collect);
        schedule.ended(task, Ended::Failed, now);
    }
}

#[test]
fn collections_keep_no_copy_waiting() {
    for is_urgent in [true, false] {
        let mut schedule = schedule();
        (0..9).for_each(|n| schedule.collect(p(n), at(0)));
        assert_eq!(works(&mut schedule, at(0)).len(), TUNING.at_once_per_worker);
        schedule.place(p(9), vec![0, 1, 2, 3], &[3]);
        schedule.copy(p(9), 3);
        let next = schedule.next(at(0), |worker| worker != 0 || !is_urgent);
        assert_eq!(next.unwrap().kind, Kind::Copy);
    }
}

#[test]
fn comparisons_leave_room_for_an_urgent_copy() {
    let mut schedule = schedule();
    (0..9).for_each(|n| schedule.touched(p(n), at(0)));
    assert!(!works(&mut schedule, at(0)).is_empty());
    schedule.place(p(9), vec![0, 1, 3, 9], &[3]);
    schedule.copy(p(9), 3);
    assert_eq!(schedule.next(at(0), |worker| worker != 9).unwrap().kind, Kind::Copy);
}

/// Comparisons fail without end while a worker's disk is full, and only the copies to a new worker can make room there.
#[test]
fn no_kind_of_task_that_fills_the_workers_keeps_a_planned_copy_waiting() {
    let fillers: [fn(&mut Schedule, PartitionId); 3] = [
        |schedule, partition| schedule.touched(partition, at(0)),
        |schedule, partition| schedule.damaged(partition, at(0)),
        |schedule, partition| schedule.collect(partition, at(0)),
    ];
    for fill in fillers {
        let mut schedule = schedule();
        (0..9).for_each(|n| fill(&mut schedule, p(n)));
        assert!(!works(&mut schedule, at(0)).is_empty());
        schedule.place(p(9), vec![0, 1, 2, 3], &[3]);
        schedule.copy(p(9), 3);
        assert_eq!(works(&mut schedule, at(0)), [Work::Copy { partition: p(9), joining: 3 }]);
    }
}

#[test]
fn comparisons_that_keep_failing_take_turns_with_those_of_later_partitions() {
    let mut schedule = schedule();
    (0..10).for_each(|n| schedule.touched(p(n), at(0)));
    // Each comparison takes longer than the longest backoff, so every retry is due when the next one begins.
    let (duration, mut compared) = (TUNING.retry_after_max + at(1), Vec::new());
    for turn in 0..20 {
        let task = schedule.next(duration * turn, |_| true).unwrap();
        compared.push(task.work.partition().unwrap().get());
        schedule.ended(task, Ended::Failed, duration * (turn + 1));
    }
    assert_eq!(compared, Vec::from_iter((0..10).chain(0..10)));
}

#[test]
fn a_retry_that_is_due_goes_before_comparisons_that_are_scheduled_later() {
    let mut schedule = schedule();
    schedule.touched(p(7), at(0));
    let task = schedule.next(at(0), |_| true).unwrap();
    schedule.ended(task, Ended::Failed, at(0));
    schedule.touched_worker(1, at(1_000));
    assert_eq!(works(&mut schedule, at(1_000)), [7, 0, 1, 2].map(|n| Work::Compare { partition: p(n) }));
}

#[test]
fn planned_copies_leave_room_for_a_repair_of_damage() {
    let mut schedule = schedule();
    for n in 0..9 {
        schedule.place(p(n), vec![0, 1, 2, 3], &[3]);
        schedule.copy(p(n), 3);
    }
    assert!(!works(&mut schedule, at(0)).is_empty());
    schedule.damaged(p(9), at(0));
    assert_eq!(schedule.next(at(0), |_| true).unwrap().kind, Kind::Damage);
}

#[test]
fn a_collection_begins_while_urgent_copies_have_reached_their_overall_limit() {
    let mut schedule = schedule();
    let limit = URGENT * TUNING.at_once;
    for n in 0..=limit as u16 {
        schedule.place(p(n), vec![9, 10 + n], &[10 + n]);
        schedule.copy(p(n), 10 + n);
    }
    assert_eq!(std::iter::from_fn(|| schedule.next(at(0), |worker| worker != 9)).count(), limit);
    schedule.place(p(100), vec![0, 1, 2], &[]);
    schedule.collect(p(100), at(0));
    assert_eq!(schedule.next(at(0), |worker| worker != 9).unwrap().kind, Kind::Collect);
}

#[test]
fn comparisons_after_a_restart_follow_each_other_however_much_time_they_take() {
    let mut schedule = schedule();
    schedule.started(0);
    let task = schedule.next(at(0), |_| true).unwrap();
    schedule.ended(task, Ended::Done, at(2_000));
    assert_eq!(schedule.next(at(2_000), |_| true).unwrap().kind, Kind::Routine);
}

#[test]
fn a_partition_has_one_task_at_a_time_and_can_be_touched_meanwhile() {
    let mut schedule = schedule();
    schedule.touched(p(1), at(0));
    let task = schedule.next(at(0), |_| true).unwrap();
    schedule.touched(p(1), at(0));
    schedule.collect(p(1), at(0));
    assert_eq!(schedule.next(at(0), |_| true), None);
    schedule.ended(task, Ended::Done, at(5));
    assert_eq!(schedule.next(at(5), |_| true).unwrap().kind, Kind::Touched);
}

#[test]
fn collections_take_turns_whatever_their_partitions() {
    let mut schedule = schedule();
    [7, 2, 5].into_iter().zip(0..).for_each(|(n, now)| schedule.collect(p(n), at(now)));
    assert_eq!(works(&mut schedule, at(9)), [7, 2, 5].map(|n| Work::Collect { partition: p(n) }));
}

#[test]
fn one_delta_sync_runs_at_a_time_and_a_failed_one_waits() {
    let mut schedule = schedule();
    schedule.delta();
    let task = schedule.next(at(0), |_| true).unwrap();
    // It stays due until it is done.
    schedule.delta();
    assert_eq!(schedule.next(at(0), |_| true), None);
    schedule.ended(task, Ended::Failed, at(10));
    schedule.delta();
    assert_eq!(schedule.next(at(10), |_| true), None);
    let again = schedule.next(at(260), |_| true).unwrap();
    schedule.ended(again, Ended::Done, at(270));
    assert_eq!(schedule.next(at(270), |_| true), None);
}

#[test]
fn failures_wait_longer_each_time() {
    let mut schedule = schedule();
    schedule.touched(p(1), at(0));
    let (mut now, mut waits) = (at(0), Vec::new());
    for _ in 0..8 {
        let task = schedule.next(now, |_| true).unwrap();
        schedule.ended(task, Ended::Failed, now);
        let not_before = schedule.waiting[&(Kind::Touched, Work::Compare { partition: p(1) })].not_before;
        assert_eq!(schedule.next(not_before - at(1), |_| true), None);
        waits.push((not_before - now).as_millis());
        now = not_before;
    }
    assert_eq!(waits, [250, 500, 1_000, 2_000, 4_000, 8_000, 15_000, 15_000]);
}

#[test]
fn an_unsettled_partition_is_compared_again_after_a_pause() {
    let mut schedule = schedule();
    schedule.unsettled(p(1), at(0));
    schedule.unsettled(p(1), at(100));
    schedule.touched(p(2), at(0));
    let next =
        |schedule: &mut Schedule, now| schedule.next(now, |_| true).and_then(|task| task.work.partition());
    assert_eq!(next(&mut schedule, at(0)), Some(p(2)));
    assert_eq!(next(&mut schedule, at(249)), None);
    assert_eq!(next(&mut schedule, at(250)), Some(p(1)));
}

#[test]
fn work_waits_for_workers_but_a_copy_does_not_wait_for_the_dead() {
    let mut schedule = schedule();
    schedule.touched(p(1), at(0));
    schedule.place(p(5), vec![0, 1, 2, 3], &[3]);
    schedule.copy(p(5), 3);
    let without_2 = |worker| worker != 2;
    assert_eq!(schedule.next(at(0), without_2).unwrap().kind, Kind::Copy);
    assert_eq!(schedule.next(at(0), without_2), None);
}

#[test]
fn a_partition_in_a_ring_change_gets_only_copy_tasks() {
    let mut schedule = schedule();
    schedule.touched(p(5), at(0));
    schedule.place(p(5), vec![0, 1, 2, 3], &[3]);
    schedule.copy(p(5), 3);
    assert_eq!(works(&mut schedule, at(0)), [Work::Copy { partition: p(5), joining: 3 }]);
    let mut other = self::schedule();
    other.place(p(5), vec![0, 1, 2, 3], &[3]);
    other.copy(p(5), 3);
    other.place(p(5), vec![0, 1, 2], &[]);
    assert_eq!(works(&mut other, at(0)), []);
}

/// Runs `count` routine comparisons of ten milliseconds each, and returns the partition and the start time of
/// each.
fn routines(schedule: &mut Schedule, from: Duration, count: usize) -> Vec<(u16, Duration)> {
    let mut now = from;
    let mut routine = |_| loop {
        if let Some(task) = schedule.next(now, |_| true) {
            assert_eq!((task.kind, schedule.next(now, |_| true)), (Kind::Routine, None), "one at a time");
            let begun = (task.work.partition().unwrap().get(), now);
            now += at(10);
            schedule.ended(task, Ended::Done, now);
            return begun;
        }
        now += at(1);
    };
    (0..count).map(&mut routine).collect()
}

#[test]
fn routine_comparisons_cycle_at_their_normal_rate_after_the_first_pass() {
    let mut schedule = schedule();
    schedule.next_routine = at(0);
    let first = routines(&mut schedule, at(0), 10);
    assert!(first.windows(2).all(|pair| pair[1].1 - pair[0].1 == at(10)), "one after the other");
    let then = routines(&mut schedule, at(1_000), 20);
    assert!(then.windows(2).all(|pair| pair[1].1 - pair[0].1 == TUNING.routine_every));
    let partitions =
        |routines: &[(u16, Duration)]| routines.iter().map(|routine| routine.0).collect::<Vec<_>>();
    assert_eq!(partitions(&first), partitions(&then[..10]));
    assert_eq!(partitions(&first), partitions(&then[10..]));
    let last = then[19].1 + at(10);
    assert_eq!(schedule.backlog(last).oldest_compare, Some(9 * TUNING.routine_every));
}

/// Comparing all partitions of a restarted worker at once would cost clients about half their throughput.
#[test]
fn a_restarted_workers_partitions_come_first_in_the_routine_comparison() {
    let mut schedule = schedule();
    schedule.place(p(20), vec![4, 5, 6], &[]);
    schedule.next_routine = at(0);
    routines(&mut schedule, at(0), 11);
    schedule.started(4);
    assert_eq!((schedule.backlog(at(1_000)).uncompared, schedule.backlog(at(1_000)).touched), (1, 0));
    let next = routines(&mut schedule, at(1_000), 2);
    assert_eq!(next[0], (20, at(1_000)));
    assert_eq!(next[1], (0, at(1_010)));
}

#[test]
fn a_partition_with_one_replica_is_read_once_after_each_start() {
    for (workers, expected) in [(vec![0], [false, true, false]), (vec![0, 1], [false; 3])] {
        let mut schedule = Schedule::new(TUNING, 0);
        schedule.place(p(0), workers, &[]);
        let are_needless = [(0, false), (20_000, false), (40_000, true)].map(|(millis, has_started)| {
            if has_started {
                schedule.started(0);
            }
            let task = schedule.next(at(millis), |_| true).unwrap();
            let is_needless = schedule.is_needless(&task);
            schedule.ended(task, Ended::Done, at(millis));
            is_needless
        });
        assert_eq!(are_needless, expected);
        schedule.touched(p(0), at(0));
        let touched = schedule.next(at(40_000), |_| true).unwrap();
        assert!(!schedule.is_needless(&touched));
    }
}

/// The tombstones of earlier frontends are collected only after a comparison, so no partition may be left out.
#[test]
fn the_routine_comparison_comes_to_every_partition_although_workers_keep_restarting() {
    let mut schedule = schedule();
    schedule.routine_from = 7;
    let mut compared = Vec::new();
    for round in 0..5 {
        schedule.started(1);
        compared.extend(routines(&mut schedule, at(1_000 * round), 2).iter().map(|routine| routine.0));
    }
    assert_eq!(compared, [7, 8, 9, 0, 1, 2, 3, 4, 5, 6]);
}

#[test]
fn a_comparison_that_began_before_a_replica_started_does_not_count() {
    let mut schedule = schedule();
    schedule.touched(p(1), at(0));
    let early = schedule.next(at(0), |_| true).unwrap();
    schedule.started(2);
    schedule.ended(early, Ended::Done, at(10));
    assert_eq!(schedule.compared(p(1)), None);
    schedule.touched(p(1), at(0));
    let late = schedule.next(at(10), |_| true).unwrap();
    schedule.ended(late, Ended::Done, at(20));
    assert_eq!(schedule.compared(p(1)), Some(at(20)));
}

#[test]
fn a_routine_comparison_that_fails_does_not_keep_the_turn() {
    let mut schedule = schedule();
    schedule.next_routine = at(0);
    let first = schedule.next(at(0), |_| true).unwrap();
    let work = first.work;
    schedule.ended(first, Ended::Failed, at(10));
    let second = schedule.next(at(50), |_| true).unwrap();
    assert_ne!(second.work, work);
    schedule.ended(second, Ended::Done, at(60));
    let again = schedule.next(at(260), |_| true).unwrap();
    assert_eq!((again.kind, again.work), (Kind::Touched, work));
}

#[test]
fn a_worker_that_was_away_touches_all_its_partitions() {
    let mut schedule = schedule();
    schedule.place(p(20), vec![4, 5, 6], &[]);
    schedule.touched_worker(1, at(0));
    let backlog = schedule.backlog(at(0));
    assert_eq!((backlog.touched, backlog.uncompared, backlog.oldest_compare), (10, 11, None));
    assert_eq!(schedule.pending(p(3)).collect::<Vec<_>>(), [Kind::Touched]);
    assert_eq!(schedule.pending(p(20)).count(), 0);
}

#[test]
fn damage_that_stays_is_scrubbed_ever_less_often() {
    let (mut schedule, mut began) = (schedule(), Vec::new());
    for now in (0..900).map(Duration::from_secs) {
        schedule.damaged(p(1), now);
        if let Some(task) = schedule.next(now, |_| true) {
            began.push(now.as_secs());
            schedule.damaged(p(1), now);
            schedule.scrubbed(p(1), true, now);
            schedule.ended(task, Ended::Done, now);
        }
    }
    assert_eq!(began, [0, 4, 12, 28, 60, 124, 252, 508, 808]);
}

#[test]
fn a_stale_heartbeat_does_not_repeat_a_repair() {
    let mut schedule = schedule();
    schedule.scrubbed(p(1), false, at(5_000));
    schedule.damaged(p(1), at(5_100));
    assert_eq!(works(&mut schedule, at(9_000)), []);
    schedule.damaged(p(1), at(7_100));
    assert_eq!(works(&mut schedule, at(9_000)), [Work::Scrub { partition: p(1) }]);
}

#[test]
fn the_oldest_scrubs_go_first_and_leave_the_workers_to_repairs() {
    let mut schedule = schedule();
    let scrubs = |numbers: [u16; 4]| numbers.map(|n| Work::Scrub { partition: p(n) });
    (0..10).for_each(|n| schedule.scrub(p(n), at(10 - u64::from(n))));
    assert_eq!(works(&mut schedule, at(10)), scrubs([9, 8, 7, 6]));
    (0..10).for_each(|n| schedule.damaged(p(n), at(10)));
    assert_eq!(works(&mut schedule, at(10)), scrubs([0, 1, 2, 3]));
}
