//! Deletes the expired keys of a second site. The rules: `docs/protocol/followers.md#expiry`.

use std::time::Duration;

use tercet_commands::{Event, Notice};
use tercet_common::mutants::{self, Mutant};
use tercet_common::time::SKEW_MAX_MS;
use tercet_common::{Content, Databases, Key, PartitionId, RowId, UnixMillis};
use tercet_coordinator::databases::role::Role;
use tercet_coordinator::transaction::Intent;
use tercet_coordinator::{Change, CommitError, Need, OpError, ScanFilter};
use tokio::time::sleep;

use super::Site;

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
const PAGE_KEYS: usize = 2_000;
/// The stream may wait for the locks of this many keys.
const DELETED_AT_ONCE: usize = 500;

impl Site {
    pub(super) async fn keep_deleting_expired(&self) {
        loop {
            sleep(SWEEP_INTERVAL).await;
            if self.expiry_horizon().is_some() {
                let swept = Box::pin(self.delete_expired()).await;
                self.coordinator.hub().background().note("deleting the source's expired keys", swept);
            }
        }
    }

    /// The time by which an expiry is final: no step that the site has yet to get renews such a key, not even one of
    /// a later frontend of the source whose clock is behind. `None` if the site has to keep all keys.
    fn expiry_horizon(&self) -> Option<UnixMillis> {
        let is_following =
            matches!(self.coordinator.role(), Role::Follower { staging, .. } if staging.is_empty());
        let horizon_ms = self.shared.known.lock().moment?.horizon_ms;
        if mutants::on(Mutant::ExpireAheadOfSource) {
            return is_following.then(UnixMillis::now);
        }
        (is_following && horizon_ms > 0).then(|| UnixMillis(horizon_ms - SKEW_MAX_MS.cast_signed()))
    }

    async fn delete_expired(&self) -> Result<(), OpError> {
        // The ordinary handle of a follower lists no expired keys of clients.
        let (stored, mut from) = (self.coordinator.as_stored(), Some(RowId::start_of(PartitionId::MIN)));
        while let Some((at, horizon)) = from.zip(self.expiry_horizon()) {
            let expired_by = Some(UnixMillis::latest_over(horizon));
            let filter =
                ScanFilter { limit: PAGE_KEYS, with_data: false, expired_by, databases: Databases::CLIENTS };
            let (page, numbering) = (stored.scan(at, filter).await?, self.coordinator.numbering());
            let keys = page.rows.into_iter().map(|row| numbering.shown_key(row.key));
            let keys = Vec::from_iter(keys.filter(|key| key.database().get() < self.coordinator.databases()));
            for keys in keys.chunks(DELETED_AT_ONCE) {
                if self.delete_if_expired(keys).await? {
                    continue;
                }
                // A damaged key holds back no other.
                for key in keys.chunks(1) {
                    self.delete_if_expired(key).await?;
                }
            }
            from = page.next;
        }
        Ok(())
    }

    /// If any key is damaged, it deletes none and returns false.
    async fn delete_if_expired(&self, keys: &[Key]) -> Result<bool, OpError> {
        // The horizon is taken first, so the locked versions have all steps before it.
        let Some(horizon) = self.expiry_horizon() else { return Ok(true) };
        let mut transaction = match self.coordinator.lock(keys.to_vec(), Need::Outline, Intent::Upkeep).await
        {
            Err(OpError::Damaged) => return Ok(false),
            locked => locked?,
        };
        let has_expired =
            |key: &&Key| transaction.get(key).is_some_and(|row| row.content.is_expired(horizon));
        let expired = Vec::from_iter(keys.iter().filter(has_expired).cloned());
        transaction.announce(
            expired.iter().map(|key| Notice::Event(key.clone(), Event::EXPIRED)).collect(),
            Vec::new(),
        );
        let deletions = expired.into_iter().map(|key| (key, Change::Write(Content::Tombstone))).collect();
        transaction.commit(deletions).await.map(|()| true).map_err(CommitError::refusal)
    }
}
