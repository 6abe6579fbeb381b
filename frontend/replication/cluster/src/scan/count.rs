//! Counting keys at the workers.
//!
//! A replica may have lost rows without knowing it. So two replicas count the same partitions, and if they
//! differ, the third ones do too and the median counts. Workers answer only sums, so partitions are compared in groups.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use futures_util::future::{OptionFuture, join_all, try_join_all};
use smallvec::SmallVec;
use tercet_common::{Database, PARTITIONS, PartitionId, Row, UnixMillis};
use tercet_coordinator::api::{Accuracy, KeyCount, KeyCounts, OpError, RowId};
use tercet_core::WorkerIx;
use tercet_core::transactions::{KeyState, LoggedKey};
use tercet_links::link::Link;
use tercet_proto::scan::counts_from_wire;
use tercet_proto::v1;
use tercet_scheduler::Job;

use super::pages::PAGE_TIMEOUT;
use crate::roster::RingState;
use crate::scan::Scans;

/// The keys that one request asks a worker to leave out, unless a single partition has more. The worker looks each
/// of them up, so this keeps its statements short.
pub(super) const REQUEST_EXCEPTIONS: usize = 8 * 1024;

/// The keys that the workers leave out of a count.
type Exceptions = BTreeMap<PartitionId, Vec<RowId>>;

/// Indexes into the ring's members.
type Members = SmallVec<usize, 3>;

/// Partitions that are counted together.
#[derive(Default)]
struct Group {
    partitions: Vec<PartitionId>,
    /// One or two members, each of which counts them all.
    counters: Members,
    /// A replica that may be behind, and is asked in addition if `counters` has a single member. Its count only caps
    /// the bytes.
    second_opinion: Option<usize>,
    /// The members that are asked if the two counters disagree, each with its share of the partitions. The shares add
    /// up to a third count. The map may be empty.
    tie_breakers: BTreeMap<usize, Vec<PartitionId>>,
}

/// The replicas that may lack acknowledged writes.
#[derive(Default)]
struct Lagging {
    being_written: HashSet<(PartitionId, WorkerIx)>,
    behind: HashSet<(PartitionId, WorkerIx)>,
}

impl Lagging {
    fn of(Scans { cores, repairs, .. }: &Scans) -> Self {
        Self { being_written: cores.being_written(), behind: repairs.behind(cores) }
    }
}

/// Assigns each partition to the one of its replicas that lags least, among the members that are `up`. Returns the members
/// with their partitions, or `None` if a partition has no such replica.
pub(super) fn shares(
    scans: &Scans,
    ring: &RingState,
    partitions: &[PartitionId],
    up: &[bool],
) -> Option<Vec<(usize, Vec<PartitionId>)>> {
    let groups = groups(ring, partitions, up, &Lagging::of(scans), Accuracy::Any)?;
    Some(groups.into_iter().map(|group| (group.counters[0], group.partitions)).collect())
}

/// Counts the keys of each database at the workers. Without concurrent writes the count is exact, but [`Accuracy::Any`]
/// takes one replica's estimate, and [`Accuracy::Sampled`] compares the replicas' estimates. A slow worker is soon skipped;
/// the full timeout applies only when a partition has no other replica.
///
/// The workers leave out the keys of `logged`, which count as their states say. If the count is a `job`, each request is a
/// step of it, so that the workers are not all busy at once.
pub(crate) async fn at_workers(
    scans: &Scans,
    accuracy: Accuracy,
    logged: &[LoggedKey],
    now: UnixMillis,
    job: Option<Job>,
) -> Result<KeyCounts, OpError> {
    let (ring, lagging) = (scans.ring()?, Lagging::of(scans));
    let mut total = KeyCounts::new();
    let mut except = Exceptions::new();
    for LoggedKey { id, key, state, .. } in logged {
        except.entry(id.partition).or_default().push(*id);
        if let KeyState::Present { expires_at, data_len, .. } = *state
            && state.is_live(now)
        {
            let total = total.entry(key.database()).or_default();
            total.live += 1;
            total.expiring += u64::from(expires_at.is_some());
            total.bytes += Row::weight_of(key, data_len) as u64;
        }
    }
    let estimate = matches!(accuracy, Accuracy::Any | Accuracy::Sampled);
    let blank = v1::CountRequest { now_ms: now.0, estimate, ..Default::default() };
    let mut left: Vec<PartitionId> = scans.context.partitions.iter().collect();
    for timeout in [scans.context.config.replica_timeout * 2, PAGE_TIMEOUT] {
        let mut up = ring.up();
        let ask = |member: usize, share: &[PartitionId]| {
            let (link, requests) = (&ring.links[member], requests(&blank, share, &except));
            async move {
                let mut counts = KeyCounts::new();
                for request in requests {
                    let _step =
                        OptionFuture::from(job.map(|job| scans.context.hub.scheduler().step(job))).await;
                    let timeout =
                        if request.except.len() > REQUEST_EXCEPTIONS { PAGE_TIMEOUT } else { timeout };
                    counts = add(counts, count_at(link, request, timeout).await.ok_or(member)?);
                }
                Ok::<_, usize>(counts)
            }
        };
        while let Some(groups) = groups(&ring, &left, &up, &lagging, accuracy) {
            left.clear();
            let counts = join_all(groups.iter().map(|group| group.count(&ask))).await;
            for (group, counts) in groups.into_iter().zip(counts) {
                match counts {
                    Ok(counts) => total = add(total, counts),
                    Err(member) => {
                        up[member] = false;
                        left.extend(group.partitions);
                    }
                }
            }
            if left.is_empty() {
                return Ok(total);
            }
        }
    }
    Err(OpError::ReadUnavailable)
}

/// Divides the count of `share` into requests with at most [`REQUEST_EXCEPTIONS`] each. A partition is never split.
fn requests(blank: &v1::CountRequest, share: &[PartitionId], except: &Exceptions) -> Vec<v1::CountRequest> {
    let (mut all, mut open) = (Vec::new(), blank.clone());
    for id in share {
        let own = except.get(id).map_or(&[][..], Vec::as_slice);
        if !own.is_empty() && !open.except.is_empty() && open.except.len() + own.len() > REQUEST_EXCEPTIONS {
            all.push(std::mem::replace(&mut open, blank.clone()));
        }
        open.partitions.push(id.get().into());
        open.except.extend(own.iter().map(|id| v1::ScanPosition::from(*id)));
    }
    all.push(open);
    all
}

/// Assigns each partition to those of its replicas that are not behind. If all are, it avoids those that are
/// being written: a queued repair is often obsolete, an unanswered write is not. `None` if a partition has too few
/// replicas that are up: a confirmed size needs two.
fn groups(
    ring: &RingState,
    partitions: &[PartitionId],
    up: &[bool],
    Lagging { being_written, behind }: &Lagging,
    accuracy: Accuracy,
) -> Option<Vec<Group>> {
    let compares = accuracy != Accuracy::Any;
    let mut groups: BTreeMap<_, Group> = BTreeMap::new();
    // Most partitions need no look-up in the sets.
    let mut is_listed = [false; PARTITIONS as usize];
    behind.iter().chain(being_written).for_each(|(id, _)| is_listed[id.index()] = true);
    for id in partitions {
        let lag = |member: usize| {
            let replica = (*id, ring.workers[member]);
            is_listed[id.index()].then(|| (behind.contains(&replica), being_written.contains(&replica)))
        };
        let replicas = ring.config.assignment(*id).replicas.iter().map(|member| usize::from(*member));
        let needed = if accuracy.confirms_size() { replicas.len().min(2) } else { 1 };
        let replicas = replicas.filter(|member| up[*member]);
        if replicas.clone().count() < needed {
            return None;
        }
        let least = replicas.clone().map(lag).min()?;
        let best = replicas.clone().filter(|member| lag(*member) == least).take(if compares { 3 } else { 1 });
        let (counters, third) = split(best.collect());
        let others = replicas.filter(|member| compares && counters.len() == 1 && *member != counters[0]);
        let second_opinion = others.min_by_key(|member| lag(*member));
        let group = groups
            .entry((counters.clone(), second_opinion, third.is_some()))
            .or_insert_with(|| Group { counters, second_opinion, ..Group::default() });
        group.partitions.push(*id);
        if let Some(third) = third {
            group.tie_breakers.entry(third).or_default().push(*id);
        }
    }
    Some(groups.into_values().collect())
}

/// Sets one of three members aside. The other two are both even or both odd, which makes for few different
/// pairs and so for few requests: one pair with three workers, and two with four.
fn split(mut members: Members) -> (Members, Option<usize>) {
    members.sort_unstable_by_key(|member| (member % 2, *member));
    let third =
        (members.len() == 3).then(|| members.remove(if members[0] % 2 == members[1] % 2 { 2 } else { 0 }));
    (members, third)
}

impl Group {
    /// Counts the keys in the group's partitions, and asks the tie breakers if two counters disagree. The error is the
    /// index of a member that has given no count.
    async fn count<F>(&self, ask: &impl Fn(usize, &[PartitionId]) -> F) -> Result<KeyCounts, usize>
    where
        F: Future<Output = Result<KeyCounts, usize>>,
    {
        let members = self.counters.iter().chain(&self.second_opinion);
        let mut counts = try_join_all(members.map(|member| ask(*member, &self.partitions))).await?;
        if self.second_opinion.is_some() {
            return Ok(capped(counts.remove(0), &counts[0]));
        }
        if counts.first() != counts.last() && !self.tie_breakers.is_empty() {
            let shares =
                try_join_all(self.tie_breakers.iter().map(|(member, share)| ask(*member, share))).await?;
            counts.push(shares.into_iter().fold(KeyCounts::new(), add));
        }
        Ok(median(&counts))
    }
}

/// Limits the bytes of each database in `counts` to those in `second_opinion`, so that no key is evicted for a size
/// that one replica alone states.
fn capped(mut counts: KeyCounts, second_opinion: &KeyCounts) -> KeyCounts {
    for (database, count) in &mut counts {
        let other = second_opinion.get(database).map_or(0, |other| other.bytes);
        count.bytes = count.bytes.min(other);
    }
    counts
}

/// Returns the median of several replicas' counts for each database. Given two counts, it takes the higher number of
/// keys, because rows get lost more easily than they appear, and the lower size, because too high a size would evict
/// keys.
fn median(counts: &[KeyCounts]) -> KeyCounts {
    let of_database = |database: &Database| {
        let mut all: Vec<_> =
            counts.iter().map(|counts| counts.get(database).copied().unwrap_or_default()).collect();
        all.sort_unstable_by_key(|count| (count.live, count.bytes, count.expiring));
        let keys = all[all.len() / 2];
        all.sort_unstable_by_key(|count| count.bytes);
        (*database, KeyCount { bytes: all[(all.len() - 1) / 2].bytes, ..keys })
    };
    counts.iter().flat_map(KeyCounts::keys).map(of_database).filter(|(_, count)| count.live > 0).collect()
}

fn add(mut total: KeyCounts, more: KeyCounts) -> KeyCounts {
    more.into_iter().for_each(|(database, count)| *total.entry(database).or_default() += count);
    total
}

async fn count_at(link: &Link, request: v1::CountRequest, timeout: Duration) -> Option<KeyCounts> {
    let mut client = link.client()?;
    let call = client.count(link.authorize(request));
    let reply = tokio::time::timeout(timeout, call).await.ok()?.ok()?.into_inner();
    counts_from_wire(&reply).ok()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt;

    use super::*;

    fn ring(workers: WorkerIx) -> RingState {
        RingState { workers: (10..10 + workers).collect(), ..crate::workers::tests::ring(workers) }
    }

    /// Counts where each member has so many keys in each of its partitions, or fails. Returns the keys, and the
    /// number of requests.
    fn count(keys: &[Option<u64>], up: &[bool]) -> Result<(u64, usize), usize> {
        let (ring, requests) = (ring(keys.len() as WorkerIx), Cell::new(0));
        let ask = |member: usize, share: &[PartitionId]| {
            assert!(share.iter().all(|id| ring.config.assignment(*id).replicas.contains(&(member as u16))));
            requests.set(requests.get() + 1);
            let counts = keys[member].map(|keys| {
                let count = KeyCount { live: keys * share.len() as u64, ..KeyCount::default() };
                (keys > 0).then_some((Database::ZERO, count)).into_iter().collect()
            });
            std::future::ready(counts.ok_or(member))
        };
        let (all, mut total) = (PartitionId::all().collect::<Vec<_>>(), 0);
        for group in groups(&ring, &all, up, &Lagging::default(), Accuracy::ExactKeys).unwrap() {
            total += group.count(&ask).now_or_never().unwrap()?.values().map(|count| count.live).sum::<u64>();
        }
        Ok((total, requests.get()))
    }

    const ALL: u64 = PARTITIONS as u64;

    #[test]
    fn many_exceptions_are_spread_over_requests_by_whole_partitions() {
        const HALF: usize = REQUEST_EXCEPTIONS / 2;
        let share = Vec::from_iter(PartitionId::all().take(6));
        let sizes = [HALF, HALF, 1, 3 * HALF, 0, 1];
        let except =
            share.iter().zip(sizes).map(|(id, size)| (*id, vec![RowId::start_of(*id); size])).collect();
        let requests = requests(&v1::CountRequest::default(), &share, &except);
        assert_eq!(
            Vec::from_iter(requests.into_iter().map(|request| (request.partitions, request.except.len()))),
            [(vec![0, 1], 2 * HALF), (vec![2], 1), (vec![3, 4], 3 * HALF), (vec![5], 1)]
        );
    }

    #[test]
    fn replicas_that_agree_need_few_requests() {
        assert_eq!(count(&[Some(5); 3], &[true; 3]), Ok((5 * ALL, 2)));
        assert_eq!(count(&[Some(5); 4], &[true; 4]), Ok((5 * ALL, 4)));
    }

    #[test]
    fn one_replica_with_too_few_or_too_many_keys_is_outvoted() {
        for workers in 3..7 {
            for damaged in 0..workers {
                for (right, wrong) in [(5, 0), (5, 4), (5, 6), (0, 1)] {
                    let mut keys = vec![Some(right); workers];
                    keys[damaged] = Some(wrong);
                    assert_eq!(count(&keys, &vec![true; workers]).unwrap().0, right * ALL, "{keys:?}");
                }
            }
        }
    }

    #[test]
    fn without_two_equal_counts_the_median_or_the_higher_one_is_taken() {
        assert_eq!(count(&[Some(4), Some(9), Some(5)], &[true; 3]), Ok((5 * ALL, 3)));
        let keys = [None, Some(5), Some(0)];
        assert_eq!(count(&keys, &[true; 3]), Err(0));
        assert_eq!(count(&keys, &[false, true, true]), Ok((5 * ALL, 2)));
    }

    #[test]
    fn no_single_replica_can_raise_the_size() {
        let (ring, id) = (ring(3), PartitionId::MIN);
        let ask = |member: usize, _: &[PartitionId]| {
            let count = KeyCount { live: 1, expiring: 0, bytes: if member == 0 { 1 << 40 } else { 200 } };
            std::future::ready(Ok(KeyCounts::from([(Database::ZERO, count)])))
        };
        for behind in [&[][..], &[1], &[1, 2]] {
            let behind = behind.iter().map(|member| (id, ring.workers[*member])).collect();
            let groups = groups(
                &ring,
                &[id],
                &[true; 3],
                &Lagging { behind, ..Lagging::default() },
                Accuracy::ExactKeys,
            )
            .unwrap();
            assert_eq!(groups[0].count(&ask).now_or_never().unwrap().unwrap()[&Database::ZERO].bytes, 200);
        }
        for accuracy in [Accuracy::Sampled, Accuracy::ExactKeysAndBytes] {
            assert!(groups(&ring, &[id], &[true, false, false], &Lagging::default(), accuracy).is_none());
        }
    }

    #[test]
    fn only_replicas_that_have_answered_all_writes_count() {
        let (ring, id) = (ring(3), PartitionId::MIN);
        let pairs = |members: &[usize]| members.iter().map(|member| (id, ring.workers[*member])).collect();
        let asked = |up: [bool; 3], being_written: &[usize], behind: &[usize]| {
            let lagging = Lagging { being_written: pairs(being_written), behind: pairs(behind) };
            let group = groups(&ring, &[id], &up, &lagging, Accuracy::ExactKeys)?.remove(0);
            let mut asked: Vec<_> = group.tie_breakers.into_keys().chain(group.counters).collect();
            asked.sort_unstable();
            Some(asked)
        };
        assert_eq!(asked([true; 3], &[0], &[0, 1, 2]), Some(vec![1, 2]), "repairs are queued for all");
        assert_eq!(asked([true; 3], &[0], &[0, 1]), Some(vec![2]));
        assert_eq!(asked([true; 3], &[], &[0]), Some(vec![1, 2]));
        assert_eq!(asked([true; 3], &[], &[0, 1, 2]), Some(vec![0, 1, 2]), "weak, but counted");
        assert_eq!(asked([true, false, true], &[], &[0]), Some(vec![2]));
        assert_eq!(asked([false; 3], &[], &[]), None);
    }
}
