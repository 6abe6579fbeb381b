//! Keys that expire while a transaction is running.

use tercet_common::value::{Field, Hash};

use super::*;
use crate::transactions::{ExpiryTimes, TransactionId};

/// The id of the transaction that plays a long-running script.
const SCRIPT: TransactionId = 99;

impl Tenures {
    /// Stores strings that expire after these numbers of milliseconds.
    fn with_lives(lives: &[(&'static str, i64)]) -> Self {
        let mut all = Self::new();
        for (name, life) in lives {
            all.set(0, name, Content::string("v", Some(UnixMillis(all.world.wall.0 + life))));
        }
        all.checkpoint(0);
        all
    }

    fn advance_clock(&mut self, millis: i64) {
        self.world.wall.0 += millis;
        self.run(0);
    }

    /// Requests the lock of one key for a transaction, which keeps it. The answer says whether the key
    /// exists.
    fn request(
        &mut self,
        id: TransactionId,
        event: fn(Lock) -> Event,
        name: &str,
    ) -> Answer<Result<bool, CommitError>> {
        let exists = Answer::default();
        let given = exists.clone();
        let granted = Box::new(move |versions: Result<Versions, _>| {
            given.give(Ok(versions.map(|versions| versions.rows[0].is_some())))
        });
        let lock = Lock { id, keys: vec![key(name)], optional: None, need: Need::Whole, granted };
        self.frontends[0].1.lock().push(event(lock));
        self.run(0);
        exists
    }

    fn script_locks(&mut self, event: fn(Lock) -> Event, name: &str) -> Result<bool, CommitError> {
        self.request(SCRIPT, event, name).take().unwrap().unwrap()
    }

    fn end_script(&mut self) {
        self.frontends[0].1.lock().push(Event::Abort(SCRIPT));
        self.run(0);
    }

    fn read_singly(&mut self, name: &str) {
        self.world.get(0, name);
        self.run(0);
    }

    fn held_past_expiry(&self) -> Vec<Key> {
        self.frontends[0].0.held_past_expiry().map(|row| row.key.clone()).collect()
    }
}

#[test]
pub(super) fn a_key_is_listed_past_its_expiry_while_a_transaction_can_renew_it() {
    let mut all = Tenures::with_lives(&[("a", 10), ("b", 10)]);
    let began = all.world.wall;
    assert_eq!(all.script_locks(Event::Begin, "a"), Ok(true));
    assert_eq!(all.held_past_expiry(), []);
    all.advance_clock(100);
    let (now, transactions) = (all.world.wall, &mut all.frontends[0].0);
    assert_eq!(transactions.observe_expiry(), ExpiryTimes { now, horizon: began });
    assert_eq!(["a", "b"].map(|name| transactions.holder_time(&key(name))), [Some(began), None]);
    assert_eq!(all.held_past_expiry(), [key("a")]);

    let peeked = Answer::default();
    let given = peeked.clone();
    let done = Box::new(move |row: Result<Option<_>, ()>| given.give(Ok(row.map(|row| row.is_some()))));
    all.frontends[0].1.lock().push(Event::Peek(key("a"), done));
    all.run(0);
    assert_eq!(peeked.take(), Some(Ok(Ok(true))));

    all.end_script();
    assert_eq!(all.held_past_expiry(), []);
    assert_eq!(all.frontends[0].0.observe_expiry(), ExpiryTimes::at(now));
}

#[test]
fn a_key_is_listed_past_its_expiry_while_its_renewal_is_put_directly() {
    for is_transaction in [false, true] {
        let mut all = Tenures::with_lives(&[("a", 10)]);
        let large = || Content::string("v".repeat(LogLimits::default().inline_value_max + 1), None);
        all.loses = |_, _| true;
        match is_transaction {
            true => drop(all.set(0, "a", large())),
            false => drop(all.world.write(0, "a", false, move |_, _| Change::Write(large()))),
        }
        all.run(0);
        all.advance_clock(100);
        let mut listed = all.held_past_expiry();
        listed.extend(all.world.cores[0].replaced_past_expiry().map(|row| row.key.clone()));
        assert_eq!(listed, [key("a")], "in a transaction: {is_transaction}");
    }
}

#[test]
pub(super) fn a_key_that_a_listing_has_left_out_is_not_given_to_an_older_transaction() {
    for (listed_after, expected) in [(10, Ok(true)), (11, Err(CommitError::Again))] {
        let mut all = Tenures::with_lives(&[("b", 10)]);
        assert_eq!(all.script_locks(Event::Begin, "a"), Ok(true));
        all.advance_clock(listed_after);
        all.frontends[0].0.observe_expiry();
        all.advance_clock(100);
        assert_eq!(all.script_locks(Event::Extend, "b"), expected);
    }
}

#[test]
pub(super) fn time_stands_still_for_a_transaction_that_asks_for_more_keys() {
    type Deleter = fn(&mut Tenures);
    let deleters: [(Deleter, _); 3] = [
        (|_| (), Ok(true)),
        (|all| all.read_singly("b"), Err(CommitError::Again)),
        (|all| drop(all.transact(0, &["b"], |_| Vec::new())), Err(CommitError::Again)),
    ];
    for (delete, expected) in deleters {
        let mut all = Tenures::with_lives(&[("a", 10), ("b", 10)]);
        assert_eq!(all.script_locks(Event::Begin, "a"), Ok(true));
        all.advance_clock(100);
        delete(&mut all);
        assert_eq!(all.script_locks(Event::Extend, "b"), expected);
    }
}

#[test]
fn time_stands_still_also_if_the_absent_key_is_asked_for_first() {
    let mut all = Tenures::with_lives(&[("a", 10), ("b", 20)]);
    assert_eq!(all.script_locks(Event::Begin, "c"), Ok(false));
    all.advance_clock(100);
    all.read_singly("b");
    assert_eq!(all.script_locks(Event::Extend, "b"), Ok(false));
    assert_eq!(all.script_locks(Event::Extend, "a"), Err(CommitError::Again));
}

#[test]
fn a_transaction_that_has_outlived_a_key_goes_on_with_keys_that_were_absent_at_its_time() {
    let mut all = Tenures::with_lives(&[("a", 50), ("b", 5), ("d", 60)]);
    all.advance_clock(10);
    assert_eq!(all.script_locks(Event::Begin, "a"), Ok(true));
    all.advance_clock(100);
    all.read_singly("b");
    all.read_singly("d");
    assert_eq!(all.script_locks(Event::Extend, "b"), Ok(false), "it had expired before");
    assert_eq!(all.script_locks(Event::Extend, "c"), Ok(false), "it has never existed");
}

#[test]
pub(super) fn a_read_waits_for_a_transaction_that_can_renew_an_expired_field() {
    // The field expires before the script begins, while it runs, or after the read.
    for (life, waits) in [(5, false), (50, true), (500, false)] {
        let (mut all, mut hash) = (Tenures::new(), Hash::default());
        let field = Field { value: "v".into(), expires_at: Some(UnixMillis(all.world.wall.0 + life)) };
        hash.insert("f".into(), field, all.world.wall);
        all.set(
            0,
            "a",
            Content::Open {
                open: Arc::new(Open::made(Value::Hash(hash))),
                expires_at: None,
                is_blessed: false,
            },
        );
        all.checkpoint(0);
        all.advance_clock(10);
        assert_eq!(all.script_locks(Event::Begin, "a"), Ok(true));
        all.advance_clock(100);
        let read = all.request(SCRIPT + 1, Event::BeginRead, "a");
        assert_eq!(read.is_given(), !waits, "{life} ms");
        all.end_script();
        assert!(read.is_given());
    }
}
