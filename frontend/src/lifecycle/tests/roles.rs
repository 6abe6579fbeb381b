//! Tests of whole frontends as active frontend and standbys, over real workers whose disks are in memory.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tercet_common::WorkerId;
use tercet_config::{Config, RingWorker, Secret};
use tercet_coordinator::gated::HANG;
use tercet_resp::testing::TestClient;
use tercet_worker::store::memory::MemoryDisk;
use tercet_worker::{Config as WorkerConfig, Worker};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio_util::sync::CancellationToken;

use crate::Frontend;

const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

/// Starts three workers with empty disks, and the given number of frontends. `configure` is called before each frontend
/// starts.
async fn start(frontends: usize, configure: impl FnMut(&mut Config)) -> (Vec<Frontend>, Vec<Worker>) {
    start_on(&empty_disks(), frontends, configure, |_| {}).await
}

pub(super) fn empty_disks() -> [MemoryDisk; 3] {
    ["w1", "w2", "w3"].map(|id| MemoryDisk::new(format!("disk-of-{id}")))
}

/// Starts three workers on `disks`, and the given number of frontends. The closures adjust the settings of each.
pub(super) async fn start_on(
    disks: &[MemoryDisk; 3],
    frontends: usize,
    mut configure: impl FnMut(&mut Config),
    configure_worker: impl Fn(&mut WorkerConfig),
) -> (Vec<Frontend>, Vec<Worker>) {
    let ids = ["w1", "w2", "w3"].map(|id| WorkerId::new(id).unwrap());
    let ring = ids.clone().map(|id| RingWorker { id, virtual_nodes: 8, zone: String::new() });
    let mut config = Config {
        resp_listen: ANY_PORT,
        rest_listen: ANY_PORT,
        grpc_listen: ANY_PORT,
        request_timeout: HANG,
        ..Config::new(ring.into())
    };
    let (mut started, mut workers) = (Vec::new(), Vec::new());
    for _ in 0..frontends {
        configure(&mut config);
        started.push(Frontend::start(config.clone(), None, CancellationToken::new()).await.unwrap());
    }
    for (id, disk) in ids.into_iter().zip(disks) {
        let mut config = WorkerConfig {
            grpc_listen: ANY_PORT,
            metrics_listen: None,
            frontends: started.iter().map(|frontend| frontend.addresses.grpc.to_string()).collect(),
            heartbeat_interval: Duration::from_millis(300),
            ..WorkerConfig::new(id, "")
        };
        configure_worker(&mut config);
        workers.push(Worker::start(config, Arc::new(disk.store()), None).await.unwrap());
    }
    (started, workers)
}

pub(super) async fn connect(frontend: &Frontend) -> TestClient {
    connect_to(frontend.addresses.resp).await
}

async fn connect_to(address: SocketAddr) -> TestClient {
    let (ours, mut theirs) = tokio::io::duplex(4096);
    let mut socket = TcpStream::connect(address).await.unwrap();
    TestClient::over(ours, async move { drop(tokio::io::copy_bidirectional(&mut theirs, &mut socket).await) })
}

pub(super) async fn until(mut is_so: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !is_so().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    // This may include the start of a whole cluster, which takes a test build many seconds on a busy machine.
    tokio::time::timeout(4 * HANG, waiting).await.unwrap();
}

/// Waits until a frontend says that it is active, and returns its index.
async fn active(frontends: &[Frontend]) -> usize {
    let mut index = 0;
    until(async || {
        index = (index + 1) % frontends.len();
        let answer = connect(&frontends[index]).await.answer("SENTINEL GET-MASTER-ADDR-BY-NAME x").await;
        answer == format!("[127.0.0.1 {}]", frontends[index].addresses.resp.port())
    })
    .await;
    index
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn three_frontends_agree_on_one_and_hand_over_without_an_error() {
    let (mut frontends, _workers) = start(3, |_| {}).await;
    let mut clients = Vec::new();
    for frontend in &frontends {
        let mut client = connect(frontend).await;
        until(async || client.answer("SENTINEL CKQUORUM x").await.starts_with("OK 3")).await;
        clients.push(client);
    }
    let mut count = 0;
    let mut count_on = async |clients: &mut [TestClient]| {
        for client in clients {
            count += 1;
            client.play(&format!("INCR n => {count}\nMSET a 1 b {count} => OK")).await;
        }
    };
    let first = active(&frontends).await;
    clients[0].ok("SENTINEL FAILOVER x").await;
    until(async || {
        count_on(&mut clients).await;
        active(&frontends).await != first
            && clients[0].answer("SENTINEL CKQUORUM x").await.starts_with("OK 3")
    })
    .await;

    let second = active(&frontends).await;
    clients.remove(second);
    let stopped = tokio::spawn(frontends.remove(second).stop());
    while !stopped.is_finished() {
        count_on(&mut clients).await;
    }
    count_on(&mut clients).await;
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_frontend_that_cannot_reach_the_active_one_takes_over_when_the_workers_miss_it() {
    // Bound but not listening, so it refuses connections.
    let nowhere = TcpSocket::new_v4().unwrap();
    nowhere.bind(ANY_PORT).unwrap();
    let (mut frontends, _workers) =
        start(2, |config| config.advertise = Some(nowhere.local_addr().unwrap().to_string())).await;
    frontends.remove(active(&frontends).await).stop().await;
    active(&frontends).await;
    connect(&frontends[0]).await.ok("SET k v").await;
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_frontend_that_loses_all_other_parts_sends_its_clients_away() {
    let (mut frontends, workers) = start(2, |_| {}).await;
    let cut_off = frontends.remove(active(&frontends).await);
    let mut client = connect(&cut_off).await;
    until(async || client.answer("SENTINEL CKQUORUM x").await.starts_with("OK 2")).await;
    let mut subscriber = TcpStream::connect(cut_off.addresses.resp).await.unwrap();
    subscriber.write_all(b"SUBSCRIBE news\r\n").await.unwrap();
    subscriber.peek(&mut [0]).await.unwrap();
    frontends.remove(0).stop().await;
    for worker in workers {
        worker.stop().await.unwrap();
    }
    assert!(read_to_end(subscriber).await.contains("subscribe"));
    let joining = TcpStream::connect(cut_off.addresses.resp).await.unwrap();
    assert!(read_to_end(joining).await.starts_with("-LOADING this frontend is cut off"));
}

async fn http(frontend: &Frontend, request: &str) -> String {
    let mut socket = TcpStream::connect(frontend.addresses.rest).await.unwrap();
    socket
        .write_all(format!("{request} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").as_bytes())
        .await
        .unwrap();
    read_to_end(socket).await
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_frontend_with_another_setting_is_named_at_every_frontend() {
    let mut settings = [("a", 32), ("b", 32), ("other", 16)].into_iter();
    let (frontends, _workers) = start(3, |config| {
        let (name, databases) = settings.next().unwrap();
        (config.name, config.databases) = (Some(name.to_owned()), databases);
        config.stated.insert("databases");
    })
    .await;
    let condition = r#""part":"frontend other","cause":"its `databases` is 16, but that of frontend "#;
    for frontend in &frontends {
        until(async || {
            let status = http(frontend, "GET /admin/status").await;
            status.contains(condition) && status.matches("SettingsDiffer").count() == 1
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_shard_on_which_no_command_ends_is_not_ready() {
    let timeout = Duration::from_secs(1);
    let (frontends, _workers) =
        start(1, |config| (config.request_timeout, config.slow_timeout) = (timeout, timeout)).await;
    let (frontend, mut client) = (&frontends[0], connect(&frontends[0]).await);
    until(async || client.answer("SET k v").await == "OK").await;
    client.send("EVAL \"while true do end\" 1 k\r\n").await;
    for request in ["GET /readyz", "GET /readyz?scope=frontend", "GET /admin/status"] {
        until(async || {
            let response = http(frontend, request).await;
            response.contains(r#""ready":false"#) && response.contains("commands on slots 0-16383 wait")
        })
        .await;
    }
    connect(frontend).await.ok("SCRIPT KILL").await;
    until(async || http(frontend, "GET /readyz").await.starts_with("HTTP/1.1 200")).await;
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn logins_and_changes_of_users_wait_for_a_resharding() {
    let (frontends, _workers) = start(2, |_| {}).await;
    let mut clients = [connect(&frontends[0]).await, connect(&frontends[1]).await];
    until(async || clients[0].answer("SENTINEL CKQUORUM x").await.starts_with("OK 2")).await;
    until(async || clients[1].answer("SET k v").await == "OK").await;
    let mut user = 0;
    for count in [2, 3, 1] {
        until(async || {
            http(&frontends[0], &format!("POST /admin/shards?count={count}"))
                .await
                .starts_with("HTTP/1.1 202")
        })
        .await;
        until(async || {
            user += 1;
            clients.reverse();
            clients[0].ok(&format!("ACL SETUSER u{user} on >p +@all")).await;
            clients[1].ok(&format!("AUTH u{user} p")).await;
            http(&frontends[0], "GET /admin/status").await.matches("operations_per_second").count() == count
        })
        .await;
    }
}

pub(super) async fn read_to_end(mut socket: TcpStream) -> String {
    let mut text = String::new();
    tokio::time::timeout(HANG, socket.read_to_string(&mut text)).await.unwrap().unwrap();
    text
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_sentinel_port_is_only_a_sentinel_on_the_active_frontend_and_on_a_standby() {
    let (frontends, _workers) = start(2, |config| config.sentinel_listen = Some(ANY_PORT)).await;
    for (frontend, other) in frontends.iter().zip(frontends.iter().rev()) {
        let mut sentinel = connect_to(frontend.addresses.sentinel.unwrap()).await;
        until(async || sentinel.answer("SENTINEL CKQUORUM x").await.starts_with("OK 2")).await;
        sentinel.play("ROLE => [sentinel [tercet mymaster]] \n GET k => -ERR unknown command …").await;
        assert!(sentinel.answer("INFO").await.contains("redis_mode:sentinel"));
        assert!(sentinel.answer("HELLO").await.contains("mode sentinel"));
        let port = format!("port {} ", other.addresses.sentinel.unwrap().port());
        assert!(sentinel.answer("SENTINEL SENTINELS x").await.contains(&port));
        connect(frontend).await.play("ROLE => [master … \n SENTINEL MASTERS => -ERR unknown command …").await;
    }
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn an_open_sentinel_port_allows_only_discovery_on_both_frontends_and_after_a_failover() {
    const REFUSED: &str =
        "SENTINEL FAILOVER x => -NOAUTH… \n SUBSCRIBE news => -NOAUTH… \n CLIENT LIST => -NOAUTH…";
    let (frontends, _workers) = start(2, |config| {
        (config.sentinel_listen, config.sentinel_open) = (Some(ANY_PORT), true);
        (config.password, config.sentinel_names) = (Some(Secret::new("secret")), vec!["x".into()]);
    })
    .await;
    let (mut clients, mut listeners) = (Vec::new(), Vec::new());
    for frontend in &frontends {
        let mut client = connect_to(frontend.addresses.sentinel.unwrap()).await;
        until(async || client.answer("SENTINEL CKQUORUM x").await.starts_with("OK 2")).await;
        client.play(REFUSED).await;
        assert_eq!(client.answer("INFO stats keyspace").await, "");
        client.play("SUBSCRIBE +switch-master => [subscribe…").await;
        connect(frontend).await.play("PING => -NOAUTH…").await;
        clients.push(client);
        let mut listener = connect_to(frontend.addresses.sentinel.unwrap()).await;
        listener.play("PSUBSCRIBE * => [psubscribe…").await;
        listeners.push(listener);
    }
    connect(&frontends[0]).await.play("AUTH secret => OK \n ACL SETUSER default resetchannels => OK").await;
    let mut admin = connect_to(frontends[0].addresses.sentinel.unwrap()).await;
    admin.play("AUTH secret => OK \n SENTINEL FAILOVER x => OK").await;
    for client in &mut clients {
        let message = tokio::time::timeout(HANG, client.next_answer()).await.unwrap();
        assert!(message.starts_with("[message +switch-master x "), "{message}");
        client.play(REFUSED).await;
    }
    for listener in &mut listeners {
        let message = tokio::time::timeout(HANG, listener.next_answer()).await.unwrap();
        assert!(message.starts_with("[pmessage * +switch-master x "), "{message}");
    }
    connect(&frontends[0])
        .await
        .play("AUTH secret => OK \n ACL SETUSER default allchannels => OK \n PUBLISH news x => 0")
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 6)]
#[ignore = "slow: starts a cluster of its own"]
async fn many_cores_serve_and_count_their_keys() {
    let (frontends, _workers) = start(1, |_| {}).await;
    active(&frontends).await;
    let mut client = connect(&frontends[0]).await;
    for n in 1..=12 {
        client.play(&format!("SET a{n} 1 => OK\nINCR b{n} => 1\nGET a{n} => 1\nDBSIZE => {}", 2 * n)).await;
    }
    // INFO gives a slow count up.
    until(async || client.answer("INFO keyspace").await.contains("db0:keys=24,")).await;
}

#[tokio::test]
async fn health_checks_and_polls_are_answered_while_the_command_thread_computes() {
    use std::io::{Read, Write};

    use tercet_proto::frontends::{PollRequest, Report};

    let (frontends, _workers) = start(1, |_| {}).await;
    until(async || connect(&frontends[0]).await.answer("SET k v").await == "OK").await;
    let addresses = frontends[0].addresses;
    let checks = std::thread::spawn(move || {
        let get = |path| {
            let mut socket = std::net::TcpStream::connect(addresses.rest).unwrap();
            socket.set_read_timeout(Some(HANG)).unwrap();
            write!(socket, "GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
            move || {
                let mut response = String::new();
                socket.read_to_string(&mut response).unwrap();
                assert!(response.starts_with("HTTP/1.1 200"), "{response}");
            }
        };
        let other_request = get("/admin/status");
        get("/healthz")();
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let config = Config::new(Vec::new());
            let peer = tercet_links::peer(&config, &addresses.grpc.to_string()).unwrap();
            let report = Some(Report {
                cluster_id: config.cluster_id,
                program_version: config.version.to_owned(),
                ..Report::default()
            });
            peer.client().poll(PollRequest { report, known_version: 0 }).await.unwrap();
        });
        other_request
    });
    while !checks.is_finished() {
        std::hint::spin_loop();
    }
    tokio::task::spawn_blocking(checks.join().unwrap()).await.unwrap();
}

#[tokio::test]
async fn only_frontends_within_the_upgrade_window_are_answered() {
    use tercet_proto::frontends::{PollRequest, Report};

    let (frontends, _workers) = start(1, |_| {}).await;
    let config = Config::new(Vec::new());
    let peer = tercet_links::peer(&config, &frontends[0].addresses.grpc.to_string()).unwrap();
    let poll = async |version: &str| {
        let (cluster_id, program_version) = (config.cluster_id.clone(), version.to_owned());
        let report = Some(Report { cluster_id, program_version, name: "f2".to_owned(), ..Report::default() });
        peer.client().poll(PollRequest { report, known_version: 0 }).await
    };
    for version in ["", "0.2.0+1a2b3c4", "0.7.0+1a2b3c4"] {
        let refusal = poll(version).await.unwrap_err();
        assert!(
            refusal.message().starts_with("frontend `f2` is too old: releases before 0.8.0"),
            "{refusal}"
        );
    }
    poll("0.8.0+1a2b3c4").await.unwrap();
}

#[tokio::test]
async fn the_status_shows_the_zones_of_the_ring_and_not_those_that_workers_report() {
    let (frontends, _workers) = start(1, |config| config.workers[0].zone = "north".into()).await;
    until(async || http(&frontends[0], "GET /readyz").await.starts_with("HTTP/1.1 200")).await;
    let status = http(&frontends[0], "GET /admin/status").await;
    assert_eq!(status.matches(r#""zone":"north""#).count(), 1, "{status}");
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_leader_that_the_workers_never_chose_does_not_stop_the_cluster() {
    use tercet_proto::frontends::{Claim, PollRequest, Report};

    let (frontends, _workers) = start(1, |_| {}).await;
    active(&frontends).await;
    let config = Config::new(Vec::new());
    let peer = tercet_links::peer(&config, &frontends[0].addresses.grpc.to_string()).unwrap();
    let mut copy = Report {
        cluster_id: config.cluster_id.clone(),
        program_version: config.version.to_owned(),
        claim: Some(Claim { epoch: 99, incarnation: 7, address: ANY_PORT.to_string() }),
        ..Report::default()
    };
    // It calls as a frontend of another cluster at first, and then as one of a copy of this cluster. A poll
    // without news takes a tenth of a second.
    let mut known_version = 0;
    for _ in 0..10 {
        let theirs = peer
            .client()
            .poll(PollRequest { report: Some(copy.clone()), known_version })
            .await
            .unwrap()
            .into_inner();
        (known_version, copy.cluster_identity) = (theirs.version, theirs.cluster_identity);
    }
    assert!(copy.cluster_identity.is_some());
    until(async || connect(&frontends[0]).await.answer("SET k v").await == "OK").await;
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_frontend_with_a_lower_maxmemory_than_the_others_does_not_evict_by_it() {
    let mut limits = [1, 1 << 30].into_iter();
    let (mut frontends, _workers) = start(2, |config| {
        (config.dataset_bytes_max, config.eviction_policy) =
            (limits.next().unwrap(), "allkeys-lru".parse().unwrap());
    })
    .await;
    let mut client = connect(&frontends[0]).await;
    until(async || client.answer("SENTINEL CKQUORUM x").await.starts_with("OK 2")).await;
    client.ok("SET k v").await;
    frontends.remove(1).stop().await;
    client
        .play("CONFIG GET maxmemory => [maxmemory 1073741824]\nGET k => v\nCONFIG SET maxmemory 1 => OK")
        .await;
    until(async || client.answer("EXISTS k").await == "0").await;
}
