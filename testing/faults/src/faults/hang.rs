//! SIGSTOP: a part keeps its connections but does nothing, then resumes as if no time had passed.

use async_trait::async_trait;
use futures_util::future::try_join_all;
use nix::sys::signal::Signal;
use rand::rngs::StdRng;

use super::{Fault, any_worker};
use crate::cluster::{Cluster, FRONTEND, processes};

/// How often a part's processes are listed and signalled. Once is not enough, because a postmaster that was just being
/// stopped may have started one more backend.
const SWEEPS: usize = 2;

struct Hang {
    parts: Vec<String>,
    stopped: Vec<i32>,
}

pub(super) fn worker(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    hang(vec![any_worker(rng, workers)])
}

pub(super) fn postgres(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    hang(vec![format!("{}-db", any_worker(rng, workers))])
}

pub(super) fn every_postgres(_: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    hang(workers.iter().map(|worker| format!("{worker}-db")).collect())
}

pub(super) fn frontend(_: &mut StdRng, _: &[String]) -> Box<dyn Fault> {
    hang(vec![FRONTEND.to_owned()])
}

fn hang(parts: Vec<String>) -> Box<dyn Fault> {
    Box::new(Hang { parts, stopped: Vec::new() })
}

#[async_trait(?Send)]
impl Fault for Hang {
    fn says(&self) -> String {
        format!("SIGSTOP {}", self.parts.join(" "))
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        for _ in 0..SWEEPS {
            let pids = try_join_all(self.parts.iter().map(|part| cluster.pids(part))).await?;
            self.stopped = pids.concat();
            processes::signal(&self.stopped, Signal::SIGSTOP);
        }
        Ok(())
    }

    async fn heal(&mut self, _: &mut Cluster) -> anyhow::Result<()> {
        processes::signal(&self.stopped, Signal::SIGCONT);
        Ok(())
    }
}
