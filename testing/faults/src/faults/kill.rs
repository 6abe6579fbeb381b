//! SIGKILL: a part dies without warning.

use async_trait::async_trait;
use rand::rngs::StdRng;

use super::{Fault, any_worker};
use crate::cluster::{Cluster, FRONTEND};

struct Kill {
    part: String,
}

pub(super) fn worker(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    Box::new(Kill { part: any_worker(rng, workers) })
}

pub(super) fn postgres(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    Box::new(Kill { part: format!("{}-db", any_worker(rng, workers)) })
}

pub(super) fn frontend(_: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    Box::new(Kill { part: FRONTEND.to_owned() })
}

#[async_trait(?Send)]
impl Fault for Kill {
    fn says(&self) -> String {
        format!("kill -9 {}", self.part)
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        cluster.kill(&self.part).await
    }

    async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        cluster.revive(&self.part).await
    }
}
