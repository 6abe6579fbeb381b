//! Tests of which HTTP subrequests are sent again, and what their clients are told, and of the relay's frames.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use futures_util::StreamExt;
use tercet_config::{Config, Secret};
use tercet_coordinator::OpError;
use tercet_coordinator::gated::{GatedEngine, engine};
use tercet_coordinator::shards::OwnShard;
use tercet_proto::frontends::{Open, Origin, Output};
use tercet_rest::subrequest::{Envelope, Forwarder, MISDIRECTED, Subrequest, SubrequestContext};
use tercet_session::command::table::TABLE;
use tercet_session::gateway::Gateway;
use tercet_tls::grpc;
use tokio::net::TcpListener;

use super::uplink::Uplink;
use crate::lifecycle::gateways::Gateways;
use crate::lifecycle::{Route, Shared, routes};

fn gateways() -> (Arc<GatedEngine>, Arc<Gateways>) {
    let (engine, coordinator) = engine();
    let gateway = Gateway::new(Arc::new(Config::new(Vec::new())), coordinator, &TABLE, 1);
    gateway.users.assume_none_are_stored();
    (engine, Gateways::new(Arc::new(gateway), None))
}

fn post(path: &str) -> Request {
    Request::post(path).header("host", "localhost").body(().into()).unwrap()
}

#[tokio::test]
async fn a_scripts_own_error_does_not_count_as_misdirected() {
    let script = r#"["EVAL","redis.call('INCR',KEYS[1]) return {err='LOADING of its own'}",1,"n"]"#;
    for is_refused in [false, true] {
        let (engine, gateways) = gateways();
        let shard = OwnShard::new(gateways.resp.coordinator.clone());
        let arrival = SubrequestContext {
            subrequest: Subrequest::default(),
            guard: shard.enter(),
            body: Some(script.into()),
            has_run: false.into(),
        };
        engine.hold();
        let (response, ()) = tokio::join!(gateways.rest.run_subrequest(post("/"), arrival), async {
            engine.until_submitted(1).await;
            drop(shard.leave());
            engine.inner.fail_with(is_refused.then_some(OpError::MOVING));
            engine.release();
        });
        assert_eq!(response.status().as_u16(), if is_refused { MISDIRECTED.as_u16() } else { 503 });
    }
}

#[tokio::test]
async fn a_refusal_after_a_lost_answer_is_uncertain() {
    let (_, gateways) = gateways();
    let (shared, _) = Shared::new(gateways.resp.config.clone());
    shared.route.send_replace(Route::Local(gateways));
    for (may_have_written, expected) in [(false, Ok(403)), (true, Err(OpError::Uncertain))] {
        let (mut head, _) = post("/incr/n").into_parts();
        head.headers.insert("sec-fetch-site", "cross-site".parse().unwrap());
        let envelope = Envelope {
            subrequest: Subrequest::default(),
            head,
            body: Default::default(),
            only_reads: false,
            has_receipt: true,
            shard_timeout: Duration::ZERO,
            may_have_written: Arc::new(may_have_written.into()),
        };
        assert_eq!(shared.deliver(&envelope).await.map(|response| response.status().as_u16()), expected);
    }
}

#[tokio::test]
async fn a_light_connection_overtakes_bulk_ones_and_no_frame_overtakes_its_own_connection() {
    let (frames, queue) = tokio::sync::mpsc::unbounded_channel();
    for (connection, len) in
        [(1, super::BATCH_BYTES), (2, super::BATCH_BYTES), (2, 1), (3, super::BATCH_BYTES), (4, 1), (4, 2)]
    {
        frames.send(Output { connection, data: vec![0_u8; len].into(), ..Output::default() }).unwrap();
    }
    drop(frames);
    let describe = |frame: &Output| (frame.connection, frame.data.len().min(9));
    let batches = super::batches(queue, |frame: &Output| frame.connection);
    let batches: Vec<_> = batches.map(|batch| Vec::from_iter(batch.iter().map(describe))).collect().await;
    assert_eq!(batches, [vec![(1, 9), (4, 1), (4, 2)], vec![(2, 9), (2, 1)], vec![(3, 9)]]);
}

#[tokio::test]
async fn a_connection_without_a_valid_origin_is_closed_and_the_uplink_stays() {
    let config = Arc::new(Config { cluster_secret: Some(Secret::new("s")), ..Config::new(Vec::new()) });
    let (shared, _) = Shared::new(config.clone());
    shared.route.send_replace(Route::Local(gateways().1));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer = tercet_links::peer(&config, &listener.local_addr().unwrap().to_string()).unwrap();
    let server = tonic::transport::Server::builder().add_routes(routes(shared));
    tokio::spawn(server.serve_with_incoming(grpc::incoming(listener, None)));
    let uplink = Uplink::connect(peer, true, Vec::new()).await.unwrap();
    for origin in [None, Some(Origin { id: "short".into(), ..Origin::default() })] {
        let mut tunnel = uplink.open(Open { origin, ..Open::default() }).unwrap();
        let frame = tunnel.frames.recv().await.unwrap();
        assert!(frame.is_closed && frame.data.is_empty(), "{frame:?}");
    }
}
