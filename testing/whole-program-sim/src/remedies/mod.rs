//! Tries the remedies of `testing/whole-program-sim/tests/remedies.md`. Each drill gets into one kind of trouble, waits for the
//! condition that names it, and does what the advice says. A minute later that condition must have ended, and clients
//! must be served.

mod data;
mod disks;
mod drill;
mod frontends;
mod load;
mod workers;

use std::sync::Arc;

use clap::ValueEnum;
use futures_util::FutureExt;

use self::drill::Drill;
use crate::run::{Run, Violation};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Remedy {
    StartWorker,
    StartOneOfTwo,
    StartWorkersForFrontends,
    EmptyDatabase,
    NewName,
    ReplaceUnderLoad,
    ExpireUnderLoad,
    StartGoneWorker,
    DrainGoneWorker,
    CorrectAdvertise,
    StopClone,
    StopForeignWorker,
    StopFailingWorker,
    RepairOneDatabase,
    ResumeDisks,
    RelieveDisk,
    CorrectClock,
    FinishUpgrade,
    EnlargeFullDisks,
    DeleteSmallValues,
    DeleteLargeValues,
    DrainFullWorker,
    AddBeforeLoss,
    EnlargeBeforeLoss,
    DeleteBeforeLoss,
    EnlargeForCopies,
    DeleteForCopies,
    DeleteAfterFailover,
    AddForCopies,
    ReturnForCopies,
    DeleteKeys,
    RaiseMaxmemory,
    EvictKeys,
    DropIndex,
    RaiseSearchMemory,
    ReturnIntactCopy,
    ReplaceDamagedKeys,
    StopLeakingClient,
    CloseIdleClients,
    RaiseClientLimit,
    MendNetwork,
    StartFrontend,
    ForgetFrontend,
    SeparateAddresses,
    AlignSettings,
}

impl Remedy {
    /// The number of workers with which the drill begins. A fourth one can take over the share of another.
    pub(crate) fn workers(self) -> usize {
        match self {
            Self::ReplaceUnderLoad
            | Self::StartGoneWorker
            | Self::DrainGoneWorker
            | Self::StopFailingWorker
            | Self::DrainFullWorker
            | Self::AddBeforeLoss
            | Self::EnlargeBeforeLoss
            | Self::DeleteBeforeLoss
            | Self::EnlargeForCopies
            | Self::DeleteForCopies
            | Self::DeleteAfterFailover
            | Self::AddForCopies
            | Self::ReturnForCopies => 4,
            _ => 3,
        }
    }

    pub(crate) fn shards(self) -> u16 {
        if self == Self::SeparateAddresses { 2 } else { 1 }
    }

    pub(crate) async fn perform(self, run: Arc<Run>) {
        let mut drill = Drill::new(run.clone());
        let outcome = async {
            drill.write().await?;
            self.apply(&mut drill).await?;
            drill.check_a_minute_later().await
        };
        if let Err(why) = outcome.await {
            run.report(Violation::Remedy, format!("{self:?}: {why}"));
        }
    }

    async fn apply(self, drill: &mut Drill) -> Result<(), String> {
        let steps = match self {
            Self::StartWorker => workers::start(drill).boxed(),
            Self::StartOneOfTwo => workers::start_one_of_two(drill).boxed(),
            Self::StartWorkersForFrontends => workers::start_for_frontends(drill).boxed(),
            Self::EmptyDatabase => workers::give_empty_database(drill).boxed(),
            Self::NewName => workers::replace_under_new_name(drill).boxed(),
            Self::ReplaceUnderLoad => load::back_up_and_replace(drill).boxed(),
            Self::ExpireUnderLoad => load::expire_sessions(drill).boxed(),
            Self::StartGoneWorker => workers::start_gone(drill).boxed(),
            Self::DrainGoneWorker => workers::drain_gone(drill).boxed(),
            Self::CorrectAdvertise => workers::correct_advertise(drill).boxed(),
            Self::StopClone => workers::stop_clone(drill).boxed(),
            Self::StopForeignWorker => workers::stop_foreign(drill).boxed(),
            Self::StopFailingWorker => workers::stop_failing(drill).boxed(),
            Self::RepairOneDatabase => workers::repair_one_database(drill).boxed(),
            Self::ResumeDisks => workers::resume_disks(drill).boxed(),
            Self::RelieveDisk => workers::relieve_disk(drill).boxed(),
            Self::CorrectClock => workers::correct_clock(drill).boxed(),
            Self::FinishUpgrade => workers::finish_upgrade(drill).boxed(),
            Self::EnlargeFullDisks => disks::enlarge_full(drill).boxed(),
            Self::DeleteSmallValues => disks::delete_small(drill).boxed(),
            Self::DeleteLargeValues => disks::delete_large(drill).boxed(),
            Self::DrainFullWorker => disks::drain_full(drill).boxed(),
            Self::AddBeforeLoss => disks::add_before_loss(drill).boxed(),
            Self::EnlargeBeforeLoss => disks::enlarge_before_loss(drill).boxed(),
            Self::DeleteBeforeLoss => disks::delete_before_loss(drill).boxed(),
            Self::EnlargeForCopies => disks::enlarge_for_copies(drill).boxed(),
            Self::DeleteForCopies => disks::delete_for_copies(drill).boxed(),
            Self::DeleteAfterFailover => disks::delete_after_failover(drill).boxed(),
            Self::AddForCopies => disks::add_for_copies(drill).boxed(),
            Self::ReturnForCopies => disks::return_for_copies(drill).boxed(),
            Self::DeleteKeys => data::at_maxmemory(drill, "DEL ballast").boxed(),
            Self::RaiseMaxmemory => data::at_maxmemory(drill, "CONFIG SET maxmemory 100mb").boxed(),
            Self::EvictKeys => data::evict(drill).boxed(),
            Self::DropIndex => data::drop_index(drill).boxed(),
            Self::RaiseSearchMemory => data::raise_search_memory(drill).boxed(),
            Self::ReturnIntactCopy => data::return_intact_copy(drill).boxed(),
            Self::ReplaceDamagedKeys => data::replace_damaged_keys(drill).boxed(),
            Self::StopLeakingClient => frontends::leak(drill).map(|leaked| leaked.map(drop)).boxed(),
            Self::CloseIdleClients => frontends::at_client_limit(drill, "CONFIG SET timeout 30").boxed(),
            Self::RaiseClientLimit => frontends::at_client_limit(drill, "CONFIG SET maxclients 100").boxed(),
            Self::MendNetwork => frontends::mend_network(drill).boxed(),
            Self::StartFrontend => frontends::start(drill).boxed(),
            Self::ForgetFrontend => frontends::forget(drill).boxed(),
            Self::SeparateAddresses => frontends::separate_addresses(drill).boxed(),
            Self::AlignSettings => frontends::align_settings(drill).boxed(),
        };
        steps.await
    }
}
