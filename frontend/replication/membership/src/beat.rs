//! Validation of workers' heartbeats.
//!
//! [`Beat::from_wire`] turns the gRPC message into a [`Beat`]. A heartbeat's fields end up in logs, metrics and
//! connection attempts, so each is checked against a limit here, and the rest of the crate can trust them.

use std::net::IpAddr;
use std::time::Duration;

use http::uri::Authority;
use tercet_common::home::Home;
use tercet_common::release::{self, TooOld};
use tercet_common::worker_id::InvalidWorkerId;
use tercet_common::{Epoch, PARTITIONS, PartitionId, WorkerId};
use tercet_monitoring::jobs::JobStatus;
use tercet_monitoring::limit::LimitReport;
use tercet_monitoring::symptom::Symptom;
use tercet_proto::{jobs, limit, symptom, v1};
use tercet_ring::RingConfig;
use tercet_ring::ring::{ADDRESS_BYTES_MAX, NAME_BYTES_MAX, VIRTUAL_NODES_MAX};
use tercet_ring::ring_change::Space;

/// The maximum length of a worker's uuid or version string in a heartbeat, in bytes.
pub const TEXT_BYTES_MAX: usize = 64;

/// One validated heartbeat of a worker: its identity, its address, how far its journal has come, and its health.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Beat {
    pub worker: WorkerId,
    pub identity: Identity,
    /// The address of the worker's Replica service, as `host:port`.
    pub address: String,
    /// The IP address that the worker's heartbeats come from. It distinguishes two machines that advertise the same
    /// `address`.
    pub source: Option<IpAddr>,
    /// Whether the heartbeats come from this frontend's own machine.
    pub is_local: bool,
    /// The sequence number of the last durable commit in the worker's journal when it sent the heartbeat.
    pub journal_seq: u64,
    /// The sequence number of the last durable commit in the worker's journal when its current boot began.
    pub opened_journal_seq: u64,
    /// How many frontends the worker sends heartbeats to; 0 if it does not say.
    pub frontends: u32,
    pub zone: String,
    pub virtual_nodes: u32,
    pub version: String,
    pub report: Report,
    pub symptoms: Vec<Symptom>,
    pub jobs: Vec<JobStatus>,
}

/// Identifies a worker's data (the uuid), and one start of a worker process over that data (the boot generation).
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Identity {
    /// The id of the worker's data, chosen at random when its database was first used.
    pub uuid: String,
    /// A counter that grows with every start of a worker over the same data.
    pub boot_generation: u64,
}

/// A worker's report of its own health.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Report {
    /// Whether the test commit that the worker made on its database for this heartbeat succeeded.
    pub database_commits: bool,
    pub commit_micros: u64,
    /// How long the worker's test commit has been running, if it has neither succeeded nor failed yet.
    pub commit_running: Option<Duration>,
    pub write_backlog: u64,
    pub disk_free_bytes: u64,
    pub disk_total_bytes: u64,
    /// The bytes that are to stay free on the disk.
    pub disk_reserve_bytes: u64,
    pub pool_in_use: u32,
    pub pool_size: u32,
    pub read_only: bool,
    /// Whether the worker's real writes or reads fail or hang, regardless of the result of its test commit.
    pub work_fails: bool,
    pub is_short_of_disk: bool,
    /// The stored format that the worker writes, or 0 for release 0.8.0.
    pub stored_format: u32,
    /// The state of `database-bytes-max`. Only the worker of `tercet serve` has one.
    pub limit: Option<LimitReport>,
    /// The disk space that the worker has for copies of partitions, and the size of its data. `None` if the worker
    /// cannot see its disk.
    pub space: Option<Space>,
    pub keys: u64,
    /// The highest epoch of any row or promise when the worker started, or 0 if its database was unused.
    pub data_epoch: Epoch,
    /// A number that is the same for all workers on one PostgreSQL server. `None` if the worker does not say.
    pub database_server: Option<u64>,
    /// Where the worker's database lives. `None` if the worker does not say.
    pub home: Option<Home>,
    /// Whether any frontend has told the worker, since its previous heartbeat, that it is the active frontend.
    pub hears_active: bool,
    /// Whether the worker sends heartbeats to this frontend only.
    pub has_one_frontend: bool,
    /// The damage that the worker has found in its storage. `None` if the heartbeat has no such report.
    pub damage: Option<Damage>,
    /// Whether the worker process has not been accepted by any frontend since it started.
    pub is_newcomer: bool,
    /// Whether a frontend has told the worker process that it runs on a clone of a disk. Such a process is refused
    /// until it is restarted.
    pub is_clone: bool,
    /// The boot generation of a rival process that claimed this worker's id, if this worker's database has committed
    /// since the rival started. Two processes cannot both commit on one database, so that rival is a clone.
    pub outlived_generation: Option<u64>,
}

/// A worker's report of damage to its storage. The counts begin with its process: see `WorkerDamage` in `tercet.proto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Damage {
    /// One bit for each partition, set if the worker has damaged copies or holes in that partition.
    bitmap: [u64; PARTITIONS.div_ceil(64) as usize],
    pub copies: u64,
    pub found: u64,
    pub rebuilds: u64,
    pub last_found_seconds: Option<u64>,
}

impl Damage {
    pub(super) fn from_wire(message: &v1::WorkerDamage) -> Self {
        let v1::WorkerDamage { copies, found, rebuilds, last_found_seconds, .. } = *message;
        let mut damage = Self { copies, found, rebuilds, last_found_seconds, ..Self::default() };
        for id in message.partitions.iter().filter(|id| **id < u32::from(PARTITIONS)) {
            damage.bitmap[*id as usize / 64] |= 1 << (id % 64);
        }
        damage
    }

    /// Whether the partition has damaged copies or holes.
    pub fn is_in(&self, partition: PartitionId) -> bool {
        self.bitmap[partition.index() / 64] & (1 << (partition.index() % 64)) != 0
    }

    /// Returns the number of partitions in which the worker has damaged copies or holes.
    pub fn partitions(&self) -> usize {
        self.bitmap.iter().map(|word| word.count_ones() as usize).sum()
    }
}

/// Why a heartbeat is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BeatError {
    #[error("this is a frontend of cluster `{ours}`, the worker belongs to cluster `{theirs}`")]
    OtherCluster { ours: String, theirs: String },
    #[error("worker `{0}` is too old: {1}")]
    Release(WorkerId, TooOld),
    #[error(transparent)]
    WorkerId(#[from] InvalidWorkerId),
    #[error("the address `{0}` cannot be dialled: it has to be `host:port`, as frontends reach the worker")]
    Address(String),
    #[error("the {what} has to be {min} to {max} bytes of printable ASCII without spaces")]
    Text { what: &'static str, min: usize, max: usize },
    #[error("{0} virtual nodes; 1 to {VIRTUAL_NODES_MAX} are allowed")]
    VirtualNodes(u32),
}

impl Beat {
    /// Validates a heartbeat message for a frontend of the cluster named `cluster_id`. The caller fills in `source` and
    /// `is_local`, which come from the connection.
    pub fn from_wire(message: v1::HeartbeatRequest, cluster_id: &str) -> Result<Self, BeatError> {
        if message.cluster_id != cluster_id {
            let theirs = shown(&message.cluster_id);
            return Err(BeatError::OtherCluster { ours: cluster_id.to_owned(), theirs });
        }
        let worker = WorkerId::new(&message.worker_id)?;
        release::check(&message.version).map_err(|error| BeatError::Release(worker.clone(), error))?;
        if !can_be_dialled(&message.address) {
            return Err(BeatError::Address(shown(&message.address)));
        }
        check_text("worker uuid", &message.worker_uuid, 1, TEXT_BYTES_MAX)?;
        check_text("version", &message.version, 0, TEXT_BYTES_MAX)?;
        check_text("zone", &message.zone, 0, NAME_BYTES_MAX)?;
        if !(1..=VIRTUAL_NODES_MAX).contains(&message.virtual_nodes) {
            return Err(BeatError::VirtualNodes(message.virtual_nodes));
        }
        let health = message.health.unwrap_or_default();
        Ok(Self {
            worker,
            identity: Identity { uuid: message.worker_uuid, boot_generation: message.boot_generation },
            address: message.address,
            source: None,
            is_local: false,
            journal_seq: message.journal_seq,
            opened_journal_seq: message.opened_journal_seq,
            frontends: message.frontends,
            zone: message.zone,
            virtual_nodes: message.virtual_nodes,
            version: message.version,
            symptoms: symptom::from_wire(&message.symptoms),
            jobs: jobs::from_wire(&message.jobs, &message.worker_id),
            report: Report {
                database_commits: health.database_commits,
                commit_micros: health.commit_micros,
                commit_running: (health.commit_running_micros > 0)
                    .then(|| Duration::from_micros(health.commit_running_micros)),
                write_backlog: health.write_backlog,
                disk_free_bytes: health.disk_free_bytes,
                disk_total_bytes: health.disk_total_bytes,
                disk_reserve_bytes: health.disk_reserve_bytes,
                pool_in_use: health.pool_in_use,
                pool_size: health.pool_size,
                read_only: health.read_only,
                work_fails: health.work_fails,
                is_short_of_disk: health.is_short_of_disk,
                stored_format: health.stored_format,
                limit: health.limit.map(limit::from_wire),
                space: health.space.map(|space| Space {
                    room_bytes: space.room_bytes,
                    stored_bytes: space.stored_bytes,
                    partition_bytes: space.partition_bytes,
                    refuses_copies: space.refuses_copies,
                }),
                keys: health.keys,
                data_epoch: Epoch(message.data_epoch.unwrap_or_default()),
                database_server: message.database_server,
                home: message.home.map(Into::into),
                hears_active: message.hears_active,
                has_one_frontend: message.frontends == 1,
                damage: message.damage.as_ref().map(Damage::from_wire),
                is_newcomer: message.is_newcomer,
                is_clone: message.is_clone,
                outlived_generation: message.outlived_generation,
            },
        })
    }

    /// Describes the worker's location for logs and errors, such as `kv1:7380 (from 10.0.0.7)`. The source address is
    /// left out if it is the advertised one.
    pub(super) fn whereabouts(&self) -> String {
        let advertised = self.address.parse::<std::net::SocketAddr>().ok().map(|address| address.ip());
        match self.source.filter(|source| Some(*source) != advertised) {
            Some(source) => format!("{} (from {source})", self.address),
            None => self.address.clone(),
        }
    }
}

/// Truncates untrusted text for an error message.
fn shown(text: &str) -> String {
    text.chars().take(NAME_BYTES_MAX).collect()
}

fn check_text(what: &'static str, text: &str, min: usize, max: usize) -> Result<(), BeatError> {
    let ok = (min..=max).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_graphic());
    if ok { Ok(()) } else { Err(BeatError::Text { what, min, max }) }
}

/// Whether `address` is `host:port` with a host and port that can be connected to, unlike `0.0.0.0` or port 0.
fn can_be_dialled(address: &str) -> bool {
    if address.len() > ADDRESS_BYTES_MAX || address.contains('@') {
        return false;
    }
    let Ok(authority) = address.parse::<Authority>() else { return false };
    let host = authority.host().trim_matches(['[', ']']);
    let unspecified = host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    !host.is_empty() && !unspecified && authority.port_u16().is_some_and(|port| port != 0)
}

/// Describes a configuration for the log: `w1, w2 (zone b), w3 (256 virtual nodes)`.
pub(super) fn described(config: &RingConfig) -> String {
    let usual = tercet_config::Config::VIRTUAL_NODES;
    let member = |m: &tercet_ring::Member| {
        let mut text = m.id.to_string();
        if m.virtual_nodes != usual {
            text += &format!(" ({} virtual nodes)", m.virtual_nodes);
        }
        if !m.zone.is_empty() {
            text += &format!(" (zone {})", m.zone);
        }
        text
    };
    let members: Vec<_> = config.members.iter().map(member).collect();
    format!("{}; {} replicas of cluster `{}`", members.join(", "), config.copies(), config.cluster_id)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    impl Beat {
        /// The heartbeat of a healthy worker with an empty journal.
        pub(crate) fn plain(worker: &str, uuid: &str, boot_generation: u64) -> Self {
            Self {
                worker: WorkerId::new(worker).unwrap(),
                identity: Identity { uuid: uuid.to_owned(), boot_generation },
                address: format!("{worker}:7380"),
                source: None,
                is_local: false,
                journal_seq: 0,
                opened_journal_seq: 0,
                frontends: 1,
                zone: String::new(),
                virtual_nodes: 128,
                version: "1".to_owned(),
                symptoms: Vec::new(),
                jobs: Vec::new(),
                report: Report { database_commits: true, ..Report::default() },
            }
        }
    }

    fn message() -> v1::HeartbeatRequest {
        v1::HeartbeatRequest {
            cluster_id: "tercet".to_owned(),
            worker_id: "w1".to_owned(),
            address: "db-1.example:7380".to_owned(),
            worker_uuid: "u-1".to_owned(),
            version: "1".to_owned(),
            virtual_nodes: 128,
            ..Default::default()
        }
    }

    fn error(change: fn(&mut v1::HeartbeatRequest)) -> BeatError {
        let mut message = message();
        change(&mut message);
        Beat::from_wire(message, "tercet").unwrap_err()
    }

    #[test]
    fn a_valid_heartbeat_is_accepted() {
        let beat = Beat::from_wire(message(), "tercet").unwrap();
        assert_eq!((beat.worker.as_str(), beat.address.as_str()), ("w1", "db-1.example:7380"));
        assert!(!beat.report.database_commits, "no health report is no proof of a commit");
    }

    #[test]
    fn beats_over_a_limit_are_refused() {
        assert_matches!(error(|m| m.cluster_id = "prod".to_owned()), BeatError::OtherCluster { .. });
        assert_matches!(error(|m| m.worker_id = "w 1".to_owned()), BeatError::WorkerId(_));
        assert_matches!(error(|m| m.worker_uuid = String::new()), BeatError::Text { .. });
        assert_matches!(error(|m| m.worker_uuid = "u".repeat(65)), BeatError::Text { .. });
        assert_matches!(error(|m| m.version = "1\n".to_owned()), BeatError::Text { .. });
        assert_matches!(error(|m| m.zone = "z".repeat(65)), BeatError::Text { .. });
        assert_eq!(error(|m| m.virtual_nodes = 0), BeatError::VirtualNodes(0));
        assert_eq!(error(|m| m.virtual_nodes = 1 << 20), BeatError::VirtualNodes(1 << 20));
    }

    #[test]
    fn only_workers_within_the_upgrade_window_are_taken() {
        for version in ["0.8.0", "0.8.0+1a2b3c4", "0.10.0"] {
            Beat::from_wire(v1::HeartbeatRequest { version: version.to_owned(), ..message() }, "tercet")
                .unwrap();
        }
        let refusal = error(|m| m.version = "0.7.0+1a2b3c4".to_owned()).to_string();
        assert!(
            refusal.starts_with("worker `w1` is too old") && refusal.ends_with("to 0.8.0 first"),
            "{refusal}"
        );
    }

    #[test]
    fn addresses_that_no_one_can_dial_are_refused() {
        for address in ["127.0.0.1:7380", "[::1]:7380", "worker:1"] {
            assert!(can_be_dialled(address), "{address}");
        }
        let long = format!("{}:1", "h".repeat(300));
        for address in ["", "host", "host:0", ":7380", "0.0.0.0:7380", "[::]:7380", "u@h:1", "h:1/p", &long] {
            assert!(!can_be_dialled(address), "{address}");
        }
    }
}
