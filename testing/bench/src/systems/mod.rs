//! The systems under test: Tercet and its alternatives. Each system is started here, in a
//! directory of its own, and ends with its handle.
//!
//! Every system must be durable: an acknowledged write is on as many disks as configured. The
//! running servers are checked before and after each measurement ([`System::check_durable`]), and a
//! system with weaker settings is not measured.

mod account;
pub(crate) mod callgrind;
pub(crate) mod command;
mod delay;
mod durable;
mod etcd;
pub(crate) mod metrics;
mod pgbench;
pub(crate) mod postgres;
pub(crate) mod redis;
pub(crate) mod tercet;
pub(crate) mod traffic;
pub(crate) mod usage;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;
use tercet_harness::binary::Binary;

use self::etcd::Etcd;
use self::postgres::Postgres;
use self::redis::Redis;
use self::tercet::Tercet;
use self::usage::Pids;
use crate::load;
use crate::load::work::Work;
use crate::sample::{Sample, Span};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    /// Four workers, three copies.
    Tercet4,
    /// Three workers, three copies.
    Tercet3,
    /// Four workers, and an archive on the same disk.
    Archiving,
    /// Four workers, and a Redis replica that saves nothing.
    Followed,
    /// Four workers, and [`Place::read_lease`].
    Leasing,
    /// Four workers of [`Place::baseline`].
    Baseline,
    /// Four workers of [`Place::variant`].
    Variant,
    /// A primary and two standbys, one of which must have the commit on its disk before it is
    /// acknowledged.
    Trio,
    /// One PostgreSQL.
    Postgres,
    /// One redis-server that syncs before it answers.
    Redis,
    /// The same with two replicas. Clients wait for one of them with WAITAOF.
    RedisTrio,
    /// Three members.
    Etcd,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Tercet4 => "Tercet, 4 workers",
            Self::Tercet3 => "Tercet, 3 workers",
            Self::Archiving => "Tercet, archive on",
            Self::Followed => "Tercet, Redis follows",
            Self::Leasing => "Tercet, read leases",
            Self::Baseline => "Tercet, baseline",
            Self::Variant => "Tercet, variant",
            Self::Trio => "synchronous PostgreSQL trio",
            Self::Postgres => "one PostgreSQL",
            Self::Redis => "one Redis, appendfsync always",
            Self::RedisTrio => "Redis 7.2 trio, WAITAOF",
            Self::Etcd => "etcd, 3 members",
        }
    }
}

/// Where systems are started, and with which programs.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    /// Their data go into directories of their own in here.
    pub(crate) dir: PathBuf,
    pub(crate) tercet: Binary,
    /// Another build to compare it with.
    pub(crate) baseline: Option<Binary>,
    /// A build that is compared with the same systems as `tercet`.
    pub(crate) variant: Option<Binary>,
    /// The setting `read-lease` of [`Kind::Leasing`].
    pub(crate) read_lease: Option<String>,
    /// PostgreSQL's programs.
    pub(crate) postgres: PathBuf,
    /// Added to the round trip to Tercet's workers and to Redis's replicas.
    pub(crate) delay: Duration,
    /// Whether Tercet gets longer deadlines than by default.
    pub(crate) has_long_deadlines: bool,
}

#[derive(Debug)]
pub(crate) enum System {
    Tercet(Tercet),
    Postgres(Postgres),
    Redis(Redis),
    Etcd(Etcd),
}

impl System {
    /// `None`: it is not installed, or was not asked for.
    pub(crate) async fn start(kind: Kind, place: &Place) -> anyhow::Result<Option<Self>> {
        Ok(match kind {
            Kind::Tercet4 => Some(Self::Tercet(Tercet::start(place, 4).await?.delayed(place).await?)),
            Kind::Tercet3 => Some(Self::Tercet(Tercet::start(place, 3).await?.delayed(place).await?)),
            Kind::Archiving => Some(Self::Tercet(Tercet::archiving(place, 4).await?.delayed(place).await?)),
            Kind::Followed => Box::pin(Tercet::followed(place, 4)).await?.map(Self::Tercet),
            Kind::Leasing => {
                let Some(lease) = &place.read_lease else { return Ok(None) };
                let tercet = Tercet::start_with(place, 4, &[], &[("TERCET_READ_LEASE", lease)]).await?;
                Some(Self::Tercet(tercet.delayed(place).await?))
            }
            Kind::Baseline | Kind::Variant => {
                let build = if kind == Kind::Baseline { &place.baseline } else { &place.variant };
                let Some(tercet) = build.clone() else { return Ok(None) };
                let place = &Place { tercet, ..place.clone() };
                Some(Self::Tercet(Tercet::start(place, 4).await?.delayed(place).await?))
            }
            Kind::Trio => Some(Self::Postgres(Postgres::start(place, 2).await?)),
            Kind::Postgres => Some(Self::Postgres(Postgres::start(place, 0).await?)),
            Kind::Redis => Redis::start(place, 0)?.map(Self::Redis),
            Kind::RedisTrio => Redis::start(place, 2)?.map(Self::Redis),
            Kind::Etcd => Etcd::start(place).await?.map(Self::Etcd),
        })
    }

    pub(crate) fn resp(&self) -> anyhow::Result<SocketAddr> {
        match self {
            Self::Tercet(tercet) => Ok(tercet.resp()),
            Self::Redis(redis) => Ok(redis.resp()),
            Self::Postgres(_) | Self::Etcd(_) => anyhow::bail!("it does not speak RESP"),
        }
    }

    pub(crate) async fn pids(&self) -> anyhow::Result<Pids> {
        match self {
            Self::Tercet(tercet) => tercet.pids().await,
            Self::Redis(redis) => {
                let mut frontend: Vec<i32> = redis.servers.iter().map(|server| server.pid()).collect();
                Ok(Pids { workers: frontend.split_off(1), frontend, databases: Vec::new() })
            }
            Self::Postgres(_) | Self::Etcd(_) => anyhow::bail!("it does not speak RESP"),
        }
    }

    /// Stores all keys of the work, once per size of values.
    pub(crate) async fn fill(&mut self, work: Work) -> anyhow::Result<()> {
        match self {
            Self::Tercet(tercet) => {
                fill(tercet.resp(), &mut tercet.filled, work).await?;
                tercet.rest().await
            }
            Self::Redis(redis) => fill(redis.resp(), &mut redis.filled, work).await,
            Self::Postgres(postgres) => postgres.fill(work).await,
            Self::Etcd(etcd) => etcd.fill(work).await,
        }
    }

    pub(crate) async fn measure(&self, work: Work, span: Span) -> anyhow::Result<Sample> {
        match self {
            Self::Tercet(tercet) => tercet.measure(work, span).await,
            Self::Redis(redis) => load::measure(redis.resp(), work, span).await,
            Self::Postgres(postgres) => postgres.measure(work, span).await,
            Self::Etcd(etcd) => etcd.measure(work, span).await,
        }
    }

    /// Fails unless every server has the required durability settings.
    pub(crate) async fn check_durable(&self) -> anyhow::Result<()> {
        match self {
            Self::Tercet(tercet) => tercet.check_durable().await,
            Self::Redis(redis) => redis.check_durable(),
            Self::Postgres(postgres) => postgres.check_durable().await,
            Self::Etcd(etcd) => etcd.check_durable().await,
        }
    }

    /// Stops the system gracefully. Dropping it kills it instead.
    pub(crate) async fn end(self) -> anyhow::Result<()> {
        match self {
            Self::Tercet(mut tercet) => tercet.end().await,
            Self::Redis(_) | Self::Postgres(_) | Self::Etcd(_) => Ok(()),
        }
    }
}

async fn fill(at: SocketAddr, filled: &mut Vec<usize>, work: Work) -> anyhow::Result<()> {
    if !filled.contains(&work.value_bytes) {
        load::fill(at, work).await?;
        filled.push(work.value_bytes);
    }
    Ok(())
}
