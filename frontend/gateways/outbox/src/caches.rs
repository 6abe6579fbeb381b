//! Runs the commands that a SQL transaction has sent to caches.
//!
//! A cache cannot share a transaction with a receipt. So these commands form a MULTI of their own, which runs once the
//! others are durable. It is *owed* only by a relay that has found the transaction without a receipt. If that relay's
//! tenure ends first, the next one begins with empty caches, in which the commands would have left nothing either.
//!
//! A MULTI that only deletes runs first instead, since a cache's keys may vanish at any time. So a job never sees a key
//! that its own transaction has deleted, and such transactions still share a commit.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tercet_commands::Reply;
use tercet_coordinator::Coordinator;
use tercet_runner::atomic;
use tercet_session::outbox::{Checked, Reach, Sender};

use crate::TransactionId;
use crate::batch::{Setback, Transaction};
use crate::receipts::Outcome;

/// The commands of a MULTI for caches, each with its position in its transaction unless the relay has added it.
pub(crate) type CacheMulti = Arc<[(Option<u32>, Checked)]>;

/// A transaction's commands, by the MULTI in which they run.
#[derive(Default)]
pub(crate) struct Division {
    /// The durable commands, each with its position.
    pub(crate) durable: Vec<(u32, Checked)>,
    /// The commands for caches, if they only delete.
    pub(crate) before: Option<CacheMulti>,
    /// The commands for caches, if one of them does more.
    pub(crate) after: Option<CacheMulti>,
}

impl Division {
    pub(crate) fn of(sender: &Sender, commands: Vec<Checked>) -> Self {
        let (mut durable, mut cached, mut writes_cache) = (Vec::new(), Vec::new(), false);
        for (place, command) in (0..).zip(commands) {
            writes_cache |= command.reach == Reach::Cache;
            // The earlier writes to caches run after the FLUSHALL that has to undo them, so their MULTI repeats it.
            if command.reach == Reach::Everything && writes_cache {
                cached.extend(sender.flushes_of_caches().map(|flush| (None, flush)));
            }
            match command.reach {
                Reach::Store | Reach::Everything => durable.push((place, command)),
                Reach::Cache | Reach::CacheDeletion => cached.push((Some(place), command)),
            }
        }
        let cached = (!cached.is_empty()).then(|| CacheMulti::from(cached));
        let (before, after) = if writes_cache { (None, cached) } else { (cached, None) };
        Self { durable, before, after }
    }

    /// Whether the `next` transaction can share this one's commit without overtaking its writes to a cache.
    pub(crate) fn may_share_commit_with(&self, next: &Self) -> bool {
        self.after.is_none() || next.after.is_some() && next.durable.is_empty()
    }
}

#[derive(Clone)]
enum Debt {
    Owed(CacheMulti),
    Paid(Outcome),
}

/// The transactions whose commands for caches one relay owes, or has run, until their rows are deleted.
#[derive(Default)]
pub(crate) struct Debts(Mutex<BTreeMap<TransactionId, Debt>>);

impl Debts {
    /// Records that a transaction's commands are owed: it had no receipt, or they only delete.
    pub(crate) fn incur(&self, transaction: TransactionId, commands: &CacheMulti) {
        self.0.lock().entry(transaction).or_insert_with(|| Debt::Owed(commands.clone()));
    }

    /// Forgets transactions whose rows are gone.
    pub(crate) fn forget(&self, transactions: &[TransactionId]) {
        let mut debts = self.0.lock();
        transactions.iter().for_each(|id| _ = debts.remove(id));
    }

    /// Runs a transaction's commands for caches, if they are still owed, and returns their errors. Unlike a full store, a
    /// full cache makes nobody wait.
    pub(crate) async fn pay(
        &self,
        sender: &mut Sender,
        coordinator: &Coordinator,
        transaction: &Transaction,
    ) -> Result<Outcome, Setback> {
        let debt = self.0.lock().get(&transaction.id).cloned();
        let commands = match debt {
            None => return Ok(Outcome::default()),
            Some(Debt::Paid(outcome)) => return Ok(outcome),
            Some(Debt::Owed(commands)) => commands,
        };
        let places = Vec::from_iter(commands.iter().filter_map(|(place, _)| *place));
        let outcome = match Box::pin(run(sender, coordinator, transaction, &commands)).await {
            Ok(replies) => Outcome::of_replies(&places, &replies),
            Err(passing @ Setback::Passing(_)) => return Err(passing),
            Err(Setback::Lasting(reason) | Setback::Unclear(reason)) => Outcome::of_all(&places, &reason),
            Err(Setback::Uncertain) => {
                Outcome::of_all(&places, "UNCERTAIN the cache may or may not have changed")
            }
        };
        self.0.lock().insert(transaction.id, Debt::Paid(outcome.clone()));
        Ok(outcome)
    }
}

/// Runs the `commands`, and returns the replies to those that the transaction has sent.
async fn run(
    sender: &mut Sender,
    coordinator: &Coordinator,
    transaction: &Transaction,
    commands: &CacheMulti,
) -> Result<Vec<Reply>, Setback> {
    if let Some(reason) = &transaction.refusal {
        return Err(Setback::Lasting(reason.clone()));
    }
    let all = Vec::from_iter(commands.iter().map(|(_, command)| command.clone()));
    let program = sender.prepare(all).await?;
    let reply = Box::pin(atomic::execute(coordinator.clone(), program)).await?.durable().await?;
    let Reply::Array(replies) = reply else { unreachable!("the MULTI watches no key") };
    Ok(replies
        .into_iter()
        .zip(commands.iter())
        .filter_map(|(reply, (place, _))| place.map(|_| reply))
        .collect())
}
