//! The systems under test: Tercet and its alternatives. Each system is started here, in a
//! directory of its own, and ends with its handle.
//!
//! Every system must be durable: an acknowledged write is on as many disks as configured. The
//! running servers are checked before and after each measurement ([`System::check_durable`]), and a
//! system with weaker settings is not measured.

pub(crate) mod command;
mod delay;
mod durable;
pub(crate) mod footprint;
pub(crate) mod host;
pub(crate) mod metrics;
mod pgbench;
pub(crate) mod postgres;
pub(crate) mod redis;
pub(crate) mod shop;
pub(crate) mod single;
pub(crate) mod tercet;
pub(crate) mod usage;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;
use tercet_harness::binary::Binary;

use self::redis::Redis;
use self::single::Single;
use self::tercet::Tercet;
use self::usage::Pids;
use crate::load;
use crate::load::work::Work;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    /// Four workers, three copies.
    Tercet4,
    /// The setup of docs/production.md, as far as one machine allows: see [`Tercet::production`].
    Production,
    /// Four workers, and an archive on the same disk.
    Archiving,
    /// Four workers, and a Redis replica that saves nothing.
    Followed,
    /// `tercet serve` on a PostgreSQL with default settings.
    Serve,
    /// The same, with clients that use REST.
    ServeRest,
    /// One Kvrocks that syncs before it answers.
    Kvrocks,
    /// A PostgreSQL like that of [`Self::Serve`], which BullMQ uses directly.
    Postgres,
    /// One redis-server that syncs before it answers.
    Redis,
    /// A redis-server that syncs before it answers, with two replicas. Clients wait for one of them with WAITAOF.
    RedisTrio,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Tercet4 => "Tercet, 4 workers",
            Self::Production => "Tercet, production",
            Self::Archiving => "Tercet, archive on",
            Self::Followed => "Tercet, Redis follows",
            Self::Serve => "tercet serve",
            Self::ServeRest => "tercet serve, REST",
            Self::Kvrocks => "Kvrocks, syncing",
            Self::Postgres => "PostgreSQL alone",
            Self::Redis => "one Redis, appendfsync always",
            Self::RedisTrio => "Redis 7.2 trio, WAITAOF",
        }
    }

    /// Whether this is one of the systems that Tercet is compared with.
    pub(crate) fn is_peer(self) -> bool {
        matches!(self, Self::Kvrocks | Self::Postgres | Self::Redis | Self::RedisTrio)
    }

    pub(crate) fn is_serve(self) -> bool {
        matches!(self, Self::Serve | Self::ServeRest)
    }

    /// Returns the reason why [`System::start`] has found no system of this kind.
    pub(crate) fn absence(self) -> String {
        let why = match self {
            Self::RedisTrio => {
                "WAITAOF needs Redis 7.2 or later, but the redis-server on the PATH is older or missing"
            }
            Self::Kvrocks => "kvrocks is not installed",
            _ => "redis-server is not installed",
        };
        format!("{}: {why}", self.name())
    }
}

/// Where systems are started, and with which programs.
#[derive(Debug)]
pub(crate) struct Installation {
    /// The directory in which the systems under test get their own data directories.
    pub(crate) dir: PathBuf,
    pub(crate) tercet: Binary,
    /// The directory of PostgreSQL's programs.
    pub(crate) postgres: PathBuf,
    /// Added to the round trip to Tercet's workers, to the database of `tercet serve` and to Redis's replicas.
    pub(crate) delay: Duration,
    pub(crate) kvrocks_threads: u16,
    /// Whether every store must run with the library that slows its syncs down.
    pub(crate) has_slow_syncs: bool,
    /// Whether Tercet gets longer deadlines than by default.
    pub(crate) has_long_deadlines: bool,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "only a few systems run at a time")]
pub(crate) enum System {
    Tercet(Tercet),
    Redis(Redis),
    Single(Single),
}

impl System {
    /// Starts a system of this kind. Returns `None` if it is not installed.
    pub(crate) async fn start(kind: Kind, place: &Installation) -> anyhow::Result<Option<Self>> {
        Ok(match kind {
            Kind::Tercet4 => Some(Self::Tercet(Tercet::start(place, 4).await?.delayed(place).await?)),
            Kind::Production => {
                Some(Self::Tercet(Tercet::production(place, 3, 3).await?.delayed(place).await?))
            }
            Kind::Archiving => {
                Some(Self::Tercet(Tercet::archiving(place, 4, &[]).await?.delayed(place).await?))
            }
            Kind::Followed => Box::pin(Tercet::followed(place, 4)).await?.map(Self::Tercet),
            Kind::Serve | Kind::ServeRest => Some(Self::Single(Single::serve(place).await?)),
            Kind::Kvrocks => Single::kvrocks(place).await?.map(Self::Single),
            Kind::Postgres => Some(Self::Single(Single::postgres(place).await?)),
            Kind::Redis => Redis::start(place, 0)?.map(Self::Redis),
            Kind::RedisTrio => Redis::start(place, 2)?.map(Self::Redis),
        })
    }

    pub(crate) fn resp(&self) -> SocketAddr {
        match self {
            Self::Tercet(tercet) => tercet.resp(),
            Self::Redis(redis) => redis.resp(),
            Self::Single(single) => single.at,
        }
    }

    /// The address of the REST gateway of `tercet serve`.
    pub(crate) fn rest(&self) -> Option<SocketAddr> {
        if let Self::Single(single) = self { single.rest } else { None }
    }

    /// The URL for a client library.
    pub(crate) fn url(&self) -> String {
        match self {
            Self::Single(single) => single.url.clone(),
            _ => format!("redis://{}", self.resp()),
        }
    }

    pub(crate) async fn pids(&self) -> anyhow::Result<Pids> {
        match self {
            Self::Tercet(tercet) => tercet.pids().await,
            Self::Single(single) => Ok(single.pids()),
            Self::Redis(redis) => {
                let mut frontend: Vec<i32> = redis.servers.iter().map(|server| server.pid()).collect();
                Ok(Pids { workers: frontend.split_off(1), frontend, databases: Vec::new() })
            }
        }
    }

    /// Stores all keys of the work, unless an earlier call or row has stored keys.
    pub(crate) async fn fill(&mut self, work: Work) -> anyhow::Result<()> {
        if !std::mem::replace(self.is_filled(), true) {
            load::fill(self.resp(), work).await?;
        }
        match self {
            Self::Tercet(tercet) => tercet.rest().await,
            Self::Redis(_) | Self::Single(_) => Ok(()),
        }
    }

    /// Records that a load has stored all keys, so that [`Self::fill`] need not.
    pub(crate) fn note_filled(&mut self) {
        *self.is_filled() = true;
    }

    fn is_filled(&mut self) -> &mut bool {
        match self {
            Self::Tercet(tercet) => &mut tercet.is_filled,
            Self::Redis(redis) => &mut redis.is_filled,
            Self::Single(single) => &mut single.is_filled,
        }
    }

    /// Fails unless every server has the required durability settings.
    pub(crate) async fn check_durable(&self) -> anyhow::Result<()> {
        match self {
            Self::Tercet(tercet) => tercet.check_durable().await,
            Self::Redis(redis) => redis.check_durable(),
            Self::Single(single) => single.check_durable().await,
        }
    }

    /// Stops the system gracefully. Dropping it kills it instead.
    pub(crate) async fn end(self) -> anyhow::Result<()> {
        match self {
            Self::Tercet(mut tercet) => tercet.end().await,
            Self::Redis(_) | Self::Single(_) => Ok(()),
        }
    }
}
