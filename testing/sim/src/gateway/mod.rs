//! Schedules whose clients go through the real runner and coordinator, so that they can flush and
//! swap databases, and block on keys.
//!
//! That code is asynchronous. Its tasks run on one thread between the simulation's events, under a
//! paused clock that follows simulated time.

mod commands;
mod engine;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tercet_common::PartitionId;
use tercet_coordinator::engine::Operations;
use tercet_coordinator::transaction::Intent;
use tercet_coordinator::{Coordinator, Need};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use self::engine::SimEngine;
use crate::tenure::Mailbox;
use crate::world::World;

/// The asynchronous runtime, with a paused clock, on which the real runner and coordinator of one schedule run. It has
/// to be entered while the schedule runs.
pub(crate) struct Runtime {
    pub tokio: tokio::runtime::Runtime,
    origin: Instant,
}

impl Runtime {
    pub(crate) fn new() -> Self {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let tokio = builder.enable_time().start_paused(true).build().expect("it needs no thread or socket");
        Self { origin: tokio.block_on(async { Instant::now() }), tokio }
    }
}

/// The real coordinator of one tenure, with its tasks, which end when it is dropped.
pub(crate) struct Gateway {
    engine: Arc<SimEngine>,
    coordinator: Coordinator,
    tasks: JoinSet<()>,
    /// The start-up task, which reads the mapping from clients' databases to stored ones. The gateway serves only after
    /// it has finished.
    start: AbortHandle,
}

impl Gateway {
    fn new(engine: Arc<SimEngine>) -> Self {
        let (coordinator, mut tasks) = (Coordinator::new(engine.clone()), JoinSet::new());
        let (starting, reclaiming) = (engine.clone(), coordinator.clone());
        let start = tasks.spawn(async move {
            loop {
                if let Ok(locked) =
                    starting.begin(starting.numbering.keys(), Need::Whole, Intent::Write).await
                {
                    return starting
                        .numbering
                        .set(starting.numbering.decode(&locked.versions.rows).expect("a sound layout"));
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        tasks.spawn(async move { reclaiming.keep_reclaiming().await });
        Self { engine, coordinator, tasks, start }
    }

    pub(crate) fn serves(&self) -> bool {
        self.start.is_finished() && !self.coordinator.shows_retired()
    }

    /// Whether every flushed database has been emptied.
    pub(crate) fn is_idle(&self) -> bool {
        self.engine.numbering.layout().retired.is_empty()
    }
}

impl World {
    pub(crate) fn gateway(&mut self, frontend: usize, mailbox: Mailbox) -> Gateway {
        let partitions = PartitionId::all().take(self.plan.partitions).collect();
        let (numbering, next_id, under_replicated) = Default::default();
        Gateway::new(Arc::new(SimEngine {
            frontend,
            partitions,
            mailbox,
            numbering,
            next_id,
            under_replicated,
        }))
    }

    /// Advances the runtime's clock to the simulated time, and runs the tasks of all frontends' gateways until they
    /// wait.
    pub(crate) fn run_gateways(&mut self) {
        let Some(runtime) = &self.runtime else { return };
        for frontend in &mut self.frontends {
            let Some(gateway) = frontend.tenure.as_mut().and_then(|tenure| tenure.gateway.as_mut()) else {
                continue;
            };
            let groups = frontend.configuration.iter().flat_map(|known| &known.groups);
            let is_away = |worker| !frontend.links[usize::from(worker)].usable;
            let short = groups.filter(|group| group.everyone().into_iter().any(is_away));
            gateway.engine.under_replicated.store(short.count(), Ordering::Relaxed);
            while let Some(ended) = gateway.tasks.try_join_next() {
                ended.expect("no task panics");
            }
        }
        runtime.tokio.block_on(async {
            tokio::time::advance(runtime.origin + Duration::from_micros(self.now) - Instant::now()).await;
            tokio::task::yield_now().await;
        });
        (0..self.frontends.len()).for_each(|nth| self.plan_turn(nth));
    }
}
