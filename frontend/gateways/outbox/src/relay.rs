//! Takes one shard's transactions out of the outbox, for one tenure.
//!
//! Only one batch is under way at a time, and the next begins when its rows are deleted. That keeps the order whatever
//! fails, and bounds the memory. Batches grow by themselves with the load, since more commits gather during a longer one.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tercet_common::PartitionId;
use tercet_common::mutants::{self, Mutant};
use tercet_coordinator::shards::OwnShard;
use tercet_home::Denial;
use tercet_session::gateway::Gateway;
use tercet_session::replication::DemotionHold;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use crate::batch::{self, Done, Setback, Transaction};
use crate::caches::Debts;
use crate::polls::Polls;
use crate::progress::{self, Progress};
use crate::receipts::Retention;
use crate::tenancy::{Claimants, Tenancy};
use crate::{Connection, Listing, Outbox, TRANSACTION_BYTES_MAX, Waiting};

/// The most transactions that one poll lists. Each takes 24 bytes here, and the database sorts its whole backlog for a
/// poll. This crate's tests have a lower limit, so that they can reach it.
const LISTED_MAX: usize = if cfg!(test) { 64 } else { 250_000 };
/// The most transactions in a batch, and the most bytes unless it has only one. Its keys stay locked while it runs.
const BATCH_LEN_MAX: usize = 2048;
const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// The first pause after a failure. It doubles with each further one, up to the second.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The pause while it is not known whether the store may read the outbox.
const PAUSE_UNDECIDED: Duration = Duration::from_millis(100);
/// How long a lone transaction may fail for [unclear](Setback::Unclear) reasons before it is refused.
pub(crate) const UNCLEAR_TIMEOUT: Duration = Duration::from_mins(1);
/// How often the failed commands are counted.
const COUNT_INTERVAL: Duration = Duration::from_secs(5);
/// How long receipts outlast their rows, which a failover of the outbox's database may bring back. If that database holds
/// the receipts too, it cannot lose a deletion and keep the later end of a receipt.
pub(crate) const RETENTION: Duration = Duration::from_hours(1);
const RETENTION_IN_ONE_DATABASE: Duration = Duration::from_mins(1);

/// The relay of one shard.
pub struct Relay {
    gateway: Arc<Gateway>,
    shard: Arc<OwnShard>,
    outbox: Arc<dyn Outbox>,
    progress: Arc<Progress>,
    tenancy: Tenancy,
    /// It is only given up while the relay [is settled](Self::is_settled), or the outbox is not its own to read.
    demotion_hold: Option<DemotionHold>,
    debts: Arc<Debts>,
    /// Whether every transaction with a receipt is known to have left the outbox. Only then are old receipts dropped.
    is_settled: bool,
    /// The most transactions in the next batch. It is halved after a failure, which finds the transaction that is to
    /// blame, and lets those before it pass.
    batch_len: usize,
    pause: Duration,
    count_due_at: Instant,
}

/// The history of the attempts to run the first waiting transaction by itself.
#[derive(Default)]
struct Attempts {
    /// The time since which all of them have failed for unclear reasons.
    unclear_since: Option<Instant>,
    /// The reason with which the next one refuses the transaction.
    refusal: Option<String>,
}

impl Relay {
    pub fn new(
        gateway: Arc<Gateway>,
        shard: Arc<OwnShard>,
        outbox: Arc<dyn Outbox>,
        claimants: Claimants,
        progress: Arc<Progress>,
    ) -> Self {
        let is_first_shard = shard.coordinator.partitions().has(PartitionId::MIN);
        Self {
            tenancy: Tenancy::new(gateway.clone(), claimants, outbox.schema_of_keys(), is_first_shard),
            demotion_hold: gateway.replication().try_hold_demotions(),
            gateway,
            shard,
            outbox,
            progress,
            debts: Arc::default(),
            is_settled: false,
            batch_len: BATCH_LEN_MAX,
            pause: PAUSE_MIN,
            count_due_at: Instant::now(),
        }
    }

    /// Relays for as long as the future is polled. It may be dropped at any time.
    pub fn run(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.progress.begin();
            if self.demotion_hold.is_none() {
                self.demotion_hold = Some(self.gateway.replication().hold_demotions().await);
            }
            loop {
                if self.gateway.coordinator.is_read_only() {
                    // The outbox belongs to the site that takes writes.
                    self.tenancy.forget_refusal();
                    self.progress.set_refusal(None);
                    self.progress.caught_up(Instant::now());
                    self.stand_aside().await;
                } else if let Err(error) = self.follow().await {
                    if self.progress.set_obstacle(Some(error.clone())) {
                        tracing::warn!(error, "the outbox cannot be used; will try again");
                    }
                    self.back_off().await;
                }
            }
        })
    }

    /// Connects, and relays until the database gives an error or the cluster is demoted.
    async fn follow(&mut self) -> Result<(), String> {
        let mut connection = self.outbox.connect().await?;
        let mut polls = Polls::new(Instant::now());
        self.tenancy.doubt();
        while !self.gateway.coordinator.is_read_only() {
            let Some(reader) = self.reader(&mut *connection).await? else { continue };
            let asked_at = Instant::now();
            self.poll(&mut *connection, &reader, &mut polls, asked_at).await?;
            self.count_failed(&mut *connection).await?;
            self.pause = PAUSE_MIN;
            sleep_until(polls.next_at(asked_at)).await;
        }
        Ok(())
    }

    /// Returns the name under which the store reads the outbox. If it may not, this waits a little and returns `None`.
    async fn reader(&mut self, connection: &mut dyn Connection) -> Result<Option<String>, String> {
        match self.tenancy.hold(connection).await? {
            Ok(reader) => {
                self.progress.set_refusal(None);
                return Ok(Some(reader));
            }
            Err(undecided @ Denial::Undecided) => {
                self.progress.set_obstacle(Some(undecided.to_string()));
                sleep(PAUSE_UNDECIDED).await;
            }
            Err(Denial::Refused(refusal)) => {
                self.progress.set_refusal(Some(refusal));
                self.progress.set_obstacle(Some("another store reads it".to_owned()));
                self.stand_aside().await;
            }
        }
        Ok(None)
    }

    /// Waits a little while the outbox is not this store's to read.
    async fn stand_aside(&mut self) {
        (self.demotion_hold, self.is_settled) = (None, false);
        sleep(PAUSE_MAX).await;
        self.demotion_hold = Some(self.gateway.replication().hold_demotions().await);
    }

    /// Waits for a demotion that has been asked for, provided that no row with a receipt is left or can come back.
    async fn let_demotion_pass(
        &mut self,
        connection: &mut dyn Connection,
        (reader, life): (&str, &str),
    ) -> Result<(), String> {
        let replication = self.gateway.replication();
        if self.is_settled && replication.try_hold_demotions().is_none() {
            self.tenancy.flush(connection).await?;
            // This fails if a crash has undone deletions before the flush.
            connection.settle(reader, life, &[], &[]).await?;
            self.demotion_hold = None;
            self.demotion_hold = Some(replication.hold_demotions().await);
        }
        Ok(())
    }

    async fn count_failed(&mut self, connection: &mut dyn Connection) -> Result<(), String> {
        if Instant::now() >= self.count_due_at {
            self.progress.set_failed_commands(connection.count_failed().await?);
            self.count_due_at = Instant::now() + COUNT_INTERVAL;
        }
        Ok(())
    }

    /// Polls once, and deals with all transactions that are listed.
    async fn poll(
        &mut self,
        connection: &mut dyn Connection,
        reader: &str,
        polls: &mut Polls,
        asked_at: Instant,
    ) -> Result<(), String> {
        self.is_settled &= polls.has_history();
        let Some(listing) = connection.poll(reader, polls.since(asked_at), LISTED_MAX).await? else {
            self.tenancy.doubt();
            return Ok(());
        };
        if !polls.answered(&listing.snapshot, asked_at, Instant::now()) {
            return Ok(());
        }
        let Some(own) = self.drain(connection, &listing, asked_at).await? else { return Ok(()) };
        if !listing.waiting.is_empty() {
            polls.worked(Instant::now());
        }
        if listing.waiting.len() < LISTED_MAX {
            self.is_settled = true;
            // What is left belongs to rows that somebody else has deleted.
            self.debts = Arc::default();
            self.progress.caught_up(asked_at);
            self.let_demotion_pass(connection, (reader, &listing.snapshot.life)).await?;
            polls.finished(listing.snapshot);
        } else if own == 0 {
            self.progress.set_obstacle(Some("the backlog of another shard comes first".to_owned()));
            sleep(PAUSE_MAX).await;
        }
        Ok(())
    }

    /// Runs the listed transactions that belong to this shard, deletes their rows, and returns their number. It returns
    /// `None` if the store has lost the right to go on.
    async fn drain(
        &mut self,
        connection: &mut dyn Connection,
        listing: &Listing,
        listed_at: Instant,
    ) -> Result<Option<usize>, String> {
        let (mut rest, mut own, mut attempts) = (&listing.waiting[..], 0, Attempts::default());
        while let Some(first) = rest.first() {
            let Some(reader) = self.reader(connection).await? else { return Ok(None) };
            let fence = (&*reader, &*listing.snapshot.life);
            self.let_demotion_pass(connection, fence).await?;
            if self.gateway.coordinator.is_read_only() {
                return Ok(None);
            }
            let age = u64::try_from(listing.now.saturating_sub(first.id.began_at)).unwrap_or(0);
            self.progress.reached(Duration::from_micros(age) + listed_at.elapsed());
            let taken = next_batch(rest, self.batch_len);
            // The rows are read again for each attempt, since another site or an operator may have taken them meanwhile.
            let transactions = self.fetch(connection, taken, attempts.refusal.as_deref()).await?;
            match self.attempt(&transactions).await {
                Ok(done) => {
                    self.settle(connection, fence, &transactions, &done).await?;
                    self.count_failed(connection).await?;
                    self.progress.set_obstacle(None);
                    self.batch_len = BATCH_LEN_MAX.min(2 * self.batch_len);
                    self.pause = PAUSE_MIN;
                    attempts = Attempts::default();
                    own += transactions.len();
                    rest = &rest[taken.len()..];
                }
                Err(setback) => {
                    // A part of the batch, or all of it, may have receipts by now.
                    self.is_settled = false;
                    self.batch_len = taken.len().div_ceil(2);
                    let lone = transactions.first().filter(|_| taken.len() == 1);
                    attempts = self.overcome(setback, lone, attempts, listing.now).await;
                }
            }
        }
        Ok(Some(own))
    }

    /// Reads the commands of the `taken` transactions, and returns those transactions that belong to this shard.
    async fn fetch(
        &self,
        connection: &mut dyn Connection,
        taken: &[Waiting],
        refusal: Option<&str>,
    ) -> Result<Arc<[Transaction]>, String> {
        let fits = |waiting: &Waiting| waiting.bytes <= TRANSACTION_BYTES_MAX;
        let ids = Vec::from_iter(taken.iter().filter(|waiting| fits(waiting)).map(|waiting| waiting.id));
        let mut fetched = connection.fetch(&ids).await?.into_iter();
        let (partitions, mut transactions) = (self.shard.coordinator.partitions(), Vec::new());
        for waiting in taken {
            let (rows, bytes, refusal) = match fits(waiting) {
                true => (fetched.next().unwrap_or_default(), waiting.bytes, refusal.map(str::to_owned)),
                false => (Vec::new(), 0, Some(format!("ERR it has over {TRANSACTION_BYTES_MAX} bytes"))),
            };
            let (partition, is_gone) = (batch::partition_of(&rows), rows.is_empty() && fits(waiting));
            if partitions.has(partition) && !is_gone {
                transactions.push(Transaction { id: waiting.id, rows, bytes, partition, refusal });
            }
        }
        Ok(transactions.into())
    }

    async fn attempt(&self, transactions: &Arc<[Transaction]>) -> Result<Vec<Done>, Setback> {
        if transactions.is_empty() {
            return Ok(Vec::new());
        }
        let (config, time) = (
            &self.gateway.config,
            if self.outbox.schema_of_keys().is_some() { RETENTION_IN_ONE_DATABASE } else { RETENTION },
        );
        let may_trim = self.is_settled || mutants::on(Mutant::OutboxTrimUnsettled);
        let retention = Retention {
            millis: may_trim.then_some(time.as_millis() as i64),
            len_max: config.collection_len_max,
            bytes_max: config.collection_bytes_max,
        };
        // A panic must end only this task. Otherwise the same row would stop each frontend that takes over.
        let (gateway, shard) = (self.gateway.clone(), self.shard.clone());
        let run = batch::run(gateway, shard, transactions.clone(), retention, self.debts.clone());
        match AbortOnDropHandle::new(tokio::spawn(run.boxed())).await {
            Ok(Err(Setback::Uncertain)) if mutants::on(Mutant::OutboxUncertainDeleted) => Ok(Vec::new()),
            Ok(result) => result,
            Err(_) => Err(Setback::Unclear("ERR a panic, which the frontend's log shows".to_owned())),
        }
    }

    /// Deletes the rows of transactions whose outcomes are durable, and records the commands that have failed.
    async fn settle(
        &mut self,
        connection: &mut dyn Connection,
        (reader, life): (&str, &str),
        transactions: &[Transaction],
        done: &[Done],
    ) -> Result<(), String> {
        if transactions.is_empty() {
            return Ok(());
        }
        let failed =
            transactions.iter().zip(done).flat_map(|(it, done)| done.outcome.failed_rows(it.id, &it.rows));
        let (failed, ids) = (Vec::from_iter(failed), Vec::from_iter(transactions.iter().map(|it| it.id)));
        let new =
            |has_failed| done.iter().filter(|it| it.is_new && it.outcome.has_failed() == has_failed).count();
        progress::count(new(false), new(true));
        connection.settle(reader, life, &ids, &failed).await?;
        self.debts.forget(&ids);
        Ok(())
    }

    /// Prepares the next attempt after a failed one, and waits if that may help. `lone` is the transaction if there was
    /// only one, and `listed_at` is the database's time at which it was listed.
    async fn overcome(
        &mut self,
        setback: Setback,
        lone: Option<&Transaction>,
        earlier: Attempts,
        listed_at: i64,
    ) -> Attempts {
        let refuse = |reason| Attempts { refusal: Some(reason), unclear_since: None };
        let (obstacle, next) = match (setback, lone) {
            (Setback::Passing(cause), _) => (cause, Attempts::default()),
            (Setback::Uncertain, _) => {
                ("the workers have not confirmed a commit in time".to_owned(), Attempts::default())
            }
            (Setback::Lasting(_) | Setback::Unclear(_), None) => return Attempts::default(),
            // A script meets full indexes only when it writes a document.
            (Setback::Unclear(_), Some(_)) if self.gateway.indexes.are_full() => {
                ("the search indexes are full".to_owned(), Attempts::default())
            }
            // Its refusal used no key but the receipts, so the fault is theirs.
            (Setback::Lasting(error), Some(lone)) if lone.refusal.is_some() => {
                tracing::error!(
                    error,
                    "the outbox's receipts are unusable; waiting transactions fail as uncertain"
                );
                let lost_until = listed_at.max(lone.id.began_at);
                let replaced =
                    batch::replace_receipts(&self.shard.coordinator, lone.partition, lost_until).await;
                let cause = replaced
                    .map_or_else(|it| it.line().into_owned(), |()| "receipts were damaged".to_owned());
                (cause, Attempts::default())
            }
            (Setback::Lasting(error), Some(_)) => return refuse(error),
            (Setback::Unclear(error), Some(_)) => {
                let since = earlier.unclear_since.unwrap_or_else(Instant::now);
                if since.elapsed() >= UNCLEAR_TIMEOUT {
                    return refuse(error);
                }
                // The error may be a script's own text, which must not be shown.
                let cause = "a transaction lacks memory, or has caused a panic".to_owned();
                (cause, Attempts { unclear_since: Some(since), refusal: None })
            }
        };
        self.progress.set_obstacle(Some(obstacle));
        self.back_off().await;
        next
    }

    async fn back_off(&mut self) {
        sleep(self.pause).await;
        self.pause = PAUSE_MAX.min(2 * self.pause);
    }
}

/// Returns the transactions at the front of `waiting` that make the next batch: at least one, and at most `len_max`.
fn next_batch(waiting: &[Waiting], len_max: usize) -> &[Waiting] {
    let mut bytes = 0usize;
    let fitting = waiting.iter().take(len_max).take_while(|it| {
        bytes = bytes.saturating_add(it.bytes);
        bytes <= BATCH_BYTES_MAX
    });
    &waiting[..fitting.count().max(1)]
}
