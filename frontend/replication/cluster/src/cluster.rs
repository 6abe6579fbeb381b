//! Builds the parts of a shard's engine, and offers them to the frontend's life cycle.
//!
//! Only this module and those below it see all the parts:
//!
//! ```text
//! engine       the operations of the coordinator
//! events       the outputs of the cores, and the events of the links
//! configure    ring configurations and heartbeats
//! background   the work that only the active frontend does
//! status       what the status shows
//! upkeep       the chores of every second
//! ```

pub mod background;
mod configure;
mod engine;
mod events;
mod status;
mod upkeep;

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use tercet_archive::shipper::Shipper;
use tercet_common::{Incarnation, PARTITIONS};
use tercet_config::Config;
use tercet_coordinator::Coordinator;
use tercet_coordinator::cache::{CacheDatabases, CacheSettings};
use tercet_coordinator::databases::numbering::CurrentNumbering;
use tercet_home::{Claimant, Denial};
use tercet_hub::Hub;
use tercet_hub::backpressure::Backlog;
use tercet_membership::MembershipHandle;
use tercet_monitoring::symptom::{Name, Symptom};
use tercet_proto::v1::DatabaseCount;
use tercet_ring::{Partitions, RingConfig};

pub use self::engine::ClusterEngine;
use crate::TICK;
use crate::archive::{self, Archive};
use crate::bodies::Bodies;
use crate::census::Census;
use crate::context::Context;
use crate::cores::Cores;
use crate::damage::DamagedList;
use crate::healing::Healing;
use crate::healing::shell::HealedShard;
use crate::home::HomeKeeper;
use crate::inspect::Inspector;
use crate::instruments::Instruments;
use crate::pages::Pages;
use crate::repair::RepairQueue;
use crate::scan::Scans;
use crate::shares::CacheShares;
use crate::survey::Survey;
use crate::traffic::Traffic;
use crate::transactor::Transactor;
use crate::workers::Workers;

/// The longest wait for a worker to confirm the return of a read lease. It bounds how long a
/// hanging worker delays the exit of a frontend.
const LEASE_RETURN_TIMEOUT: Duration = Duration::from_secs(2);

/// The engine of one shard for one tenure. It has no state of its own besides its parts, and they refer back to it
/// only weakly.
pub struct Cluster {
    pub config: Arc<Config>,
    /// The cores have these partitions and no others.
    pub partitions: Partitions,
    pub healing: Arc<Healing>,
    context: Arc<Context>,
    membership: Arc<MembershipHandle>,
    workers: Arc<Workers>,
    cores: Arc<Cores>,
    transactor: Arc<Transactor>,
    repairs: Arc<RepairQueue>,
    bodies: Arc<Bodies>,
    pages: Arc<Pages>,
    scans: Arc<Scans>,
    home: Arc<HomeKeeper>,
    inspector: Arc<Inspector>,
    archive: Arc<Archive>,
    healed: Arc<HealedShard>,
    census: Census,
    damaged: DamagedList,
    shares: CacheShares,
    traffic: Traffic,
    instruments: Instruments,
}

impl Cluster {
    /// `numbering` says which partitions it serves.
    pub fn new(
        config: Arc<Config>,
        membership: Arc<MembershipHandle>,
        me: Incarnation,
        numbering: CurrentNumbering,
        hub: Hub,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this: &Weak<Self>| {
            let context = Arc::new(Context::new(config.clone(), me, numbering, hub));
            let (workers, repairs) = (Arc::<Workers>::default(), Arc::<RepairQueue>::default());
            let cores = Arc::new(Cores::new(context.clone(), workers.clone(), this.clone()));
            let transactor = Transactor::new(&context, &cores);
            let pages = Pages::new(&context, &cores, &transactor);
            let bodies = Bodies::new(&context, &workers, &cores, pages.pager());
            let this = this.clone();
            let coordinator = move || Some(Coordinator::new(Arc::new(ClusterEngine(this.upgrade()?))));
            let scans = Scans::new(&context, &workers, &cores, &transactor, &repairs, Box::new(coordinator));
            let home = HomeKeeper::new(&context, &membership, &workers, &cores);
            let inspector = Inspector::new(&membership, &workers, &transactor, &home);
            let healed = HealedShard::new(&context, &workers, &cores, &repairs, &bodies, &inspector);
            Self {
                config,
                partitions: context.partitions,
                healing: healed.healing.clone(),
                archive: Archive::new(&context, &workers, &cores, &transactor, &scans, &home),
                context,
                membership,
                workers,
                cores,
                transactor,
                repairs,
                bodies,
                pages,
                scans,
                home,
                inspector,
                healed,
                census: Census::default(),
                damaged: DamagedList::default(),
                shares: CacheShares::default(),
                traffic: Traffic::default(),
                instruments: Instruments::new(),
            }
        })
    }

    /// Gives this shard's coordinator the caches that the settings name.
    pub fn add_caches(&self, coordinator: Coordinator) -> Coordinator {
        let settings = CacheSettings {
            databases: CacheDatabases::new(&self.config.cache_databases),
            bytes_max: self.config.cache_bytes_max,
            policy: self.config.cache_policy,
            tuning: self.cores.tuning(),
        };
        coordinator.with_caches(settings, self.context.cache_lease.clone())
    }

    /// Runs the cores' timers, for as long as it is polled.
    pub async fn run_timers(&self) {
        self.cores.run_timers().await;
    }

    /// Begins the cores' rounds of read-index checks, for as long as it is polled.
    pub async fn run_rounds(&self) {
        self.cores.run_rounds().await;
    }

    /// Writes the spool and the archive, for as long as the future is polled. `ring` is a configuration of this tenure.
    pub fn run_archive(self: Arc<Self>, ring: &RingConfig) -> impl Future<Output = ()> + use<> {
        self.archive.run(ring)
    }

    /// Returns a symptom for the archive and for `snapshot-dir`, as far as they belong to another copy of the store.
    pub fn refused_places(&self) -> impl Iterator<Item = Symptom> + use<> {
        let places = [
            ("archive", self.spool().and_then(|shipper| shipper.refusal())),
            ("snapshot-dir", self.home.snapshot_dir_refusal()),
        ];
        places
            .into_iter()
            .filter_map(|(place, refusal)| Some(Symptom::new(Name::NotTheOriginal, refusal?).of(place)))
    }

    /// Returns the store as it may claim a place whose claim has just been read.
    pub async fn claimant(&self) -> Result<Claimant, Denial> {
        self.home.claimant().await?.ok_or(Denial::Undecided)
    }

    /// Waits until the previous frontend's transactions are taken over and clients can be served.
    pub async fn recovered(&self) {
        self.context.readiness.recovered().await;
    }

    /// Sets the number of shards that divide this process's caches between them.
    pub fn set_shards_here(&self, count: usize) {
        self.shares.set_shards(count);
    }

    /// Sets the longest archive retention of any frontend. Until then the archive is not trimmed.
    pub fn keep_archive_for(&self, longest: Duration) {
        self.archive.keep_for(longest);
    }

    /// The shipper, for second sites. It exists from the call of [`Self::run_archive`] on.
    pub fn spool(&self) -> Option<Arc<Shipper>> {
        self.archive.spool()
    }

    /// Records whether commands on this shard have waited for `slow-timeout` while none has succeeded.
    pub fn set_stalled(&self, is_stalled: bool) {
        if self.traffic.note_stall(is_stalled) {
            tracing::warn!(slots = %self.partitions, "commands wait, and none succeeds");
        }
    }

    /// Returns this frontend's last count of keys in wire format, for its successor to pass to
    /// [`Self::inherit_count`].
    pub fn count_to_inherit(&self) -> Vec<DatabaseCount> {
        self.census.to_wire()
    }

    /// Adopts the previous active frontend's count of keys. This lets INFO answer at once after a
    /// failover, when all clients connect and ask.
    pub fn inherit_count(&self, counts: &[DatabaseCount]) {
        self.census.inherit(counts);
    }

    /// Takes and releases the lock of each of this shard's cores. If one is never released, this call blocks too, so
    /// that the caller's check of progress does not take a stuck shard for a healthy one.
    pub fn check_cores(&self) {
        self.cores.iter().for_each(drop);
    }

    /// Operations of clients under way.
    pub fn load(&self) -> usize {
        self.cores.load.total()
    }

    /// Returns a counter that rises while long work that clients wait for makes progress: a recovery, or the
    /// transfer of a large value.
    pub fn steps_taken(&self) -> u64 {
        self.traffic.recovery_steps() + self.bodies.pieces_moved() + self.pages.moved()
    }

    /// Returns whether some keys of this shard depend on workers whose disks have answered nothing for `silence`.
    pub fn are_disks_stalled(&self, silence: Duration) -> bool {
        self.workers.ring().is_some_and(|ring| ring.needs_stalled_workers(self.partitions, silence))
    }

    /// Returns how far each kind of background work is behind the writers of this shard.
    pub fn backlogs(&self) -> [Backlog; 4] {
        let [expiry, collection] = self.healing.deletions.backlogs();
        let pause = self.context.hub.disks().state().limit.map_or_default(|limit| limit.pause);
        [Backlog::Checkpoints { debt: self.transactor.debt() }, expiry, collection, Backlog::Vacuum { pause }]
    }

    /// Returns whether the next transaction can be expected to become durable.
    pub fn is_log_up(&self) -> bool {
        self.transactor.is_log_up()
    }

    /// Returns whether this frontend owns every partition of its shard. If so, earlier owners can
    /// no longer commit anything that becomes chosen.
    pub fn owns_all(&self) -> bool {
        self.cores.owns_all()
    }

    /// Returns the number of partitions for which no quorum of replicas can be reached. Before the
    /// cluster has formed, all partitions count.
    pub fn unavailable_partitions(&self) -> usize {
        let unavailable =
            self.workers.ring().map(|ring| Survey::of(&ring, &self.cores).partitions.unavailable);
        unavailable.unwrap_or(PARTITIONS.into())
    }

    /// Returns whether a majority of the voting workers is sending replies to this frontend,
    /// however late.
    pub fn hears_majority(&self) -> bool {
        self.workers.ring().is_some_and(|ring| ring.hears_majority())
    }

    /// Returns whether at least one partition of this shard has a quorum of replicas that answer,
    /// however late.
    pub fn reaches_a_quorum(&self) -> bool {
        self.workers.ring().is_some_and(|ring| ring.reaches_a_quorum(self.partitions))
    }

    /// Returns whether a worker has refused a request for its epoch since the last call, and clears
    /// that flag. Such a refusal suggests that another frontend has become active.
    pub fn take_epoch_refusal(&self) -> bool {
        self.workers.take_epoch_refusal()
    }

    /// Begins to close the transaction log. The future is ready once the log is closed.
    pub fn close_log(&self) -> impl Future<Output = ()> {
        self.transactor.close()
    }

    /// Empties the spool of a closed log, which nobody would read after a resharding. Call it again if another
    /// configuration comes before the resharding: see [`Shipper::close`].
    pub async fn close_archive(&self) -> Result<(), String> {
        self.archive.close(|| self.membership.ring().borrow().clone()).await
    }

    /// Waits a while for the archive's last upload, when the frontend stops.
    pub async fn finish_archive(&self) {
        self.archive.catch_up(archive::LAST_UPLOAD_TIMEOUT).await;
    }

    /// Waits briefly for the archive's last upload. The successor uploads what is left, but it may be stopping too.
    pub async fn hand_archive_over(&self) {
        self.archive.catch_up(archive::HAND_OVER_TIMEOUT).await;
    }

    /// Refuses all further operations.
    pub fn stop_serving(&self) {
        self.context.readiness.stop();
    }

    /// Stops using read leases for good, and tells the workers, so that a successor need not wait.
    /// If a worker misses the message, its lease has to expire, so keep the links up until this
    /// returns.
    pub async fn give_lease_back(&self) {
        self.context.cache_lease.give_back();
        let mut request = None;
        self.cores.each(|core| request = core.stop_leases());
        let (Some(request), Some(ring)) = (request, self.workers.ring()) else { return };
        let timeout = self.config.lease_length().min(LEASE_RETURN_TIMEOUT);
        join_all(ring.workers.iter().map(|worker| self.workers.ask(*worker, request.clone(), timeout))).await;
    }

    /// Returns once every replica has answered every write, or after `timeout`. Cancel-safe.
    pub async fn writes_answered(&self, timeout: Duration) {
        let answered = async {
            while self.cores.iter().any(|core| core.being_written().next().is_some()) {
                tokio::time::sleep(TICK).await;
            }
        };
        // A later comparison repairs any copy that is still missing.
        let _ = tokio::time::timeout(timeout, answered).await;
    }

    /// Drops every operation that is still open. Each then answers by itself, and frees what it holds.
    pub fn end(&self) {
        self.transactor.end();
        self.cores.end();
        // Background work that has failed in this tenure is not tried again.
        self.context.hub.background().forget();
    }
}

#[cfg(test)]
impl Cluster {
    /// Returns the engine of the only shard, for which no worker has reported, and the parts of it that healing uses.
    pub(crate) async fn for_tests() -> (Arc<Self>, Arc<HealedShard>) {
        let ids = ["w1", "w2", "w3"].map(|id| tercet_common::WorkerId::new(id).unwrap());
        let workers = ids.map(|id| tercet_config::RingWorker { id, virtual_nodes: 8, zone: String::new() });
        let config = Config { grpc_listen: ([127, 0, 0, 1], 0).into(), ..Config::new(workers.into()) };
        let (config, me) = (Arc::new(config), Incarnation(1));
        let membership = Arc::new(tercet_membership::start(&config, me, Default::default()).await.unwrap());
        let cluster = Self::new(config, membership, me, CurrentNumbering::default(), Hub::default());
        (cluster.clone(), cluster.healed.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[tokio::test]
    async fn failures_of_background_work_do_not_add_up_over_tenures() {
        let ((tenure, _), start) = (Cluster::for_tests().await, Instant::now());
        let background = tenure.context.hub.background();
        let is_reported_after_failure = |seconds| {
            let now = start + Duration::from_secs(seconds);
            background.note_at(("comparing replicas", None), Some("w1 is away".to_owned()), now);
            !background.symptoms(now).is_empty()
        };

        assert!(!is_reported_after_failure(0));
        tenure.end();
        assert!(!is_reported_after_failure(60));
        assert!(is_reported_after_failure(70), "work that goes on failing is reported again");
    }
}
