//! Each rule of transactions, in the schedule that needs it. `testing/sim` has the random ones.

mod closing;
mod exits;
mod expiry;
mod holders;
mod listings;
mod optional;
mod order;
mod patience;
mod slices;
mod tap;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tercet_common::mutants::{Mutant, fails_without};
use tercet_common::pages::{PageName, Sweep};
use tercet_common::value::{Open, Set};
use tercet_common::{Content, Database, Epoch, Key, ReplicaRequest, Row, UnixMillis, Value, WorkerId};
use tercet_ring::ring_config::Active;
use tercet_ring::{Member, RingConfig};

use super::super::transactions::{
    Event, KeyChange, Lock, LogLimits, Order, Transactions,
    names::{self, Names},
};
use super::super::{Group, WorkerIx};
use super::world::{Answer, PAGES, Packet, TUNING, World, key, text};
use crate::op::{Change, CommitError, Need, OpError, Versions};

type Rows = Vec<Option<Arc<Row>>>;
type Events = Arc<Mutex<Vec<Event>>>;

/// Frontends that become active one after the other, and use the keys `a` and `b`.
struct Tenures {
    world: World,
    ring: RingConfig,
    frontends: Vec<(Transactions, Events)>,
    limits: LogLimits,
    /// Whether the next frontend has an archive.
    taps: bool,
    /// Whether the next frontend keeps its predecessor's tap, if it has no archive.
    inherits_tap: bool,
    /// The next frontend's log. All lie in the first partition.
    names: Names,
    last_id: u64,
    /// Which puts the network loses.
    loses: fn(&Row, WorkerIx) -> bool,
}

fn is_log(row: &Row) -> bool {
    row.key.database() == Database::TRANSACTIONS && row.key.partition() == Names::UNSHARDED.partition()
}

fn is_head(row: &Row) -> bool {
    row.key == Names::UNSHARDED.head()
}

/// Workers 0, 1 and 2 hold the log, and 2, 3 and 4 hold the keys.
const LOG_ONLY: [WorkerIx; 2] = [0, 1];
const KEYS_ONLY: [WorkerIx; 2] = [3, 4];

fn set_of(members: &[&str]) -> Set {
    members.iter().map(|member| member.repeat(200).into()).collect()
}

fn content(set: Set) -> Content {
    Content::Open { open: Arc::new(Open::made(Value::Set(set))), expires_at: None, is_blessed: false }
}

fn first_set(rows: &Rows) -> Set {
    match rows[0].as_ref().unwrap().content.open().unwrap().value() {
        Value::Set(set) => set.clone(),
        other => panic!("{other:?}"),
    }
}

impl Tenures {
    /// Frontend 0 is active, and both keys hold `old`.
    fn new() -> Self {
        let member = Member::named(WorkerId::new("w").unwrap(), 1, "");
        let ring = RingConfig::new("c", Epoch(1), 3, vec![member]).unwrap();
        let mut all = Self {
            world: World::with_workers(4, 5, 1024 * 1024),
            ring,
            frontends: Vec::new(),
            limits: LogLimits::default(),
            last_id: 0,
            taps: false,
            inherits_tap: false,
            names: Names::UNSHARDED,
            loses: |_, _| false,
        };
        all.claim(&[]);
        all.set_both(0, "old").take().unwrap().unwrap();
        all.checkpoint(0);
        all
    }

    /// The next frontend becomes active, over a network that loses nothing.
    fn claim(&mut self, out_of_reach: &[WorkerIx]) {
        let (nth, events) = (self.frontends.len(), Events::default());
        let me = self.world.cores[nth].me;
        self.ring = self.ring.claimed_by(Active { incarnation: me, address: String::new() });
        self.world.with(nth, |core| {
            out_of_reach.iter().for_each(|worker| core.peer(*worker, false));
            for id in [Names::UNSHARDED.partition(), key("a").partition(), key("b").partition()] {
                core.reconfigure(
                    id,
                    Group::stable(
                        self.ring.assignment(id).epoch,
                        if id == Names::UNSHARDED.partition() { 0..3 } else { 2..5 },
                    ),
                );
            }
        });
        let inbox = events.clone();
        let inbox = Arc::new(move |event| inbox.lock().push(event));
        let mut transactions = Transactions::new(me, self.names, &TUNING, self.limits, inbox);
        if self.taps {
            transactions.open_tap();
        } else if self.inherits_tap {
            transactions.inherit_tap();
        }
        self.frontends.push((transactions, events));
        self.loses = |_, _| false;
        self.run(nth);
        assert!(self.frontends[nth].0.is_ready());
    }

    /// One turn of a frontend. What it sends stays on the wire.
    fn turn(&mut self, nth: usize) {
        let (transactions, events) = &mut self.frontends[nth];
        let due = std::mem::take(&mut *events.lock());
        transactions.at(self.world.now, self.world.wall);
        self.world.with(nth, |core| {
            let parked = Event::Parked(vec![key("a"), key("b")]);
            std::iter::once(parked).chain(due).for_each(|event| transactions.handle(core, event));
            transactions.turn(core);
            transactions.check_invariants(core);
            core.check_invariants();
        });
    }

    /// Lets a frontend go on as far as it can without time passing.
    fn run(&mut self, nth: usize) {
        loop {
            self.turn(nth);
            let ((transactions, events), world) = (&self.frontends[nth], &mut self.world);
            world.run(|packet| {
                matches!(packet, Packet::Request { request: ReplicaRequest::Put { row }, worker, .. }
                    if (self.loses)(row, *worker))
            });
            if events.lock().is_empty() && transactions.next_timer().is_none_or(|at| at > world.now) {
                return;
            }
        }
    }

    fn pass(&mut self, nth: usize, time: Duration) {
        self.world.now += time;
        self.run(nth);
    }

    fn checkpoint(&mut self, nth: usize) {
        self.pass(nth, LogLimits::default().quiet);
    }

    fn cut_off(&mut self, nth: usize, workers: [WorkerIx; 2]) {
        self.world.with(nth, |core| workers.into_iter().for_each(|worker| core.peer(worker, false)));
    }

    /// Adds members to the set `a` and removes others.
    fn edit(&mut self, nth: usize, added: &'static [&str], removed: &'static [&str]) -> Answer<Rows> {
        self.transact(nth, &["a"], move |rows| {
            let mut set = first_set(rows);
            added.iter().for_each(|member| _ = set.insert(member.repeat(200).into()));
            removed.iter().for_each(|member| _ = set.remove(member.repeat(200).as_bytes()));
            vec![(key("a"), content(set))]
        })
    }

    fn set(&mut self, nth: usize, name: &'static str, content: Content) -> Answer<Rows> {
        self.transact(nth, &[name], move |_| vec![(key(name), content)])
    }

    /// Runs a transaction that changes the first of its keys, if any. Its answer is what it read.
    fn transact(
        &mut self,
        nth: usize,
        names: &[&'static str],
        decide: impl FnOnce(&Rows) -> Vec<(Key, Content)> + Send + 'static,
    ) -> Answer<Rows> {
        let answer = self.begin(nth, names, decide);
        self.run(nth);
        answer
    }

    /// Leaves such a transaction for the next turn.
    fn begin(
        &mut self,
        nth: usize,
        names: &[&'static str],
        decide: impl FnOnce(&Rows) -> Vec<(Key, Content)> + Send + 'static,
    ) -> Answer<Rows> {
        self.last_id += 1;
        let (id, events, answer) = (self.last_id, self.frontends[nth].1.clone(), Answer::default());
        let given = answer.clone();
        let granted = Box::new(move |versions: Result<Versions, CommitError>| {
            let rows = versions.unwrap().rows;
            let changes = decide(&rows).into_iter().zip(&rows);
            let changes =
                changes.map(|((key, content), row)| KeyChange::new(key, content, row.as_deref())).collect();
            let done = move |outcome: Result<(), CommitError>| {
                given.give(outcome.map(|()| rows).or(Err(OpError::Uncertain)))
            };
            events.lock().push(Event::Commit { id, changes, order: Order::default(), done: Box::new(done) });
        });
        let lock = Lock {
            id,
            keys: names.iter().map(|name| key(name)).collect(),
            optional: None,
            need: Need::Whole,
            granted,
        };
        self.frontends[nth].1.lock().push(Event::Begin(lock));
        answer
    }

    fn set_both(&mut self, nth: usize, value: &'static str) -> Answer<Rows> {
        self.transact(nth, &["a", "b"], move |_| {
            ["a", "b"].map(|name| (key(name), Content::string(value, None))).to_vec()
        })
    }

    fn read_both(&mut self, nth: usize) -> Option<Rows> {
        self.transact(nth, &["a", "b"], |_| Vec::new()).take()?.ok()
    }

    fn texts(&mut self, nth: usize) -> Vec<String> {
        self.read_both(nth).unwrap().iter().flatten().map(|row| text(row)).collect()
    }
}

#[test]
fn the_next_frontend_applies_what_was_acknowledged() {
    let mut all = Tenures::new();
    for value in ["new", "newer", "newest"] {
        all.set_both(0, value).take().unwrap().unwrap();
    }
    all.claim(&[]);
    assert_eq!(all.texts(1), ["newest", "newest"]);
}

#[test]
fn only_the_active_frontend_can_prove_that_its_listings_are_complete() {
    let is_proven = |all: &mut Tenures, nth: usize| {
        let answer = Answer::default();
        let given = answer.clone();
        all.frontends[nth].1.lock().push(Event::ProveActive(Box::new(move |proven| given.give(proven))));
        all.run(nth);
        answer.take() == Some(Ok(()))
    };
    let mut all = Tenures::new();
    assert!(is_proven(&mut all, 0));
    for nth in 0..2 {
        let keys = vec![names::probe(Names::UNSHARDED.partition(), nth)];
        let lock =
            Lock { id: 100 + nth as u64, keys, optional: None, need: Need::Whole, granted: Box::new(drop) };
        all.frontends[0].1.lock().push(Event::Begin(lock));
        all.run(0);
        assert!(is_proven(&mut all, 0), "a probe waits for no lock");
    }
    all.claim(&[]);
    assert!(!is_proven(&mut all, 0) && is_proven(&mut all, 1));
}

#[test]
fn a_root_in_the_log_keeps_its_pages_until_it_is_trimmed() {
    let large = |letter: &str| set_of(&[&letter.repeat(200)]);
    let mut all = Tenures::new();
    let sweep = |all: &Tenures, nth: usize| {
        PAGES.with(|pages| {
            let listed: Vec<_> = pages.0.lock().keys().filter_map(PageName::parse).collect();
            let mut sweep = Sweep::begin(&all.world.cores[nth].opened.pager, &key("a"), listed);
            sweep.keep(&all.world.replicas[2].rows[&key("a")].content).unwrap();
            sweep.garbage().unwrap().iter().for_each(|page| drop(pages.0.lock().remove(page)));
        })
    };
    all.transact(0, &["a", "b"], move |_| vec![(key("a"), content(large("x")))]).take().unwrap().unwrap();
    all.edit(0, &["y"], &[]).take().unwrap().unwrap();
    // This replaces the value in memory, but never becomes durable.
    all.loses = |row, _| is_log(row);
    all.world.set(0, "a", "lost");
    all.run(0);
    sweep(&all, 0);
    all.claim(&[]);
    sweep(&all, 1);
    assert_eq!(first_set(&all.read_both(1).unwrap()), set_of(&[&"x".repeat(200), "y"]));

    all.set_both(1, "small").take().unwrap().unwrap();
    all.checkpoint(1);
    sweep(&all, 1);
    assert!(PAGES.with(|pages| pages.0.lock().is_empty()));
}

#[test]
fn edits_that_do_not_fit_quarantine_their_key_and_leave_the_log() {
    let mut all = Tenures::new();
    all.set(0, "a", content(set_of(&["x", "y"]))).take().unwrap().unwrap();
    all.checkpoint(0);
    all.edit(0, &["z"], &[]).take().unwrap().unwrap();
    for row in all.world.replicas.iter_mut().filter_map(|replica| replica.rows.get_mut(&key("a"))) {
        (row.content, row.checksum) = (Content::string("no set", None), None);
    }
    let [first, second] = [1, 2].map(|nth| {
        all.claim(&[]);
        all.read_both(nth).unwrap().remove(0).unwrap().content.clone()
    });
    assert!(first.is_quarantined() && first == second);
    assert_eq!(all.world.cores[1].opened.pager.take_suspects(), [key("a")].into());
    all.checkpoint(2);
    assert!(all.world.cores[2].pins.is_empty());
    all.set_both(2, "new").take().unwrap().unwrap();
    assert_eq!(all.texts(2), ["new", "new"]);
}

#[test]
fn a_log_of_format_2_is_replayed_even_after_another_crash() {
    let mut all = Tenures::new();
    let steps = Content::string(&b"\x0a\x08\x0a\x01a\x18\x01\x32\x01v\x0a\x05\x0a\x01b\x28\x01"[..], None);
    all.world.write_key(0, Names::UNSHARDED.head(), true, move |_, _| Change::Write(steps.clone()));
    all.run(0);
    all.claim(&[]);
    all.claim(&[]);
    assert_eq!(all.texts(2), ["v"]);
}

#[test]
fn nobody_sees_a_transaction_that_is_not_in_the_log() {
    let mut all = Tenures::new();
    all.loses = |row, _| is_log(row);
    assert!(!all.set_both(0, "new").is_given());
    all.checkpoint(0);
    let single = all.world.get(0, "a");
    assert!(all.read_both(0).is_none() && !single.is_given());
    all.claim(&[]);
    assert_eq!(all.texts(1), ["old", "old"]);
}

#[test]
fn a_transaction_executes_before_the_one_ahead_is_durable_but_is_not_answered() {
    let mut all = Tenures::new();
    all.loses = |row, _| is_log(row);
    all.set_both(0, "first");
    all.loses = |_, _| false;
    let seen = Answer::default();
    let given = seen.clone();
    let second = all.transact(0, &["a"], move |rows| {
        given.give(Ok(text(rows[0].as_ref().unwrap())));
        vec![(key("a"), Content::string("second", None))]
    });
    assert_eq!(seen.take().unwrap().unwrap(), "first");
    all.pass(0, Duration::from_millis(10));
    assert!(!second.is_given());
}

#[test]
fn a_late_write_is_uncertain_only_once_the_log_stops_making_progress() {
    let mut all = Tenures::new();
    all.loses = |row, _| is_log(row);
    let first = all.set_both(0, "first");
    let second = all.set_both(0, "second");
    all.pass(0, Duration::from_millis(10));
    all.loses = |row, _| is_log(row) && row.key != Names::UNSHARDED.slot(1, 0);
    // The first batch gets through, but the transactions hear of it only at their deadline.
    all.world.pass(TUNING.request_timeout, |packet| {
  matches!(packet, Packet::Request { request: ReplicaRequest::Put { row }, .. } if row.key != Names::UNSHARDED.slot(1, 0))
 });
    all.run(0);
    assert!(first.take().unwrap().is_ok() && !second.is_given());
    all.pass(0, TUNING.replica_timeout);
    assert_eq!(second.take(), Some(Err(OpError::Uncertain)));
}

#[test]
fn a_replay_never_overwrites_a_later_write() {
    let mut all = Tenures::new();
    all.loses = |row, _| is_head(row);
    all.set_both(0, "new").take().unwrap().unwrap();
    all.checkpoint(0);
    let later = all.world.set(0, "a", "later");
    all.run(0);
    assert!(later.is_given());
    all.claim(&[]);
    assert_eq!(all.texts(1), ["later", "new"]);
}

#[test]
fn a_batch_that_one_frontend_did_not_find_is_never_replayed() {
    let mut all = Tenures::new();
    all.loses = |_, worker| worker != 1;
    assert!(!all.set_both(0, "new").is_given());
    all.claim(&[1]);
    all.world.set(1, "a", "later");
    all.run(1);
    all.claim(&[0]);
    assert_eq!(all.texts(2), ["later", "old"]);
}

#[test]
fn a_deposed_frontend_answers_no_read_of_several_keys() {
    let mut all = Tenures::new();
    all.claim(&[]);
    all.set_both(1, "new").take().unwrap().unwrap();
    assert_eq!(all.read_both(0), None);
}

#[test]
fn a_pause_waits_for_steps_that_are_not_applied() {
    for is_applied in [true, false] {
        let mut all = Tenures::new();
        if !is_applied {
            all.loses = |row, _| !is_log(row);
        }
        all.set_both(0, "new");
        let paused = Answer::default();
        let given = paused.clone();
        all.frontends[0].1.lock().push(Event::Pause(Box::new(move |outcome| given.give(outcome))));
        all.run(0);
        assert_eq!(paused.is_given(), is_applied);
    }
}

#[test]
fn a_pause_holds_back_only_database_0() {
    let mut all = Tenures::new();
    let mut lock = |before: Option<Event>, event: fn(Lock) -> Event, id, database| {
        let answer = Answer::default();
        let given = answer.clone();
        let granted = Box::new(move |rows: Result<_, _>| given.give(Ok(rows.is_ok())));
        let keys = vec![key("a").within(Database::new(database).unwrap())];
        all.frontends[0].1.lock().extend(before.into_iter().chain([event(Lock {
            id,
            keys,
            optional: None,
            need: Need::Whole,
            granted,
        })]));
        all.run(0);
        answer
    };
    let held_back = lock(Some(Event::Pause(Box::new(Result::unwrap))), Event::Begin, 1, 0);
    assert_eq!(lock(None, Event::Begin, 2, 1).take(), Some(Ok(true)));
    assert_eq!(lock(None, Event::Extend, 2, 0).take(), Some(Ok(false)), "it has to begin again");
    assert!(!held_back.is_given());
    lock(Some(Event::Resume), Event::Begin, 3, 1);
    assert_eq!(held_back.take(), Some(Ok(true)));
}

#[test]
fn steps_that_cannot_be_applied_outlive_their_segment() {
    let mut all = Tenures::new();
    all.set_both(0, "new").take().unwrap().unwrap();
    all.cut_off(0, KEYS_ONLY);
    (0..3).for_each(|_| all.pass(0, LogLimits::default().segment_age_max));
    assert!(all.set_both(0, "newer").take().unwrap().is_err(), "more steps would only fill the log");
    assert_eq!(all.texts(0), ["new", "new"]);
    all.claim(&[]);
    assert_eq!(all.texts(1), ["new", "new"]);
}

#[test]
fn a_key_takes_writes_however_its_load_has_gone() {
    for (has_expired, missed_by) in [(false, None), (false, Some(2)), (true, None), (true, Some(2))] {
        let mut all = Tenures::new();
        all.world.with(0, |core| missed_by.into_iter().for_each(|worker| core.peer(worker, false)));
        let expires_at = UnixMillis(all.world.wall.0 + 1_000);
        all.set(0, "a", Content::string("brief", Some(expires_at))).take().unwrap().unwrap();
        (0..3).for_each(|_| all.checkpoint(0));
        all.world.wall.0 += if has_expired { 2_000 } else { 0 };
        // If the replicas differ, the load puts the version again. An expired one is then loaded twice.
        all.claim(&[]);
        for value in ["new", "newer"] {
            let outcome = all.set_both(1, value).take().unwrap();
            assert!(outcome.is_ok(), "{value}, expired: {has_expired}, missed by {missed_by:?}");
        }
    }
}

#[test]
fn only_keys_that_the_log_names_wait_for_its_quorum() {
    let mut all = Tenures::new();
    all.set(0, "a", Content::string("new", None)).take().unwrap().unwrap();
    all.cut_off(0, LOG_ONLY);
    all.pass(0, TUNING.quorum_grace);
    assert!(all.set(0, "a", Content::string("later", None)).take().unwrap().is_err());
    all.set(0, "b", Content::string("later", None)).take().unwrap().unwrap();
    assert_eq!(all.texts(0), ["new", "later"]);
    all.claim(&[]);
    assert_eq!(all.texts(1), ["new", "later"]);
}

#[test]
fn edits_are_not_replayed_onto_an_in_doubt_write() {
    let mut all = Tenures::new();
    all.set(0, "a", content(set_of(&["o"])));
    all.checkpoint(0);
    all.loses = |_, worker| worker != 4;
    all.world.write(0, "a", true, |_, _| Change::Write(content(set_of(&["x"]))));
    all.run(0);
    all.claim(&[4]);
    all.edit(1, &["y"], &[]).take().unwrap().unwrap();
    all.claim(&[3]);
    assert!(first_set(&all.read_both(2).unwrap()) == set_of(&["o", "y"]));
}

#[test]
fn every_broken_rule_is_noticed() {
    let noticed_by: &[(Mutant, fn())] = &[
        (Mutant::LogNotReplayed, the_next_frontend_applies_what_was_acknowledged),
        (Mutant::AnswerBeforeLog, nobody_sees_a_transaction_that_is_not_in_the_log),
        (Mutant::ApplyBeforeLog, nobody_sees_a_transaction_that_is_not_in_the_log),
        (Mutant::ReadUncommitted, nobody_sees_a_transaction_that_is_not_in_the_log),
        (Mutant::ReadPastPin, nobody_sees_a_transaction_that_is_not_in_the_log),
        (Mutant::BatchPastGap, a_transaction_executes_before_the_one_ahead_is_durable_but_is_not_answered),
        (Mutant::UnpinWhileLogged, a_replay_never_overwrites_a_later_write),
        (Mutant::LogUnsealed, a_batch_that_one_frontend_did_not_find_is_never_replayed),
        (Mutant::MultiReadUnproven, a_deposed_frontend_answers_no_read_of_several_keys),
        (Mutant::ClaimWithoutEpochs, a_deposed_frontend_answers_no_read_of_several_keys),
        (
            Mutant::ListingSkipsRecovered,
            listings::recovered_keys_are_listed_while_their_checkpoint_never_ends,
        ),
        (
            Mutant::ListingSkipsArriving,
            listings::a_large_transaction_is_listed_whole_as_soon_as_it_is_acknowledged,
        ),
        (Mutant::ListingSkipsHeld, expiry::a_key_is_listed_past_its_expiry_while_a_transaction_can_renew_it),
        (
            Mutant::RevivedAfterListing,
            expiry::a_key_that_a_listing_has_left_out_is_not_given_to_an_older_transaction,
        ),
        (
            Mutant::ReadPastFieldRenewal,
            expiry::a_read_waits_for_a_transaction_that_can_renew_an_expired_field,
        ),
        (Mutant::LaterExpiryUnnoticed, expiry::time_stands_still_for_a_transaction_that_asks_for_more_keys),
        (Mutant::FlushAmidTransactions, a_pause_waits_for_steps_that_are_not_applied),
        (Mutant::TrimWithoutCarry, steps_that_cannot_be_applied_outlive_their_segment),
        (Mutant::ExitMarkerIgnored, exits::void_steps_are_not_replayed_and_their_marker_goes_with_them),
        (Mutant::ExitBallotIgnored, exits::a_crash_while_a_key_left_the_log_mixes_no_edits),
        (Mutant::RecoveredAsSealed, exits::edits_after_a_recovery_are_not_replayed_onto_an_in_doubt_write),
        (Mutant::ReplayInParts, exits::a_marker_that_turns_up_late_loses_no_edit),
        (Mutant::LoggedRootUnpinned, a_root_in_the_log_keeps_its_pages_until_it_is_trimmed),
        (Mutant::TrimUnarchived, tap::a_successor_finds_what_was_not_released),
        (Mutant::WritePastArchive, tap::a_successor_finds_what_was_not_released),
        (Mutant::ArchiveBeforeLog, tap::a_batch_in_flight_holds_the_time_back),
        (Mutant::ArchiveGapUnmarked, tap::a_frontend_without_a_tap_leaves_a_gap),
        (Mutant::ThinUnlogged, tap::a_change_counts_as_logged_only_if_a_successor_gets_the_same_bytes),
        (Mutant::CloseUnrecovered, closing::a_log_is_not_closed_before_it_is_read),
        (Mutant::CloseUnapplied, closing::steps_that_cannot_be_applied_keep_a_log_open_for_a_successor),
        (Mutant::CloseUntrimmed, closing::a_log_is_not_closed_before_a_quorum_has_its_trimmed_head),
        (Mutant::BeginAfterClose, closing::a_closed_log_takes_nothing),
        (Mutant::EditUnsealed, edits_are_not_replayed_onto_an_in_doubt_write),
    ];
    for &(mutant, test) in noticed_by {
        assert!(fails_without(mutant, test), "{mutant:?} goes unnoticed");
    }
}
