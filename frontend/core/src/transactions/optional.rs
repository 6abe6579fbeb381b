//! The optional keys of a squashed pipeline, which its transaction takes only if that needs no wait.
//!
//! They are taken in order, up to the first one that is locked, expired or not in memory. The commands whose
//! keys are left out run later. The rules: `docs/protocol/transactions.md#pipelines`.

use std::sync::Arc;

use tercet_common::{Key, Row};

use super::answers::Seen;
use super::locks::suffices;
use super::working_set::{EntryId, Rank};
use super::{Cores, TransactionId, Transactions};
use crate::op::Need;

impl Transactions {
    /// Whether a transaction that has the key's lock could use its whole value without asking a worker.
    pub fn is_in_memory(&self, cores: &mut impl Cores, key: &Key) -> bool {
        match self.entries.find(key) {
            Some(at) => self.entries[at].satisfies(Need::Whole, self.wall),
            None => cores
                .with(key.partition(), |core| core.is_settled(key).then(|| core.peek(key, false))?)
                .is_some_and(|row| suffices(row.as_ref(), Need::Whole, self.wall)),
        }
    }

    /// Returns the prefix of the optional keys that a transaction with `others` keys may try to take. It ends
    /// at the size of a slice, or at a key that is paused or in another shard, and is empty while the log is
    /// down.
    fn eligible<'a>(&self, cores: &mut impl Cores, optional: &'a [Key], others: usize) -> &'a [Key] {
        let room = if self.log.is_up(cores) { self.limits.slice_keys.saturating_sub(others) } else { 0 };
        let is_open = |key: &&Key| self.names.partitions.has(key.partition()) && !self.is_paused([*key]);
        &optional[..optional.iter().take(room).take_while(is_open).count()]
    }

    /// Adds the versions of optional keys to those of a read without locks.
    pub(super) fn read_optional(
        &self,
        cores: &mut impl Cores,
        (optional, need): (&[Key], Need),
        rows: &mut Vec<Option<Arc<Row>>>,
        seen: &mut Seen,
    ) {
        let (keys, required) = (self.eligible(cores, optional, rows.len()), rows.len());
        cores.each_of(keys, |core| core.prefetch(keys));
        rows.reserve(keys.len());
        rows.extend(keys.iter().map_while(|key| self.committed_version(cores, key, need, seen)));
        cores.with(self.names.partition(), |core| core.out.counts.cached += (rows.len() - required) as u64);
    }

    /// Locks as many of a transaction's optional keys, in order, as can be granted at once. The transaction
    /// holds all its other keys already.
    pub(super) fn lock_optional(&mut self, cores: &mut impl Cores, id: TransactionId) {
        let Some(mut transaction) = self.open.remove(&id) else { return };
        let optional = transaction.optional.as_mut().map(std::mem::take).unwrap_or_default();
        for key in self.eligible(cores, &optional, transaction.keys.len()) {
            let at = self.entries.find(key).unwrap_or_else(|| self.entries.pin(cores, key.clone(), self.now));
            if !self.can_grant_at_once(cores, at, transaction.need) {
                // It may have to be unpinned again.
                self.due.push_back(at);
                break;
            }
            let entry = &mut self.entries[at];
            entry.queue.push_back((Rank::Ordinary, id));
            (entry.is_granted, entry.progress_at) = (true, self.now);
            transaction.keys.push(at);
        }
        self.open.insert(id, transaction);
    }

    /// Whether a transaction can take this key without waiting, because it is free and in memory. An expired
    /// key is left out, because its event must follow those of the earlier commands.
    fn can_grant_at_once(&mut self, cores: &mut impl Cores, at: EntryId, need: Need) -> bool {
        let (entry, wall) = (&mut self.entries[at], self.wall);
        let is_free = entry.queue.is_empty()
            && !entry.is_recovered()
            && entry.load_failure.is_none()
            && cores.with(entry.partition, |core| {
                core.is_reachable(entry.partition) && !core.has_parked(&entry.key)
            });
        if is_free && !entry.satisfies(need, wall) && !entry.is_working && entry.steps.is_empty() {
            entry.load_from_cache(cores, need);
        }
        is_free && entry.satisfies(need, wall) && entry.row().is_none_or(|row| !row.content.is_expired(wall))
    }
}
