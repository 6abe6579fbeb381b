//! `tercet export`: writes a snapshot in a format that other programs read.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{bail, ensure};
use redis::cmd;
use serde::Serialize;
use tercet_cli::output;
use tercet_commands::rdb::{Trailers, disputed_entries};
use tercet_common::Value;
use tercet_coordinator::status::describe_key;

use super::rdb_writer::Writer;
use super::selection::Selection;
use super::snapshot::{Sink, Snapshot, left_out, moments};
use super::terms::exit_code;
use super::{Record, json, keys_bar, write_whole};
use crate::client::{Client, ClusterAt, Refusal, unless_refused};

/// Write all keys as of one moment to an RDB file for Redis, or as JSON lines
#[derive(clap::Args, Debug)]
pub struct ExportArgs {
    /// FILE.rdb, FILE.jsonl, or - for JSON lines on standard output
    file: PathBuf,
    #[command(flatten)]
    selection: Selection,
    /// Replace the file if it exists
    #[arg(long)]
    overwrite: bool,
    /// Exit with 0 although the file lacks damaged keys, or data that its format cannot hold
    #[arg(long)]
    allow_incomplete: bool,
    /// The server that will load the RDB file. It matters only if the export says so
    #[arg(long = "for", value_name = "SERVER")]
    server: Option<Server>,
    #[command(flatten)]
    cluster: ClusterAt,
}

/// The two groups of releases that encode some entries of streams differently.
#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub(super) enum Server {
    /// Redis 8.8, Valkey 9.1 or later
    Newer,
    /// An earlier release of either
    Older,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Exported {
    keys: u64,
    moment: String,
    /// The latest moment of any shard, if they differ. `moment` is the earliest.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_moment: Option<String>,
    /// The keys that were left out because they are damaged.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    damaged: Vec<String>,
    /// The keys that were left out because Redis cannot load them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    not_exported: Vec<String>,
    /// The streams because of which only Redis 8.8 and later load the file, since no server was named.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    need_redis_8_8: Vec<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    left_out: BTreeMap<&'static str, u64>,
    /// The kinds of data that the file cannot hold, and that the user may not count.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    uncounted: Vec<&'static str>,
}

impl Exported {
    pub(super) fn is_complete(&self) -> bool {
        self.damaged.is_empty()
            && self.not_exported.is_empty()
            && self.left_out.is_empty()
            && self.uncounted.is_empty()
    }

    /// Notes how many items of a kind the file lacks. `None` stands for an unknown number.
    fn leave_out(&mut self, what: &'static str, count: Option<usize>) {
        match count {
            Some(0) => {}
            Some(count) => _ = self.left_out.insert(what, count as u64),
            None => self.uncounted.push(what),
        }
    }
}

impl fmt::Display for Exported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "exported {} keys as of {}{}",
            self.keys,
            moments(&self.moment, self.last_moment.as_deref()),
            left_out(&self.damaged)
        )?;
        for key in &self.not_exported {
            write!(f, "\nNOT EXPORTED, because Redis cannot load a Bloom filter of Tercet: {key}")?;
        }
        for key in &self.need_redis_8_8 {
            write!(
                f,
                "\nonly Redis 8.8 and later load the stream {key}: export again with `--for newer` for Valkey 9.1 \
                 and later, or with `--for older` for earlier releases of either"
            )?;
        }
        for (what, count) in &self.left_out {
            write!(f, "\nNOT EXPORTED: {what}: {count} (`tercet backup` saves them)")?;
        }
        self.uncounted
            .iter()
            .try_for_each(|what| write!(f, "\nNOT EXPORTED: {what}, which this user may not count"))
    }
}

pub fn run(args: &ExportArgs) -> anyhow::Result<ExitCode> {
    let mut client = args.cluster.connect()?;
    let exported = if args.file == Path::new("-") {
        json_lines(&mut client, &args.selection, io::stdout().lock())
            .inspect(|exported| eprintln!("{exported}"))?
    } else {
        export(&mut client, (&args.file, args.overwrite), &args.selection, args.server)
            .inspect(|exported| _ = output::print(exported))?
    };
    Ok(exit_code(exported.is_complete(), args.allow_incomplete))
}

pub(super) fn export(
    client: &mut Client,
    (path, overwrite): (&Path, bool),
    selection: &Selection,
    server: Option<Server>,
) -> anyhow::Result<Exported> {
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("rdb") => write_file(path, overwrite, |file| {
            let mut writer = Writer::new(file)?;
            writer.trailers = match server {
                None => Trailers::Guarded,
                Some(Server::Newer) => Trailers::Short,
                Some(Server::Older) => Trailers::Long,
            };
            if !selection.is_partial() {
                client.libraries()?.iter().try_for_each(|text| writer.library(text))?;
            }
            let mut sink = ForRedis { writer, not_exported: Vec::new(), need_redis_8_8: Vec::new() };
            let exported = copy(client, selection, &mut sink)?;
            sink.writer.finish()?;
            let keys = exported.keys - sink.not_exported.len() as u64;
            Ok(Exported {
                keys,
                not_exported: sink.not_exported,
                need_redis_8_8: sink.need_redis_8_8,
                ..exported
            })
        }),
        Some("jsonl" | "ndjson" | "json") => {
            write_file(path, overwrite, |file| json_lines(client, selection, file))
        }
        _ => bail!("the file's name must end in .rdb or .jsonl, which chooses the format"),
    }
}

/// Writes the file whole or not at all. Without `overwrite`, it replaces only an empty file, such as `mktemp` makes.
fn write_file(
    path: &Path,
    overwrite: bool,
    write: impl FnOnce(File) -> anyhow::Result<Exported>,
) -> anyhow::Result<Exported> {
    let check = || {
        let has_content = path.metadata().is_ok_and(|meta| meta.len() > 0);
        ensure!(
            overwrite || !has_content,
            "{} exists: choose another name, or add --overwrite",
            path.display()
        );
        Ok(())
    };
    write_whole(path, |file| {
        check()?;
        let exported = write(file)?;
        // The file may have been made while the export ran.
        check().map(|()| exported)
    })
}

/// An RDB writer that leaves out Bloom filters and lists their keys, since one of them would make Redis refuse the
/// whole file.
struct ForRedis {
    writer: Writer,
    need_redis_8_8: Vec<String>,
    not_exported: Vec<String>,
}

impl Sink for ForRedis {
    fn record(&mut self, record: &Record) -> io::Result<()> {
        if matches!(record.value, Value::Bloom(_)) {
            self.not_exported.push(describe_key(record.database, &record.key));
            return Ok(());
        }
        if let (Value::Stream(stream), Trailers::Guarded) = (&record.value, self.writer.trailers)
            && disputed_entries(stream).next().is_some()
        {
            self.need_redis_8_8.push(describe_key(record.database, &record.key));
        }
        self.writer.record(record)
    }

    fn media_type(&mut self, record: &[u8]) -> io::Result<()> {
        self.writer.media_type(record)
    }
}

fn json_lines(client: &mut Client, selection: &Selection, out: impl Write) -> anyhow::Result<Exported> {
    let mut lines = json::Lines { out: BufWriter::new(out), began: client.now()?, media_types: 0 };
    let libraries = match selection.is_partial() {
        true => Some(Vec::new()),
        false => unless_refused(client.libraries(), Refusal::is_permanent)?,
    };
    let mut exported = copy(client, selection, &mut lines)?;
    lines.out.flush()?;
    exported.leave_out("function libraries", libraries.map(|all| all.len()));
    exported.leave_out("content types", Some(lines.media_types));
    Ok(exported)
}

/// Returns the number of search indexes, or `None` if the user may not find it out.
fn count_indexes(client: &mut Client) -> anyhow::Result<Option<usize>> {
    // The user of an export may run SNAPSHOT, but often no search command.
    if unless_refused(client.indexes(), Refusal::is_permanent)?.is_some_and(|dump| dump.is_empty()) {
        return Ok(Some(0));
    }
    let names = unless_refused(client.call::<Vec<Vec<u8>>>(&cmd("FT._LIST")), Refusal::is_permanent)?;
    Ok(names.map(|names| names.len()))
}

fn copy(client: &mut Client, selection: &Selection, sink: &mut impl Sink) -> anyhow::Result<Exported> {
    let bar = keys_bar(client.total_key_estimate());
    let indexes = if selection.is_partial() { Some(0) } else { count_indexes(client)? };
    client.mention_caches();
    let mut snapshot = Snapshot::begin(client)?;
    let mut result = Ok(());
    while result.is_ok() && !snapshot.is_done() {
        result = snapshot.read_page(client, selection, sink);
        bar.set_position(snapshot.keys_read);
    }
    snapshot.end(client);
    result?;
    let mut exported = Exported {
        keys: snapshot.keys_read,
        moment: snapshot.moment,
        last_moment: snapshot.last_moment,
        damaged: snapshot.damaged,
        ..Exported::default()
    };
    exported.leave_out("search indexes", indexes);
    Ok(exported)
}
