//! Checks before each round of uploading or upkeep that the archive is this store's, and not that of another cluster or
//! of another copy of this one. The rules: `docs/protocol/copies.md`.

use anyhow::{Context, ensure};
use tercet_common::UnixMillis;
use tercet_home::{Claim, Claimant, Denial, Found};

use super::Shipper;
use super::spool::Index;
use crate::objects::{
    self, ArchiveIdentity, Head, OWNER, SHARDED_FORMAT, TrackId, UNSHARDED_FORMAT, head_name,
};
use crate::store::Store;

/// The time, in milliseconds, by which the head of an archive without a claim may advance during a tenure that has not
/// written it. A deposed predecessor writes one more head at most, so more is the work of a store that still runs.
const LAST_HEAD_MS: i64 = 5_000;

/// The right to write a shard's track for one round.
pub(super) struct Permit {
    /// The store for the track's directory.
    pub(super) store: Store,
    /// The head of the present run, if it has an intact one.
    pub(super) head: Option<Head>,
    /// The archive's identity with a renewed claim, if that is due. Write it before anything else.
    pub(super) renewed: Option<ArchiveIdentity>,
    /// The value of `replace-original`, if the track has yet to carry it out.
    pub(super) order: Option<u64>,
}

/// The error that a store which replaces its original has to begin a new run after the archive's run with this number.
#[derive(Debug, derive_more::Display)]
#[display("the archive is ahead of this store, so a new run begins")]
pub(super) struct Overtaken(pub(super) u64);

impl std::error::Error for Overtaken {}

impl Shipper {
    /// Returns the archive's store and identity, after checking that the archive belongs to this cluster or a copy of it,
    /// and has no resharding that this tenure does not know of. An empty location is marked as this cluster's.
    async fn identify(&self) -> anyhow::Result<(&Store, ArchiveIdentity)> {
        let (store, own) = (self.store().await?, self.tenure.track);
        let id = *self.cluster_id.get_or_try_init(|| self.read_cluster_id()).await?;
        let mut owner = store.get(OWNER).await?;
        if owner.is_none() {
            let identity = ArchiveIdentity { format: self.format(), id, claim: None };
            store.put_if_absent(OWNER, objects::encode(&identity)).await?;
            owner = store.get(OWNER).await?;
        }
        let owner = objects::decode::<ArchiveIdentity>(
            OWNER,
            &owner.context("the archive does not keep its objects")?,
        )?;
        ensure!(owner.known_id()? == id, "it is the archive of another cluster: choose a new location");
        let fits = |other: TrackId| other.period < own.period || TrackId { nth: own.nth, ..other } == own;
        ensure!(
            owner.format <= self.format() && (own.period == 0 || store.tracks().await?.into_iter().all(fits)),
            "it has a resharding that this cluster does not know of: choose a new location"
        );
        Ok((store, owner))
    }

    pub(super) fn is_first_shard(&self) -> bool {
        self.tenure.track.nth == 0
    }

    fn format(&self) -> u32 {
        if self.tenure.track.period == 0 { UNSHARDED_FORMAT } else { SHARDED_FORMAT }
    }

    /// Checks that no other cluster writes this shard's track, not even one that runs on a copy of these databases. It
    /// changes nothing in an archive that exists.
    pub(super) async fn permit(&self, index: &Index) -> anyhow::Result<Permit> {
        ensure!(index.run > 0, "there is no transaction log yet");
        let (archive, owner) = self.identify().await?;
        let store = archive.of(self.tenure.track);
        let (newest, head) = newest_head(&store, index.run).await?;
        let found = match (&owner.claim, head) {
            (Some(claim), _) => Found::Claim(claim),
            // Somebody has deleted the claim that this shipper has found or made.
            (None, _) if self.observed.borrow().was_permitted => Found::Nothing,
            (None, Some(head)) => Found::Unclaimed { renewed_at: Some(head.until) },
            // A copy that has been resharded has a track of its own in the original's archive.
            (None, None) if self.tenure.track.period > 0 && has_runs(archive).await? => {
                Found::Unclaimed { renewed_at: None }
            }
            (None, None) => Found::Nothing,
        };
        let claimant = self.source.claimant().await?;
        let claim = claimant.as_ref().map(|claimant| self.claim(claimant, found, &store)).transpose()?;

        // The index is saved before the head is written, so it is read after it.
        let Index { run, run_id, uploaded, obeyed, .. } = *self.index().await;
        let order = claimant.as_ref().and_then(Claimant::order).filter(|order| obeyed != Some(*order));
        let is_own = |head: Head| match newest == run {
            true => head.run_id == run_id && (head.end.number < uploaded.number || head.end == uploaded),
            false => head.end.number <= uploaded.number || order.is_some(),
        };
        if newest > run || !head.is_none_or(is_own) {
            let claimant =
                claimant.context("another copy of this cluster has written it: choose a new location")?;
            return Err(if order.is_some() {
                Overtaken(newest).into()
            } else {
                claimant.refusal(found).into()
            });
        }

        // The first shard renews the claim, but no track may have objects before there is one.
        let is_due = |claim: &Claim| {
            let interval = store.quiet_interval();
            owner
                .claim
                .as_ref()
                .is_none_or(|earlier| self.is_first_shard() && claim.is_due_after(earlier, interval))
        };
        let claim = claim.filter(is_due);
        let renewed = (claim.is_some() || owner.format < self.format()).then(|| ArchiveIdentity {
            format: self.format(),
            id: owner.id,
            claim: claim.or(owner.claim),
        });
        Ok(Permit { store, head: head.filter(|_| newest == index.run), renewed, order })
    }

    /// Decides whether the store may write to the archive, and returns its new claim.
    fn claim(&self, claimant: &Claimant, found: Found<'_>, store: &Store) -> Result<Claim, Denial> {
        if let (Found::Unclaimed { renewed_at: Some(at) }, None) = (found, claimant.order()) {
            // An original of an earlier release must not lose its archive when it stops for its own upgrade.
            let UnixMillis(first) = *self.first_unclaimed_head.get_or_init(|| claimant.now.max(at));
            if at.0 > first + LAST_HEAD_MS {
                return Err(claimant.refusal(found));
            }
        }
        claimant.claim(found, store.quiet_interval())
    }
}

async fn has_runs(archive: &Store) -> anyhow::Result<bool> {
    Ok(!(archive.runs().await?.is_empty() && archive.tracks().await?.is_empty()))
}

/// Returns the number of a track's newest run, and its head if that is intact. `own` is the number of the run that this
/// store is in.
async fn newest_head(store: &Store, own: u64) -> anyhow::Result<(u64, Option<Head>)> {
    let mut runs = store.runs().await?;
    loop {
        let newest = runs.pop_last().unwrap_or(own);
        let name = head_name(newest);
        match store.get(&name).await? {
            // A foreign directory, such as one named after a date.
            None if newest > own => {}
            head => return Ok((newest, head.and_then(|bytes| objects::decode::<Head>(&name, &bytes).ok()))),
        }
    }
}
