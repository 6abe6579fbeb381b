//! The stored record of the SQL transactions that have run, and of their errors.
//!
//! Each partition has one hidden list, which so moves with the transactions' keys when the shards change. A batch appends
//! one [`Entry`] to the list of each partition that it writes, and old entries leave at the front.
//!
//! The list has no index. Each entry instead has the latest beginning of any transaction up to it:
//!
//! ```text
//! receipts of transactions that began at   3, 5   4   9   7, 8
//! newest                                   5      5   9   9
//! ```
//!
//! A search for a transaction that began at 6 goes backwards, and stops at the second entry. Most transactions began
//! after all others, and need one look. A clock that steps back only makes searches longer.
//!
//! Other releases read these bytes, so the tags never change their meaning.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use tercet_commands::{CommandError, Reply, View};
use tercet_common::mutants::{self, Mutant};
use tercet_common::value::{List, Value};

use crate::{FailedRows, Row, TransactionId};

/// The longest error that is kept, in bytes.
const REPLY_BYTES_MAX: usize = 512;
/// The most different errors that are kept for one transaction.
const REPLIES_MAX: usize = 16;
const NOT_KEPT: &str =
    "ERR the command has failed, but its transaction had too many different errors to keep";
const IN_DOUBT: &str =
    "UNCERTAIN the outbox's receipts were damaged, so this transaction may or may not have run";
/// The most old entries that one append removes, so that no commit is large.
const TRIMMED_MAX: usize = 64;

/// The errors of a transaction's commands. It is empty if all of them have succeeded.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Outcome {
    #[prost(message, repeated, tag = "1")]
    errors: Vec<Error>,
}

#[derive(Clone, PartialEq, Message)]
struct Error {
    #[prost(string, tag = "1")]
    reply: String,
    /// The positions of the commands that got this reply. It is empty if the reply is for the whole transaction.
    #[prost(uint32, repeated, tag = "2")]
    places: Vec<u32>,
}

impl Outcome {
    /// The outcome of a MULTI that has run the commands at the positions `ran`, and has got these replies.
    pub(crate) fn of_replies(ran: &[u32], replies: &[Reply]) -> Self {
        let mut places = BTreeMap::<String, Vec<u32>>::new();
        for (&place, reply) in ran.iter().zip(replies) {
            let Reply::Error(line) = reply else { continue };
            let line = printable(line);
            let has_room = places.len() < REPLIES_MAX || places.contains_key(&line);
            places.entry(if has_room { line } else { NOT_KEPT.to_owned() }).or_default().push(place);
        }
        Self { errors: places.into_iter().map(|(reply, places)| Error { reply, places }).collect() }
    }

    /// The outcome of a transaction of which nothing has run, for this reason.
    pub(crate) fn refused(reason: &str) -> Self {
        Self::of_whole(&format!("EXECABORT Transaction discarded because of: {reason}"))
    }

    /// The outcome of the commands at these `places`, which have all failed for one reason.
    pub(crate) fn of_all(places: &[u32], reason: &str) -> Self {
        assert!(!places.is_empty(), "that would mean the whole transaction");
        Self { errors: vec![Error { reply: printable(reason), places: places.to_vec() }] }
    }

    /// Adds the errors of further commands.
    pub(crate) fn extend(&mut self, further: Self) {
        self.errors.extend(further.errors);
    }

    /// Whether the transaction has failed as a whole.
    pub(crate) fn is_refusal(&self) -> bool {
        self.errors.iter().any(|error| error.places.is_empty())
    }

    fn of_whole(reply: &str) -> Self {
        Self { errors: vec![Error { reply: printable(reply), places: Vec::new() }] }
    }

    pub(crate) fn has_failed(&self) -> bool {
        !self.errors.is_empty()
    }

    /// Returns those of a transaction's `rows` that have failed.
    pub(crate) fn failed_rows(&self, transaction: TransactionId, rows: &[Row]) -> Vec<FailedRows> {
        let mut failed = Vec::new();
        for Error { reply, places } in &self.errors {
            let whole = places.is_empty().then_some(None);
            let single = places.iter().filter_map(|place| rows.get(*place as usize)).map(|row| Some(row.id));
            failed.extend(single.chain(whole).map(|row| FailedRows {
                transaction,
                row,
                reply: reply.clone(),
            }));
        }
        failed
    }
}

/// Escapes all but printable ASCII in a reply, and shortens it.
fn printable(reply: &str) -> String {
    let mut text = String::new();
    for c in reply.chars().take(REPLY_BYTES_MAX) {
        if c == ' ' || c.is_ascii_graphic() { text.push(c) } else { text.extend(c.escape_default()) }
    }
    text.truncate(REPLY_BYTES_MAX);
    text
}

#[derive(Clone, PartialEq, Message)]
struct Receipt {
    #[prost(int64, tag = "1")]
    began_at: i64,
    #[prost(int64, tag = "2")]
    xid: i64,
    /// It is left out if all commands have succeeded.
    #[prost(message, optional, tag = "3")]
    outcome: Option<Outcome>,
}

/// The receipts that one batch has left in one partition.
#[derive(Clone, PartialEq, Message)]
struct Entry {
    /// The time of the batch, in milliseconds by Tercet's clock.
    #[prost(int64, tag = "1")]
    ran_at: i64,
    /// Invariant: no transaction that this entry or an earlier one speaks of began later than this.
    #[prost(int64, tag = "2")]
    newest: i64,
    #[prost(message, repeated, tag = "3")]
    receipts: Vec<Receipt>,
    /// Set in the entry that has replaced a damaged list: the transactions that began until this time may have run.
    #[prost(int64, optional, tag = "4")]
    lost_until: Option<i64>,
}

impl Entry {
    fn from_bytes(bytes: Bytes) -> Result<Self, CommandError> {
        Self::decode(bytes).map_err(|_| damaged())
    }
}

fn damaged() -> CommandError {
    CommandError::fatal("ERR the outbox's receipts are damaged")
}

/// The result of a search in one partition's list.
pub(crate) struct Found {
    /// The transactions that were searched for, each with its outcome if it has run.
    pub(crate) outcomes: BTreeMap<TransactionId, Option<Outcome>>,
    /// The latest beginning of any transaction in the list. It is computed afresh, so that a time from a wrong clock
    /// leaves the list with its entry.
    newest: i64,
}

/// Searches a partition's `stored` list for the receipts of `transactions`.
pub(crate) fn find(stored: Option<&Value>, transactions: &[TransactionId]) -> Result<Found, CommandError> {
    let mut found = Found { outcomes: transactions.iter().map(|id| (*id, None)).collect(), newest: i64::MIN };
    let list = match stored {
        None => return Ok(found),
        Some(Value::List(list)) => list,
        Some(_) => return Err(damaged()),
    };
    let oldest = transactions.iter().map(|id| id.began_at).min().unwrap_or(i64::MAX);
    for bytes in list.iter().rev() {
        let entry = Entry::from_bytes(bytes)?;
        if entry.newest < oldest {
            found.newest = found.newest.max(entry.newest);
            break;
        }
        for Receipt { began_at, xid, outcome } in entry.receipts {
            found.newest = found.newest.max(began_at);
            if let Some(known @ None) = found.outcomes.get_mut(&TransactionId { began_at, xid })
                && !mutants::on(Mutant::OutboxReceiptIgnored)
            {
                *known = Some(outcome.unwrap_or_default());
            }
        }
        if let Some(lost_until) = entry.lost_until {
            found.newest = found.newest.max(lost_until);
            for (_, known) in found.outcomes.iter_mut().filter(|(id, _)| id.began_at <= lost_until) {
                known.get_or_insert_with(|| Outcome::of_whole(IN_DOUBT));
            }
        }
    }
    Ok(found)
}

/// The bounds on a list of receipts.
#[derive(Clone, Copy)]
pub(crate) struct Retention {
    /// The age in milliseconds from which entries are dropped, or `None` while their rows may still be in the outbox.
    pub(crate) millis: Option<i64>,
    /// The store's limits on any collection, beyond which the commit would be refused.
    pub(crate) len_max: usize,
    pub(crate) bytes_max: usize,
}

impl Found {
    /// Appends the outcomes to the list that was searched, which is the only key of `view`, and drops old entries. Outcomes
    /// that were found are stored again, so that they are durable with this commit and outlast their rows.
    pub(crate) fn append(&self, view: &mut View<'_>, retention: Retention) -> Result<(), CommandError> {
        let receipts = Vec::from_iter(self.outcomes.iter().filter_map(|(id, outcome)| {
            let outcome = Some(outcome.clone()?).filter(Outcome::has_failed);
            Some(Receipt { began_at: id.began_at, xid: id.xid, outcome })
        }));
        let newest = receipts.iter().map(|receipt| receipt.began_at).fold(self.newest, i64::max);
        let ran_at = view.now().0;
        let entry = Bytes::from(Entry { ran_at, newest, receipts, lost_until: None }.encode_to_vec());

        // The stored size is only known roughly, so half of the limit is left free.
        let stored_bytes = view.outline(0).map_or(0, |outline| outline.len);
        let mut excess_bytes = (stored_bytes + entry.len()).saturating_sub(retention.bytes_max / 2);
        let list = view.list_mut(0)?;
        let mut trimmed = 0;
        while let Some(first) = list.get(trimmed) {
            let (first_bytes, first) = (first.len(), Entry::from_bytes(first)?);
            let is_old = retention.millis.is_some_and(|millis| first.ran_at < ran_at.saturating_sub(millis));
            let is_in_the_way = excess_bytes > 0 || list.len() - trimmed >= retention.len_max;
            if !(is_in_the_way || is_old && trimmed < TRIMMED_MAX) {
                break;
            }
            excess_bytes = excess_bytes.saturating_sub(first_bytes);
            trimmed += 1;
        }
        list.insert(list.len(), entry);
        if trimmed > 0 {
            list.remove_range(0..trimmed);
        }
        Ok(())
    }
}

/// Returns the list that replaces a damaged one. It puts the transactions in doubt that began until `lost_until`.
pub(crate) fn replacement(ran_at: i64, lost_until: i64) -> Value {
    let entry = Entry { ran_at, newest: lost_until, receipts: Vec::new(), lost_until: Some(lost_until) };
    let mut list = List::default();
    list.insert(0, entry.encode_to_vec().into());
    Value::List(list)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tercet_commands::{Change, Limits, Random, Slot};
    use tercet_common::{PartitionId, UnixMillis};
    use tercet_core::transactions::names;

    use super::*;

    const LIMITS: Limits = Limits { value_bytes_max: usize::MAX, databases: 1, is_sharded: false };

    /// Stores receipts for these transactions, and returns the new list.
    fn record(stored: Option<Value>, ids: &[TransactionId], now: i64, retention: Retention) -> Value {
        let mut found = find(stored.as_ref(), ids).unwrap();
        found.outcomes.values_mut().for_each(|outcome| *outcome = Some(Outcome::default()));
        let entry = stored.map(|value| tercet_commands::Entry { value, expires_at: None, is_blessed: false });
        let mut slots = [Slot::whole(names::outbox_receipts(PartitionId::MIN), entry)];
        found
            .append(&mut View::new(&mut slots, UnixMillis(now), &mut Random::new(0), LIMITS), retention)
            .unwrap();
        let [slot] = slots;
        let Change::Write(entry) = slot.into_change(UnixMillis(now)) else { panic!("nothing is written") };
        entry.value
    }

    proptest! {
        #[test]
        fn exactly_the_retained_receipts_are_found_however_the_clock_runs(
            batches in prop::collection::vec(prop::collection::vec(-20..20i64, 1..4), 1..30),
            millis in 0..30i64,
            len_max in 1..40usize,
        ) {
            let retention = Retention { millis: Some(millis), len_max, bytes_max: usize::MAX };
            let ids = |xid: i64| Vec::from_iter(batches[xid as usize].iter().map(|&began_at| TransactionId { began_at, xid }));
            let (mut stored, last) = (None, batches.len() as i64 - 1);
            for now in 0..=last {
                stored = Some(record(stored, &ids(now), now, retention));
            }
            for ran_at in 0..=last {
                let is_retained = last - ran_at <= millis && last - ran_at < len_max as i64;
                for id in ids(ran_at) {
                    prop_assert_eq!(find(stored.as_ref(), &[id]).unwrap().outcomes[&id].is_some(), is_retained);
                }
            }
        }

        #[test]
        fn any_bytes_in_the_list_cause_no_panic(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let mut list = List::default();
            list.insert(0, bytes.into());
            _ = find(Some(&Value::List(list)), &[TransactionId { began_at: i64::MIN, xid: 0 }]);
        }
    }

    #[test]
    fn an_entry_keeps_its_stored_form() {
        let outcome = Some(Outcome::of_replies(&[0, 1], &[Reply::OK, Reply::Error("E".into())]));
        let receipts = vec![Receipt { began_at: 2, xid: 3, outcome }];
        let entry = Entry { ran_at: 1, newest: 2, receipts, lost_until: Some(4) };
        let stored = b"\x08\x01\x10\x02\x1a\x0e\x08\x02\x10\x03\x1a\x08\x0a\x06\x0a\x01E\x12\x01\x01\x20\x04";
        assert_eq!(entry.encode_to_vec(), stored);
    }

    #[test]
    fn errors_are_kept_short_printable_and_few_and_no_failed_command_is_left_out() {
        let replies =
            Vec::from_iter((0..100).map(|n| Reply::Error(format!("{n}\0{}", "é".repeat(999)).into())));
        let rows = Vec::from_iter((0..100).map(|id| Row { id, database: 0, words: Vec::new() }));
        let outcome = Outcome::of_replies(&Vec::from_iter(0..replies.len() as u32), &replies);
        let failed = outcome.failed_rows(TransactionId { began_at: 0, xid: 0 }, &rows);
        assert_eq!((failed.len(), outcome.errors.len()), (100, REPLIES_MAX + 1));
        let is_fit =
            |reply: &str| reply.len() <= REPLY_BYTES_MAX && reply.bytes().all(|b| (32..127).contains(&b));
        assert!(failed.iter().all(|it| is_fit(&it.reply)));
    }
}
