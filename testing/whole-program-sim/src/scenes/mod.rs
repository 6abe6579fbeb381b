//! The scenes that are the same for a cluster and for [`tercet serve`](crate::sole), and their staging in a cluster.

mod caches;
pub(crate) mod copies;
pub(crate) mod round_trips;
pub(crate) mod settings;

use std::sync::Arc;

use clap::ValueEnum;

use self::copies::{Method, Places};
use crate::disk::stored_ring;
use crate::run::{Run, Violation};
use crate::scenario::grpc_address;
use crate::shards::await_shards;
use crate::world::Program;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ClusterScene {
    /// A copy of all databases is served beside the original, which it can reach and whose secret it has.
    Copy,
    /// A standby has other settings than the active frontend.
    OtherSettings,
    /// One database is a cache, and each frontend is replaced while its clients still reach it.
    Caches,
    /// The workers are far away, and the round trips of each kind of command are counted.
    RoundTrips,
}

impl ClusterScene {
    /// Returns the scene that this seed has, unless the command line asks for something else.
    pub(crate) fn of_seed(seed: u64) -> Option<Self> {
        match seed % 100 {
            33 => Some(Self::Copy),
            58 => Some(Self::Caches),
            83 => Some(Self::OtherSettings),
            _ => None,
        }
    }

    pub(crate) async fn perform(self, run: Arc<Run>) {
        let outcome = match self {
            Self::Copy => serve_copy(&run).await,
            Self::Caches => caches::replace_frontends(&run).await,
            Self::RoundTrips => round_trips::count(&run).await,
            Self::OtherSettings => {
                let program = |machine, adjust: settings::Adjustment| {
                    let mut config = run.scenario.frontend_config(machine);
                    adjust(&mut config);
                    Program::frontend(config)
                };
                settings::stand_by(&run, program).await
            }
        };
        if let Err(why) = outcome {
            run.report(Violation::NoRecovery, format!("{self:?}: {why}"));
        }
    }
}

/// Serves a copy of the cluster, and checks that the original has neither failed over nor moved a shard meanwhile.
async fn serve_copy(run: &Arc<Run>) -> Result<(), String> {
    if run.scenario.shards > 1 {
        await_shards(run, run.scenario.shards.into()).await?;
    }
    let before = stored_ring(&run.disks).shards;
    copies::serve(run, 0, |method, places| copy_cluster(run, method, places)).await?;
    let after = stored_ring(&run.disks).shards;
    if after != before {
        run.report(Violation::Copy, format!("a copy has changed the shards from {before:?} to {after:?}"));
    }
    Ok(())
}

/// Copies all disks at one moment, and returns the copy's programs with their machines.
fn copy_cluster(run: &Run, method: Method, places: Places) -> Vec<(usize, Program)> {
    let scenario = &run.scenario;
    let workers = scenario.copy_workers().zip(scenario.worker_machines()).map(|(machine, original)| {
        let mut disk = run.disk(original).copy(&scenario.name(machine));
        disk.home = method.home_of_copy(disk.home);
        let mut config = scenario.worker_config(original);
        config.frontends = scenario.copy_frontends().map(grpc_address).collect();
        (machine, Program::worker(config, &disk))
    });
    let frontends = scenario.copy_frontends().map(|machine| {
        let mut config = scenario.frontend_config(machine);
        places.apply(&mut config);
        (machine, Program::frontend(config))
    });
    workers.chain(frontends).collect()
}
