//! Listing live keys.
//!
//! Workers list only their live keys. Enough of them are asked to cover a quorum of every
//! partition, so each acknowledged key appears on at least one page. A key that a quorum lists is
//! live, because a deletion would have reached one of them. Any other key is **in doubt**, since a
//! replica may have missed its write or its deletion. There are few of these, and each is read.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tercet_common::{Database, KeyFilter, ListedKey, PartitionId, UnixMillis};
use tercet_coordinator::api::{Busy, KeyPage, OpError, RowId};
use tercet_coordinator::pools::Pool;
use tercet_core::transactions::{Changes, Selection, Unapplied};
use tercet_proto::listing::with_filter;
use tercet_proto::scan::Scanned;
use tercet_proto::v1;
use tercet_ring::quorum::majority;
use tercet_ring::ring_config::Assignment;

use crate::scan::Scans;
use crate::scan::logged::{self, Reader};
use crate::scan::moment::Moment;
use crate::scan::overlay::Overlay;
use crate::scan::pages::{self, Plan};

/// The most keys asked of a worker at once.
pub(super) const PAGE_KEYS_MAX: usize = 10_000;
/// The most keys in doubt that are read straight away. More than this means that one worker is far behind, so more
/// replicas are asked before any key is read.
const IN_DOUBT_MAX: usize = 64;

/// The most pages that are read concurrently, kept below the limit at which workers refuse them.
const PAGES_AT_ONCE: usize = 16;

static PAGE_READS: LazyLock<Pool> = LazyLock::new(|| Pool::new(PAGES_AT_ONCE, Busy::Listings));
/// Rotates which workers are asked.
static TURN: AtomicUsize = AtomicUsize::new(0);

/// Returns a page of about `limit` live keys at or after `from`, including changes that are only in the log. The page
/// may be short or empty although more follow. Implements [`tercet_coordinator::engine::Listings::keys`].
pub(crate) async fn page(
    scans: &Scans,
    from: RowId,
    limit: usize,
    filter: &KeyFilter,
) -> Result<KeyPage, OpError> {
    let (limit, databases) = (limit.clamp(1, PAGE_KEYS_MAX), filter.database.into());
    let moment = Moment::take(scans, databases);
    // The log comes before the workers. In the other order, a checkpoint could move a key between the two unseen.
    let prefix = filter.prefix.clone();
    let selection = Selection { from, prefix, limit, ..Selection::all(Changes::Unapplied, databases) };
    let Unapplied { keys, next } = logged::select(scans, selection).await?;
    let mut logged = moment.overrides(keys);
    logged.retain(|logged| logged.id >= from);
    let overlay = Overlay { logged, next, filter, now: moment.now() };
    let page = async {
        let merged = at_workers(scans, from, limit, &overlay).await?;
        Ok::<_, OpError>(read_keys_in_doubt(scans, merged, filter).await)
    };
    let ((), page) = tokio::try_join!(scans.transactor.prove_active(), page)?;
    Ok(page)
}

/// Returns a page of the live keys that one replica of the first partition holds, or that of [`page`] if it does not answer
/// in time. Only a quorum ends a listing, or a replica that lacks most keys would keep sending the caller back to the start.
/// The replicas take turns, so the partitions that one lacks are listed another time. Implements
/// [`tercet_coordinator::engine::Listings::some_keys`].
pub(crate) async fn of_one_replica(
    scans: &Scans,
    from: RowId,
    limit: usize,
    database: Database,
) -> Result<KeyPage, OpError> {
    let (ring, filter) = (scans.ring()?, KeyFilter { database, ..KeyFilter::default() });
    let (from, partitions) = pages::rest_of(scans.context.partitions, from);
    let replicas = |id| ring.config.assignment(id).replicas.iter().map(|member| usize::from(*member));
    let up = Vec::from_iter(replicas(from.partition).filter(|member| ring.links[*member].is_available()));
    if let Some(&member) = up.get(TURN.fetch_add(1, Ordering::Relaxed) % up.len().max(1)) {
        let _place = PAGE_READS.enter_in_time().await?;
        let request = with_filter(pages::request(from, partitions, limit.min(PAGE_KEYS_MAX)), &filter);
        let request = v1::ScanRequest { live_at_ms: Some(UnixMillis::now().0), ..request };
        let reply = pages::ask(ring.links[member].clone(), request);
        if let Ok(reply) = tokio::time::timeout(scans.context.config.replica_timeout, reply).await
            && let Ok(WorkerPage { mut keys, next: next @ Some(_), .. }) =
                reply.and_then(|reply| worker_page(reply, &filter))
        {
            // The worker may have leftovers of partitions that have moved away.
            keys.retain(|listed| replicas(listed.place.0).any(|replica| replica == member));
            return Ok(KeyPage { keys, next });
        }
    }
    page(scans, from, limit, &filter).await
}

/// A page of the keys that the workers hold and that are live at `now`, for a database that bypasses the log.
pub(crate) async fn list(
    scans: &Scans,
    from: RowId,
    limit: usize,
    filter: &KeyFilter,
    now: UnixMillis,
) -> Result<KeyPage, OpError> {
    let merged = at_workers(scans, from, limit.min(PAGE_KEYS_MAX), &Overlay::empty(filter, now)).await?;
    Ok(read_keys_in_doubt(scans, merged, filter).await)
}

/// A page of the live keys that the workers hold, corrected by `overlay`.
pub(super) async fn at_workers(
    scans: &Scans,
    from: RowId,
    limit: usize,
    overlay: &Overlay<'_>,
) -> Result<Merged, OpError> {
    let Overlay { filter, now, .. } = *overlay;
    let _place = PAGE_READS.enter_in_time().await?;
    let ring = scans.ring()?;
    let (from, partitions) = pages::rest_of(scans.context.partitions, from);
    let request = with_filter(pages::request(from, partitions, limit), filter);
    let request = v1::ScanRequest { live_at_ms: Some(now.0), ..request };
    let read_page = |reply| worker_page(reply, filter);
    let ask = |asked, hedge_after| Plan { partitions, asked, hedge_after, grace: Duration::ZERO };
    let available = ring.available(partitions)?;
    let turn = TURN.fetch_add(1, Ordering::Relaxed);
    let few = pages::few(&ring, partitions, available.clone(), turn);
    let mut pages = ring.gather(ask(few, scans.context.config.replica_timeout), &request, read_page).await?;
    let assignment = |id| ring.config.assignment(id);
    let mut merged = overlay.apply(merge(pages.clone(), assignment), limit);
    if merged.in_doubt.len() > IN_DOUBT_MAX + overlay.in_doubt_max() {
        let answered: Vec<usize> = pages.iter().map(|(ix, _)| *ix).collect();
        let others = available.into_iter().filter(|ix| !answered.contains(ix));
        // If they do not answer, the keys stay in doubt.
        let others = others.map(|ix| {
            let page = tokio::time::timeout(
                scans.context.config.replica_timeout,
                pages::ask(ring.links[ix].clone(), request.clone()),
            );
            async move { Some((ix, page.await.ok()?.and_then(read_page).ok()?)) }
        });
        pages.extend(join_all(others).await.into_iter().flatten());
        merged = overlay.apply(merge(pages, assignment), limit);
    }
    Ok(merged)
}

async fn read_keys_in_doubt(scans: &Scans, merged: Merged, filter: &KeyFilter) -> KeyPage {
    let Merged { mut keys, in_doubt, next } = merged;
    if !in_doubt.is_empty() {
        let reader = &Reader::new(scans);
        let read = |listed: ListedKey| async move {
            match reader.read(listed.key.clone()).await {
                Ok(row) => ListedKey::of(&*row?, listed.place),
                // List it anyway, so that no acknowledged key is missed, and no blessing either.
                Err(_) => Some(ListedKey { is_blessed: true, ..listed }),
            }
        };
        let live = stream::iter(in_doubt.into_iter().map(read)).buffer_unordered(Reader::AT_ONCE);
        let live: Vec<Option<ListedKey>> = live.collect().await;
        keys.extend(live.into_iter().flatten().filter(|listed| filter.wants(listed)));
    }
    // The stable sort is fast on presorted runs.
    keys.sort_by_key(|listed| listed.place);
    KeyPage { keys, next }
}

/// A page of one worker's listing.
#[derive(Clone)]
struct WorkerPage {
    keys: Vec<ListedKey>,
    /// Keys whose rows are damaged there.
    damaged: Vec<ListedKey>,
    next: Option<RowId>,
}

fn worker_page(reply: Scanned, filter: &KeyFilter) -> Result<WorkerPage, String> {
    let keys = reply.keys.ok_or("the worker has listed no keys")?;
    let damaged = reply.damaged.into_iter().filter(|row| row.key.database() == filter.database);
    let damaged =
        damaged.filter_map(|row| ListedKey::of(&row, (row.key.partition(), row.key.hash()))).collect();
    Ok(WorkerPage { keys, damaged, next: reply.next })
}

/// The merged pages of one range.
pub(super) struct Merged {
    pub(super) keys: Vec<ListedKey>,
    /// The keys that have to be read before they are listed.
    pub(super) in_doubt: Vec<ListedKey>,
    pub(super) next: Option<RowId>,
}

impl Merged {
    pub(super) fn len(&self) -> usize {
        self.keys.len() + self.in_doubt.len()
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&ListedKey) -> bool) {
        self.keys.retain(&is_kept);
        self.in_doubt.retain(&is_kept);
    }

    /// Makes the page end before `end`, unless it ends earlier.
    pub(super) fn end_at(&mut self, end: RowId) {
        self.next = Some(self.next.map_or(end, |next| next.min(end)));
        self.retain(|listed| listed.place < (end.partition, end.hash));
    }
}

/// Merges the workers' pages of one range, and separates the keys on which a quorum agrees from the keys in doubt. Keys
/// past the end of the shortest unfinished page are not known yet, so the merged page ends there.
fn merge<'a>(pages: Vec<(usize, WorkerPage)>, assignment: impl Fn(PartitionId) -> &'a Assignment) -> Merged {
    let next = pages.iter().filter_map(|(_, page)| page.next).min();
    let end = next.map(|next| (next.partition, next.hash));
    let mut all = Vec::with_capacity(pages.iter().map(|(_, page)| page.keys.len()).sum());
    for (worker, page) in pages {
        let here = page.keys.into_iter().take_while(|key| end.is_none_or(|end| key.place < end));
        all.extend(here.map(|key| (worker, key)));
        // They count for no worker, so they are read unless a quorum of the others lists them.
        let damaged = page.damaged.into_iter().filter(|key| end.is_none_or(|end| key.place < end));
        all.extend(damaged.map(|key| (usize::MAX, key)));
    }
    // The stable sort is fast on presorted runs.
    all.sort_by_key(|(_, key)| key.place);
    let mut merged = Merged { keys: Vec::with_capacity(all.len() / 2), in_doubt: Vec::new(), next };
    let mut all = all.into_iter().peekable();
    while let Some((worker, mut key)) = all.next() {
        let mut shown_by = smallvec::SmallVec::<usize, 4>::from([worker]);
        let mut agree = true;
        while let Some((worker, other)) = all.next_if(|(_, other)| other.place == key.place) {
            shown_by.push(worker);
            agree &=
                (other.data_type, other.is_blessed, &other.key) == (key.data_type, key.is_blessed, &key.key);
            // A row without a checksum may have a damaged key.
            if !agree && other.key.hash() == other.place.1 {
                key.key = other.key;
            }
            // Keep the later expiry: listing a key too long is allowed, missing it is not.
            key.expires_at = key.expires_at.zip(other.expires_at).map(|(one, other)| one.max(other));
        }
        let row = assignment(key.place.0);
        let most = |set: &tercet_ring::ring_config::Replicas| {
            set.iter().filter(|ix| shown_by.contains(&usize::from(**ix))).count() >= majority(set.len())
        };
        match agree && (most(&row.replicas) || row.next.as_ref().is_some_and(most)) {
            true => merged.keys.push(key),
            false => merged.in_doubt.push(key),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use tercet_common::{DataType, Database, Epoch, Key};

    use super::*;

    fn key(name: &str) -> ListedKey {
        let key = Key::new(Database::ZERO, name.to_owned()).unwrap();
        let place = (key.partition(), key.hash());
        ListedKey { place, key, data_type: DataType::String, expires_at: None, is_blessed: false }
    }

    fn keys(names: &[&str]) -> Vec<ListedKey> {
        let mut keys: Vec<_> = names.iter().map(|name| key(name)).collect();
        keys.sort_by_key(|key| key.place);
        keys
    }

    fn page(worker: usize, keys: Vec<ListedKey>) -> (usize, WorkerPage) {
        (worker, WorkerPage { keys, damaged: Vec::new(), next: None })
    }

    fn held_by(replicas: &[u16], next: Option<&[u16]>) -> Assignment {
        let set = |set: &[u16]| set.iter().copied().collect();
        Assignment { epoch: Epoch(1), replicas: set(replicas), next: next.map(set) }
    }

    #[test]
    fn what_most_replicas_show_is_live_and_the_rest_is_in_doubt() {
        let stable = held_by(&[0, 1, 2], None);
        let merged = merge(vec![page(0, keys(&["a", "b"])), page(2, keys(&["b", "c"]))], |_| &stable);
        assert_eq!((merged.keys, merged.in_doubt), (keys(&["b"]), keys(&["a", "c"])));
        // Worker 3 is no replica: what it shows is a left-over.
        let merged = merge(vec![page(0, keys(&["a"])), page(3, keys(&["a"]))], |_| &stable);
        assert_eq!((merged.keys, merged.in_doubt), (keys(&[]), keys(&["a"])));
    }

    #[test]
    fn most_of_either_set_will_do_while_replicas_change() {
        let joint = held_by(&[0, 1, 2], Some(&[1, 2, 3]));
        let shown_by = |workers: &[usize]| {
            let pages = workers.iter().map(|ix| page(*ix, keys(&["a"]))).collect();
            merge(pages, |_| &joint).in_doubt.is_empty()
        };
        assert!(shown_by(&[0, 1]) && shown_by(&[2, 3]) && !shown_by(&[0, 3]) && !shown_by(&[1]));
    }

    #[test]
    fn a_page_ends_where_the_shortest_unfinished_one_does() {
        let names: Vec<String> = (0..20).map(|n| format!("k{n}")).collect();
        let all = keys(&names.iter().map(String::as_str).collect::<Vec<_>>());
        let cut = |worker, len: usize| {
            let (partition, hash) = all[len].place;
            let next = Some(RowId { partition, hash });
            (worker, WorkerPage { keys: all[..len].to_vec(), next, damaged: Vec::new() })
        };
        let stable = held_by(&[0, 1, 2], None);
        let merged = merge(vec![cut(0, 12), cut(1, 5)], |_| &stable);
        assert_eq!((merged.keys, merged.next), (all[..5].to_vec(), cut(1, 5).1.next));
        assert!(merged.in_doubt.is_empty());
    }

    #[test]
    fn a_key_that_only_some_replicas_show_as_blessed_is_read() {
        let stable = held_by(&[0, 1, 2], None);
        let with = |is_blessed| vec![ListedKey { is_blessed, ..key("a") }];
        for first in [false, true] {
            let merged = merge(vec![page(0, with(first)), page(1, with(!first))], |_| &stable);
            assert_eq!((merged.keys.len(), merged.in_doubt.len()), (0, 1));
        }
    }

    #[test]
    fn replicas_that_differ_are_asked_again_about_the_type_and_trusted_with_the_later_expiry() {
        let stable = held_by(&[0, 1, 2], None);
        let with = |data_type, at: Option<i64>| {
            vec![ListedKey { data_type, expires_at: at.map(UnixMillis), ..key("a") }]
        };
        let (string, hash) = (DataType::String, DataType::Hash);
        let merged = merge(vec![page(0, with(string, None)), page(1, with(hash, None))], |_| &stable);
        assert_eq!(merged.in_doubt.len(), 1);
        for (one, other, both) in [(Some(5), Some(9), Some(9)), (None, Some(9), None), (Some(5), None, None)]
        {
            let merged = merge(vec![page(0, with(string, one)), page(1, with(string, other))], |_| &stable);
            assert_eq!(merged.keys, with(string, both));
        }
    }
}
