//! Drills for disks that lack space. How PostgreSQL reuses the room of deleted rows is beyond the simulation.

use std::sync::Arc;
use std::time::Duration;

use tercet_common::symptom::Name;
use tokio::time::sleep;

use super::drill::{Drill, Outcome, W1};
use crate::disk::{Capacity, ColdRows, Disk};
use crate::world::Action;

/// The time in which written keys reach all their disks.
const SETTLING_TIME: Duration = Duration::from_secs(2);
/// The keys that fill the disks. They are far larger than the drill's other values, which take no simulated space but
/// need room when they are copied.
const BALLAST_KEYS: usize = 48;
const BALLAST_BYTES: usize = 300_000;

/// Writes the ballast, and limits the disks of these workers so that `free_bytes` are left.
async fn fill(drill: &Drill, workers: &[usize], free_bytes: u64) -> Outcome {
    for n in 0..BALLAST_KEYS {
        drill.command(&format!("SET ballast:{n} {}", "b".repeat(BALLAST_BYTES))).await?;
    }
    sleep(SETTLING_TIME).await;
    let rows =
        drill.run.disks.iter().flat_map(Disk::rows).filter(|row| row.key.as_bytes().starts_with(b"ballast:"));
    let cold: ColdRows =
        Arc::new(rows.map(|row| ((row.key.partition(), row.key.hash()), row.ballot)).collect());
    for disk in workers.iter().map(|worker| drill.run.disk(*worker)) {
        let capacity = Capacity::leaving(free_bytes, cold.clone(), disk);
        *disk.capacity.lock() = Some(capacity);
    }
    Ok(())
}

/// Gives each limited disk room for the ballast twice.
fn enlarge(drill: &Drill) {
    for disk in &drill.run.disks {
        disk.capacity
            .lock()
            .iter_mut()
            .for_each(|it| it.total_bytes += (2 * BALLAST_KEYS * BALLAST_BYTES) as u64);
    }
}

pub(super) async fn enlarge_full(drill: &mut Drill) -> Outcome {
    fill(drill, &drill.run.workers(), Capacity::RESERVE_BYTES / 4).await?;
    drill.await_condition(Name::GrowthRefused).await?;
    drill.await_condition(Name::DiskNearlyFull).await?;
    enlarge(drill);
    Ok(())
}

/// Leaves all disks room for clients' writes, but none for copies.
async fn tighten(drill: &mut Drill) -> Outcome {
    fill(drill, &drill.run.workers(), Capacity::RESERVE_BYTES * 3 / 2).await?;
    drill.await_condition(Name::LossWouldNotFit).await
}

pub(super) async fn enlarge_before_loss(drill: &mut Drill) -> Outcome {
    tighten(drill).await?;
    drill.await_condition(Name::DiskFilling).await?;
    enlarge(drill);
    Ok(())
}

pub(super) async fn delete_before_loss(drill: &mut Drill) -> Outcome {
    tighten(drill).await?;
    delete_most(drill).await
}

async fn delete_most(drill: &Drill) -> Outcome {
    let keys = Vec::from_iter((0..BALLAST_KEYS * 3 / 4).map(|n| format!("ballast:{n}")));
    drill.command(&format!("DEL {}", keys.join(" "))).await
}

/// Loses a worker whose share does not fit on the other disks.
async fn pause_copying(drill: &mut Drill) -> Outcome {
    tighten(drill).await?;
    // The next loss may still not fit after the remedy.
    drill.troubles.clear();
    drill.run.act(W1, Action::Kill);
    drill.await_condition(Name::CopyingPaused).await?;
    drill.await_condition(Name::UnderReplicated).await?;
    drill.write().await
}

pub(super) async fn enlarge_for_copies(drill: &mut Drill) -> Outcome {
    pause_copying(drill).await?;
    enlarge(drill);
    Ok(())
}

pub(super) async fn delete_for_copies(drill: &mut Drill) -> Outcome {
    pause_copying(drill).await?;
    delete_most(drill).await
}
