//! A cluster that has no room for more data.

use async_trait::async_trait;
use rand::rngs::StdRng;
use tercet_harness::client;

use super::Fault;
use crate::cluster::Cluster;

struct Maxmemory;
struct NearlyFull;

pub(super) fn maxmemory(_: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    Box::new(Maxmemory)
}

pub(super) fn disks(_: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    Box::new(NearlyFull)
}

async fn set_maxmemory(cluster: &Cluster, bytes: &str) -> anyhow::Result<()> {
    for frontend in cluster.resp().await? {
        let mut client = client::library(frontend, None).await?;
        redis::cmd("CONFIG").arg(&["SET", "maxmemory", bytes]).exec_async(&mut client).await?;
    }
    Ok(())
}

#[async_trait(?Send)]
impl Fault for Maxmemory {
    fn says(&self) -> String {
        "maxmemory is one byte".to_owned()
    }

    fn condition(&self) -> Option<(&'static str, String)> {
        Some(("MaxmemoryReached", "cluster".to_owned()))
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        set_maxmemory(cluster, "1").await
    }

    async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        set_maxmemory(cluster, "0").await
    }
}

#[async_trait(?Send)]
impl Fault for NearlyFull {
    fn says(&self) -> String {
        "fill all disks up to their reserve".to_owned()
    }

    fn condition(&self) -> Option<(&'static str, String)> {
        Some(("GrowthRefused", "cluster".to_owned()))
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        for database in cluster.databases().values() {
            let disk = nix::sys::statvfs::statvfs(&database.data)?;
            let blocks = disk.blocks_available().saturating_sub(disk.blocks() / 5);
            // The widths of these numbers differ between systems.
            let bytes = u64::try_from(u128::from(blocks) * u128::from(disk.fragment_size()))?;
            let mut zeros = std::io::Read::take(std::io::repeat(0), bytes);
            let mut ballast = std::fs::File::create(database.data.join("ballast"))?;
            tokio::task::spawn_blocking(move || std::io::copy(&mut zeros, &mut ballast)).await??;
        }
        Ok(())
    }

    async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        Ok(cluster.databases().values().try_for_each(|it| std::fs::remove_file(it.data.join("ballast")))?)
    }
}
