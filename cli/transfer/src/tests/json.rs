//! JSON documents in every kind of transfer.

use std::fs;

use tempfile::tempdir;

use super::support::{Node, backup, export, load, restore, testdata};
use crate::import::Origin;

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
        export(&mut source.client, &path, None).unwrap();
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
    source.run(r##"FUNCTION LOAD "#!lua name=l\nredis.register_function('f', function() end)""##);
    let mut report = |name| export(&mut source.client, &dir.path().join(name), None).unwrap().to_string();
    let text = report("keys.jsonl");
    assert!(text.contains("NOT EXPORTED: function libraries: 1"), "{text}");
    assert!(!report("dump.rdb").contains("NOT EXPORTED"));
}

#[test]
fn json_lines_keep_all_state_of_a_stream() {
    let (dir, mut source, mut target) = (tempdir().unwrap(), Node::tercet(), Node::tercet());
    for command in [
        "XADD emptied 5-5 a 1",
        "XDEL emptied 5-5",
        "XADD marked 5-5 a 1",
        "XSETID marked 5-5 MAXDELETEDID 2-2",
        r#"XGROUP CREATE unused "g\xff" $ MKSTREAM"#,
        "XADD busy 1 a 1",
        "XADD busy 2 a 2",
        "XADD busy 3 a 3",
        "XCFGSET busy IDMP-DURATION 9000 IDMP-MAXSIZE 7",
        "XADD busy IDMP producer message * a 4",
        "XGROUP CREATE busy g 0",
        "XGROUP CREATECONSUMER busy g idle",
        "XREADGROUP GROUP g ada STREAMS busy >",
        "XNACK busy g FAIL IDS 2 3 2",
        "XTRIM busy MAXLEN 3",
    ] {
        source.run(command);
    }
    let path = dir.path().join("keys.jsonl");
    assert!(!export(&mut source.client, &path, None).unwrap().to_string().contains("NOT EXPORTED"));
    load(Origin::files(&path).unwrap(), &mut target.client).unwrap();
    for key in ["emptied", "marked", "unused", "busy"] {
        for command in [format!("XINFO STREAM {key} FULL"), format!("DUMP {key}")] {
            assert_eq!(target.run(&command), source.run(&command), "{command}");
        }
    }
}
