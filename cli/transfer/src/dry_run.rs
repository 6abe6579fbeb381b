//! `tercet import --dry-run`: finds what an import would leave out, and writes nothing.

use std::collections::BTreeMap;
use std::fmt;
use std::process::ExitCode;

use bytes::Bytes;
use redis::{Cmd, Value, cmd};
use serde::Serialize;
use tercet_cli::output;
use tercet_common::Row;
use tercet_formats::{Entry, Record};
use tercet_session::check_library;

use super::fit::Fit;
use super::import::{Origin, find_progress, preflight};
use super::protection::{self, Copying, Loss, Side};
use super::terms::{Terms, exit_code};
use super::{key_name, live};
use crate::client::Client;

/// The most refused keys that a dry run lists by name. Further ones are only counted.
const LISTED_MAX: usize = 10_000;
/// The most keys that the cluster is asked about in one pipeline.
const BATCH_KEYS: usize = 1000;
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
    pub(super) users: u64,
    pub(super) refused: u64,
    /// A message with the reason for each of the first [`LISTED_MAX`] refused items.
    pub(super) refusals: Vec<String>,
    /// The source's number of calls of each command that the cluster lacks. `None` for a file.
    pub(super) missing_commands: Option<BTreeMap<String, u64>>,
    /// The reasons for which the import would not begin.
    pub(super) obstacles: Vec<String>,
    /// The warnings with which the import would begin, and one if the cluster's own data leaves too little room.
    pub(super) warnings: Vec<String>,
}

pub(super) fn plan(
    mut origin: Origin,
    cluster: &mut Client,
    copying: Copying,
    terms: Terms,
) -> anyhow::Result<Plan> {
    let (mut plan, side) = (Plan::default(), Side::of(cluster)?);
    if let Origin::Live(source) = &mut origin {
        plan.warnings = live::rehearse(source, cluster)?;
        let (mut losses, omissions) = preflight(source, cluster, copying)?;
        if let Err(obstacle) = protection::check(&losses, terms.allow_unprotected) {
            plan.obstacles.push(obstacle.to_string());
            losses.retain(|loss| matches!(loss, Loss::Other(_)));
        }
        plan.warnings.extend(losses.into_iter().map(Loss::into_text));
        omissions.iter().for_each(|(what, reason)| plan.refuse(what, reason));
        plan.missing_commands = Some(missing(source.command_calls()?, cluster)?);
        if copying != Copying::NoUsers {
            for user in source.users()?.iter().filter(|user| !user.is_default() && !side.is_own(user)) {
                match &user.rules {
                    Ok(_) => plan.users += 1,
                    Err(reason) => plan.refuse(&user.label(), reason),
                }
            }
        }
    }
    plan.obstacles
        .extend(find_progress(cluster, &origin.name(), terms.merge).err().map(|it| format!("{it:#}")));
    let may_be_refused = !cluster.takes_writes()? || !side.allows_everything();
    let mut rehearsal = Rehearsal {
        plan,
        fit: Fit::of(cluster),
        loads_functions: terms.loads_functions(),
        may_be_refused,
        media_types_may_be_refused: may_be_refused,
        cluster: cluster.another(),
        batch: Vec::new(),
    };
    let unread = origin.read(cluster, |entry| rehearsal.entry(entry))?;
    rehearsal.flush()?;
    let mut plan = rehearsal.plan;
    unread.omissions().for_each(|(what, reason)| plan.refuse(what, reason));
    let size = plan.bytes + plan.keys * Row::FIXED_WEIGHT as u64;
    // Unlike the setting, this figure also heeds the room in the database of `tercet serve`.
    let memory = cluster.info("memory").unwrap_or_default();
    let number = |name: &str| memory.get(name)?.parse::<u64>().ok();
    if let Some(limit) = number("maxmemory").filter(|limit| *limit > 0) {
        plan.exceeded_limit = (size > limit).then_some(limit);
        // With a limit, this figure is the size that counts against it.
        let held = number("used_memory_dataset");
        plan.warnings.extend(held.and_then(|held| room_warning(size, held, limit)));
    }
    Ok(plan)
}

/// Returns a warning if keys of `size` bytes fit within `limit` alone, but not beside the `held` bytes of the cluster.
/// That is no failure, because the keys may replace those that the cluster holds.
fn room_warning(size: u64, held: u64, limit: u64) -> Option<String> {
    let (shown_held, shown_limit) = (indicatif::HumanBytes(held), indicatif::HumanBytes(limit));
    ((1..=limit).contains(&size) && size.saturating_add(held) > limit).then(|| {
        format!(
            "the cluster already holds {shown_held} of its maxmemory of {shown_limit}: unless the keys replace that \
             data, some would be refused or evicted"
        )
    })
}

fn missing(mut calls: BTreeMap<String, u64>, cluster: &mut Client) -> anyhow::Result<BTreeMap<String, u64>> {
    calls.retain(|name, calls| *calls > 0 && !INTERNAL_COMMANDS.contains(&&**name));
    let rows: Vec<Value> = cluster.call(cmd("COMMAND").arg("INFO").arg(Vec::from_iter(calls.keys())))?;
    Ok(calls.into_iter().zip(rows).filter(|(_, row)| *row == Value::Nil).map(|(calls, _)| calls).collect())
}

/// Stands in for the loader.
struct Rehearsal {
    plan: Plan,
    fit: Fit,
    cluster: Client,
    loads_functions: bool,
    /// Whether the cluster has to be asked about each key, because it or its user does not take all writes.
    may_be_refused: bool,
    /// Whether the cluster has yet to be asked about content types. One answer holds for all of them.
    media_types_may_be_refused: bool,
    /// The keys that fit, and are not counted yet. All are of one database.
    batch: Vec<Fitting>,
}

struct Fitting {
    database: u64,
    key: Bytes,
    bytes: u64,
    is_string: bool,
}

impl Fitting {
    /// The command that would store the key, with a mistake that keeps it from running.
    fn spoilt_command(&self) -> Cmd {
        let (name, ttl) = if self.is_string { ("SET", None) } else { ("RESTORE", Some(0)) };
        cmd(name).arg(&self.key[..]).arg(ttl).arg("").arg("DRY-RUN").clone()
    }
}

impl Rehearsal {
    fn entry(&mut self, entry: Entry) -> anyhow::Result<()> {
        let now = self.cluster.now()?;
        match entry {
            Entry::Record(record) if record.has_expired(now) => self.plan.expired += 1,
            Entry::Record(record) => match self.fit.check(&record, now) {
                Ok(()) => self.record(*record)?,
                Err(fit_error) => self.plan.refuse(&key_name(record.database, &record.key), fit_error),
            },
            Entry::Skipped { database, key, reason } => self.plan.refuse(&key_name(database, &key), reason),
            Entry::Library(_) if !self.loads_functions => {}
            Entry::Library(text) => {
                let empty = cmd("FUNCTION").arg("LOAD").arg("").clone();
                let obstacle = if self.may_be_refused { self.cluster.obstacle(&empty)? } else { None };
                match obstacle.map_or_else(|| check_library(text), |refusal| Err(refusal.to_string())) {
                    Ok(()) => self.plan.libraries += 1,
                    Err(reason) => self.plan.refuse("a function library", reason),
                }
            }
            Entry::MediaType(_) if std::mem::take(&mut self.media_types_may_be_refused) => {
                if let Some(refusal) = self.cluster.obstacle(cmd("SNAPSHOT").arg("SETTYPES").arg(""))? {
                    self.plan.refuse("the content types", refusal);
                }
            }
            Entry::MediaType(_) => {}
        }
        Ok(())
    }

    fn record(&mut self, Record { database, key, value, .. }: Record) -> anyhow::Result<()> {
        if self.batch.len() >= BATCH_KEYS || self.batch.last().is_some_and(|last| last.database != database) {
            self.flush()?;
        }
        let (bytes, is_string) =
            (key.len() + value.stored_len(), matches!(value, tercet_common::Value::String(_)));
        self.batch.push(Fitting { database, key, bytes: bytes as u64, is_string });
        Ok(())
    }

    fn flush(&mut self) -> anyhow::Result<()> {
        let (batch, mut obstacles) = (std::mem::take(&mut self.batch), Vec::new().into_iter());
        if let Some(first) = batch.first().filter(|_| self.may_be_refused) {
            let commands = Vec::from_iter(batch.iter().map(Fitting::spoilt_command));
            obstacles = self.cluster.obstacles(first.database, &commands)?.into_iter();
        }
        for Fitting { database, key, bytes, .. } in batch {
            match obstacles.next().flatten() {
                Some(refusal) => self.plan.refuse(&key_name(database, &key), refusal),
                None => (self.plan.keys, self.plan.bytes) = (self.plan.keys + 1, self.plan.bytes + bytes),
            }
        }
        Ok(())
    }
}

impl Plan {
    fn refuse(&mut self, what: &str, reason: impl fmt::Display) {
        self.refused += 1;
        if self.refusals.len() < LISTED_MAX {
            self.refusals.push(format!("{what} would not be loaded: {reason}"));
        }
    }

    pub(super) fn report(self, allow_incomplete: bool) -> ExitCode {
        output::print(&self);
        match self.obstacles.is_empty() {
            true => exit_code(self.refused == 0 && self.exceeded_limit.is_none(), allow_incomplete),
            false => tercet_cli::exit::FAILED.into(),
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.refusals.iter().try_for_each(|line| writeln!(f, "{line}"))?;
        self.warnings.iter().try_for_each(|line| writeln!(f, "warning: {line}"))?;
        self.obstacles.iter().try_for_each(|line| writeln!(f, "the import would be refused: {line}"))?;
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
            ("users", self.users),
            ("already expired", self.expired),
            ("NOT LOADED", self.refused),
            ("WARNINGS", self.warnings.len() as u64),
        ];
        super::write_counts(f, &others)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_that_the_cluster_holds_counts_against_its_limit() {
        for (size, held, is_warned) in [(50, 90, true), (50, 50, false), (0, 200, false), (101, 90, false)] {
            assert_eq!(room_warning(size, held, 100).is_some(), is_warned, "{size} beside {held}");
        }
    }
}
