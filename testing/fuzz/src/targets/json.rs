//! JSON text and paths. Accepted text reads back as itself, and no command leaves a document that is
//! not canonical or whose length is counted wrongly.
//!
//! Input: a document, a path and a value, each on a line. `~` in the document is a string long
//! enough to split the containers around it.

use bytes::Bytes;
use tercet_commands::testing::Store;
use tercet_common::Value;
use tercet_common::value::json::Text;

use crate::Corpus;
use crate::store::VALUE_BYTES_MAX;

/// The commands that are run on each document. `P` stands for the path, and `V` for the value.
const COMMANDS: [&str; 12] = [
    "json.get k indent . newline , P",
    "json.resp k P",
    "json.arrindex k P V",
    "json.objkeys k P",
    "json.set k P V",
    "json.merge k P V",
    "json.arrinsert k P -1 V",
    "json.arrtrim k P 1 -2",
    "json.numincrby k P V",
    "json.strappend k P V",
    "json.clear k P",
    "json.del k P",
];

pub(super) fn fuzz(input: &[u8]) -> Corpus {
    let Ok(input) = std::str::from_utf8(input) else { return Corpus::Reject };
    let [document, path, value] = Vec::from_iter(input.splitn(3, '\n'))[..] else { return Corpus::Reject };
    let document = document.replacen('~', &format!("\"{}\"", "x".repeat(1_100)), 4);
    let run = |store: &mut Store, command: &str, value: &str| {
        let word = |word| {
            Bytes::from(
                if word == "P" {
                    path
                } else if word == "V" {
                    value
                } else {
                    word
                }
                .to_owned(),
            )
        };
        store.run(&command.split(' ').map(word).collect::<Vec<_>>());
    };
    let mut store = Store::default();
    store.limits.value_bytes_max = VALUE_BYTES_MAX;
    run(&mut store, "json.set k $ V", &document);
    let before = store.entries.clone();
    for command in COMMANDS {
        store.entries = before.clone();
        run(&mut store, command, value);
        for entry in store.entries.values() {
            let Value::Json(json) = &entry.value else { panic!("{command} made no document") };
            let text = json.to_text();
            assert_eq!(text.as_bytes().len(), json.text_len(), "{command}");
            assert!(json.text_len() <= VALUE_BYTES_MAX, "{command}");
            let parsed = std::str::from_utf8(text.as_bytes()).ok().and_then(|text| Text::parse(text).ok());
            assert_eq!(parsed, Some(text), "{command}");
        }
    }
    Corpus::Keep
}
