//! Tests of a whole frontend over real workers, whose in-memory disks are short of space or damaged.

use tercet_common::{Content, Database, Key, Row};
use tercet_core::transactions::names::Names;
use tercet_worker::Worker;
use tercet_worker::store::{MemoryDisk, Room};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::roles::{connect, empty_disks, read_to_end, start_on, until};
use crate::Frontend;

async fn start(disks: &[MemoryDisk; 3]) -> (Frontend, Vec<Worker>) {
    let (mut frontends, workers) = start_on(disks, 1, |_| {}, |_| {}).await;
    (frontends.remove(0), workers)
}

async fn stop(frontend: Frontend, workers: Vec<Worker>) {
    frontend.stop().await;
    for worker in workers {
        worker.stop().await.unwrap();
    }
}

/// Writes a key that none of the disks has yet, until all of them have it.
async fn until_all_workers_store(frontend: &Frontend, disks: &[MemoryDisk; 3], name: &'static str) {
    let key = Key::new(Database::ZERO, name).unwrap();
    until(async || {
        connect(frontend).await.answer(&format!("SET {name} v")).await == "OK"
            && disks.iter().all(|disk| disk.peek(key.partition(), key.hash()).row.is_some())
    })
    .await;
}

/// The worker that is short of space has missed a large value, and repair may not copy it there. Then another worker
/// stops, so that a quorum needs this one.
#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_worker_without_room_for_copies_takes_the_pieces_that_a_put_needs() {
    let (key, value) = (Key::new(Database::ZERO, "large").unwrap(), "v".repeat(1_200_000));
    for command in ["EXPIRE large 1000 => 1", "GETRANGE large -2 -1 => vv"] {
        let disks = empty_disks();
        let (frontend, mut workers) = start(&disks).await;
        until_all_workers_store(&frontend, &disks, "first").await;
        workers.remove(2).stop().await.unwrap();
        let set = tercet_resp::testing::frame('*', &format!("SET large {value}"));
        connect(&frontend).await.ask(&set, "+OK\r\n").await;
        // The frontend would go on sending the client's bytes to the third worker.
        stop(frontend, workers).await;

        disks[2].set_room(Room::default());
        let (frontend, mut workers) = start(&disks).await;
        until_all_workers_store(&frontend, &disks, "second").await;
        let has_value = || disks[2].peek(key.partition(), key.hash()).row.is_some();
        assert!(!has_value(), "a repair has ignored the lack of room");
        workers.remove(0).stop().await.unwrap();
        connect(&frontend).await.play(command).await;
        assert!(has_value(), "{command}");
        stop(frontend, workers).await;
    }
}

/// Damages each of the keys in two ways: once so that it fails its checksum, and once so that it passes but does
/// not decode.
#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn the_status_names_recover_if_the_log_or_the_numbering_is_damaged_on_all_copies() {
    const LOG: Names = Names::UNSHARDED;
    let check = async |key: Key, what: &str, passes_checksum: bool| {
        let disks = empty_disks();
        let (frontend, workers) = start(&disks).await;
        until_all_workers_store(&frontend, &disks, "first").await;
        stop(frontend, workers).await;
        let head = disks.iter().find_map(|disk| disk.peek(LOG.partition(), LOG.head().hash()).row).unwrap();
        let with = |text| Row {
            key: key.clone(),
            content: Content::string(text, None),
            checksum: None,
            ..head.clone()
        };
        let checksum = with(if passes_checksum { "rotten" } else { "intact" }).with_checksum().checksum;
        disks.iter().for_each(|disk| disk.plant(Row { checksum, ..with("rotten") }, key.hash()));

        let (frontend, workers) = start(&disks).await;
        until(async || {
            let mut socket = TcpStream::connect(frontend.addresses.rest).await.unwrap();
            socket.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").await.unwrap();
            let answer = read_to_end(socket).await;
            answer.contains(&format!("{what} is damaged"))
                && answer.contains("`tercet recover` is the way out")
        })
        .await;
        stop(frontend, workers).await;
    };
    let keys = [(LOG.head(), "the transaction log"), (LOG.numbering(), "the numbering of the databases")];
    for (key, what) in keys {
        for passes_checksum in [false, true] {
            check(key.clone(), what, passes_checksum).await;
        }
    }
}
