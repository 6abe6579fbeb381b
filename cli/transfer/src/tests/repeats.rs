//! What a restore or an import does to a cluster that applications use: when it is repeated, with `--merge`, and
//! beside eviction.

use std::io::Write;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use redis::{Value, cmd};
use tempfile::{TempDir, tempdir};

use super::support::{Node, merge, tercet, tercet_at};

const LIMIT: usize = 128 * 1024;

fn library(result: u32) -> String {
    format!(
        r##"FUNCTION LOAD REPLACE "#!lua name=l\nredis.register_function('f', function() return {result} end)""##
    )
}

fn run_all(node: &mut Node, lines: &str) {
    lines.split(';').for_each(|line| drop(node.run(line)));
}

/// Saves the source in each way. Returns the directory, and the commands that load it from there and from the server.
fn loads(source: &Node) -> (TempDir, [String; 3]) {
    let dir = tempdir().unwrap();
    let path = dir.path().display();
    assert_eq!(tercet(source, &format!("backup {path}")), Ok(true));
    let live = format!("import redis://{}", source.client.address());
    let lines = [format!("restore {path}"), format!("import {path}/data.rdb"), live];
    (dir, lines)
}

fn own_keys(node: &mut Node) -> Vec<String> {
    node.client.call(cmd("KEYS").arg("tercet:*")).unwrap()
}

/// Runs a command through a proxy that stops it when it sends `trigger` for the `nth` time, counted from 0. The cluster
/// gets everything up to the command that has it. From then on, the proxy refuses each command for good.
fn interrupted(target: &Node, line: &str, (trigger, nth): (&'static str, usize)) {
    let (listener, seen) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(AtomicUsize::new(0)));
    let (address, cluster) = (listener.local_addr().unwrap().to_string(), target.client.address().to_owned());
    let open = Arc::new(AtomicUsize::new(0));
    let relay = {
        let (seen, open) = (seen.clone(), open.clone());
        move |mut client: TcpStream| {
            let mut server = TcpStream::connect(&cluster).unwrap();
            let (mut replies, mut back) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            let answering = std::thread::spawn(move || std::io::copy(&mut replies, &mut back));
            let mut commands = std::io::BufReader::new(client.try_clone().unwrap());
            let mut next =
                || tercet_formats::replication::words(&mut commands, 0).ok().map(|(words, _)| words);
            let mut stopped_at = None;
            while let Some(words) = next() {
                let count = usize::from(words.iter().any(|word| word == trigger));
                if seen.fetch_add(count, SeqCst) + count > nth {
                    stopped_at = Some(words);
                    break;
                }
                let words = Vec::from_iter(words.iter().map(|word| &word[..]));
                server.write_all(&redis::Cmd::new().arg(words).get_packed_command()).unwrap();
            }
            // The cluster answers what it has got before it closes the connection.
            server.shutdown(Shutdown::Write).unwrap();
            _ = answering.join();
            open.fetch_sub(1, SeqCst);
            while stopped_at.take().or_else(&mut next).is_some()
                && client.write_all(b"-ERR stopped\r\n").is_ok()
            {}
        }
    };
    let opened = open.clone();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            opened.fetch_add(1, SeqCst);
            let relay = relay.clone();
            std::thread::spawn(move || relay(client));
        }
    });
    assert_ne!(tercet_at(&address, line), Ok(true), "{line}");
    assert!(seen.load(SeqCst) > nth, "{line} was not interrupted");
    while open.load(SeqCst) > 0 {
        std::thread::yield_now();
    }
}

#[test]
fn a_repeated_load_brings_the_refused_keys_and_undoes_no_write() {
    let mut source = Node::tercet();
    run_all(
        &mut source,
        "SET balance 100; RPUSH jobs a; SET session ada; SET same 1; SET late 1; SET taken 1",
    );
    run_all(&mut source, &format!("ACL SETUSER shop on >leaked; ACL SETUSER former on; {}", library(1)));
    let (_dir, mut lines) = loads(&source);
    lines[2] += " --users";
    for line in lines {
        let mut target = Node::tercet();
        target.run("ACL SETUSER loader on >secret +@all &* %R~* ~tercet:* ~balance ~jobs ~session ~same");
        let line = format!("{line} --user loader --password secret");
        assert_eq!(tercet(&target, &line), Ok(false));
        run_all(
            &mut target,
            "DECRBY balance 70; LPOP jobs; DEL session; SET taken 2; SET new 1; FUNCTION FLUSH",
        );
        run_all(&mut target, "ACL SETUSER shop resetpass >new; ACL DELUSER former; ACL SETUSER loader ~*");
        let users = target.run("ACL LIST");
        // The value of `taken` is left out.
        assert_eq!(tercet(&target, &line), Ok(false));
        let values: Vec<Option<u32>> = target
            .client
            .call(cmd("MGET").arg(&["balance", "session", "same", "late", "taken", "new"]))
            .unwrap();
        assert_eq!(values, [Some(30), None, Some(1), Some(1), Some(2), Some(1)], "{line}");
        assert_eq!((target.run("DBSIZE"), target.run("ACL LIST")), (Value::Int(5), users), "{line}");
        assert!(target.client.libraries().unwrap().is_empty(), "{line}");
        assert!(tercet(&target, &line).unwrap_err().contains("not empty"));
    }
}

#[test]
fn keys_that_were_deleted_after_an_interruption_stay_away_and_all_others_arrive() {
    let mut source = Node::tercet();
    for database in [0, 3] {
        let keys = Vec::from_iter((0..40).map(|n| (n, n)));
        source.client.call_in::<()>(database, cmd("MSET").arg(&keys)).unwrap();
    }
    let (_dir, lines) = loads(&source);
    for (line, nth) in lines.iter().flat_map(|line| [(line, 3), (line, 7)]) {
        let mut target = Node::tercet();
        interrupted(&target, line, ("EXEC", nth));
        let keys = |node: &mut Node, database| -> Vec<u32> {
            node.client.call_in(database, cmd("KEYS").arg("[0-9]*")).unwrap()
        };
        let loaded = [0, 3].map(|database| (database, keys(&mut target, database)));
        assert!((1..80).contains(&(loaded[0].1.len() + loaded[1].1.len())), "{line}: {loaded:?}");
        for (database, keys) in loaded.iter().filter(|(_, keys)| !keys.is_empty()) {
            target.client.call_in::<()>(*database, cmd("DEL").arg(keys)).unwrap();
        }
        assert_eq!(tercet(&target, line), Ok(true));
        for (database, deleted) in loaded {
            let mut all = [keys(&mut target, database), deleted].concat();
            all.sort_unstable();
            assert_eq!(all, Vec::from_iter(0..40), "{line}");
        }
        assert_eq!(own_keys(&mut target), [""; 0]);
    }
}

#[test]
fn a_resumed_import_follows_the_source_except_where_the_cluster_has_changed_too() {
    let (mut source, mut target) = (Node::tercet(), Node::tercet());
    run_all(&mut source, "MSET both 1 deleted 1; SADD theirs a b; HSET hash a 1; XADD stream 1-1 a 1");
    run_all(&mut source, &format!("XGROUP CREATE stream group 0; {}", library(1)));
    let line = format!("import redis://{}", source.client.address());
    interrupted(&target, &line, ("FUNCTION", 0));
    run_all(&mut source, "MSET both 2 deleted 2 new 2; SADD theirs c; HSET hash b 2");
    run_all(&mut target, "SET both 3; DEL deleted; XADD stream 2-1 a 2");
    assert_eq!(tercet(&target, &line), Ok(false));
    let counts =
        ["INCRBY both 0", "EXISTS deleted", "EXISTS new", "SCARD theirs", "HLEN hash", "XLEN stream"];
    assert_eq!(counts.map(|line| target.run(line)), [3, 0, 1, 3, 2, 2].map(Value::Int));
    assert_eq!(target.run("FCALL f 0"), Value::Int(1));
}

#[test]
fn a_merge_changes_only_keys_unless_more_is_asked_for() {
    let mut source = Node::tercet();
    run_all(&mut source, &format!("SET order paid; ACL SETUSER shop on >leaked; {}", library(1)));
    run_all(&mut source, "ACL SETUSER former on; FT.CREATE books SCHEMA title TEXT");
    let (_dir, lines) = loads(&source);
    let mut target = Node::tercet();
    run_all(&mut target, &format!("ACL SETUSER shop on >new; {}", library(2)));
    let state = |node: &mut Node| ["ACL LIST", "FCALL f 0", "FT._LIST"].map(|line| node.run(line));
    let before = state(&mut target);
    for line in &lines {
        target.run("SET order lost");
        assert_eq!(tercet(&target, &format!("{line} --merge --allow-incomplete")), Ok(true));
        assert_eq!(
            (target.run("GET order"), &state(&mut target)),
            (source.run("GET order"), &before),
            "{line}"
        );
    }
    let restore = format!("{} --merge", lines[0]);
    assert!(tercet(&target, &format!("{restore} --default-user")).unwrap_err().contains("needs --users"));
    assert_eq!(tercet(&target, &format!("{restore} --users --functions --indexes")), Ok(true));
    assert_eq!(state(&mut target), state(&mut source));
}

#[test]
fn a_large_key_has_its_old_value_or_the_whole_new_one() {
    let mut source = Node::tercet();
    (0..20).for_each(|n| drop(source.run(&format!("RPUSH list {n:040000}"))));
    source.run("PEXPIREAT list 4102444800123");
    let (_dir, lines) = loads(&source);
    for line in &lines {
        let (mut target, merge) = (Node::tercet_with_limit(LIMIT), format!("{line} --merge"));
        target.run("RPUSH list old");
        let old = target.contents();
        for stop in [("RPUSH", 2), ("EXEC", 0)] {
            interrupted(&target, &merge, stop);
            assert_eq!(target.contents(), old, "{line} {stop:?}");
        }
        for staged in own_keys(&mut target) {
            assert!(matches!(target.run(&format!("TTL {staged}")), Value::Int(1..=300)), "{staged}");
        }
        target.run("ACL SETUSER default -rename");
        assert_eq!((tercet(&target, &merge), target.contents()), (Ok(false), old));
        target.run("ACL SETUSER default +rename");
        assert_eq!(tercet(&target, &merge), Ok(true));
        assert!(target.contents() == source.contents());

        target.run("FLUSHALL");
        interrupted(&target, line, ("RPUSH", 2));
        assert_eq!(target.run("EXISTS list"), Value::Int(0));
        assert_eq!(tercet(&target, line), Ok(true));
        assert!(target.contents() == source.contents() && own_keys(&mut target).is_empty());
    }
}

#[test]
fn evicted_keys_fail_a_load_and_are_loaded_when_there_is_room() {
    let mut source = Node::tercet();
    let keys = Vec::from_iter((0..200).map(|n| (n, "x".repeat(1_000))));
    source.client.call::<()>(cmd("MSET").arg(&keys)).unwrap();
    let (_dir, lines) = loads(&source);
    for line in lines.iter().flat_map(|line| [line.clone(), format!("{line} --merge")]) {
        let mut target = Node::tercet();
        target.run("CONFIG SET maxmemory 150000 maxmemory-policy allkeys-lru");
        assert_eq!(tercet(&target, &line), Ok(false), "{line}");
        target.run("CONFIG SET maxmemory 1gb");
        // The record of the progress may have been evicted too.
        let repeated = match tercet(&target, &line) {
            Err(error) if error.ends_with("use --merge") => tercet(&target, &format!("{line} --merge")),
            repeated => repeated,
        };
        assert_eq!(repeated, Ok(true), "{line}");
        assert!(target.contents() == source.contents(), "{line}");
    }
}

#[test]
fn a_load_is_not_repeated_without_all_of_its_stamps() {
    let mut source = Node::tercet();
    run_all(&mut source, "SET session ada; SETRANGE too-long 200000 x");
    let (_dir, lines) = loads(&source);
    for line in lines {
        let mut target = Node::tercet_with_limit(LIMIT);
        assert_eq!(tercet(&target, &line), Ok(false));
        let list = own_keys(&mut target).into_iter().max_by_key(String::len).unwrap();
        assert_eq!(target.run(&format!("DEL session {list}")), Value::Int(2));
        for _ in 0..2 {
            assert!(tercet(&target, &line).unwrap_err().contains("may have evicted"), "{line}");
        }
        assert_eq!(target.run("EXISTS session"), Value::Int(0));
    }
}

#[test]
fn a_key_that_has_expired_is_not_taken_for_an_evicted_one() {
    let mut target = Node::tercet();
    target.run("CONFIG SET maxmemory 1gb maxmemory-policy volatile-ttl");
    let mut loader = crate::import::loader(&mut target.client, "", merge()).unwrap();
    let soon = tercet_common::UnixMillis(target.client.now().unwrap().0 + 500);
    let late = tercet_common::UnixMillis(4_102_444_800_000);
    for (key, expires_at) in [("expires", Some(soon)), ("evicted", Some(late)), ("stays", None)] {
        let value = tercet_common::Value::String("1".into());
        loader
            .record(&crate::Record { database: 0, key: key.into(), value, expires_at, is_blessed: false })
            .unwrap();
    }
    loader.flush().unwrap();
    while target.run("EXISTS expires") == Value::Int(1) {}
    target.run("CONFIG SET maxmemory 1");
    while target.run("EXISTS evicted") == Value::Int(1) {}
    target.run("CONFIG SET maxmemory 1gb");
    assert_eq!(loader.finish(true).unwrap().refused, 1);
}
