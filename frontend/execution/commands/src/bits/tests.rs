//! Compares the bitmap commands with models that go bit by bit, on plain strings and on ropes.

use tercet_common::pages::{self, Interrupt};
use tercet_common::value::Rope;
use tercet_common::{Key, Value};

use crate::testing::{Store, words};
use crate::{Entry, Random, Reply};

fn put(store: &mut Store, name: &'static str, bytes: &[u8], is_rope: bool) {
    let value = if is_rope { Value::Rope(Rope::from(bytes)) } else { Value::String(bytes.to_vec().into()) };
    store.entries.insert(
        Key::new(Store::DATABASE, name).unwrap(),
        Entry { value, expires_at: None, is_blessed: false },
    );
}

fn bit(bytes: &[u8], at: usize) -> bool {
    bytes.get(at / 8).is_some_and(|byte| byte & 0x80 >> (at % 8) != 0)
}

fn check_range(store: &mut Store, bytes: &[u8], first: usize, last: usize) {
    let ones = (first..=last).filter(|at| bit(bytes, *at)).count();
    store.script(&format!("bitcount k {first} {last} bit => :{ones}"));
    for wanted in [false, true] {
        let found = (first..=last).find(|at| bit(bytes, *at) == wanted).map_or(-1, |at| at as i64);
        store.script(&format!("bitpos k {} {first} {last} bit => :{found}", u8::from(wanted)));
    }
}

#[test]
fn every_range_of_a_short_string_is_counted_and_searched() {
    let (mut store, bytes) = (Store::default(), [0x80, 0, 0x01, 0x7f, 0xff, 0xfe, 0x5a]);
    put(&mut store, "k", &bytes, false);
    for first in 0..bytes.len() * 8 {
        for last in first.saturating_sub(1)..bytes.len() * 8 {
            check_range(&mut store, &bytes, first, last);
        }
    }
}

#[test]
fn ranges_of_long_strings_are_counted_and_searched() {
    let (mut store, mut random) = (Store::default(), Random::new(7));
    for round in 0..60 {
        let len = if round < 4 { 150_000 } else { 1 + random.below(9_000) };
        let mut bytes = vec![[0, 0xff][round % 2]; len];
        for _ in 0..random.below(4) {
            bytes[random.below(len)] ^= 1 << random.below(8);
        }
        put(&mut store, "k", &bytes, round % 4 < 2);
        check_range(&mut store, &bytes, random.below(len), len * 8 - 1 - random.below(len));
    }
}

#[test]
fn the_gaps_of_a_rope_count_as_zeros() {
    let (mut store, mut rope, mut bytes) = (Store::default(), Rope::default(), [0; 900]);
    for ones in [126..252, 378..400, 504..630, 900..900] {
        bytes[ones.clone()].fill(0xff);
        rope.write(ones.start, &bytes[ones]);
    }
    let entry = Entry { value: Value::Rope(rope), expires_at: None, is_blessed: false };
    store.entries.insert(Key::new(Store::DATABASE, "k").unwrap(), entry);
    let edges = [1, 126, 252, 378, 400, 504, 630, 899].map(|at| [at * 8 - 1, at * 8, at * 8 + 3]).concat();
    for first in &edges {
        edges.iter().for_each(|last| check_range(&mut store, &bytes, *first, *last));
    }
}

#[test]
fn strings_of_any_lengths_are_combined() {
    /// Gives a bit of the result from that of the first source, and the number of others that have it set.
    type Rule = fn(bool, usize) -> bool;
    let rules: [(&str, Rule); 8] = [
        ("and d a b c", |first, others| first && others == 2),
        ("or d a b c", |first, others| first || others > 0),
        ("xor d a b c", |first, others| first != (others == 1)),
        ("not d a", |first, _| !first),
        ("diff d a b c", |first, others| first && others == 0),
        ("diff1 d a b c", |first, others| !first && others > 0),
        ("andor d a b c", |first, others| first && others > 0),
        ("one d a b c", |first, others| usize::from(first) + others == 1),
    ];
    let (mut store, mut random) = (Store::default(), Random::new(7));
    for round in 0..40 {
        let [a, b, c] = ["a", "b", "c"].map(|name| {
            let len = if round < 2 { 20_000 + random.below(50_000) } else { 1 + random.below(300) };
            let bytes: Vec<_> = (0..len).map(|_| random.below(256) as u8).collect();
            put(&mut store, name, &bytes, random.below(2) == 0);
            bytes
        });
        for (call, rule) in rules {
            let len = if call.starts_with("not") { a.len() } else { a.len().max(b.len()).max(c.len()) };
            store.script(&format!("bitop {call} => :{len}"));
            let Reply::Bulk(result) = store.run(&words("get d")) else { panic!("{call} stores a string") };
            for at in (0..len * 8).step_by(if round < 2 { 7 } else { 1 }) {
                let others = usize::from(bit(&b, at)) + usize::from(bit(&c, at));
                assert_eq!(bit(&result, at), rule(bit(&a, at), others), "{call}, bit {at}");
            }
        }
    }
}

#[test]
fn only_long_runs_leave_the_async_thread() {
    let mut store = Store::default();
    put(&mut store, "k", &vec![0; 8 << 20], false);
    let mut run = |line| pages::inline(|| store.run(&words(line)));
    for line in ["bitcount k", "bitpos k 1", "bitop not d k"] {
        assert_eq!(run(line), Err(Interrupt::WouldBlock), "{line}");
    }
    for line in ["bitcount k 5 5000", "bitpos k 0"] {
        assert_eq!(run(line), Ok(Reply::Integer(0)), "{line}");
    }
}

#[test]
fn a_further_count_of_a_bitmap_visits_only_what_was_edited() {
    let mut store = Store::default();
    put(&mut store, "k", &vec![1; 16 << 20], true);
    let count = |store: &mut Store| pages::inline(|| store.run(&words("bitcount k")));
    assert_eq!(count(&mut store), Err(Interrupt::WouldBlock));
    store
        .script("bitcount k => :16777216\nsetbit k 70000000 1 => :0\nsetbit k 7 0 => :1\nsetbit k 6 1 => :0");
    assert_eq!(count(&mut store), Ok(Reply::Integer(16_777_217)));
}
