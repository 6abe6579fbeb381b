//! Damages or deletes rows on the first worker's disk, and checks that they are repaired after the faults.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tercet_common::{Content, PartitionId, UnixMillis};
use tercet_ring::ring::REPLICAS;

use crate::clients::http;
use crate::os::random::{chance, pick, within};
use crate::run::Run;
use crate::trace::note;
use crate::world::Action;

/// The record of the damage done to the first worker, which is the only one to be damaged.
#[derive(Default)]
pub(crate) struct Victim {
    /// The partitions that were damaged, each with whether a scrub has to be ordered. Holes need none, because
    /// heartbeats name them.
    partitions: Mutex<BTreeMap<PartitionId, bool>>,
}

pub(crate) fn inflict(run: &Run) {
    let (disk, machine) = (&run.disks[0].memory, run.scenario.worker_machines().start);
    let (places, is_lost) = (disk.places(), chance(0.3));
    for _ in 0..places.len().min(within(1..=12)) {
        let place = pick(&places);
        note!("FAULT Damage of {}: {place:?}, lost: {is_lost}", run.scenario.name(machine));
        *run.victim.partitions.lock().entry(place.0).or_default() |= !is_lost;
        match within(0..4) {
            _ if is_lost => disk.lose_row(place, chance(0.5)),
            0 => disk.damage_row(place, |row| row.ballot.seq ^= 1 << within(0..40)),
            1 => disk.damage_row(place, |row| row.content = row.content.expiring(Some(UnixMillis(1)))),
            _ => disk.damage_row(place, |row| row.content = Content::string(b"-1".to_vec(), None)),
        }
    }
    // A restart of the database empties the worker's cache, which would hide the damage.
    if is_lost || chance(0.7) {
        run.act(machine, Action::RestartDatabase);
    }
}

pub(crate) async fn is_repaired(run: &Run) -> Result<(), String> {
    let partitions = run.victim.partitions.lock().clone();
    for (id, needs_order) in partitions {
        if needs_order {
            let path = format!("/admin/scrub?partition={}", id.get());
            match http::request(within(0..run.scenario.frontends), "POST", &path).await {
                Some((200, body)) if body.contains(r#""left":0"#) => {
                    run.victim.partitions.lock().insert(id, false)
                }
                other => return Err(format!("{path} gave {other:?}")),
            };
        }
        // With more workers, the victim may have handed the partition over.
        if run.scenario.workers == REPLICAS && !run.disks[0].memory.is_whole(id) {
            return Err(format!("partition {} is still damaged", id.get()));
        }
    }
    Ok(())
}
