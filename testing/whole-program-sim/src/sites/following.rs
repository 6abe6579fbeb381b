//! The story in which a second site follows the cluster amid its usual clients and faults. Samples of the site's keys
//! are added to the clients' histories, and are judged as reads.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Sites;
use super::comparison::await_equality;
use super::importer::Importer;
use crate::clients::data::read_commands;
use crate::faults::Fault;
use crate::history::TAGS;
use crate::os::clock;
use crate::os::random::{chance, millis};
use crate::run::Violation;

/// The margin that is added to a site's reported lag, because wall clocks show only whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);

pub(crate) struct Following {
    sites: Arc<Sites>,
    importer: OnceCell<Importer>,
}

impl Following {
    /// Starts the story in which a second site follows: its importer begins after a short random wait, and the tasks
    /// that inject the sites' own faults are added to `faults`.
    pub(crate) fn start(sites: Arc<Sites>, faults: &mut JoinSet<()>) -> Arc<Self> {
        for fault in sites.plan().faults.clone() {
            let sites = sites.clone();
            faults.spawn(async move {
                loop {
                    sites.run.sleep_until_event(sites.run.scenario.length).await;
                    if !sites.run.await_round().await {
                        return;
                    }
                    sites.run.announce();
                    fault.happen(&sites).await;
                }
            });
        }
        let this = Arc::new(Self { sites, importer: OnceCell::new() });
        tokio::spawn(this.clone().watch());
        this
    }

    async fn importer(&self) -> &Importer {
        let start = || async {
            // The first copy should also meet writes that are under way.
            self.sites.run.sleep_until_event(self.sites.run.scenario.length / 4).await;
            Importer::start(&self.sites, &self.sites.all[0], &self.sites.all[1])
        };
        self.importer.get_or_init(start).await
    }

    /// Takes samples of the second site's keys until the faults have ended, and reports a violation if the importer is
    /// ever refused.
    async fn watch(self: Arc<Self>) {
        let (run, began) = (&self.sites.run, clock::now());
        let importer = self.importer().await;
        let take_samples = async {
            let mut complete_at = Duration::ZERO;
            while !run.calm.is_cancelled() {
                let overtime = (clock::now() - began).saturating_sub(run.scenario.length);
                sleep(millis(20.0, 500.0) + overtime / 8).await;
                self.sample(&mut complete_at).await;
            }
        };
        tokio::join!(take_samples, async { run.report(Violation::Site, importer.refusal().await) });
    }

    /// Reads the second site's keys, and offers them to the histories as a sample. Returns `None` if the site's first
    /// copy is incomplete, or a read fails.
    ///
    /// The sample must hold every write that was acknowledged before `complete_at`. That time is advanced according to
    /// the lag that the site reports, unless a clock may be wrong.
    async fn sample(&self, complete_at: &mut Duration) -> Option<()> {
        let (run, site, asked) = (&self.sites.run, &self.sites.all[1], clock::now());
        let lag = Duration::from_millis(site.info().await.ok()?.get("tercet_source_lag_ms")?.parse().ok()?);
        if !run.scenario.has(Fault::ClockStep) {
            *complete_at = asked.saturating_sub(lag + ROUNDING).max(*complete_at);
        }
        let database = usize::from(run.scenario.clients.swap && chance(0.4));
        let replies =
            site.transact(database, &Vec::from_iter((0..TAGS.len()).flat_map(read_commands))).await.ok()?;
        for (group, keys) in replies.chunks(2).enumerate() {
            run.histories.offer_sample(group, database, *complete_at, [keys[0].clone(), keys[1].clone()]);
        }
        Some(())
    }

    /// Checks that the site becomes equal to the cluster, once the faults have ended.
    pub(crate) async fn check(&self) {
        if let Err(why) = await_equality(&self.sites, self.importer().await).await {
            self.sites.run.report(Violation::Site, why);
        }
    }
}
