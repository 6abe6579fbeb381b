//! The logged keys that listings and counts must not take from the workers.

use tercet_common::{DataType, Databases, RowId};

use super::*;
use crate::transactions::{Changes, KeyState, LoggedKey, Selection, Unapplied};

const LETTERS: &str = "abcdefghijklmnopqrstuvwxyz";

fn letters() -> Vec<&'static str> {
    (0..LETTERS.len()).map(|nth| &LETTERS[nth..=nth]).collect()
}

fn set_all(names: &[&'static str]) -> impl FnOnce(&Rows) -> Vec<(Key, Content)> + use<> {
    let changes = Vec::from_iter(names.iter().map(|name| (key(name), Content::string("v", None))));
    move |_| changes
}

fn in_scan_order(names: &[&str]) -> Vec<Key> {
    let mut keys = Vec::from_iter(names.iter().map(|name| key(name)));
    keys.sort_by_key(RowId::of);
    keys
}

fn keys_of(found: Unapplied) -> Vec<Key> {
    found.keys.into_iter().map(|logged| logged.key).collect()
}

fn every(changes: Changes) -> Selection {
    Selection::all(changes, Databases::CLIENTS)
}

impl Tenures {
    /// Frontend 1 is active, and handles few keys in each turn.
    fn with_small_slices() -> Self {
        let mut all = Self::new();
        all.limits.slice_keys = 1;
        all.claim(&[]);
        all
    }

    fn ask_for_logged(&mut self, nth: usize, selection: Selection) -> Answer<Unapplied> {
        let answer = Answer::default();
        let given = answer.clone();
        self.frontends[nth]
            .1
            .lock()
            .push(Event::Unapplied(selection, Box::new(move |found| given.give(found))));
        self.run(nth);
        answer
    }

    /// The answer must come although no time passes.
    fn logged(&mut self, nth: usize, selection: Selection) -> Unapplied {
        self.ask_for_logged(nth, selection).take().unwrap().unwrap()
    }

    fn logged_key(&mut self, nth: usize, changes: Changes, name: &str) -> Option<LoggedKey> {
        self.logged(nth, every(changes)).keys.into_iter().find(|logged| logged.key == key(name))
    }

    /// Begins a checkpoint whose puts never arrive.
    fn begin_endless_checkpoint(&mut self, nth: usize) {
        self.loses = |row, _| !row.key.database().is_hidden();
        self.checkpoint(nth);
    }
}

#[test]
fn pages_have_each_logged_key_once_while_a_checkpoint_never_ends() {
    let (mut all, names) = (Tenures::with_small_slices(), letters());
    all.transact(1, &names[..20], set_all(&names[..20])).take().unwrap().unwrap();
    all.begin_endless_checkpoint(1);
    all.transact(1, &names[10..], set_all(&names[10..])).take().unwrap().unwrap();
    for limit in [1, 7, 26, 100] {
        let (mut next, mut listed) = (Some(every(Changes::Unapplied).from), Vec::new());
        while let Some(from) = next {
            let page = all.logged(1, Selection { from, limit, ..every(Changes::Unapplied) });
            assert!(page.keys.len() == limit || page.keys.len() < limit && page.next.is_none());
            next = page.next;
            listed.extend(keys_of(page));
        }
        assert_eq!(listed, in_scan_order(&names), "in pages of {limit}");
    }
}

#[test]
fn only_keys_of_the_wanted_prefix_and_database_count_towards_the_limit() {
    let mut all = Tenures::new();
    let names = ["{a}", "{a}\0", "{a} is longer than the head: 1", "{a} is longer than the head: 2", "b"];
    all.transact(0, &names, set_all(&names)).take().unwrap().unwrap();
    for (prefix, wanted) in
        [("{a}", &names[..4]), ("{a}\0", &names[1..2]), (names[3], &names[3..4]), ("c", &[])]
    {
        let selection = Selection { prefix: prefix.into(), limit: wanted.len(), ..every(Changes::Unapplied) };
        let found = all.logged(0, selection);
        assert_eq!((found.next, keys_of(found)), (None, in_scan_order(wanted)), "{prefix:?}");
    }
    assert_eq!(keys_of(all.logged(0, Selection::all(Changes::Unapplied, Databases::OTHERS))), []);
}

#[test]
fn a_change_is_listed_only_once_it_is_durable() {
    let mut all = Tenures::new();
    all.loses = |row, _| is_log(row);
    all.set(0, "a", Content::Tombstone);
    assert!(!all.ask_for_logged(0, every(Changes::Unapplied)).is_given());
    let others = Selection { prefix: "b".into(), ..every(Changes::Unapplied) };
    assert_eq!(keys_of(all.logged(0, others)), []);
}

#[test]
pub(super) fn a_large_transaction_is_listed_whole_as_soon_as_it_is_acknowledged() {
    let (mut all, names) = (Tenures::with_small_slices(), letters());
    let large = all.begin(1, &names, set_all(&names));
    while !large.is_given() {
        all.world.now += Duration::from_micros(100);
        all.turn(1);
        all.world.run_all();
    }
    assert_eq!(keys_of(all.logged(1, every(Changes::Unapplied))), in_scan_order(&names));
}

#[test]
pub(super) fn recovered_keys_are_listed_while_their_checkpoint_never_ends() {
    let mut all = Tenures::new();
    for name in ["a", "b"] {
        all.set(0, name, content(set_of(&["o"]))).take().unwrap().unwrap();
    }
    all.checkpoint(0);
    all.edit(0, &["x"], &[]).take().unwrap().unwrap();
    all.set(0, "b", Content::Tombstone).take().unwrap().unwrap();
    let expires_at = Some(UnixMillis(i64::MAX / 2));
    all.set(0, "c", Content::string("new", expires_at)).take().unwrap().unwrap();
    all.claim(&[]);
    let edited = KeyState::Present { data_type: None, expires_at: None, data_len: 0, is_blessed: false };
    let created =
        KeyState::Present { data_type: Some(DataType::String), expires_at, data_len: 3, is_blessed: false };
    // The checkpoint reads the exit markers, and finds none.
    for may_be_void in [true, false] {
        for (name, state) in [("a", edited), ("b", KeyState::Absent), ("c", created)] {
            for changes in [Changes::Unapplied, Changes::Recounted] {
                let logged = all.logged_key(1, changes, name).unwrap();
                assert_eq!((logged.state, logged.may_be_void), (state, may_be_void), "{name}");
            }
        }
        all.begin_endless_checkpoint(1);
    }
}

#[test]
fn a_recovered_key_is_counted_in_memory_until_its_segment_is_trimmed() {
    let mut all = Tenures::new();
    all.set(0, "a", Content::Tombstone).take().unwrap().unwrap();
    all.claim(&[]);
    all.texts(1);
    assert_eq!(all.logged_key(1, Changes::Unapplied, "a"), None);
    assert_eq!(all.logged_key(1, Changes::Recounted, "a").unwrap().state, KeyState::Absent);
    all.checkpoint(1);
    assert_eq!(all.logged_key(1, Changes::Recounted, "a"), None);
}

#[test]
fn a_deleted_key_is_counted_in_memory_until_its_replicas_have_the_deletion() {
    let recounted = |all: &mut Tenures| keys_of(all.logged(0, every(Changes::Recounted)));
    for has_quorum in [true, false] {
        let mut all = Tenures::new();
        all.set_both(0, "new").take().unwrap().unwrap();
        assert_eq!(recounted(&mut all), []);
        all.set(0, "a", Content::Tombstone).take().unwrap().unwrap();
        assert_eq!(recounted(&mut all), [key("a")]);
        if !has_quorum {
            all.cut_off(0, KEYS_ONLY);
        }
        for _ in 0..3 {
            all.pass(0, LogLimits::default().segment_age_max);
            assert_eq!(recounted(&mut all).is_empty(), has_quorum);
        }
    }
}
