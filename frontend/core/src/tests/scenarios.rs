//! Plays the files in this crate's folder `scenarios`, and compares their traces with what the core does.
//! The README there explains the commands and the notation.

mod notation;
mod player;

use std::fs;
use std::path::Path;

use self::player::Player;

const TRACE_INDENT: &str = "    ";

/// The scenario with a fresh trace below each command.
fn play(scenario: &str) -> String {
    let mut player = Player::new();
    let mut lines = Vec::new();
    for line in scenario.lines().filter(|line| !line.starts_with(TRACE_INDENT)) {
        lines.push(line.to_owned());
        if let Some(command) = line.strip_prefix("> ") {
            lines.extend(player.play(command).iter().map(|event| format!("{TRACE_INDENT}{event}")));
        } else {
            assert!(line.is_empty() || line.starts_with('#'), "neither a command nor a comment: {line}");
        }
    }
    lines.join("\n") + "\n"
}

#[test]
fn the_recorded_traces_match_the_core() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let paths: Vec<_> = paths.filter(|path| path.extension().is_some_and(|end| end == "txt")).collect();
    assert!(!paths.is_empty());
    for path in paths {
        let recorded = fs::read_to_string(&path).unwrap();
        let played = play(&recorded);
        if std::env::var_os("UPDATE_DOCS").is_some() {
            fs::write(&path, played).unwrap();
            continue;
        }
        let equal = recorded.lines().zip(played.lines()).take_while(|(old, new)| old == new).count();
        assert_eq!(
            recorded.lines().nth(equal),
            played.lines().nth(equal),
            "{}:{} differs from what the core does. If that is intended, run \
             `UPDATE_DOCS=1 cargo test -p tercet-core --lib scenario`, and check the file's comments.",
            path.display(),
            equal + 1,
        );
    }
}
