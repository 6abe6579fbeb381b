//! `tercet space`: shows what takes the space.

use std::fmt::Write;
use std::time::Duration;

use anyhow::Context;
use comfy_table::{CellAlignment, Table, presets};
use indicatif::{DecimalBytes, HumanCount};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use serde::Deserialize;
use tercet_cli::exit::Unreached;
use tercet_cli::output;

use crate::frontend::{Frontend, FrontendAt};

/// The survey yields to clients, may have to read a cold disk, and waits for the surveys of others.
const TIMEOUT: Duration = Duration::from_mins(2);
/// The width of a full bar, in columns.
const BAR_WIDTH: u64 = 20;
const NAME_CHARS_MAX: usize = 50;

/// Show what takes the space: the bytes by prefix, and the largest keys
#[derive(clap::Args, Debug)]
#[command(after_long_help = "\
A key's size is what MEMORY USAGE and the limit on the data count. A large store is sampled, and the output says so.
Only the keys that the user may read are counted.

Examples:
  tercet space
  tercet space bull:mail:
  tercet space --db 3 --json")]
pub(crate) struct SpaceArgs {
    /// Look only at the keys that begin with this
    prefix: Option<String>,
    /// The number of the database
    #[arg(long, value_name = "N", default_value_t = 0)]
    db: u16,
    #[command(flatten)]
    frontend: FrontendAt,
}

/// The answer of `/admin/space`.
#[derive(Deserialize)]
struct Report {
    exact: bool,
    sampled_keys: u64,
    keys: u64,
    bytes: u64,
    prefixes: Vec<Prefix>,
    largest: Vec<LargeKey>,
}

#[derive(Deserialize)]
struct Prefix {
    prefix: String,
    keys: u64,
    bytes: u64,
}

#[derive(Deserialize)]
struct LargeKey {
    key: String,
    r#type: String,
    bytes: u64,
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(args: &SpaceArgs) -> anyhow::Result<()> {
    let frontend = Frontend::find(&args.frontend).context(Unreached)?.with_timeout(TIMEOUT);
    let prefix = utf8_percent_encode(args.prefix.as_deref().unwrap_or_default(), NON_ALPHANUMERIC);
    let path = format!("/admin/space?db={}&prefix={prefix}", args.db);
    let (status, body) = frontend.send(Method::GET, &path).await.context(Unreached)?;
    match status {
        200 => {}
        404 => anyhow::bail!("the server runs an earlier release, which cannot tell what takes the space"),
        _ => return Err(frontend.refusal(&path, status, &body)),
    }
    let json: serde_json::Value = serde_json::from_slice(&body).context("the answer is not JSON")?;
    output::either(render(&Report::deserialize(&json).context("the answer is no report")?, args.db), &json);
    Ok(())
}

fn render(report: &Report, database: u16) -> String {
    let Report { exact, sampled_keys, keys, bytes, prefixes, largest } = report;
    let (count, size) = (HumanCount(*keys), DecimalBytes(*bytes));
    let noun = if *keys == 1 { "key takes" } else { "keys take" };
    let mut out = match exact {
        true => format!("{count} {noun} {size} in database {database}."),
        false if *keys == 0 => {
            format!("The sample of database {database} has no such keys, but there may be a few.")
        }
        false => format!(
            "About {count} {noun} {size} in database {database}. These figures are estimates from a sample of {}.",
            HumanCount(*sampled_keys)
        ),
    };
    let bar = |part: u64| {
        "█".repeat(part.saturating_mul(BAR_WIDTH).div_ceil((*bytes).max(1)).min(BAR_WIDTH) as usize)
    };
    let line =
        |name: String, middle: String, part: u64| [name, middle, DecimalBytes(part).to_string(), bar(part)];
    if !prefixes.is_empty() {
        let other_keys = prefixes.iter().fold(*keys, |rest, it| rest.saturating_sub(it.keys));
        let other_bytes = prefixes.iter().fold(*bytes, |rest, it| rest.saturating_sub(it.bytes));
        let lines =
            prefixes.iter().map(|it| line(shown(&it.prefix), HumanCount(it.keys).to_string(), it.bytes));
        let others = (other_keys > 0)
            .then(|| line("(other keys)".into(), HumanCount(other_keys).to_string(), other_bytes));
        let _ = write!(out, "\n{}", table(["prefix", "keys", "size", ""], lines.chain(others)));
    }
    if !largest.is_empty() {
        let title = if *exact { "largest keys" } else { "largest keys found" };
        let lines = largest.iter().map(|it| line(shown(&it.key), it.r#type.clone(), it.bytes));
        let _ = write!(out, "\n{}", table([title, "type", "size", ""], lines));
    }
    out
}

/// Shortens a name, and escapes the characters that a terminal would act on.
fn shown(name: &str) -> String {
    let start = String::from_iter(name.chars().take(NAME_CHARS_MAX));
    format!("{}{}", start.escape_debug(), if start.len() < name.len() { "…" } else { "" })
}

fn table(header: [&str; 4], lines: impl Iterator<Item = [String; 4]>) -> Table {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED).set_header(header).add_rows(lines);
    table
        .column_iter_mut()
        .skip(1)
        .take(2)
        .for_each(|column| column.set_cell_alignment(CellAlignment::Right));
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_says_so_and_names_cannot_act_on_the_terminal() {
        let report = serde_json::json!({
            "exact": false, "sampled_keys": 1_500, "keys": 96_000, "bytes": 4_000_000,
            "prefixes": [{"prefix": "cart:", "keys": 64_000, "bytes": 3_000_000}],
            "largest": [{"key": "a\u{1b}[2J", "type": "list", "bytes": 1_000_000}],
        });
        let text = render(&Report::deserialize(report).unwrap(), 3);
        let has_line =
            |parts: [&str; 3]| text.lines().any(|line| parts.iter().all(|part| line.contains(part)));
        assert!(has_line(["About 96,000 keys take 4.00 MB", "database 3", "a sample of 1,500"]), "{text}");
        assert!(has_line(["cart:", "64,000", &format!(" {} ", "█".repeat(15))]), "{text}");
        assert!(
            has_line(["(other keys)", "32,000", "1.00 MB"]) && has_line([r"a\u{1b}[2J", "list", "1.00 MB"]),
            "{text}"
        );
    }
}
