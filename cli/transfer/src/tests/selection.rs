//! The option `--match` of each command.

use redis::{Value, cmd};
use tempfile::tempdir;

use super::import::{SYNC_AT_ONCE, following, replicated, whole};
use super::support::{Node, tercet};
use crate::backup::{Backup, backup, claim};
use crate::selection::Selection;

#[test]
fn each_command_takes_the_matching_keys_of_all_databases_and_nothing_else() {
    let (dir, mut source, mut expected) = (tempdir().unwrap(), Node::tercet().filled(4), Node::tercet());
    for node in [&mut source, &mut expected] {
        node.run("MSET cart:1 1 cart:2 2");
        node.run("MOVE cart:2 5");
    }
    source.run("FT.CREATE books SCHEMA title TEXT");
    source.run("ACL SETUSER ada on");
    let (path, url) = (dir.path().display(), format!("redis://{}", source.client.address()));
    assert_eq!(tercet(&source, &format!("backup {path}/all")), Ok(true));
    for save in [
        format!("backup {path}/some"),
        format!("export {path}/some.rdb"),
        format!("export {path}/some.jsonl"),
    ] {
        assert_eq!(tercet(&source, &format!("{save} --match cart:*")), Ok(true), "{save}");
    }
    for load in [
        format!("restore {path}/some"),
        format!("import {path}/some.rdb"),
        format!("import {path}/some.jsonl"),
        format!("restore {path}/all --match cart:*"),
        format!("import {path}/all/data.rdb --match cart:*"),
        format!("import {url} --match cart:*"),
    ] {
        let mut target = Node::tercet();
        assert_eq!(tercet(&target, &load), Ok(true), "{load}");
        assert_eq!(target.contents(), expected.contents(), "{load}");
        for line in ["ACL USERS", "FT._LIST"] {
            assert_eq!(target.run(line), expected.run(line), "{load}");
        }
    }
    expected.run("SET own 1");
    for from in [format!("{path}/all/data.rdb"), url] {
        let verify = |pattern| tercet(&expected, &format!("import {from} --verify --match {pattern}"));
        assert_eq!([verify("cart:*"), verify("[co]*")], [Ok(true), Ok(false)], "{from}");
    }
}

#[test]
fn a_backup_names_its_pattern_unless_that_may_hold_a_password() {
    let mut source = Node::tercet();
    for (pattern, shown) in [
        ("user:*@example.org", "user:*@example.org"),
        ("redis://ada:Zebra@kv", "a URL"),
        ("redis://kv?password=Zebra", "a URL"),
    ] {
        let (dir, selection) = (tempdir().unwrap(), Selection { pattern: Some(pattern.into()) });
        let manifest = backup(&mut source.client, dir.path(), &selection).unwrap();
        assert!(manifest.to_string().contains(&format!("that match {shown} ")), "{manifest}");
    }
}

#[test]
fn following_leaves_other_keys_alone() {
    let (Some(mut redis), mut target) = (Node::redis(&SYNC_AT_ONCE), Node::tercet()) else { return };
    target.run("MSET a own b own");
    let mut source = whole(&redis);
    source.selection.pattern = Some("cart:*".into());
    following(source, &mut target, |target| {
        replicated(&mut redis, "MSET a 1 b 1 cart:1 1 cart:2 2; DEL b; RENAME cart:2 c");
        let values: Vec<Option<String>> = target.client.call(cmd("MGET").arg(("a", "b", "cart:1"))).unwrap();
        assert_eq!(values, ["own", "own", "1"].map(|value| Some(value.to_owned())));
        assert_eq!(target.run("DBSIZE"), Value::Int(3));
    });
}

#[test]
fn a_partial_backup_is_protected_like_a_whole_one_and_resumes_only_with_its_pattern() {
    let (dir, mut source, all) = (tempdir().unwrap(), Node::tercet().filled(4), Selection::default());
    let (some, unfinished) = (dir.path().join("some"), dir.path().join("unfinished"));
    drop(claim(&unfinished).unwrap());
    Backup::open(&mut source.client, &unfinished, &all).unwrap().copy_page(&mut source.client).unwrap();
    let error = tercet(&source, &format!("backup {} --match t*", unfinished.display())).unwrap_err();
    assert!(error.contains("another --match"), "{error}");

    source.run("CONFIG SET requirepass secret");
    assert_eq!(tercet(&source, &format!("backup {} --match t* --password secret", some.display())), Ok(true));
    let error = tercet(&Node::tercet(), &format!("restore {}", some.display())).unwrap_err();
    assert!(error.contains("--allow-unprotected"), "{error}");
}
