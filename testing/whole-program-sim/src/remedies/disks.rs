//! Drills for disks that lack space. How PostgreSQL reuses the room of deleted rows is beyond the simulation.

use std::sync::Arc;
use std::time::Duration;

use tercet_monitoring::symptom::Name;
use tokio::time::{Instant, sleep};

use super::drill::{Drill, FRONTENDS, MINUTE, Outcome, W1, W2};
use crate::clients::recovery::retry;
use crate::disk::{Capacity, ColdRows, Disk};
use crate::world::Action;

/// The time in which written keys reach all their disks.
const SETTLING_TIME: Duration = Duration::from_secs(2);
/// The keys that fill the disks. They are far larger than the drill's other values, which take no simulated space but
/// need room when they are copied.
const BALLAST_KEYS: usize = 48;
const BALLAST_BYTES: usize = 300_000;
/// Small keys that together take several times a disk's reserve.
const SMALL_KEYS: usize = 600;
const SMALL_BYTES: usize = 200;
/// Room for the repair of one round of writes and for the differences between the workers' shares, but not for a third of
/// a lost worker's ballast.
const SOME_ROOM_BYTES: u64 = 3_000_000;
/// Twice the fewest tombstones for which a partition gets a collection.
const TOMBSTONES: usize = 64;

/// Writes the ballast, and limits the disks of these workers so that `free_bytes` are left.
async fn fill(drill: &Drill, workers: &[usize], free_bytes: u64) -> Outcome {
    fill_with(drill, (BALLAST_KEYS, BALLAST_BYTES), workers, free_bytes).await
}

/// Like [`fill`], with a ballast of `keys` values of `len` bytes.
async fn fill_with(
    drill: &Drill,
    (keys, len): (usize, usize),
    workers: &[usize],
    free_bytes: u64,
) -> Outcome {
    for n in 0..keys {
        drill.command(&format!("SET ballast:{n} {}", "b".repeat(len))).await?;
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

pub(super) async fn delete_small(drill: &mut Drill) -> Outcome {
    delete_from_full(drill, SMALL_KEYS, SMALL_BYTES).await
}

pub(super) async fn delete_large(drill: &mut Drill) -> Outcome {
    delete_from_full(drill, BALLAST_KEYS, BALLAST_BYTES).await
}

async fn delete_from_full(drill: &mut Drill, keys: usize, len: usize) -> Outcome {
    fill_with(drill, (keys, len), &drill.run.workers(), Capacity::RESERVE_BYTES / 4).await?;
    drill.await_condition(Name::GrowthRefused).await?;
    drill.await_condition(Name::DiskNearlyFull).await?;
    for n in 0..keys * 3 / 4 {
        drill.command(&format!("DEL ballast:{n}")).await?;
    }
    Ok(())
}

pub(super) async fn drain_full(drill: &mut Drill) -> Outcome {
    fill(drill, &[W1], Capacity::RESERVE_BYTES / 4).await?;
    drill.await_condition(Name::DiskNearlyFull).await?;
    drill.await_condition(Name::LossWouldNotFit).await?;
    drill.order("/admin/workers/w1/drain").await?;
    drill.await_handover("w1").await?;
    drill.run.act(W1, Action::Terminate);
    Ok(())
}

/// Leaves all disks room for clients' writes, and `room_bytes` for copies.
async fn tighten(drill: &mut Drill, room_bytes: u64) -> Outcome {
    fill(drill, &drill.run.workers(), Capacity::RESERVE_BYTES * 3 / 2 + room_bytes).await?;
    drill.await_condition(Name::LossWouldNotFit).await
}

pub(super) async fn enlarge_before_loss(drill: &mut Drill) -> Outcome {
    tighten(drill, 0).await?;
    drill.await_condition(Name::DiskFilling).await?;
    enlarge(drill);
    Ok(())
}

pub(super) async fn add_before_loss(drill: &mut Drill) -> Outcome {
    tighten(drill, SOME_ROOM_BYTES).await?;
    drill.start_spare("new", &Disk::new("new"));
    Ok(())
}

pub(super) async fn delete_before_loss(drill: &mut Drill) -> Outcome {
    tighten(drill, 0).await?;
    delete_most(drill).await
}

async fn delete_most(drill: &Drill) -> Outcome {
    let keys = Vec::from_iter((0..BALLAST_KEYS * 3 / 4).map(|n| format!("ballast:{n}")));
    drill.command(&format!("DEL {}", keys.join(" "))).await
}

/// Loses a worker whose share does not fit on the other disks.
async fn pause_copying(drill: &mut Drill, room_bytes: u64) -> Outcome {
    tighten(drill, room_bytes).await?;
    // The next loss may still not fit after the remedy.
    drill.troubles.clear();
    drill.run.act(W1, Action::Kill);
    drill.await_condition(Name::CopyingPaused).await?;
    drill.await_condition(Name::UnderReplicated).await?;
    drill.write().await
}

pub(super) async fn enlarge_for_copies(drill: &mut Drill) -> Outcome {
    pause_copying(drill, 0).await?;
    enlarge(drill);
    Ok(())
}

pub(super) async fn delete_for_copies(drill: &mut Drill) -> Outcome {
    pause_copying(drill, 0).await?;
    delete_most(drill).await
}

/// In PostgreSQL, deleted keys take room until their tombstones are collected. A new frontend must collect those of the
/// partitions that have all their replicas, although the dead worker stays in the ring.
pub(super) async fn delete_after_failover(drill: &mut Drill) -> Outcome {
    pause_copying(drill, 0).await?;
    for frontend in FRONTENDS {
        drill.restart_frontend(frontend, |_| ()).await;
    }
    let (dead, alive) = (drill.run.disk(W1), drill.run.disk(W2));
    let mut keys = alive.rows().into_iter().map(|row| row.key);
    let key = keys.find(|key| key.as_bytes().starts_with(b"ballast:") && !dead.holds(key));
    let key = key.ok_or("the dead worker has all of the ballast")?;
    // A few tombstones would be left to the routine comparison, so its partition gets a whole batch.
    let tag = format!("{{{}}}", String::from_utf8_lossy(key.as_bytes()));
    for n in 0..TOMBSTONES {
        drill.insist(&format!("SET {tag}{n} v")).await?;
    }
    sleep(SETTLING_TIME).await;
    drill
        .command(&format!("DEL{}", String::from_iter((0..TOMBSTONES).map(|n| format!(" {tag}{n}")))))
        .await?;
    let collected = || async {
        let left = alive.rows().iter().filter(|row| row.key.as_bytes().starts_with(tag.as_bytes())).count();
        if left < TOMBSTONES / 2 { Ok(()) } else { Err(format!("{left} tombstones are not collected")) }
    };
    retry(Instant::now() + MINUTE, collected).await?;
    delete_most(drill).await
}

pub(super) async fn add_for_copies(drill: &mut Drill) -> Outcome {
    pause_copying(drill, 0).await?;
    drill.start_spare("new", &Disk::new("new"));
    Ok(())
}

pub(super) async fn return_for_copies(drill: &mut Drill) -> Outcome {
    pause_copying(drill, SOME_ROOM_BYTES).await?;
    drill.run.act(W1, Action::Start);
    Ok(())
}
