//! Implements [`Inspect`] for a real cluster: asks individual workers for their journals and rows. It also remembers
//! the names of keys whose tombstones are collected, because journals hold only hashes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tercet_common::home::Boot;
use tercet_common::sync::{Changes, SYNC_ENTRIES_MAX};
use tercet_common::{
    Ballot, Databases, Key, KeyHash, PartitionId, Refusal, ReplicaReply, ReplicaRequest, Row, SyncReply,
    SyncRequest,
};
use tercet_coordinator::OpError;
use tercet_coordinator::feed::Rounds;
use tercet_coordinator::inspect::{Inspect, KeyNames};
use tercet_core::WorkerIx;
use tercet_core::transactions::{self, LoggedKey, Selection};
use tercet_links::link::Link;
use tercet_membership::MembershipHandle;
use tercet_ring::{Member, RingConfig};

use crate::home::HomeKeeper;
use crate::transactor::Transactor;
use crate::workers::Workers;

/// A change feed counts as open for this long after it has looked at the journals.
const FEED_OPEN_FOR: Duration = Duration::from_mins(1);

/// Serves change feeds, and keeps what they need between two looks at the journals.
///
/// Invariant: a worker is looked up by its id and the uuid of its data, so that a place in one journal is never taken
/// for a place in that of its replacement.
pub(crate) struct Inspector {
    membership: Arc<MembershipHandle>,
    workers: Arc<Workers>,
    transactor: Arc<Transactor>,
    home: Arc<HomeKeeper>,
    key_names: KeyNames,
    rounds: Rounds,
    /// When a change feed last looked at the workers' journals.
    feed_polled_at: Mutex<Option<Instant>>,
}

impl Inspector {
    pub(crate) fn new(
        membership: &Arc<MembershipHandle>,
        workers: &Arc<Workers>,
        transactor: &Arc<Transactor>,
        home: &Arc<HomeKeeper>,
    ) -> Arc<Self> {
        let (membership, workers, transactor) = (membership.clone(), workers.clone(), transactor.clone());
        let (key_names, rounds, feed_polled_at) = Default::default();
        Arc::new(Self {
            membership,
            workers,
            transactor,
            home: home.clone(),
            key_names,
            rounds,
            feed_polled_at,
        })
    }

    fn find(&self, worker: &Member) -> Option<WorkerIx> {
        self.workers.roster.find(&worker.id, &worker.uuid)
    }

    fn link(&self, worker: &Member) -> Option<Arc<Link>> {
        Some(self.workers.roster.get(self.find(worker)?)?.link)
    }

    /// Whether a change feed reads the workers' journals through this shard.
    pub(crate) fn has_change_feed(&self) -> bool {
        self.feed_polled_at.lock().is_some_and(|at| at.elapsed() < FEED_OPEN_FOR)
    }

    /// Remembers the names of keys whose rows will be collected, which saves [`Self::keep_names`] from fetching them.
    pub(crate) fn remember_names<'a>(&self, keys: impl IntoIterator<Item = &'a Key>) {
        keys.into_iter().for_each(|key| drop(self.key_names.keep(key)));
    }

    /// Remembers the names of tombstones that are about to be collected, so that a change feed
    /// that lags behind can still report the deletions. If this fails, such a feed starts over.
    pub(crate) async fn keep_names(
        &self,
        worker: WorkerIx,
        partition: PartitionId,
        tombstones: &[(KeyHash, Ballot)],
    ) {
        // All replicas collect the same tombstones, so one of them is enough.
        if self.workers.group(partition).is_none_or(|group| group.replicas.first() != Some(&worker)) {
            return;
        }
        let mut hashes: Vec<_> = tombstones.iter().map(|(hash, _)| *hash).collect();
        hashes.retain(|hash| self.key_names.get(*hash).is_none());
        let mut rest = &hashes[..];
        while !rest.is_empty()
            && let Some(rows) = self.rows_of(worker, partition, rest).await
        {
            for row in rows.iter().flatten() {
                self.key_names.keep(&row.key);
            }
            rest = &rest[rows.len()..];
        }
    }

    /// Fetches from one worker the rows for a non-empty prefix of `hashes`, or returns `None` if that fails. An
    /// absent row is `None`, and so is a damaged one, since it cannot name its key.
    async fn rows_of(
        &self,
        worker: WorkerIx,
        partition: PartitionId,
        hashes: &[KeyHash],
    ) -> Option<Vec<Option<Row>>> {
        let (mut asked, epoch) = (hashes.len().min(SYNC_ENTRIES_MAX), self.workers.group(partition)?.epoch);
        loop {
            match self
                .query(worker, SyncRequest::Fetch { partition, epoch, hashes: hashes[..asked].to_vec() })
                .await?
            {
                Ok(SyncReply::Rows(rows)) if (1..=asked).contains(&rows.len()) => return Some(rows),
                Err(Refusal::Damaged) if asked > 1 => asked = asked.div_ceil(8),
                Err(Refusal::Damaged) => return Some(vec![None]),
                _ => return None,
            }
        }
    }

    async fn query(&self, worker: WorkerIx, request: SyncRequest) -> Option<Result<SyncReply, Refusal>> {
        const TIMEOUT: Duration = Duration::from_secs(5);
        match self.workers.ask(worker, ReplicaRequest::Sync(Box::new(request)), TIMEOUT).await? {
            ReplicaReply::Synced(reply) => Some(Ok(*reply)),
            ReplicaReply::Refused(refusal) => Some(Err(refusal)),
            _ => None,
        }
    }
}

impl Inspect for Inspector {
    fn ring(&self) -> Option<Arc<RingConfig>> {
        Some(self.workers.ring()?.config.clone())
    }

    fn journal_end(&self, worker: &Member) -> Option<u64> {
        let link = self.link(worker)?;
        let members = self.membership.members_now();
        let seen = members.get(&worker.id)?.seen.as_ref().filter(|seen| seen.identity.uuid == worker.uuid)?;
        Some(seen.journal_seq.max(link.journal_seq()))
    }

    fn answered_end(&self, worker: &Member) -> Option<u64> {
        Some(self.link(worker)?.journal_seq()).filter(|seq| *seq > 0)
    }

    fn boot(&self, worker: &Member) -> Option<Boot> {
        self.home.boot(worker)
    }

    fn boots<'a>(&'a self, worker: &'a Member) -> BoxFuture<'a, Result<Vec<Boot>, OpError>> {
        Box::pin(self.home.boots(worker))
    }

    fn note_feed(&self) {
        *self.feed_polled_at.lock() = Some(Instant::now());
    }

    fn journal<'a>(&'a self, worker: &'a Member, since: u64) -> BoxFuture<'a, Option<Changes>> {
        Box::pin(async move {
            let request = SyncRequest::Changes { since, limit: SYNC_ENTRIES_MAX as u32 };
            match self.query(self.find(worker)?, request).await? {
                Ok(SyncReply::Changed(changes)) => Some(changes),
                _ => None,
            }
        })
    }

    fn rows<'a>(
        &'a self,
        worker: &'a Member,
        partition: PartitionId,
        hashes: &'a [KeyHash],
    ) -> BoxFuture<'a, Option<Vec<Option<Row>>>> {
        Box::pin(async move { self.rows_of(self.find(worker)?, partition, hashes).await })
    }

    fn names(&self) -> &KeyNames {
        &self.key_names
    }

    fn rounds(&self) -> &Rounds {
        &self.rounds
    }

    fn unapplied(&self) -> BoxFuture<'_, Result<Vec<LoggedKey>, OpError>> {
        let selection = Selection::all(transactions::Changes::Unapplied, Databases::ALL);
        Box::pin(async move { Ok(self.transactor.unapplied(selection).await?.keys) })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::net::Ipv4Addr;

    use tercet_config::{Config, RingWorker};
    use tercet_coordinator::api::Loading;

    use super::*;
    use crate::context::Context;
    use crate::cores::tests::{Unconnected, key};
    use crate::workers::tests::config;

    /// Starts the membership of three workers, which never register.
    pub(crate) async fn membership(context: &Context) -> Arc<MembershipHandle> {
        let ring = config(1, 0..3);
        let listed =
            |member: &Member| RingWorker { id: member.id.clone(), virtual_nodes: 32, zone: String::new() };
        let settings = Config::new(ring.members.iter().map(listed).collect());
        let settings = Config { grpc_listen: (Ipv4Addr::LOCALHOST, 0).into(), ..settings };
        Arc::new(tercet_membership::start(&settings, context.me, Default::default()).await.unwrap())
    }

    /// Returns the inspector of a shard that has not formed.
    async fn inspector() -> (Unconnected, Arc<Inspector>) {
        let shard = Unconnected::new();
        let Unconnected { context, workers, cores, .. } = &shard;
        let membership = membership(context).await;
        let home = HomeKeeper::new(context, &membership, workers, cores);
        let inspector = Inspector::new(&membership, workers, &Transactor::new(context, cores), &home);
        (shard, inspector)
    }

    #[tokio::test]
    async fn a_worker_with_other_data_is_not_taken_for_the_member() {
        let (shard, inspector) = inspector().await;
        assert!(inspector.ring().is_none());
        shard.form();
        let member = inspector.ring().unwrap().members[1].clone();
        let replacement = Member { uuid: "other".to_owned(), ..member.clone() };
        assert_eq!([&member, &replacement].map(|worker| inspector.find(worker)), [Some(1), None]);
    }

    #[tokio::test]
    async fn silence_is_not_shown_as_an_empty_journal_or_a_missing_row() {
        let (shard, inspector) = inspector().await;
        shard.form();
        let (member, key) = (&inspector.ring().unwrap().members[0].clone(), key());
        assert_eq!((inspector.journal_end(member), inspector.answered_end(member)), (None, None));
        assert!(inspector.journal(member, 0).await.is_none());
        assert_eq!(inspector.rows(member, key.partition(), &[key.hash()]).await, None);
        assert_eq!(inspector.unapplied().await.err(), Some(OpError::Loading(Loading::Recovering)));
    }

    #[tokio::test]
    async fn the_name_of_a_deleted_key_can_be_found_by_its_hash() {
        let ((_shard, inspector), key) = (inspector().await, key());
        assert_eq!(inspector.names().get(key.hash()), None);
        inspector.remember_names([&key]);
        assert_eq!(inspector.names().get(key.hash()), Some(key));
    }

    #[tokio::test]
    async fn a_feed_counts_as_open_for_a_while_after_each_look() {
        let (_shard, inspector) = inspector().await;
        assert!(!inspector.has_change_feed());
        inspector.note_feed();
        assert!(inspector.has_change_feed());
        *inspector.feed_polled_at.lock() = Instant::now().checked_sub(FEED_OPEN_FOR);
        assert!(!inspector.has_change_feed());
    }
}
