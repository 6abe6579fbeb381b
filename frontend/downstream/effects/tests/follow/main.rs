//! Tests that followers which apply the commands for random transactions end up with the source's values.

mod replica;
mod source;

use tercet_commands::testing::Store;
use tercet_commands::{Entry, Limits, Random, rdb};
use tercet_common::value::{Open, Rope, Stream, StreamId};
use tercet_common::{UnixMillis, Value};
use tercet_effects::{FollowerFeatures, Omission, push_to_file, push_whole};
use tercet_harness::resp::Reply;

use self::replica::Replica;
use self::source::{HASH, JSON, LIST, Mix, SET, SORTED_SET, STREAM, STRING, Source, commands, explore};

const ALL: FollowerFeatures =
    FollowerFeatures { field_expiry: true, member_expiry: true, json: true, trailers: None };
const REDIS_TYPES: [Mix; 6] = [STRING, HASH, SET, SORTED_SET, LIST, STREAM];

/// Describes a value as a sorted list of strings, for comparing a source with its follower. The list leaves
/// out details that a follower with these abilities cannot reproduce.
fn facts(value: &Value, abilities: FollowerFeatures) -> Vec<String> {
    let mut facts = match value {
        Value::Hash(hash) => Vec::from_iter(hash.iter(UnixMillis(0)).map(|(name, field)| {
            format!("{:?}", (name, field.value, field.expires_at.filter(|_| abilities.field_expiry)))
        })),
        Value::Set(set) => set
            .with_expiries()
            .map(|(member, at)| format!("{:?}", (member, at.filter(|_| abilities.member_expiry))))
            .collect(),
        Value::Stream(stream) => stream_facts(stream),
        other => vec![rdb::dump(other).escape_ascii().to_string()],
    };
    facts.sort();
    facts
}

fn stream_facts(stream: &Stream) -> Vec<String> {
    let mut facts = vec![format!("{:?}", stream.counters())];
    facts.extend(stream.range(StreamId::MIN..=StreamId::MAX).map(|entry| format!("{entry:?}")));
    for group in stream.groups() {
        let consumers = Vec::from_iter(stream.consumers(group.number).map(|consumer| consumer.name));
        facts.push(format!("{:?}", (&group.name, group.last_delivered_id, group.entries_read, consumers)));
        facts.extend(stream.pending_from(group.number, StreamId::MIN).filter_map(|pending| {
            let holder = stream.holder(&pending)?.name;
            Some(format!("{:?}", (&group.name, pending.id, holder, pending.delivered_at, pending.deliveries)))
        }));
    }
    facts
}

fn assert_holds(replica: &mut Replica, key: &str, entry: Option<&Entry>, context: &str) {
    let expiry = entry.map_or(-2, |entry| entry.expires_at.map_or(-1, |at| at.0));
    assert_eq!(replica.call(&format!("pexpiretime {key}")), Reply::Integer(expiry), "{context}");
    let Some(entry) = entry else { return };
    if replica.abilities.member_expiry {
        let flags = Vec::from_iter(entry.is_blessed.then(|| Reply::bulk("NO-EVICT")));
        assert_eq!(replica.call(&format!("bless get {key}")), Reply::Array(flags), "{context}");
    }
    let Reply::Bulk(payload) = replica.call(&format!("dump {key}")) else { panic!("{context}") };
    let held = rdb::restore(&payload, &Limits::default()).expect(context);
    assert_eq!(facts(&held, ALL), facts(&entry.value, replica.abilities), "{context}");
}

#[test]
fn redis_follows_random_transactions() {
    let Some(mut replica) = Replica::start(|_| Vec::new()) else { return };
    for mix in REDIS_TYPES {
        explore(mix, |step, context| {
            replica.apply(&step.effects(replica.abilities).0, context);
            assert_holds(&mut replica, "k", step.after.as_ref(), context);
        });
    }
}

#[test]
fn redis_loads_whole_values_from_a_file_and_from_commands() {
    let mut entries = Vec::new();
    for mix in REDIS_TYPES {
        explore(mix, |step, _| entries.extend(step.after.clone()));
    }
    let entries = Vec::from_iter(entries.into_iter().step_by(7).enumerate());
    let file = |abilities| {
        let mut file = Vec::new();
        for (key, entry) in &entries {
            push_to_file(&mut file, key.to_string().as_bytes(), entry, abilities);
        }
        file
    };
    let Some(mut replica) = Replica::start(file) else { return };
    for (key, entry) in &entries {
        assert_holds(&mut replica, &key.to_string(), Some(entry), "from the file");
        let mut out = Vec::new();
        push_whole(&mut out, b"k", entry, replica.abilities);
        replica.apply(&out, "from commands");
        assert_holds(&mut replica, "k", Some(entry), "from commands");
    }
}

fn apply(store: &mut Store, effects: &[u8], context: &str) {
    store.keeps_edits = true;
    for command in commands(effects) {
        let reply = store.run(&command);
        assert!(!matches!(reply, tercet_commands::Reply::Error(_)), "{context}\n{command:?}\n{reply:?}");
    }
}

#[test]
fn json_commands_follow_random_transactions() {
    let mut follower = Store::default();
    explore(JSON, |step, context| {
        apply(&mut follower, &step.effects(ALL).0, context);
        assert!(follower.entries.values().next() == step.after.as_ref(), "{context}");
    });
}

#[test]
fn expiring_members_and_blessings_follow_random_transactions() {
    for mix in [SET, SORTED_SET] {
        let mut follower = Store::default();
        // A replica lets nothing expire by itself.
        follower.now = UnixMillis(0);
        explore(mix, |step, context| {
            apply(&mut follower, &step.effects(ALL).0, context);
            let [held, sent] = [follower.entries.values().next(), step.after.as_ref()]
                .map(|entry| entry.map(|entry| (facts(&entry.value, ALL), entry.is_blessed)));
            assert_eq!(held, sent, "{context}");
        });
    }
}

#[test]
fn a_long_string_goes_in_pieces() {
    let (step, mut follower) = (Source::default().run("setrange k 5000000 x"), Store::default());
    let (effects, _) = step.effects(ALL);
    assert_eq!(commands(&effects).iter().filter(|words| words[0] != "BLESS").count(), 2);
    apply(&mut follower, &effects, "a long string");
    assert!(follower.entries.values().next() == step.after.as_ref());
}

#[test]
fn one_edit_of_a_large_value_is_sent_in_few_bytes() {
    let many = |item: &str| String::from_iter((0..1_500).map(|n| item.replace('#', &n.to_string())));
    let crowded = |line: &str| format!("|{line}").repeat(50);
    for (setup, edits) in [
        // The first edit of a plain string makes it a rope, which is sent whole.
        (format!("set k {};setrange k 0 x", many("################")), "setrange k 9 x|setbit k 999999 1|append k x".to_owned()),
        (format!("hset k{}", many(" # v")), "hset k 7 w|hdel k 8|hexpire k 9 fields 1 9|expire k 9".to_owned()),
        (format!("sadd k{}", many(" #")), "sadd k x|spop k".to_owned()),
        (format!("zadd k{}", many(" # #")), "zincrby k 1 7|zremrangebyscore k 9 900|zpopmax k 99".to_owned()),
        (
            format!("rpush k{}", many(" #")),
            "lmove k k left right|lset k 99 x|lrem k 0 600|ltrim k 300 -300".to_owned() + &crowded("linsert k after 700 y"),
        ),
        (
            format!("xgroup create k g 0 mkstream{};xreadgroup group g c streams k >", many(";xadd k 1-# f v")),
            "xadd k 2 f v|xdel k 1-900|xtrim k maxlen 999|xack k g 1-5|xclaim k g d 0 1-901|xgroup delconsumer k g d
            |xreadgroup group g c count 1 streams k 0;xack k g 1-0|xadd k 3 f v;xreadgroup group g c streams k >;xdel k 3
            |xgroup destroy k g".to_owned(),
        ),
        (
            format!(r#"json.set k $ {{"x":[{{"a":[{}0],{}"z":0}}]}}"#, many("#,"), many(r##""m#":1,"##)),
            "json.set k $.x[0].m7 2|json.del k $.x[0].m8|json.set k $.x[0].n 1|json.arrtrim k $.x[0].a 300 1200
            |json.arrpop k $.x[0].a 9|json.arrinsert k $.x 0 1".to_owned() + &crowded("json.arrinsert k $.x[1].a 50 7"),
        ),
    ] {
        let (mut source, mut follower) = (Source::default(), Store::default());
        apply(&mut follower, &source.run(&setup).effects(ALL).0, "the setup");
        for edit in edits.split('|') {
            let (effects, _) = source.run(edit).effects(ALL);
            assert!((1..800).contains(&effects.len()), "{edit} takes {} bytes", effects.len());
            apply(&mut follower, &effects, edit);
        }
        let [sent, held] = [source.store, follower].map(|store| store.entries.values().next().map(|entry| facts(&entry.value, ALL)));
        assert!(sent == held, "{edits}");
    }
}

#[test]
fn omissions_are_reported() {
    let stream = "xadd k 1 f v;xgroup create k g 0;xreadgroup group g c streams k >";
    for (setup, edit, omission) in [
        ("json.set k $ [1]", "json.arrappend k $ 2", Omission::Json),
        ("hset k f v", "hexpire k 9 fields 1 f", Omission::FieldExpiry),
        ("sadd k m", "sexpire k 9 members 1 m", Omission::MemberExpiry),
        ("set k v", "bless set k no-evict", Omission::Blessing),
        (stream, "xadd k idmp p m * f v", Omission::StreamIdempotence),
        (stream, "xnack k g fail ids 1 1", Omission::NackedEntries),
    ] {
        let (mut source, none) = (Source::default(), FollowerFeatures::default());
        source.run(setup);
        let step = source.run(edit);
        let (effects, reported) = step.effects(none);
        let (entry, mut file) = (step.after.expect("a value"), Vec::new());
        assert_eq!(reported, Some(omission));
        assert_eq!(push_whole(&mut Vec::new(), b"k", &entry, none), reported);
        assert_eq!(push_to_file(&mut file, b"k", &entry, none), reported);
        assert_eq!(
            [file.is_empty(), commands(&effects) == [["UNLINK", "k"]]],
            [omission == Omission::Json; 2]
        );
    }
}

#[test]
fn edits_applied_to_a_copy_give_the_same_value_and_are_recorded_again() {
    let mut random = Random::new(1);
    for mix in REDIS_TYPES.into_iter().chain([JSON]) {
        let mut has_edits = false;
        explore(mix, |step, context| {
            let (Some(before), Some(after), Some(edits)) = (&step.before, &step.after, &step.edits) else {
                return;
            };
            has_edits |= !edits.is_empty();
            let decoded = Value::decode(before.value.data_type(), &before.value.encode()).expect(context);
            let rope = decoded.string().map(|bytes| Value::Rope(Rope::from(&bytes[..])));
            for copy in rope.into_iter().chain([decoded]) {
                let mut copy = Open::made(copy);
                copy.settle(None);
                let mut edited = Open::made(copy.value().clone().with_edits(edits).expect(context));
                let recorded = (!matches!(copy.value(), Value::String(_))).then_some(edits);
                assert_eq!(edited.settle(Some(&copy)).as_ref(), recorded, "{context}");
                match edited.value() {
                    // The order of a set's members is not part of its edits.
                    set @ Value::Set(_) => assert_eq!(facts(set, ALL), facts(&after.value, ALL), "{context}"),
                    other => assert!(other.encode() == after.value.encode(), "{context}"),
                }
                if let Some((_, cut)) = edits.split_last() {
                    assert!(copy.value().clone().with_edits(cut).is_err(), "{context}");
                    // Damaged edits may still be valid ones, but must not cause a panic.
                    let mut damaged = edits.clone();
                    damaged[random.below(edits.len())] = random.below(256) as u8;
                    drop(copy.value().clone().with_edits(&damaged));
                }
            }
        });
        assert!(has_edits, "nothing was edited after `{}`", mix.0);
    }
}

#[test]
fn a_server_of_any_release_gets_an_entry_that_releases_encode_differently() {
    let long = "x".repeat(16_378);
    let entry = Source::default()
        .run(&format!(
            "xadd k 1 f a;xadd k 2 f {long};xadd k 3 f c;xadd k 4 {long} d;xadd k 5 f e;xgroup create k g 0;\
             xgroup create k idle $;xreadgroup group g c count 4 streams k >;xdel k 1 3 5;pexpireat k 4000000000000"
        ))
        .after
        .expect("a value");
    let file = |abilities| {
        let mut file = Vec::new();
        assert_eq!(push_to_file(&mut file, b"k", &entry, abilities), Some(Omission::DisputedEntries));
        file
    };
    let Some(mut replica) = Replica::start(file) else { return };
    assert_eq!(replica.call("xrange k - +"), Reply::Array(Vec::new()));
    let mut out = Vec::new();
    assert_eq!(push_whole(&mut out, b"k", &entry, replica.abilities), None);
    assert!(commands(&out).iter().all(|command| command[0] != "RESTORE"));
    replica.apply(&out, "from commands");
    assert_holds(&mut replica, "k", Some(&entry), "from commands");

    let known = FollowerFeatures { trailers: Some(rdb::Trailers::Long), ..ALL };
    assert_eq!(push_to_file(&mut Vec::new(), b"k", &entry, known), None);
}
