//! One attempt to run some SQL transactions, in order, as one transaction of Tercet, or as several if they write to
//! caches. Each stores their receipts too, so an attempt can always be repeated.

use std::collections::BTreeMap;
use std::sync::Arc;

use tercet_commands::{Call, CommandError, Entry, Lookup, Reply};
use tercet_common::{Key, PartitionId};
use tercet_coordinator::memory_line::LARGE_WRITE_BYTES;
use tercet_coordinator::shards::OwnShard;
use tercet_coordinator::{Busy, Coordinator, OpError};
use tercet_core::transactions::names;
use tercet_runner::Failure;
use tercet_runner::atomic::{self, Keys};
use tercet_runner::program::{Halt, Program, Scope};
use tercet_session::command::table::TABLE;
use tercet_session::gateway::Gateway;
use tercet_session::outbox::{Checked, Obstacle, Sender};
use tercet_table::slot_of;

use crate::caches::{CacheMulti, Debts, Division};
use crate::receipts::{self, Outcome, Retention};
use crate::{Row, TransactionId};

/// A SQL transaction with its commands.
pub(crate) struct Transaction {
    pub(crate) id: TransactionId,
    pub(crate) rows: Vec<Row>,
    pub(crate) bytes: usize,
    /// The partition of the transaction's receipt, whose shard runs it.
    pub(crate) partition: PartitionId,
    /// The reason why the transaction must only get a receipt of its failure, if there is one.
    pub(crate) refusal: Option<String>,
}

/// Returns the partition of the first command that has one, or else the first partition. It depends on nothing but the
/// rows, so every frontend finds the same, however the cluster is divided.
pub(crate) fn partition_of(rows: &[Row]) -> PartitionId {
    let slot = |row: &Row| slot_of(TABLE.try_resolve(&row.words).ok()?, &row.words).ok()?;
    rows.iter().find_map(slot).map_or(PartitionId::MIN, PartitionId::of_slot)
}

/// The reason why an attempt has failed, by what may help. It speaks of the step that has failed: earlier commits of the
/// same attempt stay.
#[derive(Debug)]
pub(crate) enum Setback {
    /// The store cannot take the batch at present, and has not applied it.
    Passing(String),
    /// The batch may have been applied.
    Uncertain,
    /// The batch was not applied, and it is unknown whether the moment or the batch is to blame. Memory may be short, for
    /// example, or the batch may need more than there will ever be.
    Unclear(String),
    /// The batch was not applied, and would fail again.
    Lasting(String),
}

impl From<Obstacle> for Setback {
    fn from(obstacle: Obstacle) -> Self {
        Self::Passing(obstacle.to_string())
    }
}

impl From<Failure> for Setback {
    fn from(failure: Failure) -> Self {
        let line = failure.line().into_owned();
        match failure {
            Failure::Op(OpError::Uncertain) => Self::Uncertain,
            Failure::Op(OpError::Busy(Busy::Memory)) => Self::Unclear(line),
            Failure::Op(
                OpError::ValueTooLarge { .. }
                | OpError::TooManyElements { .. }
                | OpError::Damaged
                | OpError::OtherShard
                | OpError::MixesCache(_)
                | OpError::CacheFull,
            ) => Self::Lasting(line),
            Failure::Op(_) | Failure::Command(CommandError::ClusterDown(_)) => Self::Passing(line),
            Failure::Command(_) if is_lack_of_memory(&line) => Self::Unclear(line),
            Failure::Command(_) => Self::Lasting(line),
        }
    }
}

fn is_lack_of_memory(error: &str) -> bool {
    error.starts_with("OOM ") || error.starts_with("ERR not enough memory")
}

/// The outcome of one SQL transaction in a batch that is durable.
pub(crate) struct Done {
    pub(crate) outcome: Outcome,
    /// Whether it got that outcome in this attempt, and not from a receipt.
    pub(crate) is_new: bool,
}

/// A SQL transaction as the batch's program sees it.
struct Part {
    id: TransactionId,
    /// The key of its partition's receipts.
    receipts: Key,
    /// The program of its MULTI, or the outcome with which it is refused.
    work: Result<Program, Outcome>,
    /// The positions of the commands in that program.
    places: Vec<u32>,
    /// The commands for caches that are owed if the program runs.
    after: Option<CacheMulti>,
}

/// A SQL transaction whose commands have been checked. One that is refused has none.
struct Candidate<'a> {
    transaction: &'a Transaction,
    division: Division,
    refusal: Option<Outcome>,
}

/// Runs the transactions that have no receipt yet, and returns the outcomes of all once they are durable.
pub(crate) async fn run(
    gateway: Arc<Gateway>,
    shard: Arc<OwnShard>,
    transactions: Arc<[Transaction]>,
    retention: Retention,
    debts: Arc<Debts>,
) -> Result<Vec<Done>, Setback> {
    let mut sender = Sender::open(&gateway, &shard).await?;
    let mut candidates = Vec::with_capacity(transactions.len());
    for transaction in transactions.iter() {
        let (division, refusal) = match check(&mut sender, transaction).await {
            Ok(commands) => (Division::of(&sender, commands), None),
            Err(refusal) => (Division::default(), Some(Outcome::refused(&refusal.line()))),
        };
        candidates.push(Candidate { transaction, division, refusal });
    }
    let shares =
        |one: &Candidate<'_>, next: &Candidate<'_>| one.division.may_share_commit_with(&next.division);
    let groups = Vec::from_iter(candidates.chunk_by_mut(shares));
    let mut all = Vec::with_capacity(transactions.len());
    for group in groups {
        all.extend(Box::pin(commit(&mut sender, &shard, group, retention, &debts)).await?);
    }
    Ok(all)
}

/// Runs transactions that can share one commit.
async fn commit(
    sender: &mut Sender,
    shard: &Arc<OwnShard>,
    group: &mut [Candidate<'_>],
    retention: Retention,
    debts: &Arc<Debts>,
) -> Result<Vec<Done>, Setback> {
    sender.check_service()?;
    let (mut parts, mut bytes) = (Vec::with_capacity(group.len()), 0);
    for Candidate { transaction, division, refusal } in group.iter_mut() {
        let (places, durable): (Vec<_>, Vec<_>) = std::mem::take(&mut division.durable).into_iter().unzip();
        let work = match refusal.take() {
            None => Ok(sender.prepare(durable).await?),
            Some(refusal) => Err(refusal),
        };
        let receipts = names::outbox_receipts(transaction.partition);
        parts.push(Part { id: transaction.id, receipts, work, places, after: division.after.take() });
        bytes += transaction.bytes;
    }
    let coordinator = &shard.coordinator;
    let _room = match bytes >= LARGE_WRITE_BYTES {
        true => Some(coordinator.clone().room_for_write(bytes).await),
        false => None,
    };
    // The preparation may have taken long, and a script is not found while its shard leaves.
    sender.check_service()?;
    let _guard = shard.enter().ok_or(Failure::from(OpError::MOVING))?;
    for Candidate { transaction, division, .. } in group.iter() {
        if let Some(commands) = &division.before {
            debts.incur(transaction.id, commands);
            debts.pay(sender, coordinator, transaction).await?;
        }
    }
    let program = program(parts, retention, debts.clone());
    let mut all = Box::pin(atomic::execute(coordinator.clone(), program)).await?.durable().await?;
    for (done, Candidate { transaction, .. }) in all.iter_mut().zip(group.iter()) {
        if !done.outcome.is_refusal() {
            done.outcome.extend(debts.pay(sender, coordinator, transaction).await?);
        }
    }
    Ok(all)
}

async fn check(sender: &mut Sender, transaction: &Transaction) -> Result<Vec<Checked>, CommandError> {
    if let Some(reason) = &transaction.refusal {
        return Err(CommandError::text(reason.clone()));
    }
    let mut commands = Vec::with_capacity(transaction.rows.len());
    for row in &transaction.rows {
        commands.push(sender.check(row.database, row.words.clone())?);
        tokio::task::consume_budget().await;
    }
    sender.check_slots(&commands)?;
    Ok(commands)
}

fn program(mut parts: Vec<Part>, retention: Retention, debts: Arc<Debts>) -> Program<Vec<Done>> {
    let (mut keys, mut by_list) = (Keys::default(), BTreeMap::<Key, Vec<TransactionId>>::new());
    for part in &mut parts {
        by_list.entry(part.receipts.clone()).or_default().push(part.id);
        if let Ok(program) = &mut part.work {
            keys.extend(std::mem::take(&mut program.keys.names));
            keys.is_slow |= program.keys.is_slow;
        }
    }
    keys.extend(by_list.keys().cloned());
    let run = move |scope: &Arc<Scope>| -> Result<Vec<Done>, Halt> {
        let mut lists = BTreeMap::new();
        for (key, ids) in &by_list {
            let found = scope.draft().with_pages(|draft| {
                receipts::find(draft.look_at(key)?.as_ref().map(|entry| &entry.value), ids)
            })?;
            lists.insert(key.clone(), found);
        }
        let mut all = Vec::with_capacity(parts.len());
        for part in &mut parts {
            let known = lists.get_mut(&part.receipts).and_then(|found| found.outcomes.get_mut(&part.id));
            let known = known.expect("each transaction was searched for");
            let is_new = known.is_none();
            if is_new && let Some(commands) = &part.after {
                debts.incur(part.id, commands);
            }
            let outcome = match (known.take(), &mut part.work) {
                (Some(outcome), _) => outcome,
                (None, Err(refusal)) => refusal.clone(),
                (None, Ok(program)) => run_multi(scope, program, &part.places)?,
            };
            *known = Some(outcome.clone());
            all.push(Done { outcome, is_new });
        }
        for (key, found) in lists {
            let append = Call::update(key, move |view| found.append(view, retention).map(|()| Reply::OK));
            scope.draft().run(&mut append.with_lookup(Lookup::Silent))?;
        }
        Ok(all)
    };
    Program { keys, run: Box::new(run) }
}

fn run_multi(scope: &Arc<Scope>, program: &mut Program, places: &[u32]) -> Result<Outcome, Halt> {
    scope.check_time()?;
    let Reply::Array(replies) = (program.run)(scope)? else { unreachable!("the MULTI watches no key") };
    for reply in &replies {
        // The store may have become full since the check of its room. The command must then wait instead of failing.
        if let Reply::Error(line) = reply
            && is_lack_of_memory(line)
        {
            return Err(CommandError::text(line.clone()).into());
        }
    }
    Ok(Outcome::of_replies(places, &replies))
}

/// Overwrites a partition's damaged receipts. The transactions that began until `lost_until` are in doubt afterwards.
pub(crate) async fn replace_receipts(
    coordinator: &Coordinator,
    partition: PartitionId,
    lost_until: i64,
) -> Result<(), Failure> {
    let replace = Call::overwrite(names::outbox_receipts(partition), move |view| {
        let value = receipts::replacement(view.now().0, lost_until);
        view.set(0, Entry { value, expires_at: None, is_blessed: false });
        Ok(Reply::OK)
    });
    tercet_runner::start(coordinator, replace.with_lookup(Lookup::Silent))?.await.map(drop)
}
