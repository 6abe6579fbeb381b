//! The steps of a recovery, in an order that may be interrupted anywhere.
//!
//! 1. Every disk is marked, which keeps its worker from starting. No row has changed until all are.
//! 2. The logs are amended. That depends on which disks hold a version, so it comes before the merge.
//! 3. The partitions are merged.
//! 4. Every disk gets a new uuid.
//! 5. The new configuration replaces the marks.
//!
//! A second run begins again at step 1, unless a disk has passed step 5. The data is complete then, and the
//! cluster may have served, so the others only get the configuration.

use std::cell::RefCell;
use std::sync::Arc;

use anyhow::ensure;
use futures_util::future::{join_all, try_join_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use tercet_common::{ClusterIdentity, PartitionId, RingConfig};

use super::disk::Disk;
use super::log;
use super::merge::Walk;
use super::report::{Findings, Report};
use super::survivors::Survivors;

const PARTITIONS_AT_ONCE: usize = 4;

/// Is told how many partitions are done.
type Tell<'a> = &'a dyn Fn(usize);

pub(super) enum Plan {
    Recover(Survivors),
    Finish(Arc<[Disk]>, Arc<RingConfig>),
}

impl Plan {
    /// The disks must be sorted by worker.
    pub(super) fn new(disks: Arc<[Disk]>, identity: ClusterIdentity) -> anyhow::Result<Self> {
        let is_awaited = |config: &&Arc<RingConfig>| {
            config.identity.is_some() && disks.iter().any(|disk| disk.recovery == config.identity)
        };
        let Some(config) = disks.iter().flat_map(|disk| &disk.config).find(is_awaited).cloned() else {
            return Survivors::new(disks, identity).map(Self::Recover);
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

    /// Reads every row, and changes nothing.
    pub(super) async fn survey(&self, named_keys_max: usize, tell: Tell<'_>) -> anyhow::Result<Report> {
        let survivors = match self {
            Self::Recover(survivors) => survivors,
            Self::Finish(disks, _) => return Ok(Report::of_last_step(disks)),
        };
        let mut findings = Findings::new(survivors, named_keys_max);
        for names in log::all(&survivors.new) {
            let amendment = log::amend(survivors, names).await?;
            findings.replayed_keys += amendment.replayed_keys;
            amendment.doubts.iter().for_each(|(doubt, key)| findings.doubt(*doubt, Some(key)));
        }
        let findings = RefCell::new(findings);
        let read = async |partition| {
            let mut walk = Walk::new(survivors, partition);
            while let Some(stretch) = walk.next().await? {
                stretch.iter().for_each(|(copies, choice)| findings.borrow_mut().count(copies, choice));
            }
            Ok(())
        };
        each_partition(read, tell).await?;
        Ok(Report::Findings(findings.into_inner()))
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
        try_join_all(disks.iter().map(|disk| disk.mark(new))).await?;
        for names in log::all(new) {
            // The head comes last, because it hides the batches that some markers rest on.
            let (head, markers) =
                log::amend(survivors, names).await?.rows.into_iter().partition(|row| row.key == names.head());
            survivors.put(markers).await?;
            survivors.put(head).await?;
        }
        each_partition(async |partition| survivors.merge(partition).await, tell).await?;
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
    tell: Tell<'_>,
) -> anyhow::Result<()> {
    let outcomes = stream::iter(PartitionId::all())
        .map(|partition| work(partition))
        .buffer_unordered(PARTITIONS_AT_ONCE);
    outcomes.enumerate().map(|(nth, outcome)| outcome.map(|()| tell(nth + 1))).try_collect().await
}
