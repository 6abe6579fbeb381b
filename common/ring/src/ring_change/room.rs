//! Decides which moves of partitions fit on the workers' disks: `docs/protocol/ring-changes.md#room-on-the-disks`.
//!
//! All sizes here are estimates from heartbeats. A wrong estimate costs time but no disk, because a worker
//! refuses a copy that it has no room for.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use super::{Situation, same_set, state};
use crate::Ring;
use crate::detector::Health;
use crate::ring_config::{Member, Replicas};
use tercet_common::mutants::{self, Mutant};
use tercet_common::{PARTITIONS, WorkerId};

/// A worker that has refused a copy gets no partitions for this long, unless its disk is enlarged. That is long
/// enough for it to delete what the abandoned copies have left behind, provided that all their replicas are there.
pub const RETRY_REFUSED_AFTER: Duration = Duration::from_mins(10);
/// The safety margin on estimates of needed disk space, as a divisor: an estimate is raised by itself divided by this
/// number.
const MARGIN_PARTS: u64 = 8;
/// A disk counts as enlarged once its capacity has grown by one part in this many.
const ENLARGED_PARTS: u64 = 16;

/// A worker's report of the free and used space on its disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Space {
    /// The number of bytes that copies of partitions may still add to the worker's disk.
    pub room_bytes: u64,
    /// The size in bytes of all the worker's rows, including those of partitions that it no longer replicates.
    pub stored_bytes: u64,
    /// The average size in bytes of the partitions that the worker replicates, or 0 if there are none.
    pub partition_bytes: u64,
    /// Whether the worker has recently refused a copy, and still has no room for that copy.
    pub refuses_copies: bool,
}

impl Space {
    fn capacity(self) -> u64 {
        self.room_bytes.saturating_add(self.stored_bytes)
    }
}

/// A worker that has no room for the partitions that it should get.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shortfall {
    pub worker: WorkerId,
    /// The number of bytes of disk space that the worker lacks. `None` if the partitions fit by the estimate, but the
    /// worker has refused a copy.
    pub bytes: Option<u64>,
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.bytes {
            Some(bytes) => {
                write!(f, "{} needs about {} MiB more disk space", self.worker, bytes.div_ceil(1 << 20))
            }
            None => write!(f, "{} has run out of disk space for copies", self.worker),
        }
    }
}

/// Remembers the workers that have refused a copy, with their capacity then and the time. Without this, a wrong
/// estimate would begin and abandon the same move again and again.
#[derive(Debug, Default)]
pub(super) struct Refusals(BTreeMap<WorkerId, (u64, Duration)>);

impl Refusals {
    pub(super) fn update(&mut self, situation: &Situation<'_>) {
        let now = situation.listening_for;
        self.0.retain(|id, (capacity, at)| {
            let space = situation.workers.iter().find(|seen| seen.id == *id).and_then(|seen| seen.space);
            let enlarged = capacity.saturating_add(*capacity / ENLARGED_PARTS);
            now < *at + RETRY_REFUSED_AFTER && space.is_some_and(|space| space.capacity() <= enlarged)
        });
        for seen in situation.workers.iter().filter(|seen| seen.verdict == Health::Alive) {
            if let Some(space) = seen.space.filter(|space| space.refuses_copies) {
                self.0.insert(seen.id.clone(), (space.capacity(), now));
            }
        }
    }

    pub(super) fn has(&self, worker: &WorkerId) -> bool {
        self.0.contains_key(worker)
    }
}

/// The disk space of each worker that reports it. A worker that does not is assumed to have room for everything.
pub(super) struct Disks {
    by_worker: BTreeMap<WorkerId, Disk>,
    /// The average size of a partition in the whole cluster.
    partition_bytes: u64,
}

struct Disk {
    space: Space,
    /// The number of partitions that the worker is a full replica of.
    partitions: usize,
    has_refused: bool,
}

impl Disk {
    /// The size of the worker's partitions. The rest of its rows are leftovers, which a copy reuses or the worker
    /// deletes.
    fn held_bytes(&self) -> u64 {
        self.space.partition_bytes.saturating_mul(self.partitions as u64).min(self.space.stored_bytes)
    }
}

impl Disks {
    pub(super) fn new(situation: &Situation<'_>, refusals: &Refusals) -> Self {
        let held = partitions_held(situation);
        let disks = situation.workers.iter().filter_map(|seen| {
            let partitions =
                situation.config.index_of_identity(&seen.id, &seen.uuid).map_or(0, |ix| held[ix]);
            Some((
                seen.id.clone(),
                Disk { space: seen.space?, partitions, has_refused: refusals.has(&seen.id) },
            ))
        });
        let by_worker: BTreeMap<_, _> = disks.collect();
        let measured = || by_worker.values().filter(|disk| disk.space.partition_bytes > 0);
        let bytes = measured().map(Disk::held_bytes).fold(0, u64::saturating_add);
        let partitions: usize = measured().map(|disk| disk.partitions).sum();
        Self { partition_bytes: bytes.div_ceil(partitions.max(1) as u64), by_worker }
    }

    /// Returns the disk space that a worker lacks to hold `share` partitions in all, or `None` if they fit.
    fn shortfall(&self, worker: &WorkerId, share: usize) -> Option<Shortfall> {
        let disk = self.by_worker.get(worker).filter(|disk| share > disk.partitions)?;
        let bytes_of = |partitions: usize| self.partition_bytes.saturating_mul(partitions as u64);
        // If its own partitions are smaller than the average, the large ones are among those that it may get.
        let total = disk.held_bytes().saturating_add(bytes_of(share - disk.partitions)).max(bytes_of(share));
        let needed = total.saturating_sub(disk.space.stored_bytes);
        let missing = needed.saturating_add(needed / MARGIN_PARTS).saturating_sub(disk.space.room_bytes);
        ((missing > 0 || disk.has_refused) && !mutants::on(Mutant::MoveWithoutRoom))
            .then(|| Shortfall { worker: worker.clone(), bytes: (missing > 0).then_some(missing) })
    }

    /// Returns the disk space that a worker lacks to take `more` partitions on top of those that it holds, or `None` if
    /// they fit.
    fn shortfall_for_more(&self, worker: &WorkerId, more: usize) -> Option<Shortfall> {
        self.shortfall(worker, self.by_worker.get(worker)?.partitions + more)
    }

    /// Returns the largest lack of disk space among these members if each held its number of partitions from
    /// `shares`, or `None` if all fit.
    fn worst_shortfall(&self, members: &[Member], shares: &[usize]) -> Option<Shortfall> {
        let each =
            members.iter().zip(shares).filter_map(|(member, share)| self.shortfall(&member.id, *share));
        each.max_by_key(|shortfall| shortfall.bytes)
    }

    /// Returns the largest lack of disk space that a member would have in a ring built from these members, or
    /// `None` if all fit or they are too few for a ring.
    pub(super) fn shortfall_in_ring(&self, members: &[Member], replicas: usize) -> Option<Shortfall> {
        if self.by_worker.is_empty() || members.len() < replicas {
            return None;
        }
        self.worst_shortfall(members, &shares(members, replicas))
    }
}

/// Returns the number of partitions that each member of the configuration is a full replica of, by member index.
fn partitions_held(situation: &Situation<'_>) -> Vec<usize> {
    let mut held = vec![0; situation.config.members.len()];
    for member in situation.config.partitions.iter().flat_map(|row| &row.replicas) {
        held[usize::from(*member)] += 1;
    }
    held
}

/// Returns the number of partitions that each of `members` would hold in a ring built from them. The result is empty if
/// they do not form a valid ring.
fn shares(members: &[Member], replicas: usize) -> Vec<usize> {
    Ring::build(members, replicas).map_or_default(|ring| ring.replica_counts())
}

/// The members that are neither dead nor being drained.
pub(super) fn staying(situation: &Situation<'_>) -> Vec<Member> {
    let stays = |member: &&Member| !member.leaving && state(situation, member) != Health::Dead;
    situation.config.members.iter().filter(stays).cloned().collect()
}

/// Hands out the workers' room to the partitions of one ring change.
pub(super) struct Budget<'a> {
    members: &'a [Member],
    /// The accounts of the wanted ring's members, by their index in `members`.
    accounts: BTreeMap<u16, Account>,
    /// The shortfall of the first worker that was denied a partition for lack of disk space, if any was.
    pub(super) shortfall: Option<Shortfall>,
}

struct Account {
    /// How many more partitions the worker may get in this change.
    left: usize,
    /// The number of partitions that the worker may still take in place of workers without room. It is never above
    /// `left`.
    spare: usize,
    /// The disk space that the worker lacks for all the partitions that it should get, or `None` if they fit.
    shortfall: Option<Shortfall>,
}

impl<'a> Budget<'a> {
    /// Works out how many partitions each member of the wanted `ring` has room for. `places` has the index in `members`
    /// of each member of `ring`. `gains` and `reached` say, by that index, how many partitions a member should get, and
    /// whether calls to it get through.
    ///
    /// A worker whose whole share does not fit gets nothing, so that its room stays for clients. One whose share fits
    /// only after it has handed other partitions on gets as many as fit meanwhile.
    pub(super) fn new(
        disks: &Disks,
        members: &'a [Member],
        ring: &Ring,
        places: &[u16],
        gains: &[usize],
        reached: &[bool],
    ) -> Self {
        let counts = Vec::from_iter(1..=usize::from(PARTITIONS));
        let account = |(place, share): (&u16, usize)| {
            let (ix, member) = (usize::from(*place), &members[usize::from(*place)]);
            let for_share = disks.shortfall(&member.id, share);
            let left = match for_share {
                Some(_) => 0,
                None => counts.partition_point(|more| disks.shortfall_for_more(&member.id, *more).is_none()),
            };
            let spare = if reached[ix] && !member.leaving { left.saturating_sub(gains[ix]) } else { 0 };
            let shortfall = for_share.or_else(|| disks.shortfall_for_more(&member.id, gains[ix]));
            (*place, Account { left, spare, shortfall })
        };
        let shares = ring.replica_counts();
        Self { members, accounts: places.iter().zip(shares).map(account).collect(), shortfall: None }
    }

    /// Returns the replicas that a partition gets in this change, or `None` if it stays with `present`. They are
    /// those of `target`, except that others stand in for workers without room.
    pub(super) fn place(&mut self, present: &Replicas, target: Replicas) -> Option<Replicas> {
        let has_room = |member: &u16| present.contains(member) || self.accounts[member].left > 0;
        let placed = match target.iter().find(|member| !has_room(member)) {
            None => target.clone(),
            Some(denied) => {
                let kept = target.iter().copied().filter(has_room).collect();
                self.shortfall = self.shortfall.take().or_else(|| self.accounts[denied].shortfall.clone());
                self.fill_up(kept, present, &target)?
            }
        };
        for member in placed.iter().filter(|member| !present.contains(member)) {
            let account = self.accounts.get_mut(member).expect("only members of the wanted ring are placed");
            account.left -= 1;
            account.spare -= usize::from(!target.contains(member));
            account.spare = account.spare.min(account.left);
        }
        Some(placed)
    }

    /// Adds stand-ins until `placed` is as long as `target`. Present replicas come first, since they need no copy.
    /// Returns `None` if there are too few, if nothing would change, or if the partition would lose a zone.
    fn fill_up(&self, mut placed: Replicas, present: &Replicas, target: &Replicas) -> Option<Replicas> {
        let staying = present.iter().filter(|member| self.accounts.contains_key(member));
        let with_room =
            self.accounts.iter().filter(|(_, account)| account.spare > 0).map(|(member, _)| member);
        let candidates = staying.chain(with_room).copied();
        while placed.len() < target.len() {
            let unused = || candidates.clone().filter(|member| !placed.contains(member));
            let adds_zone = |member: &u16| placed.iter().all(|other| self.zone(*other) != self.zone(*member));
            let next = unused().find(adds_zone).or_else(|| unused().next())?;
            placed.push(next);
        }
        let zones = |set: &Replicas| BTreeSet::from_iter(set.iter().map(|member| self.zone(*member))).len();
        (!same_set(&placed, present) && zones(&placed) >= zones(target).min(zones(present))).then_some(placed)
    }

    fn zone(&self, member: u16) -> Loss {
        let member = &self.members[usize::from(member)];
        if member.zone.is_empty() { Loss::Worker(member.id.clone()) } else { Loss::Zone(member.zone.clone()) }
    }
}

/// A set of workers that may fail together.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, derive_more::Display)]
pub enum Loss {
    Worker(WorkerId),
    #[display("zone {_0}")]
    Zone(String),
}

impl Loss {
    fn takes(&self, member: &Member) -> bool {
        match self {
            Self::Worker(id) => member.id == *id,
            Self::Zone(zone) => member.zone == *zone,
        }
    }
}

/// Works out beforehand which losses the remaining workers would have no room to make up for.
#[derive(Debug, Default)]
pub(super) struct Forecast {
    /// The members for which the cached `shares` were computed.
    members: Vec<Member>,
    /// The shares of the remaining members after a loss. They are kept because building a ring is costly.
    shares: BTreeMap<Loss, Vec<usize>>,
}

impl Forecast {
    /// Returns the worker and the zone whose loss would leave the others with the largest lack of disk space, if
    /// any loss would not fit. A loss after which nothing would be copied, for lack of a spare worker or because of
    /// a brake, needs no room.
    pub(super) fn unfit_losses(
        &mut self,
        situation: &Situation<'_>,
        disks: &Disks,
    ) -> Vec<(Loss, Shortfall)> {
        let (members, replicas) = (staying(situation), situation.config.replicas);
        if members != self.members {
            *self = Self { members: members.clone(), shares: BTreeMap::new() };
        }
        let held = partitions_held(situation);
        let mut judge = |loss: Loss| {
            let left = Vec::from_iter(members.iter().filter(|member| !loss.takes(member)).cloned());
            let lost = members.len() - left.len();
            let is_repeated = matches!(loss, Loss::Zone(_)) && lost == 1;
            if left.len() < replicas || lost * 3 > members.len() || is_repeated {
                return None;
            }
            // No ring has to be built if each of the others could take all the lost partitions alone.
            let holders = situation.config.members.iter().zip(&held);
            let orphans = holders.filter(|(member, _)| loss.takes(member)).map(|(_, held)| held).sum();
            left.iter().find_map(|member| disks.shortfall_for_more(&member.id, orphans))?;
            let shares = self.shares.entry(loss.clone()).or_insert_with(|| shares(&left, replicas));
            Some((loss, disks.worst_shortfall(&left, shares)?))
        };
        let workers = Vec::from_iter(members.iter().map(|member| Loss::Worker(member.id.clone())));
        let zones =
            BTreeSet::from_iter(members.iter().map(|member| &member.zone).filter(|it| !it.is_empty()));
        let zones = Vec::from_iter(zones.into_iter().cloned().map(Loss::Zone));
        let worst = |losses: Vec<Loss>| losses.into_iter().filter_map(&mut judge).max_by_key(|it| it.1.bytes);
        [workers, zones].into_iter().filter_map(worst).collect()
    }
}
