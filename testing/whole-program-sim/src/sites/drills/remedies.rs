//! The drills in which the sites get into trouble, and the operator does what Tercet's messages advise.

use std::sync::Arc;
use std::time::Duration;

use tercet_config::Config;
use tokio::time::{sleep, timeout_at};

use super::{Drill, Failure};
use crate::os::random::{chance, pick};
use crate::run::Violation;
use crate::sites::bulk::{Bulk, FULL_UNITS};
use crate::sites::deadline;
use crate::sites::faults::STRAY_IMPORTERS_MAX;
use crate::sites::importer::Importer;
use crate::sites::site::Site;
use crate::trace::note;

/// The time after which a source's count of its data includes its last writes.
const COUNTING_TIME: Duration = Duration::from_secs(5);
/// The database of the source that a site with low limits lacks.
const FAR_DATABASE: usize = 5;
/// The most refusals after which a site with low limits must follow. Each names another limit.
const REFUSALS_MAX: usize = 3;

/// The settings of a site that limit what it can take from its source.
#[derive(Clone, Copy, Debug)]
struct Limits {
    databases: u16,
    value_bytes_max: usize,
    collection_len_max: usize,
}

impl Limits {
    fn apply(self, config: Config) -> Config {
        let Self { databases, value_bytes_max, collection_len_max } = self;
        // The operator writes them out, since the cluster keeps its low limits if they are left out.
        let stated = ["databases", "value-bytes-max", "collection-len-max"].into();
        Config { databases, value_bytes_max, collection_len_max, stated, ..config }
    }

    /// Returns the limits that the importer's last words advise, or `None` if they give no such advice.
    fn advised(self, refusal: &str) -> Option<Self> {
        let number_after = |words| refusal.split_once(words)?.1.split(' ').next()?.parse::<usize>().ok();
        if let Some(database) = number_after("raise the setting `databases` above ") {
            return Some(Self { databases: u16::try_from(database + 1).ok()?, ..self });
        }
        if let Some(value_bytes_max) = number_after("raise the setting `value-bytes-max` to ") {
            return Some(Self { value_bytes_max, ..self });
        }
        let Config { value_bytes_max, collection_len_max, .. } = Config::new(Vec::new());
        refusal.contains("the source's `value-bytes-max`").then_some(Self {
            value_bytes_max,
            collection_len_max,
            ..self
        })
    }
}

impl Drill {
    /// Runs the drill in which the site that is to take over is away at `tercet demote`. The operator starts its importer
    /// first, or passes `--allow-absent`. Either way it is promoted, and the others follow it without a copy.
    pub(super) async fn absent_heir(
        &self,
        source: &Arc<Site>,
        other: &Arc<Site>,
        heir: &Arc<Site>,
    ) -> Result<Vec<Importer>, Failure> {
        let (to_other, to_heir) = tokio::try_join!(self.follow(source, other), self.follow(source, heir))?;
        self.bookkeeper.write_at(&[source, other, heir]);
        let no_strays = self.sites.strays.acquire_many(STRAY_IMPORTERS_MAX as u32).await;
        drop(to_heir);
        let is_missed = || async {
            // A frontend that has just started does not know its cluster's identity yet.
            let identity = heir.info().await?.remove("tercet_identity").ok_or("INFO has no identity")?;
            let is_about_heir = |(name, value): (&String, &String)| {
                name.starts_with("tercet_absent_site") && value.contains(&identity)
            };
            let is_missed = source.info().await?.iter().any(is_about_heir);
            is_missed.ok_or_else(|| format!("{source} does not miss {heir}"))
        };
        self.retry_step(is_missed).await?;
        if source.demote(false).await.is_ok() {
            return Err(Failure(
                Violation::Promotion,
                format!("{source} was demoted without a word about {heir}"),
            ));
        }
        drop(no_strays);
        let allows_absent = chance(0.5);
        let early = (!allows_absent).then(|| Importer::start(&self.sites, source, heir));
        self.start_faults();
        self.retry_step(|| source.demote_with(false, allows_absent)).await?;
        let to_heir = early.unwrap_or_else(|| Importer::start(&self.sites, source, heir));
        tokio::try_join!(self.catch_up(&to_other), self.catch_up(&to_heir))?;
        self.retry_step(|| heir.promote(false)).await.map_err(|why| to_heir.explain(why))?;
        drop((to_other, to_heir));
        Ok(vec![self.follow(heir, source).await?, self.follow(heir, other).await?])
    }

    /// Runs the drill in which the site's disks fill, and the source takes further writes before the operator deletes
    /// data there. If those writes are few, the site must recover without a copy.
    pub(super) async fn full_site(&self, source: &Arc<Site>, site: &Arc<Site>) -> Result<Importer, Failure> {
        let (bulk, (further, deleted)) = (Bulk::draw(), pick(&[(1, 7), (1, 7), (4, 7), (4, FULL_UNITS + 4)]));
        note!("{site} fills with {bulk:?}; then {further} units are written, and {deleted} deleted");
        for unit in 0..FULL_UNITS {
            source.retry_step(&bulk.write(unit)).await?;
        }
        let importer = self.follow(source, site).await?;
        sleep(COUNTING_TIME).await;
        site.disks.iter().for_each(|disk| *disk.bulk_limit.lock() = Some(bulk.limit()));
        let advice =
            timeout_at(deadline(&self.sites.run), importer.advises("delete keys at the source")).await;
        advice.map_err(|_| importer.explain(format!("{site} does not say that it is full")))?;
        if further > 1 {
            site.allow_copies(usize::MAX);
        }
        self.start_faults();
        for unit in FULL_UNITS..FULL_UNITS + further {
            source.retry_step(&bulk.write(unit)).await?;
        }
        source.retry_step(&bulk.delete(0..deleted)).await?;
        self.retry_step(|| self.bookkeeper.write(source)).await?;
        tokio::select! {
            biased;
            caught_up = self.catch_up(&importer) => return caught_up.map(|()| importer),
            () = importer.advises("send FOLLOW DISCARD") => {}
        }
        self.bookkeeper.release(site);
        site.retry_step("FOLLOW DISCARD").await?;
        self.catch_up(&importer).await?;
        self.bookkeeper.hold(site);
        Ok(importer)
    }

    /// Runs the drill in which the source has more databases, and larger values and collections, than the site's
    /// settings allow. The site meets them in its first copy, or in the stream after that.
    pub(super) async fn low_limits(&self, source: &Arc<Site>, site: &Arc<Site>) -> Result<Importer, Failure> {
        let value_bytes_max = pick(&[20_000, 100_000, 500_000]);
        let mut limits = Limits { databases: 2, value_bytes_max, collection_len_max: 2_000 };
        site.restart_with(|config| limits.apply(config)).await;
        if chance(0.5) {
            drop(self.follow_as_advised(source, site, &mut limits).await?);
        } else {
            // The copy begins again with the new number of databases.
            site.allow_copies(2);
        }
        let (far, members) =
            (["SET far 1".to_owned()], String::from_iter((0..2_001).map(|n| format!(" {n}"))));
        self.retry_step(|| source.transact(FAR_DATABASE, &far)).await?;
        source.retry_step(&format!("SET large {}", "x".repeat(600_000))).await?;
        source.retry_step(&format!("SADD many{members}")).await?;
        self.retry_step(|| self.bookkeeper.write(source)).await?;
        let importer = self.follow_as_advised(source, site, &mut limits).await?;
        let read = ["GET far".to_owned()];
        if self.retry_step(|| site.transact(FAR_DATABASE, &read)).await? != [[1]] {
            return Err(format!("{site} lacks the key in database {FAR_DATABASE}").into());
        }
        Ok(importer)
    }

    /// Starts importers until the site has caught up. After each refusal, the site is restarted with the limits that
    /// it advises.
    async fn follow_as_advised(
        &self,
        source: &Arc<Site>,
        site: &Arc<Site>,
        limits: &mut Limits,
    ) -> Result<Importer, Failure> {
        for _ in 0..=REFUSALS_MAX {
            let Failure(violation, why) = match self.follow(source, site).await {
                Ok(importer) => return Ok(importer),
                Err(failure) => failure,
            };
            *limits = limits.advised(&why).ok_or(Failure(violation, why))?;
            note!("{site} gets {limits:?}");
            site.restart_with(|config| limits.apply(config)).await;
        }
        Err(format!("{site} still refuses {source} with {limits:?}").into())
    }
}
