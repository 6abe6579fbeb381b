//! Blessed keys and expiring set members in every kind of transfer.

use tempfile::tempdir;
use tercet_commands::Entry;

use super::support::{Node, tercet};
use crate::Record;
use crate::loader::Loader;

#[test]
fn blessings_and_the_expiry_of_members_come_back_from_files_and_servers() {
    let (dir, mut source) = (tempdir().unwrap(), Node::tercet());
    // This set is too large for one RESTORE at the target's limit.
    let many = String::from_iter((0..3_000).map(|n| format!(" member{n}")));
    for line in [
        "MSET plain 1 string 2",
        "SADD small a b",
        &format!("SADD large a{many}"),
        "SPEXPIREAT small 4102444800123 MEMBERS 1 a",
        "SPEXPIREAT large 4102444800123 MEMBERS 1 a",
        "BLESS SET string NO-EVICT",
        "BLESS SET large NO-EVICT",
    ] {
        source.run(line);
    }
    let contents = source.contents();
    let line = r#"{"db":0,"key":"string","type":"string","blessed":true,"value":"2"}"#;
    assert!(contents.contains(line) && contents.iter().any(|line| line.contains(r#"["a",4102444800123]"#)));
    let (dir, address) = (dir.path().display(), source.client.address().to_owned());
    for (out, back) in [
        (Some(format!("export {dir}/dump.rdb")), format!("import {dir}/dump.rdb")),
        (Some(format!("export {dir}/keys.jsonl")), format!("import {dir}/keys.jsonl")),
        (Some(format!("backup {dir}/backup")), format!("restore {dir}/backup")),
        (None, format!("import redis://{address}")),
    ] {
        let mut target = Node::tercet_with_limit(128 * 1024);
        out.iter().for_each(|line| assert_eq!(tercet(&source, line), Ok(true), "{line}"));
        assert_eq!(tercet(&target, &back), Ok(true), "{back}");
        assert!(target.contents() == contents, "{back}");
        let verify = format!("import redis://{address} --verify");
        assert_eq!(tercet(&target, &verify), Ok(true), "{back}");
        for (change, undoing) in [
            ("BLESS CLEAR string NO-EVICT", "BLESS SET string NO-EVICT"),
            ("SPERSIST small MEMBERS 1 a", "SPEXPIREAT small 4102444800123 MEMBERS 1 a"),
        ] {
            target.run(change);
            assert_eq!(tercet(&target, &verify), Ok(false), "{change}");
            target.run(undoing);
        }
    }
}

#[test]
fn a_blessing_that_the_source_clears_during_an_import_is_cleared() {
    let mut target = Node::tercet();
    let mut loader = Loader::new(&mut target.client);
    for is_blessed in [true, false] {
        loader.record(&Record::new(0, "k".into(), Entry { is_blessed, ..Entry::string("v", None) })).unwrap();
        loader.flush().unwrap();
        assert_eq!(target.run("BLESS GET k") != redis::Value::Array(Vec::new()), is_blessed);
    }
}
