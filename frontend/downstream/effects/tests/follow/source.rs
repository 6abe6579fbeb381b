//! The source side of the tests: a store that runs transactions on the key `k`, and templates of random
//! commands for each data type.

use bytes::Bytes;
use tercet_commands::testing::{Store, words};
use tercet_commands::{Entry, Random};
use tercet_common::value::Open;
use tercet_effects::{FollowerFeatures, Omission, push_command, push_edit, push_whole};
use tercet_harness::resp::{Decoder, Reply};

#[derive(Default)]
pub(crate) struct Source {
    pub(crate) store: Store,
    settled: Option<Open>,
}

pub(crate) struct ExecutedTransaction {
    pub(crate) before: Option<Entry>,
    pub(crate) after: Option<Entry>,
    pub(crate) edits: Option<Vec<u8>>,
}

impl Source {
    /// Runs a transaction, whose commands are separated by semicolons. Returns the key's entries before and
    /// after it, and the recorded edits.
    pub(crate) fn run(&mut self, transaction: &str) -> ExecutedTransaction {
        self.store.keeps_edits = true;
        let before = self.store.entries.values().next().cloned();
        transaction.split(';').for_each(|line| drop(self.store.run(&words(line))));
        let earlier = self.settled.take();
        let Some(entry) = self.store.entries.values_mut().next() else {
            return ExecutedTransaction { before, after: None, edits: None };
        };
        let open = self.settled.insert(Open::made(entry.value.clone()));
        // As in the log, a change of the blessing is no edit.
        let edits = open
            .settle(earlier.as_ref())
            .filter(|_| before.as_ref().is_some_and(|before| before.is_blessed == entry.is_blessed));
        entry.value = open.value().clone();
        ExecutedTransaction { before, after: Some(entry.clone()), edits }
    }
}

impl ExecutedTransaction {
    pub(crate) fn effects(&self, abilities: FollowerFeatures) -> (Vec<u8>, Option<Omission>) {
        let mut out = Vec::new();
        let omission = match (&self.before, &self.after, &self.edits) {
            (Some(before), Some(after), Some(edits)) => {
                push_edit(&mut out, b"k", before, after, edits, abilities)
            }
            (_, Some(after), _) => push_whole(&mut out, b"k", after, abilities),
            (_, None, _) => {
                push_command(&mut out, &[b"UNLINK", b"k"]);
                None
            }
        };
        (out, omission)
    }
}

pub(crate) fn commands(effects: &[u8]) -> Vec<Vec<Bytes>> {
    let (mut decoder, mut commands) = (Decoder::default(), Vec::new());
    decoder.input.extend_from_slice(effects);
    while let Some(Reply::Array(words)) = decoder.decode().expect("RESP") {
        commands.push(Vec::from_iter(words.into_iter().map(|word| match word {
            Reply::Bulk(bytes) => Bytes::from(bytes),
            other => panic!("{other} is no word"),
        })));
    }
    assert!(decoder.is_empty());
    commands
}

/// Templates of random transactions for one data type: the first transaction, and the choices of commands for
/// later ones, separated by bars. `#` stands for a random digit, `%` for 0 or 1, `@` for a recent stream id,
/// and `&` for a text that makes a JSON container large.
pub(crate) type Mix = (&'static str, &'static str);

pub(crate) const STRING: Mix = (
    "set k abc",
    "setrange k 1#### x#|setbit k 1##### %|append k y#|bitfield k incrby u8 1##### #|setrange k ## z|set k v# keepttl
    |bitfield k overflow fail incrby u2 2##### 9|setrange k 1### &",
);
pub(crate) const HASH: Mix = (
    "hset k a b",
    "hset k f# # f# #|hset k f# v|hdel k f# f# a|hincrby k f# 1|hpersist k fields 1 f#|hpexpire k 1# fields 1 f#
    |hpexpireat k 900000000000# fields 2 f# a",
);
pub(crate) const SET: Mix = (
    "sadd k 1",
    "sadd k # #|sadd k m#|srem k # m#|spop k 2|spexpire k 1# members 1 #|spersist k members 2 # m#
    |saddex k pxat 900000000000# members 2 # m#|saddex k members 1 #",
);
pub(crate) const SORTED_SET: Mix = (
    "zadd k 1 a",
    "zadd k # m# # m## #.# m##|zadd k -inf m# 1e30# m# 5e-324 m# inf m#|zincrby k 0.1 m#|zrem k m#|zpopmin k 2
    |zremrangebyscore k # #|zremrangebyrank k # #|zadd k 99 n#;zremrangebyrank k 0 -2",
);
pub(crate) const LIST: Mix = (
    "rpush k 0 1 2 3 4 5 6 7 8 9",
    "rpush k # # # #|lpush k # # #|lpop k|rpop k 2|lset k # #|ltrim k % -2|linsert k before # #|linsert k after # #
    |lrem k % #|lrem k -2 #|lmove k k left right|rpush k # # #;ltrim k -3 -1|25*linsert k after 5 x#",
);
pub(crate) const STREAM: Mix = (
    "xgroup create k g0 0 mkstream",
    "3*xadd k 1-* f #|xadd k 1-* a # b #|xadd k maxlen 1# 1-* f v|xdel k @|xtrim k maxlen #|xgroup create k g% 0
    |xgroup destroy k g1|xgroup setid k g% @|xgroup createconsumer k g% c#|xgroup delconsumer k g% c%
    |xreadgroup group g% c% count 3 streams k >|xreadgroup group g% c% streams k 0|xack k g% @ @
    |xclaim k g% c% 0 @ force retrycount #|xautoclaim k g% c% 0 0 count 2|xsetid k @|xnack k g% fail ids 1 @
    |xadd k 1-* f v;xreadgroup group g0 c% streams k >;xdel k @|xdel k @;xackdel k g% delref ids 1 @
    |xcfgset k idmp-maxsize 1#",
);
pub(crate) const JSON: Mix = (
    r#"json.set k $ {"a":[1,[&],2,{"p":&},3,[&]],"o":{"p":&,"a":[&]}}"#,
    r#"json.set k $.o.m# #|json.set k $.m# {"p":&,"n":1}|json.del k $..m#|json.numincrby k $..n 1|json.set k $.a[#].n #
    |json.arrappend k $..a # [&] {"p":&}|json.arrinsert k $.a # # [&]|json.arrpop k $..a #|json.arrtrim k $.a % 1#
    |json.arrappend k $.a[*] #|json.set k $.a[#] #|json.del k $.a[#:#]|json.clear k $.o.a|25*json.arrinsert k $.a 2 #
    |json.merge k $.o {"q\"%":#,"'].é":#,"":#}|json.merge k $.o {"\\\n":#}|json.del k $.o.p;json.set k $.o.p &
    |json.del k $.m#.*|json.set k $.a [&,[&]]"#,
);

const OF_ANY_TYPE: [&str; 4] =
    ["pexpireat k 900000000000#", "persist k", "bless set k no-evict", "bless clear k no-evict"];

/// Runs seeded random transactions from the given templates, and calls `check` with each result and a
/// description for failures. The variable `EFFECTS_SEEDS` sets the number of seeds, which is 4 by default.
pub(crate) fn explore((first, choices): Mix, mut check: impl FnMut(&ExecutedTransaction, &str)) {
    let choices = Vec::from_iter(choices.split('|').chain(OF_ANY_TYPE).map(str::trim));
    for seed in 0..std::env::var("EFFECTS_SEEDS").map_or(4, |seeds| seeds.parse().expect("a number")) {
        let (mut source, mut random, mut last_id) = (Source::default(), Random::new(2 * seed), 0);
        let mut lines = vec![first];
        for round in 0..50 {
            let fill = |c| match c {
                '#' => random.below(10).to_string(),
                '%' => random.below(2).to_string(),
                '@' => format!("1-{}", (last_id + 2_u64).saturating_sub(random.below(7) as u64)),
                _ => c.to_string(),
            };
            let transaction: String = lines.join(";").chars().map(fill).collect();
            let step = source.run(&transaction.replace('&', &format!("\"{}\"", "x".repeat(1_030))));
            check(&step, &format!("seed {seed}, round {round}: {transaction}"));
            if let Some(tercet_common::Value::Stream(stream)) = step.after.map(|entry| entry.value) {
                last_id = stream.counters().last_id.seq;
            }
            source.store.now.0 += 5;
            lines.clear();
            for _ in 0..=random.below(6) {
                let choice = choices[random.below(choices.len())];
                let repeated =
                    choice.split_once('*').and_then(|(times, line)| Some(vec![line; times.parse().ok()?]));
                lines.extend(repeated.unwrap_or(vec![choice]));
            }
        }
    }
}
