//! Further sites: whole clusters that follow the first one through the importer that ships, and the operator who
//! demotes and promotes them. All checks look at them through their sockets.

mod bookkeeper;
pub(crate) mod bulk;
mod comparison;
pub(crate) mod drills;
mod faults;
pub(crate) mod following;
pub(crate) mod importer;
pub(crate) mod plan;
mod site;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::Instant;

use self::faults::STRAY_IMPORTERS_MAX;
use self::plan::{Plan, Story};
use self::site::Site;
use crate::clients::recovery::RECOVERY_TIME;
use crate::run::Run;

/// An upper bound on how long any one fault lasts.
const FAULT_TIME_MAX: Duration = Duration::from_secs(45);

/// All sites of a seed, and the importers that run between them.
pub(crate) struct Sites {
    run: Arc<Run>,
    /// All sites, indexed by their number. The first is the cluster that every seed has.
    all: Vec<Arc<Site>>,
    /// The importers that are in use, by machine. Sending a duration on an importer's channel crashes it for that long.
    importers: Mutex<BTreeMap<usize, UnboundedSender<Duration>>>,
    /// The permits for stray importers, which faults start. They are limited so that a story always finds a machine for
    /// its own importers.
    strays: Semaphore,
    /// The source and the target of the importer that has last begun to follow.
    direction: Mutex<Option<[Arc<Site>; 2]>>,
}

impl Sites {
    /// Starts the further sites, and writes some keys to the first site for them to copy. Returns `None` if the seed
    /// has no further sites.
    pub(crate) async fn found(run: &Arc<Run>) -> Result<Option<Arc<Self>>, String> {
        if run.scenario.sites.is_none() {
            return Ok(None);
        }
        let layouts = run.scenario.layouts().into_iter().enumerate();
        let all = Vec::from_iter(layouts.map(|(number, layout)| Arc::new(Site::new(run, number, layout))));
        tokio::try_join!(all[0].fill(), try_join_all(all[1..].iter().map(|site| site.found())))?;
        let (importers, direction) = Default::default();
        let strays = Semaphore::new(STRAY_IMPORTERS_MAX);
        Ok(Some(Arc::new(Self { run: run.clone(), all, importers, strays, direction })))
    }

    fn plan(&self) -> &Plan {
        self.run.scenario.sites.as_ref().expect("only a seed with a plan has sites")
    }

    pub(crate) fn story(&self) -> Story {
        self.plan().story
    }
}

/// The time by which anything that the sites are asked now must have happened, if no further fault begins.
fn deadline(run: &Run) -> Instant {
    Instant::now() + FAULT_TIME_MAX + run.scenario.slow_timeout + RECOVERY_TIME
}
