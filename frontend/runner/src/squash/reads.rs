//! Reads that share one look into memory, and one read-index check.

use std::sync::Arc;

use futures_util::FutureExt;
use tercet_commands::{Call, Part};
use tercet_common::{Row, UnixMillis};
use tercet_coordinator::transaction::Intent;
use tercet_coordinator::{Coordinator, Need, OpError, Transaction};

use super::Group;
use crate::{Pending, look};

/// Takes the group's reads up to the first key that is not in memory. They take effect at once.
pub(crate) fn take_from_memory(Group { coordinator, calls, replies, .. }: &mut Group) {
    if let Some(found) = look_up(coordinator, calls.iter().map(|(call, _)| call)) {
        let places = calls.iter().map_while(|(call, _)| found.place_of(&call.keys[0].key));
        let mut rows = Vec::with_capacity(calls.len());
        rows.extend(places.map(|at| found.rows()[at].clone()));
        tracing::trace!(commands = rows.len(), "commands share a read");
        coordinator.engine().count_squashed(rows.len() - 1);
        let rest = calls.split_off(rows.len());
        let mut together = std::mem::replace(calls, rest).into_iter().map(|(call, _)| call).zip(rows);
        let (coordinator, now) = (coordinator.clone(), found.now());
        replies.send(found.commit(Vec::new()).map(move |check| {
            // The check may have failed for the sake of a single key.
            let one_by_one = match check {
                Ok(()) => Vec::new(),
                Err(_) => {
                    together.by_ref().map(|(call, row)| confirm(&coordinator, call, row, now)).collect()
                }
            };
            one_by_one
                .into_iter()
                .chain(together.map(move |(call, row)| look::proceed(&coordinator, call, row, now)))
        }));
    }
}

/// The versions of the first keys, as far as they are in memory. `None` if there are none.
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

/// Answers from `row` if a read of its own finds the same version. A newer one will not do, since the
/// client's later commands may have taken effect already.
fn confirm(coordinator: &Coordinator, call: Call, row: Option<Arc<Row>>, now: UnixMillis) -> Pending {
    let (found, coordinator) = (coordinator.outline(call.keys[0].key.clone()), coordinator.clone());
    Pending::later(async move {
        if found.await?.map(|found| found.row.ballot) != row.as_ref().map(|row| row.ballot) {
            return Err(OpError::ReadUnavailable.into());
        }
        look::proceed(&coordinator, call, row, now).await
    })
}
