//! The task that moves the writes from the change queue into the backlogs. There is one while a cluster has followers.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tercet_changes::{ChangeStep, Event, Excerpt, Filter, Reader};
use tercet_common::{Content, Key, UnixMillis, pages};
use tercet_coordinator::databases::role::Role;
use tercet_coordinator::replication::replication_id;
use tercet_coordinator::status::describe_key;
use tercet_coordinator::transaction::Intent;
use tercet_coordinator::{Change, CommitError, Coordinator, Need, OpError, with_pages};
use tercet_core::transactions::names;
use tercet_effects::FollowerFeatures;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::backlog::{Backlog, Moment, Position};
use crate::dialect::{self, CHUNK_BYTES, Encoded};
use crate::feed::SILENCE_MAX;
use crate::sequencer::{Ready, Sequencer};
use crate::site::identity;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// The time for which writes gather before they are added to the backlogs, so that a busy cluster sends few and
/// large packets.
const GATHERING: Duration = Duration::from_millis(10);
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(100);
/// How long a backlog is kept after its last follower has left, so that the follower can return without a new
/// snapshot.
pub(crate) const UNUSED_MAX: Duration = Duration::from_mins(10);
const KEYS_AT_ONCE: usize = 256;
/// The most keys that the log names as left out of the stream in one dialect.
const NAMED_MAX: usize = 100;
const DAMAGED: &str = "a key that was written is damaged";

/// The stream in one dialect.
pub(crate) struct Channel {
    pub(crate) features: FollowerFeatures,
    /// The channel's backlog. Each follower holds a receiver, through which it learns of new bytes.
    pub(crate) backlog: watch::Sender<Backlog>,
    named: Mutex<Vec<Key>>,
    used_at: Mutex<Instant>,
}

impl Channel {
    /// Reports that followers do not get this key, or a part of it.
    pub(crate) fn omit(&self, key: &Key, what: impl ToString) {
        let (mut named, what) = (self.named.lock(), what.to_string());
        if named.len() < NAMED_MAX && !named.contains(key) {
            named.push(key.detached());
            let key = describe_key(key.database().get().into(), key.as_bytes());
            tracing::warn!(%key, "a follower is not sent {what}");
        }
        self.backlog.send_if_modified(|backlog| backlog.lacks.insert(what));
    }

    fn is_in_use(&self) -> bool {
        let mut used_at = self.used_at.lock();
        if !self.backlog.is_closed() {
            *used_at = Instant::now();
        }
        used_at.elapsed() < UNUSED_MAX
    }
}

pub(crate) struct Stream {
    pub(crate) coordinator: Coordinator,
    /// The reader of all writes that followers get. It is closed when the stream ends.
    pub(crate) writes: Arc<Reader>,
    /// The reader of the keys that have expired.
    expiries: Arc<Reader>,
    /// The open channels, one per dialect. Only the stream's task adds and removes them, between two transactions.
    channels: Mutex<Vec<Arc<Channel>>>,
    pub(crate) backlog_bytes: usize,
}

impl Stream {
    pub(crate) fn new(coordinator: Coordinator, backlog_bytes: usize) -> Arc<Self> {
        tercet_common::value::record_long_edits();
        let (changes, databases) = (coordinator.hub().changes(), coordinator.databases());
        let expiries = changes.add_reader(Filter::Expiries { databases });
        let writes = changes.add_reader(Filter::Followers { databases });
        Arc::new(Self { coordinator, writes, expiries, channels: Mutex::default(), backlog_bytes })
    }

    /// Stops recording writes, and disconnects the followers with this reason.
    pub(crate) fn end(&self, reason: &'static str) {
        for reader in [&self.writes, &self.expiries] {
            self.coordinator.hub().changes().remove_reader(reader, reason);
        }
    }

    pub(crate) fn channels(&self) -> Vec<Arc<Channel>> {
        self.channels.lock().clone()
    }

    pub(crate) fn channel(&self, features: FollowerFeatures) -> Option<Arc<Channel>> {
        self.channels().into_iter().find(|channel| channel.features == features)
    }

    /// Returns the channel for followers with these features, and opens it if there is none. It may be called only
    /// from a [cut](Event::Cut).
    pub(crate) fn open_channel(&self, features: FollowerFeatures) -> Arc<Channel> {
        self.channel(features).unwrap_or_else(|| {
            let source =
                if let Role::Follower { source, .. } = self.coordinator.role() { Some(source) } else { None };
            let history = replication_id(&identity(&self.coordinator), source.as_deref(), rand::random());
            let start = Position { history, offset: self.coordinator.hub().replication_offset().get() };
            let backlog = watch::Sender::new(Backlog::new(start, self.backlog_bytes, UnixMillis::now()));
            let channel = Arc::new(Channel {
                features,
                backlog,
                named: Mutex::default(),
                used_at: Instant::now().into(),
            });
            self.channels.lock().push(channel.clone());
            channel
        })
    }

    /// Moves writes and expiries into the backlogs until the stream ends, and returns the reason for its end.
    pub(crate) async fn run(&self) -> &'static str {
        tokio::select! {
            biased;
            reason = self.writes.until_closed() => reason,
            reason = self.expiries.until_closed() => reason,
            Err(reason) = self.send_writes() => reason,
            never = self.send_expiries() => match never {},
        }
    }

    async fn send_writes(&self) -> Result<Infallible, &'static str> {
        let (mut sequencer, began) = (Sequencer::default(), Instant::now());
        let (mut heartbeat_due, mut known_at, mut next) = (began, began, 0);
        loop {
            let _ = timeout_at(heartbeat_due, self.writes.ended(next)).await;
            sleep(GATHERING).await;
            let mut moment = None;
            // A demotion waits until the followers have heard of it.
            if heartbeat_due <= Instant::now() || self.coordinator.role() == Role::Demoted {
                moment = self.proven_moment().await;
                heartbeat_due = Instant::now() + HEARTBEAT_INTERVAL;
                self.channels.lock().retain(|channel| channel.is_in_use());
                if self.channels.lock().is_empty() && began.elapsed() >= UNUSED_MAX {
                    return Err("no follower is left");
                }
            }
            let recorded = self.writes.all_ended(next).await;
            self.writes.check_open()?;
            next = recorded.end;
            self.send_recorded(&mut sequencer, recorded).await?;
            if !sequencer.unknown().is_empty() {
                if known_at.elapsed() > SILENCE_MAX {
                    return Err("the outcome of a write has been unknown for a minute");
                }
                self.settle(Vec::from_iter(sequencer.unknown().iter().take(KEYS_AT_ONCE))).await?;
                continue;
            }
            known_at = Instant::now();
            // The writes that the sequencer held back have counted towards the reader's limit until here.
            self.writes.consume(next);
            for (channel, moment) in self.channels().iter().filter_map(|channel| Some((channel, moment?))) {
                channel.backlog.send_modify(|backlog| backlog.push_heartbeat(dialect::heartbeat(), moment));
            }
        }
    }

    /// Returns the present moment for a heartbeat, once a read that bypasses the transaction log has proved that no
    /// successor of this frontend has taken writes. Returns `None` if that cannot be shown.
    async fn proven_moment(&self) -> Option<Moment> {
        let moment = Moment { time: UnixMillis::now(), is_demoted: self.coordinator.role() == Role::Demoted };
        if moment.is_demoted {
            // A demotion does not wait for writes to Tercet's own databases, such as those of functions.
            timeout(HEARTBEAT_INTERVAL, self.coordinator.snapshots().drain()).await.ok()?;
        }
        self.coordinator.outline(names::indexes()).await.ok().map(|_| moment)
    }

    async fn send_recorded(&self, sequencer: &mut Sequencer, recorded: Excerpt) -> Result<(), &'static str> {
        let mut transactions = Vec::new();
        for (event, outcome) in recorded.events() {
            match sequencer.take(event.clone(), outcome)? {
                Some(Ready::Transaction(steps)) => transactions.push(steps),
                Some(Ready::Cut(cut)) => {
                    self.send(std::mem::take(&mut transactions).into()).await?;
                    cut();
                }
                None => {}
            }
        }
        self.send(transactions.into()).await
    }

    async fn send(&self, transactions: Arc<[Vec<ChangeStep>]>) -> Result<(), &'static str> {
        let bytes = transactions.iter().flatten().map(ChangeStep::bytes).sum::<usize>();
        if bytes > self.backlog_bytes {
            return Err("more than `follower-backlog-bytes` was written at once");
        }
        for channel in self.channels().iter().filter(|_| !transactions.is_empty()) {
            let Encoded { chunks, omissions } =
                encode(channel.features, &transactions, bytes <= CHUNK_BYTES).await?;
            omissions.iter().for_each(|(key, omission)| channel.omit(key, omission));
            channel.backlog.send_modify(|backlog| chunks.into_iter().for_each(|chunk| backlog.push(chunk)));
        }
        Ok(())
    }

    /// Commits the present content of each key. That outranks every in-doubt write, and is recorded like any other.
    async fn settle(&self, keys: Vec<&Key>) -> Result<(), &'static str> {
        let write_again = |key: Key| async move {
            let mut transaction =
                self.coordinator.lock(vec![key.clone()], Need::Whole, Intent::Upkeep).await?;
            let content = transaction.get(&key).map_or(Content::Tombstone, |row| row.content.clone());
            if content.is_quarantined() {
                return Err(OpError::Damaged);
            }
            transaction.hide_from_watchers(0);
            transaction.commit(vec![(key, Change::Write(content))]).await.map_err(CommitError::refusal)
        };
        let outcomes = join_all(keys.into_iter().cloned().map(write_again)).await;
        if outcomes.contains(&Err(OpError::Damaged)) {
            return Err(DAMAGED);
        }
        let outcome = Result::<(), _>::from_iter(outcomes);
        if self
            .coordinator
            .hub()
            .background()
            .note("settling uncertain writes for followers", outcome)
            .is_none()
        {
            sleep(RETRY_AFTER).await;
        }
        Ok(())
    }

    /// Adds the deletions of expired keys to the stream, for as long as it is polled. That is needed because a
    /// follower deletes no key by itself.
    async fn send_expiries(&self) -> Infallible {
        let (mut expired, mut named_by, mut next) = (Vec::new(), self.coordinator.numbering(), 0);
        loop {
            sleep(RETRY_AFTER).await;
            let earlier = std::mem::replace(&mut named_by, self.coordinator.numbering());
            let recorded = self.expiries.all_ended(next).await;
            for (event, _) in recorded.events() {
                if let Event::Expired(keys) = event {
                    expired.extend_from_slice(keys);
                }
            }
            next = recorded.end;
            self.expiries.consume(next);
            for keys in expired.chunks(KEYS_AT_ONCE) {
                if self.record_unless_damaged(keys).await {
                    continue;
                }
                // The followers keep only the damaged keys, and hide them since their time is over.
                for key in keys.chunks(1) {
                    self.record_unless_damaged(key).await;
                }
            }
            // After a swap, the followers have these keys in another database.
            let present = self.coordinator.numbering();
            expired.retain_mut(|key| {
                let moved = present.shown_key(earlier.stored_key(key.clone()));
                std::mem::replace(key, moved) != *key && key.database().get() < self.coordinator.databases()
            });
        }
    }

    /// Tries until the absent keys are recorded. If any key is damaged, it records none and returns false.
    async fn record_unless_damaged(&self, keys: &[Key]) -> bool {
        loop {
            match self.record_absent(keys).await {
                Ok(()) => return true,
                Err(OpError::Damaged) => return false,
                Err(_) => sleep(RETRY_AFTER).await,
            }
        }
    }

    /// Records in the stream that those of `keys` which do not exist are deleted. The keys are locked meanwhile,
    /// which gives the deletions their place among the writes.
    async fn record_absent(&self, keys: &[Key]) -> Result<(), OpError> {
        let transaction = self.coordinator.lock(keys.to_vec(), Need::Outline, Intent::Upkeep).await?;
        let absent = keys.iter().filter(|key| transaction.get(key).is_none()).cloned().collect();
        let recorded = self.writes.record(Event::Absent(absent));
        transaction
            .commit_then(Vec::new(), |outcome| recorded.end(outcome))
            .await
            .map_err(CommitError::refusal)
    }
}

/// Encodes on this thread if that is quick, and otherwise on one that may wait for pages.
async fn encode(
    features: FollowerFeatures,
    transactions: &Arc<[Vec<ChangeStep>]>,
    is_short: bool,
) -> Result<Encoded, &'static str> {
    if is_short && let Ok(encoded) = pages::inline(|| dialect::encode(transactions, features)) {
        return encoded.map_err(|_| DAMAGED);
    }
    let began = Instant::now();
    loop {
        let transactions = transactions.clone();
        match with_pages(move || dialect::encode(&transactions, features)).await {
            Ok(Ok(encoded)) => return Ok(encoded),
            Ok(Err(_)) | Err(OpError::Damaged) => return Err(DAMAGED),
            Err(_) if began.elapsed() > SILENCE_MAX => return Err("a value that was written cannot be read"),
            Err(_) => sleep(RETRY_AFTER).await,
        }
    }
}
