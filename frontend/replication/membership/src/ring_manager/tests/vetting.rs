//! Tests of vetting: workers of other clusters are refused, and clusters of earlier releases get their identity.

use tercet_common::home::Home;
use tercet_common::mutants::{Mutant, fails_without};

use super::*;

const THREE: [&str; 3] = ["w1", "w2", "w3"];
const THEIRS: Option<ClusterIdentity> = Some(ClusterIdentity(2));

/// Returns the ring register of a worker of another cluster, whose configuration number is much higher than ours.
fn foreign(identity: Option<ClusterIdentity>, workers: &[&str]) -> RegisterState {
    let member = |w: &&str| Member { uuid: format!("old-{w}"), ..Member::named(id(w), 8, "") };
    let config = RingConfig::new("c", Epoch(40), REPLICAS, workers.iter().map(member).collect()).unwrap();
    RegisterState { decided: Some(Arc::new(RingConfig { identity, ..config })), ..RegisterState::default() }
}

impl Rig {
    /// Registers workers, whose heartbeat streams end at once.
    fn start(&mut self, workers: &[&str], boot_generation: u64) {
        for worker in workers {
            let beat = Beat::plain(worker, &format!("u-{worker}"), boot_generation);
            let session = self.members.register(beat, self.now, UnixMillis(0)).unwrap();
            self.members.hung_up(session);
        }
    }

    fn founded() -> Self {
        let mut rig = Self::new(&THREE);
        rig.start(&THREE, 1);
        rig.settle();
        rig
    }

    fn restart_frontend(&mut self) {
        *self = Self { registers: std::mem::take(&mut self.registers), ..Self::new(&THREE) };
    }

    fn switch_on(&mut self, worker: &str, register: RegisterState) {
        self.registers.insert(id(worker), register);
        self.members
            .register(Beat::plain(worker, &format!("old-{worker}"), 5), self.now, UnixMillis(0))
            .unwrap();
    }

    /// Starts a worker that has given up its identity and its register, and has kept rows up to this epoch.
    fn start_with_rows(&mut self, worker: &str, epoch: u64) {
        let mut beat = Beat::plain(worker, &format!("new-{worker}"), 1);
        beat.report.data_epoch = Epoch(epoch);
        self.registers.insert(id(worker), RegisterState::default());
        self.members.register(beat, self.now, UnixMillis(0)).unwrap();
    }

    /// Restarts workers under new uuids, after their earlier processes have been declared dead.
    fn lose_data(&mut self, workers: &[&str]) {
        self.now += ms(60_000);
        for worker in workers {
            let beat = Beat::plain(worker, &format!("new-{worker}"), 1);
            self.members.register(beat, self.now, UnixMillis(0)).unwrap();
        }
    }

    #[track_caller]
    fn names_recover(&self, reason: &str) {
        let obstacle = self.ring_manager.obstacle().unwrap();
        assert!(obstacle.contains(reason) && obstacle.contains("`tercet recover`"), "{obstacle}");
        let may_be_set_aside =
            obstacle.contains("has lost data") || obstacle.contains("have lost their ring");
        assert_eq!(obstacle.contains("take_back_records()"), may_be_set_aside, "{obstacle}");
    }

    fn ring(&self) -> Option<(u64, Option<ClusterIdentity>)> {
        self.ring_manager.decided().map(|ring| (ring.epoch.0, ring.identity))
    }

    #[track_caller]
    fn refuses(&self, worker: &str, why: Foreign) {
        let refused = self.members.refused(self.now).into_iter().map(|it| (it.id, it.reason));
        assert_eq!(refused.collect::<Vec<_>>(), [(id(worker), why.to_string())]);
        assert!(self.workers.iter().all(|it| it.standing == Standing::Member));
    }
}

#[test]
fn a_worker_of_another_cluster_is_refused_whenever_it_comes() {
    let clusters: [&[&str]; 2] = [&["w1", "w2", "w3", "w4"], &["w4"]];
    for (theirs, members) in [THEIRS, None].into_iter().flat_map(|it| clusters.map(|members| (it, members))) {
        for moment in ["founded", "restarted"] {
            let mut rig = Rig::founded();
            if moment == "restarted" {
                rig.restart_frontend();
            }
            rig.switch_on("w4", foreign(theirs, members));
            rig.now += ms(1_000);
            rig.settle();
            rig.start(&THREE, 1);
            rig.settle();
            assert_eq!(rig.ring(), Some((1, Some(OURS))), "{moment}");
            rig.refuses("w4", Foreign::OtherCluster { theirs, ours: Some(OURS) });
            assert!(rig.registers[&id("w4")] == foreign(theirs, members), "it is left alone");
        }
    }
}

#[test]
fn a_blank_spare_that_joins_another_cluster_is_refused() {
    let mut rig = Rig::founded();
    rig.switch_on("w4", RegisterState::default());
    rig.settle();
    rig.registers.insert(id("w4"), foreign(THEIRS, &["w4"]));
    rig.ring_manager.reread();
    rig.settle();
    rig.refuses("w4", Foreign::OtherCluster { theirs: THEIRS, ours: Some(OURS) });
}

#[test]
fn no_empty_cluster_is_founded_beside_the_last_disk_of_the_old_one() {
    let mut rig = Rig::new(&THREE);
    rig.start(&["w1", "w2"], 1);
    rig.switch_on("w3", foreign(THEIRS, &THREE));
    for _ in 0..3 {
        rig.settle();
        rig.now += ms(1_000);
    }
    assert_eq!(rig.ring(), None);
    let obstacle = rig.ring_manager.obstacle().unwrap();
    assert!(
        obstacle.contains("w1 has lost data and w2 has lost data") && obstacle.contains("tercet recover")
    );
}

#[test]
fn no_empty_cluster_is_founded_beside_the_data_of_a_worker_that_is_not_listed() {
    for members in [&["w1", "w2", "w3", "w4"][..], &["w4"]] {
        let mut rig = Rig::new(&THREE);
        rig.switch_on("w4", foreign(THEIRS, members));
        rig.start(&THREE, 1);
        rig.wait();
        assert_eq!(rig.ring(), None);
        let obstacle = rig.ring_manager.obstacle().unwrap();
        assert!(obstacle.ends_with("stop w4 and restart this frontend"), "{obstacle}");
        rig.restart_frontend();
        rig.start(&THREE, 1);
        rig.settle();
        assert_eq!(rig.ring(), Some((1, Some(OURS))));
    }
}

#[test]
fn no_cluster_is_founded_over_rows_that_have_lost_their_configuration() {
    for with_rows in [&THREE[..], &["w3"], &["w4"]] {
        let mut rig = Rig::new(&THREE);
        with_rows.iter().for_each(|worker| rig.start_with_rows(worker, 5));
        rig.start(&Vec::from_iter(THREE.into_iter().filter(|worker| !with_rows.contains(worker))), 1);
        rig.wait();
        assert_eq!(rig.ring(), None);
        assert!(rig.registers.values().all(|register| *register == RegisterState::default()));
        rig.names_recover(&format!("the keys on {} have lost their ring", with_rows.join(" and ")));
    }
}

#[test]
fn a_worker_with_rows_that_misses_the_founding_is_kept_out() {
    for (worker, epoch, why) in [("w3", 1, Foreign::UnclaimedRows), ("w4", 5, Foreign::Diverged)] {
        let mut rig = Rig::formed_without_w3();
        rig.start_with_rows(worker, epoch);
        rig.settle();
        rig.refuses(worker, why);
        assert_eq!(rig.registers[&id(worker)], RegisterState::default());
    }
}

#[test]
fn a_member_that_has_lost_only_its_configuration_is_replaced_as_usual() {
    let mut rig = Rig::founded();
    rig.restart_frontend();
    rig.start_with_rows("w3", 1);
    rig.start(&["w1", "w2"], 1);
    rig.wait();
    assert_eq!(rig.workers[2].standing, Standing::Replaced);
    assert_eq!((rig.ring(), rig.ring_manager.obstacle()), (Some((1, Some(OURS))), None));
}

#[test]
fn recover_is_named_whenever_a_majority_is_gone_for_good() {
    let cases: [(&[&str], &[&str], &str); 3] = [
        (&["w1", "w2"], &["w1", "w2"], "w1 has lost data and w2 has lost data"),
        (&["w1", "w2", "w3"], &["w1", "w2"], "w2 has lost data and w3 has lost data"),
        (&["w1", "w2"], &[], "w1 has lost data and w2 has lost data"),
    ];
    for (renewed, emptied, reason) in cases {
        for is_fresh in [false, true] {
            let mut rig = Rig::founded();
            if is_fresh {
                rig.restart_frontend();
                rig.start(&THREE[renewed.len()..], 1);
            }
            rig.lose_data(renewed);
            rig.registers.retain(|worker, _| !emptied.contains(&worker.as_str()));
            rig.wait();
            rig.names_recover(reason);
        }
    }
}

#[test]
fn recover_is_named_if_one_worker_is_rolled_back_and_another_is_missing() {
    let mut rig = Rig::founded();
    let later = HighWaterMark { journal_seq: 77, ..rig.workers[0].mark.clone() };
    rig.restart_frontend();
    rig.marks.insert(id("w3"), vec![later]);
    rig.start(&["w1", "w3"], 2);
    // The call for a new identity stays unanswered.
    for _ in 0..10 {
        let due = rig.due(CALLS_MAX);
        due.iter().filter(|call| call.call != Call::Renew).for_each(|call| _ = rig.answer(call));
    }
    rig.names_recover("w1 has lost data and w2 is missing");
}

#[test]
fn recover_is_named_if_only_some_partitions_have_lost_their_majority() {
    let five = ["w1", "w2", "w3", "w4", "w5"];
    let mut rig = Rig::new(&five);
    rig.start(&five, 1);
    rig.settle();
    rig.lose_data(&["w1"]);
    rig.settle();
    assert_eq!(rig.ring_manager.obstacle(), None);
    rig.lose_data(&["w2"]);
    rig.settle();
    rig.names_recover("partitions have no majority, because w1 has lost data and w2 has lost data");
}

#[test]
fn recover_is_named_if_an_earlier_release_has_founded_a_cluster_over_rows() {
    let mut rig = Rig::founded();
    rig.restart_frontend();
    for worker in THREE {
        let mut beat = Beat::plain(worker, &format!("u-{worker}"), 2);
        beat.report.data_epoch = Epoch(5);
        rig.members.register(beat, rig.now, UnixMillis(0)).unwrap();
    }
    rig.wait();
    rig.names_recover("was founded over the data of an earlier one");
}

/// The register of w1, as it would be after further decisions.
fn ahead(rig: &Rig) -> RegisterState {
    let config = RingConfig { epoch: Epoch(9), ..RingConfig::clone(rig.ring_manager.decided().unwrap()) };
    RegisterState { decided: Some(Arc::new(config)), ..rig.registers[&id("w1")].clone() }
}

#[test]
fn a_worker_from_a_copy_of_the_cluster_moves_no_partition_and_accuses_nobody() {
    for is_ahead in [true, false] {
        let mut rig = Rig::founded();
        if is_ahead {
            rig.switch_on("w4", ahead(&rig));
        } else {
            let later = rig.workers.iter().map(|it| HighWaterMark { boot_generation: 77, ..it.mark.clone() });
            rig.marks.insert(id("w4"), later.collect());
            rig.switch_on("w4", rig.registers[&id("w1")].clone());
        }
        rig.settle();
        assert_eq!(rig.ring(), Some((1, Some(OURS))));
        rig.refuses("w4", Foreign::Diverged);
    }
}

#[test]
fn a_starting_frontend_needs_a_second_worker_to_confirm_a_newer_configuration() {
    let mut rig = Rig::founded();
    rig.registers.insert(id("w3"), ahead(&rig));
    rig.restart_frontend();
    for worker in ["w3", "w1", "w2"] {
        rig.start(&[worker], 1);
        rig.settle();
    }
    assert_eq!(rig.ring(), Some((1, Some(OURS))));
    rig.refuses("w3", Foreign::Diverged);
}

#[test]
fn one_witness_stops_two_restored_workers_but_changes_nothing_of_them() {
    let mut rig = Rig::founded();
    let later =
        rig.workers[..2].iter().map(|it| HighWaterMark { journal_seq: 77, ..it.mark.clone() }).collect();
    rig.registers.insert(id("w3"), ahead(&rig));
    rig.restart_frontend();
    rig.marks.insert(id("w3"), later);
    rig.start(&THREE, 2);
    for _ in 0..5 {
        rig.ring_manager.remind();
        // A call for a new identity would be repeated for ever here.
        rig.settle();
        rig.now += ms(2_000);
    }
    assert_eq!((rig.ring_manager.in_force(), rig.registers[&id("w1")].number()), (None, Epoch(1)));
    assert!(rig.ring_manager.obstacle().unwrap().contains("w1 has lost data and w2 has lost data"));
}

#[test]
fn a_cluster_of_one_worker_waits_for_a_second_listed_one_unless_it_was_recovered() {
    let home = Home { table: 16_400, first_transaction: 730, ..Home::default() };
    let restored = Home { table: 16_500, first_transaction: 900, ..home };
    let recovered = Some(ClusterIdentity::recovered(2, Some(home)));
    for (identity, home, serves_alone) in
        [(THEIRS, home, false), (recovered, home, true), (recovered, restored, false)]
    {
        let (mut rig, served) = (Rig::new(&THREE), Some((40, identity)));
        let mut beat = Beat::plain("w1", "old-w1", 5);
        beat.report.home = Some(home);
        rig.registers.insert(id("w1"), foreign(identity, &["w1"]));
        rig.members.register(beat, rig.now, UnixMillis(0)).unwrap();
        for (now, ring) in [(5_999, None), (600_000, served.filter(|_| serves_alone))] {
            rig.now = ms(now);
            rig.settle();
            assert_eq!(rig.ring(), ring);
            assert!(
                ring.is_some() || rig.ring_manager.obstacle().unwrap().contains("start the other workers")
            );
        }
        rig.switch_on("w2", RegisterState::default());
        rig.settle();
        assert_eq!(rig.ring(), served);
    }
}

#[test]
fn a_first_worker_from_before_the_growth_never_outvotes_the_others() {
    // The configuration is ahead if `tercet serve` has run on the restored database.
    for (alone, is_still_member) in [(3, true), (3, false), (70, true)] {
        let mut rig = Rig::new(&THREE);
        let (mut restored, mut grown) = (foreign(THEIRS, &["w1"]), foreign(THEIRS, &THREE));
        Arc::make_mut(restored.decided.as_mut().unwrap()).epoch = Epoch(alone);
        if !is_still_member {
            Arc::make_mut(grown.decided.as_mut().unwrap()).members[0].uuid = "renewed".to_owned();
        }
        for (worker, register) in [("w1", restored), ("w2", grown.clone()), ("w3", grown)] {
            rig.switch_on(worker, register);
            for _ in 0..2 {
                rig.wait();
                assert!(rig.ring().is_none_or(|(number, _)| number == 40), "{alone} beside {worker}");
            }
        }
        assert_eq!(rig.ring(), Some((40, THEIRS)));
    }
}

#[test]
fn a_decision_that_this_frontend_has_missed_is_no_divergence() {
    let mut rig = Rig::founded();
    for worker in ["w1", "w2"] {
        rig.registers.insert(id(worker), ahead(&rig));
    }
    rig.start(&["w1"], 2);
    rig.settle();
    assert_eq!((rig.ring(), rig.members.refused(rig.now)), (Some((9, Some(OURS))), vec![]));
}

#[test]
fn voters_that_do_not_answer_keep_a_worker_waiting_only_for_a_while() {
    let mut rig = Rig::founded();
    rig.switch_on("w4", ahead(&rig));
    for (now, number) in [(0, 1), (0, 1), (1_999, 1), (2_000, 9)] {
        rig.now = ms(now);
        let due = rig.due(CALLS_MAX);
        due.iter().filter(|call| *call.to.id() == id("w4")).for_each(|call| _ = rig.answer(call));
        assert_eq!(rig.ring(), Some((number, Some(OURS))), "after {now} ms");
    }
}

#[test]
fn a_stored_cluster_without_an_identity_gets_one_from_its_leader_once_all_members_have_registered() {
    let mut rig = Rig::founded();
    let founded = rig.ring_manager.decided().unwrap();
    let decided = Some(Arc::new(RingConfig { identity: None, ..RingConfig::clone(founded) }));
    let before = RegisterState { decided, ..RegisterState::default() };
    rig.registers.values_mut().for_each(|register| *register = before.clone());
    rig.restart_frontend();
    for (started, is_allowed, ring) in
        [(&THREE[..2], true, (1, None)), (&THREE[2..], false, (1, None)), (&[], true, (2, Some(OURS)))]
    {
        rig.ring_manager.allow_identity(is_allowed);
        rig.start(started, 2);
        rig.wait();
        assert_eq!(rig.ring(), Some(ring));
    }
    // A former member has missed all that, and is welcome.
    rig.registers.insert(id("w4"), before);
    rig.start(&["w4"], 3);
    rig.settle();
    assert_eq!(rig.registers[&id("w4")].number(), Epoch(2));
}

#[test]
fn a_register_takes_nothing_from_another_cluster() {
    let ours = Rig::founded().registers.remove(&id("w1")).unwrap();
    for identity in [THEIRS, None] {
        let known = foreign(identity, &THREE).decided;
        assert!(ours.step(&Ask { known, ..Ask::default() }).is_none());
    }
}

#[test]
fn mutants_are_noticed() {
    assert!(fails_without(Mutant::ForeignRingStored, a_register_takes_nothing_from_another_cluster));
    assert!(fails_without(
        Mutant::FoundedOverRows,
        no_cluster_is_founded_over_rows_that_have_lost_their_configuration
    ));
    assert!(fails_without(
        Mutant::ForeignWorkerBelieved,
        a_blank_spare_that_joins_another_cluster_is_refused
    ));
    assert!(fails_without(
        Mutant::DivergedWorkerBelieved,
        a_worker_from_a_copy_of_the_cluster_moves_no_partition_and_accuses_nobody
    ));
    assert!(fails_without(
        Mutant::LoneWorkerBelieved,
        a_first_worker_from_before_the_growth_never_outvotes_the_others
    ));
}
