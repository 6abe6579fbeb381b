//! The separate Sentinel port, and what it allows without a login.

use tercet_config::{Config, Secret};
use tercet_session::Session;
use tercet_session::clients::{Peer, Port};
use tercet_session::command::server::announce_switch;
use tercet_session::command::table::TABLE;

use super::cluster::frontend;
use super::support::TestServer;
use crate::handover::{SavedSession, subscriptions};

pub(super) fn with_standby(change: impl FnOnce(&mut Config)) -> TestServer {
    let server = TestServer::with(change);
    server.gateway.failover.set_frontends(vec![
        frontend("a", "10.0.0.1:6379", true, true),
        frontend("b", "10.0.0.2:6379", false, true),
    ]);
    server
}

fn with_password(is_open: bool) -> TestServer {
    with_standby(|config| (config.password, config.sentinel_open) = (Some(Secret::new("secret")), is_open))
}

/// Sends every command to `port` without logging in. Returns the sorted names of those that are refused
/// neither as unknown nor for the missing login.
async fn admitted(server: &TestServer, port: Port) -> String {
    let mut names = Vec::new();
    for entry in TABLE.entries().iter().filter(|entry| entry.spec.run.is_some()) {
        let arguments = usize::from(entry.spec.arity.unsigned_abs()).saturating_sub(entry.words);
        let command = entry.name.replace('|', " ") + &" 1".repeat(arguments);
        let reply = server.connect_to(port).answer(&command).await;
        let refusals =
            ["-NOAUTH", "-EXECABORT Transaction discarded because of: NOAUTH", "-ERR unknown command"];
        if !refusals.iter().any(|refusal| reply.starts_with(refusal)) {
            names.push(entry.name);
        }
    }
    names.sort_unstable();
    names.join(" ")
}

#[tokio::test]
async fn only_the_sentinel_port_describes_masters_in_info() {
    let server = with_standby(|config| config.sentinel_listen = Some(([127, 0, 0, 1], 26379).into()));
    let info = server.connect_to(Port::Sentinel).answer("INFO").await;
    for line in [
        "tcp_port:26379",
        "sentinel_masters:2",
        "master1:name=mymaster,status=ok,address=10.0.0.1:6379,slaves=0,sentinels=2",
    ] {
        assert!(info.lines().any(|found| found == line), "{line} in {info}");
    }
    for port in [Port::Data, Port::Combined] {
        assert_eq!(server.connect_to(port).answer("INFO sentinel").await, "");
    }
}

#[tokio::test]
async fn an_open_port_admits_discovery_and_no_other_command() {
    assert_eq!(admitted(&with_password(false), Port::Sentinel).await, "auth quit");
    let server = with_password(true);
    for port in [Port::Data, Port::Combined] {
        assert_eq!(admitted(&server, port).await, "auth quit reset");
    }
    assert_eq!(
        admitted(&server, Port::Sentinel).await,
        "auth client|getname client|id client|setinfo client|setname client|tracking hello info ping psubscribe \
         punsubscribe quit role sentinel|ckquorum sentinel|get-master-addr-by-name sentinel|help sentinel|master sentinel|masters \
         sentinel|myid sentinel|replicas sentinel|sentinels sentinel|slaves unsubscribe"
    );
    assert_eq!(server.gateway.failover.master_names(), [""; 0]);
}

#[tokio::test]
async fn info_shows_only_the_masters_until_the_client_logs_in() {
    let mut client = with_password(true).connect_to(Port::Sentinel);
    client.play("HELLO 2 => [server… \n HELLO 2 AUTH default wrong => -WRONGPASS…").await;
    let masters = client.answer("INFO sentinel").await;
    assert_eq!(
        client.answer("INFO everything keyspace stats").await,
        format!("# Server\r\nredis_version:7.2.4\r\nredis_mode:sentinel\r\n\r\n{masters}")
    );
    client.play("AUTH secret => OK \n INFO stats => # Stats… \n SENTINEL FAILOVER x => OK").await;
}

#[tokio::test]
async fn a_client_without_a_login_hears_only_of_failovers_whatever_the_default_user_may() {
    let server = with_password(true);
    let (mut client, mut admin) = (server.connect_to(Port::Sentinel), server.connect());
    client
        .play(
            "SUBSCRIBE +switch-master news => -NOAUTH…
             SUBSCRIBE +switch-master => [subscribe +switch-master 1]",
        )
        .await;
    admin.play("AUTH secret => OK \n PUBLISH news x => 0 \n ACL SETUSER default resetchannels => OK").await;
    client.play("PING => [pong…").await;
    announce_switch(&server.gateway, "a:1", "b:2");
    assert_eq!(client.next_answer().await, "[message +switch-master tercet a 1 b 2]");
}

#[tokio::test]
async fn patterns_at_the_sentinel_port_match_only_its_events() {
    let server = with_password(true);
    let (mut anonymous, mut known) = (server.connect_to(Port::Sentinel), server.connect_to(Port::Sentinel));
    anonymous.play("CLIENT TRACKING ON BCAST => OK \n PSUBSCRIBE * => [psubscribe * 1]").await;
    known.play("AUTH secret => OK \n PSUBSCRIBE * => [psubscribe * 1]").await;
    server
        .connect()
        .play(
            "AUTH secret => OK
             CONFIG SET notify-keyspace-events KEA => OK
             SET private 1 => OK
             PUBLISH orders private => 0
             PUBLISH +orders private => 0",
        )
        .await;
    assert_eq!(server.gateway.hub().tracking().totals().clients, 0);
    announce_switch(&server.gateway, "a:1", "b:2");
    for client in [&mut anonymous, &mut known] {
        assert_eq!(client.next_answer().await, "[pmessage * +switch-master tercet a 1 b 2]");
        assert_eq!(client.next_answer().await, "[pmessage * +switch-master mymaster a 1 b 2]");
        client.play("PUNSUBSCRIBE => [punsubscribe * 0]").await;
    }
    server.connect().play("AUTH secret => OK \n PUBLISH +switch-master x => 0").await;
}

#[tokio::test]
async fn a_client_without_a_login_may_have_only_a_few_short_patterns() {
    let mut client = with_password(true).connect_to(Port::Sentinel);
    client.play(&format!("PSUBSCRIBE {} => -NOAUTH…", "*".repeat(65))).await;
    for n in 1..=32 {
        client.play(&format!("PSUBSCRIBE {n}* => [psubscribe {n}* {n}]")).await;
    }
    client.play("PSUBSCRIBE * => -NOAUTH…").await;
}

#[tokio::test]
async fn a_pattern_without_a_login_is_restored() {
    let server = with_password(true);
    let gateway = &server.gateway;
    let registration = gateway.clients.enter(Peer { port: Port::Sentinel, ..Peer::default() });
    let mut session = Session::new(registration.client.clone(), gateway);
    let saved = SavedSession::of(&session, gateway);
    saved.restore(&mut session, [("*".into(), 2)].into_iter().collect(), gateway).await.unwrap();
    assert_eq!(Vec::from_iter(subscriptions(&session)), [("*".into(), 2)]);
}

#[tokio::test]
async fn the_probe_of_stackexchange_redis_finds_no_sentinel_at_the_data_port() {
    const REFUSED: &str = "SENTINEL MASTERS => -ERR unknown command 'SENTINEL'…";
    const ANSWERED: &str = "SENTINEL MASTERS => [[name tercet…";
    const NAMED: &str = "CLIENT SETINFO lib-name SE.Redis-azure => OK";
    let server = with_standby(|_| {});
    server.connect().ok("ACL SETUSER shop on nopass ~* +@all -@dangerous").await;
    server.connect().ok("ACL SETUSER watcher on nopass +@all -config").await;
    for (port, user, before, expected) in [
        (Port::Combined, "shop", NAMED, REFUSED),
        // The application may have turned INFO off in the library.
        (Port::Combined, "default", NAMED, REFUSED),
        (Port::Combined, "shop", "CONFIG GET databases => -NOPERM…", REFUSED),
        (Port::Combined, "watcher", "CONFIG GET databases => -NOPERM…", ANSWERED),
        (Port::Combined, "shop", "CLIENT SETINFO lib-name redis-py => OK", ANSWERED),
        (Port::Combined, "shop", "", ANSWERED),
        (Port::Sentinel, "shop", NAMED, ANSWERED),
    ] {
        server.connect_to(port).play(&format!("AUTH {user} x => OK \n {before} \n {expected}")).await;
    }
}

#[tokio::test]
async fn a_client_without_a_login_subscribes_to_all_the_channels_of_lettuce_at_once() {
    let subscribe = crate::testing::frame(
        '*',
        "SUBSCRIBE +switch-master +slave +sdown -sdown -odown +sentinel +elected-leader +reset-master \
         +convert-to-slave +role-change fix-slave-config failover-end failover-end-for-timeout",
    );
    let mut client = with_password(true).connect_to(Port::Sentinel);
    client.send(&subscribe).await;
    while client.line().await != ":13" {}
    for (is_open, port) in [(false, Port::Sentinel), (true, Port::Data)] {
        let mut client = with_password(is_open).connect_to(port);
        client.send(&subscribe).await;
        assert_eq!(client.line().await, "-ERR Protocol error: unauthenticated multibulk length");
    }
}
