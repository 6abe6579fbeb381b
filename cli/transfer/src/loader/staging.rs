//! Stores a value that is too large for one command. It is built under another name and then renamed, so that its key
//! has the old value or the whole new one, wherever the load is interrupted.

use std::time::Duration;

use anyhow::ensure;
use redis::{Cmd, Value, cmd};
use tercet_commands::generic::bless::NO_EVICT;
use tercet_common::UnixMillis;
use tercet_common::key::hash_slot;
use tercet_formats::Record;

use super::send::{self, Outcome, Write};
use crate::client::{Client, Connection, Refusal, SILENCE_MAX, retry, unless_refused};
use crate::commands::{self, Existing};
use crate::own_keys;
use crate::progress::Progress;

/// The time for which an unfinished value outlives the last piece that was sent.
const STAGED_SECONDS: u32 = 300;
/// The lowest assumed speed of RENAME, which writes the whole value again.
const RENAMED_BYTES_PER_SECOND: usize = 1024 * 1024;
/// The note in the progress that has the database and the name of the last staged value.
const STAGED: &str = "staged";

/// Stores the record, together with its stamp if `progress` keeps those.
pub(super) fn store(
    client: &mut Client,
    (record, write): (&Record, &Write),
    existing: Existing,
    progress: Option<&Progress>,
) -> anyhow::Result<Outcome> {
    let (slot, server, now) = (hash_slot(&record.key), client.address().to_owned(), client.now()?);
    let mut names = Vec::new();
    let stored = retry(&server, || {
        // Each attempt has a name of its own, because a command of the one before may still take effect.
        let staged = own_keys::name_in_slot(rand::random(), slot);
        names.push(staged.clone());
        let mut stamping = Vec::new();
        if let Some(progress) = progress {
            let list_slot = if client.slots().is_sharded() { slot } else { 0 };
            progress.note(client, STAGED, &format!("{} {staged}", record.database))?;
            progress.announce(client, list_slot)?;
            stamping = progress.stamping(record.database, list_slot, &[write.stamp(progress)]);
        }
        client.attempt_on((record.database, &record.key), |connection| {
            build(connection, record, &staged, now)?;
            rename(connection, record, &staged, existing, stamping)
        })
    });
    progress.filter(|_| stored.is_ok()).into_iter().for_each(Progress::count_element);
    let outcome = match stored {
        Ok(outcome) => outcome,
        Err(error) => Outcome::Refused(error.downcast()?),
    };
    if matches!(outcome, Outcome::Written) {
        names.pop();
    }
    names.iter().try_for_each(|staged| delete(client, record.database, staged))?;
    Ok(outcome)
}

/// Deletes the value that an earlier run was building when it was interrupted.
pub(super) fn delete_leftover(client: &mut Client, progress: &Progress) -> anyhow::Result<()> {
    let noted = progress.noted(STAGED).and_then(|note| str::from_utf8(note).ok()?.split_once(' '));
    match noted.and_then(|(database, staged)| Some((database.parse().ok()?, staged))) {
        Some((database, staged)) if own_keys::is_own(staged.as_bytes()) => delete(client, database, staged),
        _ => Ok(()),
    }
}

fn delete(client: &mut Client, database: u64, staged: &str) -> anyhow::Result<()> {
    let key = staged.as_bytes();
    let deleted =
        client.retry_on((database, key), |connection| connection.call::<()>(&commands::delete(key)));
    unless_refused(deleted, Refusal::is_permanent).map(drop)
}

/// Builds the value under the name `staged`. Only its first piece is given an expiry. If that key is evicted or flushed
/// half way, the remaining pieces make one without an expiry, by which the loss is noticed.
fn build(connection: &mut Connection, record: &Record, staged: &str, now: UnixMillis) -> anyhow::Result<()> {
    let mut pieces =
        commands::in_pieces(&record.value, staged.as_bytes(), now).map(|it| it.get_packed_command());
    let mut expire = cmd("EXPIRE").arg(staged).arg(STAGED_SECONDS).clone();
    send::in_order(connection, pieces.next().into_iter(), Some(&expire.get_packed_command()))?;
    send::in_order(connection, pieces, Some(&expire.arg("XX").get_packed_command()))?;
    let text = "it was evicted or flushed before its last piece had arrived".to_owned();
    ensure!(connection.call::<i64>(cmd("PTTL").arg(staged))? > 0, Refusal { code: "ERR".to_owned(), text });
    Ok(())
}

/// Gives the staged value the record's expiry, blessing and name, in one transaction with the commands of `stamping`.
fn rename(
    connection: &mut Connection,
    record: &Record,
    staged: &str,
    existing: Existing,
    stamping: Vec<Vec<u8>>,
) -> anyhow::Result<Outcome> {
    let expiry = match record.expires_at {
        Some(at) => cmd("PEXPIREAT").arg(staged).arg(at.0).clone(),
        None => cmd("PERSIST").arg(staged).clone(),
    };
    let name = if existing == Existing::Replace { "RENAME" } else { "RENAMENX" };
    let blessing = record.is_blessed.then(|| cmd("BLESS").arg("SET").arg(staged).arg(NO_EVICT).clone());
    let rename = cmd(name).arg(staged).arg(&record.key[..]).clone();
    let own =
        Vec::from_iter([&expiry].into_iter().chain(&blessing).chain([&rename]).map(Cmd::get_packed_command));
    let renaming = Duration::from_secs((record.value.stored_len() / RENAMED_BYTES_PER_SECOND) as u64);
    connection.set_timeout(SILENCE_MAX + renaming)?;
    let replies = connection.transaction(own.iter().chain(&stamping));
    connection.set_timeout(SILENCE_MAX)?;
    Ok(match replies?.swap_remove(own.len() - 1) {
        Ok(Value::Int(0)) => Outcome::Exists,
        Ok(_) => Outcome::Written,
        Err(refusal) => Outcome::RefusedWithStamp(refusal),
    })
}
