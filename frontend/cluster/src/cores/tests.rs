use bytes::Bytes;
use futures_util::FutureExt;
use tercet_common::Database;
use tercet_common::pages::Source;
use tercet_coordinator::api::{Loading, OpError, ReadLevel, ReadOp};
use tercet_core::Completion;

use super::*;
use crate::workers::tests::config;

/// Delivers completions, and ignores the other outputs.
struct Delivery;

impl Outputs for Delivery {
    fn parked(&self, _: Vec<Key>) {}

    fn start_jobs(&self, _: Vec<Transfer>, _: Vec<Lacking>, _: Vec<Packing>) {}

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

/// Cores whose links are never connected.
pub(crate) struct Unconnected {
    pub(crate) context: Arc<Context>,
    pub(crate) cores: Arc<Cores>,
    _outputs: Arc<dyn Outputs>,
}

impl Unconnected {
    pub(crate) fn new() -> Self {
        let (context, outputs) = (Context::for_tests(), Arc::new(Delivery) as Arc<dyn Outputs>);
        let cores = Arc::new(Cores::new(context.clone(), Arc::default(), Arc::downgrade(&outputs)));
        Self { context, cores, _outputs: outputs }
    }

    pub(crate) fn form(&self) {
        let (ring, peers) = self.cores.workers.enroll(&config(1, 0..3), &self.context);
        self.cores.form(&ring, &peers, &Pager::new(self.context.me, 1 << 20, Arc::new(NoPages)));
        self.cores.workers.adopt(ring);
    }
}

fn key() -> Key {
    Key::new(Database::ZERO, "k").unwrap()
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
    let start = |done| shard.cores.read(ReadOp { key: key(), level: ReadLevel::Quorum, whole: false, done });
    let mut read = Box::pin(outcome(OpError::MOVING, start));
    assert!(read.as_mut().now_or_never().is_none());
    assert_eq!(shard.cores.load.total(), 1);
    shard.cores.end();
    assert_eq!(read.await.err(), Some(OpError::MOVING));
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
