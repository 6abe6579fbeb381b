//! Scrubs a stable partition: the replicas read every row and piece, and what is damaged or missing is repaired
//! from the others. See `docs/protocol/damage.md#scrubs`.
//!
//! ```text
//! a row without a checksum      gets that of the majority's bytes, which exposes a copy that differs
//! a damaged or missing row      is repaired as in any comparison
//! damaged or unchecked pieces   are sent again
//! a damaged row that only one replica has, and a hole, need a fence first
//! ```

use std::collections::{BTreeMap, BTreeSet};

use futures_channel::oneshot;
use tercet_common::damage::Condition;
use tercet_common::sync::{DigestEntry, Mending};
use tercet_common::{Checksum, KeyHash, Promise, SyncRequest, WorkerIx};
use tercet_ring::quorum::majority;

use super::compare::{Compared, differs, settle, settle_flush};
use super::in_doubt::{Owner, prepare_all};
use super::stretch::{Across, START, Stretch, across};
use super::verify::{tally, verify};
use super::{HASHES_MAX, HealError, OpError, Part, Scope, Stable, fetch, look, order};

/// The maximum number of rounds of repair that a scrub spends on a key. One key may need a
/// checksum, then a new row, and then new pieces.
const ROUNDS_MAX: u32 = 4;

/// The result of a scrub.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Scrubbed {
    /// The counts of rows that the scrub read and repaired. Repairs of rows that a replica had
    /// merely missed are included.
    pub compared: Compared,
    /// The number of damaged copies and holes that the scrub found on each worker.
    pub found: BTreeMap<WorkerIx, u64>,
    /// The number of defects that remain after the scrub: damaged copies, holes, keys whose copies
    /// all disagree, and old rows that are still missing.
    pub left: u64,
}

/// Has the replicas of a partition read all their rows and pieces, and repairs damaged or missing
/// ones from the other replicas. All replicas must answer. `done` records progress even after an
/// error.
pub async fn scrub<O: Owner>(owner: &O, group: &Stable, done: &mut Scrubbed) -> Result<(), HealError> {
    let Scope { partition, epoch } = group.scope();
    for worker in &group.replicas {
        order(owner, *worker, SyncRequest::CheckFiles { partition, epoch }).await?;
    }
    let before = look(owner, group.scope(), &group.replicas, &[]).await?;
    settle_flush(owner, group, before.iter().map(|part| (part.worker, &part.state)), &mut done.compared)
        .await?;
    let mut run = Run { owner, group, fence: None, unfilled: BTreeSet::new(), done };
    let holed = Vec::from_iter(before.iter().filter(|part| !part.state.holes.is_empty()));
    if !holed.is_empty() {
        run.fence().await?;
    }
    let mut next = Some(START);
    while let Some(from) = next {
        let stretch = Stretch::read(owner, group.scope(), &group.replicas, from).await?;
        next = stretch.next;
        run.stretch(stretch.parts).await?;
    }
    for Part { worker, state, .. } in holed {
        let holes = state.holes.ranges.len() as u64;
        *run.done.found.entry(*worker).or_default() += holes;
        // Where every replica has a hole, nobody knows what is lost.
        let is_everywhere = |hash| before.iter().all(|part| part.state.holes.contains(hash));
        if run.unfilled.contains(worker)
            || before.iter().flat_map(|part| part.state.holes.starts()).any(is_everywhere)
        {
            run.done.left += holes;
        } else {
            run.mend(*worker, Mending { closes: Some(state.holes.generation), ..Mending::default() }).await?;
        }
    }
    Ok(())
}

struct Run<'a, O> {
    owner: &'a O,
    group: &'a Stable,
    /// The promise by which this scrub has shut out earlier puts, once it has. All replicas have
    /// made it, and had stored nothing above it.
    fence: Option<Promise>,
    /// The workers that may still lack a version that they lost in a hole.
    unfilled: BTreeSet<WorkerIx>,
    done: &'a mut Scrubbed,
}

impl<O: Owner> Run<'_, O> {
    /// Has all replicas promise a new term, so that no earlier put can still land: a damaged
    /// replica may have acknowledged such a put, and one more copy would then make it chosen. Also
    /// raises all replicas' GC thresholds to the highest, which stands in for any lost tombstones.
    async fn fence(&mut self) -> Result<(), HealError> {
        let (Scope { partition, epoch }, (tell, told)) = (self.group.scope(), oneshot::channel());
        self.owner.in_core(partition, move |core| core.renew_term(partition, || _ = tell.send(()))).await?;
        told.await.map_err(|_| HealError::NotOwned)?;
        let promise = self.owner.owner_view(partition).ok_or(HealError::NotOwned)?.promise;
        if promise.epoch != epoch {
            return Err(HealError::Moved);
        }
        if prepare_all(self.owner, self.group, promise).await?.promise() > promise {
            return Err(HealError::NotOwned);
        }
        let parts = look(self.owner, self.group.scope(), &self.group.replicas, &[]).await?;
        let gc_threshold = parts.iter().map(|part| part.state.gc_threshold).max().unwrap_or_default();
        for part in parts.iter().filter(|part| part.state.gc_threshold < gc_threshold) {
            self.mend(part.worker, Mending { gc_threshold, ..Mending::default() }).await?;
        }
        self.fence = Some(promise);
        Ok(())
    }

    async fn mend(&self, worker: WorkerIx, mending: Mending) -> Result<(), HealError> {
        let Scope { partition, epoch } = self.group.scope();
        order(self.owner, worker, SyncRequest::Mend { partition, epoch, mending }).await
    }

    async fn stretch(&mut self, mut parts: Vec<Part>) -> Result<(), HealError> {
        verify(self.owner, self.group.scope(), &mut parts).await?;
        self.done.compared.rows += parts.iter().map(|part| part.entries.len() as u64).max().unwrap_or(0);
        let tombstones = |part: &Part| part.entries.iter().filter(|entry| entry.tombstone).count() as u64;
        self.done.compared.tombstones += parts.iter().map(tombstones).max().unwrap_or(0);
        for hashes in needing_work(&parts).chunks(HASHES_MAX) {
            self.keys(hashes.to_vec()).await?;
        }
        Ok(())
    }

    /// Works on some keys until their copies are intact and equal, or the rounds are used up.
    async fn keys(&mut self, mut hashes: Vec<KeyHash>) -> Result<(), HealError> {
        let mut counted = BTreeSet::new();
        for round in 0..=ROUNDS_MAX {
            let mut parts = look(self.owner, self.group.scope(), &self.group.replicas, &hashes).await?;
            verify(self.owner, self.group.scope(), &mut parts).await?;
            for (worker, _) in damaged(&parts).filter(|(worker, entry)| counted.insert((*worker, entry.hash)))
            {
                *self.done.found.entry(worker).or_default() += 1;
            }
            hashes = needing_work(&parts);
            if hashes.is_empty() || round == ROUNDS_MAX {
                self.leave(&parts);
                break;
            }
            self.mend_rows(&parts).await?;
            self.share_checksums(&parts).await?;
            self.mend_pieces(&parts).await?;
            match settle(self.owner, self.group, hashes.clone(), true, &mut self.done.compared).await {
                // A transaction holds a key, and will put it.
                Err(HealError::Rewrite(OpError::Busy(_))) => {}
                outcome => outcome?,
            }
            if round == 1 && self.fence.is_none() && damaged(&parts).next().is_some() {
                self.fence().await?;
            }
        }
        Ok(())
    }

    /// Counts the defects in `parts` that the scrub could not repair, and notes the workers whose
    /// holes must therefore stay open.
    fn leave(&mut self, parts: &[Part]) {
        self.done.left += damaged(parts).count() as u64;
        // A key is disputed if its rows have no checksum, and no two of them agree.
        let is_disputed = |(hash, across): &(KeyHash, Across)| {
            across.iter().flatten().all(|entry| entry.condition.unchecked().is_some())
                && tally(parts, *hash, across, true).voters.len() < majority(parts.len())
        };
        self.done.left += across(parts).filter(is_disputed).count() as u64;
        for (hash, across) in across(parts).filter(|(hash, across)| differs(parts, *hash, across)) {
            let ballot = |entry: &Option<DigestEntry>| entry.map_or_default(|entry| entry.ballot);
            let lacking = parts
                .iter()
                .zip(&across)
                .filter(|(part, entry)| part.state.holes.may_hide(hash, ballot(entry)));
            // A version below the GC threshold is not on its way to that replica.
            let newest = across.iter().flatten().max_by_key(|entry| entry.ballot).filter(|it| !it.tombstone);
            let has_lost = |(part, entry): &(&Part, &Option<DigestEntry>)| {
                entry.is_none() && newest.is_some_and(|newest| newest.ballot <= part.state.gc_threshold)
            };
            self.done.left += parts.iter().zip(&across).filter(has_lost).count() as u64;
            self.unfilled.extend(lacking.map(|(part, _)| part.worker));
        }
    }

    /// Gives rows without a checksum the one that a majority agrees on. Once the scrub has fenced
    /// the partition, it also discards damaged rows that a majority knows nothing of.
    async fn mend_rows(&self, parts: &[Part]) -> Result<(), HealError> {
        for (nth, part) in parts.iter().enumerate() {
            let mut mending = Mending { fence: self.fence.unwrap_or_default(), ..Mending::default() };
            for (hash, across) in across(parts) {
                let Some(own) = across[nth] else { continue };
                mending.checksums.extend(agreed_sum(own, &across).map(|sum| (hash, own.ballot, sum)));
                let is_stray = !across.iter().flatten().any(|entry| entry.condition.is_readable())
                    && tally(parts, hash, &across, true).sources.len() >= majority(parts.len());
                mending.discard.extend((is_stray && self.fence.is_some()).then_some((hash, own.ballot)));
            }
            if !mending.checksums.is_empty() || !mending.discard.is_empty() {
                self.mend(part.worker, mending).await?;
            }
        }
        Ok(())
    }

    /// Gives each row that has no checksum the checksum of another replica's copy of the same
    /// version.
    async fn share_checksums(&self, parts: &[Part]) -> Result<(), HealError> {
        for (hash, across) in across(parts) {
            let holders =
                || parts.iter().zip(&across).filter_map(|(part, entry)| Some((part.worker, (*entry)?)));
            for (worker, own) in holders().filter(|(_, own)| own.condition.unchecked().is_some()) {
                let Some((source, _)) =
                    holders().find(|(_, other)| other.ballot == own.ballot && has_checksum(other))
                else {
                    continue;
                };
                let row = fetch(self.owner, self.group.scope(), source, &[hash], true).await?.pop().flatten();
                let checksums = Vec::from_iter(row.and_then(|row| Some((hash, row.ballot, row.checksum?))));
                self.mend(worker, Mending { checksums, ..Mending::default() }).await?;
            }
        }
        Ok(())
    }

    async fn mend_pieces(&self, parts: &[Part]) -> Result<(), HealError> {
        for part in parts {
            for entry in part.entries.iter().filter(|entry| {
                matches!(entry.condition, Condition::DamagedPieces | Condition::UncheckedPieces)
            }) {
                let row = fetch(self.owner, self.group.scope(), part.worker, &[entry.hash], true)
                    .await?
                    .pop()
                    .flatten();
                let Some((body, row)) = row.and_then(|row| Some((row.content.body()?, row))) else {
                    continue;
                };
                // A version that only this replica has is no use without its pieces.
                if body.id.is_obsolete() || !self.owner.provide(part.worker, &row.key, body).await {
                    // The next round shows whether it helped.
                    let _ = self.owner.rewrite(row.key).await;
                }
            }
        }
        Ok(())
    }
}

fn damaged(parts: &[Part]) -> impl Iterator<Item = (WorkerIx, &DigestEntry)> {
    let entries = parts.iter().flat_map(|part| part.entries.iter().map(|entry| (part.worker, entry)));
    entries.filter(|(_, entry)| entry.condition.flaw().is_some())
}

/// The hashes of the keys that have a damaged or unchecked copy, or whose copies differ.
fn needing_work(parts: &[Part]) -> Vec<KeyHash> {
    across(parts).filter(|(hash, across)| needs_work(parts, *hash, across)).map(|key| key.0).collect()
}

fn needs_work(parts: &[Part], hash: KeyHash, across: &[Option<DigestEntry>]) -> bool {
    across.iter().flatten().any(|entry| !matches!(entry.condition, Condition::Intact | Condition::Unread))
        || differs(parts, hash, across)
}

fn has_checksum(entry: &DigestEntry) -> bool {
    matches!(entry.condition, Condition::Intact | Condition::UncheckedPieces)
}

/// Returns the checksum to give to `own`, a row that has none: the sum that a majority of the
/// replicas has computed for the same ballot. Returns `None` without such a majority, or if some
/// copy already has a stored checksum.
fn agreed_sum(own: DigestEntry, across: &[Option<DigestEntry>]) -> Option<Checksum> {
    own.condition.unchecked()?;
    let copies = || across.iter().flatten().filter(|entry| entry.ballot == own.ballot);
    let sums = || copies().filter_map(|entry| entry.condition.unchecked());
    let agreed = sums().find(|sum| sums().filter(|other| other == sum).count() >= majority(across.len()));
    agreed.filter(|_| !copies().any(has_checksum))
}
