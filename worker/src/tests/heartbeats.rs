use std::pin::Pin;
use std::time::Duration;

use futures_util::Stream;
use tercet_proto::v1::controller_server::{Controller, ControllerServer};
use tokio::net::TcpListener;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use super::*;

/// A frontend that passes on every beat, with the authorization of its stream.
struct Listening(mpsc::UnboundedSender<(Option<String>, v1::HeartbeatRequest)>, CancellationToken);

#[tonic::async_trait]
impl Controller for Listening {
    type HeartbeatStream = Pin<Box<dyn Stream<Item = Result<v1::HeartbeatReply, Status>> + Send>>;

    async fn heartbeat(
        &self,
        request: Request<Streaming<v1::HeartbeatRequest>>,
    ) -> Result<Response<Self::HeartbeatStream>, Status> {
        let shown = request.metadata().get("authorization").map(|v| v.to_str().unwrap().to_owned());
        let beats = self.0.clone();
        let replies = request.into_inner().map(move |beat| {
            let _ = beats.send((shown.clone(), beat?));
            Ok(v1::HeartbeatReply { incarnation: 7, epoch: 1, is_active: true, ..Default::default() })
        });
        // Dropping the server would leave its open connections running.
        Ok(Response::new(Box::pin(replies.take_until(self.1.clone().cancelled_owned()))))
    }
}

pub(super) type Beats = mpsc::UnboundedReceiver<(Option<String>, v1::HeartbeatRequest)>;

/// A frontend on a port; it is gone when the token is cancelled and its task has ended.
pub(super) async fn frontend(
    address: &str,
) -> (String, Beats, CancellationToken, tokio::task::JoinHandle<()>) {
    frontend_on(TcpListener::bind(address).await.unwrap())
}

fn frontend_on(listener: TcpListener) -> (String, Beats, CancellationToken, tokio::task::JoinHandle<()>) {
    let address = listener.local_addr().unwrap().to_string();
    let (sender, beats) = mpsc::unbounded_channel();
    let stop = CancellationToken::new();
    let stopped = stop.clone().cancelled_owned();
    let server = Server::builder()
        .add_service(ControllerServer::new(Listening(sender, stop.clone())))
        .serve_with_incoming(TcpListenerStream::new(listener));
    let task = tokio::spawn(async move {
        tokio::select! {
            result = server => result.unwrap(),
            () = stopped => {}
        }
    });
    (address, beats, stop, task)
}

#[tokio::test]
async fn a_worker_registers_with_its_real_address_and_shows_the_secret() {
    let (address, mut beats, ..) = frontend("127.0.0.1:0").await;
    let (store, _) = ScriptedStore::new();
    store.state.lock().keys = 42;
    let config = Config {
        frontends: vec![address],
        cluster_secret: Some(Secret::new("s3cret")),
        zone: "rack-1".into(),
        ..config()
    };
    let worker = Worker::start(config, store, None).await.unwrap();
    let (shown, beat) = beats.recv().await.unwrap();
    assert_eq!(shown.as_deref(), Some("Bearer s3cret"));
    assert_eq!(beat.address, worker.local_addr().to_string());
    assert_eq!((beat.worker_id.as_str(), beat.worker_uuid.as_str(), beat.boot_generation), ("w1", "one", 1));
    assert_eq!((beat.cluster_id.as_str(), beat.zone.as_str(), beat.virtual_nodes), ("tercet", "rack-1", 128));
    let health = beat.health.unwrap();
    assert!(health.database_commits && health.keys == 42);
    worker.stop().await.unwrap();
}

#[tokio::test]
async fn a_failing_database_is_reported_in_the_next_heartbeat() {
    let (address, mut beats, ..) = frontend("127.0.0.1:0").await;
    let (store, _) = ScriptedStore::new();
    let config = Config { frontends: vec![address], advertise: Some("w1.example:7380".into()), ..config() };
    let worker = Worker::start(config, store.clone(), None).await.unwrap();
    let mut next_with = async |committing: bool| {
        let deadline = Instant::now() + Duration::from_mins(1);
        loop {
            let beat = timeout_at(deadline, beats.recv()).await.expect("a heartbeat shows it").unwrap().1;
            assert_eq!(beat.address, "w1.example:7380");
            if beat.health.unwrap().database_commits == committing {
                return;
            }
        }
    };
    next_with(true).await;
    // A stream that is slow or connects again skips heartbeats, so each failure lasts until it is seen.
    store.state.lock().test_commits.extend(vec![StoreError::Timeout("the disk hangs".into()); 10_000]);
    next_with(false).await;
    store.state.lock().test_commits.clear();
    next_with(true).await;
    assert!(worker.engine().is_open(), "slow is not lost");
    store.state.lock().openings.extend(vec![StoreError::Unreachable("starting up".into()); 10_000]);
    store.state.lock().test_commits.push_back(StoreError::Unreachable("connection reset".into()));
    next_with(false).await;
    store.state.lock().openings.clear();
    next_with(true).await;
    assert_eq!(store.state.lock().generation, 2, "it was opened again");
    worker.stop().await.unwrap();
}

#[tokio::test]
async fn a_frontend_that_comes_back_hears_from_the_worker_again() {
    // The port stays bound between the two frontends, so that no other test gets it.
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    port.set_nonblocking(true).unwrap();
    let listener = || TcpListener::from_std(port.try_clone().unwrap()).unwrap();
    let (address, mut beats, stop, task) = frontend_on(listener());
    let (store, _) = ScriptedStore::new();
    let config = Config { frontends: vec![address], ..config() };
    let worker = Worker::start(config, store, None).await.unwrap();
    beats.recv().await.unwrap();
    stop.cancel();
    task.await.unwrap();
    let (_, mut beats, ..) = frontend_on(listener());
    beats.recv().await.unwrap();
    worker.stop().await.unwrap();
}

#[tokio::test]
async fn a_full_disk_is_reported_until_a_test_commit_succeeds() {
    let (address, mut beats, ..) = frontend("127.0.0.1:0").await;
    let (store, _) = ScriptedStore::new();
    let worker =
        Worker::start(Config { frontends: vec![address], ..config() }, store.clone(), None).await.unwrap();
    let mut stream = Exchange::open(&worker).await;
    let full = StoreError::DiskFull("no space left on device".into());
    store.state.lock().test_commits.extend(vec![full.clone(); 100_000]);
    store.state.lock().scripted_outcomes.push_back(ScriptedOutcome::Abort(full));
    let mut next_with = async |read_only: bool| {
        while beats.recv().await.unwrap().1.health.unwrap().read_only != read_only {}
    };
    assert_eq!(stream.ask(put("a", 1)).await, refused(Refusal::Unavailable));
    next_with(true).await;
    assert_eq!(stream.ask(put("a", 2)).await, refused(Refusal::Unavailable));
    store.state.lock().test_commits.clear();
    next_with(false).await;
    assert_eq!(stream.ask(put("a", 3)).await, ReplicaReply::Stored);
    worker.stop().await.unwrap();
}
