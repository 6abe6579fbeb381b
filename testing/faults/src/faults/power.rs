//! All power is cut: every process dies at once. The next start may have to do without a worker's
//! data.

use async_trait::async_trait;
use rand::rngs::StdRng;

use super::{Fault, any_worker};
use crate::cluster::Cluster;

/// The state of a worker's database after the cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Left {
    All,
    Nothing,
    /// The database is damaged, so that PostgreSQL refuses to start on it.
    Damaged,
}

struct Cut {
    worker: String,
    left: Left,
}

pub(super) fn cut(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    Box::new(Cut { worker: any_worker(rng, workers), left: Left::All })
}

pub(super) fn lose(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    Box::new(Cut { worker: any_worker(rng, workers), left: Left::Nothing })
}

pub(super) fn damage(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    Box::new(Cut { worker: any_worker(rng, workers), left: Left::Damaged })
}

#[async_trait(?Send)]
impl Fault for Cut {
    fn says(&self) -> String {
        match self.left {
            Left::All => "kill -9 everything".to_owned(),
            Left::Nothing => format!("kill -9 everything, and lose the database of {}", self.worker),
            Left::Damaged => format!("kill -9 everything, and damage the database of {}", self.worker),
        }
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        cluster.up.cut_power().await?;
        let database = cluster.database(&self.worker)?;
        match self.left {
            Left::All => return Ok(()),
            Left::Nothing => std::fs::remove_dir_all(&database.data)?,
            Left::Damaged => std::fs::write(database.data.join("global/pg_control"), "?")?,
        }
        // The others serve without it.
        cluster.start_again().await
    }

    async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        match self.left {
            Left::All => cluster.start_again().await,
            Left::Nothing | Left::Damaged => cluster.up.node("replace", &self.worker).await,
        }
    }
}
