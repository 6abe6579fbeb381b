//! The stories in which sites change roles, or a source is not what it was. The [`Ledger`] is written and read throughout,
//! and faults begin around each of the operator's steps.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout_at};

use super::comparison::await_equality;
use super::faults::STRAY_IMPORTERS_MAX;
use super::importer::Importer;
use super::ledger::Ledger;
use super::plan::Story;
use super::site::{BUSY_LISTS, Site};
use super::{Sites, deadline};
use crate::clients::recovery::retry;
use crate::os::random::{chance, millis};
use crate::run::Violation;
use crate::trace::note;

/// The faults of a step begin within this time.
const STIR_TIME: Duration = Duration::from_millis(800);
/// How many clients push to each of the [`BUSY_LISTS`].
const PUSHERS: usize = 2;
/// How many elements each of those clients pushes at most.
const PUSHES_MAX: usize = 150;
/// A list with an element of this size is sent as edits, so no later write makes up for one that a site has missed.
const FIRST_ELEMENT_BYTES: usize = 200;

/// Why a drill cannot go on.
struct Failure(Violation, String);

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self(Violation::Site, why)
    }
}

pub(crate) async fn perform(sites: Arc<Sites>) {
    let drill = Drill { ledger: Ledger::open(&sites.run, &sites.all), sites };
    if let Err(Failure(violation, why)) = drill.perform().await {
        drill.sites.run.report(violation, why);
    }
}

struct Drill {
    sites: Arc<Sites>,
    ledger: Arc<Ledger>,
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
        };
        self.ledger.close();
        note!("the faults have ended");
        for importer in &importers {
            await_equality(&self.sites, importer).await?;
            self.insist(|| self.ledger.check_complete(&importer.target)).await?;
        }
        Ok(())
    }

    async fn absent_importer(&self, source: &Arc<Site>, site: &Arc<Site>) -> Result<Importer, Failure> {
        drop(self.follow(source, site).await?);
        self.stir();
        sleep(millis(1_000.0, 12_000.0)).await;
        self.follow(source, site).await
    }

    /// The operator may first try to promote the site too early, or after calling a switch off.
    async fn switch_there_and_back(
        &self,
        first: &Arc<Site>,
        second: &Arc<Site>,
    ) -> Result<Importer, Failure> {
        let importer = self.follow_busy_source(first, second).await?;
        self.ledger.write_at(&[first, second]);
        if chance(0.4) {
            if chance(0.7) {
                self.insist(|| first.demote(false)).await?;
                self.insist(|| first.promote(true)).await?;
                // The site believes in the demotion until it hears otherwise.
                self.insist(|| self.ledger.write(first)).await?;
                self.catch_up(&importer).await?;
            }
            self.expect_no_promotion(second, first).await?;
        }
        self.switch(importer).await?;
        self.switch(self.follow(second, first).await?).await?;
        self.follow(first, second).await
    }

    /// The first site ends up demoted, with writes that the promoted second site lacks.
    async fn forced_promotion(&self, first: &Arc<Site>, second: &Arc<Site>) -> Result<Importer, Failure> {
        let importer = self.follow(first, second).await?;
        if chance(0.5) {
            self.switch(importer).await?;
            self.insist(|| first.promote(true)).await?;
        } else {
            drop(importer);
            self.insist(|| second.promote(true)).await?;
        }
        self.ledger.write_at(&[first, second]);
        self.insist(|| self.ledger.write(first)).await?;
        // A `tercet demote` that loses its follower just after this command leaves the same state.
        first.insist("FOLLOW DEMOTE PLANNED").await?;
        self.expect_refusal(second, first).await?;
        self.overwrite(second, first).await
    }

    /// Afterwards the loser and the old source follow the winner without a copy, in either order. The loser may first
    /// go on following through the old source for a while.
    async fn rival_sites(
        &self,
        source: &Arc<Site>,
        rivals: [&Arc<Site>; 2],
    ) -> Result<Vec<Importer>, Failure> {
        let importers = tokio::try_join!(self.follow(source, rivals[0]), self.follow(source, rivals[1]))?;
        self.ledger.write_at(&[source, rivals[0], rivals[1]]);
        self.stir();
        self.insist(|| source.demote(false)).await?;
        tokio::try_join!(self.catch_up(&importers.0), self.catch_up(&importers.1))?;
        let promote_both = || async {
            let (one, other) = tokio::join!(promote_soon(rivals[0]), promote_soon(rivals[1]));
            one.map(|()| rivals).or(other.map(|()| [rivals[1], rivals[0]]))
        };
        let [winner, loser] = self.insist(promote_both).await?;
        if !self.insist(|| knows_of_its_defeat(loser, source)).await? {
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
        self.stir();
        sleep(millis(10.0, 3_000.0)).await;
        self.insist(|| self.ledger.write(source)).await?;
        self.catch_up(&importer).await?;
        let importer = chance(0.5).then_some(importer);
        self.ledger.release(source);
        source.replace_disks(|worker, disk| disk.memory.restore(&snapshots[worker])).await;
        self.resume_after_loss(source).await?;
        // Meanwhile the source may use the positions again that the site has, and pass them.
        sleep(millis(10.0, 8_000.0)).await;
        drop(importer);
        self.expect_refusal(source, site).await?;
        if chance(0.5) {
            return self.overwrite(source, site).await;
        }
        self.insist(|| site.promote(true)).await?;
        self.overwrite(site, source).await
    }

    /// The site that has the only copy is a follower, or has just been demoted in a planned switch.
    async fn emptied_source(&self, first: &Arc<Site>, second: &Arc<Site>) -> Result<Importer, Failure> {
        let importer = self.follow(first, second).await?;
        let (source, site, importer) = match chance(0.5) {
            true => (first, second, Some(importer)),
            false => self.switch(importer).await.map(|()| (second, first, None))?,
        };
        self.ledger.release(source);
        source.replace_disks(|_, disk| disk.memory.wipe()).await;
        self.resume_after_loss(source).await?;
        self.expect_refusal(source, site).await?;
        drop(importer);
        self.ledger.write_at(&[source]);
        self.overwrite(source, site).await
    }

    /// Neither as a follower nor as a demoted site does a cluster take the stranger for its source.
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

    /// Starts some of the seed's faults, which often begin just after the next thing that is announced.
    fn stir(&self) {
        for fault in self.sites.plan().faults.iter().copied().filter(|_| chance(0.4)) {
            let sites = self.sites.clone();
            tokio::spawn(async move {
                sites.run.dawdle(STIR_TIME).await;
                fault.happen(&sites).await;
            });
        }
    }

    /// Repeats a step until it succeeds, as an operator does while faults are in the way.
    async fn insist<T, F>(&self, attempt: impl FnMut() -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, String>>,
    {
        retry(deadline(&self.sites.run), attempt).await
    }

    /// Starts an importer, and waits until the site has caught up.
    async fn follow(&self, source: &Arc<Site>, site: &Arc<Site>) -> Result<Importer, Failure> {
        self.stir();
        let importer = Importer::start(&self.sites, source, site);
        self.catch_up(&importer).await?;
        Ok(importer)
    }

    /// Like [`Self::follow`], while clients push to a few lists without a pause. So some writes wait for the page of
    /// the copy that has their key, and commit right behind it.
    async fn follow_busy_source(&self, source: &Arc<Site>, site: &Arc<Site>) -> Result<Importer, Failure> {
        // Dropping the set ends the clients.
        let mut pushers = JoinSet::new();
        for list in BUSY_LISTS {
            let command = format!("RPUSH {list} {}", "x".repeat(FIRST_ELEMENT_BYTES));
            source.insist(&command).await?;
            for _ in 0..PUSHERS {
                pushers.spawn(keep_pushing(source.clone(), list));
            }
        }
        self.follow(source, site).await
    }

    /// Waits until the importer's target follows, and has all that the source has now.
    async fn catch_up(&self, importer: &Importer) -> Result<(), Failure> {
        let Importer { source, target, .. } = importer;
        let catch_up = async {
            let goal = self.insist(|| self.ledger.read(source)).await?;
            let has_goal = || async {
                let is_there = importer.has_followed() && self.ledger.read(target).await?.starts_with(&goal);
                is_there.then_some(()).ok_or_else(|| format!("{target} does not catch up with {source}"))
            };
            self.insist(has_goal).await.map_err(|why| importer.explain(why))
        };
        tokio::select! {
            caught_up = catch_up => Ok(caught_up?),
            refusal = importer.refusal() => Err(refusal.into()),
        }
    }

    /// Demotes the importer's source, and promotes its target.
    async fn switch(&self, importer: Importer) -> Result<(), Failure> {
        self.ledger.write_at(&[&importer.source, &importer.target]);
        self.stir();
        sleep(millis(1.0, 500.0)).await;
        self.insist(|| importer.source.demote(false)).await.map_err(|why| importer.explain(why))?;
        self.insist(|| importer.target.promote(false)).await.map_err(|why| importer.explain(why))?;
        Ok(self.insist(|| self.ledger.check_complete(&importer.target)).await?)
    }

    /// Waits until a site serves from the disks that it was given. What it has acknowledged before is lost.
    async fn resume_after_loss(&self, site: &Site) -> Result<(), Failure> {
        site.insist("EXISTS any").await?;
        self.ledger.write_off(site);
        self.ledger.hold(site);
        Ok(())
    }

    /// Checks that the site does not follow this source, and that it keeps its entries.
    async fn expect_refusal(&self, source: &Arc<Site>, site: &Arc<Site>) -> Result<(), Failure> {
        self.stir();
        let importer = Importer::start(&self.sites, source, site);
        match timeout_at(deadline(&self.sites.run), importer.is_accepted()).await {
            Ok(false) => Ok(self.insist(|| self.ledger.read(site)).await.map(drop)?),
            Ok(true) => {
                Err(Failure(Violation::GivenUp, format!("{site} follows {source}, which lacks its writes")))
            }
            Err(_) => Err(importer.explain(format!("{site} neither follows {source} nor refuses it")).into()),
        }
    }

    /// Checks that the site is not promoted while the other one takes writes.
    async fn expect_no_promotion(&self, site: &Site, primary: &Site) -> Result<(), Failure> {
        match site.promote(false).await {
            Ok(()) => Err(Failure(Violation::Promotion, format!("{site} was promoted beside {primary}"))),
            Err(_) => Ok(()),
        }
    }

    /// Makes the site give up its data for that of the source, which takes `tercet demote --force` and a copy.
    async fn overwrite(&self, source: &Arc<Site>, site: &Arc<Site>) -> Result<Importer, Failure> {
        self.ledger.write_at(&[source, site]);
        self.ledger.release(site);
        // If a stray importer began the copy between two attempts, the second attempt would call for another one.
        let no_strays = self.sites.strays.acquire_many(STRAY_IMPORTERS_MAX as u32).await;
        site.allow_copy();
        self.insist(|| site.demote(true)).await?;
        drop(no_strays);
        let importer = self.follow(source, site).await?;
        self.ledger.write_off(site);
        self.ledger.hold(site);
        Ok(importer)
    }
}

async fn promote_soon(site: &Site) -> Result<(), String> {
    sleep(millis(0.5, 100.0)).await;
    site.promote(false).await
}

/// Ends early if its connection fails.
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

/// Tries to promote a site whose rival has won. Returns false if that succeeds, and an error until the site has heard of
/// the source's choice. A source that already follows the winner is no longer demoted, and the site hears that
/// instead.
async fn knows_of_its_defeat(site: &Site, source: &Site) -> Result<bool, String> {
    let is_reversed = source.info().await?.get("tercet_role").is_some_and(|role| role == "follower");
    match site.promote(false).await {
        Ok(()) => Ok(false),
        Err(why) if why.contains("has chosen another") => Ok(true),
        Err(why) if is_reversed && why.contains("the source takes writes") => Ok(true),
        Err(why) => Err(why),
    }
}
