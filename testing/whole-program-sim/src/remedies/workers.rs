//! Drills for workers that are missing, failing or set up wrongly.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tercet_monitoring::symptom::Name;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::drill::{Drill, FRONTENDS, Outcome, W1, W2};
use crate::clients::connection::call_once;
use crate::disk::Disk;
use crate::os::network::ip;
use crate::world::Action;

/// Kills the first worker, and writes values that it misses.
async fn lose_one(drill: &mut Drill) -> Outcome {
    drill.run.act(W1, Action::Kill);
    drill.await_condition(Name::MemberDown).await?;
    drill.write().await
}

pub(super) async fn start(drill: &mut Drill) -> Outcome {
    lose_one(drill).await?;
    drill.await_condition(Name::UnderReplicated).await?;
    drill.run.act(W1, Action::Start);
    Ok(())
}

/// The worker that returns is the one that has missed writes, and the other one stays away.
pub(super) async fn start_one_of_two(drill: &mut Drill) -> Outcome {
    drill.run.act(W1, Action::Kill);
    drill.write().await?;
    drill.run.act(W2, Action::Kill);
    drill.await_condition(Name::QuorumLost).await?;
    drill.run.act(W1, Action::Start);
    Ok(())
}

pub(super) async fn start_for_frontends(drill: &mut Drill) -> Outcome {
    for part in [W1, W2].into_iter().chain(FRONTENDS) {
        drill.run.act(part, Action::Kill);
    }
    FRONTENDS.into_iter().for_each(|frontend| drill.run.act(frontend, Action::Start));
    drill.await_condition(Name::NotServing).await?;
    [W1, W2].into_iter().for_each(|worker| drill.run.act(worker, Action::Start));
    Ok(())
}

pub(super) async fn give_empty_database(drill: &mut Drill) -> Outcome {
    lose_one(drill).await?;
    drill.await_condition(Name::UnderReplicated).await?;
    drill.run.disk(W1).memory.wipe();
    drill.run.act(W1, Action::Start);
    drill.await_condition(Name::WorkerNotVoting).await
}

pub(super) async fn replace_under_new_name(drill: &mut Drill) -> Outcome {
    lose_one(drill).await?;
    drill.await_condition(Name::UnderReplicated).await?;
    drill.start_spare("new", &Disk::new("new"));
    Ok(())
}

pub(super) async fn start_gone(drill: &mut Drill) -> Outcome {
    lose_one(drill).await?;
    drill.await_condition(Name::WorkerGone).await?;
    drill.run.act(W1, Action::Start);
    drill.await_status("w1 has a share", |status| status.holds("w1") > 0).await
}

pub(super) async fn drain_gone(drill: &mut Drill) -> Outcome {
    lose_one(drill).await?;
    drill.await_condition(Name::WorkerGone).await?;
    drill.order("/admin/workers/w1/drain").await
}

pub(super) async fn correct_advertise(drill: &mut Drill) -> Outcome {
    drill.restart_worker(W1, |config| config.advertise = Some(format!("{}:9", ip(W1)))).await;
    drill.write().await?;
    drill.await_condition(Name::WorkerNotVoting).await?;
    drill.troubles.extend([Name::WorkerUnreachable, Name::UnderReplicated]);
    drill.restart_worker(W1, |_| ()).await;
    Ok(())
}

pub(super) async fn stop_clone(drill: &mut Drill) -> Outcome {
    let clone = drill.start_spare("w1", &drill.run.disk(W1).copy("clone"));
    drill.await_condition(Name::WorkerRefused).await?;
    drill.write().await?;
    drill.run.act(clone, Action::SwitchOff);
    Ok(())
}

pub(super) async fn stop_foreign(drill: &mut Drill) -> Outcome {
    let foreign = drill.start_spare("foreign", &drill.run.disk(W1).of_another_cluster("foreign"));
    drill.await_condition(Name::WorkerRefused).await?;
    drill.write().await?;
    drill.run.act(foreign, Action::SwitchOff);
    Ok(())
}

/// Starts a client that writes through every frontend, whatever the replies are, until the result is dropped. Conditions
/// about failing work arise only while there is some.
fn keep_writing(drill: &Drill) -> JoinSet<()> {
    let write = |frontend| {
        let run = drill.run.clone();
        async move {
            loop {
                tokio::spawn(call_once(run.clone(), frontend, format!("SET try:{} x", run.unique())));
                sleep(Duration::from_millis(500)).await;
            }
        }
    };
    FRONTENDS.into_iter().map(write).collect()
}

pub(super) async fn stop_failing(drill: &mut Drill) -> Outcome {
    let _writing = keep_writing(drill);
    drill.run.act(W1, Action::FillDisk);
    drill.await_condition(Name::DatabaseFailing).await?;
    drill.write().await?;
    drill.run.act(W1, Action::Terminate);
    drill.await_handover("w1").await
}

pub(super) async fn repair_one_database(drill: &mut Drill) -> Outcome {
    let _writing = keep_writing(drill);
    [W1, W2].into_iter().for_each(|worker| drill.run.act(worker, Action::FillDisk));
    drill.await_condition(Name::WriteQuorumLost).await?;
    drill.await_condition(Name::CommandsFailing).await?;
    drill.run.act(W1, Action::FreeDisk);
    Ok(())
}

pub(super) async fn resume_disks(drill: &mut Drill) -> Outcome {
    let _writing = keep_writing(drill);
    drill.run.workers().into_iter().for_each(|worker| drill.run.act(worker, Action::StallDisk));
    drill.await_condition(Name::ShardStalled).await?;
    drill.run.workers().into_iter().for_each(|worker| drill.run.act(worker, Action::ResumeDisk));
    Ok(())
}

pub(super) async fn relieve_disk(drill: &mut Drill) -> Outcome {
    drill.run.disk(W1).extra_millis.store(300, Ordering::Relaxed);
    drill.await_condition(Name::SlowCommits).await?;
    drill.write().await?;
    drill.run.disk(W1).extra_millis.store(0, Ordering::Relaxed);
    Ok(())
}

pub(super) async fn correct_clock(drill: &mut Drill) -> Outcome {
    let wrong = [(FRONTENDS[0], 3_600_000), (FRONTENDS[1], -60_000), (W1, 600_000)];
    for (machine, error_millis) in wrong {
        drill.run.act(machine, Action::SetClock { error_millis });
    }
    drill.await_condition(Name::ClockSkew).await?;
    drill.write().await?;
    wrong.into_iter().for_each(|(machine, _)| drill.run.act(machine, Action::SetClock { error_millis: 0 }));
    Ok(())
}

/// Only the reported version changes. The tests in `testing/upgrade` run the programs of earlier releases.
pub(super) async fn finish_upgrade(drill: &mut Drill) -> Outcome {
    const NEXT: &str = "99.0.0";
    for worker in drill.run.workers() {
        drill.restart_worker(worker, |config| config.version = NEXT).await;
        drill.await_condition(Name::MixedVersions).await?;
    }
    for frontend in FRONTENDS {
        drill.restart_frontend(frontend, |config| config.version = NEXT).await;
    }
    Ok(())
}
