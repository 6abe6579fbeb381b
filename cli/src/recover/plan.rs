//! The steps of a recovery, in an order that may be interrupted anywhere.
//!
//! First, the values that are dropped in doubt are saved in files. Then:
//!
//! 1. Every disk is marked, which keeps its worker from starting. No row has changed until all are.
//! 2. The keys are copied. A version only ever replaces an older one here, so a second run may have any other disks.
//! 3. Every mark is sealed with the list of these disks. The steps that follow delete rows, and write some that
//!    outrank all others. So from here on, a second run may leave disks out, but must not add any.
//! 4. The logs and the layout of the databases are amended.
//! 5. The partitions are settled: their replicas get exactly the rows that stay.
//! 6. Every disk gets a new uuid.
//! 7. The new configuration replaces the marks.
//!
//! A second run begins again at step 1, unless a disk has passed step 7. The data is complete then, and the
//! cluster may have served, so the others only get the configuration.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, ensure};
use futures_util::future::{join_all, try_join_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use tercet_common::PartitionId;
use tercet_ring::RingConfig;

use super::disk::{Disk, Seal};
use super::doubtful::Saved;
use super::layout::{self, Census};
use super::merge::Walk;
use super::report::{Findings, Report};
use super::survivors::{Founding, Survivors, newest_config};
use super::versions::Choice;
use super::{log, ringless};

const PARTITIONS_AT_ONCE: usize = 4;

/// One of the passes that a recovery makes over all partitions, displayed as what it has done to them.
#[derive(Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub(super) enum Phase {
    #[display("read")]
    Survey,
    #[display("merged")]
    Copy,
    #[display("settled")]
    Settle,
}

/// A progress callback, which receives the current phase and the number of partitions that it has finished.
type Tell<'a> = &'a dyn Fn(Phase, usize);

#[expect(clippy::large_enum_variant, reason = "a recovery has only one plan")]
pub(super) enum Plan {
    Recover(Survivors),
    Finish(Arc<[Disk]>, Arc<RingConfig>),
}

impl Plan {
    /// Decides whether to run a whole recovery, or only to finish the last step of an interrupted one. `disks` must be
    /// sorted by worker.
    pub(super) async fn new(disks: Arc<[Disk]>, founding: &Founding) -> anyhow::Result<Self> {
        let is_awaited = |config: &&Arc<RingConfig>| {
            config.identity.is_some() && disks.iter().any(|disk| disk.recovery == config.identity)
        };
        let Some(config) = disks.iter().flat_map(|disk| &disk.config).find(is_awaited).cloned() else {
            let old = newest_config(&disks)?;
            disks.iter().try_for_each(|disk| disk.check_seal(&disks))?;
            return Ok(Self::Recover(match old {
                Some(old) => {
                    ringless::with_earlier_shards(Survivors::new(disks, old, founding)?, founding).await?
                }
                None => ringless::survivors(disks, founding).await?,
            }));
        };
        for disk in disks.iter() {
            let own = disk.recovery.or_else(|| disk.config.as_ref()?.identity);
            ensure!(
                own == config.identity,
                "{} has no part in the recovery that the others have to finish: leave it out",
                disk.worker
            );
        }
        Ok(Self::Finish(disks, config))
    }

    /// Reads every row and reports what the recovery would keep and lose, without changing anything. The report names
    /// at most `named_keys_max` keys for each kind of doubt.
    pub(super) async fn survey(&self, named_keys_max: usize, tell: Tell<'_>) -> anyhow::Result<Report> {
        let survivors = match self {
            Self::Recover(survivors) => survivors,
            Self::Finish(disks, _) => return Ok(Report::of_last_step(disks)),
        };
        let logs = log::amend_all(survivors).await?;
        let findings = RefCell::new(Findings::new(survivors, &logs, named_keys_max));
        let census = RefCell::new(Census::default());
        let read = async |partition| {
            let mut walk = Walk::new(survivors, partition);
            while let Some(stretch) = walk.next().await? {
                for (copies, choice) in &stretch {
                    findings.borrow_mut().count(survivors, copies, choice);
                    census.borrow_mut().count(choice);
                }
            }
            Ok(())
        };
        each_partition(read, Phase::Survey, tell).await?;
        let mut findings = findings.into_inner();
        findings.add_layout(layout::repair(survivors, &logs, &census.into_inner()).await?);
        findings.add_rooms(&survivors.disks, join_all(survivors.disks.iter().map(Disk::room)).await);
        Ok(Report::Findings(Box::new(findings)))
    }

    /// Saves the values that the recovery would drop in doubt, in the directory that `report` names. Call it before
    /// [`Self::carry_out`].
    pub(super) async fn save_doubtful_keys(&self, report: &Report) -> anyhow::Result<Vec<Saved>> {
        let (Self::Recover(survivors), Report::Findings(findings)) = (self, report) else {
            return Ok(Vec::new());
        };
        let Some(dir) = &findings.doubtful_keys_dir else { return Ok(Vec::new()) };
        let saved = findings.doubtful.save(survivors, dir).await;
        saved.with_context(|| format!("saving the doubtful keys in {}", dir.display()))
    }

    pub(super) async fn carry_out(&self, tell: Tell<'_>) -> anyhow::Result<()> {
        let survivors @ Survivors { disks, new, .. } = match self {
            Self::Recover(survivors) => survivors,
            Self::Finish(disks, config) => {
                for disk in disks.iter().filter(|disk| disk.recovery.is_some()) {
                    disk.open().await?;
                    disk.join(config).await?;
                }
                return Ok(());
            }
        };
        try_join_all(disks.iter().map(Disk::open)).await?;
        try_join_all(disks.iter().map(|disk| disk.mark(new, disk.seal.as_ref()))).await?;
        // The amendments depend on which disks hold a version, so they are decided before any is copied.
        let logs = log::amend_all(survivors).await?;

        let (census, unsettled) = (RefCell::new(Census::default()), RefCell::new(BTreeSet::new()));
        let copy = async |partition| {
            if survivors.copy(partition, &|choice: &Choice| census.borrow_mut().count(choice)).await? {
                unsettled.borrow_mut().insert(partition);
            }
            Ok(())
        };
        each_partition(copy, Phase::Copy, tell).await?;
        let layout = layout::repair(survivors, &logs, &census.into_inner()).await?;

        let seal = Seal::of(disks);
        try_join_all(disks.iter().map(|disk| disk.mark(new, Some(&seal)))).await?;
        for log in logs {
            // The head comes last, because it hides the batches that some markers rest on.
            let (head, markers) = log.rows.into_iter().partition(|row| row.key == log.names.head());
            survivors.put(markers).await?;
            survivors.put(head).await?;
        }
        survivors.put(layout.rows.into_iter().chain(survivors.markers()).collect()).await?;
        let unsettled = unsettled.into_inner();
        let settle = async |partition| {
            if unsettled.contains(&partition) {
                survivors.settle(partition).await?;
            }
            survivors.catch_up(partition).await
        };
        each_partition(settle, Phase::Settle, tell).await?;

        let mut config = new.clone();
        for (member, disk) in config.members.iter_mut().zip(disks.iter()) {
            member.uuid = disk.named(disk.store.renew_identity().await)?;
        }
        try_join_all(disks.iter().map(|disk| disk.join(&config))).await.map(drop)
    }

    pub(super) async fn close(&self) {
        let (Self::Recover(Survivors { disks, .. }) | Self::Finish(disks, _)) = self;
        join_all(disks.iter().map(|disk| disk.store.close())).await;
    }
}

async fn each_partition(
    work: impl AsyncFn(PartitionId) -> anyhow::Result<()>,
    phase: Phase,
    tell: Tell<'_>,
) -> anyhow::Result<()> {
    let outcomes = stream::iter(PartitionId::all())
        .map(|partition| work(partition))
        .buffer_unordered(PARTITIONS_AT_ONCE);
    outcomes.enumerate().map(|(nth, outcome)| outcome.map(|()| tell(phase, nth + 1))).try_collect().await
}
