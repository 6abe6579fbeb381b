//! What the commands refuse by default, and when they exit with 1.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use redis::{Value, cmd};
use tempfile::tempdir;
use tercet_common::{Content, DataType, Database, Key};
use tercet_coordinator::Coordinator;

use super::import::{SYNC_AT_ONCE, replicated, whole};
use super::support::{Node, merge, tercet, testdata};
use crate::import::Origin;
use crate::live::{self, Options};
use crate::terms::Terms;

const LIBRARY: &str = r##"FUNCTION LOAD "#!lua name=l\nredis.register_function('f', function() end)""##;

/// An open Redis with the keys `a` and `b`, and its URL.
fn source() -> Option<(Node, String)> {
    let mut redis = Node::open_redis(&SYNC_AT_ONCE)?;
    redis.run("MSET a 1 b 2");
    let url = format!("redis://{}", redis.client.address());
    Some((redis, url))
}

/// Leaves the cluster as an import of the source with this name does that is killed after the key `a`.
fn interrupt(target: &mut Node, name: &str) {
    let mut loader = crate::import::loader(&mut target.client, name, Terms::default()).unwrap();
    let value = tercet_common::Value::String("1".into());
    loader
        .record(&crate::Record { database: 0, key: "a".into(), value, expires_at: None, is_blessed: false })
        .unwrap();
    loader.flush().unwrap();
}

/// Imports `redis`, and runs `meanwhile` after the import has begun to watch it and before it has ended.
fn import_while(
    redis: &mut Node,
    target: &mut Node,
    options: Options,
    meanwhile: impl FnOnce(&mut Node),
) -> Result<u64, String> {
    let (mut source, mut cluster) = (whole(redis), target.client.another());
    target.run("CLIENT PAUSE 600000 WRITE");
    std::thread::scope(|scope| {
        let import = scope.spawn(|| live::import(&mut source, &mut cluster, &options));
        // With `merge`, the first write comes after the keys were read.
        while !whole(redis).command_calls().unwrap().contains_key("dump") {}
        meanwhile(redis);
        target.run("CLIENT UNPAUSE");
        import.join().unwrap().map(|loaded| loaded.refused).map_err(|error| format!("{error:#}"))
    })
}

fn merging() -> Options {
    Options { terms: merge(), ..Options::default() }
}

#[test]
fn an_import_replaces_no_live_key_without_merge() {
    let Some((_redis, url)) = source() else { return };
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, r#"{"key":"a","type":"string","value":"1"}"#).unwrap();
    for from in [&url, file.path().to_str().unwrap()] {
        let mut target = Node::tercet();
        assert_eq!(tercet(&target, &format!("import {from}")), Ok(true));
        target.run("SET a live");
        assert!(tercet(&target, &format!("import {from}")).unwrap_err().contains("use --merge"));
        assert_eq!(tercet(&target, &format!("import {from} --dry-run")), Ok(false));
        assert_eq!(target.run("GET a"), Value::BulkString("live".into()));
        assert_eq!(tercet(&target, &format!("import {from} --merge")), Ok(true));
        assert_eq!(tercet(&target, &format!("import {from} --verify")), Ok(true));
    }
}

#[test]
fn only_the_same_import_resumes_and_only_if_it_would_leave_no_deleted_key() {
    let Some((mut redis, url)) = source() else { return };
    let (path, mut target) = (testdata("redis-7.0.rdb"), Node::tercet());
    interrupt(&mut target, &Origin::files(&path).unwrap().name());
    assert!(tercet(&target, &format!("import {url}")).unwrap_err().contains("not empty"));
    assert_eq!(tercet(&target, &format!("import {}", path.display())), Ok(true));
    assert_eq!(target.run("KEYS tercet:*"), Value::Array(Vec::new()));

    target.run("FLUSHALL");
    interrupt(&mut target, &whole(&redis).name());
    redis.run("DEL a");
    assert!(tercet(&target, &format!("import {url}")).unwrap_err().contains(r#"lacks key "a""#));
    redis.run("SET a 3");
    assert_eq!(tercet(&target, &format!("import {url}")), Ok(true));
    assert_eq!(tercet(&target, &format!("import {url} --verify")), Ok(true));
}

#[test]
fn a_flush_stops_a_plain_import_unless_it_is_allowed() {
    for flush in ["FLUSHALL", "FLUSHDB ASYNC", "SWAPDB 0 1"] {
        for allow_reset in [false, true] {
            let (Some((mut redis, url)), mut target) = (source(), Node::tercet()) else { return };
            let options = Options { allow_reset, ..merging() };
            let outcome = import_while(&mut redis, &mut target, options, |redis| drop(redis.run(flush)));
            if allow_reset {
                assert_eq!((outcome, tercet(&target, &format!("import {url} --verify"))), (Ok(0), Ok(true)));
            } else {
                assert!(outcome.unwrap_err().contains("--allow-reset"), "{flush}");
                assert_eq!(target.run("EXISTS a b"), Value::Int(2));
            }
        }
    }
}

#[test]
fn writes_that_the_source_does_not_report_count_as_left_out() {
    for (rule, events, command, refused) in [
        ("-psubscribe", "AE", "SET a 3", 1),
        ("-psubscribe", "AE", "GET a", 0),
        ("-config", "", "SET a 3", 1),
        ("-config", "AE", "SET a 3", 0),
        ("-config|set", "Eg", "DEL b", 1),
    ] {
        let (Some((mut redis, _)), mut target) = (source(), Node::tercet()) else { return };
        redis.run(&format!(r#"CONFIG SET notify-keyspace-events "{events}""#));
        redis.run(&format!("ACL SETUSER default {rule}"));
        let outcome = import_while(&mut redis, &mut target, merging(), |redis| drop(redis.run(command)));
        assert_eq!(outcome, Ok(refused), "{rule} {events} {command}");
    }
}

#[test]
fn a_source_that_tells_no_change_cannot_be_followed() {
    let (Some((mut redis, _)), mut target) = (source(), Node::tercet()) else { return };
    redis.run("ACL SETUSER default -psync -config|set");
    let options = Options { follow: true, ..Options::default() };
    let error = live::import(&mut whole(&redis), &mut target.client, &options).unwrap_err();
    assert!(error.to_string().contains("cannot be followed") && target.contents().is_empty(), "{error}");
}

#[test]
fn a_source_that_restarts_empty_takes_no_key_with_it_unless_that_is_allowed() {
    for allow_reset in [false, true] {
        let (Some((mut redis, _)), mut target) = (source(), Node::tercet()) else { return };
        let options = Options { follow: true, allow_reset, ..Options::default() };
        let (mut source, mut cluster) = (whole(&redis), target.client.another());
        let port = redis.client.address().rsplit(':').next().unwrap().to_owned();
        let outcome = std::thread::scope(|scope| {
            let import = scope.spawn(|| live::import(&mut source, &mut cluster, &options));
            replicated(&mut redis, "SET c 3");
            drop(redis);
            let flags = [&["--port", &port][..], &SYNC_AT_ONCE].concat();
            let _restarted = tercet_harness::redis::Redis::start(&flags).unwrap();
            options.stop.cancel();
            import.join().unwrap()
        });
        let stopped = outcome.err().map(|error| error.to_string().contains("was restarted or replaced"));
        let expected = if allow_reset { (None, 0) } else { (Some(true), 3) };
        assert_eq!((stopped, target.client.call::<u64>(&cmd("DBSIZE")).unwrap()), expected);
    }
}

#[test]
fn an_export_fails_if_its_file_lacks_anything() {
    let dir = tempdir().unwrap();
    for (command, complete) in [
        ("SET a 1", [true, true]),
        ("BF.ADD seen a", [false, true]),
        (LIBRARY, [true, false]),
        ("FT.CREATE books SCHEMA title TEXT", [false, false]),
        ("ACL SETUSER default -@search", [true, true]),
    ] {
        let mut source = Node::tercet();
        source.run(command);
        for (name, is_complete) in ["all.rdb", "all.jsonl"].into_iter().zip(complete) {
            let line = format!("export --overwrite {}", dir.path().join(name).display());
            assert_eq!(tercet(&source, &line), Ok(is_complete), "{name} after {command}");
            assert_eq!(tercet(&source, &format!("{line} --allow-incomplete")), Ok(true));
        }
    }
}

#[test]
fn an_export_replaces_a_file_only_on_request() {
    let (dir, source) = (tempdir().unwrap(), Node::tercet());
    for path in ["old.rdb", "old.jsonl"].map(|name| dir.path().join(name)) {
        fs::write(&path, "precious").unwrap();
        let line = format!("export {}", path.display());
        assert!(tercet(&source, &line).unwrap_err().ends_with("add --overwrite"));
        assert_eq!(fs::read(&path).unwrap(), b"precious");
        assert_eq!(tercet(&source, &format!("{line} --overwrite")), Ok(true));
        assert_ne!(fs::read(&path).unwrap(), b"precious");
    }
    assert_eq!(dir.path().read_dir().unwrap().count(), 2);
}

#[test]
fn a_damaged_key_fails_a_backup_its_check_and_its_restore() {
    let (dir, mut source) = (tempdir().unwrap(), Node::tercet());
    source.run("SET a 1");
    let (key, damaged) =
        (Key::new(Database::ZERO, "k").unwrap(), Content::quarantined(DataType::List, b"", b""));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let engine = source.engine.clone().unwrap();
    runtime.block_on(async { Coordinator::new(engine).set(key, damaged).await }).unwrap();
    for (name, option) in [("strict", ""), ("lenient", "--allow-incomplete")] {
        let (path, mut target) = (dir.path().join(name).display().to_string(), Node::tercet());
        for (node, line) in [
            (&source, format!("backup {path}")),
            (&source, format!("export {path}.rdb")),
            (&target, format!("restore {path} --check")),
            (&target, format!("restore {path}")),
        ] {
            assert_eq!(tercet(node, &format!("{line} {option}")), Ok(!option.is_empty()), "{line}");
        }
        assert_eq!(target.run("KEYS *"), Value::Array(vec![Value::BulkString("a".into())]));
    }
}

#[test]
fn an_import_fails_if_it_leaves_out_an_index_or_a_key_with_a_mistaken_expiry() {
    let dir = tempdir().unwrap();
    let (aof, lines, mut source) = (dir.path().join("a.aof"), dir.path().join("a.jsonl"), Node::tercet());
    fs::write(&aof, cmd("FT.CREATE").arg(("books", "SCHEMA", "title", "TEXT")).get_packed_command()).unwrap();
    fs::write(&lines, r#"{"key":"a","type":"string","value":"1","expires_at":3600}"#).unwrap();
    source.run("FT.CREATE books SCHEMA title TEXT");
    let (url, mut target) = (format!("redis://{}", source.client.address()), Node::tercet());
    let sources = [aof.to_str().unwrap(), lines.to_str().unwrap(), &url];
    for (from, option) in sources.into_iter().flat_map(|from| [(from, ""), (from, "--dry-run")]) {
        assert_eq!(tercet(&target, &format!("import {from} {option}")), Ok(false), "{from} {option}");
        assert_eq!(tercet(&target, &format!("import {from} {option} --allow-incomplete")), Ok(true));
    }
    target.run("FT.CREATE books SCHEMA title TEXT");
    assert_eq!(tercet(&target, &format!("import {url}")), Ok(true));
}

#[test]
fn an_import_fails_if_its_user_may_not_see_all_keys_of_another_tercet() {
    for (keys, is_complete) in [("~mine:*", false), ("%R~*", true)] {
        let mut source = Node::tercet();
        source.run("SET mine:1 1");
        source.run(&format!("ACL SETUSER reader on >secret {keys} &* +@all"));
        let line = format!("import redis://reader:secret@{}", source.client.address());
        let outcome = tercet(&Node::tercet(), &line).map_err(|error| error.contains("the user needs %R~*"));
        assert_eq!(outcome, if is_complete { Ok(true) } else { Err(true) }, "{keys}");
    }
}

#[test]
fn a_restore_that_has_left_a_key_out_cannot_be_resumed_for_ever() {
    let (dir, mut source, mut target) =
        (tempdir().unwrap(), Node::tercet(), Node::tercet_with_limit(128 * 1024));
    source.run("SETRANGE too-long 200000 x");
    source.run("SET fits 1");
    assert_eq!(tercet(&source, &format!("backup {}", dir.path().display())), Ok(true));
    assert_eq!(tercet(&target, &format!("restore {}", dir.path().display())), Ok(false));
    let progress: Vec<String> = target.client.call(cmd("KEYS").arg("tercet:*")).unwrap();
    assert_eq!(progress.len(), 2, "{progress:?}");
    for key in progress {
        assert!(matches!(target.run(&format!("TTL {key}")), Value::Int(1..=90_000)), "{key}");
    }
}

#[test]
fn backups_and_exports_are_private_in_a_directory_that_is_not() {
    let (dir, mut source) = (tempdir().unwrap(), Node::tercet());
    source.run("FT.CREATE books SCHEMA title TEXT");
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let path = dir.path().display();
    assert_eq!(tercet(&source, &format!("backup {path}")), Ok(true));
    fs::write(dir.path().join("old.jsonl"), "").unwrap();
    for name in ["old.jsonl", "new.rdb"] {
        assert_eq!(tercet(&source, &format!("export {path}/{name} --allow-incomplete")), Ok(true));
    }
    let modes = dir.path().read_dir().unwrap().map(|file| file.unwrap().metadata().unwrap().mode() & 0o077);
    assert_eq!(Vec::from_iter(modes), [0; 6]);
}
