//! Implements the engine traits that a simulated frontend's real coordinator calls. The engine posts the work to the
//! tenure's mailbox, and the simulation runs it in the frontend's next turn.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all, ready};
use tercet_common::{Content, Database, Databases, Key, KeyFilter, PartitionId, Row, RowId, UnixMillis};
use tercet_coordinator::api::data_within;
use tercet_coordinator::databases::copies::may_have_value;
use tercet_coordinator::databases::numbering::CurrentNumbering;
use tercet_coordinator::engine::{
    Admin, ExpiryTimes, Fence, Flushes, Listings, Operations, Properties, Settling, Values,
};
use tercet_coordinator::inspect::Inspect;
use tercet_coordinator::locking::{self, ask};
use tercet_coordinator::scrub::ScrubState;
use tercet_coordinator::status::{ClusterStatus, PartitionStatus};
use tercet_coordinator::transaction::{Intent, Locked};
use tercet_coordinator::{
    Accuracy, CurrentPage, DrainError, KeyCounts, KeyPage, Need, Op, OpError, ScanFilter, ScanPage,
    WorkerReadError,
};
use tercet_core::op::ReadLevel;
use tercet_core::transactions::{Changes, Event, Selection, Unapplied};
use tercet_hub::Hub;
use tokio::sync::oneshot;

use crate::tasks::HealingJob;
use crate::tenure::{Mail, Mailbox};
use crate::world::World;

/// The most pages of one listing, which is enough for the coordinator to count a database as large.
const LARGE_PAGES: usize = 10;

type Asked<T, E = OpError> = BoxFuture<'static, Result<T, E>>;

pub(super) struct SimEngine {
    pub frontend: usize,
    pub partitions: Vec<PartitionId>,
    pub mailbox: Mailbox,
    pub numbering: CurrentNumbering,
    pub next_id: AtomicU64,
    pub under_replicated: AtomicUsize,
}

impl Operations for SimEngine {
    fn submit(&self, op: Op) {
        self.mailbox.post(Mail::Op(op));
    }

    fn begin(&self, keys: Vec<Key>, need: Need, intent: Intent) -> Asked<Locked> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let mailbox = self.mailbox.clone();
        locking::begin(id, keys, need, intent, move |event| mailbox.send(event))
    }

    fn pieces_moved(&self) -> u64 {
        0
    }
}

impl Values for SimEngine {
    fn bytes(&self, row: Arc<Row>, range: Range<usize>) -> Asked<Option<Bytes>> {
        let bytes = data_within(&row, range);
        Box::pin(async move { Ok(Some(bytes)) })
    }

    /// Returns true only for the key that lists the search indexes. That key is always absent, because simulated
    /// clients create no index.
    fn remembers_absence(&self, key: &Key) -> bool {
        *key == tercet_core::transactions::names::indexes()
    }

    fn reclaim_pages(&self, _: Key) {}

    fn suspect(&self, _: Key) {}
}

impl Listings for SimEngine {
    fn scan(&self, _: RowId, _: ScanFilter) -> Asked<ScanPage> {
        unreachable!("simulated clients do not list keys")
    }

    fn keys(&self, _: RowId, _: usize, _: KeyFilter) -> Asked<KeyPage> {
        unreachable!("simulated clients do not list keys")
    }

    fn some_keys(&self, _: RowId, _: usize, _: Database) -> Asked<KeyPage> {
        unreachable!("simulated clients do not list keys")
    }

    fn current_rows(&self, _: RowId, _: PartitionId, _: usize, _: Database) -> Asked<CurrentPage> {
        unreachable!("simulated clients do not list keys")
    }

    fn fence(&self) -> Asked<Fence> {
        unreachable!("simulated clients do not list keys")
    }

    /// Returns no counts. Flushes count keys only to find spare databases that an earlier setting has filled, and the
    /// simulation has none.
    fn count(&self, _: Accuracy) -> Asked<KeyCounts> {
        ready(Ok(KeyCounts::new())).boxed()
    }

    fn observe_expiry(&self) -> ExpiryTimes {
        unreachable!("simulated clients do not search")
    }

    fn holder_times(&self, _: &[Key]) -> Vec<Option<UnixMillis>> {
        unreachable!("simulated clients do not search")
    }
}

impl Flushes for SimEngine {
    fn settle(&self, job: Settling) -> Asked<()> {
        // Not every schedule compares in the background.
        let (nth, (tell, told)) = (self.frontend, oneshot::channel());
        let job = HealingJob::Settle(self.partitions.clone(), Settling { may_compare: true, ..job }, tell);
        self.mailbox.post(Mail::later(move |world| world.start_task(nth, job)));
        told.map(|told| told.unwrap_or(Err(OpError::Unsettled))).boxed()
    }

    fn unapplied(&self, databases: Databases) -> Asked<Unapplied> {
        let selection = Selection::all(Changes::Unapplied, databases);
        ask(OpError::MOVING, |done| self.mailbox.send(Event::Unapplied(selection, done)))
    }

    fn checkpoint(&self) -> Asked<()> {
        ask(OpError::MOVING, |done| self.mailbox.send(Event::AwaitApplied(done)))
    }

    fn flush(&self) -> Asked<()> {
        let flushes =
            self.partitions.iter().map(|id| ask(OpError::MOVING, |done| self.mailbox.flush(*id, done)));
        join_all(flushes).map(|outcomes| outcomes.into_iter().collect()).boxed()
    }

    fn emptied(&self, _: Databases) {}

    fn copies(&self, from: RowId, _: usize, databases: Databases, level: ReadLevel) -> Asked<ScanPage> {
        let nth = self.frontend;
        ask(OpError::MOVING, |done| {
            self.mailbox
                .post(Mail::later(move |world| done(world.copies(nth, from.partition, databases, level))))
        })
    }
}

impl Admin for SimEngine {
    fn worker_page(&self, _: &str, _: RowId, _: usize, _: Database) -> Asked<ScanPage, WorkerReadError> {
        unreachable!("simulated clients do not list keys")
    }

    fn scrub(&self, _: PartitionId) -> BoxFuture<'static, ScrubState> {
        unreachable!("the simulation scrubs by itself")
    }

    fn drain(&self, _: &str, _: bool) -> Asked<(), DrainError> {
        unreachable!("the simulation changes the ring by itself")
    }

    fn status(&self) -> ClusterStatus {
        let under_replicated = self.under_replicated.load(Ordering::Relaxed);
        let partitions = PartitionStatus { under_replicated, ..PartitionStatus::default() };
        ClusterStatus { partitions, ..ClusterStatus::default() }
    }

    fn inspect(&self) -> Option<Arc<dyn Inspect>> {
        None
    }

    fn copied(&self, _: Option<Duration>) -> BoxFuture<'static, bool> {
        Box::pin(std::future::ready(true))
    }
}

impl Properties for SimEngine {
    fn hub(&self) -> Hub {
        Hub::default()
    }

    fn numbering(&self) -> CurrentNumbering {
        self.numbering.clone()
    }

    fn value_bytes_max(&self) -> usize {
        usize::MAX
    }

    fn databases(&self) -> u16 {
        2
    }
}

impl World {
    /// Returns one page of a listing: the rows of `partition` that may have a value, read directly from the disks that
    /// frontend `nth` can reach. Half of the listings go on through empty partitions, so that a few keys take the same
    /// code path as a million.
    fn copies(
        &mut self,
        nth: usize,
        partition: PartitionId,
        databases: Databases,
        level: ReadLevel,
    ) -> Result<ScanPage, OpError> {
        let (frontend, pages) = (&self.frontends[nth], partition.index() + 1);
        let is_last = pages == LARGE_PAGES || pages == self.plan.partitions && self.random.percent(50);
        let next = PartitionId::all().nth(pages).filter(|_| !is_last).map(RowId::start_of);
        let group = frontend.configuration.as_ref().and_then(|known| known.groups.get(partition.index()));
        let Some(group) = group else {
            return Ok(ScanPage { rows: Vec::new(), next });
        };
        let answers = |worker| {
            frontend.links[usize::from(worker)].usable && self.workers[usize::from(worker)].is_open()
        };
        let all_answer = group.everyone().into_iter().all(answers);
        if !group.is_quorum(answers) || level == ReadLevel::All && !all_answer {
            return Err(OpError::ReadUnavailable);
        }
        let copy = |key: &Key| {
            let disks = group.everyone().into_iter().filter(|worker| answers(*worker));
            let row = |worker| {
                Some((worker, self.workers[usize::from(worker)].disk.peek(partition, key.hash()).row?))
            };
            let mut copies: Vec<_> = disks.filter_map(row).collect();
            if all_answer {
                copies.retain(|(_, row)| row.content != Content::Tombstone);
            }
            may_have_value(group, &copies).then(|| copies.swap_remove(0).1)
        };
        let keys = self
            .stored_keys
            .iter()
            .filter(|key| key.partition() == partition && databases.has(key.database()));
        Ok(ScanPage { rows: keys.filter_map(copy).collect(), next })
    }
}
