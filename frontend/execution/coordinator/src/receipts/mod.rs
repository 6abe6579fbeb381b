//! Makes a write safe to send again: `docs/protocol/failover.md#receipts`.
//!
//! A *receipt* is the reply of a write, stored in a hidden list by the write's own transaction. So
//! there is a receipt if and only if the write was applied (RIFL: Lee et al., SOSP 2015). This module
//! holds only functions of that list, and the runner calls them.

mod connection;
mod format;

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use tercet_commands::{Call, CommandError, Entry, Lookup, Reply, View};
use tercet_common::value::Value;
use tercet_common::{Key, UnixMillis};

pub use self::connection::{CommandOutcome, Origin, ReceiptLog};
use self::format::Receipt;
pub use self::format::{NOT_KEPT, decode as decode_reply, encode as encode_reply};

/// How long a list of receipts is kept after its last one was added, in milliseconds.
pub const LIFETIME_MS: i64 = 24 * 60 * 60 * 1_000;
/// The size in bytes of the largest reply that a receipt keeps. With a larger one, the receipt only says that
/// the command was applied.
const REPLY_BYTES_MAX: usize = 1024 * 1024;
pub const KEY_REUSED: &str = "ERR this Idempotency-Key was used for another request";

/// Identifies a command across all attempts to run it.
#[derive(Clone)]
pub enum CommandId {
    /// The command that ends at this position in the input of a relayed connection.
    Relayed { log: Arc<ReceiptLog>, position: u64, may_write: bool },
    /// An HTTP request with an `Idempotency-Key`. `earlier` is a reply that was found under another name.
    Request { key: Key, fingerprint: Bytes, earlier: Option<Arc<Reply>> },
}

impl CommandId {
    pub fn request(key: Key, fingerprint: Bytes) -> Self {
        Self::Request { key, fingerprint, earlier: None }
    }

    /// The hidden key with the command's receipts, which its transaction has to lock. `None` for a relayed
    /// command that only reads.
    pub fn key(&self) -> Option<&Key> {
        match self {
            Self::Relayed { log, may_write, .. } => may_write.then_some(&log.key),
            Self::Request { key, .. } => Some(key),
        }
    }

    /// Returns the reply of an earlier attempt of this command, if `stored`, its list of receipts, has one.
    /// Fails if the command must not run: its connection has a later generation, or its `Idempotency-Key` was
    /// used for another request.
    pub fn find_receipt(&self, stored: Option<&Entry>) -> Result<Option<Reply>, CommandError> {
        if let Self::Request { earlier: Some(reply), .. } = self {
            return Ok(Some(Reply::clone(reply)));
        }
        let Some(last) = last_receipt(stored)? else { return Ok(None) };
        match self {
            Self::Relayed { log, .. } => log.check_generation(&last).map(|()| None),
            Self::Request { fingerprint, .. } if *fingerprint == last.fingerprint => Ok(Some(last.reply())),
            Self::Request { .. } => Err(CommandError::text(KEY_REUSED)),
        }
    }

    /// Returns the call that stores the command's receipt. Returns `None` for a relayed command without
    /// effect, whose reply is only remembered until a later command stores a receipt.
    pub fn record(&self, reply: &Reply, has_effect: bool) -> Option<Call> {
        match self {
            Self::Relayed { log, position, may_write: true } if has_effect => {
                Some(log.record(Vec::from_iter(log.receipt_of(*position, reply, true))))
            }
            Self::Relayed { log, position, .. } => {
                log.remember(*position, reply);
                None
            }
            Self::Request { key, fingerprint, .. } => {
                let reply = format::encode(reply, REPLY_BYTES_MAX).unwrap_or_default();
                let receipt = Receipt { fingerprint: fingerprint.clone(), reply, ..Receipt::default() };
                Some(change_list(key, move |view| append(view, &receipt).map(|()| Reply::OK)))
            }
        }
    }
}

/// One of several relayed commands that have run in one transaction.
pub struct Finished<'a> {
    pub id: &'a CommandId,
    pub reply: Cow<'a, Reply>,
    pub has_effect: bool,
}

impl Finished<'_> {
    /// Returns the call that stores the receipts up to the last command with an effect, just as if each had
    /// run alone. Also returns the commands after that one, which are to be remembered if the transaction
    /// commits.
    pub fn record_all(all: &[Self]) -> (Option<Call>, &[Self]) {
        let Some(last) = all.iter().rposition(Self::needs_receipt) else {
            return (None, all);
        };
        let (log, _) = all[last].place();
        let receipt = |one: &Self| log.receipt_of(one.place().1, &one.reply, one.has_effect);
        (Some(log.record(all[..=last].iter().filter_map(receipt).collect())), &all[last + 1..])
    }

    /// Whether the command's own transaction has to store a receipt.
    pub fn needs_receipt(&self) -> bool {
        self.has_effect && self.id.key().is_some()
    }

    /// Keeps the reply, to be stored with the connection's next receipt.
    pub fn remember(&self) {
        let (log, position) = self.place();
        log.remember(position, &self.reply);
    }

    fn place(&self) -> (&Arc<ReceiptLog>, u64) {
        match self.id {
            CommandId::Relayed { log, position, .. } => (log, *position),
            CommandId::Request { .. } => unreachable!("an HTTP request with a receipt runs alone"),
        }
    }
}

fn change_list(
    key: &Key,
    change: impl FnMut(&mut View<'_>) -> Result<Reply, CommandError> + Send + 'static,
) -> Call {
    Call::update(key.clone(), change).with_lookup(Lookup::Silent)
}

fn last_receipt(stored: Option<&Entry>) -> Result<Option<Receipt>, CommandError> {
    let Some(Entry { value: Value::List(list), .. }) = stored else { return Ok(None) };
    list.get(list.len().saturating_sub(1)).map(Receipt::from_bytes).transpose()
}

fn append(view: &mut View<'_>, receipt: &Receipt) -> Result<(), CommandError> {
    let list = view.list_mut(0)?;
    list.insert(list.len(), receipt.to_bytes());
    view.set_expiry(0, Some(UnixMillis(view.now().0 + LIFETIME_MS)));
    Ok(())
}
