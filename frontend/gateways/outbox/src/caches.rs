//! Runs the commands that a SQL transaction has sent to caches.
//!
//! A cache cannot share a transaction with a receipt. So these commands form a MULTI of their own, which runs once the
//! others are durable. It is *owed* only by a relay that has found the transaction without a receipt. If that relay's
//! tenure ends first, the next one begins with empty caches, in which the commands would have left nothing either.
//!
//! A MULTI that only deletes runs first instead, since a cache's keys may vanish at any time. So a job never sees a key
//! that its own transaction has deleted, and such transactions still share a commit.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tercet_commands::Reply;
use tercet_coordinator::Coordinator;
use tercet_runner::atomic;
use tercet_session::outbox::{Reach, Sender};

use crate::batch::{Setback, Transaction};
use crate::receipts::Outcome;
use crate::{Row, TransactionId};

/// The positions of a transaction's commands, by the MULTI in which they run.
#[derive(Default)]
pub(crate) struct Division {
    pub(crate) durable: Vec<u32>,
    pub(crate) cached: Vec<u32>,
    /// Whether one of the `cached` commands does more than delete.
    pub(crate) writes_cache: bool,
}

impl Division {
    pub(crate) fn of(sender: &Sender, rows: &[Row]) -> Self {
        let mut division = Self::default();
        for (place, row) in (0..).zip(rows) {
            match sender.reach(row.database, &row.words) {
                Reach::Store => division.durable.push(place),
                Reach::Everything => {
                    // The earlier commands for caches would run after the flush that has to undo them.
                    division = Self { durable: division.durable, ..Self::default() };
                    division.durable.push(place);
                }
                reach @ (Reach::Cache | Reach::CacheDeletion) => {
                    division.cached.push(place);
                    division.writes_cache |= reach == Reach::Cache;
                }
            }
        }
        division
    }

    /// Whether the `next` transaction can share this one's commit without overtaking its writes to a cache.
    pub(crate) fn may_share_commit_with(&self, next: &Self) -> bool {
        !self.writes_cache || next.writes_cache && next.durable.is_empty()
    }
}

/// The transactions whose commands for caches one relay owes, or has run, until their rows are deleted.
#[derive(Default)]
pub(crate) struct Debts(Mutex<BTreeMap<TransactionId, Option<Outcome>>>);

impl Debts {
    /// Records that a transaction's commands are owed: it had no receipt, or they only delete.
    pub(crate) fn incur(&self, transaction: TransactionId) {
        self.0.lock().entry(transaction).or_default();
    }

    /// Forgets transactions whose rows are gone.
    pub(crate) fn forget(&self, transactions: &[TransactionId]) {
        let mut debts = self.0.lock();
        transactions.iter().for_each(|id| _ = debts.remove(id));
    }

    /// Runs the commands at these `places` of a transaction, if they are still owed, and returns their errors. Unlike a
    /// full store, a full cache makes nobody wait.
    pub(crate) async fn pay(
        &self,
        sender: &mut Sender,
        coordinator: &Coordinator,
        transaction: &Transaction,
        places: &[u32],
    ) -> Result<Outcome, Setback> {
        let debt = self.0.lock().get(&transaction.id).cloned();
        let outcome = match debt {
            None => return Ok(Outcome::default()),
            Some(Some(outcome)) => return Ok(outcome),
            Some(None) => match Box::pin(run(sender, coordinator, transaction, places)).await {
                Ok(outcome) => outcome,
                Err(passing @ Setback::Passing(_)) => return Err(passing),
                Err(Setback::Lasting(reason) | Setback::Unclear(reason)) => Outcome::of_all(places, &reason),
                Err(Setback::Uncertain) => {
                    Outcome::of_all(places, "UNCERTAIN the cache may or may not have changed")
                }
            },
        };
        self.0.lock().insert(transaction.id, Some(outcome.clone()));
        Ok(outcome)
    }
}

async fn run(
    sender: &mut Sender,
    coordinator: &Coordinator,
    transaction: &Transaction,
    places: &[u32],
) -> Result<Outcome, Setback> {
    if let Some(reason) = &transaction.refusal {
        return Err(Setback::Lasting(reason.clone()));
    }
    let rows = places.iter().map(|place| &transaction.rows[*place as usize]);
    let commands = rows.map(|row| sender.check(row.database, row.words.clone())).collect::<Result<_, _>>();
    let commands = commands.map_err(|refusal| Setback::Lasting(refusal.line().into_owned()))?;
    let program = sender.prepare(commands).await?;
    let reply = Box::pin(atomic::execute(coordinator.clone(), program)).await?.durable().await?;
    let Reply::Array(replies) = reply else { unreachable!("the MULTI watches no key") };
    Ok(Outcome::of_replies(places, &replies))
}
