//! A cluster as one of several sites: it follows another one, is promoted, or is demoted. The rules:
//! `docs/protocol/followers.md#roles`.
//!
//! Its stored *progress* says how far it has followed, and to whom it may yield its data. Each change of the progress
//! gives it a new *cursor*, so a command that names the cursor can tell whether anything has happened since.

mod expiry;
mod intake;
mod room;
mod switch;

use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use prost::Message;
use tercet_archive::shipper::Shipper;
use tercet_commands::CommandError;
use tercet_common::{Content, Databases, Key, Row, UnixMillis};
use tercet_coordinator::databases::role::Role;
use tercet_coordinator::replication::{AbsentSite, FollowerStatus, SourceStatus};
use tercet_coordinator::transaction::Intent;
use tercet_coordinator::{Accuracy, Change, CommitError, Coordinator, Need, OpError, Transaction};
use tercet_core::transactions::names;
use tercet_proto::frontends::{FollowerMoment, FollowerProgress, SiteHello};
use tercet_runner::Failure;
use tokio::sync::watch;
use tokio::time::sleep;

pub use self::intake::Applied;
use crate::stream::RETRY_AFTER;

/// The cursor of progress that is damaged, or was made before a recovery. No importer continues from it.
const VOID_CURSOR: &str = "void";

/// This cluster as one of several sites: stores the stream of its source, and carries out promotion and demotion. A
/// `Site` lasts for one tenure, and its clones share their state.
#[derive(Clone, derive_new::new)]
pub struct Site {
    coordinator: Coordinator,
    #[new(default)]
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    identity: OnceLock<String>,
    /// The stored progress as it was last read or written, for the status.
    known: Mutex<FollowerProgress>,
    /// The shipper whose spool second sites read. Present only while [`Site::serve`] runs.
    spool: watch::Sender<Option<Arc<Shipper>>>,
    /// The latest `horizon_ms` that has come with the copy that is loading, or 0.
    copy_horizon_ms: AtomicI64,
    /// Whether a promotion waits for the source to choose this site. The importer passes that request on to the source.
    wants_promotion: AtomicBool,
    /// Whether the cluster is known to have the key [`names::field_expiry`].
    has_field_expiry: AtomicBool,
}

/// Returns the cluster's identity. A cluster that starts on the data of release 0.4 or earlier has none at first, so
/// its name is returned.
pub(crate) fn identity(coordinator: &Coordinator) -> String {
    let status = coordinator.status();
    status.identity.unwrap_or(status.cluster_id)
}

pub(crate) fn new_cursor() -> String {
    format!("{:032x}", rand::random::<u128>())
}

fn age_ms(moment: FollowerMoment) -> u64 {
    UnixMillis::now().0.saturating_sub(moment.time_ms).try_into().unwrap_or(0)
}

pub(crate) fn refusal(text: impl std::fmt::Display) -> Failure {
    CommandError::text(format!("ERR {text}")).into()
}

impl Site {
    /// Makes a site with the given identity. All memory engines have the same identity, so tests need this to tell
    /// their clusters apart.
    #[cfg(test)]
    pub(crate) fn named(coordinator: Coordinator, identity: &str) -> Self {
        Self {
            coordinator,
            shared: Arc::new(Shared { identity: identity.to_owned().into(), ..Shared::default() }),
        }
    }

    pub(crate) fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    /// Returns this cluster's identity, which is cached at the first call. The cluster must be serving, or the identity
    /// may not be known yet.
    pub(crate) fn identity(&self) -> &str {
        self.shared.identity.get_or_init(|| identity(&self.coordinator))
    }

    /// Does the site's own work for as long as it is polled, which must end with the tenure. Second sites can read
    /// the spool meanwhile.
    pub async fn serve(&self, spool: Option<Arc<Shipper>>) {
        self.shared.spool.send_replace(spool);
        let _served = DropGuard::new((), |()| drop(self.shared.spool.send_replace(None)));
        // This lets a new tenure show the lag even if no importer runs.
        while self.coordinator.is_read_only() && self.progress().await.is_err() {
            sleep(RETRY_AFTER).await;
        }
        self.keep_deleting_expired().await;
    }

    pub(crate) fn spool(&self) -> Option<Arc<Shipper>> {
        self.shared.spool.borrow().clone()
    }

    /// Waits until [`Self::serve`] no longer runs.
    pub(crate) async fn tenure_ended(&self) {
        let _ = self.shared.spool.subscribe().wait_for(Option::is_none).await;
    }

    pub fn status(&self) -> Option<SourceStatus> {
        let Role::Follower { source, staging } = self.coordinator.role() else { return None };
        let lag_ms = self.shared.known.lock().moment.map(age_ms);
        Some(SourceStatus { identity: source, lag_ms, is_loading: !staging.is_empty() })
    }

    /// The identities of the cluster that this one follows, of that cluster's source, and so on.
    pub fn upstream(&self) -> Vec<String> {
        let Role::Follower { source, .. } = self.coordinator.role() else { return Vec::new() };
        let further = self.shared.known.lock().upstream.clone().into_iter().skip(1);
        std::iter::once(source).chain(further).collect()
    }

    /// The second sites that this cluster remembers, and that are not among its connected `followers`.
    pub fn absent_sites(&self, followers: &[FollowerStatus]) -> Vec<AbsentSite> {
        let mut sites = self.spool().map_or_default(|spool| spool.sites());
        sites.retain(|site| {
            followers.iter().all(|follower| follower.identity.as_ref() != Some(&site.identity))
        });
        let absent = sites.into_iter().map(|site| AbsentSite {
            identity: site.identity,
            host: site.name,
            absent_ms: site.silence.as_millis().try_into().unwrap_or(u64::MAX),
            is_dropped: site.is_dropped,
        });
        absent.collect()
    }

    /// The identities of all second sites that this cluster remembers, whether or not they are connected.
    async fn stored_sites(&self) -> Vec<String> {
        let Some(spool) = self.spool() else { return Vec::new() };
        spool.stored_sites().await.into_iter().map(|site| site.identity).collect()
    }

    /// Refuses to divide the cluster into shards while it remembers a second site, which could never continue.
    pub async fn check_divisible(&self) -> Result<(), String> {
        match self.stored_sites().await.first() {
            Some(site) => Err(format!(
                "this cluster has a second site, which needs a single shard; stop its importer, and give it up with \
                 FOLLOW FORGET {site}"
            )),
            None => Ok(()),
        }
    }

    /// Stops keeping changes for a second site, and stops missing it. Returns whether it was known.
    pub async fn forget(&self, identity: &str) -> bool {
        match self.spool() {
            Some(spool) => spool.forget(identity).await,
            None => false,
        }
    }

    /// Reads the cluster's stored progress as a follower, and remembers it for the status. Returns `None` if the
    /// cluster has never followed another, and was never demoted.
    pub async fn progress(&self) -> Result<Option<FollowerProgress>, OpError> {
        let progress = self.coordinator.get(names::progress()).await?.map(|row| self.decode(&row));
        *self.shared.known.lock() = progress.clone().unwrap_or_default();
        Ok(progress)
    }

    /// The encoded [`SiteHello`] with which an importer asks a source to feed this cluster, and whether any source
    /// could be accepted. `frame_bytes_max` is the size of the largest frame that can reach [`Self::take`].
    pub async fn hello(&self, frame_bytes_max: usize) -> Result<(Vec<u8>, bool), Failure> {
        self.check_unsharded()?;
        let hello = self.describe().await?;
        let is_blank = hello.progress.is_none() && self.is_empty().await?;
        let may_follow = is_blank || hello.progress.is_some();
        Ok((
            SiteHello { is_blank, frame_bytes_max: frame_bytes_max as u64, ..hello }.encode_to_vec(),
            may_follow,
        ))
    }

    /// Builds the [`SiteHello`] that describes this cluster to another: its identity, its progress, and the role
    /// that goes with that progress. Unlike [`Self::hello`], it does not check whether the cluster has keys.
    pub(crate) async fn describe(&self) -> Result<SiteHello, OpError> {
        // A role takes effect a moment after its progress is durable, and holds the turn until then.
        let turn = self.coordinator.excluding(Vec::new()).await?;
        let (role, mut progress) = (turn.role(), self.progress().await?);
        // A copy has one staged database for each of the clients', so it begins again after a change of `databases`.
        if ![0, turn.databases().into()].contains(&role.staging().len()) {
            progress.iter_mut().for_each(|progress| progress.place = None);
        }
        let source = if let Role::Follower { source, .. } = &role { source.clone() } else { String::new() };
        Ok(SiteHello {
            identity: self.identity().to_owned(),
            role: role.into_str().to_owned(),
            source,
            progress,
            ..SiteHello::default()
        })
    }

    async fn is_empty(&self) -> Result<bool, OpError> {
        Ok(self.coordinator.count(Accuracy::ExactKeys).await?.values().all(|count| count.live == 0))
    }

    /// Decodes the stored progress, and voids its cursor if it is damaged or was written before a recovery. A recovered
    /// cluster may lack any write, so it continues no stream and vouches for no data. Its mark still shows which writes
    /// it may have.
    fn decode(&self, row: &Row) -> FollowerProgress {
        let mut progress = FollowerProgress::decode(row.content.inline_data()).unwrap_or_default();
        if progress.cluster != self.identity() {
            (progress.cursor, progress.place, progress.former_source) = (VOID_CURSOR.to_owned(), None, None);
            progress.moment = progress.moment.map(crate::wire::followed_by_writes);
            progress.demotion.iter_mut().for_each(|demotion| demotion.token = !demotion.token);
        }
        progress
    }

    pub(crate) fn progress_in(&self, transaction: &Transaction) -> Option<FollowerProgress> {
        transaction.get(&names::progress()).map(|row| self.decode(row))
    }

    pub(crate) fn check_unsharded(&self) -> Result<(), Failure> {
        match self.coordinator.shards() {
            Some(_) => Err(refusal("only a cluster of one shard can follow, or be demoted")),
            None => Ok(()),
        }
    }

    /// Begins a transaction that locks the stored progress. It first waits for clients' running commands, and keeps
    /// further ones out until it ends.
    pub(crate) async fn lock_exclusively(&self) -> Result<Transaction, Failure> {
        self.check_unsharded()?;
        let coordinator = self.coordinator.excluding(vec![Databases::CLIENTS]).await?;
        Ok(coordinator.lock(vec![names::progress()], Need::Whole, Intent::Upkeep).await?)
    }

    async fn lock_progress(&self) -> Result<Transaction, OpError> {
        self.coordinator.lock(vec![names::progress()], Need::Whole, Intent::Upkeep).await
    }

    /// Commits the changes together with the progress, whose cursor must be a new one.
    async fn commit(
        &self,
        transaction: Transaction,
        mut changes: Vec<(Key, Change)>,
        progress: FollowerProgress,
    ) -> Result<(), OpError> {
        let progress = FollowerProgress { cluster: self.identity().to_owned(), ..progress };
        changes.push((names::progress(), Change::Write(Content::string(progress.encode_to_vec(), None))));
        transaction.commit(changes).await.map_err(CommitError::refusal)?;
        *self.shared.known.lock() = progress;
        Ok(())
    }
}
