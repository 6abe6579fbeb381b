//! The leader's next step in placing the shards. Pure: the configuration and what the frontends report go
//! in, a step comes out.

use std::collections::BTreeMap;

use super::{Shard, Tenure};
use crate::RingConfig;
use crate::ring_config::Active;
use tercet_common::mutants::{self, Mutant};

/// The stage that a frontend's tenure of a shard has reached. A tenure never returns to an earlier stage.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Stage {
    Recovering,
    Serving,
    /// The tenure is ending: the frontend is finishing the commands that it has started.
    Leaving,
    /// The tenure has ended. The shard's next frontend recovers its transaction log.
    Released,
    /// The tenure has ended with an empty transaction log, so the shard's keys may move to other logs.
    Closed,
}

/// A frontend that is not known to have failed.
#[derive(Clone, Debug)]
pub struct Host {
    pub active: Active,
    pub offer: Offer,
    pub stages: BTreeMap<Tenure, Stage>,
}

/// Whether a frontend should have shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Offer {
    Takes,
    /// The frontend keeps the shards that it has, but gets no more.
    Keeps,
    Leaves,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PlacementAction {
    /// Ask these tenures to end, so that their shards can move. Usually there are none.
    Release(Vec<Tenure>),
    /// Ask all tenures to close their logs.
    Close,
    /// Propose the configuration from [`RingConfig::moved`], which gives the shards at these indexes to these
    /// frontends.
    Move(Vec<(usize, Active)>),
    /// Propose the configuration from [`RingConfig::resharded`], with one shard for each of these frontends.
    Reshard(Vec<Active>),
}

/// Returns the stage of the shard's present tenure as its frontend reports it, or `Recovering` if there is no report
/// yet. Returns `None` if that frontend has failed, and so is not among `hosts`.
pub fn stage_of(shard: &Shard, hosts: &[Host]) -> Option<Stage> {
    let stages = &hosts[place_of(shard, hosts)?].stages;
    let earlier = stages.iter().find(|(tenure, _)| {
        mutants::on(Mutant::ClosedByEarlierTenure) && tenure.first == shard.partitions.first
    });
    let stage = stages.get(&shard.tenure()).or(earlier.map(|(_, stage)| stage));
    Some(stage.copied().unwrap_or(Stage::Recovering))
}

fn place_of(shard: &Shard, hosts: &[Host]) -> Option<usize> {
    hosts.iter().position(|host| host.active.incarnation == shard.active.incarnation)
}

/// Decides the leader's next step in spreading the shards evenly over `hosts`. Among equally loaded hosts, a shard's
/// previous host is preferred, and then earlier ones. `count` is the new number of shards, if a resharding was ordered.
pub fn plan(config: &RingConfig, hosts: &[Host], count: Option<usize>) -> PlacementAction {
    let takers = || (0..hosts.len()).filter(|host| hosts[*host].offer == Offer::Takes);
    if takers().next().is_none() {
        return PlacementAction::Release(Vec::new());
    }
    let is_closed = |shard| match stage_of(shard, hosts) {
        Some(stage) => stage == Stage::Closed,
        None => mutants::on(Mutant::ReshardPastFailure),
    };
    if let Some(count) = count.filter(|_| config.shards.iter().all(is_closed)) {
        return PlacementAction::Reshard(
            takers().cycle().take(count).map(|host| hosts[host].active.clone()).collect(),
        );
    }

    let (vacant, held): (Vec<_>, Vec<_>) =
        config.shards.iter().enumerate().partition(|(_, shard)| match stage_of(shard, hosts) {
            None | Some(Stage::Released) => true,
            Some(Stage::Closed) => count.is_none(),
            Some(_) => false,
        });
    let mut loads = vec![0; hosts.len()];
    held.iter().filter_map(|(_, shard)| place_of(shard, hosts)).for_each(|host| loads[host] += 1);
    let least_loaded = |loads: &[usize], previous| {
        takers().min_by_key(|host| (loads[*host], Some(*host) != previous)).expect("checked above")
    };
    if !vacant.is_empty() {
        let place = |(nth, shard)| {
            let host = least_loaded(&loads, place_of(shard, hosts));
            loads[host] += 1;
            (nth, hosts[host].active.clone())
        };
        return PlacementAction::Move(vacant.into_iter().map(place).collect());
    }
    if count.is_some() {
        return PlacementAction::Close;
    }

    // Go from the last shard to the first, so that the leader keeps the first.
    let surplus = config.shards.iter().rev().filter_map(|shard| {
        let (from, to) = (place_of(shard, hosts)?, least_loaded(&loads, None));
        (hosts[from].offer == Offer::Leaves || loads[from] > loads[to] + 1).then(|| {
            loads[from] -= 1;
            loads[to] += 1;
            shard.tenure()
        })
    });
    PlacementAction::Release(surplus.collect())
}
