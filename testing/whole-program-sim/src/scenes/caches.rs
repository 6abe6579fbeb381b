//! The scene of a cluster with a cache, in which each frontend is replaced while its clients still reach it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::clients::caches;
use crate::clients::probes::await_service;
use crate::faults::order;
use crate::os::random::{millis, pick};
use crate::run::Run;
use crate::trace::note;
use crate::world::Action;

const ROUNDS: usize = 4;
/// The time in which the clients fill the cache.
const FILL_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum Mishap {
    /// The frontend reaches only its clients.
    CutOff,
    Pause,
    /// The frontend wakes from a pause, and can ask nobody what has happened meanwhile.
    PauseAndCutOff,
    Crash,
    Sigterm,
    Failover,
    Resharding,
}

pub(super) async fn replace_frontends(run: &Arc<Run>) -> Result<(), String> {
    use Mishap::{Crash, CutOff, Failover, Pause, PauseAndCutOff, Resharding, Sigterm};
    caches::start(run);
    for machine in (0..run.scenario.frontends).cycle().take(ROUNDS) {
        await_service(run, machine).await?;
        caches::await_hit(run).await?;
        sleep(FILL_TIME).await;
        let mishap = pick(&[CutOff, CutOff, PauseAndCutOff, Pause, Crash, Sigterm, Failover, Resharding]);
        note!("FAULT {mishap:?} of {}", run.scenario.name(machine));
        strike(run, machine, mishap).await;
    }
    run.calm.cancel();
    caches::await_hit(run).await
}

async fn strike(run: &Arc<Run>, machine: usize, mishap: Mishap) {
    let change_wires = |change: fn(usize) -> Action| {
        for other in (0..run.scenario.client_machine()).filter(|other| *other != machine) {
            run.act(machine, change(other));
            run.act(other, change(machine));
        }
    };
    let interrupt = |begin, end| async move {
        run.act(machine, begin);
        sleep(millis(2_000.0, 8_000.0)).await;
        run.act(machine, end);
    };
    match mishap {
        Mishap::CutOff | Mishap::PauseAndCutOff => {
            change_wires(Action::CutWireTo);
            if matches!(mishap, Mishap::PauseAndCutOff) {
                interrupt(Action::Pause, Action::Resume).await;
            }
            sleep(millis(2_000.0, 8_000.0)).await;
            change_wires(Action::MendWireTo);
        }
        Mishap::Pause => interrupt(Action::Pause, Action::Resume).await,
        Mishap::Crash => interrupt(Action::SwitchOff, Action::Start).await,
        Mishap::Sigterm => interrupt(Action::Terminate, Action::Start).await,
        Mishap::Failover => order(run, "POST", "/admin/failover").await,
        Mishap::Resharding => order(run, "POST", &format!("/admin/shards?count={}", pick(&[1, 2, 3]))).await,
    }
}
