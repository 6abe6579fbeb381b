//! The *drills*: the stories in which sites change roles, or in which a source is restored, emptied or replaced. The
//! [`Bookkeeper`] writes and reads throughout, and faults begin around each of the operator's steps.

mod remedies;

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout_at};

use super::bookkeeper::Bookkeeper;
use super::comparison::await_equality;
use super::faults::STRAY_IMPORTERS_MAX;
use super::importer::Importer;
use super::plan::Story;
use super::site::{BUSY_LISTS, Site};
use super::{Sites, deadline};
use crate::clients::recovery::retry;
use crate::faults::order_at;
use crate::os::random::{chance, millis};
use crate::run::Violation;
use crate::trace::note;

/// The time within which the faults that accompany an operator's step begin.
const FAULT_DELAY_MAX: Duration = Duration::from_millis(800);
/// How many clients push to each of the [`BUSY_LISTS`].
const PUSHERS: usize = 2;
/// The most elements that one client pushes to one of the [`BUSY_LISTS`].
const PUSHES_MAX: usize = 150;
/// The size in bytes of the first element of each busy list. A list with an element of this size is replicated as
/// edits, so no later write makes up for one that a site has missed.
const FIRST_ELEMENT_BYTES: usize = 200;

/// The reason why a drill cannot go on: the kind of violation to report, and its description.
struct Failure(Violation, String);

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self(Violation::Site, why)
    }
}

pub(crate) async fn perform(sites: Arc<Sites>) {
    let drill = Drill { bookkeeper: Bookkeeper::open(&sites.run, &sites.all), sites };
    if let Err(Failure(violation, why)) = drill.perform().await {
        drill.sites.run.report(violation, why);
    }
}

struct Drill {
    sites: Arc<Sites>,
    bookkeeper: Arc<Bookkeeper>,
}

impl Drill {
    async fn perform(&self) -> Result<(), Failure> {
        sleep(millis(10.0, 500.0)).await;
        let (first, second) = (&self.sites.all[0], &self.sites.all[1]);
        let importers = match self.sites.story() {
            Story::Follow => unreachable!("that story is no drill"),
            Story::AbsentImporter => vec![self.absent_importer(first, second).await?],
            Story::Switch => vec![self.switch_there_and_back(first, second).await?],
            Story::ForcedPromotion => vec![self.forced_promotion(first, second).await?],
            Story::RivalSites => self.rival_sites(first, [second, &self.sites.all[2]]).await?,
            Story::RestoredSource => vec![self.restored_source(first, second).await?],
            Story::EmptiedSource => vec![self.emptied_source(first, second).await?],
            Story::ForeignSource => vec![self.foreign_source(first, second, &self.sites.all[2]).await?],
            Story::AbsentHeir => self.absent_heir(first, second, &self.sites.all[2]).await?,
            Story::FullSite => vec![self.full_site(first, second).await?],
            Story::LowLimits => vec![self.low_limits(first, second).await?],
        };
        self.bookkeeper.close();
        note!("the faults have ended");
        for importer in &importers {
            await_equality(&self.sites, importer).await?;
            self.retry_step(|| self.bookkeeper.check_complete(&importer.target)).await?;
        }
        Ok(())
    }

    async fn absent_importer(&self, source: &Arc<Site>, site: &Arc<Site>) -> Result<Importer, Failure> {
        drop(self.follow(source, site).await?);
        self.start_faults();
        sleep(millis(1_000.0, 12_000.0)).await;
        // The source has to refuse this, or the site could never continue.
        order_at(source.any_frontend(), "POST", "/admin/shards?count=2").await;
        self.follow(source, site).await
    }

    /// Runs the drill of a planned switch from the first site to the second and back, and returns the importer that
    /// runs at the end. The operator may first try to promote the second site too early, or after calling a switch off,
    /// which must fail.
    async fn switch_there_and_back(
        &self,
        first: &Arc<Site>,
        second: &Arc<Site>,
    ) -> Result<Importer, Failure> {
        let importer = self.follow_busy_source(first, second).await?;
        self.bookkeeper.write_at(&[first, second]);
        if chance(0.4) {
            if chance(0.7) {
                self.retry_step(|| first.demote(false)).await?;
                self.retry_step(|| first.promote(true)).await?;
                // The site believes in the demotion until it hears otherwise.
                self.retry_step(|| self.bookkeeper.write(first)).await?;
                self.catch_up(&importer).await?;
            }
            self.expect_no_promotion(second, first).await?;
        }
        self.switch(importer).await?;
        self.switch(self.follow(second, first).await?).await?;
        self.follow(first, second).await
    }

    /// Runs the drill in which a promotion by force leaves the first site demoted, with writes that the promoted second
    /// site lacks. The first site must refuse to follow the second until it is overwritten. Returns the importer that
    /// runs at the end.
    async fn forced_promotion(&self, first: &Arc<Site>, second: &Arc<Site>) -> Result<Importer, Failure> {
        let importer = self.follow(first, second).await?;
        if chance(0.5) {
            self.switch(importer).await?;
            self.retry_step(|| first.promote(true)).await?;
        } else {
            drop(importer);
            self.retry_step(|| second.promote(true)).await?;
        }
        self.bookkeeper.write_at(&[first, second]);
        self.retry_step(|| self.bookkeeper.write(first)).await?;
        // A `tercet demote` that loses its follower just after this command leaves the same state.
        first.retry_step("FOLLOW DEMOTE PLANNED").await?;
        self.expect_refusal(second, first).await?;
        self.overwrite(second, first).await
    }

    /// Runs the drill in which two second sites are both to be promoted, and only one may win. Returns the importers
    /// that run at the end.
    ///
    /// Afterwards the loser and the old source follow the winner without a copy, in either order. The loser may first
    /// go on following through the old source for a while.
    async fn rival_sites(
        &self,
        source: &Arc<Site>,
        rivals: [&Arc<Site>; 2],
    ) -> Result<Vec<Importer>, Failure> {
        let importers = tokio::try_join!(self.follow(source, rivals[0]), self.follow(source, rivals[1]))?;
        self.bookkeeper.write_at(&[source, rivals[0], rivals[1]]);
        self.start_faults();
        self.retry_step(|| source.demote(false)).await?;
        tokio::try_join!(self.catch_up(&importers.0), self.catch_up(&importers.1))?;
        let promote_both = || async {
            let (one, other) = tokio::join!(promote_soon(rivals[0]), promote_soon(rivals[1]));
            one.map(|()| rivals).or(other.map(|()| [rivals[1], rivals[0]]))
        };
        let [winner, loser] = self.retry_step(promote_both).await?;
        if !self.retry_step(|| knows_of_its_defeat(loser, source)).await? {
            return Err(Failure(Violation::Promotion, format!("{loser} was promoted beside {winner}")));
        }
        let old_importers = chance(0.5).then_some(importers);
        let (earlier, later) = if chance(0.3) { (loser, source) } else { (source, loser) };
        let one = self.follow(winner, earlier).await?;
        // Meanwhile the winner deletes the frames that no reader needs.
        sleep(millis(10.0, 8_000.0)).await;
        drop(old_importers);
        let other = self.follow(winner, later).await?;
        Ok(vec![one, other])
    }

    async fn restored_source(&self, source: &Arc<Site>, site: &Arc<Site>) -> Result<Importer, Failure> {
        let take_snapshots = || Vec::from_iter(source.disks.iter().map(|disk| disk.memory.snapshot()));
        let early = chance(0.25).then(take_snapshots);
        let importer = self.follow(source, site).await?;
        let snapshots = early.unwrap_or_else(take_snapshots);
        self.start_faults();
        sleep(millis(10.0, 3_000.0)).await;
        self.retry_step(|| self.bookkeeper.write(source)).await?;
        self.catch_up(&importer).await?;
        let importer = chance(0.5).then_some(importer);
        self.bookkeeper.release(source);
        source.replace_disks(|worker, disk| disk.memory.restore(&snapshots[worker])).await;
        self.resume_after_loss(source).await?;
        // Meanwhile the source may use the positions again that the site has, and pass them.
        sleep(millis(10.0, 8_000.0)).await;
        drop(importer);
        self.expect_refusal(source, site).await?;
        if chance(0.5) {
            return self.overwrite(source, site).await;
        }
        self.retry_step(|| site.promote(true)).await?;
        self.overwrite(site, source).await
    }

    /// Runs the drill in which a source returns with empty disks, and the other site must refuse to follow it until it
    /// is overwritten. That site, which has the only copy, is a follower or has just been demoted in a planned switch.
    /// Returns the importer that runs at the end.
    async fn emptied_source(&self, first: &Arc<Site>, second: &Arc<Site>) -> Result<Importer, Failure> {
        let importer = self.follow(first, second).await?;
        let (source, site, importer) = match chance(0.5) {
            true => (first, second, Some(importer)),
            false => self.switch(importer).await.map(|()| (second, first, None))?,
        };
        self.bookkeeper.release(source);
        source.replace_disks(|_, disk| disk.memory.wipe()).await;
        self.resume_after_loss(source).await?;
        self.expect_refusal(source, site).await?;
        drop(importer);
        self.bookkeeper.write_at(&[source]);
        self.overwrite(source, site).await
    }

    /// Runs the drill in which an importer offers the unrelated cluster `stranger` as a source, first to a follower and
    /// then to a demoted site. Both must refuse it. Returns the importer that runs at the end.
    async fn foreign_source(
        &self,
        first: &Arc<Site>,
        second: &Arc<Site>,
        stranger: &Arc<Site>,
    ) -> Result<Importer, Failure> {
        if chance(0.5) {
            stranger.fill().await?;
        }
        let importer = self.follow(first, second).await?;
        self.expect_refusal(stranger, second).await?;
        self.switch(importer).await?;
        self.expect_refusal(stranger, first).await?;
        self.follow(second, first).await
    }

    /// Starts a random subset of the seed's faults for sites, in the background. Each begins within about
    /// [`FAULT_DELAY_MAX`], often just after the next announced event.
    fn start_faults(&self) {
        for fault in self.sites.plan().faults.iter().copied().filter(|_| chance(0.4)) {
            let sites = self.sites.clone();
            tokio::spawn(async move {
                sites.run.sleep_until_event(FAULT_DELAY_MAX).await;
                fault.happen(&sites).await;
            });
        }
    }

    /// Repeats an operator's step until it succeeds, as an operator does while faults are in the way. Returns the last
    /// error at the deadline.
    async fn retry_step<T, F>(&self, attempt: impl FnMut() -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, String>>,
    {
        retry(deadline(&self.sites.run), attempt).await
    }

    /// Starts an importer, and waits until the site has caught up.
    async fn follow(&self, source: &Arc<Site>, site: &Arc<Site>) -> Result<Importer, Failure> {
        self.start_faults();
        let importer = Importer::start(&self.sites, source, site);
        self.catch_up(&importer).await?;
        Ok(importer)
    }

    /// Starts an importer and waits until the site has caught up, while clients push to a few of the source's lists
    /// without a pause. So some writes wait for the page of the copy that has their key, and commit right behind it.
    async fn follow_busy_source(&self, source: &Arc<Site>, site: &Arc<Site>) -> Result<Importer, Failure> {
        // Dropping the set ends the clients.
        let mut pushers = JoinSet::new();
        for list in BUSY_LISTS {
            let command = format!("RPUSH {list} {}", "x".repeat(FIRST_ELEMENT_BYTES));
            source.retry_step(&command).await?;
            for _ in 0..PUSHERS {
                pushers.spawn(keep_pushing(source.clone(), list));
            }
        }
        self.follow(source, site).await
    }

    /// Waits until the importer's target follows its source, and has every journal entry that the source has at the time
    /// of the call. Fails if the importer is refused.
    async fn catch_up(&self, importer: &Importer) -> Result<(), Failure> {
        let Importer { source, target, .. } = importer;
        let catch_up = async {
            let goal = self.retry_step(|| self.bookkeeper.read(source)).await?;
            let has_goal = || async {
                let is_there =
                    importer.has_followed() && self.bookkeeper.read(target).await?.starts_with(&goal);
                is_there.ok_or_else(|| format!("{target} does not catch up with {source}"))
            };
            self.retry_step(has_goal).await.map_err(|why| importer.explain(why))
        };
        tokio::select! {
            caught_up = catch_up => Ok(caught_up?),
            refusal = importer.refusal() => Err(refusal.into()),
        }
    }

    /// Makes a planned switch: demotes the importer's source, promotes its target, and checks that the target has every
    /// acknowledged entry of the journal.
    async fn switch(&self, importer: Importer) -> Result<(), Failure> {
        self.bookkeeper.write_at(&[&importer.source, &importer.target]);
        self.start_faults();
        sleep(millis(1.0, 500.0)).await;
        self.retry_step(|| importer.source.demote(false)).await.map_err(|why| importer.explain(why))?;
        self.retry_step(|| importer.target.promote(false)).await.map_err(|why| importer.explain(why))?;
        Ok(self.retry_step(|| self.bookkeeper.check_complete(&importer.target)).await?)
    }

    /// Waits until a site serves again after its disks were replaced, and tells the bookkeeper that the entries which the
    /// site had acknowledged may be lost.
    async fn resume_after_loss(&self, site: &Site) -> Result<(), Failure> {
        site.retry_step("EXISTS any").await?;
        self.bookkeeper.write_off(site);
        self.bookkeeper.hold(site);
        Ok(())
    }

    /// Starts an importer from `source` to `site`, and checks that it is refused and that the site keeps its journal
    /// entries.
    async fn expect_refusal(&self, source: &Arc<Site>, site: &Arc<Site>) -> Result<(), Failure> {
        self.start_faults();
        let importer = Importer::start(&self.sites, source, site);
        match timeout_at(deadline(&self.sites.run), importer.is_accepted()).await {
            Ok(false) => Ok(self.retry_step(|| self.bookkeeper.read(site)).await.map(drop)?),
            Ok(true) => {
                Err(Failure(Violation::GivenUp, format!("{site} follows {source}, which lacks its writes")))
            }
            Err(_) => Err(importer.explain(format!("{site} neither follows {source} nor refuses it")).into()),
        }
    }

    /// Tries to promote `site` without force, and checks that this fails, because `primary` still takes writes.
    async fn expect_no_promotion(&self, site: &Site, primary: &Site) -> Result<(), Failure> {
        match site.promote(false).await {
            Ok(()) => Err(Failure(Violation::Promotion, format!("{site} was promoted beside {primary}"))),
            Err(_) => Ok(()),
        }
    }

    /// Makes the site give up its data for that of the source, which takes `tercet demote --force` and a copy.
    async fn overwrite(&self, source: &Arc<Site>, site: &Arc<Site>) -> Result<Importer, Failure> {
        self.bookkeeper.write_at(&[source, site]);
        self.bookkeeper.release(site);
        // If a stray importer began the copy between two attempts, the second attempt would call for another one.
        let no_strays = self.sites.strays.acquire_many(STRAY_IMPORTERS_MAX as u32).await;
        site.allow_copies(1);
        self.retry_step(|| site.demote(true)).await?;
        drop(no_strays);
        let importer = self.follow(source, site).await?;
        self.bookkeeper.write_off(site);
        self.bookkeeper.hold(site);
        Ok(importer)
    }
}

async fn promote_soon(site: &Site) -> Result<(), String> {
    sleep(millis(0.5, 100.0)).await;
    site.promote(false).await
}

/// Pushes up to [`PUSHES_MAX`] elements to a list at a site, without a pause. Ends early if its connection fails.
async fn keep_pushing(site: Arc<Site>, list: &'static str) {
    let Ok(mut connection) = site.connect().await else { return };
    for element in 0..PUSHES_MAX {
        let command = format!("RPUSH {list} {element}");
        connection.call(&command).await;
        if connection.is_closed() {
            return;
        }
    }
}

/// Tries to promote a site whose rival has won. Returns true if the promotion is refused because the source has chosen
/// another site, false if it succeeds, and an error while the site has not heard of that choice. A source that already
/// follows the winner is no longer demoted, so a refusal for that reason also gives true.
async fn knows_of_its_defeat(site: &Site, source: &Site) -> Result<bool, String> {
    let is_reversed = source.info().await?.get("tercet_role").is_some_and(|role| role == "follower");
    match site.promote(false).await {
        Ok(()) => Ok(false),
        Err(why) if why.contains("has chosen another") => Ok(true),
        Err(why) if is_reversed && why.contains("the source takes writes") => Ok(true),
        Err(why) => Err(why),
    }
}
