//! Drills for workers that are missing.

use tercet_common::symptom::Name;

use super::drill::{Drill, FRONTENDS, Outcome, W1, W2};
use crate::disk::Disk;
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
