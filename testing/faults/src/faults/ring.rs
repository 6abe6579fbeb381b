//! Changes of the ring on purpose. That a dead worker is replaced needs no kind of its own: other
//! faults cause it.

use async_trait::async_trait;
use rand::rngs::StdRng;

use super::{Fault, any_worker};
use crate::cluster::Cluster;

struct Drain {
    worker: String,
}

struct Add {
    added: Vec<String>,
}

pub(super) fn drain(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    Box::new(Drain { worker: any_worker(rng, workers) })
}

pub(super) fn add(_: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    Box::new(Add { added: Vec::new() })
}

#[async_trait(?Send)]
impl Fault for Drain {
    fn says(&self) -> String {
        format!("drain {}", self.worker)
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        cluster.up.tercet(&["drain", &self.worker]).await.map(drop)
    }

    async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        cluster.up.tercet(&["drain", "--cancel", &self.worker]).await.map(drop)
    }
}

#[async_trait(?Send)]
impl Fault for Add {
    fn says(&self) -> String {
        "add a worker".to_owned()
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let before = cluster.workers().to_vec();
        cluster.up.tercet(&["node", "add"]).await?;
        cluster.look_around().await?;
        self.added = cluster.workers().iter().filter(|id| !before.contains(id)).cloned().collect();
        Ok(())
    }

    async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        for worker in &self.added {
            cluster.up.tercet(&["drain", worker]).await?;
            cluster.retire(worker).await?;
        }
        Ok(())
    }
}
