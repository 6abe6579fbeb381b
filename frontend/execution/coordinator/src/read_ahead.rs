//! Keys that were read ahead of scans.
//!
//! Listing a thousand keys costs little more than listing ten. So a scan reads more than the client
//! asked for, and answers its next calls from the rest. This is only a cache: the cursor says where
//! the scan continues, and a miss reads afresh.
//!
//! A scan must see every key that exists throughout it, so it may only use pages read after it
//! began. Each scan has a number in its cursor, and pages are kept by that number. When a number is
//! reused, older pages under it become void.
//!
//! A page shows the keys that were live when it was read. A key whose expiry has passed since then stays on it,
//! because it may have been renewed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tercet_common::{KeyFilter, ListedKey};

use super::api::{KeyPage, RowId};

/// The age after which a page that was read ahead is too stale to use.
pub const AGE_MAX: Duration = Duration::from_secs(2);
/// The most memory, in bytes, for the read-ahead pages of all scans together.
const BYTES_MAX: usize = 32 * 1024 * 1024;

/// The fewest keys that are read for one page. [`KEYS_MAX`] is the most, unless the client asks for more.
const KEYS_MIN: usize = 200;
const KEYS_MAX: usize = 10_000;
/// The largest factor by which a scan's next page may have more keys than its last one.
const GROWTH_MAX: usize = 8;

/// The number in a scan's cursor under which its read-ahead page is kept. It is below [`NUMBERS`], and 0
/// means that the scan has none.
pub type ScanNumber = u16;
pub const NUMBER_BITS: u32 = 8;
const NUMBERS: ScanNumber = 1 << NUMBER_BITS;

/// The keys of a page that a scan has read ahead, and has not yet returned to its client.
#[derive(Debug, Clone)]
pub struct Ahead {
    keys: std::vec::IntoIter<ListedKey>,
    /// The position at which the scan's next page begins, or `None` if this is the last page.
    pub next: Option<RowId>,
    filter: KeyFilter,
    /// The time at which the reading of this page began.
    since: Instant,
    /// The number of keys that the page had when it was read.
    len: usize,
    /// The size in bytes of the whole page, whose buffer the remaining keys share.
    bytes: usize,
}

impl Ahead {
    pub fn new(page: KeyPage, filter: KeyFilter, since: Instant) -> Self {
        let bytes = page.keys.iter().map(ListedKey::weight).sum();
        let len = page.keys.len();
        Self { keys: page.keys.into_iter(), next: page.next, filter, since, len, bytes }
    }

    pub fn peek(&self) -> Option<&ListedKey> {
        self.keys.as_slice().first()
    }

    /// Removes the next key from the page.
    pub fn take(&mut self) -> Option<ListedKey> {
        self.keys.next()
    }

    /// The position at which the scan continues: that of the first remaining key, or else the start of the
    /// next page.
    fn begins_at(&self) -> Option<RowId> {
        let place = self.peek().map(|key| RowId { partition: key.place.0, hash: key.place.1 });
        place.or(self.next)
    }
}

/// How many keys to read next: as many as the client will consume in half of a page's lifetime, at
/// the pace of its `last` page.
pub fn keys_to_read(count: usize, last: Option<&Ahead>, now: Instant) -> usize {
    let ahead = last.map_or(KEYS_MIN, |last| {
        let took = now.saturating_duration_since(last.since).as_millis().max(1) as usize;
        let in_time = last.len * (AGE_MAX.as_millis() as usize / 2) / took;
        in_time.min(last.len * GROWTH_MAX).clamp(KEYS_MIN, KEYS_MAX)
    });
    ahead.max(count)
}

/// The pages read ahead for all scans.
#[derive(Clone, Default)]
pub struct ReadAhead(Arc<Mutex<ScanCache>>);

impl ReadAhead {
    /// Assigns a number to a scan that has begun at `began`. Numbers are reused in turn, and any older page
    /// under this one is dropped.
    pub fn begin(&self, began: Instant) -> ScanNumber {
        self.0.lock().begin(began)
    }

    /// Keeps what is left of a page for the next call of a scan.
    pub fn keep(&self, number: ScanNumber, page: Ahead) {
        self.0.lock().keep(number, page);
    }

    /// Takes a scan's page, if it has this filter and starts at a position accepted by `is_here`.
    pub fn take(
        &self,
        number: ScanNumber,
        filter: &KeyFilter,
        is_here: impl Fn(RowId) -> bool,
        now: Instant,
    ) -> Option<Ahead> {
        let page = self.0.lock().take(number)?;
        let is_fresh = now.saturating_duration_since(page.since) < AGE_MAX;
        let fits = page.filter == *filter && page.begins_at().is_some_and(is_here);
        (is_fresh && fits).then_some(page)
    }

    /// Drops all pages that were read ahead, and refuses any page whose reading began before `now`.
    pub fn forget(&self, now: Instant) {
        self.0.lock().forget(now);
    }
}

#[derive(Default)]
struct ScanCache {
    /// The state of each scan, indexed by its number.
    scans: Vec<Scan>,
    last: ScanNumber,
    bytes: usize,
    /// The number of the scan whose page was evicted last. Eviction goes round the scans from here.
    hand: usize,
    /// The time of the last flush or similar change. Pages whose reading began earlier are invalid for every
    /// scan.
    flushed: Option<Instant>,
}

#[derive(Default)]
struct Scan {
    /// The time at which the scan began; pages read earlier are invalid for it. `None` if the scan began
    /// before this process did.
    since: Option<Instant>,
    page: Option<Ahead>,
}

impl ScanCache {
    fn begin(&mut self, began: Instant) -> ScanNumber {
        self.last = self.last % (NUMBERS - 1) + 1;
        self.take(self.last);
        self.scan(self.last).since = Some(began);
        self.last
    }

    fn scan(&mut self, number: ScanNumber) -> &mut Scan {
        let at = usize::from(number % NUMBERS);
        if self.scans.len() <= at {
            self.scans.resize_with(at + 1, Scan::default);
        }
        &mut self.scans[at]
    }

    fn keep(&mut self, number: ScanNumber, page: Ahead) {
        let since = self.scan(number).since.max(self.flushed);
        if since.is_some_and(|since| page.since < since) {
            return;
        }
        self.take(number);
        self.bytes += page.bytes;
        self.scan(number).page = Some(page);
        while self.bytes > BYTES_MAX {
            self.hand = (self.hand + 1) % self.scans.len();
            self.take(self.hand as ScanNumber);
        }
    }

    fn take(&mut self, number: ScanNumber) -> Option<Ahead> {
        let page = self.scan(number).page.take()?;
        self.bytes -= page.bytes;
        Some(page)
    }

    fn forget(&mut self, now: Instant) {
        self.flushed = Some(now);
        self.scans.iter_mut().for_each(|scan| scan.page = None);
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::{DataType, Database, Key, PartitionId};

    use super::*;

    fn page_of(names: &[&str], since: Instant) -> Ahead {
        let key = |name: &&str| {
            let key = Key::new(Database::ZERO, (*name).to_owned()).unwrap();
            let place = (PartitionId::MIN, key.hash());
            ListedKey { place, key, data_type: DataType::String, expires_at: None, is_blessed: false }
        };
        let page = KeyPage { keys: names.iter().map(key).collect(), next: None };
        Ahead::new(page, KeyFilter::default(), since)
    }

    fn take(scan_cache: &ReadAhead, number: ScanNumber, now: Instant) -> Option<Key> {
        let page = scan_cache.take(number, &KeyFilter::default(), |_| true, now)?;
        page.peek().map(|key| key.key.clone())
    }

    fn key(name: &'static str) -> Option<Key> {
        Some(Key::new(Database::ZERO, name).unwrap())
    }

    #[test]
    fn a_page_serves_only_its_scan_once_and_until_it_is_stale() {
        let (scan_cache, now) = (ReadAhead::default(), Instant::now());
        let (one, two) = (scan_cache.begin(now), scan_cache.begin(now));
        assert_eq!((one, two), (1, 2));
        scan_cache.keep(one, page_of(&["one"], now));
        scan_cache.keep(two, page_of(&["two"], now));
        assert_eq!(take(&scan_cache, two, now), key("two"));
        assert_eq!(take(&scan_cache, two, now), None);
        assert_eq!(take(&scan_cache, one, now + AGE_MAX), None);
        assert_eq!(scan_cache.0.lock().bytes, 0);
    }

    #[test]
    fn a_page_is_used_only_for_its_position_and_filter() {
        let (scan_cache, now) = (ReadAhead::default(), Instant::now());
        let any = KeyFilter::default();
        let number = scan_cache.begin(now);
        scan_cache.keep(number, page_of(&["one"], now));
        assert!(scan_cache.take(number, &any, |_| false, now).is_none());
        scan_cache.keep(number, page_of(&["one"], now));
        let other = KeyFilter { prefix: "x".into(), ..any };
        assert!(scan_cache.take(number, &other, |_| true, now).is_none());
    }

    #[test]
    fn a_scan_never_gets_a_page_from_before_it_began() {
        let (scan_cache, now) = (ReadAhead::default(), Instant::now());
        let later = now + Duration::from_millis(10);
        let old = scan_cache.begin(now);
        scan_cache.keep(old, page_of(&["old"], now));
        // Its number comes round, while a call of the old scan is under way.
        let numbers: Vec<_> = (1..NUMBERS).map(|_| scan_cache.begin(later)).collect();
        assert_eq!(numbers.last(), Some(&old));
        assert_eq!(take(&scan_cache, old, later), None);
        scan_cache.keep(old, page_of(&["old"], now));
        assert_eq!(take(&scan_cache, old, later), None);
        scan_cache.keep(old, page_of(&["new"], later));
        assert_eq!(take(&scan_cache, old, later), key("new"));
    }

    #[test]
    fn a_page_read_before_a_flush_is_not_kept() {
        let (scan_cache, now) = (ReadAhead::default(), Instant::now());
        let number = scan_cache.begin(now);
        let later = now + Duration::from_millis(1);
        scan_cache.forget(later);
        scan_cache.keep(number, page_of(&["gone"], now));
        assert_eq!(take(&scan_cache, number, later), None);
    }

    #[test]
    fn the_cached_pages_stay_within_their_memory_limit() {
        let (scan_cache, now) = (ReadAhead::default(), Instant::now());
        let long = "k".repeat(60_000);
        let names = [&long[..]; 10];
        for _ in 0..2 * BYTES_MAX / (names.len() * long.len()) {
            scan_cache.keep(scan_cache.begin(now), page_of(&names, now));
        }
        let scan_cache = scan_cache.0.lock();
        let kept: usize = scan_cache.scans.iter().filter_map(|scan| Some(scan.page.as_ref()?.bytes)).sum();
        assert_eq!(scan_cache.bytes, kept);
        assert!((BYTES_MAX / 2..=BYTES_MAX).contains(&kept));
    }

    #[test]
    fn the_page_size_follows_the_pace_of_the_client() {
        let now = Instant::now();
        let names = ["k"; 1_000];
        let after = |millis| {
            let last = page_of(&names, now);
            keys_to_read(10, Some(&last), now + Duration::from_millis(millis))
        };
        assert_eq!(keys_to_read(10, None, now), KEYS_MIN);
        assert_eq!(keys_to_read(5_000, None, now), 5_000);
        assert_eq!([after(0), after(500), after(1_000), after(60_000)], [8_000, 2_000, 1_000, KEYS_MIN]);
    }
}
