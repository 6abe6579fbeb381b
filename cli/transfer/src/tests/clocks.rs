//! Transfers with a cluster whose clock differs from this machine's, and from the source's.

use std::process::Command;

use redis::{Value, cmd};
use tempfile::tempdir;
use tercet_common::UnixMillis;
use tercet_common::time::Reference;

use super::import::{SYNC_AT_ONCE, compare, following, replicated, whole};
use super::support::{Node, backup, load, plan, restore};
use crate::import::Origin;
use crate::manifest::DATA;
use crate::protection::Copying;
use crate::verify::{Compared, verify};

const DAY_MILLIS: i64 = 86_400_000;

/// Runs the calling test again in a process of its own, which may set its clock. Returns whether this is that process.
fn is_in_own_process() -> bool {
    if std::env::var_os("HAS_OWN_PROCESS").is_some() {
        return true;
    }
    let mut this_test = Command::new(std::env::current_exe().unwrap());
    this_test.args(["--exact", std::thread::current().name().unwrap()]).env("HAS_OWN_PROCESS", "1");
    let output = this_test.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && text.contains("1 passed"),
        "{text}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    false
}

/// Sets this process's clock `days` ahead of the machine's. That affects the tools and [`Node::tercet`], but not a
/// Redis.
fn set_clock_ahead(days: i64) {
    Reference::showing(UnixMillis(UnixMillis::of_machine().0 + days * DAY_MILLIS)).install();
}

fn assert_about_a_day(node: &mut Node, command: &str) {
    let left = match node.run(command) {
        Value::Array(mut each) => each.remove(0),
        only => only,
    };
    assert!(matches!(left, Value::Int(80_000..=87_000)), "{command}: {left:?}");
}

/// A Redis stands in for the cluster, because only another process can have another clock than the tools.
#[test]
fn the_clusters_clock_decides_which_keys_of_a_file_have_expired() {
    if !is_in_own_process() {
        return;
    }
    let Some(mut cluster) = Node::redis(&[]) else { return };
    let (dir, mut source) = (tempdir().unwrap(), Node::tercet());
    source.run("SET session 1 EX 86400");
    backup(&mut source.client, dir.path()).unwrap();
    let file = || Origin::files(&dir.path().join(DATA)).unwrap();
    for days in [2, -2] {
        set_clock_ahead(days);
        cluster.run("FLUSHALL");
        assert_eq!(plan(file(), &mut cluster.client, Copying::NoUsers).unwrap().keys, 1);
        assert_eq!(
            verify(file(), &mut cluster.client).unwrap(),
            Compared { missing: 1, ..Compared::default() }
        );
        assert_eq!(restore(&mut cluster.client, dir.path(), false).unwrap().keys, 1);
        assert_eq!(
            verify(file(), &mut cluster.client).unwrap(),
            Compared { equal: 1, ..Compared::default() }
        );

        let aof = dir.path().join("relative.aof");
        std::fs::write(&aof, cmd("SETEX").arg(("relative", 86_400, 1)).get_packed_command()).unwrap();
        load(Origin::files(&aof).unwrap(), &mut cluster.client).unwrap();
        assert_about_a_day(&mut cluster, "TTL relative");
    }
    // INFO tells the time too.
    cluster.run("ACL SETUSER default -time");
    cluster.run("FLUSHALL");
    set_clock_ahead(2);
    assert_eq!(load(file(), &mut cluster.client).unwrap().keys, 1);
}

#[test]
fn keys_keep_their_time_to_live_although_the_sources_clock_is_wrong() {
    if !is_in_own_process() {
        return;
    }
    for days in [2, -2] {
        let Some(mut redis) = Node::redis(&SYNC_AT_ONCE) else { return };
        set_clock_ahead(days);
        let mut target = Node::tercet();
        redis.run("SET copied 1 EX 86400");
        assert_eq!(
            plan(Origin::Live(whole(&redis).into()), &mut target.client, Copying::NoUsers).unwrap().keys,
            1
        );
        following(whole(&redis), &mut target, |target| {
            replicated(&mut redis, &format!("SET followed 1 EX 86400; RPUSH large {}", "x".repeat(40_000)));
            replicated(&mut redis, "RPUSH large a");
            replicated(&mut redis, "RPUSH large b; EXPIRE large 86400");
            for key in ["copied", "followed", "large"] {
                assert_about_a_day(target, &format!("TTL {key}"));
            }
        });
        assert_eq!(compare(&redis, &mut target), Compared { equal: 3, ..Compared::default() });
        target.run("EXPIRE copied 80000");
        assert_eq!(compare(&redis, &mut target).different, 1);
    }
}
