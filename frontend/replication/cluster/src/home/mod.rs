//! Keeps the store's [record](tercet_home::Record) of who and where it is. The rules: `docs/protocol/copies.md`.
//!
//! The tenure of the first shard writes the record, and the other shards read it from its replicas. It bypasses the
//! transaction log, so that its renewals do not make an idle store look busy to the archive and to second sites.

mod snapshot_dir;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tercet_common::home::Boot;
use tercet_common::{Content, PartitionId, UnixMillis};
use tercet_config::OutboxPlace;
use tercet_coordinator::OpError;
use tercet_core::transactions::names;
use tercet_home::{Claimant, Denial, RENEWAL_INTERVAL, Record, Refusal, Sighting};
use tercet_membership::{MembersView, MembershipHandle, Standing};
use tercet_ring::Member;
use tokio::time::{Instant, sleep, timeout_at};

use crate::context::Context;
use crate::cores::Cores;
use crate::workers::Workers;

const RETRY_AFTER: Duration = Duration::from_millis(100);

/// A tenure's access to the store's record.
pub(crate) struct HomeKeeper {
    context: Arc<Context>,
    membership: Arc<MembershipHandle>,
    workers: Arc<Workers>,
    cores: Arc<Cores>,
    /// The random name of this tenure in its renewals.
    tenure: u64,
    /// The record as this tenure knows it. It is `None` until the first shard has read it and tried to store it, or
    /// until another shard has read it.
    known: Mutex<Option<Known>>,
    /// The refusal of `snapshot-dir`, if the last attempt to claim it has met one.
    refusal: Mutex<Option<Refusal>>,
}

#[derive(Clone)]
struct Known {
    record: Arc<Record>,
    /// Whether the workers have this record or a later one. No claim is made from it before, or a successor would not
    /// know that claim for its own.
    is_stored: bool,
}

/// Returns the state of a member's database, unless the member has yet to show that it has lost no data.
fn sighting(members: &MembersView, member: &Member) -> Option<Sighting> {
    let seen = members.get(&member.id).filter(|view| view.standing == Standing::Member)?.seen.as_ref()?;
    member.is(&member.id, &seen.identity.uuid).then(|| Sighting {
        uuid: seen.identity.uuid.clone(),
        boot: Boot { generation: seen.identity.boot_generation, opened_seq: seen.opened_journal_seq },
        home: seen.report.home,
        server: seen.report.database_server,
    })
}

/// Decodes a stored record. A damaged one counts as missing. The store then knows none of its claims, and says so.
fn decode(content: &Content) -> Option<Record> {
    let decoded = serde_json::from_slice(content.inline_data());
    decoded.inspect_err(|error| tracing::error!(%error, "the record of this store's home is unreadable")).ok()
}

impl HomeKeeper {
    pub(crate) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipHandle>,
        workers: &Arc<Workers>,
        cores: &Arc<Cores>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            membership: membership.clone(),
            workers: workers.clone(),
            cores: cores.clone(),
            tenure: rand::random(),
            known: Mutex::default(),
            refusal: Mutex::default(),
        })
    }

    fn is_first_shard(&self) -> bool {
        self.context.partitions.has(PartitionId::MIN)
    }

    fn ring_identity(&self) -> Option<u64> {
        Some(self.workers.ring()?.config.identity?.0)
    }

    fn sightings(&self) -> Vec<Sighting> {
        let (Some(ring), members) = (self.workers.ring(), self.membership.members_now()) else {
            return Vec::new();
        };
        ring.config.members.iter().filter_map(|member| sighting(&members, member)).collect()
    }

    /// Finds out under which identity the store serves, and tries to record the workers' boots. Call it before any client
    /// is served. Only the first shard has anything to do, and the others do not wait for it.
    pub(crate) async fn settle(&self) {
        if !self.is_first_shard() {
            return;
        }
        let (stored, ring) = (self.read().await, self.ring_identity());
        let mut record = stored.clone().unwrap_or_else(|| Record::new(ring, rand::random()));
        // With no database to compare, a copy would pass for the original.
        let mut sightings = self.sightings();
        while sightings.is_empty() {
            sleep(RETRY_AFTER).await;
            sightings = self.sightings();
        }
        record.arrive(ring, &sightings, rand::random);
        self.obey_setting(&mut record);
        self.update(&mut record, true);
        // No clone can reach an outbox in the store's own database, so its claim needs only one renewal.
        if self.context.config.outbox == Some(OutboxPlace::OwnDatabase) {
            record.renew(self.tenure);
        }
        // A store whose disks are full must still serve, so that keys can be deleted.
        let is_stored = stored.as_ref() == Some(&record) || self.store(&record).await.is_ok();
        *self.known.lock() = Some(Known { record: Arc::new(record), is_stored });
    }

    async fn read(&self) -> Option<Record> {
        loop {
            match self.cores.run(names::home(), |core, key, done| core.read_page(key, done)).await {
                Ok(found) => return decode(&found?.row.content),
                Err(OpError::Damaged) => return None,
                Err(_) => sleep(RETRY_AFTER).await,
            }
        }
    }

    async fn store(&self, record: &Record) -> Result<(), OpError> {
        let content = Content::string(serde_json::to_vec(record).expect("the record is plain data"), None);
        self.cores.run(names::home(), |core, key, done| core.put_page(key, content, done)).await
    }

    /// Carries out `replace-original`, and tells a copy's operator of that setting.
    fn obey_setting(&self, record: &mut Record) {
        match self.context.config.replace_original.map(|code| record.replace_original(code, rand::random())) {
            Some(true) => tracing::warn!("this store replaces its original, as `replace-original` says"),
            Some(false) => {
                tracing::warn!("`replace-original` has been used already or is meant for another store")
            }
            None => {}
        }
        if let Some(code) = record.code_of_copy() {
            tracing::warn!(
                "this store is a copy of another one, so it has its own identity, and leaves the original's archive, \
                 outbox and `snapshot-dir` alone. Only if the original is gone for good, start with `--replace-original \
                 {code:016x}`, which takes over those and its second sites, and locks it out"
            );
        }
    }

    /// Enters the workers' present state into the record, and a renewal if one is due and the store has a place.
    fn update(&self, record: &mut Record, is_renewal_due: bool) {
        if let Some(ring) = self.workers.ring() {
            record.follow(&self.sightings(), |uuid| ring.config.members.iter().any(|it| it.uuid == uuid));
        }
        let config = &self.context.config;
        let has_outbox = matches!(config.outbox, Some(OutboxPlace::Url(_)));
        if is_renewal_due && (config.archive.is_some() || has_outbox || self.snapshot_dir().is_some()) {
            record.renew(self.tenure);
        }
    }

    /// Keeps the record up to date once the shard serves, for as long as it is polled.
    pub(crate) async fn run(&self) {
        self.context.readiness.recovered().await;
        let known = self.known.lock().clone();
        if let Some(known) = known.filter(|_| self.is_first_shard()) {
            return self.keep_storing(known).await;
        }
        loop {
            // This keeps the identity in the status current.
            _ = self.current().await;
            tercet_os::beat::sleep(RENEWAL_INTERVAL).await;
        }
    }

    /// Stores the record whenever a worker's database has changed or a renewal is due.
    async fn keep_storing(&self, Known { record, mut is_stored }: Known) {
        let mut record = Record::clone(&record);
        let (mut members, mut renewal_due) = (self.membership.subscribe(), Instant::now() + RENEWAL_INTERVAL);
        loop {
            // Many workers send many heartbeats.
            sleep(RETRY_AFTER).await;
            _ = timeout_at(renewal_due, members.changed()).await;
            let (before, is_renewal_due) = (record.clone(), Instant::now() >= renewal_due);
            if is_renewal_due {
                renewal_due = Instant::now() + RENEWAL_INTERVAL;
            }
            self.update(&mut record, is_renewal_due);
            if !is_stored || record != before {
                is_stored = self.store(&record).await.is_ok();
                if is_stored {
                    *self.known.lock() = Some(Known { record: Arc::new(record.clone()), is_stored });
                }
            }
        }
    }

    /// Returns the latest record, or `None` if the first shard has stored none, as with release 0.8.0.
    async fn current(&self) -> Result<Option<Known>, OpError> {
        if self.is_first_shard() {
            return self.known.lock().clone().map(Some).ok_or(OpError::STARTING);
        }
        let content = self.workers.read_agreed(names::home(), self.context.config.replica_timeout).await?;
        let known =
            content.as_ref().and_then(decode).map(|record| Known { record: record.into(), is_stored: true });
        self.known.lock().clone_from(&known);
        Ok(known)
    }

    /// Returns the identity under which followers know the store, if it is known and not simply the ring's.
    pub(crate) fn identity(&self) -> Option<u64> {
        self.known.lock().as_ref()?.record.identity()
    }

    /// Returns the store as it may claim a place whose claim has just been read, or `None` if it has no record.
    pub(crate) async fn claimant(&self) -> Result<Option<Claimant>, Denial> {
        let Some(Known { record, is_stored }) = self.current().await.map_err(|_| Denial::Undecided)? else {
            return Ok(None);
        };
        // Another shard may be served before the first has noticed that the databases are copies.
        if !is_stored
            || !(self.is_first_shard() || record.is_current(self.ring_identity(), &self.sightings()))
        {
            return Err(Denial::Undecided);
        }
        Ok(Some(Claimant { record, setting: self.context.config.replace_original, now: UnixMillis::now() }))
    }

    /// See [`tercet_coordinator::inspect::Inspect::boot`].
    pub(crate) fn boot(&self, worker: &Member) -> Option<Boot> {
        Some(sighting(&self.membership.members_now(), worker)?.boot)
    }

    /// See [`tercet_coordinator::inspect::Inspect::boots`].
    pub(crate) async fn boots(&self, worker: &Member) -> Result<Vec<Boot>, OpError> {
        let (known, running) = (self.current().await?, self.boot(worker));
        Ok(known.map_or_else(|| Vec::from_iter(running), |known| known.record.boots(&worker.uuid, running)))
    }
}
