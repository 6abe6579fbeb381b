//! Tests of the ring-change planner, on a model of a cluster whose workers join, leave, die and return.

use std::assert_matches;
use std::cell::RefCell;

use proptest::prelude::*;

use super::*;
use crate::REPLICAS;

mod disks;

fn id(name: &str) -> WorkerId {
    WorkerId::new(name).unwrap()
}

fn alive(name: &str) -> Sighting {
    Sighting {
        id: id(name),
        uuid: format!("{name}-data"),
        verdict: Health::Alive,
        up_for: Duration::ZERO,
        unreachable_for: Duration::ZERO,
        returns: 0,
        virtual_nodes: 32,
        zone: String::new(),
        space: None,
    }
}

/// A model of a cluster for testing the planner: its ring configuration, the observed state of its workers, and the
/// copies that have finished.
struct Rig {
    config: RingConfig,
    workers: Vec<Sighting>,
    copied: BTreeSet<(PartitionId, String)>,
    planner: RefCell<Planner>,
    now: Duration,
}

impl Rig {
    fn of(names: &[&str]) -> Self {
        Self::of_zones(&names.iter().map(|name| ("", *name)).collect::<Vec<_>>())
    }

    fn of_zones(names: &[(&str, &str)]) -> Self {
        let member = |(zone, name): &(&str, &str)| Member {
            uuid: format!("{name}-data"),
            ..Member::named(id(name), 32, *zone)
        };
        let members = names.iter().map(member).collect();
        Self {
            config: RingConfig::new("c", Epoch(1), REPLICAS, members).unwrap(),
            workers: names
                .iter()
                .map(|(zone, name)| Sighting { zone: (*zone).to_owned(), ..alive(name) })
                .collect(),
            copied: BTreeSet::new(),
            planner: RefCell::default(),
            now: Duration::from_secs(10),
        }
    }

    fn worker(&mut self, name: &str) -> &mut Sighting {
        self.workers.iter_mut().find(|w| w.id == id(name)).unwrap()
    }

    fn plan(&self) -> Decision {
        self.planner.borrow_mut().plan(&Situation {
            config: &self.config,
            workers: &self.workers,
            listening_for: self.now,
            copied: &|partition, member| {
                let uuid = self.config.members[usize::from(member)].uuid.clone();
                self.copied.contains(&(partition, uuid))
            },
        })
    }

    /// Applies the planner's changes until none is left, with every copy finishing at once, and returns the kinds of
    /// the steps.
    fn run(&mut self) -> Vec<ChangeKind> {
        let mut steps = Vec::new();
        while let Decision::Change(change) = self.plan() {
            self.take(*change, &mut steps);
            self.copy_all();
            assert!(steps.len() < 20, "{steps:?}");
        }
        steps
    }

    fn take(&mut self, change: Change, steps: &mut Vec<ChangeKind>) {
        follows(&self.config, &change.next);
        self.config = change.next;
        self.copied.clear();
        steps.push(change.what);
    }

    fn copy_all(&mut self) {
        for partition in PartitionId::all() {
            for member in self.config.assignment(partition).joining_replicas() {
                let uuid = self.config.members[usize::from(member)].uuid.clone();
                self.copied.insert((partition, uuid));
            }
        }
    }

    fn members(&self) -> String {
        self.config.member_list()
    }

    fn waits(&self) -> Wait {
        match self.plan() {
            Decision::Wait(wait) => wait,
            other => panic!("{other:?}"),
        }
    }

    /// Registers a live worker of this name, unless there is one already.
    fn meet(&mut self, name: &str) {
        if !self.workers.iter().any(|w| w.id == id(name)) {
            self.workers.push(alive(name));
        }
    }
}

#[test]
fn a_retired_worker_gets_no_partitions_and_is_dropped_when_it_is_dead() {
    let mut rig = Rig::of(&["w1", "w3", "w4"]);
    assert_eq!(retire(&rig.config, &alive("w3")), None, "a member is marked instead");
    rig.workers.push(alive("w2"));
    rig.take(retire(&rig.config, &alive("w2")).unwrap(), &mut Vec::new());
    assert_eq!((rig.members().as_str(), rig.plan()), ("w1, w2, w3, w4", Decision::Rest));
    assert_eq!(rig.config.holders(), [true, false, true, true]);
    rig.worker("w2").verdict = Health::Dead;
    assert_eq!(rig.run(), [ChangeKind::Out(id("w2"))]);
    assert_eq!(rig.members(), "w1, w3, w4");
}

/// Asserts that `next` is a valid successor of the configuration `before`. It compares the replicas of each
/// partition by their uuids.
fn follows(before: &RingConfig, next: &RingConfig) {
    assert_eq!(next.epoch.0, before.epoch.0 + 1);
    let parts = (next.members.clone(), next.partitions.clone());
    RingConfig::from_table("c", next.epoch, next.replicas, parts.0, parts.1).unwrap();
    let who = |config: &RingConfig, set: &Replicas| -> BTreeSet<String> {
        set.iter().map(|m| config.members[usize::from(*m)].uuid.clone()).collect()
    };
    for partition in PartitionId::all() {
        let (old, new) = (before.assignment(partition), next.assignment(partition));
        let (was, is) = (who(before, &old.replicas), who(next, &new.replicas));
        let was_next = old.next.as_ref().map(|set| who(before, set));
        let is_next = new.next.as_ref().map(|set| who(next, set));
        if (&was, &was_next) == (&is, &is_next) {
            assert_eq!(old.epoch, new.epoch, "{partition}: the same replicas in another epoch");
            continue;
        }
        assert_eq!(new.epoch, next.epoch, "{partition}");
        match (was_next, is_next) {
            (None, Some(_)) => assert_eq!(was, is, "{partition}: joint from a stable epoch"),
            (Some(wanted), None) => assert!(is == wanted || is == was, "{partition}: new or old set"),
            other => panic!("{partition}: {other:?}"),
        }
    }
}

#[test]
fn a_dead_worker_goes_out_and_comes_back_in() {
    let mut rig = Rig::of(&["w1", "w2", "w3", "w4"]);
    assert_eq!(rig.plan(), Decision::Rest);
    rig.worker("w4").verdict = Health::Suspect;
    assert_eq!(rig.plan(), Decision::Rest, "suspicion moves nothing");
    rig.worker("w4").verdict = Health::Dead;
    assert_eq!(rig.run(), [ChangeKind::Out(id("w4")), ChangeKind::Complete]);
    assert_eq!(rig.members(), "w1, w2, w3");
    assert!(rig.config.partitions.iter().all(|row| row.replicas.len() == 3));

    let back = rig.worker("w4");
    (back.verdict, back.returns) = (Health::Alive, 1);
    assert_matches!(rig.waits(), Wait::Damped { left, .. } if left == JOIN_AFTER);
    rig.worker("w4").up_for = JOIN_AFTER;
    assert_eq!(rig.run(), [ChangeKind::In(id("w4")), ChangeKind::Complete]);
    let fresh = Rig::of(&["w1", "w2", "w3", "w4"]);
    let sets = |config: &RingConfig| config.partitions.iter().map(|r| r.replicas.clone()).collect::<Vec<_>>();
    assert_eq!(sets(&rig.config), sets(&fresh.config), "all is where it was");
}

#[test]
fn a_worker_that_is_back_before_it_is_out_waits_like_any_other() {
    let mut rig = Rig::of(&["w1", "w2", "w3", "w4"]);
    rig.worker("w4").verdict = Health::Dead;
    let Decision::Change(change) = rig.plan() else { panic!() };
    rig.take(*change, &mut Vec::new());
    let back = rig.worker("w4");
    (back.verdict, back.returns) = (Health::Alive, 2);
    rig.copy_all();
    assert_eq!(rig.run(), [ChangeKind::Complete]);
    assert_eq!(rig.members(), "w1, w2, w3, w4");
    assert_eq!(rig.waits(), Wait::Damped { worker: id("w4"), returns: 2, left: JOIN_AFTER * 2 });
    rig.worker("w4").up_for = JOIN_AFTER * 2;
    assert_eq!(rig.run(), [ChangeKind::In(id("w4")), ChangeKind::Complete]);
}

#[test]
fn a_spare_that_cannot_be_reached_does_not_come_in() {
    let mut rig = Rig::of(&["w1", "w2", "w3"]);
    rig.worker("w2").verdict = Health::Dead;
    rig.workers.push(Sighting { unreachable_for: Duration::from_secs(1), ..alive("w9") });
    assert_matches!(rig.waits(), Wait::NoSpare { .. });
    rig.worker("w2").verdict = Health::Alive;
    assert_eq!(rig.waits(), Wait::Unreachable { worker: id("w9") });
    rig.worker("w9").unreachable_for = Duration::ZERO;
    assert_eq!(rig.run(), [ChangeKind::In(id("w9")), ChangeKind::Complete]);
}

#[test]
fn a_joining_replica_that_cannot_be_reached_is_given_up_and_waits_longer_each_time() {
    let mut rig = Rig::of(&["w1", "w2", "w3"]);
    rig.worker("w2").verdict = Health::Dead;
    rig.workers.push(alive("w9"));
    for wait in [JOIN_AFTER, JOIN_AFTER * 2] {
        let Decision::Change(change) = rig.plan() else { panic!() };
        rig.take(*change, &mut Vec::new());
        rig.worker("w9").unreachable_for = UNREACHABLE_AFTER - Duration::from_millis(1);
        assert_matches!(rig.waits(), Wait::Copying { .. });
        rig.worker("w9").unreachable_for = UNREACHABLE_AFTER;
        assert_matches!(rig.plan(), Decision::Change(c) if c.what == ChangeKind::Abort);
        assert_eq!(rig.run(), [ChangeKind::Abort], "looking twice gives it up once");
        assert_eq!(rig.members(), "w1, w2, w3");
        rig.worker("w9").unreachable_for = Duration::ZERO;
        assert_matches!(rig.waits(), Wait::NoSpare { .. });
        rig.now += wait;
    }
    assert_eq!(rig.run(), [ChangeKind::Replace(id("w2")), ChangeKind::Complete]);
}

#[test]
fn a_partition_does_not_come_to_a_member_that_cannot_be_reached() {
    let mut rig = Rig::of(&["w1", "w2", "w3", "w4"]);
    rig.worker("w4").verdict = Health::Dead;
    rig.worker("w1").unreachable_for = UNREACHABLE_AFTER;
    let steps = rig.run();
    assert_eq!(steps, [ChangeKind::Out(id("w4")), ChangeKind::Complete], "what others take over goes on");
    assert_eq!(rig.waits(), Wait::Unreachable { worker: id("w1") });
    rig.worker("w1").unreachable_for = Duration::ZERO;
    assert_eq!(rig.run(), steps);
    assert_eq!(rig.members(), "w1, w2, w3");
}

#[test]
fn the_wanted_ring_is_built_once_for_the_same_members() {
    let mut rig = Rig::of(&["w1", "w2", "w3", "w4"]);
    let ring = |rig: &Rig| rig.planner.borrow().ring.as_ref().unwrap().ring.clone();
    rig.plan();
    let first = ring(&rig);
    rig.plan();
    assert!(Arc::ptr_eq(&first, &ring(&rig)));
    rig.worker("w4").verdict = Health::Dead;
    rig.plan();
    assert_eq!(ring(&rig).members().len(), 3);
}

#[test]
fn two_workers_join_a_ring_of_one_together_or_not_at_all() {
    let mut rig = Rig::of(&["w1"]);
    rig.workers.push(alive("w2"));
    assert_eq!(rig.waits(), Wait::NoThird { worker: id("w2") });
    rig.workers.push(alive("w3"));
    let Decision::Change(change) = rig.plan() else { panic!() };
    rig.take(*change, &mut Vec::new());
    rig.copy_all();
    rig.copied.pop_last().unwrap();
    assert_matches!(rig.waits(), Wait::Copying { .. });
    assert_eq!(rig.config.voters(), [true, false, false]);

    rig.worker("w3").verdict = Health::Dead;
    assert_eq!((rig.run(), rig.members().as_str()), (vec![ChangeKind::Abort], "w1"));
    assert_eq!(rig.waits(), Wait::NoThird { worker: id("w2") });
    rig.workers.push(alive("w4"));
    assert_eq!(rig.run(), [ChangeKind::InTogether(id("w2"), id("w4")), ChangeKind::Complete]);
    assert!(rig.config.partitions.iter().all(|row| row.replicas.len() == 3));
}

#[test]
fn a_worker_that_has_waited_for_a_third_in_vain_keeps_a_second_copy() {
    let mut rig = Rig::of(&["w1"]);
    rig.workers.push(Sighting { up_for: JOIN_ALONE_AFTER, ..alive("w2") });
    assert_eq!(rig.run(), [ChangeKind::In(id("w2")), ChangeKind::Complete]);
    assert_eq!(rig.config.voters(), [true, true]);
}

#[test]
fn a_ring_of_one_drops_a_retired_worker_once_it_is_dead() {
    let mut rig = Rig::of(&["w1"]);
    rig.workers.push(alive("w2"));
    rig.take(retire(&rig.config, &alive("w2")).unwrap(), &mut Vec::new());
    assert_eq!(rig.plan(), Decision::Rest);
    rig.worker("w2").verdict = Health::Dead;
    assert_eq!((rig.run(), rig.members().as_str()), (vec![ChangeKind::Out(id("w2"))], "w1"));
}

#[test]
fn each_return_doubles_the_wait_up_to_a_bound() {
    let mut rig = Rig::of(&["w1", "w2", "w3"]);
    let mut flapping = alive("w4");
    for (returns, seconds) in [(1, 2), (2, 4), (5, 32), (9, 512), (10, 600), (u32::MAX, 600)] {
        flapping.returns = returns;
        rig.workers.truncate(3);
        rig.workers.push(flapping.clone());
        let expected = Duration::from_secs(seconds);
        assert!(matches!(rig.waits(), Wait::Damped { left, .. } if left == expected), "{returns}");
    }
}

#[test]
fn a_dead_worker_stays_in_the_ring_without_a_spare() {
    let mut rig = Rig::of(&["w1", "w2", "w3"]);
    rig.worker("w2").verdict = Health::Dead;
    assert_eq!(rig.waits(), Wait::NoSpare { worker: id("w2"), left: 2, replicas: 3 });
    rig.workers.push(alive("w9"));
    assert_eq!(rig.run(), [ChangeKind::Replace(id("w2")), ChangeKind::Complete]);
    assert_eq!(rig.members(), "w1, w3, w9");
}

#[test]
fn a_replacement_is_completed_at_once_or_not_at_all() {
    let mut rig = Rig::of(&["w1", "w2", "w3"]);
    rig.worker("w2").verdict = Health::Dead;
    rig.workers.push(alive("w9"));
    let Decision::Change(change) = rig.plan() else { panic!() };
    rig.take(*change, &mut Vec::new());
    assert_eq!(rig.config.voters(), [true, true, true, false]);
    rig.copy_all();
    let last = rig.copied.pop_last().unwrap();
    assert_eq!(rig.waits(), Wait::Copying { partitions: usize::from(tercet_common::PARTITIONS) });
    rig.worker("w9").verdict = Health::Dead;
    let given_up = rig.plan();
    assert_matches!(given_up, Decision::Change(c) if c.what == ChangeKind::Abort && c.next.is_stable());
    rig.worker("w9").verdict = Health::Alive;
    rig.copied.insert(last);
    let Decision::Change(change) = rig.plan() else { panic!() };
    assert_eq!((&change.what, change.next.member_list()), (&ChangeKind::Complete, "w1, w3, w9".to_owned()));
}

#[test]
fn partitions_complete_one_by_one_only_while_enough_other_workers_are_alive() {
    let mut rig = Rig::of(&["w1", "w2", "w3"]);
    rig.workers.push(alive("w4"));
    let Decision::Change(change) = rig.plan() else { panic!() };
    rig.take(*change, &mut Vec::new());
    rig.copy_all();
    rig.copied.pop_last().unwrap();
    assert_matches!(rig.plan(), Decision::Change(c) if c.what == ChangeKind::Complete && !c.next.is_stable());
    rig.worker("w1").verdict = Health::Suspect;
    assert!(matches!(rig.waits(), Wait::Copying { .. }), "w4 could take the majority with it");
}

#[test]
fn a_silent_member_without_partitions_blocks_no_change() {
    let mut rig = Rig::of(&["w1", "w2", "w3", "w4"]);
    rig.config = mark(&rig.config, &id("w4"), true).unwrap().next;
    assert_eq!(rig.run(), [ChangeKind::Drain(id("w4")), ChangeKind::Complete]);
    rig.worker("w4").verdict = Health::Dead;
    rig.worker("w1").verdict = Health::Dead;
    assert_matches!(rig.waits(), Wait::NoSpare { .. });
    rig.workers.push(alive("w9"));
    assert_eq!(rig.run(), [ChangeKind::Replace(id("w1")), ChangeKind::Complete]);
    assert_eq!(rig.members(), "w2, w3, w9");
}

#[test]
fn a_worker_with_new_data_replaces_itself_if_there_is_no_spare() {
    let mut rig = Rig::of(&["w1", "w2", "w3"]);
    rig.worker("w2").uuid = "new-data".to_owned();
    assert_eq!(rig.run(), [ChangeKind::Replace(id("w2")), ChangeKind::Complete]);
    assert_eq!(rig.members(), "w1, w2, w3");
    assert_eq!(rig.config.members[1].uuid, "new-data");
}

#[test]
fn nothing_is_placed_on_another_dead_worker() {
    let mut rig =
        Rig::of_zones(&[("a", "w1"), ("a", "w2"), ("b", "w3"), ("b", "w4"), ("c", "w5"), ("c", "w6")]);
    for name in ["w5", "w6"] {
        rig.worker(name).verdict = Health::Dead;
    }
    assert_eq!(rig.run(), [ChangeKind::Out(id("w5")), ChangeKind::Complete]);
    assert_eq!(rig.members(), "w1, w2, w3, w4");
    assert!(rig.config.partitions.iter().all(|row| row.replicas.len() == 3));
}

#[test]
fn two_suspects_stop_everything() {
    let mut rig = Rig::of(&["w1", "w2", "w3", "w4"]);
    rig.worker("w4").verdict = Health::Dead;
    rig.worker("w1").verdict = Health::Suspect;
    assert_eq!(rig.waits(), Wait::TooManySuspected { suspected: 2, members: 4 });
    let mut rig = Rig::of(&["w1", "w2", "w3", "w4", "w5", "w6", "w7"]);
    rig.worker("w4").verdict = Health::Dead;
    rig.worker("w1").verdict = Health::Suspect;
    assert_matches!(rig.waits(), Wait::Suspected { .. });
}

#[test]
fn rebalancing_waits_until_no_worker_is_suspected() {
    let mut rig = Rig::of(&["w1", "w2", "w3", "w4"]);
    rig.workers.push(alive("w5"));
    rig.worker("w2").verdict = Health::Suspect;
    assert_matches!(rig.waits(), Wait::TooManySuspected { .. });
    rig.worker("w2").verdict = Health::Alive;
    assert_eq!(rig.run(), [ChangeKind::In(id("w5")), ChangeKind::Complete]);
    assert_eq!(rig.members(), "w1, w2, w3, w4, w5");
}

#[test]
fn a_leaving_worker_hands_over_and_goes() {
    let mut rig = Rig::of(&["w1", "w2", "w3", "w4"]);
    rig.config = mark(&rig.config, &id("w3"), true).unwrap().next;
    assert!(mark(&rig.config, &id("w3"), true).is_none());
    rig.workers.retain(|w| w.id != id("w3") || w.verdict == Health::Alive);
    let Decision::Change(change) = rig.plan() else { panic!() };
    assert_eq!(change.what, ChangeKind::Drain(id("w3")));
    rig.take(*change, &mut Vec::new());
    assert_eq!(rig.waits(), Wait::Copying { partitions: rig.config.joint_partitions().count() });
    rig.copy_all();
    let Decision::Change(change) = rig.plan() else { panic!() };
    rig.take(*change, &mut Vec::new());
    assert_eq!(
        (rig.members().as_str(), rig.plan()),
        ("w1, w2, w3, w4", Decision::Rest),
        "idle, and not asked in again"
    );
    let holds = rig.config.ownership()[2].replicas;
    assert_eq!(holds, 0);
    rig.worker("w3").verdict = Health::Dead;
    assert_eq!(rig.run(), [ChangeKind::Out(id("w3"))]);
    assert_eq!(rig.members(), "w1, w2, w4");
}

#[test]
fn an_order_to_leave_also_marks_a_replacement_with_the_same_id() {
    let mut rig = Rig::of(&["w1", "w2", "w3"]);
    rig.worker("w2").uuid = "x-new".to_owned();
    let Decision::Change(change) = rig.plan() else { panic!() };
    rig.take(*change, &mut Vec::new());
    assert_eq!(rig.members(), "w1, w2, w2, w3");
    rig.config = mark(&rig.config, &id("w2"), true).unwrap().next;
    assert!(mark(&rig.config, &id("w2"), true).is_none());
    rig.copy_all();
    assert_eq!(rig.run(), [ChangeKind::Complete]);
    let w2 = rig.config.members.iter().find(|m| m.id == id("w2")).unwrap();
    assert_eq!((w2.uuid.as_str(), w2.leaving), ("x-new", true));
}

#[test]
fn a_worker_that_was_told_to_leave_may_stay_after_all() {
    let mut rig = Rig::of(&["w1", "w2", "w3", "w4"]);
    rig.config = mark(&rig.config, &id("w3"), true).unwrap().next;
    rig.run();
    rig.config = mark(&rig.config, &id("w3"), false).unwrap().next;
    assert_eq!(rig.run(), [ChangeKind::In(id("w3")), ChangeKind::Complete]);
}

#[test]
fn a_worker_cannot_leave_when_too_few_would_stay() {
    let mut rig = Rig::of(&["w1", "w2", "w3"]);
    rig.config = mark(&rig.config, &id("w3"), true).unwrap().next;
    assert_matches!(rig.waits(), Wait::NoSpare { .. });
    rig.workers.push(alive("w4"));
    assert_eq!(
        rig.run(),
        [ChangeKind::In(id("w4")), ChangeKind::Complete, ChangeKind::Drain(id("w3")), ChangeKind::Complete]
    );
    assert_eq!(rig.members(), "w1, w2, w3, w4");
    assert_eq!(rig.config.ownership()[2].replicas, 0);
}

#[test]
fn a_joining_replica_that_dies_leaves_its_partitions_where_they_were() {
    let mut rig = Rig::of(&["w1", "w2", "w3", "w4"]);
    rig.workers.push(alive("w5"));
    let Decision::Change(change) = rig.plan() else { panic!() };
    rig.take(*change, &mut Vec::new());
    rig.worker("w5").verdict = Health::Dead;
    assert_eq!(rig.run(), [ChangeKind::Abort]);
    assert_eq!(rig.members(), "w1, w2, w3, w4");
    assert!(rig.config.is_stable());
}

#[test]
fn finished_partitions_do_not_wait_for_the_others() {
    let mut rig = Rig::of(&["w1", "w2", "w3", "w4"]);
    rig.worker("w1").verdict = Health::Dead;
    let Decision::Change(change) = rig.plan() else { panic!() };
    rig.take(*change, &mut Vec::new());
    rig.copy_all();
    let kept: Vec<_> = rig.copied.iter().skip(10).cloned().collect();
    kept.iter().for_each(|done| assert!(rig.copied.remove(done)));
    let Decision::Change(change) = rig.plan() else { panic!() };
    assert_eq!((change.what.clone(), change.partitions), (ChangeKind::Complete, 10));
    assert!(!change.next.is_stable());
    follows(&rig.config, &change.next);
}

#[test]
fn a_member_never_heard_of_is_given_time() {
    let mut rig = Rig::of(&["w1", "w2", "w3", "w4"]);
    rig.workers.retain(|w| w.id != id("w4"));
    let planned = |listening_for| {
        Planner::default().plan(&Situation {
            config: &rig.config,
            workers: &rig.workers,
            listening_for,
            copied: &|_, _| false,
        })
    };
    assert_eq!(planned(UNHEARD_AFTER - Duration::from_millis(1)), Decision::Rest);
    assert_matches!(planned(UNHEARD_AFTER), Decision::Change(c) if c.what == ChangeKind::Out(id("w4")));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn new_workers_never_give_a_ring_of_one_two_voters(events in prop::collection::vec((1_usize..4, 0_u8..6), 1..30)) {
        let mut rig = Rig::of(&["w0"]);
        for (n, event) in events {
            let name = format!("w{n}");
            rig.meet(&name);
            match event {
                0 => rig.worker(&name).verdict = Health::Dead,
                1 => rig.worker(&name).verdict = Health::Alive,
                2 => rig.worker(&name).uuid.push('x'),
                3 => rig.worker(&name).unreachable_for = UNREACHABLE_AFTER,
                4 => rig.worker(&name).unreachable_for = Duration::ZERO,
                _ => rig.copy_all(),
            }
            if let Decision::Change(change) = rig.plan() {
                rig.take(*change, &mut Vec::new());
            }
            prop_assert_ne!(rig.config.voters().into_iter().filter(|votes| *votes).count(), 2);
        }
    }

    /// Whatever happens to the workers, each planned configuration is a valid successor of the last. Once all
    /// workers are well again, every partition ends up where the hash ring places it.
    #[test]
    fn every_planned_step_is_a_valid_successor(events in prop::collection::vec((0_usize..6, 0_u8..6), 1..40)) {
        let mut rig = Rig::of(&["w0", "w1", "w2", "w3"]);
        let mut steps = Vec::new();
        for (n, event) in events {
            let name = format!("w{n}");
            rig.meet(&name);
            match event {
                0 => rig.worker(&name).verdict = Health::Dead,
                1 | 2 => rig.worker(&name).verdict = Health::Alive,
                3 => rig.worker(&name).uuid.push('x'),
                4 => if let Some(change) = mark(&rig.config, &id(&name), n % 2 == 0)
                    && rig.config.is_stable() { rig.config = change.next },
                _ => rig.copy_all(),
            }
            if let Decision::Change(change) = rig.plan() {
                rig.take(*change, &mut steps);
            }
        }
        for worker in &mut rig.workers {
            worker.verdict = Health::Alive;
        }
        rig.copy_all();
        rig.run();
        prop_assert!(rig.config.is_stable());
        match rig.plan() {
            Decision::Rest => {}
            // Too many left, or the data of too many is gone.
            Decision::Wait(Wait::NoSpare { .. } | Wait::TooManySuspected { .. } | Wait::Suspected { .. }) => {
                return Ok(());
            }
            other => prop_assert!(false, "{other:?}"),
        }
        let config = &rig.config;
        let holds = config.holders();
        let mut placed = config.members.clone();
        let mut held = holds.iter();
        placed.retain(|_| *held.next().unwrap());
        prop_assert!(config.members.iter().zip(&holds).all(|(m, holds)| m.leaving != *holds));
        let ring = Ring::build(&placed, config.replicas).unwrap();
        let place = |ix: &usize| config.index_of_identity(&placed[*ix].id, &placed[*ix].uuid).unwrap() as u16;
        for partition in PartitionId::all() {
            let placed: Replicas = ring.preference_list(partition).iter().map(place).collect();
            prop_assert_eq!(&placed, &config.assignment(partition).replicas);
        }
    }
}
