//! Tests of client connections while the route changes. The frontends share an engine in memory and talk over real
//! gRPC; the tests play the driver's part.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use http::Request;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tercet_config::{CertifiedNames, Config, NameField, Secret};
use tercet_coordinator::gated::{GatedEngine, HANG, engine};
use tercet_resp::socket::PIPELINE_TOO_LONG;
use tercet_resp::testing::{TestClient, counting_pipeline, frame};
use tercet_session::abandonment::StaleInput;
use tercet_session::clients;
use tercet_session::command::server::announce_switch;
use tercet_session::command::table::TABLE;
use tercet_session::gateway::Gateway;
use tercet_tls::grpc;
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::lifecycle::gateways::Gateways;
use crate::lifecycle::relay::uplink::Uplink;
use crate::lifecycle::relay::{self, client};
use crate::lifecycle::{Route, Shared, routes};

/// The location of the active frontend: the one that the clients are connected to (`Here`), or another (`There`).
#[derive(Clone, Copy, Debug)]
pub(super) enum Whereabouts {
    Here,
    There,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Planned(Whereabouts),
    Crash(Whereabouts),
}

use Change::{Crash, Planned};
use Whereabouts::{Here, There};

/// Every kind of change of the active frontend, in an order that begins and ends with it `There`.
pub(super) const TOUR: [Change; 6] =
    [Planned(There), Crash(There), Crash(Here), Planned(There), Planned(Here), Planned(There)];

pub(super) struct Rig {
    pub(super) engine: Arc<GatedEngine>,
    pub(super) front: Arc<Shared>,
    pub(super) active: Option<Arc<Gateways>>,
    address: String,
    keeps_receipts: bool,
    /// The databases that the active frontend reports as caches. Those of its successor are durable.
    caches: Vec<tercet_common::Database>,
}

pub(super) fn config() -> Config {
    Config { cluster_secret: Some(Secret::new("s")), ..Config::new(Vec::new()) }
}

impl Rig {
    pub(super) async fn new(place: Whereabouts) -> Self {
        Self::with(config(), place).await
    }

    pub(super) async fn with(config: Config, place: Whereabouts) -> Self {
        let front = Shared::new(Arc::new(config)).0;
        let mut rig = Self {
            engine: engine().0,
            front,
            active: None,
            address: String::new(),
            keeps_receipts: true,
            caches: Vec::new(),
        };
        rig.change(Planned(place)).await;
        rig
    }

    pub(super) fn gateways(&self) -> Arc<Gateways> {
        let Config { request_timeout, waits_out_stalls, certificate_user, .. } = *self.front.config;
        let config = Config { request_timeout, waits_out_stalls, certificate_user, ..config() };
        let gateway = Gateway::new(Arc::new(config), self.engine.coordinator(), &TABLE, 0);
        Gateways::new(Arc::new(gateway), None)
    }

    pub(super) fn crash(&self) {
        match self.front.route.send_replace(Route::Wait) {
            Route::Relay(uplink) => uplink.give_up(),
            route => assert!(matches!(route, Route::Wait), "it is local"),
        }
    }

    pub(super) async fn change(&mut self, change: Change) {
        self.change_after(change, None).await;
    }

    /// Changes the active frontend. The successor runs the command `first` before any client reaches it.
    async fn change_after(&mut self, change: Change, first: Option<&str>) {
        let (Planned(place) | Crash(place)) = change;
        let next = self.gateways();
        if let Some(old) = self.active.replace(next.clone()) {
            next.inherit(&old.handover_state(String::new()));
            if let Crash(_) = change {
                self.crash();
                old.resp.clients.kill_all();
                self.engine.release();
            } else {
                self.front.route.send_replace(Route::Wait);
                old.settle().await;
                old.leave();
            }
            next.resp.failover.await_listeners(old.listeners());
        }
        next.resp.users.load().await.unwrap();
        if let Some(call) = first.map(tercet_commands::testing::call) {
            tercet_runner::start(&next.resp.coordinator, call).unwrap().await.unwrap();
        }
        let mut route = Route::Local(next);
        if let There = place {
            let there = Shared::new(Arc::new(config())).0;
            there.route.send_replace(route);
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            self.address = listener.local_addr().unwrap().to_string();
            let server = tonic::transport::Server::builder().add_routes(routes(there));
            tokio::spawn(server.serve_with_incoming(grpc::incoming(listener, None)));
            route = Route::Relay(
                Uplink::connect(
                    tercet_links::peer(&config(), &self.address).unwrap(),
                    self.keeps_receipts,
                    self.caches.clone(),
                )
                .await
                .unwrap(),
            );
        }
        self.front.route.send_replace(route);
    }

    pub(super) fn connect(&self) -> TestClient {
        self.connect_from("127.0.0.1:5000")
    }

    fn connect_from(&self, remote: &str) -> TestClient {
        self.connect_as(clients::Peer { remote: remote.into(), ..clients::Peer::default() })
    }

    fn connect_as(&self, peer: clients::Peer) -> TestClient {
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        let peer = clients::Peer { local: "127.0.0.1:6380".into(), fd: 8, ..peer };
        TestClient::over(
            ours,
            client::serve(theirs, peer, StaleInput::new(self.front.pauses.clone()), self.front.clone()),
        )
    }

    /// Waits until a client is blocked, and its standby has heard all that the active frontend had to say by then.
    async fn until_blocked(&self) {
        while !self.connect().answer("INFO clients").await.contains("blocked_clients:1") {}
    }

    /// Sends commands, and waits until the engine holds `operations` of them.
    pub(super) async fn stall(&self, client: &mut TestClient, commands: &str, operations: usize) {
        let before = self.engine.submitted();
        self.engine.hold();
        client.send(commands).await;
        self.engine.until_submitted(before + operations).await;
    }

    pub(super) fn http(
        &self,
        method: &str,
        target: &str,
        body: &[u8],
    ) -> impl Future<Output = (u16, Vec<u8>)> + use<> {
        let request = Request::builder().method(method).uri(target).body(Body::from(body.to_vec())).unwrap();
        let response = Box::pin(relay::http::serve(self.front.clone(), request));
        async move {
            let (head, body) = response.await.into_parts();
            (head.status.as_u16(), to_bytes(body, usize::MAX).await.unwrap().into())
        }
    }
}

#[tokio::test]
async fn a_session_survives_every_change() {
    let mut rig = Rig::new(There).await;
    let (mut client, mut stranger) = (rig.connect(), rig.connect());
    client.ok("ACL SETUSER ann on >pw ~a* +@all").await;
    client.ok("ACL SETUSER default >secret").await;
    stranger.play("RESET => RESET").await;
    for line in ["AUTH ann pw", "SELECT 3", "CLIENT SETNAME n", "SET a 1", "CONFIG SET timeout 77"] {
        client.ok(line).await;
    }
    let id = client.answer("CLIENT ID").await;
    for change in TOUR {
        rig.change(change).await;
        client.play(&format!("CLIENT ID => {id}\nGET a => 1\nGET b => -NOPERM…\nCLIENT GETNAME => n")).await;
        client.play("CONFIG GET timeout => [timeout 77]").await;
        stranger.play("GET a => -NOAUTH…").await;
    }
}

fn names(common_name: &str, uri: &str) -> CertifiedNames {
    CertifiedNames { common_name: Some(common_name.to_owned()), uris: vec![uri.to_owned()] }
}

#[tokio::test]
async fn the_serving_frontend_chooses_the_field_of_a_certificate_before_a_large_first_command() {
    for (certificate_user, user) in [(NameField::CommonName, "ann"), (NameField::Uri, "urn:bob")] {
        let mut rig = Rig::with(Config { certificate_user, ..config() }, There).await;
        let mut admin = rig.connect();
        for user in ["ann on ~* +@all", "urn:bob on ~* +@all", "default >secret"] {
            admin.ok(&format!("ACL SETUSER {user}")).await;
        }
        for change in TOUR {
            let (remote, certified_names) = ("127.0.0.1:5000".into(), names("ann", "urn:bob"));
            let mut client =
                rig.connect_as(clients::Peer { remote, certified_names, ..clients::Peer::default() });
            let command = frame('*', &format!("SET a {}", "x".repeat(20_000)));
            client.send(&command[..100]).await;
            rig.change(change).await;
            client.send(&command[100..]).await;
            client.expect("+OK\r\n").await;
            client.play(&format!("ACL WHOAMI => {user}")).await;
        }
    }
}

#[tokio::test]
async fn a_certificate_logs_its_client_in_once_whatever_the_route() {
    let mut rig = Rig::with(Config { certificate_user: NameField::CommonName, ..config() }, There).await;
    let holder = |rig: &Rig, name: &str| {
        let (remote, certified_names) = ("127.0.0.1:5000".into(), names(name, "default"));
        rig.connect_as(clients::Peer { remote, certified_names, ..clients::Peer::default() })
    };
    let mut admin = rig.connect();
    for user in ["ann on ~* &* +@all", "bob on >pw +acl", "default >secret"] {
        admin.ok(&format!("ACL SETUSER {user}")).await;
    }
    let [mut ann, mut switched, mut reset, mut subscriber] = [(); 4].map(|()| holder(&rig, "ann"));
    let mut early = holder(&rig, "late");
    ann.play("GET a => nil").await;
    switched.ok("AUTH bob pw").await;
    subscriber.play("SUBSCRIBE news => [subscribe…").await;
    early.play("GET a => -NOAUTH…").await;
    admin.ok("ACL SETUSER late on ~* +@all").await;
    for change in TOUR {
        let mut silent = holder(&rig, "ann");
        reset.play("AUTH bob pw => OK \n RESET => RESET").await;
        rig.change(change).await;
        for client in [&mut ann, &mut silent, &mut reset] {
            client.play("ACL WHOAMI => ann").await;
        }
        switched.play("ACL WHOAMI => bob").await;
        subscriber.play("PING => [pong…").await;
        early.play("GET a => -NOAUTH…").await;
    }
}

#[tokio::test]
async fn a_transaction_is_queued_across_changes_and_a_watch_cancels_it() {
    let mut rig = Rig::new(There).await;
    let [mut plain, mut watching, mut broken] = [(); 3].map(|()| rig.connect());
    plain.play("MULTI => OK\nMULTI => -ERR…").await;
    watching.play("WATCH w => OK").await;
    broken.play("MULTI => OK\nGET => -ERR…").await;
    for change in TOUR {
        plain.play("INCR n => QUEUED").await;
        rig.change(change).await;
    }
    plain.play("EXEC => [1 2 3 4 5 6]").await;
    watching
        .play("MULTI => OK\nINCR w => QUEUED\nEXEC => nil\nMULTI => OK\nINCR w => QUEUED\nEXEC => [1]")
        .await;
    broken.play("EXEC => -EXECABORT…").await;
}

#[tokio::test]
async fn even_a_late_subscriber_hears_of_a_change_once_for_each_name_in_use() {
    let mut rig = Rig::new(There).await;
    let (mut sentinel, mut other) = (rig.connect(), rig.connect());
    for question in ["GET-MASTER-ADDR-BY-NAME x", "MASTER tercet", "MASTER y"] {
        other.answer(&format!("SENTINEL {question}")).await;
    }
    sentinel.play("SUBSCRIBE +switch-master => [subscribe…").await;
    other.play("SUBSCRIBE news => [subscribe…").await;
    for change in TOUR {
        rig.change(change).await;
        announce_switch(&rig.active.as_ref().unwrap().resp, "a:1", "b:2");
        for text in ["tercet a 1 b 2", "mymaster a 1 b 2", "x a 1 b 2", "y a 1 b 2"] {
            let head = "*3\r\n$7\r\nmessage\r\n$14\r\n+switch-master\r\n";
            sentinel.expect(format!("{head}${}\r\n{text}\r\n", text.len())).await;
        }
        sentinel.play("PING => [pong…").await;
        other.play("PING => [pong…").await;
    }
}

#[tokio::test]
async fn subscribers_monitors_and_caches_follow() {
    let mut rig = Rig::new(There).await;
    let [mut publisher, mut subscriber, mut monitor, mut cache] = [(); 4].map(|()| rig.connect());
    subscriber.play("SUBSCRIBE a => [subscribe a 1]\nSUBSCRIBE b => [subscribe b 2]").await;
    subscriber.play("PSUBSCRIBE * => [psubscribe * 3]\nPUNSUBSCRIBE => [punsubscribe * 2]").await;
    subscriber.play("UNSUBSCRIBE b => [unsubscribe b 1]").await;
    cache.ok("CLIENT REPLY SKIP\r\nHELLO 3\r\nCLIENT TRACKING on BCAST").await;
    monitor.ok("MONITOR").await;
    for change in TOUR {
        rig.change(change).await;
        cache.expect(">2\r\n$10\r\ninvalidate\r\n_\r\n").await;
        publisher.play("PUBLISH b x => 0\nPUBLISH a x => 1\nSET k v => OK").await;
        subscriber.expect(frame('*', "message a x")).await;
        cache.expect(format!(">2\r\n$10\r\ninvalidate\r\n{}", frame('*', "k"))).await;
        for command in ["PUBLISH", "PUBLISH", "SET"] {
            assert!(monitor.line().await.contains(command), "{change:?}");
        }
    }
}

#[tokio::test]
async fn after_a_crash_no_write_to_a_cache_runs_again_even_where_that_database_is_durable() {
    for (before, commands) in [("SELECT 1", "SET k old\r\n"), ("SELECT 0", "SET k old\r\nSELECT 1\r\n")] {
        let mut rig = Rig { caches: Vec::from_iter(tercet_common::Database::new(1)), ..Rig::new(Here).await };
        rig.change(Planned(There)).await;
        let mut client = rig.connect();
        client.ok(before).await;
        rig.stall(&mut client, commands, 1).await;
        rig.change(Crash(Here)).await;
        let line = client.line().await;
        assert!(line.starts_with("-UNCERTAIN"), "{line} after {before}");
    }
}

#[tokio::test]
async fn after_a_crash_without_receipts_reads_run_again_and_writes_are_uncertain() {
    for place in [Here, There] {
        let mut rig = Rig { keeps_receipts: false, ..Rig::new(Here).await };
        rig.change(Planned(There)).await;
        let mut client = rig.connect();
        client.ok("SET r 1").await;
        let commands = "INCR n\r\nGET r\r\nGET d\r\nDEL d\r\nMULTI\r\nINCR t\r\nEXEC\r\nINCR ";
        rig.stall(&mut client, commands, 3).await;
        rig.change(Crash(place)).await;
        client.send("n\r\n").await;
        for reply in
            ["-UNCERTAIN", "$1", "1", "-CLUSTERDOWN", "-UNCERTAIN", "+OK", "+QUEUED", "-UNCERTAIN", ":2"]
        {
            let line = client.line().await;
            assert!(line.starts_with(reply), "{line} instead of {reply}");
        }
        // The lost frontend may have started the EXEC too.
        client.send("GET t\r\n").await;
        let count = client.next_answer().await;
        assert!(count == "nil" || count == "1", "it ran {count} times");
    }
}

/// Test cases of writes: the commands, their expected replies, and a command that checks their effect.
const WRITES: [(&str, &[&str], &str); 7] = [
    (
        "INCR n\r\nGET n\r\nSETNX n 7\r\nINCR n\r\nDEL n\r\nINCR n\r\n",
        &["1", "1", "0", "2", "1", "1"],
        "GET n => 1",
    ),
    ("SET n 5\r\nINCR n\r\n", &["OK", "6"], "GET n => 6"),
    ("LPOP n\r\nRPUSH n a\r\n", &["nil", "1"], "LLEN n => 1"),
    ("EVAL \"return {redis.call('incr', 'n'), 'x'}\" 0\r\n", &["[1 x]"], "GET n => 1"),
    ("MULTI\r\nINCR n\r\nINCR n\r\nEXEC\r\n", &["OK", "QUEUED", "QUEUED", "[1 2]"], "GET n => 2"),
    ("BLMOVE jobs n LEFT LEFT 0\r\n", &["a"], "LRANGE n 0 -1 => [a]"),
    ("INCR jobs\r\nDEL jobs\r\n", &["-WRONGTYPE", "1"], "EXISTS jobs => 0"),
];

/// Covers both orders: the lost frontend runs the commands before its successor looks for receipts, or only
/// afterwards.
#[tokio::test]
async fn after_a_crash_a_write_gets_its_reply_and_takes_effect_once() {
    for (commands, replies, check) in WRITES {
        for (place, is_late) in [(Here, false), (There, false), (Here, true), (There, true)] {
            let mut rig = Rig::new(There).await;
            let mut client = rig.connect();
            client
                .play("RPUSH jobs a b => 2\nSCRIPT LOAD \"return {redis.call('incr', 'n'), 'x'}\" => …")
                .await;
            rig.stall(&mut client, commands, 1).await;
            let late = is_late.then(|| rig.engine.set_aside());
            rig.change(Crash(place)).await;
            for reply in replies {
                let answer = client.next_answer().await;
                assert!(answer.starts_with(reply), "{commands}: {answer} instead of {reply}");
            }
            late.into_iter().for_each(|run| run());
            client.play(check).await;
            client.play(check).await;
        }
    }
}

#[tokio::test]
async fn a_pop_that_was_served_in_a_crash_is_delivered() {
    let mut rig = Rig::new(There).await;
    let mut client = rig.connect();
    client.send("BLPOP q 0\r\n").await;
    while !rig.connect().answer("INFO clients").await.contains("blocked_clients:1") {}
    // No task runs between the push and the crash, so the reply is not sent.
    let coordinator = &rig.active.as_ref().unwrap().resp.coordinator;
    let pushed = tercet_runner::start(coordinator, tercet_commands::testing::call("rpush q x y"));
    rig.change(Crash(Here)).await;
    pushed.unwrap().await.unwrap();
    assert_eq!(client.next_answer().await, "[q x]");
    client.play("LRANGE q 0 -1 => [y]").await;
}

#[tokio::test]
async fn commands_that_a_crash_has_left_unapplied_survive_further_changes() {
    let lines = ["INCR n", "BLPOP q 0", "INCR n", "MULTI", "INCR n", "EXEC"];
    for commands in [lines.map(|line| frame('*', line)).concat(), lines.join("\r\n") + "\r\n"] {
        for changes in [
            [Crash(Here), Planned(Here), Planned(There)],
            [Crash(There), Planned(Here), Planned(Here)],
            [Crash(Here), Planned(There), Crash(Here)],
        ] {
            let mut rig = Rig::new(There).await;
            let mut client = rig.connect();
            rig.stall(&mut client, &commands, 1).await;
            for change in changes {
                rig.change(change).await;
                while !rig.connect().answer("INFO clients").await.contains("blocked_clients:1") {}
            }
            rig.connect().play("RPUSH q x y => 2").await;
            for reply in ["1", "[q x]", "2", "OK", "QUEUED", "[3]"] {
                assert_eq!(client.next_answer().await, reply, "{changes:?}");
            }
        }
    }
}

/// Here the successor refuses the transaction for a missing permission. MOVED, LOADING and OOM take the same path.
#[tokio::test]
async fn a_transaction_that_may_have_run_is_uncertain_even_if_the_successor_refuses_to_queue_it() {
    for (keeps_receipts, queued, replies) in [
        (false, "INCR n", &["-UNCERTAIN", "-UNCERTAIN"][..]),
        (false, "GET n\r\nINCR n", &["QUEUED", "-UNCERTAIN", "-UNCERTAIN"]),
        (false, "INCR n\r\nDECR n", &["-UNCERTAIN", "QUEUED", "-UNCERTAIN"]),
        (true, "PUBLISH c m", &["-UNCERTAIN", "-UNCERTAIN"]),
        (true, "DECR n\r\nPUBLISH c m", &["QUEUED", "-UNCERTAIN", "-UNCERTAIN"]),
    ] {
        for place in [Here, There] {
            let mut rig = Rig { keeps_receipts, ..Rig::new(Here).await };
            rig.change(Planned(There)).await;
            let mut client = rig.connect();
            client.ok("ACL SETUSER default -incr -publish").await;
            rig.stall(&mut client, &format!("GET r\r\nMULTI\r\n{queued}\r\nEXEC\r\n"), 1).await;
            rig.change(Crash(place)).await;
            for reply in ["nil", "OK"].iter().chain(replies) {
                let answer = client.next_answer().await;
                assert!(answer.starts_with(reply), "{queued}: {answer} instead of {reply}");
            }
        }
    }
}

#[tokio::test]
async fn effects_outside_a_transaction_are_never_repeated() {
    for (commands, replies) in [
        ("GET n\r\nPUBLISH c m\r\n", &["nil", "-UNCERTAIN"][..]),
        ("INCR n\r\nFLUSHDB\r\nINCR m\r\n", &["-UNCERTAIN", "-UNCERTAIN", "1"]),
        ("MULTI\r\nSELECT 1\r\nINCR n\r\nEXEC\r\n", &["OK", "QUEUED", "QUEUED", "-UNCERTAIN"]),
    ] {
        let mut rig = Rig::new(There).await;
        let mut client = rig.connect();
        rig.stall(&mut client, commands, 1).await;
        rig.change(Crash(There)).await;
        for reply in replies {
            let answer = client.next_answer().await;
            assert!(answer.starts_with(reply), "{commands}: {answer} instead of {reply}");
        }
    }
}

#[tokio::test]
async fn a_blocked_command_moves_with_a_planned_change() {
    let mut rig = Rig::new(There).await;
    let mut client = rig.connect();
    client.send(format!("BLPOP {}q 0\r\nNONSENSE\r\n", "other ".repeat(40))).await;
    for place in [Here, There, There] {
        while !rig.connect().answer("INFO clients").await.contains("blocked_clients:1") {}
        rig.change(Planned(place)).await;
    }
    rig.connect().play("RPUSH q x y => 2").await;
    client.expect(frame('*', "q x") + "-ERR unknown").await;
    rig.connect().play("LLEN q => 1").await;
}

#[tokio::test]
async fn a_blocked_reader_misses_no_entry_and_gets_none_twice() {
    let mut rig = Rig::new(There).await;
    let mut client = rig.connect();

    for (id, change) in (1..).zip(TOUR) {
        let add = format!("xadd s {id} f v");
        client.send("XREAD BLOCK 0 STREAMS s $\r\n").await;
        rig.until_blocked().await;
        rig.change_after(change, Some(&add)).await;
        assert_eq!(client.next_answer().await, format!("[[s [[{id}-0 [f v]]]]]"), "{change:?}");
    }
}

/// Without its position, `$` would skip both entries, and `+` the first.
#[tokio::test]
async fn a_blocked_reader_keeps_its_positions_through_several_crashes() {
    for (id, last) in [("$", Here), ("$", There), ("+", Here), ("+", There)] {
        let mut rig = Rig::new(There).await;
        let mut client = rig.connect();
        client.play("XADD other 5 f v => 5-0").await;
        client.send(format!("PING\r\nXREAD BLOCK 0 STREAMS other s $ {id}\r\n")).await;
        client.expect("+PONG\r\n").await;
        rig.until_blocked().await;
        rig.change(Crash(There)).await;
        rig.until_blocked().await;
        rig.crash();
        let adding = rig.gateways();
        for add in ["xadd s 1 f v", "xadd s 2 f v"].map(tercet_commands::testing::call) {
            tercet_runner::start(&adding.resp.coordinator, add).unwrap().await.unwrap();
        }
        rig.change(Crash(last)).await;
        assert_eq!(client.next_answer().await, "[[s [[1-0 [f v]] [2-0 [f v]]]]]", "{id}");
        client.play("XREAD BLOCK 1 STREAMS other s $ $ => nil").await;
    }
}

/// Changes fall anywhere in the input, inside commands and transactions too.
#[tokio::test]
async fn no_command_is_lost_or_repeated_wherever_a_change_falls() {
    const ROUNDS: usize = 20;
    for seed in 0..8 {
        let (mut rng, may_crash) = (StdRng::seed_from_u64(seed), seed % 2 == 1);
        let (mut rig, mut place) = (Rig::new(There).await, There);
        let mut client = rig.connect();
        let push = |item: String| frame('*', &format!("RPUSH l {item}"));
        let round = |n| {
            format!("{}\r\nMULTI\r\n{}EXEC\r\nECHO {n}\r\n", push(format!("a{n}")), push(format!("b{n}")))
        };
        let input: String = (0..ROUNDS).map(round).collect();
        for chunk in input.as_bytes().chunks(rng.random_range(50..90)) {
            client.send(chunk).await;
            for _ in 0..rng.random_range(0..20) {
                tokio::task::yield_now().await;
            }
            let old = std::mem::replace(&mut place, if rng.random_ratio(1, 3) { Here } else { There });
            rig.change(if may_crash && matches!(old, There) { Crash(place) } else { Planned(place) }).await;
        }
        let mut replies = Vec::new();
        for n in 0..ROUNDS {
            replies.push((format!("a{n}"), client.next_answer().await));
            client.expect("+OK\r\n+QUEUED\r\n").await;
            replies.push((format!("b{n}"), client.next_answer().await));
            assert_eq!(client.next_answer().await, n.to_string(), "seed {seed}");
        }
        let list = client.answer("LRANGE l 0 -1").await;
        for (item, reply) in replies {
            let times = list.split([' ', '[', ']']).filter(|other| *other == item).count();
            let is_uncertain = may_crash && reply.starts_with("-UNCERTAIN");
            let is_right = if is_uncertain { times <= 1 } else { times == 1 && !reply.starts_with('-') };
            assert!(is_right, "seed {seed}: {item} was answered {reply}, and the list is {list}");
        }
    }
}

#[tokio::test]
async fn a_client_that_does_not_read_holds_up_neither_others_nor_a_change() {
    let mut rig = Rig::new(There).await;
    let value = "v".repeat(3 << 20);
    let (mut slow, mut cut) = (rig.connect(), rig.connect());
    slow.ask(&frame('*', &format!("SET k {value}")), "+OK\r\n").await;
    slow.ask("GET k\r\nPING", &format!("${}\r\n", value.len())).await;
    rig.connect().expect_nothing().await;
    rig.change(Planned(There)).await;
    slow.expect(format!("{value}\r\n+PONG\r\n")).await;

    slow.ask("GETRANGE k 1 1000000", "$1000000\r\n").await;
    cut.ask("GET k\r\nPING", &format!("${}\r\n", value.len())).await;
    rig.change(Crash(There)).await;
    slow.expect(format!("{}\r\n", &value[..1_000_000])).await;
    assert!(cut.closed().await.0.bytes().all(|byte| byte == b'v'), "nothing may follow half a reply");
}

#[tokio::test]
async fn a_pipeline_that_is_sent_before_reading_is_answered_whole_through_every_change() {
    let mut rig = Rig::new(There).await;
    let (commands, replies) = counting_pipeline(40);
    for change in TOUR {
        let mut client = rig.connect();
        timeout(HANG, client.send(&commands)).await.expect("the frontend keeps reading");
        rig.change(change).await;
        client.expect(&replies).await;
        client.play("GETDEL n => 40").await;
    }
}

#[tokio::test]
async fn a_standby_reads_ahead_behind_a_login_whose_reply_comes_with_a_long_one() {
    let rig = Rig::new(There).await;
    let (value, (commands, replies)) = ("v".repeat(3 << 20), counting_pipeline(20));
    let mut client = rig.connect();
    client.ask(&frame('*', &format!("SET k {value}")), "+OK\r\n").await;
    client.play("ACL SETUSER default >secret => OK\nRESET => RESET").await;
    let sent = client.send(format!("AUTH secret\r\nGET k\r\n{commands}"));
    timeout(HANG, sent).await.expect("the standby keeps reading");
    client.expect(format!("+OK\r\n${}\r\n{value}\r\n{replies}", value.len())).await;
}

#[tokio::test]
async fn a_standby_tells_a_client_beyond_its_budget_where_the_pipeline_has_ended() {
    let rig = Rig::new(There).await;
    let _others = rig.front.read_ahead.reserve(rig.front.config.memory.read_ahead_bytes).unwrap();
    let mut client = rig.connect();
    timeout(HANG, client.send(counting_pipeline(60).0)).await.expect("the rest is discarded");
    let output = client.closed().await.0;
    let count = rig.connect().answer("GET n").await.parse().unwrap();
    let (replies, refusal) = output.split_once('-').unwrap();
    // The input ends at any byte, so the last INCR may or may not be followed by its ECHO.
    assert!(count < 60 && counting_pipeline(count).1.replace("\r\n", "\n").starts_with(replies));
    assert_eq!((replies.matches(':').count(), refusal), (count, &*format!("{PIPELINE_TOO_LONG}\n")));
}

/// The refusal says that its command and all later ones were not run, and a client may send them again.
#[tokio::test]
async fn a_standby_never_refuses_a_pipeline_in_the_place_of_a_command_that_may_have_run() {
    for ending in ["answered", "crash", "kill"] {
        let rig = Rig::new(There).await;
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        let peer = clients::Peer { remote: "127.0.0.1:77".into(), fd: 8, ..clients::Peer::default() };
        let before = rig.engine.submitted();
        rig.engine.hold();
        let served =
            client::serve_overflowed(theirs, peer, rig.front.clone(), "PING\r\nINCR n\r\nINCR m\r\n");
        let mut client = TestClient::over(ours, served);
        client.expect("+PONG\r\n").await;
        rig.engine.until_submitted(before + 1).await;
        let expected = match ending {
            "answered" => {
                rig.engine.release();
                format!(":1\n:1\n-{PIPELINE_TOO_LONG}\n")
            }
            "crash" => {
                rig.crash();
                rig.front.route.send_replace(Route::Loading(rig.gateways()));
                "-UNCERTAIN the active frontend was lost, and no other one can be reached\n".to_owned()
            }
            _ => {
                rig.connect().ok("CLIENT KILL 127.0.0.1:77").await;
                String::new()
            }
        };
        assert_eq!(client.closed().await.0, expected, "{ending}");
    }
}

#[tokio::test]
async fn all_whole_commands_run_although_their_client_has_left_the_standby() {
    let rig = Rig::new(There).await;
    for (commands, count) in [("INCR n\r\n".repeat(200), 200), (counting_pipeline(40).0, 40)] {
        let mut client = rig.connect();
        timeout(HANG, client.send(commands + "INCR n")).await.unwrap();
        client.leave().await;
        rig.connect().play(&format!("GETDEL n => {count}")).await;
    }
}

#[tokio::test]
async fn a_snapshot_is_given_up_when_its_client_has_left() {
    for place in [Here, There] {
        let rig = Rig::new(place).await;
        let mut client = rig.connect();
        client.play("SET k v => OK\nREPLCONF capa eof rdb-only 1 => OK").await;
        // The snapshot can never end, and the reply before it reveals that the client is gone.
        rig.engine.hold();
        client.send(frame('*', &format!("ECHO {}", "x".repeat(300_000))) + "SYNC\r\n").await;
        client.leave().await;
    }
}

#[tokio::test]
async fn skipped_replies_stay_skipped_wherever_a_change_falls() {
    const LINES: [&str; 6] =
        ["CLIENT REPLY SKIP", "INCR n", "INCR n", "CLIENT REPLY OFF", "INCR n", "CLIENT REPLY ON"];
    for change in [Planned(Here), Planned(There), Crash(Here), Crash(There)] {
        for (before, after) in (1..LINES.len()).map(|at| LINES.split_at(at)) {
            for is_stalled in [false, true] {
                let mut rig = Rig::new(There).await;
                let (mut client, before) = (rig.connect(), format!("GET r\r\n{}\r\n", before.join("\r\n")));
                client.expect_nothing().await;
                if is_stalled && matches!(change, Crash(_)) {
                    rig.stall(&mut client, &before, 1).await;
                    rig.change(change).await;
                    client.expect("$-1\r\n").await;
                } else {
                    client.send(before).await;
                    client.expect("$-1\r\n").await;
                    rig.change(change).await;
                }
                client.ask(&format!("{}\r\nGET n", after.join("\r\n")), ":2\r\n+OK\r\n$1\r\n3\r\n").await;
            }
        }
    }
}

#[tokio::test]
async fn connections_end_as_they_do_without_a_standby() {
    let rig = Rig::new(There).await;
    for (input, output) in [
        ("PING\r\nQUIT\r\nPING\r\n", "+PONG\n+OK\n"),
        ("PING\r\n*x\r\n", "+PONG\n-ERR Protocol error: invalid multibulk length\n"),
        ("INCR n\r\nBLPOP q 0\r\n", ":1\n"),
    ] {
        let mut client = rig.connect();
        client.send(input).await;
        assert_eq!(client.finish().await.0, output);
    }
    let mut killed = rig.connect_from("127.0.0.1:77");
    killed.expect_nothing().await;
    rig.connect().ok("CLIENT KILL 127.0.0.1:77").await;
    assert_eq!(killed.closed().await.0, "");
}

#[tokio::test]
async fn without_a_successor_clients_learn_whether_their_commands_may_have_run() {
    let rig = Rig::new(There).await;
    let (mut writer, mut idle) = (rig.connect(), rig.connect());
    writer.expect_nothing().await;
    idle.expect_nothing().await;
    rig.stall(&mut writer, "INCR n\r\n", 1).await;
    rig.crash();
    rig.front.route.send_replace(Route::Loading(rig.gateways()));
    assert!(writer.closed().await.0.starts_with("-UNCERTAIN"));
    idle.play("INCR n => -LOADING…").await;
}

#[tokio::test]
async fn a_standby_is_no_way_around_protected_mode_or_the_secret() {
    let rig = Rig::with(Config { rest_listen: "0.0.0.0:8080".parse().unwrap(), ..config() }, There).await;
    assert!(rig.connect_from("192.0.2.1:1").closed().await.0.starts_with("-DENIED"));
    assert_eq!(rig.http("GET", "/v1/kv/k", b"").await.0, 403);
    let stranger = tercet_links::peer(&Config::new(Vec::new()), &rig.address).unwrap();
    assert_eq!(
        Uplink::connect(stranger, true, Vec::new()).await.err().unwrap().code(),
        tonic::Code::Unauthenticated
    );
}

#[tokio::test]
async fn http_reads_run_again_after_a_crash_and_writes_are_uncertain() {
    let mut rig = Rig::new(There).await;
    let value = vec![b'v'; 3 << 20];
    assert_eq!(rig.http("POST", "/api/kv/k", &value).await.0, 200);
    let before = rig.engine.submitted();
    rig.engine.hold();
    let requests = [("GET", "/strlen/k"), ("GET", "/incr/n"), ("DELETE", "/api/kv/d")];
    let [read, writes @ ..] = requests.map(|(method, target)| tokio::spawn(rig.http(method, target, b"")));
    rig.engine.until_submitted(before + 3).await;
    rig.change(Crash(There)).await;
    assert_eq!(read.await.unwrap().0, 200);
    for write in writes {
        assert_eq!(write.await.unwrap().0, 504);
    }
    rig.connect().play("GET n => 1").await;
    assert!(rig.http("GET", "/v1/kv/k", b"").await == (200, value));
}
