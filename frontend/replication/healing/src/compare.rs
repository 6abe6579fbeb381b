//! Compares and repairs the replicas of a partition in a stable epoch, for all keys or for some.
//!
//! ```text
//! summaries, side by side      equal: on to the next stretch. They are left out while requests must be short
//! digests of the stretch       the hashes at which the replicas differ
//! look at these once more      what was only being written is equal by now
//! for each that still differs
//!   a majority holds the highest ballot   → fetched once, given to those who lack it
//!   no majority does                      → the owner puts the highest again under a fresh ballot
//! ```
//!
//! Keys that the owner is writing are skipped and reported as unsettled. Each such put ends within
//! its deadline, and then the replicas are equal or the key is in the repair queue.
//!
//! **Flushes.** A flush that a majority holds is chosen, and is sent to the other replicas before
//! any row is compared. A flush that only a minority holds cannot be spread: at its own ballot it
//! would hide keys that the owner has read since, and at a fresh ballot it would delete later
//! writes. So the affected keys are rewritten instead. The replicas then hold the same rows above
//! different flush ballots.
//!
//! **Collected tombstones.** A replica with no row and a GC threshold at or above a tombstone's ballot
//! does not need that tombstone, because no older version can return there. This does not count as
//! a difference; [`super::collect`] removes the remaining copies.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use smallvec::SmallVec;
use tercet_common::message::Refusal;
use tercet_common::sync::{DigestEntry, PartitionState, Summary};
use tercet_common::{Ballot, Key, KeyHash, Row, SyncReply, SyncRequest};
use tercet_core::WorkerIx;
use tercet_ring::quorum::majority;

use super::stretch::{START, Stretch, across};
use super::{
    CALLS_AT_ONCE, ChosenFlush, HASHES_MAX, HealError, OpError, Part, Peers, Scope, Stable, Unanswered, ask,
    fetch, look, verify,
};

/// How many times a key that is being written is checked before it is reported as unsettled.
const ATTEMPTS_MAX: u32 = 3;

/// The counts and findings of a comparison of replicas, including the repairs that it made.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Compared {
    /// The number of rows compared, tombstones included. Each range of key hashes is counted on the
    /// replica that has most.
    pub rows: u64,
    pub tombstones: u64,
    /// The number of ranges of key hashes that were compared key by key because the replicas differed.
    pub stretches_read: u64,
    /// The number of rows sent to replicas that lacked them. `bytes` is their total size.
    pub replicated: u64,
    pub bytes: u64,
    /// The number of keys that the owner has put again under a fresh ballot.
    pub rewritten: u64,
    pub flushes: u64,
    /// The hashes of keys that differ between the replicas, but were left alone because they are
    /// being written.
    pub unsettled: Vec<KeyHash>,
    /// The hashes of keys that differ between the replicas, and have too few intact copies to be
    /// put again.
    pub damaged: Vec<KeyHash>,
    /// The replicas that have refused a row for lack of disk space. They are sent no further values, but still get
    /// tombstones, which make room.
    pub out_of_room: BTreeSet<WorkerIx>,
}

impl Compared {
    /// Returns whether the comparison found the replicas equal: it repaired nothing, and left no
    /// key unsettled or damaged.
    pub fn was_equal(&self) -> bool {
        self.replicated + self.rewritten + self.flushes == 0
            && self.unsettled.is_empty()
            && self.damaged.is_empty()
    }

    pub fn add(&mut self, other: Self) {
        self.rows += other.rows;
        self.tombstones += other.tombstones;
        self.stretches_read += other.stretches_read;
        self.replicated += other.replicated;
        self.bytes += other.bytes;
        self.rewritten += other.rewritten;
        self.flushes += other.flushes;
        self.unsettled.extend(other.unsettled);
        self.damaged.extend(other.damaged);
        self.out_of_room.extend(other.out_of_room);
    }

    /// Fails if some replica still lacks rows because it had no room for them.
    pub(super) fn check_room(&self) -> Result<(), HealError> {
        let refusal = |worker: &WorkerIx| Err(HealError::of(*worker, Unanswered::Refused(Refusal::NoRoom)));
        self.out_of_room.first().map_or(Ok(()), refusal)
    }
}

/// A first look at one range of key hashes, with an item for each of the group's replicas in their order.
enum Survey {
    /// Summaries take the fewest messages and bytes. But each has a worker read up to
    /// [`SUMMARY_ROWS_MAX`](tercet_common::sync::SUMMARY_ROWS_MAX) rows without a pause.
    Summaries(Vec<Summary>),
    /// Digests can be as short as the clients need.
    Digests(Stretch),
}

impl Survey {
    fn states(&self) -> Vec<&PartitionState> {
        match self {
            Self::Summaries(summaries) => summaries.iter().map(|summary| &summary.state).collect(),
            Self::Digests(stretch) => stretch.parts.iter().map(|part| &part.state).collect(),
        }
    }

    /// Where the next range begins, or `None` at the end of the partition.
    fn end(&self) -> Option<KeyHash> {
        match self {
            Self::Summaries(summaries) => summaries.iter().filter_map(|summary| summary.next).min(),
            Self::Digests(stretch) => stretch.next,
        }
    }

    /// Adds the range's rows and tombstones to `done`.
    fn count(&self, done: &mut Compared) {
        let of_digest = |Part { entries, .. }: &Part| {
            (entries.len() as u64, entries.iter().filter(|entry| entry.tombstone).count() as u64)
        };
        let (rows, tombstones): (Vec<_>, Vec<_>) = match self {
            Self::Summaries(summaries) => summaries.iter().map(|it| (it.rows, it.tombstones)).unzip(),
            Self::Digests(stretch) => stretch.parts.iter().map(of_digest).unzip(),
        };
        done.rows += rows.into_iter().max().unwrap_or(0);
        done.tombstones += tombstones.into_iter().max().unwrap_or(0);
    }
}

/// Compares the replicas of a whole partition, and repairs their differences. All replicas must
/// answer. `done` records progress even after an error. A replica without disk space fails the
/// comparison only at its end, so that all other repairs are made.
pub async fn compare<P: Peers>(peers: &P, group: &Stable, done: &mut Compared) -> Result<(), HealError> {
    let promise = || Some(peers.owner_view(group.partition)?.promise);
    let began = promise();
    let (mut next, mut is_flush_settled) = (Some(START), false);
    while let Some(from) = next {
        let survey = match peers.needs_short_requests() {
            true => Survey::Digests(Stretch::read(peers, group.scope(), &group.replicas, from).await?),
            false => Survey::Summaries(summaries(peers, group, from).await?),
        };
        if !std::mem::replace(&mut is_flush_settled, true)
            && settle_flush(peers, group, group.replicas.iter().copied().zip(survey.states()), done).await?
        {
            // The flush changed which rows are visible, so read them again.
            continue;
        }
        next = survey.end();
        match &survey {
            Survey::Summaries(summaries) if same(summaries) => {}
            Survey::Summaries(_) => compare_stretch(peers, group, from, next, done).await?,
            Survey::Digests(stretch) => {
                let differing = differing(stretch);
                done.stretches_read += u64::from(!differing.is_empty());
                settle_what_fits(peers, group, differing, false, done).await?;
            }
        }
        survey.count(done);
    }
    done.check_room()?;
    if let Some(promise) = began.filter(|began| done.was_equal() && promise() == Some(*began)) {
        peers.passed(group.partition, promise);
    }
    Ok(())
}

/// Compares the replicas of a partition at the given key hashes only, and repairs their
/// differences. All replicas must answer. `done` records progress even after an error.
pub async fn compare_keys<P: Peers>(
    peers: &P,
    group: &Stable,
    mut hashes: Vec<KeyHash>,
    done: &mut Compared,
) -> Result<(), HealError> {
    hashes.sort_unstable();
    hashes.dedup();
    settle(peers, group, hashes, false, done).await
}

/// Compares only the replicas' flush ballots, and sends a chosen flush to those that lack it. All
/// replicas must answer. Returns `false` if a minority holds a higher flush, in which case the
/// whole partition must be compared.
pub async fn compare_flush<P: Peers>(
    peers: &P,
    group: &Stable,
    done: &mut Compared,
) -> Result<bool, HealError> {
    let parts = look(peers, group.scope(), &group.replicas, &[]).await?;
    settle_flush(peers, group, parts.iter().map(|part| (part.worker, &part.state)), done).await?;
    let flushes = || parts.iter().map(|part| part.state.flush);
    Ok(chosen_flush(flushes()) == flushes().max())
}

/// The highest of the replicas' flush ballots that a majority holds.
fn chosen_flush(flushes: impl Iterator<Item = Ballot>) -> Option<Ballot> {
    let flushes: SmallVec<Ballot, 3> = flushes.collect();
    let holders = |flush: &Ballot| flushes.iter().filter(|held| *held == flush).count();
    flushes.iter().filter(|flush| holders(flush) >= majority(flushes.len())).max().copied()
}

async fn summaries<P: Peers>(peers: &P, group: &Stable, from: KeyHash) -> Result<Vec<Summary>, HealError> {
    let Scope { partition, epoch } = group.scope();
    let sum = |worker: &WorkerIx| ask(peers, *worker, SyncRequest::Summary { partition, epoch, from });
    let answers = join_all(group.replicas.iter().map(sum)).await;
    let checked = |(&worker, answer): (&WorkerIx, Result<SyncReply, HealError>)| match answer? {
        SyncReply::Summed(summary) if summary.next.is_none_or(|next| next > from) => Ok(summary),
        _ => Err(HealError::Malformed { worker }),
    };
    group.replicas.iter().zip(answers).map(checked).collect()
}

fn same(summaries: &[Summary]) -> bool {
    let told = |summary: &Summary| (summary.rows, summary.checksum, summary.next);
    summaries.windows(2).all(|pair| told(&pair[0]) == told(&pair[1]))
}

/// Sends the highest flush that a majority holds to the replicas that lack it. Returns whether any
/// replica was sent it.
pub(super) async fn settle_flush<'a, P: Peers>(
    peers: &P,
    group: &Stable,
    states: impl Iterator<Item = (WorkerIx, &'a PartitionState)>,
    done: &mut Compared,
) -> Result<bool, HealError> {
    let states: SmallVec<(WorkerIx, &PartitionState), 3> = states.collect();
    let Some(ballot) = chosen_flush(states.iter().map(|(_, state)| state.flush)) else { return Ok(false) };
    let Some((_, holder)) = states.iter().find(|(_, state)| state.flush == ballot) else { return Ok(false) };
    let mut given = false;
    for (worker, _) in states.iter().filter(|(_, state)| state.flush < ballot) {
        let Scope { partition, epoch } = group.scope();
        let flush = ChosenFlush { partition, epoch, ballot, clock: holder.flush_clock.clone() };
        peers.replicate_flush(*worker, flush).await.map_err(|why| HealError::of(*worker, why))?;
        done.flushes += 1;
        given = true;
    }
    Ok(given)
}

async fn compare_stretch<P: Peers>(
    peers: &P,
    group: &Stable,
    mut from: KeyHash,
    end: Option<KeyHash>,
    done: &mut Compared,
) -> Result<(), HealError> {
    loop {
        let mut stretch = Stretch::read(peers, group.scope(), &group.replicas, from).await?;
        stretch.cut(end);
        done.stretches_read += 1;
        settle_what_fits(peers, group, differing(&stretch), false, done).await?;
        match stretch.next {
            Some(next) if end.is_none_or(|end| next < end) => from = next,
            _ => return Ok(()),
        }
    }
}

/// Returns the key hashes at which the digests of a stretch differ, in order.
fn differing(stretch: &Stretch) -> Vec<KeyHash> {
    let differ = stretch.hashes().filter(|(hash, across)| differs(&stretch.parts, *hash, across));
    differ.map(|(hash, _)| hash).collect()
}

/// The repair that one key needs, judging by the replicas' digest entries for it.
#[derive(Clone, PartialEq, Eq, Debug)]
enum NeededRepair {
    Equal,
    /// The version at `ballot` is chosen, and is to be copied from the replica at index `from` to
    /// those at the indexes in `to`.
    Replicate {
        ballot: Ballot,
        from: usize,
        to: SmallVec<usize, 3>,
    },
    /// The owner must put the key again, because no majority holds its highest version or no copy
    /// of that is fit to be sent. The key's name can be fetched from the replica at index `from`.
    Rewrite {
        from: usize,
    },
    /// The replicas differ because the owner is writing the key.
    UnderWay,
    /// No replica has a readable row for the key.
    Damaged,
}

/// Returns whether some replica lacks the highest version of the key with this hash, or cannot read
/// it. `across` has each replica's digest entry for the key, in the order of `parts`.
pub(super) fn differs(parts: &[Part], hash: KeyHash, across: &[Option<DigestEntry>]) -> bool {
    judge(parts, hash, across, None) != NeededRepair::Equal
}

/// Decides how to repair one key. `across` has each replica's digest entry for the key, in the
/// order of `all`. `in_flight` is the lowest ballot of the owner's puts in flight.
fn judge(
    all: &[Part],
    hash: KeyHash,
    across: &[Option<DigestEntry>],
    in_flight: Option<Ballot>,
) -> NeededRepair {
    let is_readable = |part: usize| across[part].map(|entry| entry.condition.is_readable());
    let row = |part: usize| across[part].map_or(Ballot::ZERO, |entry| entry.ballot);
    // A key below the flush counts as deleted by it.
    let flushable = across.iter().flatten().all(|entry| entry.flushable);
    let version = |part: usize| if flushable { row(part).max(all[part].state.flush) } else { row(part) };
    let parts = 0..all.len();
    let Some(highest) = parts.clone().map(version).max() else { return NeededRepair::Equal };
    let Some(from) =
        parts.clone().filter(|part| is_readable(*part) == Some(true)).max_by_key(|part| row(*part))
    else {
        return NeededRepair::Damaged;
    };
    let is_tombstone = across[from].is_some_and(|entry| entry.tombstone && entry.ballot == highest);
    let collected =
        |part: usize| is_tombstone && across[part].is_none() && all[part].state.gc_threshold >= highest;
    let lacking: SmallVec<usize, 3> = parts
        .clone()
        .filter(|part| version(*part) < highest && !collected(*part) || is_readable(*part) == Some(false))
        .collect();
    if lacking.is_empty() {
        return NeededRepair::Equal;
    }
    if in_flight.is_some_and(|lowest| lowest <= highest) {
        return NeededRepair::UnderWay;
    }
    let mut holders = parts.filter(|part| row(*part) == highest);
    let is_chosen = holders.clone().count() >= majority(across.len());
    let sources = verify::tally(all, hash, across, true).sources;
    // A checksum vouches for its row, also in a hole.
    let is_source = |part: &usize| {
        is_readable(*part) == Some(true)
            && (sources.contains(&all[*part].worker)
                || across[*part].is_some_and(|entry| entry.condition.unchecked().is_none()))
    };
    match holders.rfind(is_source).filter(|_| is_chosen) {
        Some(from) => NeededRepair::Replicate { ballot: highest, from, to: lacking },
        None => NeededRepair::Rewrite { from },
    }
}

/// Makes the replicas equal at the given key hashes, which must be sorted. With `verifies`, the
/// replicas first read their rows to detect damage. Fails at the end if a replica had no disk space
/// for a row.
pub(super) async fn settle<P: Peers>(
    peers: &P,
    group: &Stable,
    hashes: Vec<KeyHash>,
    verifies: bool,
    done: &mut Compared,
) -> Result<(), HealError> {
    settle_what_fits(peers, group, hashes, verifies, done).await?;
    done.check_room()
}

/// Makes the replicas equal at the given sorted key hashes, as far as their disks have room. Unlike
/// [`settle`], it only notes a replica without room in `done`, and does not fail.
async fn settle_what_fits<P: Peers>(
    peers: &P,
    group: &Stable,
    mut hashes: Vec<KeyHash>,
    mut verifies: bool,
    done: &mut Compared,
) -> Result<(), HealError> {
    let mut attempts = 0;
    while attempts < ATTEMPTS_MAX && !hashes.is_empty() {
        attempts += 1;
        let mut under_way = Vec::new();
        for chunk in hashes.chunks(HASHES_MAX) {
            // Ask before and after the lookup: a put that it saw half done was in flight at one of
            // these times.
            let in_flight = || peers.owner_view(group.partition)?.lowest_in_flight;
            let before = in_flight();
            let mut parts = look(peers, group.scope(), &group.replicas, chunk).await?;
            if verifies {
                verify::verify(peers, group.scope(), &mut parts).await?;
            }
            let in_flight = [before, in_flight()].into_iter().flatten().min();
            let mut work =
                Work { peers, group, is_verified: verifies, chosen: Vec::new(), minority: Vec::new() };
            for (hash, across) in across(&parts) {
                match judge(&parts, hash, &across, in_flight) {
                    NeededRepair::Equal => {}
                    NeededRepair::Replicate { ballot, from, to } => {
                        let is_tombstone = across[from].is_some_and(|entry| entry.tombstone);
                        work.chosen.push(Chosen { from, hash, ballot, is_tombstone, to });
                    }
                    NeededRepair::Rewrite { from } => work.minority.push((from, hash)),
                    NeededRepair::UnderWay => under_way.push(hash),
                    NeededRepair::Damaged => done.damaged.push(hash),
                }
            }
            match work.run(&mut under_way, done).await {
                Err(error) if error.calls_for_verifying() && !verifies => {
                    (verifies, attempts) = (true, attempts - 1);
                    under_way.extend(chunk);
                }
                outcome => outcome?,
            }
        }
        under_way.sort_unstable();
        under_way.dedup();
        hashes = under_way;
    }
    done.unsettled.extend(hashes);
    Ok(())
}

/// Pending repairs, each with the index of the replica to fetch from.
struct Work<'a, P> {
    peers: &'a P,
    group: &'a Stable,
    is_verified: bool,
    chosen: Vec<Chosen>,
    minority: Vec<(usize, KeyHash)>,
}

/// A chosen version, with the indexes of a replica that has it and of those that lack it.
#[derive(Clone)]
struct Chosen {
    from: usize,
    hash: KeyHash,
    ballot: Ballot,
    is_tombstone: bool,
    to: SmallVec<usize, 3>,
}

impl<P: Peers> Work<'_, P> {
    /// Carries out the repairs. Keys that changed in the meantime are added to `again`.
    async fn run(self, again: &mut Vec<KeyHash>, done: &mut Compared) -> Result<(), HealError> {
        let mut keys = Vec::new();
        for from in 0..self.group.replicas.len() {
            let mut chosen = Vec::from_iter(self.chosen.iter().filter(|it| it.from == from).cloned());
            loop {
                chosen.retain_mut(|Chosen { is_tombstone, to, .. }| {
                    to.retain(|to| *is_tombstone || !done.out_of_room.contains(&self.group.replicas[*to]));
                    !to.is_empty()
                });
                if chosen.is_empty() {
                    break;
                }
                let rows = self.fetch(from, &Vec::from_iter(chosen.iter().map(|it| it.hash))).await?;
                let mut calls = Vec::new();
                for (Chosen { hash, ballot, to, .. }, row) in chosen.drain(..rows.len()).zip(rows) {
                    match row.filter(|row| row.ballot == ballot) {
                        Some(row) => calls.extend(to.iter().map(|to| (*to, row.clone()))),
                        None => again.push(hash),
                    }
                }
                self.replicate(calls, &mut keys, done).await?;
            }
            let of_it = self.minority.iter().filter(|(of, _)| *of == from);
            let hashes: Vec<KeyHash> = of_it.map(|(_, hash)| *hash).collect();
            let mut at = 0;
            while at < hashes.len() {
                for row in self.fetch(from, &hashes[at..]).await? {
                    match row {
                        Some(row) => keys.push(row.key),
                        None => again.push(hashes[at]),
                    }
                    at += 1;
                }
            }
        }
        self.rewrite(keys, done).await
    }

    async fn fetch(&self, from: usize, hashes: &[KeyHash]) -> Result<Vec<Option<Row>>, HealError> {
        fetch(self.peers, self.group.scope(), self.group.replicas[from], hashes, self.is_verified).await
    }

    /// Sends rows to replicas. Those below a replica's GC threshold, or over a damaged header, are added to
    /// `rewrite`, for the owner to put again.
    async fn replicate(
        &self,
        calls: Vec<(usize, Row)>,
        rewrite: &mut Vec<Key>,
        done: &mut Compared,
    ) -> Result<(), HealError> {
        for calls in calls.chunks(CALLS_AT_ONCE) {
            let call = |(to, row): &(usize, Row)| {
                self.peers.replicate(self.group.replicas[*to], row.clone(), self.group.epoch)
            };
            let answers = join_all(calls.iter().map(call)).await;
            for ((to, row), answer) in calls.iter().zip(answers) {
                match answer {
                    Ok(()) => {
                        done.replicated += 1;
                        done.bytes += row.weight() as u64;
                    }
                    Err(Unanswered::Refused(Refusal::GcThreshold { .. } | Refusal::Damaged)) => {
                        rewrite.push(row.key.clone())
                    }
                    Err(Unanswered::Refused(Refusal::NoRoom)) => {
                        done.out_of_room.insert(self.group.replicas[*to]);
                    }
                    // The replica has received a higher version meanwhile.
                    Err(Unanswered::Refused(Refusal::Superseded { .. })) => {}
                    Err(why) => return Err(HealError::of(self.group.replicas[*to], why)),
                }
            }
        }
        Ok(())
    }

    async fn rewrite(&self, mut keys: Vec<Key>, done: &mut Compared) -> Result<(), HealError> {
        keys.sort_unstable();
        keys.dedup();
        for keys in keys.chunks(CALLS_AT_ONCE) {
            for (key, answer) in
                keys.iter().zip(join_all(keys.iter().map(|key| self.peers.rewrite(key.clone()))).await)
            {
                match answer {
                    Ok(()) => done.rewritten += 1,
                    Err(OpError::Damaged) => done.damaged.push(key.hash()),
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }
}
