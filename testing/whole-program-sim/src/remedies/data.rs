//! Drills for data that has outgrown a limit, or is damaged.

use std::time::Duration;

use tercet_common::{Content, Row};
use tercet_monitoring::symptom::Name;
use tokio::time::sleep;

use super::drill::{Drill, FRONTENDS, Outcome, W1, W2};
use crate::faults::order_at;
use crate::world::Action;

/// The time in which written keys reach all their disks.
const SETTLING_TIME: Duration = Duration::from_secs(5);
const DOCUMENTS: usize = 300;

/// Exceeds `maxmemory` with a key that is larger than the writes of the final check, and then sends `remedy`.
pub(super) async fn at_maxmemory(drill: &mut Drill, remedy: &str) -> Outcome {
    drill.command(&format!("SET ballast {}", "b".repeat(3 << 20))).await?;
    drill.command("CONFIG SET maxmemory 4mb").await?;
    drill.await_condition(Name::MaxmemoryReached).await?;
    drill.command(remedy).await
}

pub(super) async fn evict(drill: &mut Drill) -> Outcome {
    at_maxmemory(drill, "CONFIG SET maxmemory-policy allkeys-lru").await?;
    // The first values are the least recently used.
    drill.rounds.clear();
    Ok(())
}

/// Fills the memory for search indexes, until documents are refused.
async fn fill_indexes(drill: &mut Drill) -> Outcome {
    for frontend in FRONTENDS {
        drill.restart_frontend(frontend, |config| config.search_memory_bytes = Some(256 << 10)).await;
    }
    drill.insist("FT.CREATE words PREFIX 1 doc: SCHEMA text TEXT").await?;
    for document in 0..DOCUMENTS {
        let words = Vec::from_iter((0..200).map(|word| format!("d{document}w{word}")));
        if drill.call(&format!("HSET\tdoc:{document}\ttext\t{}", words.join(" "))).await.is_error("OOM") {
            break;
        }
    }
    drill.await_condition(Name::SearchImpaired).await
}

pub(super) async fn drop_index(drill: &mut Drill) -> Outcome {
    fill_indexes(drill).await?;
    drill.command("FT.DROPINDEX words").await?;
    drill.insist("HSET doc:last text last").await
}

pub(super) async fn raise_search_memory(drill: &mut Drill) -> Outcome {
    fill_indexes(drill).await?;
    for frontend in FRONTENDS {
        drill.restart_frontend(frontend, |config| config.search_memory_bytes = Some(64 << 20)).await;
    }
    drill.insist("HSET doc:last text last").await?;
    drill.insist("FT.SEARCH words last NOCONTENT").await
}

/// Damages a small and a large string of the first round on these workers, and returns their rows.
async fn damage(drill: &Drill, workers: &[usize], change: fn(&mut Row)) -> Vec<Row> {
    let round = drill.rounds[0];
    let keys = [format!("small:{round}:0"), format!("string:{round}")];
    let mut rows = drill.run.disk(W1).rows();
    rows.retain(|row| keys.iter().any(|key| key.as_bytes() == row.key.as_bytes()));
    assert_eq!(rows.len(), keys.len(), "the keys have reached the disk");
    for worker in workers {
        for row in &rows {
            drill.run.disk(*worker).memory.damage_row((row.key.partition(), row.key.hash()), change);
        }
        // The worker's cache would hide the damage.
        drill.run.act(*worker, Action::RestartDatabase);
        sleep(SETTLING_TIME).await;
    }
    rows
}

fn name(row: &Row) -> String {
    String::from_utf8_lossy(row.key.as_bytes()).into_owned()
}

async fn scrub(rows: &[Row]) {
    for row in rows {
        order_at(FRONTENDS[0], "POST", &format!("/admin/scrub?partition={}", row.key.partition().get()))
            .await;
    }
}

pub(super) async fn return_intact_copy(drill: &mut Drill) -> Outcome {
    sleep(SETTLING_TIME).await;
    drill.run.act(W2, Action::Kill);
    for row in damage(drill, &[W1], |row| row.ballot.seq ^= 1).await {
        drill.call(&format!("GET {}", name(&row))).await;
    }
    drill.await_condition(Name::DamageBlocksKeys).await?;
    drill.await_condition(Name::DamageUnrepaired).await?;
    drill.run.act(W2, Action::Start);
    Ok(())
}

pub(super) async fn replace_damaged_keys(drill: &mut Drill) -> Outcome {
    sleep(SETTLING_TIME).await;
    let rows =
        damage(drill, &drill.run.workers(), |row| row.content = Content::string(b"?".to_vec(), None)).await;
    scrub(&rows).await;
    drill.await_condition(Name::DamageUnrepaired).await?;
    drill.command(&format!("SET {} new", name(&rows[0]))).await?;
    drill.command(&format!("DEL {}", name(&rows[1]))).await?;
    scrub(&rows).await;
    drill.rounds.clear();
    Ok(())
}
