//! Demotion and promotion. The rules: `docs/protocol/followers.md#roles`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tercet_commands::CommandError;
use tercet_common::UnixMillis;
use tercet_common::mutants::{self, Mutant};
use tercet_coordinator::databases::role::Role;
use tercet_coordinator::replication::FollowerStatus;
use tercet_coordinator::{CommitError, OpError};
use tercet_proto::frontends::{
    Demotion, FollowerMoment, FollowerProgress, FormerSource, Sibling, SpoolPlace,
};
use tercet_runner::Failure;
use tokio::time::timeout;

use super::{Site, age_ms, new_cursor, refusal};
use crate::spool::{add_reader, is_identity};

/// The maximum age, in milliseconds, of the source's last word that it is demoted, for a planned promotion. After
/// that the source may have been promoted again without this site hearing of it.
const DEMOTION_AGE_MAX_MS: u64 = 30_000;
/// A promotion waits this long for a place in the spool. Without one, the old source needs a copy to follow.
const SPOOL_TIMEOUT: Duration = Duration::from_secs(10);

impl Site {
    /// Makes the cluster refuse writes, once those under way have ended. After a planned demotion it yields its data
    /// only to a site that is promoted from it, and otherwise to any cluster. `followers` are the connected ones.
    pub async fn demote(&self, is_planned: bool, followers: &[FollowerStatus]) -> Result<(), Failure> {
        let sites = Vec::from_iter(followers.iter().filter_map(|it| it.identity.clone()));
        let has_absent_site = self.stored_sites().await.into_iter().any(|site| !sites.contains(&site))
            && !mutants::on(Mutant::HeirOfConnected);
        let mut transaction = self.lock_exclusively().await?;
        let before = self.progress_in(&transaction).unwrap_or_default();
        // A frontend that is resumed from an image of its memory may draw the same random number again.
        let unique = (rand::random::<u64>() ^ UnixMillis::now().0.cast_unsigned()).max(1);
        let token = if mutants::on(Mutant::DemotionReused) { 1 } else { unique };
        let demotion = match (self.coordinator.role(), before.demotion) {
            (Role::Follower { .. }, _) if is_planned => {
                return Err(refusal("this cluster is a follower itself"));
            }
            (Role::Demoted, Some(last)) => Demotion { is_guarded: last.is_guarded && is_planned, ..last },
            _ => {
                let only = sites.first().filter(|_| sites.len() == 1 && !has_absent_site);
                Demotion { token, heir: only.cloned().unwrap_or_default(), is_guarded: is_planned }
            }
        };
        self.protect_own_sites(before.moment).await;
        transaction.set_role(Role::Demoted).await?;
        let progress = FollowerProgress {
            cursor: new_cursor(),
            demotion: Some(demotion),
            former_source: before.former_source,
            ..FollowerProgress::default()
        };
        Ok(self.commit(transaction, Vec::new(), progress).await?)
    }

    /// Reads the record of the cluster's demotion, or returns `None` if the cluster is not demoted. A demotion by
    /// release 0.5 has no token.
    pub(crate) async fn demotion(&self) -> Result<Option<Demotion>, OpError> {
        if self.coordinator.role() != Role::Demoted {
            return Ok(None);
        }
        let demotion = self.progress().await?.and_then(|progress| progress.demotion).unwrap_or_default();
        Ok((self.coordinator.role() == Role::Demoted).then_some(demotion))
    }

    /// The token of [`Self::demotion`], as far as this frontend knows it without a read.
    pub(crate) fn known_demotion(&self) -> Option<u64> {
        let token = || self.shared.known.lock().demotion.as_ref().map_or(0, |demotion| demotion.token);
        (self.coordinator.role() == Role::Demoted).then(token)
    }

    /// Chooses the second site `identity` as the only one that may be promoted. Does nothing unless this cluster is
    /// demoted and has not chosen a site yet.
    pub(crate) async fn choose_heir(&self, identity: &str) -> Result<(), OpError> {
        let transaction = self.lock_progress().await?;
        let mut progress = self.progress_in(&transaction).unwrap_or_default();
        let Some(demotion) = progress.demotion.as_mut().filter(|it| it.heir.is_empty()) else {
            return Ok(());
        };
        demotion.heir = identity.to_owned();
        self.commit(transaction, Vec::new(), FollowerProgress { cursor: new_cursor(), ..progress }).await
    }

    /// Lets the cluster take writes. Without `force`, it must hold the last write of a demoted source that has chosen
    /// it. Returns the source's moment that it holds.
    pub async fn promote(&self, force: bool) -> Result<Option<UnixMillis>, Failure> {
        self.check_unsharded()?;
        // Asked first, so that a promotion which has to wait holds no client up.
        let seen = self.progress().await?.unwrap_or_default();
        self.check_promotion(seen.moment, force)?;
        let token = seen.moment.map_or(0, |moment| moment.demotion);
        let siblings = seen.place.map_or_default(|place| place.siblings);
        let place = if token == 0 { None } else { self.keep_changes_for_source(siblings).await };
        let mut transaction = self.lock_exclusively().await?;
        let before = self.progress_in(&transaction).unwrap_or_default();
        self.check_promotion(before.moment, force)?;
        let former_source = match self.coordinator.role() {
            Role::Primary => {
                transaction.commit(Vec::new()).await.map_err(CommitError::refusal)?;
                return Ok(None);
            }
            Role::Demoted => before.former_source,
            Role::Follower { source, staging } => Some(FormerSource {
                identity: source,
                moment: before.moment,
                // During a copy, the mark may lie past the cluster's data.
                mark: before.mark.filter(|_| staging.is_empty()),
                siblings: before.place.map_or_default(|place| place.siblings),
                // With the same token, the data has not changed since the place was taken.
                place: place.filter(|_| before.moment.is_some_and(|moment| moment.demotion == token)),
            }),
        };
        // What has expired at the source stays expired here, even if this site's clocks are behind.
        if let Some(moment) = before.moment {
            tercet_common::time::advance_to(UnixMillis(moment.time_ms));
        }
        self.protect_own_sites(before.moment).await;
        transaction.set_role(Role::Primary).await?;
        let progress =
            FollowerProgress { cursor: new_cursor(), former_source, ..FollowerProgress::default() };
        self.commit(transaction, Vec::new(), progress).await?;
        Ok(before.moment.map(|moment| UnixMillis(moment.time_ms)))
    }

    /// Call this before a follower that holds `moment` changes its role. If it may have [discarded](Self::discard) its
    /// data, it lacks the writes that its own second sites have, and they must not take a copy of it unasked.
    async fn protect_own_sites(&self, moment: Option<FollowerMoment>) {
        if let (Role::Follower { .. }, None, Some(spool)) = (self.coordinator.role(), moment, self.spool())
            && self.is_empty().await.unwrap_or(true)
        {
            spool.forget_history().await;
        }
    }

    /// Adds the demoted source and its other second sites to the spool's readers, so that each can follow this cluster
    /// without a copy, in any order.
    async fn keep_changes_for_source(&self, mut siblings: Vec<Sibling>) -> Option<SpoolPlace> {
        let (Role::Follower { source, .. }, Some(spool)) = (self.coordinator.role(), self.spool()) else {
            return None;
        };
        siblings
            .retain(|it| !it.is_dropped && is_identity(&it.identity) && !mutants::on(Mutant::SiblingsUnkept));
        let others = Vec::from_iter(siblings.into_iter().map(|it| it.identity));
        let adding = add_reader(&self.coordinator, &spool, (&source, ""), &others, true);
        let place = timeout(SPOOL_TIMEOUT, adding).await.ok().and_then(Result::ok);
        if place.is_none() {
            tracing::warn!(
                "no changes can be kept for the demoted site, so it will need a copy to follow this one"
            );
        }
        place
    }

    fn check_promotion(&self, moment: Option<FollowerMoment>, force: bool) -> Result<(), Failure> {
        let obstacle = match (self.coordinator.role(), moment) {
            (Role::Primary, _) => return Ok(()),
            _ if force => return Ok(()),
            (Role::Demoted, _) => "this cluster was demoted, so another site may take writes".to_owned(),
            (_, None) => "no snapshot of the source has arrived whole".to_owned(),
            (_, Some(moment)) if age_ms(moment) > DEMOTION_AGE_MAX_MS => {
                format!("this cluster is {} s behind the source", age_ms(moment) / 1000)
            }
            (_, Some(moment)) if !moment.is_demoted => {
                "the source takes writes; run `tercet demote` on it first".to_owned()
            }
            // A source that release 0.5 has demoted chooses no site.
            (_, Some(moment))
                if moment.is_heir || moment.demotion == 0 || mutants::on(Mutant::PromoteUnchosen) =>
            {
                return Ok(());
            }
            (_, Some(moment)) if moment.has_heir => {
                "the source has chosen another second site to be promoted".to_owned()
            }
            (_, Some(_)) => {
                self.shared.wants_promotion.store(true, Ordering::SeqCst);
                return Err(CommandError::text(
                    "TRYAGAIN the source has yet to choose among its second sites; keep this one's importer running",
                )
                .into());
            }
        };
        Err(refusal(format!("{obstacle}. If the other site is lost and cannot serve, use --force")))
    }
}
