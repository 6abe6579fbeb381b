//! Runs neighbouring reads of a pipeline together. They take their keys from memory in one look-up, and share
//! one read-index check.

use futures_util::FutureExt;
use tercet_commands::{Call, Part};
use tercet_common::{Ballot, Key, Row};
use tercet_coordinator::transaction::Intent;
use tercet_coordinator::{Coordinator, Need, OpError, Transaction};
use tokio::time::Instant;

use super::{Group, SLICE};
use crate::{Pending, read};

const EAGER_BYTES_MAX: usize = 16 * 1024;

/// The length up to which the time of reading a value is not measured.
const SHORT_BYTES_MAX: usize = 128;

/// Runs the reads at the start of the group, removes them from it, and queues their replies. It stops at the
/// first key that is not in memory, or once the reads have taken long.
pub(crate) fn take_from_memory(Group { coordinator, calls, replies, .. }: &mut Group) {
    let Some(found) = look_up(coordinator, calls.iter().map(|(call, _)| call)) else { return };
    let (mut ran, until) = (Vec::with_capacity(calls.len()), Instant::now() + SLICE);
    let mut rest = std::mem::take(calls).into_iter();
    while let Some(at) = rest.as_slice().first().and_then(|(call, _)| found.place_of(&call.keys[0].key))
        && let Some((call, _)) = rest.next()
    {
        let (key, row) = (call.keys[0].key.clone(), found.rows()[at].clone());
        let ballot = row.as_ref().map(|row| row.ballot);
        let now = found.now();
        if call.keys[0].part != Part::Outline && row.as_ref().is_some_and(|row| is_large(row)) {
            let coordinator = coordinator.clone();
            let reply = Pending::later(async move { read::proceed(&coordinator, call, row, now).await });
            ran.push((key, ballot, reply));
            continue;
        }
        // A read of a short value is too quick to be worth a look at the clock.
        let is_short = row.as_ref().is_none_or(|row| row.content.data_len() <= SHORT_BYTES_MAX);
        let reply = read::proceed(coordinator, call, row, now);
        let is_quick = matches!(reply, Pending::Ready(_)) && (is_short || Instant::now() <= until);
        ran.push((key, ballot, reply));
        if !is_quick {
            break;
        }
    }
    calls.extend(rest);
    tracing::trace!(commands = ran.len(), "commands share a read");
    coordinator.engine().count_squashed(ran.len() - 1);
    let coordinator = coordinator.clone();
    replies.send(found.commit(Vec::new()).map(move |check| {
        Vec::from_iter(ran.into_iter().map(|(key, ballot, reply)| match check {
            Ok(()) => reply,
            // The shared check may have failed because of a single key, so each read is confirmed by itself.
            Err(_) => confirm(&coordinator, key, ballot, reply),
        }))
    }));
}

/// Whether a row is too large for its reply to be built at once. A read of such a row takes its version in
/// order, but builds its reply only when that reply is due to be sent. Otherwise a client that does not read
/// could keep a thousand large replies in memory.
pub(crate) fn is_large(row: &Row) -> bool {
    row.content.data_len() > EAGER_BYTES_MAX
}

/// Takes the versions of the calls' keys from memory, as a read-only transaction, up to the first key that is not
/// there. Returns `None` if there are none.
fn look_up<'a>(
    coordinator: &Coordinator,
    calls: impl Iterator<Item = &'a Call> + Clone,
) -> Option<Transaction> {
    calls.clone().for_each(|call| coordinator.hub().track(call));
    let keys = calls.map(|call| &call.keys[0]);
    let need = if keys.clone().all(|used| used.part == Part::Outline) { Need::Outline } else { Need::Whole };
    let intent = Intent::Squash { required: 0, only_reads: true };
    let found = coordinator.lock(keys.map(|used| used.key.clone()).collect(), need, intent);
    found.now_or_never()?.ok().filter(|found| !found.keys().is_empty())
}

/// Confirms one read after the check that it shared with others has failed. It reads the key again, and gives
/// `reply` only if it finds the same `ballot`. A newer version must not be returned instead, since the
/// client's later commands may have taken effect already.
fn confirm(coordinator: &Coordinator, key: Key, ballot: Option<Ballot>, reply: Pending) -> Pending {
    let found = coordinator.outline(key);
    Pending::later(async move {
        if found.await?.map(|found| found.row.ballot) != ballot {
            return Err(OpError::ReadUnavailable.into());
        }
        reply.await
    })
}
