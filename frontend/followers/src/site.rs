//! A cluster as the second site: it follows another one, is promoted, or is demoted.
//!
//! `tercet import --follow` brings the stream. Each of its commands names the *cursor* that it continues from, and
//! stores the next one in the same transaction as its steps. So no step is skipped or applied twice, whichever
//! process fails, and however many importers run.

use std::sync::OnceLock;

use parking_lot::Mutex;
use prost::Message;
use tercet_commands::CommandError;
use tercet_common::{Content, Databases, Key, Row, UnixMillis};
use tercet_coordinator::databases::numbering::Layout;
use tercet_coordinator::databases::role::Role;
use tercet_coordinator::replication::SourceStatus;
use tercet_coordinator::transaction::Intent;
use tercet_coordinator::{Accuracy, Change, CommitError, Coordinator, Need, OpError, Transaction};
use tercet_core::transactions::names;
use tercet_proto::frontends::{FollowerMoment, FollowerProgress};
use tercet_runner::Failure;
use tokio::time::sleep;

use crate::apply::{self, leading_keys};
use crate::stream::RETRY_AFTER;
use crate::wire::{self, Received, followed_by_writes};

/// A source that was demoted longer ago than this may have been promoted again, unheard.
const DEMOTION_AGE_MAX_MS: u64 = 30_000;
const WAY_TO_REPLACE: &str = "to replace its data, run `tercet demote --force` on it first";

/// Which part of the stream some steps are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Snapshot,
    /// It puts the snapshot in the place of the cluster's data.
    SnapshotEnd,
    Writes,
}

/// The cached documents that steps may have replaced.
#[derive(Default)]
pub struct Applied {
    pub functions: bool,
    pub indexes: bool,
}

/// It lasts for one tenure.
pub struct Site {
    coordinator: Coordinator,
    identity: OnceLock<String>,
    /// That of the stored progress, for the status.
    moment: Mutex<Option<FollowerMoment>>,
}

/// A cluster that is being upgraded from release 0.4 has only its name.
pub(crate) fn identity(coordinator: &Coordinator) -> String {
    let status = coordinator.status();
    status.identity.unwrap_or(status.cluster_id)
}

fn age_ms(moment: FollowerMoment) -> u64 {
    UnixMillis::now().0.saturating_sub(moment.time_ms).try_into().unwrap_or(0)
}

fn refusal(text: impl std::fmt::Display) -> Failure {
    CommandError::text(format!("ERR {text}")).into()
}

/// The importer has to ask for the cursor, and to connect to the source again.
fn out_of_step(text: &str) -> Failure {
    CommandError::text(format!("OUTOFSTEP {text}")).into()
}

impl Site {
    pub fn new(coordinator: Coordinator) -> Self {
        Self { coordinator, identity: OnceLock::new(), moment: Mutex::default() }
    }

    fn identity(&self) -> &str {
        self.identity.get_or_init(|| identity(&self.coordinator))
    }

    /// Lets a new tenure show the lag even if no importer runs.
    pub async fn recall(&self) {
        while self.coordinator.is_read_only() && self.progress().await.is_err() {
            sleep(RETRY_AFTER).await;
        }
    }

    pub fn status(&self) -> Option<SourceStatus> {
        let Role::Follower { source, staging } = self.coordinator.role() else { return None };
        Some(SourceStatus {
            identity: source,
            lag_ms: self.moment.lock().map(age_ms),
            is_loading: !staging.is_empty(),
        })
    }

    /// `None` if the cluster has never followed another.
    pub async fn progress(&self) -> Result<Option<FollowerProgress>, OpError> {
        let progress = self.coordinator.get(names::progress()).await?.map(|row| self.decode(&row));
        *self.moment.lock() = progress.as_ref().and_then(|progress| progress.moment);
        Ok(progress)
    }

    /// Progress that is damaged, or was made before a recovery, continues nowhere.
    fn decode(&self, row: &Row) -> FollowerProgress {
        let mut progress = FollowerProgress::decode(row.content.inline_data()).unwrap_or_default();
        if progress.cluster != self.identity() {
            progress.cursor.clear();
        }
        progress
    }

    fn progress_in(&self, transaction: &Transaction) -> Option<FollowerProgress> {
        transaction.get(&names::progress()).map(|row| self.decode(row))
    }

    /// Locks the progress and these keys. An exclusive transaction also waits for all clients' commands.
    async fn lock(&self, mut keys: Vec<Key>, is_exclusive: bool) -> Result<Transaction, Failure> {
        if self.coordinator.shards().is_some() {
            return Err(refusal("only a cluster of one shard can follow, or be demoted"));
        }
        let mut coordinator = self.coordinator.clone();
        if is_exclusive {
            coordinator = coordinator.excluding(vec![Databases::CLIENTS]).await?;
        }
        keys.push(names::progress());
        Ok(coordinator.lock(keys, Need::Whole, Intent::Upkeep).await?)
    }

    async fn commit(
        &self,
        transaction: Transaction,
        mut changes: Vec<(Key, Change)>,
        cursor: &str,
        moment: Option<FollowerMoment>,
    ) -> Result<(), OpError> {
        let progress =
            FollowerProgress { cursor: cursor.to_owned(), cluster: self.identity().to_owned(), moment };
        changes.push((names::progress(), Change::Write(Content::string(progress.encode_to_vec(), None))));
        transaction.commit(changes).await.map_err(CommitError::refusal)?;
        *self.moment.lock() = moment;
        Ok(())
    }

    /// Prepares for a snapshot of the cluster with the identity `source`, which has no white space.
    pub async fn begin(&self, source: String, is_primary: bool, cursor: &str) -> Result<(), Failure> {
        // Asked first, so that a misdirected importer holds no client up.
        self.check_source(&source, is_primary, self.progress().await?.is_some()).await?;
        let mut transaction = self.lock(Vec::new(), true).await?;
        let progress = self.progress_in(&transaction);
        self.check_source(&source, is_primary, progress.is_some()).await?;
        let too_few =
            || refusal("there are too few spare databases for a snapshot; lower the setting `databases`");
        let staging = transaction.find_staging().await?.ok_or_else(too_few)?;
        transaction.set_role(Role::Follower { source, staging }).await?;
        Ok(self
            .commit(
                transaction,
                Vec::new(),
                cursor,
                progress.and_then(|progress| progress.moment.map(followed_by_writes)),
            )
            .await?)
    }

    /// A snapshot deletes the cluster's data, so a wrong address must not be enough to begin one.
    async fn check_source(&self, source: &str, is_primary: bool, has_followed: bool) -> Result<(), Failure> {
        let cause = match self.coordinator.role() {
            _ if source == self.identity() => {
                return Err(refusal("the source is this cluster, or a clone of it"));
            }
            Role::Follower { source: own, .. } if own == source => return Ok(()),
            Role::Follower { source: own, .. } => {
                format!("this cluster follows cluster {own}, but the source is cluster {source}")
            }
            Role::Demoted if is_primary => return Ok(()),
            // It may be this cluster's own follower, and lack its last writes.
            Role::Demoted => {
                return Err(refusal(
                    "a demoted cluster follows only one that takes writes; promote the source first",
                ));
            }
            Role::Primary if has_followed => "this cluster was promoted".to_owned(),
            Role::Primary => {
                match self.coordinator.count(Accuracy::ExactKeys).await?.values().all(|count| count.live == 0)
                {
                    true => return Ok(()),
                    false => "this cluster has keys of its own".to_owned(),
                }
            }
        };
        Err(refusal(format!("{cause}; {WAY_TO_REPLACE}")))
    }

    /// Applies the steps between two cursors, all or none. It may be repeated after any error.
    pub async fn apply(
        &self,
        part: Part,
        (from, to): (&str, &str),
        steps: &[u8],
        applied: &mut Applied,
    ) -> Result<(), Failure> {
        let (mut steps, moment) = wire::decode(steps, self.coordinator.databases()).map_err(refusal)?;
        let layout = self.coordinator.engine().numbering.layout();
        for step in &mut steps {
            match (step, part) {
                (Received::Key(key, _), _) if key.database().is_hidden() => {
                    applied.functions |= *key == names::functions();
                    applied.indexes |= *key == names::indexes();
                }
                (Received::Key(key, _), Part::Snapshot) => *key = staged(&layout, key)?,
                (Received::Key(..), Part::Writes) => {}
                (Received::Flush(_) | Received::Swap(..), Part::Writes) => applied.indexes = true,
                _ => return Err(refusal("these steps are no part of a snapshot")),
            }
        }
        match self.apply_decoded(part, (from, to), &steps, moment).await {
            Err(Failure::Op(OpError::Damaged)) => {
                let transaction = self.lock(Vec::new(), false).await?;
                if let Some(progress) =
                    self.progress_in(&transaction).filter(|progress| progress.cursor == from)
                {
                    self.commit(transaction, Vec::new(), "", progress.moment).await?;
                }
                Err(out_of_step("a key is damaged or does not fit the stream, so a new snapshot is needed"))
            }
            outcome => outcome,
        }
    }

    /// The role and the staged databases change only together with the cursor.
    async fn apply_decoded(
        &self,
        part: Part,
        (from, to): (&str, &str),
        steps: &[Received],
        moment: Option<FollowerMoment>,
    ) -> Result<(), Failure> {
        let keys = Vec::from_iter(leading_keys(steps).map(|(key, _)| key.clone()));
        let is_exclusive = part == Part::SnapshotEnd || keys.len() < steps.len();
        let mut transaction = self.lock(keys, is_exclusive).await?;
        let progress = self.progress_in(&transaction).unwrap_or_default();
        if progress.cursor == to {
            return Ok(transaction.commit(Vec::new()).await.map_err(CommitError::refusal)?);
        }
        let Role::Follower { staging, .. } = self.coordinator.role() else {
            return Err(out_of_step("this cluster no longer follows"));
        };
        let staged = if part == Part::Writes { 0 } else { self.coordinator.databases().into() };
        if progress.cursor != from || staging.len() != staged {
            return Err(out_of_step(
                "this cluster is at another place of the stream; another importer may be running",
            ));
        }
        if part == Part::SnapshotEnd {
            transaction.adopt_staging().await?;
        }
        let changes = apply::run(&mut transaction, steps).await.map_err(CommitError::refusal)?;
        let has_changes = !changes.is_empty();
        self.commit(transaction, changes, to, moment.or(progress.moment.map(followed_by_writes))).await?;
        if has_changes {
            self.coordinator.waiters().recheck_all();
        }
        Ok(())
    }

    /// Lets the cluster take writes. Without `force`, it must hold the last write of a demoted source. Returns the
    /// source's moment that it holds.
    pub async fn promote(&self, force: bool) -> Result<Option<UnixMillis>, Failure> {
        let mut transaction = self.lock(Vec::new(), true).await?;
        let moment = self.progress_in(&transaction).and_then(|progress| progress.moment);
        let obstacle = match (self.coordinator.role(), moment) {
            (Role::Primary, _) => {
                return Ok(transaction
                    .commit(Vec::new())
                    .await
                    .map(|()| None)
                    .map_err(CommitError::refusal)?);
            }
            _ if force => None,
            (Role::Demoted, _) => {
                Some("this cluster was demoted, so another site may take writes".to_owned())
            }
            (_, None) => Some("no snapshot of the source has arrived whole".to_owned()),
            (_, Some(moment)) if age_ms(moment) > DEMOTION_AGE_MAX_MS => {
                Some(format!("this cluster is {} s behind the source", age_ms(moment) / 1000))
            }
            (_, Some(moment)) => (!moment.is_demoted)
                .then(|| "the source takes writes; run `tercet demote` on it first".to_owned()),
        };
        if let Some(obstacle) = obstacle {
            return Err(refusal(format!(
                "{obstacle}. If the other site is lost and cannot serve, use --force"
            )));
        }
        transaction.set_role(Role::Primary).await?;
        self.commit(transaction, Vec::new(), "", None).await?;
        Ok(moment.map(|moment| UnixMillis(moment.time_ms)))
    }

    /// Makes the cluster refuse writes, once those under way have ended.
    pub async fn demote(&self) -> Result<(), Failure> {
        let mut transaction = self.lock(Vec::new(), true).await?;
        transaction.set_role(Role::Demoted).await?;
        Ok(self.commit(transaction, Vec::new(), "", None).await?)
    }
}

/// The name under which a key of a snapshot waits, out of the clients' reach.
fn staged(Layout { numbering, role, .. }: &Layout, key: &Key) -> Result<Key, Failure> {
    let stored = role
        .staging()
        .get(usize::from(key.database().get()))
        .ok_or_else(|| out_of_step("no snapshot is being loaded"))?;
    Ok(key.clone().within(numbering.shown(*stored)))
}
