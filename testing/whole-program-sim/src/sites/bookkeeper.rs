//! The client of the drills. Each of its transactions appends a unique number, an *entry*, to a list and adds it to one
//! of several sums. So a site's list says exactly which transactions it holds, and in which order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::site::Site;
use crate::model::Numbers;
use crate::os::clock;
use crate::os::random::{chance, millis, pick, within};
use crate::run::{Run, Violation};

const SUMS: usize = 6;
/// The size in bytes of the session value that the bookkeeper's transactions renew. A value of this size is not replicated
/// again when only its expiry changes.
const SESSION_BYTES: usize = 200;

/// The entries that a site holds, oldest first.
pub(super) type Journal = Vec<i64>;

/// An acknowledged transaction.
struct Receipt {
    /// The number of the site that acknowledged the transaction.
    site: usize,
    /// The last entry of the site's journal before this transaction appended its own, or `None` if the journal was
    /// empty.
    previous: Option<i64>,
}

/// The client of the drills, with its record of which transactions were acknowledged and which entries each site has
/// shown.
pub(super) struct Bookkeeper {
    run: Arc<Run>,
    /// The acknowledged transactions, keyed by their entry in the journal.
    receipts: Mutex<BTreeMap<i64, Receipt>>,
    /// The entry number below which a site's acknowledged entries may be lost without a violation, by site.
    written_off: Mutex<BTreeMap<usize, i64>>,
    /// The longest journal that was read at each site, which that site must never give up. A site is missing from the
    /// map while its operator replaces its data.
    held: Mutex<BTreeMap<usize, Arc<Mutex<Journal>>>>,
    /// The sites at which the client tries its writes. Those that are read-only must refuse them.
    writable: Mutex<Vec<Arc<Site>>>,
    closed: CancellationToken,
}

impl Bookkeeper {
    /// Creates the bookkeeper, and starts the tasks that write entries at the first site and read the journals of all
    /// sites.
    pub(super) fn open(run: &Arc<Run>, sites: &[Arc<Site>]) -> Arc<Self> {
        let (receipts, written_off, held, closed) = Default::default();
        let this = Arc::new(Self {
            run: run.clone(),
            receipts,
            written_off,
            held,
            writable: sites[..1].to_vec().into(),
            closed,
        });
        tokio::spawn(this.clone().keep_writing());
        for site in sites {
            this.hold(site);
            tokio::spawn(this.clone().keep_reading(site.clone()));
        }
        this
    }

    /// Ends the bookkeeper's background writes and its periodic reads.
    pub(super) fn close(&self) {
        self.closed.cancel();
    }

    pub(super) fn write_at(&self, sites: &[&Arc<Site>]) {
        *self.writable.lock() = sites.iter().copied().cloned().collect();
    }

    /// Requires the site to keep every journal entry that it shows after this call.
    pub(super) fn hold(&self, site: &Site) {
        self.held.lock().insert(site.number(), Arc::default());
    }

    /// Allows the site to give up its journal entries, until [`Self::hold`] is called.
    pub(super) fn release(&self, site: &Site) {
        self.held.lock().remove(&site.number());
    }

    /// Accepts that the entries which were sent to the site so far may be lost.
    pub(super) fn write_off(&self, site: &Site) {
        self.written_off.lock().insert(site.number(), self.run.unique() as i64);
    }

    /// Sleeps for `time` plus a share of the time since `began`, so that long faults stay cheap to simulate. Returns
    /// false once the bookkeeper is closed.
    async fn pause(&self, time: Duration, began: Duration) -> bool {
        self.closed.run_until_cancelled(sleep(time + (clock::now() - began) / 50)).await.is_some()
    }

    async fn keep_writing(self: Arc<Self>) {
        let (began, mut preferred) = (clock::now(), None);
        while self.pause(millis(2.0, 200.0), began).await {
            let writable = self.writable.lock().clone();
            let usual = writable.iter().find(|site| Some(site.number()) == preferred && chance(0.9));
            let site = usual.cloned().unwrap_or_else(|| pick(&writable));
            if self.write(&site).await.is_ok() {
                preferred = Some(site.number());
            }
        }
    }

    async fn keep_reading(self: Arc<Self>, site: Arc<Site>) {
        let began = clock::now();
        while self.pause(millis(50.0, 1_000.0), began).await {
            _ = self.read(&site).await;
        }
    }

    /// Tries one transaction that appends a new entry at `site`, and records it if it is acknowledged. The transaction
    /// also creates or renews a session key, which expires unless it is renewed again soon.
    pub(super) async fn write(&self, site: &Site) -> Result<(), String> {
        let (entry, life) = (self.run.unique() as i64, within(300..3_000));
        let commands = [
            "LINDEX journal -1".to_owned(),
            format!("RPUSH journal {entry}"),
            format!("INCRBY sum{} {entry}", entry as usize % SUMS),
            format!("SET session {entry:0SESSION_BYTES$} NX"),
            format!("PEXPIRE session {life}"),
        ];
        let previous = site.transact(0, &commands).await?[0].first().copied();
        self.receipts.lock().insert(entry, Receipt { site: site.number(), previous });
        Ok(())
    }

    /// Reads and returns a site's journal. Reports a violation if the site shows a state that its source never had, or
    /// has lost an entry that it showed earlier.
    pub(super) async fn read(&self, site: &Site) -> Result<Journal, String> {
        let held = || self.held.lock().get(&site.number()).cloned();
        // Reads overlap, so this one is judged only by those that ended before it began.
        let promise = held().map(|longest| (Journal::clone(&longest.lock()), longest.clone()));
        let reads = (0..SUMS).map(|sum| format!("GET sum{sum}"));
        let commands = Vec::from_iter(reads.chain(["LRANGE journal 0 -1".to_owned()]));
        let mut sums = site.transact(0, &commands).await?;
        let journal = sums.pop().unwrap_or_default();
        if let Some(flaw) = self.flaw(&journal, &sums) {
            self.run.report(Violation::Site, format!("at {:.4?}, {site} {flaw}", clock::now()));
        }
        if let Some((before, longest)) =
            promise.filter(|(_, then)| held().is_some_and(|now| Arc::ptr_eq(then, &now)))
        {
            if let Some((_, entry)) =
                before.iter().enumerate().find(|(at, entry)| journal.get(*at) != Some(entry))
            {
                self.run.report(
                    Violation::GivenUp,
                    format!("at {:.4?}, {site} has lost entry {entry}", clock::now()),
                );
            } else if journal.len() > longest.lock().len() {
                longest.lock().clone_from(&journal);
            }
        }
        Ok(journal)
    }

    /// Describes why no site that takes writes can ever have had this journal and these sums: a sum does not match the
    /// entries, or an entry follows the wrong predecessor. Returns `None` if the state is possible.
    fn flaw(&self, journal: &Journal, sums: &[Numbers]) -> Option<String> {
        let sum_of = |sum| journal.iter().filter(|entry| **entry as usize % SUMS == sum).sum::<i64>();
        if let Some(sum) = (0..SUMS).find(|sum| sums[*sum].iter().sum::<i64>() != sum_of(*sum)) {
            return Some(format!(
                "has {:?} in `sum{sum}`, but its entries add up to {}",
                sums[sum],
                sum_of(sum)
            ));
        }
        let receipts = self.receipts.lock();
        let predecessors = std::iter::once(None).chain(journal.iter().copied().map(Some));
        journal.iter().zip(predecessors).find_map(|(entry, found)| {
            let expected = receipts.get(entry)?.previous;
            (found != expected)
                .then(|| format!("has entry {entry} after {found:?}, but it was written after {expected:?}"))
        })
    }

    /// Reads the site's journal, and reports a violation if it lacks an acknowledged entry whose loss was not allowed
    /// by [`Self::write_off`]. Fails only if the journal cannot be read.
    pub(super) async fn check_complete(&self, site: &Site) -> Result<(), String> {
        let is_owed = |(entry, receipt): (&i64, &Receipt)| {
            self.written_off.lock().get(&receipt.site).is_none_or(|limit| entry > limit).then_some(*entry)
        };
        let owed = Vec::from_iter(self.receipts.lock().iter().filter_map(is_owed));
        let journal = self.read(site).await?;
        if let Some(entry) = owed.iter().find(|entry| !journal.contains(entry)) {
            self.run
                .report(Violation::GivenUp, format!("{site} lacks entry {entry}, which was acknowledged"));
        }
        Ok(())
    }
}
