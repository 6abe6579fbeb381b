//! Converts between the gRPC messages and the domain types of `tercet-common`, for replica requests, their replies, and
//! ring configurations.
//!
//! Every message that arrives is validated here, once, so the code behind this module can rely on the domain types'
//! invariants.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tercet_common::clock::ClockError;
use tercet_common::damage::Flaw;
use tercet_common::home::{Address, Home};
use tercet_common::key::KeyTooLong;
use tercet_common::message::{LeaseRequest, Promises, ReplicaVersion};
use tercet_common::worker_id::InvalidWorkerId;
use tercet_common::{
    Ballot, Body, BodyId, Checksum, Content, DataType, Database, Epoch, Incarnation, Key, KeyHash,
    PARTITIONS, PartitionId, Promise, Refusal, ReplicaReply, ReplicaRequest, Row, RowId, Term, UnixMillis,
    VectorClock, WorkerId,
};
use tercet_ring::ring::{MEMBERS_MAX, REPLICAS_MAX};
use tercet_ring::ring_config::Replicas;
use tercet_ring::ring_register::{Ask, RegisterState, Vote};
use tercet_ring::{Assignment, ClusterIdentity, Member, RingConfig, RingError};

use crate::{clock as wire, v1};

/// The longest uuid on the wire, in bytes; a real one has 36.
pub(crate) const UUID_BYTES_MAX: usize = 64;

/// Why a message could not be understood. Answered as INVALID_ARGUMENT or [`Refusal::Invalid`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error("field {0} is missing")]
    Missing(&'static str),
    #[error("there is no partition {0}")]
    Partition(u32),
    #[error("there is no data type {0}")]
    DataType(u32),
    #[error("there is no database {0}")]
    Database(u32),
    #[error("a number is larger than 63 bits")]
    TooLarge,
    #[error("{0} are malformed or too many")]
    Malformed(&'static str),
    #[error(transparent)]
    Key(#[from] KeyTooLong),
    #[error(transparent)]
    Clock(#[from] ClockError),
    #[error(transparent)]
    WorkerId(#[from] InvalidWorkerId),
    #[error(transparent)]
    Ring(#[from] RingError),
}

/// Returns `value` if it fits into 63 bits, and otherwise an error. Every counter on the wire must, because
/// PostgreSQL's `bigint` is signed.
pub(crate) fn bounded(value: u64) -> Result<u64, WireError> {
    if value > i64::MAX as u64 { Err(WireError::TooLarge) } else { Ok(value) }
}

pub fn partition_from_wire(id: u32) -> Result<PartitionId, WireError> {
    u16::try_from(id).ok().and_then(PartitionId::new).ok_or(WireError::Partition(id))
}

impl From<Home> for v1::DatabaseHome {
    fn from(home: Home) -> Self {
        let Home { system, database, table, first_transaction, major_version, address, is_known_copy } = home;
        let Address { url, port, ip, directory } = address;
        Self {
            system,
            database,
            table,
            first_transaction,
            major_version,
            is_known_copy,
            url,
            port,
            ip,
            directory,
        }
    }
}

impl From<v1::DatabaseHome> for Home {
    fn from(wire: v1::DatabaseHome) -> Self {
        let v1::DatabaseHome {
            system, database, table, first_transaction, major_version, is_known_copy, ..
        } = wire;
        let address = Address { url: wire.url, port: wire.port, ip: wire.ip, directory: wire.directory };
        Self { system, database, table, first_transaction, major_version, address, is_known_copy }
    }
}

impl From<Promise> for v1::Promise {
    fn from(p: Promise) -> Self {
        Self { epoch: p.epoch.0, n: p.term.n, incarnation: p.term.incarnation.0 }
    }
}

impl TryFrom<v1::Promise> for Promise {
    type Error = WireError;
    fn try_from(p: v1::Promise) -> Result<Self, WireError> {
        let term = Term { n: bounded(p.n)?, incarnation: Incarnation(bounded(p.incarnation)?) };
        Ok(Self { epoch: Epoch(bounded(p.epoch)?), term })
    }
}

impl From<Ballot> for v1::Ballot {
    fn from(b: Ballot) -> Self {
        Self { epoch: b.epoch.0, n: b.term.n, incarnation: b.term.incarnation.0, seq: b.seq }
    }
}

impl TryFrom<v1::Ballot> for Ballot {
    type Error = WireError;
    fn try_from(b: v1::Ballot) -> Result<Self, WireError> {
        let promise = Promise::try_from(v1::Promise { epoch: b.epoch, n: b.n, incarnation: b.incarnation })?;
        Ok(promise.ballot(bounded(b.seq)?))
    }
}

impl From<&VectorClock> for wire::VectorClock {
    fn from(clock: &VectorClock) -> Self {
        let mut wire = Self::default();
        for (incarnation, counter) in clock.entries() {
            wire.incarnations.push(incarnation.0);
            wire.counters.push(*counter);
        }
        wire
    }
}

impl TryFrom<wire::VectorClock> for VectorClock {
    type Error = WireError;
    fn try_from(clock: wire::VectorClock) -> Result<Self, WireError> {
        if clock.incarnations.len() != clock.counters.len() {
            return Err(ClockError::Malformed.into());
        }
        for n in clock.incarnations.iter().chain(&clock.counters) {
            bounded(*n)?;
        }
        let entries = clock.incarnations.iter().zip(&clock.counters).map(|(i, n)| (Incarnation(*i), *n));
        Ok(Self::from_entries(entries)?)
    }
}

fn micros(lease: Duration) -> u32 {
    u32::try_from(lease.as_micros()).unwrap_or(u32::MAX)
}

impl From<LeaseRequest> for v1::LeaseRequest {
    fn from(LeaseRequest { holder, length }: LeaseRequest) -> Self {
        Self { holder: holder.0, micros: micros(length) }
    }
}

impl From<v1::LeaseRequest> for LeaseRequest {
    fn from(wire: v1::LeaseRequest) -> Self {
        Self { holder: Incarnation(wire.holder), length: Duration::from_micros(wire.micros.into()) }
    }
}

impl From<Promises> for v1::Promises {
    fn from(Promises { since, upto, raised, lease }: Promises) -> Self {
        let (partitions, promises) =
            raised.into_iter().map(|(id, promise)| (u32::from(id.get()), v1::Promise::from(promise))).unzip();
        Self { since, upto, partitions, promises, lease_micros: micros(lease) }
    }
}

impl TryFrom<v1::Promises> for Promises {
    type Error = WireError;
    fn try_from(wire: v1::Promises) -> Result<Self, WireError> {
        if wire.partitions.len() != wire.promises.len() || wire.partitions.len() > usize::from(PARTITIONS) {
            return Err(WireError::Malformed("promises"));
        }
        let raised = wire.partitions.into_iter().zip(wire.promises);
        let raised = raised.map(|(id, promise)| Ok((partition_from_wire(id)?, promise.try_into()?)));
        let raised = raised.collect::<Result<_, WireError>>()?;
        let lease = Duration::from_micros(wire.lease_micros.into());
        Ok(Self { since: bounded(wire.since)?, upto: bounded(wire.upto)?, raised, lease })
    }
}

impl From<Body> for v1::Body {
    fn from(body: Body) -> Self {
        let none = BodyId { incarnation: Incarnation(0), seq: 0 };
        let root = if body.root == body.id { none } else { body.root };
        Self {
            incarnation: body.id.incarnation.0,
            seq: body.id.seq,
            len: body.len,
            root_incarnation: root.incarnation.0,
            root_seq: root.seq,
        }
    }
}

impl TryFrom<v1::Body> for Body {
    type Error = WireError;
    fn try_from(body: v1::Body) -> Result<Self, WireError> {
        let id = |incarnation, seq| {
            Ok::<_, WireError>(BodyId { incarnation: Incarnation(bounded(incarnation)?), seq: bounded(seq)? })
        };
        let own = id(body.incarnation, body.seq)?;
        let root = if body.root_seq == 0 { own } else { id(body.root_incarnation, body.root_seq)? };
        Ok(Self { id: own, len: bounded(body.len)?, root })
    }
}

const TOMBSTONE: u32 = 0;
/// The flag that is added to a row's `data_type` on the wire if its value is large, so that the bytes are in a separate
/// body.
const APART: u32 = 256;
/// The flag that is added to a row's `data_type` on the wire if its key is in another database than 0.
const IN_DATABASE: u32 = 512;

pub fn database_from_wire(number: u32) -> Result<Database, WireError> {
    u16::try_from(number).ok().and_then(Database::new).ok_or(WireError::Database(number))
}

/// Builds a key in the database `number`, which must not be 0: keys of database 0 have a different encoding.
fn numbered_key(bytes: Bytes, number: u32) -> Result<Key, WireError> {
    match database_from_wire(number)? {
        Database::ZERO => Err(WireError::Database(number)),
        database => Ok(Key::new(database, bytes)?),
    }
}

fn is_numbered(key: &Key) -> bool {
    key.database() != Database::ZERO
}

impl From<Row> for v1::Row {
    fn from(row: Row) -> Self {
        let (expires_at, kind) = (row.content.expires_at(), u32::from(row.content.kind()));
        let (data_type, data, body) = match row.content {
            Content::Tombstone => (TOMBSTONE, Bytes::new(), None),
            Content::Open { open, .. } => (kind, open.value().encode(), None),
            Content::Value { data, .. } => (kind, data, None),
            Content::Large { body, .. } => (APART + kind, Bytes::new(), Some(body.into())),
        };
        Self {
            key: row.key.bytes(),
            ballot: Some(row.ballot.into()),
            clock: Some((&row.clock).into()),
            data_type: data_type + if is_numbered(&row.key) { IN_DATABASE } else { 0 },
            data,
            expires_at_ms: expires_at.map(|at| at.0),
            body,
            database: row.key.database().get().into(),
            checksum: row.checksum.map(|checksum| checksum.0),
        }
    }
}

impl TryFrom<v1::Row> for Row {
    type Error = WireError;
    fn try_from(row: v1::Row) -> Result<Self, WireError> {
        let split = |kind: u32| DataType::from_kind(kind).ok_or(WireError::DataType(row.data_type));
        let expires_at = row.expires_at_ms.map(UnixMillis);
        let (key, code) = match row.data_type.checked_sub(IN_DATABASE) {
            None => (Key::new(Database::ZERO, row.key)?, row.data_type),
            Some(code) => (numbered_key(row.key, row.database)?, code),
        };
        let content = match code {
            TOMBSTONE => Content::Tombstone,
            code if code > APART => {
                let body = row.body.ok_or(WireError::Missing("body"))?.try_into()?;
                let (data_type, is_blessed) = split(code - APART)?;
                Content::Large { data_type, body, expires_at, is_blessed }
            }
            code => {
                let (data_type, is_blessed) = split(code)?;
                Content::Value { data_type, data: row.data, expires_at, is_blessed }
            }
        };
        Ok(Self {
            key,
            ballot: row.ballot.ok_or(WireError::Missing("ballot"))?.try_into()?,
            clock: row.clock.unwrap_or_default().try_into()?,
            content,
            checksum: row.checksum.map(Checksum),
        })
    }
}

/// Converts a replica request to its wire form, with the `id` that its reply will carry.
pub fn request_to_wire(id: u64, request: ReplicaRequest) -> v1::Request {
    use v1::request::Op;
    let op = match request {
        ReplicaRequest::Prepare { partition, promise } => {
            Op::Prepare(v1::Prepare { partition: partition.get().into(), promise: Some(promise.into()) })
        }
        ReplicaRequest::Put { row } => Op::Put(row.into()),
        ReplicaRequest::Get { epoch, key, digest } => {
            let database = key.database().get().into();
            let op = if is_numbered(&key) { Op::GetInDatabase } else { Op::Get };
            op(v1::Get { epoch: epoch.0, key: key.bytes(), digest, database })
        }
        ReplicaRequest::GetForWrite { promise, key } => {
            let database = key.database().get().into();
            let op = if is_numbered(&key) { Op::GetForWriteInDatabase } else { Op::GetForWrite };
            op(v1::GetForWrite { promise: Some(promise.into()), key: key.bytes(), database })
        }
        ReplicaRequest::Replicate { row, chosen, epoch } => {
            Op::Replicate(v1::Replicate { row: Some(row.into()), chosen, epoch: epoch.0 })
        }
        ReplicaRequest::Flush { partition, ballot, clock, chosen } => Op::Flush(v1::Flush {
            partition: partition.get().into(),
            ballot: Some(ballot.into()),
            clock: Some((&clock).into()),
            chosen: chosen.is_some(),
            epoch: chosen.unwrap_or_default().0,
        }),
        ReplicaRequest::Promises { since, lease } => {
            Op::Promises(v1::PromisesRequest { since, lease: lease.map(Into::into) })
        }
        ReplicaRequest::Sync(request) => Op::Sync(Box::new((*request).into())),
    };
    v1::Request { id, op: Some(op) }
}

/// Validates a replica request from the wire. Its id is returned even if the request is malformed, so that the worker
/// can send a refusal.
pub fn request_from_wire(request: v1::Request) -> (u64, Result<ReplicaRequest, WireError>) {
    (request.id, request.op.ok_or(WireError::Missing("op")).and_then(op_from_wire))
}

fn op_from_wire(op: v1::request::Op) -> Result<ReplicaRequest, WireError> {
    use v1::request::Op;
    Ok(match op {
        Op::Prepare(p) => ReplicaRequest::Prepare {
            partition: partition_from_wire(p.partition)?,
            promise: p.promise.ok_or(WireError::Missing("promise"))?.try_into()?,
        },
        Op::Put(row) => ReplicaRequest::Put { row: row.try_into()? },
        Op::Get(g) => get_from_wire(g.epoch, Key::new(Database::ZERO, g.key)?, g.digest)?,
        Op::GetInDatabase(g) => get_from_wire(g.epoch, numbered_key(g.key, g.database)?, g.digest)?,
        Op::GetForWrite(g) => get_for_write_from_wire(g.promise, Key::new(Database::ZERO, g.key)?)?,
        Op::GetForWriteInDatabase(g) => get_for_write_from_wire(g.promise, numbered_key(g.key, g.database)?)?,
        Op::Replicate(r) => ReplicaRequest::Replicate {
            row: r.row.ok_or(WireError::Missing("row"))?.try_into()?,
            chosen: r.chosen,
            epoch: Epoch(bounded(r.epoch)?),
        },
        Op::Flush(f) => ReplicaRequest::Flush {
            partition: partition_from_wire(f.partition)?,
            ballot: f.ballot.ok_or(WireError::Missing("ballot"))?.try_into()?,
            clock: f.clock.unwrap_or_default().try_into()?,
            chosen: f.chosen.then_some(Epoch(bounded(f.epoch)?)),
        },
        Op::Promises(p) => {
            ReplicaRequest::Promises { since: bounded(p.since)?, lease: p.lease.map(Into::into) }
        }
        Op::Sync(sync) => ReplicaRequest::Sync(Box::new((*sync).try_into()?)),
    })
}

fn get_from_wire(epoch: u64, key: Key, digest: bool) -> Result<ReplicaRequest, WireError> {
    Ok(ReplicaRequest::Get { epoch: Epoch(bounded(epoch)?), key, digest })
}

fn get_for_write_from_wire(promise: Option<v1::Promise>, key: Key) -> Result<ReplicaRequest, WireError> {
    let promise = promise.ok_or(WireError::Missing("promise"))?.try_into()?;
    Ok(ReplicaRequest::GetForWrite { promise, key })
}

fn held_to_wire(ReplicaVersion { ballot, row, gc_threshold }: ReplicaVersion) -> Box<v1::Version> {
    Box::new(v1::Version {
        ballot: Some(ballot.into()),
        row: row.map(Into::into),
        gc_threshold: Some(gc_threshold.into()),
    })
}

fn held_from_wire(version: v1::Version) -> Result<Box<ReplicaVersion>, WireError> {
    Ok(Box::new(ReplicaVersion {
        ballot: version.ballot.unwrap_or_default().try_into()?,
        row: version.row.map(TryInto::try_into).transpose()?,
        gc_threshold: version.gc_threshold.unwrap_or_default().try_into()?,
    }))
}

pub fn reply_to_wire(id: u64, reply: ReplicaReply) -> v1::Reply {
    use v1::refused::Reason;
    use v1::reply::Result as R;
    let nothing = v1::Nothing {};
    let result = match reply {
        ReplicaReply::Prepared { vector, highest } => R::Prepared(Box::new(v1::Prepared {
            vector: Some((&vector).into()),
            highest: Some(highest.into()),
        })),
        ReplicaReply::Stored => R::Stored(v1::Stored {}),
        ReplicaReply::Version(held) => R::Version(held_to_wire(*held)),
        ReplicaReply::Flawed(flaw, held) => {
            let flaw = match flaw {
                Flaw::Value => v1::Flaw::Value,
                Flaw::Header => v1::Flaw::Header,
                Flaw::Hole => v1::Flaw::Hole,
            };
            R::Refused(v1::Refused {
                reason: Some(Reason::Unavailable(nothing)),
                flaw: flaw.into(),
                flawed: Some(held_to_wire(*held)),
                no_room: false,
            })
        }
        ReplicaReply::Promises(promises) => R::Promises(promises.into()),
        ReplicaReply::Unknown => R::Unknown(v1::Unknown {}),
        ReplicaReply::Synced(reply) => R::Synced(Box::new((*reply).into())),
        ReplicaReply::Refused(refusal) => R::Refused(v1::Refused {
            flaw: if refusal == Refusal::Damaged { v1::Flaw::Header } else { v1::Flaw::None }.into(),
            flawed: None,
            no_room: refusal == Refusal::NoRoom,
            reason: Some(match refusal {
                Refusal::Promise { promised } => Reason::Promised(promised.into()),
                Refusal::GcThreshold { gc_threshold } => Reason::GcThreshold(gc_threshold.into()),
                Refusal::Superseded { ballot } => Reason::Superseded(ballot.into()),
                Refusal::Epoch { current } => Reason::Epoch(v1::Epoch { value: current.0 }),
                Refusal::NotMember => Reason::NotMember(nothing),
                Refusal::KeyCollision => Reason::KeyCollision(nothing),
                Refusal::Busy => Reason::Busy(nothing),
                Refusal::Unavailable | Refusal::Damaged | Refusal::NoRoom => Reason::Unavailable(nothing),
                Refusal::Invalid => Reason::Invalid(nothing),
                Refusal::NoBody => Reason::NoBody(nothing),
            }),
        }),
    };
    v1::Reply { id, result: Some(result) }
}

/// Validates a worker's reply from the wire. The id of its request is returned even if the reply is malformed.
pub fn reply_from_wire(reply: v1::Reply) -> (u64, Result<ReplicaReply, WireError>) {
    (reply.id, reply.result.ok_or(WireError::Missing("result")).and_then(result_from_wire))
}

fn result_from_wire(result: v1::reply::Result) -> Result<ReplicaReply, WireError> {
    use v1::refused::Reason;
    use v1::reply::Result as R;
    Ok(match result {
        R::Prepared(p) => ReplicaReply::Prepared {
            vector: p.vector.unwrap_or_default().try_into()?,
            highest: p.highest.unwrap_or_default().try_into()?,
        },
        R::Promises(promises) => ReplicaReply::Promises(promises.try_into()?),
        R::Stored(_) => ReplicaReply::Stored,
        R::Version(version) => ReplicaReply::Version(held_from_wire(*version)?),
        R::Refused(refused) if refused.flaw() != v1::Flaw::None => {
            let flaw = match refused.flaw() {
                v1::Flaw::Value => Flaw::Value,
                v1::Flaw::Hole => Flaw::Hole,
                v1::Flaw::Header | v1::Flaw::None => Flaw::Header,
            };
            match refused.flawed {
                Some(version) => ReplicaReply::Flawed(flaw, held_from_wire(*version)?),
                None => ReplicaReply::Refused(Refusal::Damaged),
            }
        }
        R::Unknown(_) => ReplicaReply::Unknown,
        R::Synced(reply) => ReplicaReply::Synced(Box::new((*reply).try_into()?)),
        R::Refused(refused) => {
            ReplicaReply::Refused(match refused.reason.ok_or(WireError::Missing("reason"))? {
                Reason::Promised(p) => Refusal::Promise { promised: p.try_into()? },
                Reason::GcThreshold(b) => Refusal::GcThreshold { gc_threshold: b.try_into()? },
                Reason::Superseded(b) => Refusal::Superseded { ballot: b.try_into()? },
                Reason::Epoch(e) => Refusal::Epoch { current: Epoch(bounded(e.value)?) },
                Reason::NotMember(_) => Refusal::NotMember,
                Reason::KeyCollision(_) => Refusal::KeyCollision,
                Reason::Busy(_) => Refusal::Busy,
                Reason::Unavailable(_) if refused.no_room => Refusal::NoRoom,
                Reason::Unavailable(_) => Refusal::Unavailable,
                Reason::Invalid(_) => Refusal::Invalid,
                Reason::NoBody(_) => Refusal::NoBody,
            })
        }
    })
}

impl From<Term> for v1::Term {
    fn from(term: Term) -> Self {
        Self { n: term.n, incarnation: term.incarnation.0 }
    }
}

impl TryFrom<v1::Term> for Term {
    type Error = WireError;
    fn try_from(term: v1::Term) -> Result<Self, WireError> {
        Ok(Self { n: bounded(term.n)?, incarnation: Incarnation(bounded(term.incarnation)?) })
    }
}

impl From<RowId> for v1::ScanPosition {
    fn from(RowId { partition, hash }: RowId) -> Self {
        Self { partition: partition.get().into(), hash: hash.0.to_vec().into() }
    }
}

impl TryFrom<v1::ScanPosition> for RowId {
    type Error = WireError;
    fn try_from(wire: v1::ScanPosition) -> Result<Self, WireError> {
        let hash = wire.hash.as_ref().try_into().map_err(|_| WireError::Malformed("key hashes"))?;
        Ok(Self { partition: partition_from_wire(wire.partition)?, hash: KeyHash(hash) })
    }
}

impl From<&RingConfig> for v1::RingConfiguration {
    fn from(config: &RingConfig) -> Self {
        let member = |m: &Member| v1::RingMember {
            id: m.id.as_str().to_owned(),
            virtual_nodes: m.virtual_nodes,
            zone: m.zone.clone(),
            uuid: m.uuid.clone(),
            leaving: m.leaving,
        };
        let indexes = |set: &Replicas| set.iter().map(|m| u32::from(*m)).collect();
        let assignment = |a: &Assignment| v1::RingAssignment {
            epoch: a.epoch.0,
            replicas: indexes(&a.replicas),
            next: a.next.as_ref().map_or_default(indexes),
        };
        let mut wire = Self {
            cluster_id: config.cluster_id.clone(),
            identity: config.identity.map(|identity| identity.0),
            epoch: config.epoch.0,
            replicas: u32::try_from(config.replicas).unwrap_or(u32::MAX),
            members: config.members.iter().map(member).collect(),
            partitions: config.partitions.iter().map(assignment).collect(),
            ..Self::default()
        };
        crate::shards::insert(&mut wire, config);
        wire
    }
}

impl TryFrom<v1::RingConfiguration> for RingConfig {
    type Error = WireError;
    fn try_from(mut config: v1::RingConfiguration) -> Result<Self, WireError> {
        let (shards, resharding) = crate::shards::take(&mut config)?;
        if config.members.len() > MEMBERS_MAX {
            return Err(RingError::Members(config.members.len()).into());
        }
        let member = |m: v1::RingMember| {
            let (id, virtual_nodes, zone) = (WorkerId::new(&m.id)?, m.virtual_nodes, m.zone);
            if m.uuid.len() > UUID_BYTES_MAX {
                return Err(WireError::Malformed("uuids"));
            }
            Ok(Member { id, uuid: m.uuid, virtual_nodes, zone, leaving: m.leaving })
        };
        let members: Vec<_> = config.members.into_iter().map(member).collect::<Result<_, WireError>>()?;
        let replicas = usize::try_from(config.replicas).unwrap_or(usize::MAX);
        let epoch = Epoch(bounded(config.epoch)?);
        // Only the first builds of release 0.1.0 stored a configuration without its table.
        if config.partitions.is_empty() {
            return Ok(Self::new(config.cluster_id, epoch, replicas, members)?);
        }
        if config.partitions.len() != usize::from(PARTITIONS) {
            return Err(RingError::Partitions(config.partitions.len()).into());
        }
        let table = config.partitions.into_iter().map(assignment_from_wire).collect::<Result<_, _>>()?;
        Ok(Self {
            identity: config.identity.map(ClusterIdentity),
            shards,
            resharding,
            ..Self::from_table(config.cluster_id, epoch, replicas, members, table)?
        })
    }
}

fn configuration_to_wire(config: Option<&Arc<RingConfig>>) -> Option<v1::RingConfiguration> {
    config.map(|config| config.as_ref().into())
}

fn configuration_from_wire(
    config: Option<v1::RingConfiguration>,
) -> Result<Option<Arc<RingConfig>>, WireError> {
    config.map(|config| Ok(Arc::new(config.try_into()?))).transpose()
}

/// Builds a ring register request for one worker.
pub fn ask_to_wire(cluster_id: &str, worker_uuid: &str, ask: &Ask) -> v1::DecideRequest {
    v1::DecideRequest {
        cluster_id: cluster_id.to_owned(),
        worker_uuid: worker_uuid.to_owned(),
        term: Some(ask.term.into()),
        accept: configuration_to_wire(ask.accept.as_ref()),
        known: configuration_to_wire(ask.known.as_ref()),
    }
}

impl TryFrom<v1::DecideRequest> for Ask {
    type Error = WireError;
    fn try_from(request: v1::DecideRequest) -> Result<Self, WireError> {
        Ok(Self {
            term: request.term.unwrap_or_default().try_into()?,
            known: configuration_from_wire(request.known)?,
            accept: configuration_from_wire(request.accept)?,
        })
    }
}

fn vote_from_wire(
    term: Option<v1::Term>,
    config: Option<v1::RingConfiguration>,
) -> Result<Option<Vote>, WireError> {
    let term = term.unwrap_or_default().try_into()?;
    Ok(configuration_from_wire(config)?.map(|config| Vote { term, config }))
}

impl From<&RegisterState> for v1::DecideReply {
    fn from(state: &RegisterState) -> Self {
        let v1::RegisterRecord { voted, vote, decided } = state.into();
        Self { promised: Some(state.promised.into()), voted, vote, decided, clock: None }
    }
}

impl TryFrom<v1::DecideReply> for RegisterState {
    type Error = WireError;
    fn try_from(reply: v1::DecideReply) -> Result<Self, WireError> {
        Ok(Self {
            promised: reply.promised.unwrap_or_default().try_into()?,
            decided: configuration_from_wire(reply.decided)?,
            vote: vote_from_wire(reply.voted, reply.vote)?,
        })
    }
}

impl From<&RegisterState> for v1::RegisterRecord {
    fn from(state: &RegisterState) -> Self {
        Self {
            voted: state.vote.as_ref().map(|vote| vote.term.into()),
            vote: configuration_to_wire(state.vote.as_ref().map(|vote| &vote.config)),
            decided: configuration_to_wire(state.decided.as_ref()),
        }
    }
}

/// Decodes a worker's stored register, whose promise is stored separately.
pub fn register_from_record(promised: Term, record: v1::RegisterRecord) -> Result<RegisterState, WireError> {
    let v1::RegisterRecord { voted, vote, decided } = record;
    let vote = vote_from_wire(voted, vote)?;
    Ok(RegisterState { promised, decided: configuration_from_wire(decided)?, vote })
}

fn assignment_from_wire(row: v1::RingAssignment) -> Result<Assignment, WireError> {
    let set = |indexes: Vec<u32>| {
        let malformed = || WireError::Malformed("replicas");
        if indexes.len() > REPLICAS_MAX {
            return Err(malformed());
        }
        indexes
            .into_iter()
            .map(|ix| u16::try_from(ix).map_err(|_| malformed()))
            .collect::<Result<Replicas, _>>()
    };
    let next = if row.next.is_empty() { None } else { Some(set(row.next)?) };
    Ok(Assignment { epoch: Epoch(bounded(row.epoch)?), replicas: set(row.replicas)?, next })
}
