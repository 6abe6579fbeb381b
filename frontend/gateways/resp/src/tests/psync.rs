//! The handshakes of the tools that read the replication stream.

use tercet_session::clients::Peer;
use tercet_session::{Session, SyncOptions};

use super::support::TestServer;
use crate::handover::{SavedSession, Subscriptions};
use crate::testing::TestClient;

/// Starts a test server that serves followers, and writes the snapshot files for them in `dir`.
async fn source(dir: &std::path::Path) -> TestServer {
    let server = TestServer::with(|config| config.snapshot_dir = Some(dir.to_owned()));
    let gateway = server.gateway.clone();
    tokio::spawn(async move { gateway.replication().serve(None).await });
    tokio::task::yield_now().await;
    server
}

/// Asks for a snapshot as RedisShake does. Returns the offset of the snapshot, and the line that precedes its file.
async fn ask_for_snapshot(follower: &mut TestClient) -> (u64, String) {
    follower.ok("replconf listening-port 0").await;
    follower.send("PSYNC ? -1\r\n").await;
    let reply = follower.line().await;
    assert!(reply.starts_with("+FULLRESYNC "), "{reply}");
    let offset = reply.rsplit(' ').next().unwrap().parse().unwrap();
    loop {
        let line = follower.line().await;
        if !line.trim().is_empty() {
            return (offset, line.trim().to_owned());
        }
    }
}

#[tokio::test]
async fn a_follower_without_capa_eof_gets_the_length_first_and_need_not_acknowledge_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let server = source(dir.path()).await;
    let (mut client, mut follower) = (server.connect(), server.connect());
    // The file takes several chunks.
    let value = "v".repeat(400_000);
    let mut items = Vec::new();
    for database in 0..3 {
        client.ok(&format!("SELECT {database}")).await;
        client.send(crate::testing::frame('*', &format!("SET k {value}"))).await;
        client.expect("+OK\r\n").await;
        items.extend(
            [&[0xfe, database, 0, 1, b'k', 0x80][..], &400_000_u32.to_be_bytes(), value.as_bytes()].concat(),
        );
    }
    let file = [b"REDIS0010", &items[..], b"\xff"].concat();
    let (_, length) = ask_for_snapshot(&mut follower).await;
    assert_eq!(length, format!("${}", file.len() + 8));
    follower.expect(&file).await;
    follower.expect(tercet_commands::rdb::file::CHECKSUM.checksum(&file).to_le_bytes()).await;
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    client.ok("SET later 1").await;
    while follower.line().await != "later" {}
}

/// Checks that the replication offset is above 0 even before any write. RedisShake acknowledges nothing at
/// offset 0, and after a snapshot with an EOF mark the stream waits for an acknowledgement.
#[tokio::test]
async fn the_stream_of_a_cluster_without_writes_does_not_begin_at_offset_zero() {
    let dir = tempfile::tempdir().unwrap();
    let server = source(dir.path()).await;
    let mut follower = server.connect();
    follower.ok("REPLCONF CAPA EOF").await;
    let (offset, announcement) = ask_for_snapshot(&mut follower).await;
    assert!(offset > 0 && announcement.starts_with("$EOF:"), "{offset} {announcement}");
}

#[tokio::test]
async fn a_follower_is_told_if_its_file_cannot_be_made() {
    let not_a_directory = tempfile::NamedTempFile::new().unwrap();
    let server = source(not_a_directory.path()).await;
    let mut follower = server.connect();
    follower.send("PSYNC ? -1\r\n").await;
    assert!(follower.line().await.starts_with("-LOADING its snapshot cannot be stored"));
}

#[tokio::test]
async fn a_request_for_the_stream_of_release_0_5_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let server = source(dir.path()).await;
    let script = "REPLCONF capa eof capa tercet => -ERR the importer or its second site is too old…";
    server.connect().play(script).await;
}

#[tokio::test]
async fn the_options_of_replconf_move_with_their_connection() {
    let dir = tempfile::tempdir().unwrap();
    let server = source(dir.path()).await;
    let gateway = &server.gateway;
    let registrations = [(); 2].map(|()| gateway.clients.enter(Peer::default()));
    let [mut before, mut after] = registrations.each_ref().map(|it| Session::new(it.client.clone(), gateway));
    before.sync = SyncOptions {
        accepts_mark: true,
        file_only: true,
        functions_only: true,
        is_redis_8: true,
        is_valkey_9_1: Some(false),
        listening_port: 6380,
        announced_host: Some("replica.internal".into()),
        site: Some(b"hello".to_vec().into_boxed_slice()),
    };
    let saved = SavedSession::from_bytes(&SavedSession::of(&before, gateway).to_bytes()).unwrap();
    saved.restore(&mut after, Subscriptions::new(), gateway).await.unwrap();
    let moved = &after.sync;
    assert!(moved.accepts_mark && moved.file_only && moved.functions_only && moved.is_redis_8);
    assert_eq!(moved.listening_port, 6380);
    assert_eq!(moved.announced_host.as_deref(), Some("replica.internal"));
    assert_eq!(moved.site, before.sync.site);
}

#[tokio::test]
async fn a_stream_that_releases_encode_differently_follows_the_snapshot_as_commands() {
    let dir = tempfile::tempdir().unwrap();
    let server = source(dir.path()).await;
    let (mut client, mut follower, long) = (server.connect(), server.connect(), "x".repeat(16_378));
    client.play(&format!("XADD k 1-1 f {long} => 1-1")).await;
    follower.ok("REPLCONF capa rdb-channel-repl").await;
    let (_, length) = ask_for_snapshot(&mut follower).await;
    assert!(length[1..].parse::<usize>().unwrap() < long.len(), "{length}");
    follower.skip(length[1..].parse().unwrap()).await;
    while follower.line().await != "XADD" {}
    follower.expect(format!("$1\r\nk\r\n$3\r\n1-1\r\n$1\r\nf\r\n$16378\r\n{long}\r\n")).await;
}

#[tokio::test]
async fn a_follower_of_a_known_release_gets_such_a_stream_in_its_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let server = source(dir.path()).await;
    server.connect().play(&format!("XADD k 1-1 f {} => 1-1", "x".repeat(16_378))).await;
    let mut lengths = Vec::new();
    for option in ["capa psync2", "version 9.1.0", "version 10.0.2", "version 9.0.3"] {
        let mut follower = server.connect();
        follower.ok(&format!("REPLCONF {option}")).await;
        lengths.push(ask_for_snapshot(&mut follower).await.1[1..].parse::<usize>().unwrap());
    }
    assert_eq!(lengths[1..3], [lengths[0] - 1; 2]);
    assert!(lengths[0] > 16_378 && lengths[3] < 100, "{lengths:?}");
}
