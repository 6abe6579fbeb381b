//! JSON documents in every kind of transfer.

use std::fs;

use tempfile::tempdir;

use super::support::{Node, testdata};
use crate::transfer::backup::backup;
use crate::transfer::export::export;
use crate::transfer::import::{Origin, load};
use crate::transfer::restore::restore;

fn with_documents() -> Node {
    let mut node = Node::tercet();
    fs::read_to_string(testdata("json.txt")).unwrap().lines().for_each(|line| drop(node.run(line)));
    node
}

#[test]
fn documents_of_redis_8_are_imported_with_their_exact_numbers() {
    let mut target = Node::tercet();
    let loaded = load(Origin::files(&testdata("json.rdb")).unwrap(), &mut target.client).unwrap();
    assert_eq!((loaded.refused, target.contents()), (0, with_documents().contents()));
    let line = r#"{"db":0,"key":"number","type":"ReJSON-RL","expires_at":4102444800123,"value":7}"#;
    assert!(target.contents().contains(line));
}

#[test]
fn documents_come_back_from_exports_and_backups() {
    let (dir, mut source) = (tempdir().unwrap(), with_documents());
    // Its elements are larger than the target's limit, and its text is not.
    source.run(&format!("JSON.SET large $ [{}0]", "1,".repeat(60_000)));
    source.run("JSON.ARRINSERT large $ 7 {}");
    let contents = source.contents();
    for name in ["dump.rdb", "keys.jsonl"] {
        let (path, mut target) = (dir.path().join(name), Node::tercet_with_limit(128 * 1024));
        export(&mut source.client, &path).unwrap();
        load(Origin::files(&path).unwrap(), &mut target.client).unwrap();
        assert!(target.contents() == contents, "{name}");
    }
    let (path, mut target) = (dir.path().join("backup"), Node::tercet());
    backup(&mut source.client, &path).unwrap();
    restore(&mut target.client, &path, false).unwrap();
    assert!(target.contents() == contents);
}

#[test]
fn an_export_names_what_json_lines_cannot_hold() {
    let (dir, mut source) = (tempdir().unwrap(), Node::tercet());
    for command in ["XADD whole 1-1 f v", "XADD s 1-1 f v", "XDEL s 1-1", "XGROUP CREATE s g 0"] {
        source.run(command);
    }
    let mut report = |name| export(&mut source.client, &dir.path().join(name)).unwrap().to_string();
    let text = report("keys.jsonl");
    assert!(text.contains("consumer groups: 1") && text.contains("stream histories: 1"), "{text}");
    assert!(!report("dump.rdb").contains("NOT EXPORTED"));
}
