//! Closing a log, so that another one can take its keys; and the keys of other shards.

use tercet_common::PartitionId;
use tercet_ring::Partitions;

use super::super::world::Recorded;
use super::*;
use crate::op::WriteOp;

/// Returns the names of the log of a shard that ends with this key's partition. The partition of `b` comes
/// before that of `a`.
fn up_to(name: &str) -> Names {
    Names { partitions: Partitions { first: PartitionId::MIN, last: key(name).partition() } }
}

impl Tenures {
    /// Starts to close a frontend's log, and returns whether it is closed without time passing.
    fn close(&mut self, nth: usize) -> bool {
        self.frontends[nth].0.close();
        self.run(nth);
        self.frontends[nth].0.is_closed()
    }

    fn claim_log(&mut self, names: Names) {
        self.names = names;
        self.claim(&[]);
    }

    fn send(&mut self, nth: usize, event: Event) {
        self.frontends[nth].1.lock().push(event);
        self.run(nth);
    }

    /// Asks for locks as transaction 0, and keeps them.
    fn ask(&mut self, nth: usize, event: fn(Lock) -> Event, names: &[&str]) -> Result<(), OpError> {
        let answer = Answer::default();
        let given = answer.clone();
        let granted = Box::new(move |versions: Result<Versions, CommitError>| {
            given.give(versions.map(drop).map_err(CommitError::refusal))
        });
        let keys = names.iter().map(|name| key(name)).collect();
        self.send(nth, event(Lock { id: 0, keys, optional: None, need: Need::Whole, granted }));
        answer.take().unwrap()
    }
}

#[test]
fn a_closed_log_holds_nothing_back_and_replays_nothing() {
    let mut all = Tenures::new();
    all.set_both(0, "new").take().unwrap().unwrap();
    assert!(all.close(0));
    all.claim_log(up_to("a"));
    assert_eq!(all.texts(1), ["new", "new"]);
    all.set_both(1, "newer").take().unwrap().unwrap();
    assert!(all.close(1));
    all.claim_log(Names::UNSHARDED);
    assert_eq!(all.texts(2), ["newer", "newer"]);
}

#[test]
pub(super) fn a_log_is_not_closed_before_it_is_read() {
    let (me, inbox) = (tercet_common::Incarnation(1), Arc::new(drop::<Event>));
    let mut transactions = Transactions::new(me, Names::UNSHARDED, &TUNING, LogLimits::default(), inbox);
    transactions.close();
    assert!(!transactions.is_closed());
}

#[test]
pub(super) fn steps_that_cannot_be_applied_keep_a_log_open_for_a_successor() {
    let mut all = Tenures::new();
    all.set_both(0, "new").take().unwrap().unwrap();
    all.cut_off(0, KEYS_ONLY);
    assert!(!all.close(0));
    all.claim(&[]);
    all.frontends[1].0.close();
    all.pass(1, LogLimits::default().segment_age_max);
    assert!(all.frontends[1].0.is_closed());
    all.claim_log(up_to("a"));
    assert_eq!(all.texts(2), ["new", "new"]);
}

#[test]
pub(super) fn a_log_is_not_closed_before_a_quorum_has_its_trimmed_head() {
    let mut all = Tenures::new();
    all.set_both(0, "new").take().unwrap().unwrap();
    all.loses = |row, worker| is_head(row) && worker != 0;
    assert!(!all.close(0));
    assert_eq!(text(&all.world.replicas[3].rows[&key("a")]), "new");
}

#[test]
fn a_log_is_not_closed_before_the_archive_has_its_changes() {
    let mut all = Tenures { taps: true, ..Tenures::new() };
    all.claim(&[]);
    all.set_both(1, "new").take().unwrap().unwrap();
    assert!(!all.close(1));
    let last = all.frontends[1].0.take_tapped().unwrap().batches.pop().unwrap();
    all.frontends[1].0.release_tapped(last.position);
    assert!(all.close(1));
}

#[test]
fn a_transaction_that_has_begun_ends_before_its_log_closes() {
    let mut all = Tenures::new();
    all.ask(0, Event::Begin, &["a"]).unwrap();
    assert!(!all.close(0));
    all.ask(0, Event::Extend, &["b"]).unwrap();
    let changes = ["a", "b"].map(|name| KeyChange::new(key(name), Content::string("new", None), None)).into();
    all.send(0, Event::Commit { id: 0, changes, order: Order::default(), done: Box::new(Result::unwrap) });
    assert!(all.frontends[0].0.is_closed());
    all.claim_log(up_to("a"));
    assert_eq!(all.texts(1), ["new", "new"]);
}

#[test]
pub(super) fn a_closed_log_takes_nothing() {
    let mut all = Tenures::new();
    assert!(!all.frontends[0].0.is_closed(), "an empty log is still open");
    assert!(all.close(0));
    for event in [Event::Begin, Event::BeginRead] {
        assert_eq!(all.ask(0, event, &["a", "b"]), Err(OpError::MOVING));
    }
    let (f, answer) = (|_: Option<&Row>, _: UnixMillis| Change::Write(Content::Tombstone), Answer::default());
    let update = Box::new(Recorded { f, answer: answer.clone() });
    all.send(0, Event::Write(WriteOp { key: key("a"), blind: true, update }));
    assert_eq!(answer.take().unwrap().err(), Some(OpError::MOVING));
    assert!(all.frontends[0].0.is_closed());
}

#[test]
fn a_key_of_another_shard_ends_the_transaction() {
    let mut all = Tenures::new();
    all.claim_log(up_to("b"));
    for event in [Event::Begin, Event::BeginRead] {
        assert_eq!(all.ask(1, event, &["b", "a"]), Err(OpError::OtherShard));
    }
    all.ask(1, Event::Begin, &["b"]).unwrap();
    assert_eq!(all.ask(1, Event::Extend, &["a"]), Err(OpError::OtherShard));
    assert_eq!(all.frontends[1].0.in_flight(), 0);
    all.set(1, "b", Content::string("new", None)).take().unwrap().unwrap();
}
