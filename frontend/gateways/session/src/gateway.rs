//! The state that all clients of a frontend share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tercet_admission::{Admission, Budgets, Stall};
use tercet_common::{Database, UnixMillis};
use tercet_config::Config;
use tercet_coordinator::Coordinator;
use tercet_coordinator::status::ClusterStatus;
use tercet_followers::{Site, Source};
use tercet_hub::Hub;
use tercet_hub::caches::CacheDatabases;
use tercet_indexes::Indexes;
use tercet_proto::frontends::PublishRequest;
use tercet_runner::{LoneWrites, SizeLimits};
use tercet_scripting::Scripting;
use tercet_table::CommandTable;
use tercet_users::{DEFAULT_USER, Users};

use super::clients::{Clients, Peer};
use super::failover::Failover;
use super::freshness::Freshness;
use super::pause::Pause;
use super::replication::Replication;
use super::save_history::Saving;
use super::senders::Senders;
use super::stats::Stats;

/// The Redis release whose commands and texts are followed, as INFO and HELLO name it.
pub const REDIS_VERSION: &str = "7.2.4";

const DENIED_TO_OTHER_MACHINES: &str = "DENIED Redis is running in protected mode because protected mode is enabled and \
    no password is set for the default user. In this mode connections are only accepted from the loopback \
    interface. To connect to Tercet from other computers, do one of the following: 1) Set a password, with the \
    frontend's setting `password` or with 'ACL SETUSER default >PASSWORD' from the loopback interface. \
    2) Turn the setting `protected-mode` off, but make sure that untrusted networks cannot reach the port.";
const DENIED_TO_OTHER_USERS: &str = "DENIED Redis is running in protected mode because protected mode is enabled and \
    no password is set for the default user. In this mode connections are only accepted from the Unix user that \
    runs Tercet, and from root. To connect as another user, do one of the following: 1) Set a password, with the \
    setting `password` or with 'ACL SETUSER default >PASSWORD' as one of those users. \
    2) Turn the setting `protected-mode` off, but make sure that all users of this machine may have the data.";

/// How old the cluster's state in INFO may be.
const STATUS_AGE_MAX: Duration = Duration::from_secs(1);

/// The state that all clients of a frontend share, over RESP and HTTP alike: the coordinator, the
/// command table, the users, the limits and the statistics.
pub struct Gateway {
    pub config: Arc<Config>,
    pub coordinator: Coordinator,
    pub clients: Arc<Clients>,
    pub users: Arc<Users>,
    pub admission: Admission,
    pub failover: Failover,
    pub stats: Stats,
    pub indexes: Arc<Indexes>,
    pub(crate) table: &'static CommandTable,
    pub(crate) budgets: Budgets,
    pub(crate) lone_writes: LoneWrites,
    pub(crate) stall: Stall,
    pub(crate) pause: Pause,
    pub(crate) freshness: Freshness,
    pub(crate) scripting: Scripting,
    pub(crate) replication: Replication,
    pub(crate) saving: Saving,
    /// The values that CONFIG SET has been given, by parameter name.
    pub(crate) parameters: Mutex<BTreeMap<&'static str, String>>,
    pub(crate) identity: Identity,
    senders: Senders,
    /// The cluster's status as [`Self::recent_status`] has last computed it, and when.
    status: Mutex<Option<(Instant, Arc<ClusterStatus>)>>,
}

/// The facts by which INFO and SENTINEL tell this gateway from others.
pub(crate) struct Identity {
    pub(crate) started_at: Instant,
    /// The TCP port on which RESP clients connect.
    pub(crate) port: u16,
    /// The `run_id` that INFO reports: 40 hexadecimal digits, new at each start.
    pub(crate) run_id: String,
}

pub(crate) fn size_limits(config: &Config) -> SizeLimits {
    SizeLimits {
        string_bytes_max: config.value_bytes_max,
        collection_bytes_max: config.collection_bytes_max,
        collection_len_max: config.collection_len_max,
    }
}

impl Gateway {
    pub fn new(
        config: Arc<Config>,
        coordinator: Coordinator,
        table: &'static CommandTable,
        port: u16,
    ) -> Self {
        coordinator.hub().limit_memory(&config.memory);
        coordinator.hub().declare_caches(&CacheDatabases::new(&config.cache_databases), config.cache_policy);
        if coordinator.shards().is_some() {
            coordinator.hub().channels().expect_arrivals();
        }
        coordinator.hub().set_event_classes(config.keyspace_events);
        coordinator.hub().change_size_limit(|limit| {
            limit.bytes_max = i64::try_from(config.dataset_bytes_max).unwrap_or(i64::MAX);
            limit.policy = config.eviction_policy;
        });
        let source = Source::new(coordinator.clone(), config.follower_backlog_bytes);
        let site = Site::new(coordinator.clone());
        let run_id = format!("{:032x}{:08x}", rand::random::<u128>(), rand::random::<u32>());
        Self {
            replication: Replication::new(source, site, coordinator.clone()),
            users: Arc::new(Users::new(&config, coordinator.clone(), table)),
            scripting: Scripting::new(&coordinator, &config.memory),
            saving: Saving::new(config.snapshot_dir.as_deref().filter(|_| coordinator.shards().is_none())),
            clients: Arc::new(Clients::new(coordinator.hub().clone(), config.clients_max)),
            indexes: Indexes::new(config.clone(), coordinator.clone()),
            admission: Admission::new(coordinator.hub().scheduler()),
            budgets: Budgets::new(&config),
            lone_writes: LoneWrites::new(size_limits(&config)),
            stall: Stall::new(&config),
            parameters: Mutex::default(),
            config,
            coordinator,
            table,
            freshness: Freshness::new(),
            stats: Stats::new(table),
            pause: Pause::default(),
            failover: Failover::default(),
            senders: Senders::default(),
            status: Mutex::default(),
            identity: Identity { started_at: Instant::now(), port, run_id },
        }
    }

    pub fn hub(&self) -> &Hub {
        self.coordinator.hub()
    }

    /// Whether the database that clients know by this number is a cache, whose keys are only in memory.
    #[inline]
    pub fn is_cache(&self, database: Database) -> bool {
        self.hub().is_cache(database)
    }

    #[inline]
    pub fn table(&self) -> &'static CommandTable {
        self.table
    }

    #[inline]
    pub fn budgets(&self) -> &Budgets {
        &self.budgets
    }

    pub fn stall(&self) -> &Stall {
        &self.stall
    }

    pub fn freshness(&self) -> &Freshness {
        &self.freshness
    }

    pub fn scripting(&self) -> &Scripting {
        &self.scripting
    }

    pub fn replication(&self) -> &Replication {
        &self.replication
    }

    /// Returns the values that CONFIG SET has been given. None changes while the result is held.
    pub fn lock_parameters(&self) -> impl std::ops::Deref<Target = BTreeMap<&'static str, String>> {
        self.parameters.lock()
    }

    /// Gives the messages that another frontend has published to this one's subscribers, unless they have come before.
    pub fn receive_published(&self, batch: PublishRequest) {
        self.senders.receive(self.hub(), batch);
    }

    /// Whether a shard waits for its commands to end.
    pub fn has_leaving_shard(&self) -> bool {
        let shards = self.coordinator.shards();
        shards.is_some_and(|shards| shards.map().own().any(|(_, shard)| shard.leaving.is_cancelled()))
    }

    /// Whether the frontend answers as a Redis Cluster, which it always does with several shards.
    pub fn is_cluster(&self) -> bool {
        let is_with_one_shard = match self.failover.was_resharded() {
            true => self.config.cluster_enabled != Some(false),
            // A cluster that is about to be divided must not tell its first clients that it is a plain server.
            false => self.config.cluster_enabled == Some(true) || self.config.shards > Some(1),
        };
        is_with_one_shard || self.coordinator.shards().is_some()
    }

    #[inline]
    pub fn command_bytes_max(&self) -> usize {
        self.budgets.input().command_bytes_max()
    }

    /// Returns the cluster's status as of at most [`STATUS_AGE_MAX`] ago. It is cached because
    /// computing it walks over all partitions, and many clients begin with INFO.
    pub fn recent_status(&self, now: Instant) -> Arc<ClusterStatus> {
        let mut kept = self.status.lock();
        match &*kept {
            Some((at, status)) if status.epoch > 0 && now.saturating_duration_since(*at) < STATUS_AGE_MAX => {
                status.clone()
            }
            _ => {
                let mut status = self.coordinator.status();
                // A frontend without slots has no view of its own.
                if let Some(map) = self.coordinator.shards().filter(|_| status.epoch == 0).map(|it| it.map())
                {
                    (status.ready, status.epoch) = (map.is_served(), map.ring_epoch);
                }
                let status = Arc::new(status);
                *kept = Some((now, status.clone()));
                status
            }
        }
    }

    /// Whether a new connection must authenticate.
    pub fn demands_password(&self) -> bool {
        self.users.authenticate(DEFAULT_USER, None).is_none()
    }

    /// Returns the error with which protected mode refuses a Redis client, if it does.
    pub fn protected_mode_refusal(&self, peer: &Peer) -> Option<&'static str> {
        let refusal = match peer.ip() {
            Some(remote) if !remote.to_canonical().is_loopback() => DENIED_TO_OTHER_MACHINES,
            _ if peer.is_other_user => DENIED_TO_OTHER_USERS,
            _ => return None,
        };
        (self.config.protected_mode && !self.demands_password()).then_some(refusal)
    }

    /// Begins the shutdown: every connection stops reading commands, finishes those in flight, and
    /// ends.
    pub fn drain(&self) {
        self.failover.drain();
        self.clients.wake_all();
    }

    #[inline]
    pub fn is_draining(&self) -> bool {
        self.failover.is_draining()
    }
}

/// Returns the current Unix time in whole seconds, for display and logs.
pub fn unix_seconds() -> i64 {
    UnixMillis::now().0 / 1000
}
