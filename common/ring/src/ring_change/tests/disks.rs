//! Ring changes on disks of limited size.

use std::assert_matches;

use super::*;
use tercet_common::mutants::{Mutant, fails_without};

const PARTITION_BYTES: u64 = 1 << 20;
const FOUR: [&str; 4] = ["w1", "w2", "w3", "w4"];

impl Rig {
    fn held(&self, name: &str) -> usize {
        let is_it = |member: &u16| self.config.members[usize::from(*member)].id == id(name);
        self.config.partitions.iter().filter(|row| row.replicas.iter().any(is_it)).count()
    }

    /// Makes the worker `name` report the size of the partitions that it holds, and free disk space for
    /// `partitions` more.
    fn set_room(&mut self, name: &str, partitions: u64) {
        let stored_bytes = self.held(name) as u64 * PARTITION_BYTES;
        self.worker(name).space = Some(Space {
            room_bytes: partitions * PARTITION_BYTES,
            stored_bytes,
            partition_bytes: stored_bytes.min(PARTITION_BYTES),
            refuses_copies: false,
        });
    }

    fn with_room(mut self, partitions: u64) -> Self {
        for seen in self.workers.clone() {
            self.set_room(seen.id.as_str(), partitions);
        }
        self
    }

    fn ask<T>(&self, question: impl FnOnce(&mut Planner, &Situation<'_>) -> T) -> T {
        let (config, workers) = (&self.config, &self.workers);
        let situation = Situation { config, workers, listening_for: self.now, copied: &|_, _| false };
        question(&mut self.planner.borrow_mut(), &situation)
    }

    fn unfit_losses(&self) -> Vec<Loss> {
        self.ask(Planner::unfit_losses).into_iter().map(|(loss, _)| loss).collect()
    }

    fn drain_fits(&self, name: &str) -> bool {
        self.ask(|planner, situation| planner.drain_shortfall(situation, &id(name))).is_none()
    }

    fn begin(&mut self) {
        let Decision::Change(change) = self.plan() else { panic!("{:?}", self.plan()) };
        self.take(*change, &mut Vec::new());
    }
}

#[test]
fn a_dead_worker_stays_in_the_ring_while_its_share_does_not_fit() {
    let mut rig = Rig::of(&FOUR).with_room(100);
    rig.worker("w4").verdict = Health::Dead;
    assert_matches!(rig.waits(), Wait::NoRoom(Shortfall { bytes: Some(_), .. }));
    rig.worker("w4").verdict = Health::Alive;
    assert_eq!(rig.plan(), Decision::Rest);

    rig.worker("w4").verdict = Health::Dead;
    let mut rig = rig.with_room(500);
    assert_eq!(rig.run(), [ChangeKind::Out(id("w4")), ChangeKind::Complete]);
}

#[test]
fn moving_without_room_is_noticed() {
    let test = a_dead_worker_stays_in_the_ring_while_its_share_does_not_fit;
    assert!(fails_without(Mutant::MoveWithoutRoom, test));
}

#[test]
fn workers_with_room_take_their_part_and_stand_in_for_one_without() {
    for (names, is_replaced) in [(&FOUR[..], false), (&["w1", "w2", "w3", "w4", "w5"], true)] {
        let mut rig = Rig::of(names).with_room(2_000);
        rig.set_room("w1", 10);
        let (of_w1, of_w4) = (rig.held("w1"), rig.held("w4"));
        rig.worker("w4").verdict = Health::Dead;
        rig.run();
        assert!(rig.held("w1") == of_w1 && rig.held("w4") < of_w4);
        assert_eq!(rig.held("w4") == 0, is_replaced);
        assert_matches!(
            (is_replaced, rig.waits()),
            (false, Wait::NoRoom(shortfall)) | (true, Wait::Uneven(shortfall)) if shortfall.worker == id("w1")
        );
    }
}

#[test]
fn no_stand_in_costs_a_partition_a_zone() {
    let zones = [("a", "w1"), ("a", "w2"), ("b", "w3"), ("b", "w4"), ("c", "w5"), ("c", "w6")];
    let mut rig = Rig::of_zones(&zones).with_room(2_000);
    rig.set_room("w1", 10);
    rig.worker("w2").verdict = Health::Dead;
    assert_matches!(rig.waits(), Wait::NoRoom(_));
}

#[test]
fn a_new_disk_takes_the_share_that_fits_nowhere_else() {
    for name in ["w4", "w9"] {
        let mut rig = Rig::of(&FOUR).with_room(0);
        rig.worker("w4").verdict = Health::Dead;
        rig.workers.retain(|seen| seen.id != id(name));
        let space = Some(Space { room_bytes: 2_000 * PARTITION_BYTES, ..Space::default() });
        rig.workers.push(Sighting { uuid: "new".to_owned(), space, ..alive(name) });
        assert_eq!(rig.run(), [ChangeKind::Replace(id("w4")), ChangeKind::Complete]);
        assert_eq!(rig.members(), format!("w1, w2, w3, {name}"));
    }
}

#[test]
fn a_returning_worker_needs_no_room_for_the_rows_that_it_still_has() {
    let mut rig = Rig::of(&FOUR).with_room(500);
    rig.set_room("w4", 1);
    rig.worker("w4").verdict = Health::Dead;
    rig.run();
    FOUR[..3].iter().for_each(|name| rig.set_room(name, 1));
    rig.worker("w4").verdict = Health::Alive;
    assert_eq!(rig.run(), [ChangeKind::In(id("w4")), ChangeKind::Complete]);
}

#[test]
fn refused_copies_are_given_up_until_the_disk_has_grown_or_time_has_passed() {
    let cures: [fn(&mut Rig); 2] = [|rig| rig.set_room("w1", 700), |rig| rig.now += RETRY_REFUSED_AFTER];
    for cure in cures {
        let mut rig = Rig::of(&FOUR).with_room(500);
        let before = rig.held("w1");
        rig.worker("w4").verdict = Health::Dead;
        rig.begin();
        rig.worker("w1").space.as_mut().unwrap().refuses_copies = true;
        assert_eq!(rig.run(), [ChangeKind::Abort, ChangeKind::Complete], "the other workers' copies go on");
        rig.set_room("w1", 500);
        assert_eq!(rig.waits(), Wait::NoRoom(Shortfall { worker: id("w1"), bytes: None }));
        assert!(rig.config.is_stable() && rig.held("w1") == before);
        cure(&mut rig);
        rig.run();
        assert_eq!(rig.members(), "w1, w2, w3");
    }
}

#[test]
fn the_forecast_names_a_loss_exactly_if_the_planner_would_wait_after_it() {
    for room in (0..500).step_by(50) {
        let waits = |name: &&str| {
            let mut rig = Rig::of(&FOUR).with_room(room);
            rig.worker(name).verdict = Health::Dead;
            if let Decision::Change(change) = rig.plan() {
                return change.next.joint_partitions().count() < rig.held(name);
            }
            true
        };
        assert_eq!(Rig::of(&FOUR).with_room(room).unfit_losses().len(), usize::from(FOUR.iter().any(waits)));
    }
    assert_eq!(Rig::of(&FOUR).unfit_losses(), [], "no worker sees its disk");
    assert_eq!(Rig::of(&FOUR[..3]).with_room(0).unfit_losses(), [], "nothing would be copied");
}

#[test]
fn the_forecast_names_a_zone_whose_workers_fit_only_one_at_a_time() {
    let names = Vec::from_iter((0..24).map(|n| (["a", "b", "c", "d"][n % 4], format!("w{n}"))));
    let names = Vec::from_iter(names.iter().map(|(zone, name)| (*zone, name.as_str())));
    let mut rig = Rig::of_zones(&names).with_room(0);
    let mut losses = |room: u64| {
        let spaces = rig.workers.iter_mut().flat_map(|seen| &mut seen.space);
        spaces.for_each(|space| space.room_bytes = room * PARTITION_BYTES);
        rig.unfit_losses()
    };
    assert_matches!(losses(0)[..], [Loss::Worker(_), Loss::Zone(_)]);
    assert!((0..150).any(|room| matches!(losses(room)[..], [Loss::Zone(_)])));
    assert_eq!(losses(1_000), []);
}

#[test]
fn a_drain_has_to_fit_together_with_earlier_ones() {
    let mut rig = Rig::of(&["w1", "w2", "w3", "w4", "w5"]).with_room(300);
    assert!(rig.drain_fits("w5"));
    rig.config = mark(&rig.config, &id("w5"), true).unwrap().next;
    assert!(!rig.drain_fits("w4"));
    assert!(rig.drain_fits("w5"), "it is ordered already");
    rig.workers.push(alive("w9"));
    assert!(rig.drain_fits("w4"), "a new worker is about to come in");
}

#[test]
fn absurd_reports_overflow_nothing() {
    let mut rig = Rig::of(&FOUR);
    let most = u64::MAX;
    let space = Space { room_bytes: most, stored_bytes: most, partition_bytes: most, refuses_copies: true };
    rig.workers.iter_mut().for_each(|seen| seen.space = Some(space));
    rig.worker("w4").verdict = Health::Dead;
    for _ in 0..2 {
        assert_matches!(rig.waits(), Wait::NoRoom(_));
    }
}
