//! Recovery after frontend 0 has taken the key `a` out of the log, as release 0.1 did.

use prost::Message;
use tercet_common::Ballot;
use tercet_proto::v1::{ExitMarker, LogPosition};

use super::*;

const ALL: &[WorkerIx] = &[2, 3, 4];

impl Tenures {
    /// Builds a cluster whose log has the edit that adds `x` to the set `{o}` in the key `a`. With
    /// `has_whole_value`, the log has that set too.
    fn with_logged_edit(has_whole_value: bool) -> Self {
        let mut all = Self::new();
        all.set(0, "a", content(set_of(&["o"])));
        if !has_whole_value {
            all.checkpoint(0);
        }
        all.edit(0, &["x"], &[]).take().unwrap().unwrap();
        all
    }

    fn with_undecodable_marker() -> Self {
        let mut all = Self::with_logged_edit(false);
        all.plant(names::exit_marker(&key("a")), Content::string(&b"\xff"[..], None), ALL);
        all
    }

    fn next_ballot(&mut self) -> Ballot {
        let core = &mut self.world.cores[0];
        core.promise_of(key("a").partition()).unwrap().ballot(core.next_seq())
    }

    /// Stores a row directly on these workers, as if a put of frontend 0 had reached only them.
    fn plant(&mut self, key: Key, content: Content, workers: &[WorkerIx]) {
        let row = Row {
            key,
            ballot: self.next_ballot(),
            clock: Default::default(),
            content: content.packed(),
            checksum: None,
        };
        for worker in workers {
            self.world.replicas[usize::from(*worker)].rows.insert(row.key.clone(), row.clone());
        }
    }

    /// Takes the key `a` out of the log as release 0.1 did: announces the exit, puts a set of these members,
    /// and confirms the exit to some workers.
    fn exit(&mut self, members: &[&str], confirmed_to: &[WorkerIx]) {
        let (name, ballot) = (names::exit_marker(&key("a")), self.next_ballot());
        let last = Some(LogPosition { tenure: ballot.epoch.0, batch: u64::MAX });
        let announced = ExitMarker { applied: None, applying: last, ballot: Some(ballot.into()) };
        self.plant(name.clone(), Content::string(announced.encode_to_vec(), None), ALL);
        self.plant(key("a"), content(set_of(members)), ALL);
        let confirmed = ExitMarker { applied: last, ..ExitMarker::default() };
        self.plant(name, Content::string(confirmed.encode_to_vec(), None), confirmed_to);
    }

    fn has_members(&mut self, nth: usize, members: &[&str]) -> bool {
        first_set(&self.read_both(nth).unwrap()) == set_of(members)
    }
}

#[test]
pub(super) fn void_steps_are_not_replayed_and_their_marker_goes_with_them() {
    let mut all = Tenures::with_logged_edit(true);
    all.exit(&["o", "x"], ALL);
    all.plant(key("a"), content(set_of(&["direct"])), ALL);
    all.claim(&[]);
    assert!(all.has_members(1, &["direct"]));
    all.claim(&[]);
    (0..2).for_each(|_| all.checkpoint(2));
    assert_eq!(all.world.replicas[2].rows[&names::exit_marker(&key("a"))].content, Content::Tombstone);
    all.claim(&[]);
    assert!(all.has_members(3, &["direct"]));
}

#[test]
pub(super) fn a_crash_while_a_key_left_the_log_mixes_no_edits() {
    let mut all = Tenures::with_logged_edit(false);
    // The edit that replaced `x` by `y` never reached the log.
    all.exit(&["o", "y"], &[]);
    all.claim(&[]);
    assert!(all.has_members(1, &["o", "y"]));
}

#[test]
pub(super) fn edits_after_a_recovery_are_not_replayed_onto_an_in_doubt_write() {
    for in_doubt in
        [content(set_of(&["o", "x", "half"])), Content::string("a string", None), Content::Tombstone]
    {
        let mut all = Tenures::with_logged_edit(false);
        all.exit(&["o", "x"], ALL);
        all.plant(key("a"), in_doubt, &[4]);
        all.claim(&[4]);
        all.edit(1, &["y"], &[]).take().unwrap().unwrap();
        all.claim(&[3]);
        assert!(all.has_members(2, &["o", "x", "y"]));
    }
}

#[test]
pub(super) fn a_marker_that_turns_up_late_loses_no_edit() {
    let mut all = Tenures::with_logged_edit(true);
    all.exit(&["o", "x"], &[4]);
    all.claim(&[4]);
    // Only a put without the edit would get through.
    all.loses = |row, _| row.key == key("a") && row.content.data_len() > 300;
    all.checkpoint(1);
    all.claim(&[3]);
    assert!(all.has_members(2, &["o", "x"]));
}

#[test]
fn an_undecodable_marker_damages_only_its_key() {
    let mut all = Tenures::with_undecodable_marker();
    all.claim(&[]);
    (0..2).for_each(|_| all.checkpoint(1));
    assert!(all.world.replicas[2].rows[&key("a")].content.is_quarantined());
    all.set(1, "a", Content::string("new", None)).take().unwrap().unwrap();
    all.claim(&[]);
    assert_eq!(all.texts(2), ["new", "old"]);
}

#[test]
fn a_write_over_a_quarantined_key_survives_a_crash_before_the_trim() {
    let mut all = Tenures::with_undecodable_marker();
    all.claim(&[]);
    all.set(1, "a", Content::string("new", None)).take().unwrap().unwrap();
    all.claim(&[]);
    assert_eq!(all.read_both(2).unwrap()[0].as_ref().unwrap().content, Content::string("new", None));
}

#[test]
fn a_key_is_quarantined_once_wherever_its_recovery_crashes() {
    let value = |all: &mut Tenures, nth| all.read_both(nth).unwrap().remove(0).unwrap().content.clone();
    let mut undisturbed = Tenures::with_undecodable_marker();
    undisturbed.claim(&[]);
    let quarantined = value(&mut undisturbed, 1);
    let losses: [fn(&Row, WorkerIx) -> bool; 4] = [
        |row, _| row.key == key("a"),
        |row, worker| row.key == key("a") && worker != 4,
        |row, _| row.key == names::exit_marker(&key("a")),
        |row, worker| row.key == names::exit_marker(&key("a")) && worker != 4,
    ];
    for loses in losses {
        for (missed_first, missed_next) in [(3, 4), (4, 3)] {
            let mut all = Tenures::with_undecodable_marker();
            all.claim(&[]);
            all.loses = loses;
            assert!(!all.set(1, "a", Content::string("early", None)).is_given());
            all.claim(&[missed_first]);
            assert_eq!(value(&mut all, 2), quarantined);
            all.set(2, "a", Content::string("new", None)).take().unwrap().unwrap();
            all.claim(&[missed_next]);
            assert_eq!(all.texts(3), ["new", "old"]);
        }
    }
}
