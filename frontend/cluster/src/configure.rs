//! Applies ring configurations and heartbeats to the cores and links.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tercet_common::body::INLINE_BYTES_MAX;
use tercet_common::time;
use tercet_core::{Core, FilterBudget, Tuning};
use tercet_links::link::Link;
use tercet_ring::{Member, RingConfig};

use super::gather::Survey;
use super::repair::RepairQueue;
use super::roster::{Peer, RingState, Roster};
use super::{Cluster, CoreCell, Formed, OPENED_SHARE, gather};

/// Bloom filters may take `owner-cache-bytes` divided by this number, in addition to the owner cache itself.
const FILTER_SHARE: usize = 2;

/// How long an operation waits without a reachable quorum. It outlasts the brief breaker openings
/// of an overloaded worker while another one is dead.
const QUORUM_GRACE: Duration = Duration::from_secs(2);

impl Cluster {
    /// Applies a decided configuration to the cores, unless it is outdated. Returns the new
    /// members, whose links the caller must start.
    pub(crate) fn apply(&self, config: &Arc<RingConfig>) -> Vec<Peer> {
        let mut new = Vec::new();
        let formed = match self.formed() {
            Some(formed) if formed.ring().config.epoch >= config.epoch => return new,
            Some(formed) => {
                let ring = self.number(&formed.roster, &formed.repairs, config, &mut new);
                self.discard_indexes_in_doubt(&formed.ring(), &ring);
                for peer in &new {
                    self.each_core(|core| {
                        core.add_worker(peer.id.clone());
                    });
                }
                for cell in 0..formed.cells.len() {
                    self.with_core(formed, cell, |core| {
                        // The leases of every core depend on the log's partition.
                        for id in self.partitions_of(cell).chain([self.names().partition()]) {
                            core.reconfigure(id, ring.group(id));
                        }
                    });
                }
                formed.repairs.retain(|worker| ring.workers.contains(&worker));
                *formed.ring.write() = Arc::new(ring);
                formed
            }
            None => self.formed.get_or_init(|| {
                let (roster, repairs) = (Roster::default(), RepairQueue::default());
                let ring = self.number(&roster, &repairs, config, &mut new);
                let filters = FilterBudget::new(self.config.owner_cache_bytes / FILTER_SHARE);
                let cells = (0..self.cores).map(|cell| self.cell(cell, &ring, &new, &filters)).collect();
                Formed { ring: RwLock::new(Arc::new(ring)), roster, cells, repairs }
            }),
        };
        debug_assert_eq!(formed.ring().config.epoch, config.epoch);
        new
    }

    /// Closes the change queue's readers for indexes and followers if the new ring relies on a replica that this
    /// frontend has not copied itself. Such a copy may have given any in-doubt write its quorum. Call this before
    /// the cores count on that replica.
    fn discard_indexes_in_doubt(&self, before: &RingState, after: &RingState) {
        let copies = self.healing.own_copies.lock();
        if !self.partitions.iter().all(|id| copies.cover(id, &before.group(id), &after.group(id))) {
            self.hub.changes().close_indexes(self.partitions);
            self.hub.changes().close_followers("a ring change that another frontend began has ended");
        }
    }

    /// Gives every member of the configuration its worker index, and returns the resulting ring state. Members that
    /// had no index get a link, and are added to `new`.
    fn number(
        &self,
        roster: &Roster,
        repairs: &RepairQueue,
        config: &Arc<RingConfig>,
        new: &mut Vec<Peer>,
    ) -> RingState {
        let mut number = |member: &Member| {
            if let Some(known) = roster.find_member(&member.id, &member.uuid) {
                return known;
            }
            let peer = roster.add(|ix| {
                let seed = self.me.0.wrapping_add(u64::from(ix)) | 1;
                let (secret, scheduler) = (self.config.cluster_secret.clone(), self.hub.scheduler().clone());
                let link = Link::new(ix, member.id.clone(), secret, scheduler, seed);
                link.limit_queues(self.config.memory.transit_bytes);
                Peer::new(ix, member.id.clone(), &member.uuid, link)
            });
            self.instruments.add_worker(&peer.id);
            repairs.add_worker(&peer.id);
            new.push(peer.clone());
            peer.ix
        };
        let workers = config.members.iter().map(&mut number).collect();
        roster.with_links(|peers| peers.iter().for_each(|peer| peer.link.set_cluster(config.identity)));
        RingState { config: config.clone(), workers }
    }

    pub(super) fn tuning(&self) -> Tuning {
        Tuning {
            hedge_after: self.config.hedge_after,
            replica_timeout: self.config.replica_timeout,
            request_timeout: self.config.request_timeout,
            slow_timeout: self.config.slow_timeout,
            quorum_grace: QUORUM_GRACE,
            value_bytes_max: self.config.value_bytes_max,
            collection_len_max: self.config.collection_len_max,
            collection_bytes_max: self.config.collection_bytes_max,
            inline_bytes_max: INLINE_BYTES_MAX,
            cache_bytes: self.config.owner_cache_bytes / self.cores,
            opened_bytes: self.config.collection_memory_bytes / OPENED_SHARE / self.cores,
        }
    }

    fn cell(&self, cell: usize, ring: &RingState, peers: &[Peer], filters: &FilterBudget) -> CoreCell {
        let mine = self.partitions_of(cell).map(|id| (id, ring.group(id)));
        let names = peers.iter().map(|peer| peer.id.clone()).collect();
        let mut core = Core::new(self.me, self.tuning(), self.pages.pager.clone(), names, mine);
        if self.config.owner_cache_bytes > 0 {
            core.keep_filters(filters.clone());
        }
        let log = self.names().partition();
        core.use_leases(self.config.read_lease, Box::new(time::uptime), Some((log, ring.group(log))));
        CoreCell { core: Mutex::new(Some(core)), next_timer: AtomicU64::new(u64::MAX) }
    }

    /// Applies the latest heartbeats to links and cores, divides the caches between the cores, and
    /// updates the partition gauges.
    pub fn refresh(&self) {
        let Some(formed) = self.formed() else { return };
        let members = self.membership.members_now();
        self.judge_databases(formed, &members);
        let ring = formed.ring();
        let features_of = |member: &Member| Some(members.get(&member.id)?.seen.as_ref()?.report.features);
        let levels = || ring.config.members.iter().map(features_of);
        let features = levels().flatten().min().unwrap_or(u32::MAX);
        self.features.store(features, Ordering::Relaxed);
        self.proven_features.store(levels().min().flatten().unwrap_or(0), Ordering::Relaxed);
        if self.leads() {
            self.membership.set_caught_up(gather::caught_up(self, &ring, &members));
        }
        let shards = self.shards_here.load(Ordering::Relaxed);
        self.pages.pager.resize(super::page_bytes(&self.config) / shards);
        formed.share(self.config.owner_cache_bytes / shards, Core::cache_bytes, Core::resize_cache);
        formed.share(
            self.config.collection_memory_bytes / OPENED_SHARE / shards,
            Core::opened_bytes,
            Core::resize_opened,
        );
        self.instruments.partitions(&Survey::of(formed, &ring).partitions);
    }
}
