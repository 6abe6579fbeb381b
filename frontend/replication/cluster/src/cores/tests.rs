use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::FutureExt;
use tercet_changes::{Event, Filter};
use tercet_common::message::ReplicaVersion;
use tercet_common::pages::Source;
use tercet_common::{Ballot, Content, Database, Epoch, Refusal, ReplicaRequest, Row, VectorClock};
use tercet_coordinator::api::{Loading, OpError, ReadLevel, ReadOp};
use tercet_core::Completion;

use super::*;
use crate::workers::tests::config;

/// Delivers completions, and ignores the other outputs.
struct Delivery;

impl Outputs for Delivery {
    fn parked(&self, _: Vec<Key>) {}

    fn start_jobs(&self, _: Vec<Transfer>, _: Vec<Lacking>, _: Vec<Packing>) {}

    fn missed(&self, _: Vec<(WorkerIx, Missed)>) {}

    fn finished(&self, results: Outbox, _: Option<usize>, _: Duration) {
        results.completions.into_iter().for_each(Completion::deliver);
    }
}

struct NoPages;

impl Source for NoPages {
    fn read(&self, _: Vec<Key>) -> Option<Vec<Bytes>> {
        None
    }
}

/// Stands in for replicas that all hold the same rows.
#[derive(Default)]
pub(crate) struct Stored {
    pub(crate) rows: BTreeMap<Key, Row>,
    pub(crate) refuses_puts: bool,
}

impl Stored {
    fn reply(&mut self, request: &ReplicaRequest) -> ReplicaReply {
        match request {
            ReplicaRequest::Prepare { .. } => {
                ReplicaReply::Prepared { vector: VectorClock::new(), highest: Ballot::ZERO }
            }
            ReplicaRequest::Put { row } if !self.refuses_puts => {
                self.rows.insert(row.key.clone(), row.clone());
                ReplicaReply::Stored
            }
            ReplicaRequest::Get { key, .. } | ReplicaRequest::GetForWrite { key, .. } => {
                let row = self.rows.get(key).cloned();
                let ballot = row.as_ref().map_or(Ballot::ZERO, |row| row.ballot);
                ReplicaReply::Version(Box::new(ReplicaVersion { ballot, row, gc_threshold: Ballot::ZERO }))
            }
            _ => ReplicaReply::Refused(Refusal::Busy),
        }
    }
}

/// Answers a core's requests before they reach the links. Those without a reply stay in its outbox.
fn answer(core: &mut Core, mut reply: impl FnMut(WorkerIx, &ReplicaRequest) -> Option<ReplicaReply>) {
    let mut unanswered = Vec::new();
    while !core.out.sends.is_empty() {
        for send in take(&mut core.out.sends) {
            match reply(send.worker, &send.request) {
                Some(reply) => core.reply(send.call, reply),
                None => unanswered.push(send),
            }
        }
    }
    core.out.sends = unanswered;
}

/// Cores whose links are never connected.
pub(crate) struct Unconnected {
    pub(crate) context: Arc<Context>,
    pub(crate) workers: Arc<Workers>,
    pub(crate) cores: Arc<Cores>,
    _outputs: Arc<dyn Outputs>,
}

impl Unconnected {
    pub(crate) fn new() -> Self {
        Self::with(Context::for_tests())
    }

    pub(crate) fn with(context: Arc<Context>) -> Self {
        let (workers, outputs) = (Arc::<Workers>::default(), Arc::new(Delivery) as Arc<dyn Outputs>);
        let cores = Arc::new(Cores::new(context.clone(), workers.clone(), Arc::downgrade(&outputs)));
        Self { context, workers, cores, _outputs: outputs }
    }

    pub(crate) fn form(&self) {
        let (ring, peers) = self.cores.workers.enroll(&config(1, 0..3), &self.context);
        self.cores.form(&ring, &peers, &Pager::new(self.context.me, 1 << 20, Arc::new(NoPages)));
        self.cores.workers.adopt(ring);
    }

    /// Runs `work`, and takes each operation that it starts to its end with the replies of `stored`. The cores see
    /// the workers only meanwhile, so no request gets into a link. Their time skips from timer to timer.
    pub(crate) async fn serve<T>(&self, stored: &mut Stored, work: impl Future<Output = T>) -> T {
        let mut work = Box::pin(work);
        loop {
            if let Some(output) = work.as_mut().now_or_never() {
                return output;
            }
            self.cores.each(|core| {
                (0..3).for_each(|worker| core.peer(worker, true));
                loop {
                    answer(core, |_, request| Some(stored.reply(request)));
                    let Some(at) = core.next_timer().filter(|_| core.in_flight() != (0, 0, 0)) else { break };
                    core.at(at, UnixMillis::now());
                    core.tick();
                }
                (0..3).for_each(|worker| core.peer(worker, false));
            });
            tokio::task::yield_now().await;
        }
    }
}

pub(crate) fn key() -> Key {
    Key::new(Database::ZERO, "k").unwrap()
}

/// Returns a version of [`key`] from before the cores' first term. It has no checksum.
pub(crate) fn row(content: Content) -> Row {
    let ballot = Ballot { epoch: Epoch(1), seq: 1, ..Ballot::ZERO };
    Row { key: key(), ballot, clock: VectorClock::new(), content, checksum: None }
}

#[test]
fn a_refusal_names_the_phase_of_the_tenure() {
    let shard = Unconnected::new();
    let admit = || shard.cores.admit(&key());
    assert_eq!(admit(), Err(OpError::STARTING));
    shard.form();
    assert_eq!(admit(), Err(OpError::Loading(Loading::Recovering)));
    shard.context.readiness.open();
    assert_eq!(admit(), Ok(key().partition()));
    shard.context.readiness.stop();
    assert_eq!((admit(), shard.cores.load.total()), (Err(OpError::MOVING), 1));
}

#[tokio::test]
async fn events_reach_a_core_only_between_forming_and_the_end() {
    let shard = Unconnected::new();
    let is_fed = || shard.cores.with_partition(PartitionId::MIN, |_| ()).is_some();
    assert!(!is_fed());
    shard.form();
    assert!(is_fed());
    shard.cores.end();
    assert!(!is_fed());
}

#[tokio::test]
async fn the_end_answers_the_operations_that_are_open() {
    let shard = Unconnected::new();
    shard.form();
    shard.context.readiness.open();
    let start = |done| {
        shard.cores.read(ReadOp { key: key(), level: ReadLevel::Quorum, whole: false, done: Box::new(done) })
    };
    let mut read = Box::pin(outcome(OpError::MOVING, start));
    assert!(read.as_mut().now_or_never().is_none());
    assert_eq!(shard.cores.load.total(), 1);
    shard.cores.end();
    assert_eq!(read.await.err(), Some(OpError::MOVING));
}

/// Only worker 0 has the version, and without a checksum, so the base read also asks worker 2. The refusal by that
/// link's queue ends the read, while the core's requests are being queued.
#[tokio::test]
async fn an_in_doubt_base_is_reported_if_a_full_queue_ends_its_read() {
    let shard = Unconnected::new();
    shard.form();
    shard.workers.roster.get(2).unwrap().link.limit_queues(0);
    let follower = shard.context.hub.changes().add_reader(Filter::Followers { databases: 1 });
    let (start, mut replicas) = (follower.end(), <[Stored; 3]>::default());
    replicas[0].rows.insert(key(), row(Content::string("in doubt", None)));

    let before_queueing = shard.cores.with_partition(key().partition(), |core| {
        (0..3).for_each(|worker| core.peer(worker, true));
        core.seal(key(), drop);
        answer(core, |worker, request| match (worker, request) {
            (2, ReplicaRequest::GetForWrite { .. }) => None,
            _ => Some(replicas[usize::from(worker)].reply(request)),
        });
        (Vec::from_iter(core.out.sends.iter().map(|send| send.worker)), core.out.in_doubt_bases.len())
    });
    assert_eq!(before_queueing, Some((vec![2], 0)));

    let heard = follower.all_ended(start).await;
    let events = Vec::from_iter(heard.events().map(|(event, _)| event));
    assert!(matches!(events[..], [Event::Doubt(doubted)] if *doubted == key()), "{} events", events.len());
    assert!(shard.cores.being_written().contains(&(key().partition(), 0)), "the base is put again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 6)]
async fn each_partition_belongs_to_one_core() {
    let Unconnected { cores, .. } = Unconnected::new();
    let mut served = Vec::from_iter((0..3).flat_map(|cell| cores.partitions_of(cell)));
    served.sort();
    assert_eq!((cores.cells.len(), served), (3, PartitionId::all().collect()));
}

#[test]
#[should_panic(expected = "the cores are formed once")]
fn cores_that_exist_are_never_replaced() {
    let shard = Unconnected::new();
    shard.form();
    shard.form();
}
