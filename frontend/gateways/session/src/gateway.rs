//! The state that all clients of a frontend share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tercet_admission::{Admission, Budgets};
use tercet_common::UnixMillis;
use tercet_config::Config;
use tercet_coordinator::Coordinator;
use tercet_coordinator::status::ClusterStatus;
use tercet_followers::{Site, Source};
use tercet_hub::Hub;
use tercet_indexes::Indexes;
use tercet_monitoring::symptom::Symptom;
use tercet_scripting::Scripting;
use tercet_table::CommandTable;
use tercet_users::{DEFAULT_USER, Users};

use super::clients::{Clients, Peer};
use super::dispatch::Stall;
use super::failover::Failover;
use super::freshness::Freshness;
use super::latency::Monitor;
use super::neighbours::messages::Senders;
use super::pause::Pause;
use super::resharding::Orders;
use super::saving::Saving;
use super::slowlog::Slowlog;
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
    pub table: &'static CommandTable,
    pub clients: Arc<Clients>,
    pub users: Arc<Users>,
    pub freshness: Freshness,
    pub stats: Stats,
    pub slowlog: Slowlog,
    pub latency: Monitor,
    pub pause: Pause,
    pub failover: Failover,
    pub stall: Stall,
    /// The symptoms of all frontends that this one hears of. The frontend's life cycle sets them.
    pub symptoms: Mutex<Vec<Symptom>>,
    pub reshardings: Orders,
    pub senders: Senders,
    pub scripting: Scripting,
    pub indexes: Arc<Indexes>,
    pub(crate) source: Source,
    pub(crate) site: Site,
    pub(super) saving: Saving,
    pub admission: Admission,
    pub budgets: Budgets,
    /// The maximum number of connected clients: the parameter `maxclients`.
    pub clients_max: AtomicUsize,
    /// The time in seconds after which an idle client is disconnected: the parameter `timeout`. 0 means never.
    pub idle_seconds_max: AtomicU64,
    /// The values that CONFIG SET has been given, by parameter name.
    pub parameters: Mutex<BTreeMap<&'static str, String>>,
    pub started_at: Instant,
    /// The TCP port on which RESP clients connect.
    pub port: u16,
    /// The `run_id` that INFO reports: 40 hexadecimal digits, new at each start.
    pub run_id: String,
    status: Mutex<Option<(Instant, Arc<ClusterStatus>)>>,
    draining: AtomicBool,
    http_warned_at: AtomicI64,
}

impl Gateway {
    pub fn new(
        config: Arc<Config>,
        coordinator: Coordinator,
        table: &'static CommandTable,
        port: u16,
    ) -> Self {
        coordinator.hub().limit_memory(&config.memory);
        if coordinator.shards().is_some() {
            coordinator.hub().channels().expect_arrivals();
        }
        coordinator.hub().set_event_classes(config.keyspace_events);
        coordinator.hub().change_size_limit(|limit| {
            limit.bytes_max = i64::try_from(config.dataset_bytes_max).unwrap_or(i64::MAX);
            limit.policy = config.eviction_policy;
        });
        Self {
            users: Arc::new(Users::new(&config, coordinator.clone(), table)),
            scripting: Scripting::new(&coordinator, &config.memory),
            saving: Saving::new(config.snapshot_dir.as_deref().filter(|_| coordinator.shards().is_none())),
            clients: Arc::new(Clients::new(coordinator.hub().clone())),
            indexes: Indexes::new(config.clone(), coordinator.clone()),
            source: Source::new(coordinator.clone(), config.follower_backlog_bytes),
            site: Site::new(coordinator.clone()),
            admission: Admission::new(coordinator.hub().scheduler()),
            budgets: Budgets::new(&config),
            clients_max: config.clients_max.into(),
            stall: Stall::new(&config),
            idle_seconds_max: AtomicU64::new(0),
            parameters: Mutex::default(),
            config,
            coordinator,
            table,
            freshness: Freshness::new(),
            stats: Stats::new(table),
            slowlog: Slowlog::default(),
            latency: Monitor::default(),
            pause: Pause::default(),
            failover: Failover::default(),
            symptoms: Mutex::default(),
            reshardings: Orders::default(),
            senders: Senders::default(),
            started_at: Instant::now(),
            port,
            run_id: format!("{:032x}{:08x}", rand::random::<u128>(), rand::random::<u32>()),
            status: Mutex::default(),
            draining: AtomicBool::new(false),
            http_warned_at: AtomicI64::new(0),
        }
    }

    pub fn hub(&self) -> &Hub {
        self.coordinator.hub()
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
        self.draining.store(true, Ordering::Release);
        self.clients.wake_all();
    }

    pub fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    /// Whether to log a warning about an HTTP request on the RESP port. As in Redis, it returns `true` at most once
    /// a minute, since every page load makes many requests.
    pub fn may_warn_of_http(&self) -> bool {
        let (now, last) = (unix_seconds(), self.http_warned_at.load(Ordering::Relaxed));
        let claim =
            || self.http_warned_at.compare_exchange(last, now, Ordering::Relaxed, Ordering::Relaxed).is_ok();
        now - last >= 60 && claim()
    }
}

/// Returns the current Unix time in whole seconds, for display and logs.
pub fn unix_seconds() -> i64 {
    UnixMillis::now().0 / 1000
}
