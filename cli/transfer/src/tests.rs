//! Transfers between real Redis servers, files, and Tercet's gateway over the in-memory engine.

mod blessings;
mod clocks;
mod import;
mod json;
mod protection;
mod refusals;
mod repeats;
mod selection;
mod support;

use std::collections::BTreeSet;
use std::fs;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redis::{Value, cmd};
use tempfile::tempdir;
use tercet_coordinator::{Busy, OpError};

use self::support::{Node, backup, export, load, restore, testdata};
use super::backup::{Backup, claim};
use super::import::Origin;
use super::live::{self, Source};
use super::loader::Loader;
use super::manifest::{DATA, Manifest, USERS};

#[test]
fn files_of_real_servers_are_imported() {
    for (name, paragraphs) in
        [("redis-4.0", 1), ("redis-6.2", 2), ("redis-7.0", 3), ("redis-7.4", 4), ("valkey-9.1", 4)]
    {
        let mut target = Node::tercet();
        let loaded =
            load(Origin::files(&testdata(&format!("{name}.rdb"))).unwrap(), &mut target.client).unwrap();
        assert_eq!(loaded.refused, 0, "{name}");
        assert_eq!(target.contents(), Node::tercet().filled(paragraphs).contents(), "{name}");
    }
}

#[test]
fn a_backup_of_format_1_is_restored_with_its_users() {
    let mut target = Node::tercet();
    restore(&mut target.client, &testdata("backup-1"), false).unwrap();
    assert_eq!(target.contents(), Node::tercet().filled(4).contents());
    target.run("AUTH ada secret");
    target.run("GET text");
    assert!(target.client.call::<()>(cmd("DEL").arg("text")).unwrap_err().to_string().contains("NOPERM"));
}

#[test]
fn search_indexes_are_loaded_last() {
    let (mut source, mut target) = (Node::tercet(), Node::tercet());
    source.run("FT.CREATE books SCHEMA title TEXT");
    let mut loader = Loader::new(&mut target.client);
    loader.indexes(&source.client.indexes().unwrap());
    assert_eq!(target.run("FT._LIST"), Value::Array(Vec::new()));
    assert_eq!(loader.finish(false).unwrap().indexes, 1);
    assert_eq!(target.run("FT._LIST"), source.run("FT._LIST"));
}

#[test]
fn json_lines_keep_bytes_scores_and_expiries() {
    let lines = Node::tercet().filled(4).contents();
    for line in [
        r#"{"db":0,"key":"text","type":"string","expires_at":4102444800123,"value":"hello"}"#,
        r#"{"db":0,"key":{"base64":"Ymlu/w=="},"type":"string","value":{"base64":"AP4="}}"#,
        r#"{"db":0,"key":"scores","type":"zset","value":[["b","-inf"],["a",1.5]]}"#,
        r#"{"db":0,"key":"stream","type":"stream","value":[["2-1",[["a","2"],["b","3"]]],["3-1",[["a","4"]]]]}"#,
        r#"{"db":9,"key":"elsewhere","type":"string","value":"9"}"#,
    ] {
        assert!(lines.contains(line), "{line} is not in {lines:#?}");
    }
}

#[test]
fn redis_loads_an_export_and_an_import_follows_its_notifications_where_replication_is_forbidden() {
    let (dir, mut original, mut target) = (tempdir().unwrap(), Node::tercet().filled(3), Node::tercet());
    export(&mut original.client, &dir.path().join("dump.rdb"), None).unwrap();
    let Some(mut redis) = Node::redis(&["--dir", dir.path().to_str().unwrap()]) else { return };
    redis.run("CONFIG SET notify-keyspace-events xK");
    redis.run("ACL SETUSER default -psync");
    let options = live::Options { follow: true, ..live::Options::default() };
    let (mut from, mut to) = (Source::node(redis.client.another(), None), target.client.another());
    std::thread::scope(|scope| {
        let _stop = options.stop.drop_guard_ref();
        scope.spawn(|| live::import(&mut from, &mut to, &options).unwrap());
        assert_ne!(target.run("XREAD BLOCK 60000 STREAMS stream 0"), Value::Nil);
        for change in
            ["DEL number", "RENAME list queue", "PERSIST text", "MOVE hash 5", "XACK stream group 2-1"]
        {
            assert_eq!(redis.run(change), original.run(change));
        }
    });
    assert_eq!(target.contents(), original.contents());
    assert_eq!(redis.client.setting::<String>("notify-keyspace-events").unwrap(), "xK");
}

#[test]
fn collections_larger_than_the_largest_value_are_restored() {
    let (dir, mut source) = (tempdir().unwrap(), Node::tercet().filled(4));
    for n in 0..120 {
        // The list also exceeds a part of a snapshot, the reader's buffer and a window of commands.
        source.run(&format!("RPUSH list {n:040000}"));
        for start in ["SADD members", "ZADD scores 0.3", "XADD stream * a", &format!("HSET hash {n}")] {
            source.run(&format!("{start} {n:01200}"));
        }
    }
    source.run("XADD stream IDMP producer message * a 1");
    source.run("XGROUP CREATE stream counted $ ENTRIESREAD 7");
    assert_eq!(source.run("XNACK stream group FAIL IDS 2 3-1 2-1 FORCE"), Value::Int(2));
    source.run("SETRANGE too-long 200000 x");
    backup(&mut source.client, dir.path()).unwrap();
    let mut target = Node::tercet_with_limit(128 * 1024);
    assert_eq!(restore(&mut target.client, dir.path(), false).unwrap().refused, 1);
    source.run("DEL too-long");
    assert!(target.contents() == source.contents());
    assert!(target.run("DUMP stream") == source.run("DUMP stream"));
}

#[test]
fn an_interrupted_backup_keeps_its_moment_unless_the_snapshot_is_gone() {
    for (meanwhile, keeps_moment) in [("MOVE text 12", true), ("FLUSHDB", false)] {
        let (dir, mut source, mut target) = (tempdir().unwrap(), Node::tercet().filled(4), Node::tercet());
        let before = source.contents();
        {
            let _lock = claim(dir.path()).unwrap();
            let all = super::selection::Selection::default();
            let mut interrupted = Backup::open(&mut source.client, dir.path(), &all).unwrap();
            // The first page has database 0, and leaves the others unread.
            interrupted.copy_page(&mut source.client).unwrap();
            assert!(
                backup(&mut source.client, dir.path()).unwrap_err().to_string().contains("another backup")
            );
        }
        assert!(Manifest::verify(dir.path()).is_err());
        source.run(meanwhile);
        backup(&mut source.client, dir.path()).unwrap();
        restore(&mut target.client, dir.path(), false).unwrap();
        assert_eq!(target.contents(), if keeps_moment { before } else { source.contents() });
    }
}

#[test]
fn a_restore_outlasts_a_busy_cluster() {
    let (dir, mut target) = (testdata("backup-1"), Node::tercet());
    let manifest = Manifest::verify(&dir).unwrap();
    let (engine, mut client) = (target.engine.clone().unwrap(), target.client.another());
    engine.fail_with(Some(OpError::Busy(Busy::Operations)));
    let restoring = std::thread::spawn(move || restore(&mut client, &dir, false).unwrap());
    while !restoring.is_finished() && target.client.info("errorstats").unwrap().is_empty() {}
    engine.fail_with(None);
    assert_eq!(restoring.join().unwrap().keys, manifest.keys);
}

#[test]
fn nothing_is_overwritten_unasked_or_loaded_from_a_damaged_backup() {
    let (dir, mut source, mut target) = (tempdir().unwrap(), Node::tercet().filled(1), Node::tercet());
    let path = dir.path().join("backup");
    backup(&mut source.client, &path).unwrap();
    assert!(backup(&mut source.client, &path).unwrap_err().to_string().contains("complete backup"));
    assert!(backup(&mut source.client, dir.path()).unwrap_err().to_string().contains("not empty"));
    for file in [DATA, USERS].map(|name| path.join(name)) {
        let whole = fs::read(&file).unwrap();
        fs::write(&file, &whole[1..]).unwrap();
        assert!(restore(&mut target.client, &path, false).unwrap_err().to_string().contains("damaged"));
        fs::write(&file, whole).unwrap();
    }
    assert_eq!(target.contents(), BTreeSet::new());
    target.client.call_in::<()>(15, cmd("SET").arg("own").arg(1)).unwrap();
    assert!(restore(&mut target.client, &path, false).unwrap_err().to_string().contains("not empty"));
    restore(&mut target.client, &path, true).unwrap();
    assert_eq!(target.contents().len(), source.contents().len() + 1);
}

#[test]
fn damaged_files_are_refused_and_never_panic() {
    let (file, mut random) = (tempfile::NamedTempFile::new().unwrap(), StdRng::seed_from_u64(1));
    let mut target = Node::tercet();
    let mut read = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        Origin::files(file.path())?.read(&mut target.client, |_| Ok(()))
    };
    for name in ["redis-4.0.rdb", "redis-7.4.rdb", "valkey-9.1.rdb"] {
        for _ in 0..200 {
            let mut bytes = fs::read(testdata(name)).unwrap();
            let at = random.random_range(0..bytes.len());
            assert!(read(&bytes[..at]).is_err(), "{name} cut at {at}");
            bytes[at] ^= random.random_range(1..=u8::MAX);
            assert!(read(&bytes).is_err(), "{name} changed at {at}");
            // Without a checksum the parser meets the damage, which may be just another value.
            *bytes.last_chunk_mut().unwrap() = [0; 8];
            let _ = read(&bytes);
        }
    }
}
