//! A new active frontend replays logged edits without knowing how many of them are applied.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tercet_commands::{Args, Change, Entry, Limits, Random, Slot, View};
use tercet_common::value::Open;
use tercet_common::{Database, Key, UnixMillis};
use tercet_session::command::table::Run;
use tercet_session::command::table::TABLE;

/// The templates of random commands, with one string for each kind of collection and `;` between commands.
/// The first command creates the key, and the others may follow in any order. `#` stands for a random digit.
const COMMANDS: [&str; 6] = [
    "hset k a 1; hset k # #; hdel k # #; hpexpire k 90000# fields 1 #",
    "rpush k a b c d e f g h i j k l m n; lpush k # #; rpush k #; lpop k; rpop k; lset k # x; lrem k 0 #; \
     linsert k before g #; ltrim k 1 -2",
    "sadd k a; sadd k # #; srem k # #",
    "zadd k 1 a; zadd k # # # #; zrem k # #; zpopmin k; zremrangebyscore k # #",
    "xgroup create k g 0 mkstream; xadd k * f #; xadd k maxlen 2 * f #; xreadgroup group g c# streams k >; \
     xack k g 1-0 1-#; xautoclaim k g c 0 0; xgroup delconsumer k g c; xgroup destroy k g; xgroup create k g 0",
    "xgroup create k g 0 mkstream; xadd k idmp p# # * f v; xadd k idmpauto p maxlen # acked * f #; \
     xcfgset k idmp-maxsize #; xreadgroup group g c# claim # streams k >; xnack k g fail ids 2 1-# 1-# force; \
     xackdel k g acked ids 1 1-#; xdelex k delref ids 1 1-#; xtrim k maxlen # delref; xgroup destroy k g; \
     xgroup create k g 0",
];

/// Runs `command` on the key `k`, which holds the collection `before`. Returns the new collection, or `None`
/// if the command fails or writes none.
fn run(before: Option<&Open>, command: &str) -> Option<Open> {
    let entry = before.map(|open| Entry { value: open.value().clone(), expires_at: None, is_blessed: false });
    let mut slots = [Slot::whole(Key::new(Database::ZERO, "k").unwrap(), entry)];
    let words: Vec<Bytes> = command.split_whitespace().map(|word| word.to_owned().into()).collect();
    let entry = TABLE.resolve(&words).unwrap();
    let Some(Run::Call(parse)) = entry.spec.run else { panic!("{command}") };
    let mut call =
        parse(Args::new(entry.name, Database::ZERO, words[entry.words..].to_vec(), UnixMillis::now)).unwrap();
    call.run(&mut View::new(&mut slots, UnixMillis(1), &mut Random::new(0), Limits::default())).ok()?;
    let [slot] = slots;
    match slot.into_change(UnixMillis(1)) {
        Change::Write(entry) => Some(Open::made(entry.value)),
        _ => None,
    }
}

#[test]
fn edits_lead_to_the_same_collection_from_every_version_that_they_span() {
    let mut has_edits = [false; COMMANDS.len()];
    for ((nth, commands), seed) in COMMANDS.iter().enumerate().cycle().zip(0..120) {
        let (commands, mut rng) = (commands.split(';').collect::<Vec<_>>(), StdRng::seed_from_u64(seed));
        let mut versions = vec![run(None, commands[0]).unwrap()];
        versions[0].settle(None);
        let mut edits = Vec::new();
        for _ in 0..16 {
            let command = commands[rng.random_range(1..commands.len())].chars();
            let command: String =
                command.map(|c| if c == '#' { rng.random_range('0'..='4') } else { c }).collect();
            let Some(mut next) = run(versions.last(), &command) else { continue };
            match next.settle(versions.last()) {
                Some(more) => edits.extend(more),
                None => (versions, edits) = (Vec::new(), Vec::new()),
            }
            has_edits[nth] |= !edits.is_empty();
            versions.push(next.clone());
            for version in &versions {
                let replayed = version.edited(&edits).unwrap();
                assert_eq!(replayed, next, "seed {seed}, {command}");
                assert_eq!(replayed.stored_len(), next.stored_len(), "seed {seed}, {command}");
            }
        }
    }
    assert_eq!(has_edits, [true; COMMANDS.len()], "edits were replayed for each list of commands");
}
