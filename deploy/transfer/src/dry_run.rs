//! `tercet import --dry-run`: finds what an import would leave out, and writes nothing.

use std::collections::BTreeMap;
use std::fmt;
use std::process::ExitCode;

use redis::{Value, cmd};
use serde::Serialize;
use tercet_cli::output;
use tercet_common::{Row, UnixMillis};
use tercet_formats::Entry;

use super::fit::Fit;
use super::import::Origin;
use super::key_name;
use crate::client::Client;

/// The most refused keys that a dry run lists by name. Further ones are only counted.
const LISTED_MAX: usize = 10_000;
/// The commands that Redis servers send to each other. They are not reported as missing, because no application uses
/// them.
const INTERNAL_COMMANDS: [&str; 4] = ["psync", "replconf", "restore-asking", "sync"];

#[derive(Debug, Default, Serialize)]
pub(super) struct Plan {
    pub(super) keys: u64,
    /// The approximate total size of the keys' names and values, in bytes.
    bytes: u64,
    /// The cluster's `maxmemory`, if these keys alone exceed it.
    pub(super) exceeded_limit: Option<u64>,
    expired: u64,
    libraries: u64,
    pub(super) refused: u64,
    /// A message with the reason for each of the first [`LISTED_MAX`] refused items.
    pub(super) refusals: Vec<String>,
    /// The source's number of calls of each command that the cluster lacks. `None` for a file.
    pub(super) missing_commands: Option<BTreeMap<String, u64>>,
}

pub(super) fn plan(mut origin: Origin, cluster: &mut Client) -> anyhow::Result<Plan> {
    let (mut plan, fit) = (Plan::default(), Fit::of(cluster));
    if let Origin::Live(source) = &mut origin {
        plan.missing_commands = Some(missing(source.command_calls()?, cluster)?);
    }
    let unfinished = origin.read(&mut cluster.another(), |entry| {
        plan.count(entry, &fit, cluster.now()?);
        Ok(())
    })?;
    if let Some(unfinished) = unfinished {
        plan.refuse("the end of the AOF", unfinished);
    }
    let size = plan.bytes + plan.keys * Row::FIXED_WEIGHT as u64;
    plan.exceeded_limit = cluster.setting("maxmemory").ok().filter(|limit| (1..size).contains(limit));
    Ok(plan)
}

fn missing(mut calls: BTreeMap<String, u64>, cluster: &mut Client) -> anyhow::Result<BTreeMap<String, u64>> {
    calls.retain(|name, calls| *calls > 0 && !INTERNAL_COMMANDS.contains(&&**name));
    let rows: Vec<Value> = cluster.call(cmd("COMMAND").arg("INFO").arg(Vec::from_iter(calls.keys())))?;
    Ok(calls.into_iter().zip(rows).filter(|(_, row)| *row == Value::Nil).map(|(calls, _)| calls).collect())
}

impl Plan {
    fn count(&mut self, entry: Entry, fit: &Fit, now: UnixMillis) {
        match entry {
            Entry::Record(record) if record.has_expired(now) => self.expired += 1,
            Entry::Record(record) => match fit.check(&record, now) {
                Ok(()) => {
                    self.keys += 1;
                    self.bytes += (record.key.len() + record.value.stored_len()) as u64;
                }
                Err(fit_error) => self.refuse(&key_name(record.database, &record.key), fit_error),
            },
            Entry::Skipped { database, key, reason } => self.refuse(&key_name(database, &key), reason),
            Entry::Library(_) => self.libraries += 1,
            Entry::MediaType(_) => {}
        }
    }

    fn refuse(&mut self, what: &str, reason: impl fmt::Display) {
        self.refused += 1;
        if self.refusals.len() < LISTED_MAX {
            self.refusals.push(format!("{what} would not be loaded: {reason}"));
        }
    }

    pub(super) fn report(self) -> ExitCode {
        output::print(&self);
        ExitCode::from(if self.refused == 0 && self.exceeded_limit.is_none() {
            0
        } else {
            tercet_cli::exit::FAILED
        })
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.refusals.iter().try_for_each(|line| writeln!(f, "{line}"))?;
        for (name, calls) in self.missing_commands.iter().flatten() {
            writeln!(
                f,
                "Tercet lacks {}; calls at the source: {calls}",
                name.replace('|', " ").to_uppercase()
            )?;
        }
        if let Some(limit) = self.exceeded_limit.map(indicatif::HumanBytes) {
            writeln!(f, "the keys exceed maxmemory, which is {limit}: some would be refused or evicted")?;
        }
        write!(f, "would load {} keys of about {}", self.keys, indicatif::HumanBytes(self.bytes))?;
        let others = [
            ("function libraries", self.libraries),
            ("already expired", self.expired),
            ("NOT LOADED", self.refused),
        ];
        super::write_counts(f, &others)
    }
}
