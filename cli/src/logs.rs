//! `tercet logs`: prints the logs of a local cluster's parts, merged by time. It reads their files, so it also works
//! after the cluster has stopped.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use tercet_cli::args::PlaceArgs;
use tercet_cli::datadir::DataDir;
use tercet_cli::output;

const POLL: Duration = Duration::from_millis(200);
/// The length in bytes at which a line is broken.
const LINE_BYTES_MAX: u64 = 1024 * 1024;

/// Show the logs of the processes that `tercet up` runs
#[derive(clap::Args, Debug)]
#[command(after_long_help = "\
Examples:
  tercet logs                  the last lines of all logs, in the order of time
  tercet logs w2 w2-db -n 20   those of a worker and its PostgreSQL
  tercet logs -f frontend      keep printing new lines, until Ctrl-C")]
pub(crate) struct LogsArgs {
    /// The processes, such as w1, w1-db or frontend [default: all]
    #[arg(value_name = "PROCESS")]
    parts: Vec<String>,
    /// How many of the last lines to show
    #[arg(long, short = 'n', visible_alias = "tail", value_name = "N", default_value_t = 100)]
    lines: usize,
    /// Keep printing new lines
    #[arg(long, short)]
    follow: bool,
    #[command(flatten)]
    place: PlaceArgs,
}

pub(crate) fn run(args: &LogsArgs) -> anyhow::Result<()> {
    let dir = DataDir::locate(args.place.data_dir.as_deref())?.logs();
    let known = parts_in(&dir).with_context(|| {
        format!("no logs can be read in {}: name the cluster's directory with --data-dir", dir.display())
    })?;
    for part in &args.parts {
        ensure!(known.contains(part), "there is no log of {part:?}; there are {}", known.join(", "));
    }
    let (mut logs, mut limit) = (Logs { dir, open: BTreeMap::new() }, args.lines);
    loop {
        let lines =
            logs.read(&args.parts, limit).with_context(|| format!("reading {}", logs.dir.display()))?;
        let width = logs.open.keys().map(String::len).max().unwrap_or_default();
        for Line { part, text, .. } in lines {
            let shown = if args.parts.len() == 1 { text.clone() } else { format!("{part:<width$} | {text}") };
            if !output::either(shown, &serde_json::json!({ "part": part, "line": text })) {
                return Ok(());
            }
        }
        if !args.follow {
            return Ok(());
        }
        limit = usize::MAX;
        std::thread::sleep(POLL);
    }
}

/// Returns the names of the parts that have a log in `dir`, in alphabetical order.
fn parts_in(dir: &Path) -> io::Result<Vec<String>> {
    let names = std::fs::read_dir(dir)?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let mut parts = Vec::from_iter(names.filter_map(|name| Some(name.strip_suffix(".log")?.to_owned())));
    parts.sort();
    Ok(parts)
}

struct Line {
    part: String,
    /// The time of the line, or else of the last one before it that has a time. See [`time_of`].
    time: String,
    text: String,
}

/// The logs of a cluster, each with the place up to which it has been read.
struct Logs {
    dir: PathBuf,
    open: BTreeMap<String, Position>,
}

#[derive(Default)]
struct Position {
    /// The number of bytes that have been read. It is at the end of a line.
    offset: u64,
    /// The last time that a line had.
    time: String,
}

impl Logs {
    /// Returns the last `limit` of the lines that are new since the previous call, in the order of time. With no
    /// `parts`, it reads all logs, including those that have appeared meanwhile.
    fn read(&mut self, parts: &[String], limit: usize) -> io::Result<Vec<Line>> {
        let mut all = Vec::new();
        for part in parts_in(&self.dir)?.into_iter().filter(|part| parts.is_empty() || parts.contains(part)) {
            let (path, mut lines) = (self.dir.join(format!("{part}.log")), VecDeque::new());
            let is_new = !self.open.contains_key(&part);
            let position = self.open.entry(part.clone()).or_default();
            let mut keep = |time: &str, text| {
                lines.push_back(Line { part: part.clone(), time: time.to_owned(), text });
                if lines.len() > limit {
                    lines.pop_front();
                }
            };
            // The supervisor copies a large log aside, and empties it.
            if is_new || path.metadata()?.len() < position.offset {
                if let Ok(older) = File::open(path.with_added_extension("1")) {
                    position.advance(older, &mut keep)?;
                }
                position.offset = 0;
            }
            position.advance(File::open(&path)?, &mut keep)?;
            all.extend(lines);
        }
        // One log alone stays in the order in which it was written, even if the clock was set back.
        if self.open.len() > 1 {
            all.sort_by(|one, other| one.time.cmp(&other.time));
        }
        Ok(all.split_off(all.len().saturating_sub(limit)))
    }
}

impl Position {
    /// Passes each further line of `file` to `keep`, with its time. An unfinished last line is left for the next call.
    fn advance(&mut self, mut file: File, keep: &mut impl FnMut(&str, String)) -> io::Result<()> {
        file.seek(SeekFrom::Start(self.offset))?;
        let (mut reader, mut line) = (BufReader::new(file), Vec::new());
        loop {
            line.clear();
            let len = reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? as u64;
            if line.last() != Some(&b'\n') && len < LINE_BYTES_MAX {
                return Ok(());
            }
            self.offset += len;
            let text = String::from_utf8_lossy(line.trim_ascii_end()).into_owned();
            if let Some(time) = time_of(&text) {
                self.time = time;
            }
            keep(&self.time, text);
        }
    }
}

/// Returns the time with which a line of Tercet or PostgreSQL begins, as `2027-01-02 17:57:45.123`. Both log in UTC, so
/// these texts sort by time.
fn time_of(line: &str) -> Option<String> {
    const SHAPE: &str = "0000-00-00 00:00:00.000";
    let time = line.trim_prefix(r#"{"timestamp":""#).get(..SHAPE.len())?.replace('T', " ");
    let fits = |(byte, wanted): (u8, u8)| byte == wanted || wanted == b'0' && byte.is_ascii_digit();
    time.bytes().zip(SHAPE.bytes()).all(fits).then_some(time)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn append(dir: &Path, name: &str, text: &str) {
        let mut file = File::options().create(true).append(true).open(dir.join(name)).unwrap();
        file.write_all(text.as_bytes()).unwrap();
    }

    /// Reads the new lines, and returns the last word of each.
    fn words(logs: &mut Logs, parts: &[String], limit: usize) -> String {
        let lines = logs.read(parts, limit).unwrap();
        Vec::from_iter(lines.iter().filter_map(|line| line.text.rsplit(' ').next())).join(" ")
    }

    #[test]
    fn the_last_lines_of_all_formats_are_merged_by_time() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        append(dir, "w1.log.1", "2027-01-02T10:00:01.000000Z  INFO a\n");
        append(dir, "w1.log", "2027-01-02T10:00:04.000000Z  WARN e\n");
        append(dir, "w1-db.log", "2027-01-02 10:00:02.000 UTC [7] ERROR: b\n\tcontinued c\n");
        append(dir, "frontend.log", "{\"timestamp\":\"2027-01-02T10:00:03.000000Z\", d\n");
        let read = |parts: &[String], limit| {
            words(&mut Logs { dir: dir.into(), open: BTreeMap::new() }, parts, limit)
        };
        assert_eq!([read(&[], 9), read(&[], 2), read(&[], 0)], ["a b c d e", "d e", ""]);
        assert_eq!(read(&["w1".to_owned()], 9), "a e");
    }

    #[test]
    fn following_shows_each_whole_line_once_through_rotations_and_new_parts() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, mut logs) = (temp.path(), Logs { dir: temp.path().into(), open: BTreeMap::new() });
        append(dir, "w1.log", "first\nsec");
        assert_eq!(words(&mut logs, &[], 9), "first");
        append(dir, "w1.log", "ond\n");
        std::fs::copy(dir.join("w1.log"), dir.join("w1.log.1")).unwrap();
        std::fs::write(dir.join("w1.log"), "3\n").unwrap();
        append(dir, "w5.log", "added\n");
        assert_eq!(words(&mut logs, &[], 9), "second 3 added");
        assert_eq!(words(&mut logs, &[], 9), "");
    }
}
