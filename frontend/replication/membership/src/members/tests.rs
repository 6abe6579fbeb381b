//! Tests of the registry of workers. Times are given in whole seconds.

use std::assert_matches;

use tercet_common::mutants::{Mutant, fails_without};
use tercet_ring::{Member, REPLICAS};

use super::*;

const fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn id(id: &str) -> WorkerId {
    WorkerId::new(id).unwrap()
}

fn members() -> Members {
    let ring = ["w1", "w2", "w3"].map(|w| Member::named(id(w), 128, ""));
    let config = RingConfig::new("c", Epoch(1), REPLICAS, ring.to_vec()).unwrap();
    Members::new(DetectorConfig::default(), Arc::new(config))
}

fn start(worker: &str, uuid: &str, boot_generation: u64) -> HighWaterMark {
    HighWaterMark { worker: id(worker), uuid: uuid.to_owned(), boot_generation, journal_seq: 0 }
}

impl Members {
    fn registers(
        &mut self,
        worker: &str,
        uuid: &str,
        generation: u64,
        at: u64,
    ) -> Result<Session, RegisterError> {
        self.register(Beat::plain(worker, uuid, generation), s(at), UnixMillis(at as i64 * 1_000))
    }

    fn finds(&mut self, worker: &str, uuid: &str, boot_generation: u64, soundness: Soundness) -> bool {
        let holds = Some(self.ring.epoch);
        self.found(
            &start(worker, uuid, boot_generation),
            Findings { soundness, holds, ..Findings::default() },
            s(0),
        )
    }

    /// Puts configuration `epoch` in force, with these (id, uuid) members.
    fn forms(&mut self, epoch: u64, members: &[(&str, &str)]) {
        let member =
            |(w, uuid): &(&str, &str)| Member { uuid: (*uuid).to_owned(), ..Member::named(id(w), 128, "") };
        let workers = vec![Member::named(id("w1"), 128, ""), Member::named(id("w2"), 128, "")];
        let mut config = RingConfig::new("c", Epoch(epoch), 2, workers).unwrap();
        config.members = members.iter().map(member).collect();
        self.set_ring(Arc::new(config));
    }

    fn sees(&self, worker: &str, at: u64) -> (Standing, Health) {
        let view = self.view(s(at));
        let worker = view.get(&id(worker)).unwrap();
        (worker.standing, worker.health)
    }
}

#[test]
fn the_answered_journal_seq_counts_only_against_a_later_boot() {
    let mut members = members();
    let answered = |members: &Members| members.registered()[0].answered_journal_seq;
    let session = members.registers("w1", "a", 1, 0).unwrap();
    members.answered(HighWaterMark { journal_seq: 70, ..start("w1", "a", 1) });
    assert_eq!(answered(&members), 0, "a link may end though the worker goes on");
    members.hung_up(session);
    members.registers("w1", "a", 2, 1).unwrap();
    assert_eq!(answered(&members), 70);
    members.answered(HighWaterMark { journal_seq: 60, ..start("w1", "a", 2) });
    assert_eq!(answered(&members), 70, "the most counts");
    members.renewed(&start("w1", "a", 2));
    members.registers("w1", "b", 1, 2).unwrap();
    assert_eq!(answered(&members), 0, "other data");
}

#[test]
fn members_of_the_ring_are_in_view_before_they_register() {
    let view = members().view(s(0));
    assert_eq!(view.workers.len(), 3);
    assert!(view.workers.iter().all(|w| w.health == Health::Unknown && w.seen.is_none()));
}

#[test]
fn a_worker_outside_the_configuration_is_a_spare() {
    let mut members = members();
    members.registers("w9", "u9", 1, 0).unwrap();
    assert_eq!(members.sees("w9", 0), (Standing::Spare, Health::Alive));
}

#[test]
fn a_silent_worker_is_declared_dead_and_revived_by_a_heartbeat() {
    let mut members = members();
    let session = members.registers("w1", "u1", 1, 0).unwrap();
    assert_eq!(members.sees("w1", 5).1, Health::Suspect);
    assert_eq!(members.sees("w1", 6).1, Health::Dead);
    members.beat(session, Beat::plain("w1", "u1", 1), s(7), UnixMillis(7_000)).unwrap();
    assert_eq!(members.sees("w1", 7).1, Health::Alive);
    assert_eq!(members.view(s(7)).get(&id("w1")).unwrap().returns, 1);
}

#[test]
fn a_hanging_commit_kills_a_worker_unless_half_of_the_workers_have_one() {
    let workers = ["w1", "w2", "w3", "w4"];
    for (hanging, health) in [(1, Health::Dead), (2, Health::Suspect), (4, Health::Suspect)] {
        let mut members = members();
        let sessions = workers.map(|worker| members.registers(worker, worker, 1, 0).unwrap());
        for at in 1..=10 {
            for (nth, worker) in workers.into_iter().enumerate() {
                let mut beat = Beat::plain(worker, worker, 1);
                beat.report.database_commits = nth >= hanging;
                beat.report.commit_running = (nth < hanging).then_some(s(at));
                members.beat(sessions[nth], beat, s(at), UnixMillis(0)).unwrap();
            }
        }
        assert_eq!(members.sees("w1", 10).1, health, "{hanging} hanging");
    }
}

#[test]
fn two_workers_cannot_share_an_id_while_the_first_is_alive() {
    let mut members = members();
    members.registers("w1", "u1", 1, 0).unwrap();
    assert!(
        matches!(members.registers("w1", "u2", 1, 5), Err(RegisterError::IdInUse { .. })),
        "suspect lives"
    );
    assert!(members.registers("w1", "u2", 1, 6).is_ok(), "dead makes room");
}

const THREE: [(&str, &str); 3] = [("w1", "u1"), ("w2", "u2"), ("w3", "u3")];

#[test]
fn a_member_is_sound_and_knows_the_configuration() {
    let mut members = members();
    members.registers("w1", "u1", 1, 0).unwrap();
    assert!(members.finds("w1", "u1", 1, Soundness::Sound));
    assert_eq!(members.sees("w1", 0).0, Standing::Joining, "nothing is in force");
    members.forms(1, &THREE);
    assert_eq!(members.sees("w1", 0).0, Standing::Member);
    members.registers("w2", "u2", 1, 0).unwrap();
    assert!(members.finds("w2", "u2", 1, Soundness::Open));
    assert_eq!(members.sees("w2", 0).0, Standing::Joining);
    members.forms(2, &THREE);
    assert_eq!(members.sees("w1", 0).0, Standing::Member, "a change of the ring does not interrupt it");
    assert_eq!(members.view(s(0)).get(&id("w1")).unwrap().holds, Some(Epoch(1)));
}

#[test]
fn a_member_over_other_data_must_not_vote() {
    let mut members = members();
    members.forms(1, &THREE);
    members.registers("w1", "u2", 1, 9).unwrap();
    members.finds("w1", "u2", 1, Soundness::Sound);
    assert_eq!(members.sees("w1", 9).0, Standing::Replaced);
    members.registers("w1", "u1", 2, 30).unwrap();
    assert_eq!(members.sees("w1", 30).0, Standing::Joining, "its own data is welcome again");
}

#[test]
fn a_worker_may_be_a_member_beside_the_data_that_it_had() {
    let mut members = members();
    members.registers("w1", "new", 1, 0).unwrap();
    members.finds("w1", "new", 1, Soundness::Sound);
    members.forms(1, &[("w1", "new"), ("w1", "old"), ("w2", "u2")]);
    assert_eq!(members.sees("w1", 0).0, Standing::Member);
    assert_eq!(members.view(s(0)).workers.len(), 2);
}

#[test]
fn a_worker_that_lost_data_returns_with_a_new_uuid() {
    let mut members = members();
    members.forms(1, &THREE);
    members.registers("w1", "u1", 5, 0).unwrap();
    members.finds("w1", "u1", 5, Soundness::Sound);
    assert_eq!(members.sees("w1", 0).0, Standing::Member);
    members.finds("w1", "u1", 5, Soundness::Lost);
    assert_eq!(members.sees("w1", 0).0, Standing::Lost);
    members.renewed(&start("w1", "u1", 5));
    assert!(members.registered().is_empty());
    members.registers("w1", "u9", 5, 1).unwrap();
    assert_eq!(members.sees("w1", 1).0, Standing::Replaced);
}

#[test]
fn an_older_start_of_a_worker_that_lives_is_out_of_date() {
    let mut members = members();
    members.registers("w1", "u1", 5, 0).unwrap();
    let error = members.registers("w1", "u1", 4, 5).unwrap_err();
    assert_eq!(
        error,
        RegisterError::OutOfDate { id: id("w1"), holder_address: "w1:7380".to_owned(), known: 5, claimed: 4 }
    );
    assert!(members.registers("w1", "u1", 4, 6).is_ok(), "dead, and perhaps restored: others will tell");
}

#[test]
fn a_reconnected_worker_stays_a_member_and_a_restarted_one_is_judged_again() {
    let mut members = members();
    members.forms(1, &THREE);
    members.registers("w1", "u1", 1, 0).unwrap();
    assert!(members.finds("w1", "u1", 1, Soundness::Sound));
    let session = members.registers("w1", "u1", 1, 1).unwrap();
    assert_eq!(members.sees("w1", 1).0, Standing::Member);
    members.hung_up(session);
    members.registers("w1", "u1", 2, 2).unwrap();
    assert_eq!(members.sees("w1", 2).0, Standing::Joining);
    assert!(!members.finds("w1", "u1", 1, Soundness::Sound), "what the life before was is void");
    assert!(members.finds("w1", "u1", 2, Soundness::Sound));
}

#[test]
fn the_newest_stream_of_a_worker_counts() {
    let mut members = members();
    let old = members.registers("w1", "u1", 1, 0).unwrap();
    let mut moved = Beat::plain("w1", "u1", 1);
    moved.address = "elsewhere:1".to_owned();
    members.register(moved, s(1), UnixMillis(1_000)).unwrap();
    let error = members.beat(old, Beat::plain("w1", "u1", 1), s(2), UnixMillis(2_000)).unwrap_err();
    assert_eq!(error, RegisterError::Superseded(id("w1")));
    assert_eq!(members.view(s(2)).get(&id("w1")).unwrap().seen.as_ref().unwrap().address, "elsewhere:1");
}

#[test]
fn a_stream_cannot_change_its_worker() {
    let mut members = members();
    let session = members.registers("w1", "u1", 1, 0).unwrap();
    for other in [Beat::plain("w2", "u1", 1), Beat::plain("w1", "u2", 1), Beat::plain("w1", "u1", 2)] {
        let error = members.beat(session, other, s(1), UnixMillis(0)).unwrap_err();
        assert_eq!(error, RegisterError::OtherWorker);
    }
}

#[test]
fn spares_are_bounded_and_never_displace_members() {
    let mut members = members();
    let spares = WORKERS_MAX - 3;
    for n in 0..spares {
        members.registers(&format!("s{n}"), "u", 1, u64::from(n > 0) * 10).unwrap();
    }
    assert!(members.registers("one-more", "u", 1, 10).is_ok(), "s0 is dead and makes room");
    assert!(members.view(s(10)).get(&id("s0")).is_none());
    assert_eq!(members.registers("and-another", "u", 1, 10), Err(RegisterError::TooMany));
    for member in ["w1", "w2", "w3"] {
        members.registers(member, "u", 1, 10).unwrap();
    }
    assert_eq!(members.view(s(10)).workers.len(), WORKERS_MAX);
}

const WALL: UnixMillis = UnixMillis(0);

/// A registry in which w1 serves in boot generation 5.
fn with_original() -> (Members, Session) {
    let mut members = members();
    members.forms(1, &THREE);
    let session = members.register(Beat::plain("w1", "u1", 5), s(0), WALL).unwrap();
    members.finds("w1", "u1", 5, Soundness::Sound);
    (members, session)
}

/// The heartbeat of a second, newly started process of w1, which runs on another machine but advertises the same
/// address.
fn second(boot_generation: u64) -> Beat {
    let mut beat = Beat { source: Some([10, 0, 0, 9].into()), ..Beat::plain("w1", "u1", boot_generation) };
    beat.report.is_newcomer = true;
    beat
}

#[test]
fn a_clone_is_refused_while_its_original_answers() {
    for generation in [3, 9] {
        let (mut members, session) = with_original();
        assert!(members.challenge(&second(generation), s(0)));
        assert_eq!(members.take_challenge(&id("w1"), session), Some(generation));
        let mut answer = Beat::plain("w1", "u1", 5);
        members.beat(session, answer.clone(), s(0), WALL).unwrap();
        let refused = members.register(second(generation), s(1), WALL);
        assert!(matches!(refused, Err(RegisterError::Contested { .. })), "that heartbeat may be an old one");
        answer.report.outlived_generation = Some(generation);
        members.beat(session, answer, s(1), WALL).unwrap();
        members.register(second(generation), s(1), WALL).unwrap_err();
        assert_eq!(
            members.refused(s(1))[0].to_string(),
            "worker w1 at w1:7380 (from 10.0.0.9) is refused: it runs on a clone of a worker's disk, whose original runs at w1:7380"
        );
        assert_eq!(
            (members.sees("w1", 1).0, members.registered()[0].mark.boot_generation),
            (Standing::Member, 5)
        );
        assert_eq!(members.refused(s(6)), [], "it has been discarded");
    }
}

#[test]
fn mutants_are_noticed() {
    assert!(fails_without(Mutant::CloneTakesPlace, a_clone_is_refused_while_its_original_answers));
}

#[test]
fn a_restart_waits_only_for_a_predecessor_that_has_just_vanished() {
    let (mut members, session) = with_original();
    assert!(members.is_contested(&second(9), s(0)));
    assert_eq!(members.check_claim(&second(9), s(6)), Ok(()), "it counts as dead");
    members.challenge(&second(9), s(0));
    assert_eq!(members.check_claim(&second(9), ANSWER_TIMEOUT), Ok(()), "it does not answer");
    members.hung_up(session);
    assert_eq!(members.check_claim(&second(9), s(0)), Ok(()), "its stream has ended");
}

#[test]
fn a_clone_that_another_frontend_has_refused_loses_its_place_and_gets_none() {
    let (mut members, mut beat) = (members(), second(9));
    let session = members.register(beat.clone(), s(0), WALL).unwrap();
    beat.report.is_clone = true;
    members.beat(session, beat.clone(), s(1), WALL).unwrap_err();
    members.register(beat, s(100), WALL).unwrap_err();
    assert_eq!(members.registered(), []);
}

#[test]
fn a_snapshot_of_a_running_machine_does_not_set_its_original_back() {
    let (mut members, session) = with_original();
    members.beat(session, Beat { journal_seq: 8, ..Beat::plain("w1", "u1", 5) }, s(1), WALL).unwrap();
    members.register(second(5), s(1), WALL).unwrap_err();
    assert_eq!(members.registered()[0].mark.journal_seq, 8);
}

#[test]
fn the_worker_with_the_rows_gets_its_place_back_from_one_that_came_first() {
    let mut members = members();
    members.forms(1, &THREE);
    members.registers("w1", "other", 1, 0).unwrap();
    members.registers("w1", "u1", 1, 0).unwrap();
    assert_matches!(members.registers("w1", "other", 1, 0), Err(RegisterError::IdInUse { .. }));
}

#[test]
fn a_holder_that_cannot_be_vetted_is_replaced() {
    for (uuid, generation) in [("u1", 9), ("foreign", 1)] {
        let mut members = members();
        for at in 0..3 {
            members.registers("w1", uuid, generation, at).unwrap();
            assert_eq!(members.registers("w1", "u1", 5, at).is_ok(), at == 2);
        }
    }
}

#[test]
fn a_partition_is_confirmed_only_while_all_its_replicas_are_well() {
    let mut members = members();
    members.forms(1, &THREE);
    for (worker, uuid) in THREE {
        members.registers(worker, uuid, 1, 0).unwrap();
        members.finds(worker, uuid, 1, Soundness::Sound);
    }
    let all = THREE.map(|(_, uuid)| Identity { uuid: uuid.to_owned(), boot_generation: 1 });
    let count = |members: &Members, worker, caught_up, at| {
        members.confirmed_partitions(&id(worker), caught_up, s(at)).1.len()
    };
    assert_eq!(count(&members, "w3", &all[..], 0), PartitionId::all().count(), "w1 and w2 hold everything");
    assert_eq!(count(&members, "w1", &all, 0), 0, "it is a replica itself");
    assert_eq!(count(&members, "w9", &all, 0), 0, "it is not vetted");
    assert_eq!(count(&members, "w3", &all[1..], 0), 0, "w1 lacks writes");
    assert_eq!(count(&members, "w3", &all, 5), 0, "their heartbeats are overdue");
    let mut beat = Beat::plain("w1", "u1", 1);
    let damage = tercet_proto::v1::WorkerDamage { partitions: vec![7], ..Default::default() };
    beat.report.damage = Some(crate::beat::Damage::from_wire(&damage));
    members.register(beat, s(0), WALL).unwrap();
    assert_eq!(count(&members, "w3", &all, 0), PartitionId::all().count() - 1, "one partition is damaged");
    members.forms(2, &THREE);
    members.finds("w3", "u3", 1, Soundness::Sound);
    assert_eq!(count(&members, "w3", &all, 0), 0, "the replicas have not stored this configuration");
}

#[test]
fn a_drained_worker_counts_as_removed_as_soon_as_it_stops() {
    let is_removed = |members: &Members, worker, at| members.view(s(at)).get(&id(worker)).unwrap().is_removed;
    let mut members = members();
    let three = members.ring.clone();
    let mut five = RingConfig { epoch: Epoch(2), ..RingConfig::clone(&three) };
    five.members.extend(["w4", "w5"].map(|w| Member { leaving: true, ..Member::named(id(w), 128, "") }));
    five.members[0].leaving = true;
    members.set_ring(Arc::new(five));
    assert!(is_removed(&members, "w5", 0), "a frontend that has just started has never heard of it");
    assert!(!is_removed(&members, "w1", 0), "it is leaving, but still holds partitions");

    let session = members.registers("w4", "a", 1, 0).unwrap();
    assert!(!is_removed(&members, "w4", 1));
    assert!(is_removed(&members, "w4", 7), "its machine has vanished");
    members.hung_up(session);
    assert!(is_removed(&members, "w4", 1));

    members.set_ring(Arc::new(RingConfig { epoch: Epoch(3), ..RingConfig::clone(&three) }));
    assert!(is_removed(&members, "w4", 8), "the ring has dropped it");
    members.registers("w4", "a", 2, 9).unwrap();
    assert!(!is_removed(&members, "w4", 30), "it was started again, and is missed like any other");
}
