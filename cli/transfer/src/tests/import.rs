//! Imports from files of every kind, from a running Redis, and from a Redis Cluster.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;

use redis::{Value, cmd};
use tempfile::tempdir;
use tercet_harness::ports::free_port;

use super::support::{Node, export, load, merge, plan, testdata};
use crate::client::{Client, Server};
use crate::import::{Origin, missing_indexes, refuse_bare_address};
use crate::live::{self, Source};
use crate::loader::Loaded;
use crate::protection::Copying;
use crate::verify::{Compared, verify};

pub(super) const SYNC_AT_ONCE: [&str; 2] = ["--repl-diskless-sync-delay", "0"];

fn import(target: &mut Node, path: &Path) -> anyhow::Result<Loaded> {
    load(Origin::files(path)?, &mut target.client)
}

pub(super) fn whole(redis: &Node) -> Source {
    Source::whole(redis.client.another(), None).unwrap()
}

pub(super) fn compare(redis: &Node, target: &mut Node) -> Compared {
    verify(Origin::Live(whole(redis).into()), &mut target.client).unwrap()
}

/// Runs `meanwhile` while an import follows `source`.
pub(super) fn following(mut source: Source, target: &mut Node, meanwhile: impl FnOnce(&mut Node)) {
    let options = live::Options { follow: true, terms: merge(), ..live::Options::default() };
    let mut client = target.client.another();
    std::thread::scope(|scope| {
        let _stop = options.stop.drop_guard_ref();
        scope.spawn(|| live::import(&mut source, &mut client, &options).unwrap());
        meanwhile(target);
    });
}

/// Runs commands, and waits until the import has stored their changes.
pub(super) fn replicated(redis: &mut Node, lines: &str) {
    // Until a replica has attached, writes do not move the offset that WAIT waits for.
    while redis.client.info("replication").unwrap()["connected_slaves"] == "0" {}
    lines.split(';').for_each(|line| drop(redis.run(line)));
    assert_eq!(redis.run("WAIT 1 60000"), Value::Int(1));
}

fn calls(redis: &mut Node, command: &str) -> u64 {
    whole(redis).command_calls().unwrap()[command]
}

#[test]
fn an_address_without_its_scheme_is_not_taken_for_a_missing_file() {
    for (source, url) in [
        ("old-redis:6379", "redis://old-redis:6379"),
        ("ada:hunter2@10.0.0.5:6379/2", "redis://10.0.0.5:6379"),
        ("localhost", "redis://localhost"),
        ("6379", "redis://127.0.0.1:6379"),
    ] {
        let text = refuse_bare_address(source).unwrap_err().to_string();
        assert!(text.ends_with(url) && !text.contains("hunter2"), "{text}");
    }
    for source in ["dump.rdb", "/missing/a:1", "-", "redis://kv:6379"] {
        assert!(refuse_bare_address(source).is_ok(), "{source}");
    }
}

#[test]
fn a_port_of_another_protocol_is_named_as_the_mistake() {
    for (answer, expected) in [
        (&b"HTTP/1.1 400 Bad Request\r\n\r\n"[..], "speaks HTTP"),
        (b"\x15\x03\x03", "requires TLS"),
        (b"\0\0\x12\x04", "does not speak the Redis protocol"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Server::parse(&listener.local_addr().unwrap().to_string(), None).unwrap();
        let mock = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.read_exact(&mut [0]).unwrap();
            stream.write_all(answer).unwrap();
            stream
        });
        let text = format!("{:#}", Client::connect(server).err().unwrap());
        assert!(text.contains(expected), "{text}");
        mock.join().unwrap();
    }
}

#[test]
fn an_appendonlydir_and_its_files_joined_into_one_aof_are_imported() {
    let (dir, expected) = (testdata("valkey-9.1-appendonlydir"), Node::tercet().filled(4).contents());
    let joined = tempfile::NamedTempFile::new().unwrap();
    let parts = ["2.base.rdb", "2.incr.aof"]
        .map(|part| fs::read(dir.join(format!("appendonly.aof.{part}"))).unwrap());
    fs::write(&joined, parts.concat()).unwrap();
    for path in [&dir, &dir.join("appendonly.aof.manifest"), joined.path()] {
        let mut target = Node::tercet();
        assert_eq!(import(&mut target, path).unwrap().refused, 0);
        assert_eq!(target.contents(), expected);
    }
    // The last command, which gives a field its expiry, is cut off.
    fs::write(&joined, parts.concat().split_last().unwrap().1).unwrap();
    let mut target = Node::tercet();
    assert_eq!(import(&mut target, joined.path()).unwrap().refused, 1);
    assert_eq!(target.contents().difference(&expected).count(), 1);
}

#[test]
fn redis_8_is_imported_without_its_arrays_and_vector_sets() {
    let (mut target, path) = (Node::tercet(), testdata("redis-8.8.rdb"));
    let mut refusals =
        plan(Origin::files(&path).unwrap(), &mut target.client, Copying::NoUsers).unwrap().refusals;
    refusals.sort();
    let expected = [
        r#"key "array" of database 0 would not be loaded: it is an array, a type that Tercet does not have"#,
        r#"key "vectors" of database 0 would not be loaded: its type vectorset belongs to a Redis module"#,
    ];
    assert_eq!(refusals, expected);
    assert!(target.contents().is_empty());

    assert_eq!(import(&mut target, &path).unwrap().refused, 2);
    let pending = cmd("XPENDING").arg(("jobs", "group", "-", "+", 9)).clone();
    let pending: Vec<(String, String, i64, u64)> = target.client.call_in(3, &pending).unwrap();
    assert!(matches!(&pending[..], [(id, holder, _, 1)] if id == "1-1" && holder.is_empty()), "{pending:?}");
    target.client.call_in::<()>(3, &cmd("FLUSHDB")).unwrap();
    let expected = Node::tercet().filled(4).contents();
    assert_eq!(target.contents(), expected);

    let mut target = Node::tercet();
    import(&mut target, &testdata("redis-8.8-appendonlydir")).unwrap();
    target.client.call_in::<()>(3, &cmd("FLUSHDB")).unwrap();
    assert_eq!(target.contents(), expected);
}

#[test]
fn an_export_as_json_lines_is_imported() {
    let (dir, mut source, mut target) = (tempdir().unwrap(), Node::tercet().filled(4), Node::tercet());
    let path = dir.path().join("keys.jsonl");
    // JSON lines have no functions.
    source.run("FUNCTION FLUSH");
    export(&mut source.client, &path, None).unwrap();
    import(&mut target, &path).unwrap();
    assert_eq!(target.contents(), source.contents());
}

#[test]
fn nothing_is_loaded_from_a_file_that_is_damaged_at_its_end() {
    let (file, mut target) = (tempfile::NamedTempFile::new().unwrap(), Node::tercet());
    // More than a batch comes before the damage.
    let line = |n| format!("{{\"key\":\"{n}\",\"type\":\"string\",\"value\":\"\"}}\n");
    fs::write(&file, String::from_iter((0..40_000).map(line)) + "{").unwrap();
    assert!(format!("{:#}", import(&mut target, file.path()).unwrap_err()).contains("line 40001"));
    assert!(target.contents().is_empty());
}

#[test]
fn a_comparison_finds_each_kind_of_difference() {
    let (mut target, path) = (Node::tercet(), testdata("valkey-9.1.rdb"));
    let keys = import(&mut target, &path).unwrap().keys;
    let compare = |target: &mut Node| verify(Origin::files(&path).unwrap(), &mut target.client).unwrap();
    assert_eq!(compare(&mut target), Compared { equal: keys, ..Compared::default() });
    let changes = [
        "APPEND number 1",
        "PERSIST text",
        "LSET list 0 b",
        "SADD members c",
        "SET integers 1",
        "ZINCRBY scores 1 a",
        "HPERSIST hash FIELDS 1 a",
        "XACK stream group 2-1",
    ];
    for (change, different) in changes.into_iter().zip(1..) {
        target.run(change);
        assert_eq!(
            compare(&mut target),
            Compared { equal: keys - different, different, ..Compared::default() }
        );
    }
    target.run("RENAME long-hash other");
    target.run("FUNCTION FLUSH");
    assert_eq!(compare(&mut target), Compared { equal: keys - 9, different: 8, missing: 2, extra: 1 });
}

#[test]
fn a_dry_run_names_what_the_import_then_refuses_and_the_commands_that_tercet_lacks() {
    let Some(mut redis) = Node::redis(&["--databases", "20"]) else { return };
    let mut target = Node::tercet_with_limit(128 * 1024);
    let long = "x".repeat(200_000);
    for line in ["SET fits 1", "SET far 1", "MOVE far 17", "MIGRATE 127.0.0.1 0 missing 0 1", "CLIENT ID"] {
        redis.run(line);
    }
    for line in [format!("SET string {long}"), format!("RPUSH list a {long}"), format!("SET {long} 1")] {
        redis.run(&line);
    }
    let plan = plan(Origin::Live(whole(&redis).into()), &mut target.client, Copying::NoUsers).unwrap();
    assert_eq!((plan.keys, plan.refused), (1, 4));
    assert_eq!(Vec::from_iter(plan.missing_commands.unwrap()), [("migrate".to_owned(), 1)]);
    assert!(target.contents().is_empty());
    let loaded = live::import(&mut whole(&redis), &mut target.client, &live::Options::default()).unwrap();
    assert_eq!((loaded.keys, loaded.refused), (1, 4));
    for (limit, exceeded) in [(0, None), (100, Some(100)), (1_000, None)] {
        target.run(&format!("CONFIG SET maxmemory {limit}"));
        let source = Origin::Live(whole(&redis).into());
        assert_eq!(
            super::support::plan(source, &mut target.client, Copying::NoUsers).unwrap().exceeded_limit,
            exceeded
        );
    }
}

#[test]
fn following_misses_no_flush_and_deletes_only_the_sources_keys() {
    let Some(redis) = Node::redis(&SYNC_AT_ONCE) else { return };
    let (mut redis, mut target) = (redis.filled(3), Node::tercet());
    target.run("SET own 1");
    following(whole(&redis), &mut target, |target| {
        for lines in [
            "RENAME list queue; MOVE hash 5; PERSIST text; EVAL \"redis.call('incr', 'number')\" 0",
            "SWAPDB 0 9; SET after swap; PFADD visitors a b",
            "PFCOUNT visitors",
            "FLUSHDB; SET after flush",
            // The stream continues where it broke off.
            "CLIENT KILL TYPE replica; DEL after; SET a 1; SET b 1",
            // This time it cannot.
            "MULTI; CLIENT KILL TYPE replica; DEL a; SET c 1; SETRANGE big 2000000 x; EXEC; DEL big",
            "FLUSHALL; SET last 1",
        ] {
            replicated(&mut redis, lines);
            let Compared { different, missing, extra, .. } = compare(&redis, target);
            // The library is copied at the end, and `own` stays.
            assert_eq!((different, missing, extra), (0, 1, 1), "{lines}");
        }
        redis.run("SET unawaited 1");
    });
    assert_eq!(compare(&redis, &mut target), Compared { equal: 2, extra: 1, ..Compared::default() });
}

#[test]
fn following_misses_no_key_of_a_command_that_tercet_does_not_know() {
    let renamed = ["SMOVE", "MOVE", "FLUSHDB"]
        .map(|name| ["--rename-command".into(), name.into(), format!("NEW{name}")]);
    let flags = Vec::from_iter(renamed.iter().flatten().map(String::as_str).chain(SYNC_AT_ONCE));
    for rule in ["+command", "-command"] {
        let (Some(mut redis), mut target) = (Node::redis(&flags), Node::tercet()) else { return };
        redis.run(&format!("ACL SETUSER default {rule}"));
        // An argument that is no key must not be taken for one.
        target.run("SET job own");
        following(whole(&redis), &mut target, |target| {
            for lines in
                ["SADD waiting job other", "NEWSMOVE waiting active job", "NEWMOVE active 5", "NEWFLUSHDB"]
            {
                replicated(&mut redis, lines);
                let Compared { different, missing, extra, .. } = compare(&redis, target);
                assert_eq!((different, missing, extra), (0, 0, 1), "{rule} {lines}");
            }
        });
    }
}

#[test]
fn edits_of_a_large_key_are_passed_on_without_copying_it_again() {
    let Some(mut redis) = Node::redis(&SYNC_AT_ONCE) else { return };
    let mut target = Node::tercet();
    following(whole(&redis), &mut target, |target| {
        replicated(&mut redis, &format!("RPUSH queue a {}", "x".repeat(40_000)));
        replicated(&mut redis, "RPUSH queue b");
        let dumps = calls(&mut redis, "dump");
        replicated(&mut redis, "RPUSH queue c d; LPOP queue; EXPIRE queue 1000");
        replicated(&mut redis, "LSET queue 1 e; BRPOP queue 0");
        assert_eq!(calls(&mut redis, "dump"), dumps);
        assert_eq!(compare(&redis, target), Compared { equal: 1, ..Compared::default() });
        // An edit that fails here, and commands that are no edits, lead to a new copy.
        target.run("SET queue wrong");
        for lines in
            ["RPUSH queue f", "RPUSH queue g; LMOVE queue other RIGHT LEFT", "FLUSHALL; RPUSH queue h"]
        {
            replicated(&mut redis, lines);
            let compared = compare(&redis, target);
            assert_eq!(compared, Compared { equal: compared.equal, ..Compared::default() }, "{lines}");
        }
    });
}

#[test]
fn a_redis_cluster_is_imported_from_one_node_while_a_slot_moves() {
    let start = |slots: &str| {
        let bus = free_port().unwrap().port().to_string();
        let flags = ["--cluster-enabled", "yes", "--cluster-port", &bus, "--cluster-node-timeout", "1000"];
        let mut node = Node::redis(&[&flags[..], &SYNC_AT_ONCE].concat())?;
        node.run(&format!("CLUSTER ADDSLOTSRANGE {slots}"));
        let id: String = node.client.call(cmd("CLUSTER").arg("MYID")).unwrap();
        let endpoint = node.client.address().replace(':', " ");
        Some((node, id, endpoint, bus))
    };
    let (Some((mut low, low_id, low_endpoint, low_bus)), Some((mut high, high_id, ..))) =
        (start("0 8191"), start("8192 16383"))
    else {
        return;
    };
    high.run(&format!("CLUSTER MEET {low_endpoint} {low_bus}"));
    for node in [&mut low, &mut high] {
        while !node.client.call::<String>(cmd("CLUSTER").arg("INFO")).unwrap().contains("cluster_state:ok") {}
    }
    // The slot of {b} is 3300, and that of {a} 15495.
    low.run("MSET {b}1 1 {b}2 2");
    high.run("MSET {a}1 1 {a}2 2");
    let mut target = Node::tercet();
    following(whole(&low), &mut target, |target| {
        replicated(&mut low, "SET {b}3 3");
        low.run(&format!("CLUSTER SETSLOT 15495 IMPORTING {high_id}"));
        high.run(&format!("CLUSTER SETSLOT 15495 MIGRATING {low_id}"));
        replicated(&mut high, &format!("MIGRATE {low_endpoint} {{a}}1 0 60000 AUTH p@ss"));
        assert_eq!(compare(&low, target), Compared { equal: 5, ..Compared::default() });
        // Only this node's keys go.
        replicated(&mut high, "FLUSHALL");
    });
    assert_eq!(compare(&high, &mut target), Compared { equal: 4, ..Compared::default() });
}

#[test]
fn the_indexes_of_a_running_source_are_named_if_it_lists_them() {
    let (mut source, mut target) = (Node::tercet(), Node::tercet());
    let mut missing = |source: &mut Node| missing_indexes(&mut source.client, &mut target.client);
    assert_eq!(missing(&mut source), None);
    source.run("FT.CREATE books SCHEMA title TEXT");
    source.run("FT.CREATE notes SCHEMA title TEXT");
    assert!(missing(&mut source).unwrap().1.ends_with("FT.CREATE: books, notes"));
    source.run("ACL SETUSER default -@search");
    assert_eq!(missing(&mut source), None);
}

#[test]
fn a_stream_that_releases_encode_differently_is_exported_for_each_and_imported_from_each() {
    use crate::export::Server::{Newer, Older};
    let (dir, mut source) = (tempdir().unwrap(), Node::tercet());
    source.run(&format!("XADD events 1-1 f {}", "x".repeat(16_378)));
    for (server, header, trailer) in [
        (None, b"REDIS0014", b"x\x7f\xff"),
        (Some(Newer), b"REDIS0010", b"x\x7f\xff"),
        (Some(Older), b"REDIS0010", b"x\x00\xff"),
    ] {
        let (path, mut target) = (dir.path().join(format!("{server:?}.rdb")), Node::tercet());
        let report = export(&mut source.client, &path, server).unwrap().to_string();
        assert_eq!(report.contains("events"), server.is_none(), "{report}");
        let file = std::fs::read(&path).unwrap();
        assert!(file.starts_with(header) && file.windows(3).any(|bytes| bytes == trailer));
        load(Origin::files(&path).unwrap(), &mut target.client).unwrap();
        assert!(target.contents() == source.contents());
    }
}

#[test]
fn a_user_from_whom_keys_are_hidden_cannot_copy_or_compare_a_part_unnoticed() {
    let (mut guarded, mut other) = (Node::tercet(), Node::tercet());
    guarded.run("MSET mine 1 hidden 1");
    guarded.run("ACL SETUSER app on >pw +@all %W~* %R~mine");
    let url = format!("redis://app:pw@{}", guarded.client.address());
    let connect = || Client::connect(Server::parse(&url, None).unwrap()).unwrap();
    let restricted = || Source::whole(connect(), None).unwrap();
    let options = live::Options { terms: merge(), ..live::Options::default() };
    for outcome in [
        live::import(&mut restricted(), &mut other.client, &options).map(drop),
        verify(Origin::Live(restricted().into()), &mut other.client).map(drop),
        verify(Origin::Live(whole(&other).into()), &mut connect()).map(drop),
        crate::import::find_progress(&mut connect(), "", false).map(drop),
        export(&mut connect(), &tempdir().unwrap().path().join("keys.jsonl"), None).map(drop),
    ] {
        let error = format!("{:#}", outcome.unwrap_err());
        assert!(error.contains("NOPERM"), "{error}");
    }
}
