//! Tests of one frontend in a cluster with several shards, whose map of shards the tests set.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::poll;
use tercet_common::{Database, Incarnation, Key};
use tercet_coordinator::gated::HANG;
use tercet_coordinator::shards::{Neighbour, OwnShard, Router, ShardMap, ShardOwner, Shards};
use tercet_coordinator::status::FrontendStatus;
use tercet_coordinator::{Coordinator, OpError};
use tercet_hub::Hub;
use tercet_ring::Partitions;
use tercet_session::gateway::Gateway;
use tercet_session::resharding::reshard;

use super::cluster::frontend;
use super::search::hold;
use super::support::TestServer;

const MOVED: &str = "-MOVED 15495 127.0.0.1:2";

impl TestServer {
    /// Makes a sharded server whose commands would wait for a shard longer than a test waits for them.
    fn sharded() -> Self {
        Self::with_patience(2 * HANG)
    }

    fn with_patience(patience: Duration) -> Self {
        let Self { engine, gateway, turn_max } = Self::with(|config| config.cluster_enabled = Some(true));
        let router =
            Router { shards: Shards::new(patience), hub: Hub::default(), idle: engine.inner.clone().into() };
        let gateway = Gateway::new(gateway.config.clone(), Coordinator::sharded(router), gateway.table(), 1);
        gateway.users.assume_none_are_stored();
        Self { engine, gateway: Arc::new(gateway), turn_max }
    }

    fn new_shard(&self) -> Arc<OwnShard> {
        OwnShard::new(self.gateway.coordinator.for_shard(self.engine.engine()))
    }

    /// Makes a neighbouring frontend with a placeholder address, which the tests never call.
    fn neighbour(&self) -> Neighbour {
        let resp_address = "127.0.0.1:2".to_owned();
        Neighbour {
            incarnation: Incarnation(2),
            shares_address: false,
            peer: tercet_links::peer(&self.gateway.config, &resp_address).unwrap(),
            resp_address,
        }
    }

    fn there(&self) -> ShardOwner {
        ShardOwner::There(Arc::new(self.neighbour()))
    }

    /// Puts the shard of the key `a` at `place`, and all others into `rest`.
    fn place(&self, rest: &Arc<OwnShard>, place: ShardOwner) {
        let at = |range: Partitions| {
            if range.slots().contains(&15495) { place.clone() } else { ShardOwner::Here(rest.clone()) }
        };
        let places = Partitions::split(64).map(|range| (range, at(range))).collect();
        self.gateway.coordinator.shards().unwrap().set(ShardMap { places, ..ShardMap::default() });
        self.gateway.clients.wake_all();
    }
}

#[tokio::test]
async fn a_transaction_is_redirected_unless_a_watched_key_has_moved() {
    let server = TestServer::sharded();
    let (mut client, rest) = (server.connect(), server.new_shard());
    server.place(&rest, server.there());
    for between in ["", "SET b 1 => OK"] {
        client
            .play(&format!("WATCH b => OK\n{between}\nMULTI => OK\nSET a 1 => {MOVED}\nEXEC => -EXECABORT…"))
            .await;
    }
    let lines = ["WATCH a => OK", "MULTI => OK", "SET a 1 => QUEUED", "EXEC => nil"];
    for (before, after) in (1..lines.len()).map(|at| lines.split_at(at)) {
        server.place(&rest, ShardOwner::Here(server.new_shard()));
        client.play(&before.join("\n")).await;
        server.place(&rest, server.there());
        client.play(&format!("{}\nWATCH a => {MOVED}", after.join("\n"))).await;
    }
    // A resharding has divided the two keys.
    server.place(&rest, ShardOwner::Here(rest.clone()));
    client.ok("WATCH b").await;
    server.place(&server.new_shard(), server.there());
    client.play(&lines[1..].join("\n")).await;
}

#[tokio::test]
async fn a_command_whose_shard_is_lost_does_not_wait_for_the_successor() {
    for has_successor in [false, true] {
        let server = TestServer::sharded();
        let (mut client, rest, lost) = (server.connect(), server.new_shard(), server.new_shard());
        server.place(&rest, ShardOwner::Here(lost.clone()));
        client.play("GET a => nil").await;
        server.engine.hold();
        let submitted = server.engine.submitted();
        let (reply, ()) = tokio::join!(client.answer("GET a"), async {
            server.engine.until_submitted(submitted + 1).await;
            drop(lost.leave());
            server.place(&rest, if has_successor { server.there() } else { ShardOwner::Moving });
            server.engine.inner.fail_with(Some(OpError::MOVING));
            server.engine.release();
        });
        assert!(reply.starts_with(if has_successor { MOVED } else { "-LOADING" }), "{reply}");
    }
}

#[tokio::test]
async fn epochs_rise_with_the_slots_and_differ_between_masters() {
    let server = TestServer::with_patience(Duration::ZERO);
    let (mut client, shards) = (server.connect(), server.gateway.coordinator.shards().unwrap());
    let master = |n: u8| FrontendStatus {
        incarnation: format!("{n:016x}"),
        ..frontend(&n.to_string(), &format!("127.0.0.1:{n}"), true, true)
    };
    server.gateway.failover.set_own_name("1".to_owned());
    server.gateway.failover.set_frontends([1, 2, 3].map(master).into());
    let mut last = 0;
    for (placed_in, place) in [
        (4, ShardOwner::Moving),
        (4, server.there()),
        (4, ShardOwner::Moving),
        (5, ShardOwner::Here(server.new_shard())),
    ] {
        shards.set(ShardMap { places: vec![(Partitions::ALL, place)], placed_in, ..ShardMap::default() });
        let nodes = client.answer("CLUSTER NODES").await;
        let epochs: Vec<u64> =
            nodes.lines().map(|line| line.split(' ').nth(6).unwrap().parse().unwrap()).collect();
        assert!(last < epochs[0] && epochs.is_sorted_by(u64::lt), "{nodes}");
        last = epochs[2];
        let expected = format!("current_epoch:{last}\r\ncluster_my_epoch:{}\r", epochs[0]);
        assert!(client.answer("CLUSTER INFO").await.contains(&expected));
    }
    let rest = server.new_shard();
    server.place(&rest, ShardOwner::Moving);
    client.play("SCAN 0 => -CLUSTERDOWN…").await;
}

#[tokio::test]
async fn frontends_with_one_address_neither_split_nor_redirect() {
    let gateway = TestServer::new().gateway;
    gateway.failover.set_frontends(vec![
        frontend("a", "127.0.0.1:1", true, true),
        frontend("b", "LocalHost:1", false, true),
    ]);
    assert!(reshard(&gateway, 2).await.unwrap_err().starts_with("a and b both announce 127.0.0.1:1"));

    let server = TestServer::sharded();
    server.place(
        &server.new_shard(),
        ShardOwner::There(Arc::new(Neighbour { shares_address: true, ..server.neighbour() })),
    );
    server.connect().play("GET a => -CLUSTERDOWN Hash slot not served: two frontends announce…").await;
}

#[tokio::test]
async fn a_move_does_not_wait_for_the_read_of_a_feed() {
    let server = TestServer::sharded();
    let (shard, key) = (server.new_shard(), Key::new(Database::ZERO, "b").unwrap());
    server.place(&shard, server.there());
    server.engine.hold();
    let mut read = pin!(server.gateway.coordinator.read_anywhere(&key, 0));
    assert!(poll!(&mut read).is_pending() && server.engine.submitted() == 1);
    assert!(poll!(pin!(shard.leave())).is_ready());
}

#[tokio::test(start_paused = true)]
async fn a_shard_leaves_without_waiting_for_a_search_which_follows_it() {
    let server = TestServer::sharded();
    let (mut client, rest, own) = (server.connect(), server.new_shard(), server.new_shard());
    server.place(&rest, ShardOwner::Here(own.clone()));
    client.ok("FT.CREATE i PREFIX 1 {a} SCHEMA n NUMERIC").await;
    let _never = hold(&server, &mut client, "FT.SEARCH i *").await;
    assert!(poll!(pin!(own.leave())).is_ready());
    server.place(&rest, server.there());
    assert_eq!(client.next_answer().await, MOVED);
}

#[tokio::test(start_paused = true)]
async fn a_flush_needs_the_first_shard_only_if_there_is_an_index() {
    for has_index in [false, true] {
        let server = TestServer::with_patience(Duration::from_secs(5));
        let (mut client, own) = (server.connect(), server.new_shard());
        server.place(&own, ShardOwner::Here(own.clone()));
        if has_index {
            client.ok("FT.CREATE i PREFIX 1 {a} SCHEMA n NUMERIC").await;
        }
        let go_on = hold(&server, &mut client, "FLUSHALL").await;
        let places = Partitions::split(2).zip([ShardOwner::Moving, ShardOwner::Here(own)]).collect();
        server.gateway.coordinator.shards().unwrap().set(ShardMap { places, ..ShardMap::default() });
        go_on();
        let reply = client.next_answer().await;
        assert!(reply.starts_with(if has_index { "-UNCERTAIN" } else { "OK" }), "{reply}");
    }
}
