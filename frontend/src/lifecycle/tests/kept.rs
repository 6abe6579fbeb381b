//! Tests of whole frontends that leave out settings which their cluster has had.

use tercet_config::{Config, Secret};
use tercet_harness::ports::free_port;
use tercet_worker::Worker;
use tercet_worker::store::memory::MemoryDisk;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use super::roles::{connect, empty_disks, read_to_end, start_on, until};
use crate::Frontend;

async fn start(
    disks: &[MemoryDisk; 3],
    count: usize,
    configure: impl FnMut(&mut Config),
) -> (Vec<Frontend>, Vec<Worker>) {
    start_on(disks, count, configure, |_| {}).await
}

async fn stop((frontends, workers): (Vec<Frontend>, Vec<Worker>)) {
    futures_util::future::join_all(frontends.into_iter().map(Frontend::stop)).await;
    for worker in workers {
        worker.stop().await.unwrap();
    }
}

/// Waits until a new connection gets this answer to the last of these commands.
async fn until_answer(frontend: &Frontend, commands: &[&str], expected: &str) {
    until(async || {
        let (mut client, mut last) = (connect(frontend).await, String::new());
        for command in commands {
            last = client.answer(command).await;
        }
        last == expected
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: starts clusters of its own"]
async fn frontends_without_settings_keep_the_password_the_databases_and_config_set() {
    for shards in [1, 2] {
        let disks = empty_disks();
        let cluster = start(&disks, 2, |config| {
            (config.password, config.shards) = (Some(Secret::new("pw")), Some(shards));
            config.collection_len_max = 5;
            config.databases = if shards == 1 { 32 } else { 1 };
            (config.dataset_bytes_max, config.eviction_policy) = (1, "allkeys-lru".parse().unwrap());
        })
        .await;
        until_answer(&cluster.0[0], &["AUTH pw", "CONFIG SET maxmemory 0"], "OK").await;
        until_answer(&cluster.0[1], &["AUTH pw", "CONFIG GET maxmemory"], "[maxmemory 0]").await;
        stop(cluster).await;

        let cluster = start(&disks, 2, |_| {}).await;
        for frontend in &cluster.0 {
            let databases = if shards == 1 { "[databases 32]" } else { "[databases 1]" };
            until_answer(frontend, &["AUTH pw", "CONFIG GET databases"], databases).await;
            until_answer(frontend, &["AUTH pw", "CONFIG GET maxmemory"], "[maxmemory 0]").await;
            until_answer(frontend, &["DBSIZE"], "-NOAUTH Authentication required.").await;
        }
        stop(cluster).await;
    }
}

#[tokio::test]
#[ignore = "slow: starts clusters of its own"]
async fn a_frontend_without_the_archive_ends_as_a_standby_and_when_it_is_alone() {
    let (disks, place) = (empty_disks(), tempfile::tempdir().unwrap());
    let archive = place.path().to_str().unwrap().parse().ok();
    let cluster = start(&disks, 1, |config| config.archive.clone_from(&archive)).await;
    until_answer(&cluster.0[0], &["SET k v"], "OK").await;
    stop(cluster).await;

    for count in [1, 2] {
        let mut archives = [None, archive.clone()].into_iter();
        let (mut frontends, workers) =
            start(&disks, count, |config| config.archive = archives.next().unwrap()).await;
        let refusal = frontends.remove(0).serve().await.unwrap_err().to_string();
        assert!(refusal.contains("`--archive off`"), "{refusal}");
        for frontend in &frontends {
            until_answer(frontend, &["GET k"], "v").await;
        }
        stop((frontends, workers)).await;
    }

    for is_stated in [true, false] {
        let cluster = start(&disks, 1, |config| config.stated.extend(is_stated.then_some("archive"))).await;
        until_answer(&cluster.0[0], &["GET k"], "v").await;
        stop(cluster).await;
    }
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_standby_with_a_password_relays_nothing_until_the_cluster_demands_it() {
    for first in [None, Some("another")] {
        check_standby_with_password(first).await;
    }
}

/// Adds a standby with a password to a cluster that has the password `first`.
async fn check_standby_with_password(first: Option<&'static str>) {
    let (grpc_listen, mut usual) = (free_port().unwrap(), None);
    let name_standby = |worker: &mut tercet_worker::Config| worker.frontends.push(grpc_listen.to_string());
    let configure = |config: &mut Config| {
        config.password = first.map(Secret::new);
        usual = Some(config.clone());
    };
    let (mut frontends, workers) = start_on(&empty_disks(), 1, configure, name_standby).await;
    let login = "AUTH default another";
    until_answer(&frontends[0], &[login, "SET k v"], "OK").await;

    let locked = Config { grpc_listen, password: Some(Secret::new("pw")), ..usual.unwrap() };
    frontends.push(Frontend::start(locked, None, CancellationToken::new()).await.unwrap());
    let rest = frontends[0].addresses.rest;
    until(async || {
        let request =
            b"GET /admin/status HTTP/1.0\r\nhost: localhost\r\nauthorization: Bearer another\r\n\r\n";
        let mut socket = TcpStream::connect(rest).await.unwrap();
        socket.write_all(request).await.unwrap();
        read_to_end(socket).await.contains("its `password` is not one that")
    })
    .await;
    let mut client = connect(&frontends[1]).await;
    client.answer(login).await;
    assert_ne!(client.answer("GET k").await, "v");
    drop(client);

    until_answer(&frontends[0], &[login, "ACL SETUSER default >pw"], "OK").await;
    until_answer(&frontends[1], &["AUTH pw", "GET k"], "v").await;
    stop((frontends, workers)).await;
}
