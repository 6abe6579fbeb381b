//! A worker that lost its data: an empty disk, or an old backup of it.

use std::path::PathBuf;

use async_trait::async_trait;
use rand::rngs::StdRng;

use super::{Fault, any_worker};
use crate::cluster::Cluster;

struct Wipe {
    worker: String,
}

struct Restore {
    worker: String,
    copy: Option<PathBuf>,
}

pub(super) fn wipe(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    Box::new(Wipe { worker: any_worker(rng, workers) })
}

pub(super) fn restore(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    Box::new(Restore { worker: any_worker(rng, workers), copy: None })
}

#[async_trait(?Send)]
impl Fault for Wipe {
    fn says(&self) -> String {
        format!("wipe the data of {}", self.worker)
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        cluster.stop_machine(&self.worker).await?;
        cluster.database(&self.worker)?.make_new().await
    }

    async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        cluster.revive_machine(&self.worker).await
    }
}

#[async_trait(?Send)]
impl Fault for Restore {
    fn says(&self) -> String {
        format!("put {} back to an old copy of its data", self.worker)
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        cluster.stop_machine(&self.worker).await?;
        let copy = cluster.place(&format!("{}-copy", self.worker));
        cluster.database(&self.worker)?.copy_to(&copy).await?;
        self.copy = Some(copy);
        cluster.revive_machine(&self.worker).await
    }

    async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        if let Some(copy) = self.copy.take() {
            cluster.stop_machine(&self.worker).await?;
            cluster.database(&self.worker)?.replace_by(&copy).await?;
            std::fs::remove_dir_all(&copy)?;
        }
        cluster.revive_machine(&self.worker).await
    }
}
