//! Direct reads that share one look into memory, and one proof that the frontend is active.

use std::future::ready;
use std::sync::Arc;

use futures_util::FutureExt;
use tercet_commands::{Call, Part};
use tercet_coordinator::transaction::Intent;
use tercet_coordinator::{Coordinator, Need, Transaction};

use super::Group;
use crate::{Pending, look};

/// Fewer reads are cheaper alone.
const READS_MIN: usize = 4;

/// Starts a group without waiting. From the first key that is not in memory, each read goes its own way
/// and holds `lone_reads`. Such a read may look at its key much later, so no group may overtake it.
pub(crate) fn start(Group { coordinator, mut calls, replies, .. }: Group, lone_reads: &Arc<()>) {
    if calls.len() >= READS_MIN
        && Arc::strong_count(lone_reads) == 1
        && let Some(found) = look_up(&coordinator, calls.iter().map(|(call, _)| call))
    {
        let places = calls.iter().map_while(|(call, _)| found.place_of(&call.keys[0].key));
        let mut rows = Vec::with_capacity(calls.len());
        rows.extend(places.map(|at| found.rows()[at].clone()));
        tracing::trace!(commands = rows.len(), "commands share a read");
        let rest = calls.split_off(rows.len());
        let mut together = std::mem::replace(&mut calls, rest).into_iter().map(|(call, _)| call);
        let (coordinator, lone_reads) = (coordinator.clone(), Arc::downgrade(lone_reads));
        replies.send(found.commit(Vec::new()).map(move |proof| {
            // The proof may have failed for the sake of a single key.
            let again = match proof {
                Ok(()) => Vec::new(),
                Err(_) => each_alone(&coordinator, &mut together, &lone_reads.upgrade().unwrap_or_default()),
            };
            let proven = together.zip(rows).map(move |(call, row)| look::proceed(&coordinator, call, row));
            again.into_iter().chain(proven)
        }));
    }
    if !calls.is_empty() {
        replies.send(ready(each_alone(&coordinator, calls.into_iter().map(|(call, _)| call), lone_reads)));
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

fn each_alone(
    coordinator: &Coordinator,
    calls: impl Iterator<Item = Call>,
    lone_reads: &Arc<()>,
) -> Vec<Pending> {
    calls.map(|call| crate::read(coordinator, call, lone_reads)).collect()
}
