//! The kinds of fault, as one table: what each does and how it is undone.
//!
//! A kind draws a fault for every round: which worker, which way. To add one, write its file and
//! its line here.

mod administrator;
mod corrupt;
mod data;
mod frontend;
mod full;
mod hang;
mod kill;
mod limits;
mod pair;
mod partition;
mod power;
mod reshard;
mod ring;

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tercet_harness::layout::Layout;

use crate::cluster::{Cluster, database};
use crate::load::Hit;
use crate::serve;

/// One fault of one round.
#[async_trait(?Send)]
pub(crate) trait Fault {
    /// Describes the fault and its target, for the log.
    fn says(&self) -> String;
    /// With [`Needs::Frontends`]: chooses the target of this round, and returns who may notice.
    fn aim(&mut self, _layout: &Layout, _round: usize) -> Option<Hit> {
        None
    }
    /// The name and the part of the condition that has to show. The fault lasts at least until then.
    fn condition(&self) -> Option<(&'static str, String)> {
        None
    }
    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()>;
    /// Undoes the fault. It is called only after [`Self::inject`].
    async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()>;
}

/// A fault kind's requirements of its cluster or of this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    Nothing,
    /// Every worker behind a proxy.
    Links,
    /// A frontend for each shard, perhaps a standby, and perhaps proxies between all parts.
    Frontends {
        has_standby: bool,
        has_proxies: bool,
    },
    /// Every worker's data on a small file system of its own, which takes the right to mount.
    SmallDisks,
    /// No other fault meanwhile, so it is in no pair.
    NoOtherFault,
    /// No cluster but `tercet serve`, where [`serve`] injects this fault.
    Serve(serve::Fault),
}

pub(crate) struct Kind {
    pub(crate) name: &'static str,
    pub(crate) does: &'static str,
    pub(crate) undone: &'static str,
    pub(crate) needs: Needs,
    /// Whether the fault makes a worker lose data. The three copies must be equal again before another worker may lose
    /// any.
    pub(crate) loses_data: bool,
    /// Whether commands may fail during the fault. A single worker's fault must be invisible to
    /// clients.
    pub(crate) fails_commands: bool,
    /// The range of milliseconds for which the fault lasts before it is undone.
    hold: Range<u64>,
    draw: fn(&mut StdRng, &[String]) -> Box<dyn Fault>,
}

/// A kind without needs that loses no data: the most common sort.
const PLAIN: Kind = Kind {
    name: "",
    does: "",
    undone: "",
    needs: Needs::Nothing,
    loses_data: false,
    fails_commands: false,
    hold: 500..12_000,
    draw: kill::worker,
};

/// The range of a hang's length, in milliseconds. It spans the 6 s after which a worker counts as dead.
const HANG: Range<u64> = 1_000..40_000;
const CUT: Range<u64> = 1_000..20_000;

static KINDS: &[Kind] = &[
    Kind { name: "kill-worker", does: "kill -9 to a worker", undone: "it is started", ..PLAIN },
    Kind {
        name: "kill-postgres",
        does: "kill -9 to a worker's PostgreSQL and all its backends",
        undone: "it is started",
        draw: kill::postgres,
        ..PLAIN
    },
    Kind {
        name: "kill-frontend",
        does: "kill -9 to the frontend",
        undone: "it is started",
        hold: 0..500,
        fails_commands: true,
        draw: kill::frontend,
        ..PLAIN
    },
    Kind {
        name: "hang-worker",
        does: "SIGSTOP to a worker",
        undone: "SIGCONT",
        hold: HANG,
        draw: hang::worker,
        ..PLAIN
    },
    Kind {
        name: "hang-postgres",
        does: "SIGSTOP to a worker's PostgreSQL and all its backends",
        undone: "SIGCONT",
        hold: HANG,
        draw: hang::postgres,
        ..PLAIN
    },
    Kind {
        name: "pause-disks",
        does: "SIGSTOP to every PostgreSQL for about a second, as if they shared a disk that pauses",
        undone: "SIGCONT",
        hold: 500..1_200,
        draw: hang::every_postgres,
        ..PLAIN
    },
    Kind {
        name: "hang-frontend",
        does: "SIGSTOP to the frontend",
        undone: "SIGCONT",
        hold: HANG,
        fails_commands: true,
        draw: hang::frontend,
        ..PLAIN
    },
    Kind {
        name: "partition",
        does: "nothing passes between a worker and the frontend",
        undone: "what was held arrives late, or connections die",
        needs: Needs::Links,
        hold: CUT,
        draw: partition::both_ways,
        ..PLAIN
    },
    Kind {
        name: "cut-to-worker",
        does: "nothing reaches a worker, what it says is heard",
        undone: "what was held arrives late, or connections die",
        needs: Needs::Links,
        hold: CUT,
        draw: partition::towards,
        ..PLAIN
    },
    Kind {
        name: "cut-from-worker",
        does: "a worker hears everything, nothing of it is heard",
        undone: "what was held arrives late, or connections die",
        needs: Needs::Links,
        hold: CUT,
        draw: partition::from,
        ..PLAIN
    },
    Kind {
        name: "slow-link",
        does: "10 to 400 ms each way between a worker and the frontend",
        undone: "no delay",
        needs: Needs::Links,
        hold: CUT,
        draw: partition::slow,
        ..PLAIN
    },
    Kind {
        name: "isolate-frontend",
        does: "nothing passes between the frontend and any worker",
        undone: "what was held arrives late, or connections die",
        needs: Needs::Links,
        hold: CUT,
        fails_commands: true,
        draw: partition::frontend,
        ..PLAIN
    },
    Kind {
        name: "kill-active",
        does: "kill -9 or SIGTERM to an active frontend, with a standby",
        undone: "it is started, and stands by",
        needs: Needs::Frontends { has_standby: true, has_proxies: false },
        hold: 0..3_000,
        fails_commands: true,
        draw: frontend::kill_or_stop,
        ..PLAIN
    },
    Kind {
        name: "hang-active",
        does: "SIGSTOP to an active frontend, with a standby",
        undone: "SIGCONT, and it stands by",
        needs: Needs::Frontends { has_standby: true, has_proxies: false },
        hold: 0..8_000,
        fails_commands: true,
        draw: frontend::hang,
        ..PLAIN
    },
    Kind {
        name: "cut-off-active",
        does: "an active frontend is cut off from the workers, the frontends, or both; with a standby",
        undone: "what was held arrives late, or connections die",
        needs: Needs::Frontends { has_standby: true, has_proxies: true },
        hold: 0..12_000,
        fails_commands: true,
        draw: frontend::cut,
        ..PLAIN
    },
    Kind {
        name: "hand-over",
        does: "tercet failover: the standby takes over from the leader",
        undone: "it stays so",
        needs: Needs::Frontends { has_standby: true, has_proxies: false },
        hold: 0..500,
        draw: frontend::hand_over,
        ..PLAIN
    },
    Kind {
        name: "disk-full",
        does: "a worker's PostgreSQL has no byte left on its disk",
        undone: "there is room again; what has ended is started",
        needs: Needs::SmallDisks,
        hold: 2_000..20_000,
        draw: full::disk,
        ..PLAIN
    },
    Kind {
        name: "log-full",
        does: "the same, and no room for its write-ahead log: it ends",
        undone: "there is room again; what has ended is started",
        needs: Needs::SmallDisks,
        hold: 2_000..20_000,
        draw: full::log,
        ..PLAIN
    },
    Kind {
        name: "disks-nearly-full",
        does: "every disk is filled up to its reserve",
        undone: "there is room again",
        needs: Needs::SmallDisks,
        fails_commands: true,
        draw: limits::disks,
        ..PLAIN
    },
    Kind {
        name: "maxmemory",
        does: "maxmemory is set below the size of the data",
        undone: "the limit is lifted",
        needs: Needs::NoOtherFault,
        fails_commands: true,
        draw: limits::maxmemory,
        ..PLAIN
    },
    Kind {
        name: "failing-writes",
        does: "a worker's PostgreSQL refuses its writes, but not its test commit",
        undone: "it takes them again",
        needs: Needs::NoOtherFault,
        draw: administrator::fail_writes,
        ..PLAIN
    },
    Kind {
        name: "lock-table",
        does: "a session locks a worker's table, as VACUUM FULL does",
        undone: "the session ends",
        needs: Needs::NoOtherFault,
        draw: administrator::lock_table,
        ..PLAIN
    },
    Kind {
        name: "fsync-off",
        does: "a worker's PostgreSQL gets fsync = off by a reload",
        undone: "it is on again",
        needs: Needs::NoOtherFault,
        draw: administrator::fsync_off,
        ..PLAIN
    },
    Kind {
        name: "open-snapshot",
        does: "a session keeps a snapshot of a worker's database open",
        undone: "the session ends",
        needs: Needs::NoOtherFault,
        draw: administrator::open_snapshot,
        ..PLAIN
    },
    Kind {
        name: "truncate",
        does: "a running worker's table is truncated",
        undone: "it is refilled by itself",
        needs: Needs::NoOtherFault,
        loses_data: true,
        draw: administrator::truncate,
        ..PLAIN
    },
    Kind {
        name: "large-packets",
        does: "only small messages pass between a worker and the frontend",
        undone: "what was held arrives late, or connections die",
        needs: Needs::Links,
        draw: partition::large_packets,
        ..PLAIN
    },
    Kind {
        name: "standby-large-packets",
        does: "only small messages pass between the standby and the other parts",
        undone: "connections die",
        needs: Needs::Frontends { has_standby: true, has_proxies: true },
        fails_commands: true,
        draw: partition::standby,
        ..PLAIN
    },
    Kind {
        name: "wipe",
        does: "a worker and its PostgreSQL end, and their data is gone",
        undone: "both are started, with an empty database",
        loses_data: true,
        hold: 0..10_000,
        draw: data::wipe,
        ..PLAIN
    },
    Kind {
        name: "restore",
        does: "a worker's data is copied while it is stopped, then it runs on",
        undone: "it is stopped, gets the old copy back, and is started",
        loses_data: true,
        hold: 200..10_000,
        draw: data::restore,
        ..PLAIN
    },
    Kind {
        name: "corrupt-files",
        does: "random bytes in the tables and indexes of a worker's PostgreSQL are overwritten",
        undone: "tercet scrub, until it finds nothing",
        needs: Needs::NoOtherFault,
        loses_data: true,
        draw: corrupt::files,
        ..PLAIN
    },
    Kind {
        name: "drain",
        does: "tercet drain: a worker gives its data away and leaves",
        undone: "tercet drain --cancel: it gets its share again",
        needs: Needs::NoOtherFault,
        draw: ring::drain,
        ..PLAIN
    },
    Kind {
        name: "add-worker",
        does: "tercet node add: another worker joins",
        undone: "it is drained and stopped",
        needs: Needs::NoOtherFault,
        draw: ring::add,
        ..PLAIN
    },
    Kind {
        name: "power-cut",
        does: "kill -9 to everything at once",
        undone: "tercet up",
        needs: Needs::NoOtherFault,
        hold: 0..500,
        fails_commands: true,
        draw: power::cut,
        ..PLAIN
    },
    Kind {
        name: "lost-database",
        does: "kill -9 to everything at once; a worker's database is gone, and tercet up starts without it",
        undone: "tercet node replace: the worker gets an empty one",
        needs: Needs::NoOtherFault,
        loses_data: true,
        fails_commands: true,
        draw: power::lose,
        ..PLAIN
    },
    Kind {
        name: "damaged-database",
        does: "kill -9 to everything at once; a worker's database is damaged, and tercet up starts without it",
        undone: "tercet node replace: the worker gets an empty one",
        needs: Needs::NoOtherFault,
        loses_data: true,
        fails_commands: true,
        draw: power::damage,
        ..PLAIN
    },
    Kind {
        name: "pair",
        does: "two of the above that lose no data, one while the other lasts",
        undone: "each as it would be, in any order",
        needs: Needs::Links,
        fails_commands: true,
        draw: pair::any,
        ..PLAIN
    },
    Kind {
        name: "pair-with-lost-data",
        does: "wipe or restore, and another that loses no data while it lasts",
        undone: "each as it would be, in any order",
        needs: Needs::Links,
        loses_data: true,
        fails_commands: true,
        draw: pair::with_lost_data,
        ..PLAIN
    },
];

const OF_SHARD: Kind = Kind {
    needs: Needs::Frontends { has_standby: false, has_proxies: false },
    hold: 0..3_000,
    fails_commands: true,
    ..PLAIN
};

/// The kinds of fault that replace those of the same names in a cluster with several shards.
static KINDS_OF_SHARDS: &[Kind] = &[
    Kind {
        name: "kill-frontend",
        does: "kill -9 to a shard's frontend, without a standby",
        undone: "it is started, and gets a shard again",
        draw: frontend::kill,
        ..OF_SHARD
    },
    Kind {
        name: "stop-frontend",
        does: "SIGTERM to a shard's frontend, which hands over without a standby",
        undone: "it is started, and gets a shard again",
        draw: frontend::stop,
        ..OF_SHARD
    },
    Kind {
        name: "hang-frontend",
        does: "SIGSTOP to a shard's frontend, without a standby",
        undone: "SIGCONT, and it gets a shard again",
        hold: 0..8_000,
        draw: frontend::hang,
        ..OF_SHARD
    },
    Kind {
        name: "cut-off-frontend",
        does: "a shard's frontend is cut off from the workers, the frontends, or both; no standby",
        undone: "what was held arrives late, or connections die",
        needs: Needs::Frontends { has_standby: false, has_proxies: true },
        hold: 0..12_000,
        draw: frontend::cut,
        ..OF_SHARD
    },
    Kind {
        name: "reshard",
        does: "tercet shards: one shard and two other numbers, in any order",
        undone: "the first number again",
        hold: 0..500,
        fails_commands: false,
        draw: reshard::planned,
        ..OF_SHARD
    },
    Kind {
        name: "kill-resharding",
        does: "kill -9 to a frontend while the number of shards changes",
        undone: "it is started; the first number again",
        hold: 0..1_000,
        draw: reshard::interrupted,
        ..OF_SHARD
    },
];

const fn of_serve(
    name: &'static str,
    does: &'static str,
    undone: &'static str,
    hold: Range<u64>,
    fault: serve::Fault,
) -> Kind {
    Kind { name, does, undone, hold, needs: Needs::Serve(fault), ..PLAIN }
}

/// The kinds for `tercet serve`. The holder is the process that has the database's lock.
#[rustfmt::skip] // A table.
pub(crate) static KINDS_OF_SERVE: &[Kind] = &[
    of_serve("kill-holder", "kill -9 or SIGTERM to the holder", "it is started, and stands by", 0..8_000, serve::Fault::KillHolder),
    of_serve("hang-holder", "SIGSTOP to the holder", "SIGCONT, before or after the takeover", CUT, serve::Fault::HangHolder),
    of_serve("cut-off-holder", "nothing passes between the holder and the database", "what was held arrives late, or connections die", CUT, serve::Fault::CutOffHolder),
    of_serve("restart-database", "the database is killed or shut down", "it is started", 0..3_000, serve::Fault::RestartDatabase),
    of_serve("kill-all", "kill -9 to both processes, the database and its standby", "all are started, the databases last", 0..2_000, serve::Fault::KillAll),
    of_serve("failover", "kill -9 to the database", "its synchronous standby is promoted", 0..3_000, serve::Fault::Failover),
    of_serve("late-failover", "the synchronous standby is away while the database or the holder restarts; then kill -9 to the database", "the standby is started and promoted", 2_000..20_000, serve::Fault::LateFailover),
    of_serve("lagging-failover", "an asynchronous standby is away; then kill -9 to the database", "the standby is started and promoted, and writes are lost", 0..3_000, serve::Fault::LaggingFailover),
    of_serve("restore-dump", "the database is dumped, and later set back to that dump", "writes are lost, and a change feed resumes", 0..3_000, serve::Fault::Restore),
    of_serve("serve-copy", "a dump of the database is served beside it, with the same archive or without one", "the copy is killed", 0..3_000, serve::Fault::Copy),
    of_serve("other-settings", "the standby gets a low maxmemory, no archive or another name; then kill -9 to the holder", "both are started with the usual settings", 0..3_000, serve::Fault::OtherSettings),
    of_serve("give-up", "clients give writes up at the standby while the database is down or a process has SIGSTOP", "it is started, or SIGCONT", 0..3_000, serve::Fault::GiveUp),
];

/// The kinds for a cluster of one shard, or of several.
pub(crate) fn kinds(is_sharded: bool) -> impl Iterator<Item = &'static Kind> {
    let own = if is_sharded { KINDS_OF_SHARDS } else { &[] };
    own.iter().chain(KINDS.iter().filter(move |kind| own.iter().all(|other| other.name != kind.name)))
}

impl Kind {
    pub(crate) fn aims_at_frontends(&self) -> bool {
        matches!(self.needs, Needs::Frontends { .. })
    }

    pub(crate) fn has_standby(&self) -> bool {
        matches!(self.needs, Needs::Frontends { has_standby: true, .. })
    }

    /// Picks the next round's fault and its duration.
    pub(crate) fn draw(&self, rng: &mut StdRng, workers: &[String]) -> (Box<dyn Fault>, Duration) {
        let fault = (self.draw)(rng, workers);
        (fault, self.hold(rng))
    }

    /// Picks the duration of the next round's fault.
    pub(crate) fn hold(&self, rng: &mut StdRng) -> Duration {
        Duration::from_millis(rng.random_range(self.hold.clone()))
    }

    /// Returns why this kind of fault cannot be tried on this machine, or `None` if it can.
    pub(crate) async fn obstacle(&self) -> Option<String> {
        if self.needs != Needs::SmallDisks {
            return None;
        }
        Some(format!("no small file system can be mounted here: {:#}", database::may_mount().await.err()?))
    }
}

/// Any of the workers.
fn any_worker(rng: &mut StdRng, workers: &[String]) -> String {
    workers.choose(rng).cloned().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::seed::Seed;

    #[test]
    fn every_kind_has_a_name_of_its_own_and_says_what_it_does() {
        let names: HashSet<_> = kinds(true).chain(KINDS_OF_SERVE).map(|kind| kind.name).collect();
        assert_eq!(names.len(), kinds(true).count() + KINDS_OF_SERVE.len());
        for kind in KINDS.iter().chain(KINDS_OF_SHARDS) {
            assert!(!kind.does.is_empty() && !kind.undone.is_empty(), "{}", kind.name);
        }
    }

    #[test]
    fn a_seed_decides_the_faults() {
        let workers: Vec<String> = (1..=4).map(|n| format!("w{n}")).collect();
        let rounds = |seed| {
            let all = KINDS.iter().chain(KINDS_OF_SHARDS).flat_map(|kind| {
                let mut rng = Seed::new(seed, kind.name).rng("faults");
                let rounds = (0..5).map(|_| kind.draw(&mut rng, &workers)).collect::<Vec<_>>();
                rounds.into_iter().map(|(fault, hold)| format!("{} {hold:?}", fault.says()))
            });
            all.collect::<Vec<_>>()
        };
        assert_eq!(rounds(1), rounds(1));
        assert_ne!(rounds(1), rounds(2));
    }
}
