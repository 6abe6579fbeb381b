//! `docs/commands.md` lists the rows of the command table, each with its departures from Redis.

use std::fmt::Write;

use tercet_session::command::table::{Entry, TABLE};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/commands.md");
/// The heading in `docs/commands.md` after which the generated lists of commands begin. The text above it is
/// not generated.
const LISTS: &str = "## All commands\n";
/// The environment variable that makes the test write the lists into `docs/commands.md`, instead of comparing
/// them.
const UPDATE: &str = "UPDATE_DOCS";

fn lists() -> String {
    let mut text = LISTS.to_owned();
    let mut groups: Vec<&str> = TABLE.commands().map(|entry| entry.spec.group).collect();
    groups.sort_unstable();
    groups.dedup();
    for group in groups {
        let mut entries: Vec<&Entry> = TABLE.commands().filter(|entry| entry.spec.group == group).collect();
        entries.sort_by_key(|entry| entry.name);
        let names: Vec<String> =
            entries.iter().map(|entry| format!("`{}`", entry.name.to_uppercase())).collect();
        write!(text, "\n### {group}\n\n{}\n", names.join(" ")).unwrap();
        let with_subcommands =
            entries.iter().flat_map(|entry| [*entry].into_iter().chain(entry.subcommands(&TABLE)));
        let mut rows = with_subcommands.filter(|entry| !entry.spec.notes.is_empty()).peekable();
        if rows.peek().is_some() {
            text.push_str("\n| Departure | |\n|---|---|\n");
        }
        for entry in rows {
            let name = entry.name.replace('|', " ").to_uppercase();
            writeln!(text, "| `{name}` | {} |", entry.spec.notes.replace('|', "\\|")).unwrap();
        }
    }
    text
}

#[test]
fn the_page_of_commands_lists_the_table() {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let (by_hand, listed) = page.split_at(page.find(LISTS).expect("the page has its heading"));
    let lists = lists();
    if std::env::var_os(UPDATE).is_some() {
        std::fs::write(PAGE, format!("{by_hand}{lists}")).unwrap();
    } else {
        let hint = "docs/commands.md is out of date: UPDATE_DOCS=1 cargo test -p tercet-resp --lib page";
        assert!(listed == lists, "{hint}");
    }
}
