//! Feeds over the in-memory engine and journals that the tests write.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tercet_commands::Random;
use tercet_common::home::Boot;
use tercet_common::mutants::{self, Mutant};
use tercet_common::sync::Changes;
use tercet_common::{Content, Database, Epoch, VectorClock, WorkerId};
use tercet_core::transactions::LoggedKey;
use tercet_core::transactions::names::Names;
use tercet_ring::Partitions;

use super::*;
use crate::inspect::KeyNames;
use crate::memory::MemoryEngine;

/// Three workers, which all hold every partition.
struct Workers {
    engine: Arc<MemoryEngine>,
    coordinator: Coordinator,
    ring: Mutex<Arc<RingConfig>>,
    disks: Mutex<[Disk; 3]>,
    names: KeyNames,
    rounds: Rounds,
    journal_reads: AtomicUsize,
    /// A deletion that only the transaction log has.
    logged: Mutex<Option<Key>>,
}

#[derive(Clone, Default)]
struct Disk {
    boots: Vec<Boot>,
    /// The keys in the worker's journal, in order. `None` stands for a flush.
    journal: Vec<Option<Key>>,
    pruned: u64,
    /// The number of entries at the journal's end that cannot be read yet, because the first of them is still
    /// being committed.
    unsettled: usize,
    keys: HashMap<KeyHash, Key>,
    is_down: bool,
}

impl Workers {
    fn new() -> Arc<Self> {
        let member = |n: usize| Member {
            uuid: n.to_string(),
            ..Member::named(WorkerId::new(&format!("w{n}")).unwrap(), 1, "")
        };
        let ring = RingConfig::new("test", Epoch(1), 3, (0..3).map(member).collect()).unwrap();
        let (engine, ring) = (MemoryEngine::new(), Mutex::new(Arc::new(ring)));
        Arc::new(Self {
            coordinator: Coordinator::new(engine.clone()),
            engine,
            ring,
            disks: Mutex::default(),
            names: KeyNames::default(),
            rounds: Rounds::default(),
            journal_reads: 0.into(),
            logged: Mutex::default(),
        })
    }

    async fn feed(self: &Arc<Self>, from: Option<Cursor>) -> Feed {
        let filter = KeyFilter { prefix: "k".into(), ..KeyFilter::default() };
        Feed::open(self.coordinator.clone(), self.clone(), filter, from).await.unwrap()
    }

    async fn write(&self, key: Key, value: Option<u64>) {
        let content = value.map_or(Content::Tombstone, |value| Content::string(value.to_string(), None));
        self.coordinator.set(key.clone(), content).await.unwrap();
        for disk in self.disks.lock().iter_mut().filter(|disk| !disk.is_down) {
            disk.journal.push(Some(key.clone()));
            disk.keys.insert(key.hash(), key.clone());
        }
    }

    /// Restarts all workers.
    fn boot_all(&self, generation: u64) {
        for disk in self.disks.lock().iter_mut() {
            disk.boots.push(Boot { generation, opened_seq: disk.journal.len() as u64 });
        }
    }

    fn ask<T>(&self, worker: &Member, answer: impl FnOnce(&Disk) -> T) -> Option<T> {
        let disk = &self.disks.lock()[worker.uuid.parse::<usize>().unwrap()];
        (!disk.is_down).then(|| answer(disk))
    }
}

impl Inspect for Workers {
    fn ring(&self) -> Option<Arc<RingConfig>> {
        Some(self.ring.lock().clone())
    }

    fn journal_end(&self, worker: &Member) -> Option<u64> {
        self.ask(worker, |disk| disk.journal.len() as u64)
    }

    fn answered_end(&self, worker: &Member) -> Option<u64> {
        self.journal_end(worker)
    }

    fn boot(&self, worker: &Member) -> Option<Boot> {
        self.ask(worker, |disk| disk.boots.last().copied())?
    }

    fn boots<'a>(&'a self, worker: &'a Member) -> BoxFuture<'a, Result<Vec<Boot>, OpError>> {
        let boots = self.disks.lock()[worker.uuid.parse::<usize>().unwrap()].boots.clone();
        Box::pin(std::future::ready(Ok(boots)))
    }

    fn unapplied(&self) -> BoxFuture<'_, Result<Vec<LoggedKey>, OpError>> {
        let logged = self.logged.lock().clone().map(|key| LoggedKey::new(key, &Content::Tombstone));
        Box::pin(std::future::ready(Ok(Vec::from_iter(logged))))
    }

    fn journal<'a>(&'a self, worker: &'a Member, since: u64) -> BoxFuture<'a, Option<Changes>> {
        self.journal_reads.fetch_add(1, Ordering::Relaxed);
        Box::pin(std::future::ready(self.ask(worker, |disk| {
            let settled = disk.journal.len() - disk.unsettled;
            let upto = settled.min(since as usize + 3);
            let page = &disk.journal[since as usize..upto];
            Changes {
                entries: page.iter().flatten().map(|key| (key.partition(), key.hash())).collect(),
                flushed: page.iter().filter(|key| key.is_none()).map(|_| PartitionId::MIN).collect(),
                upto: upto as u64,
                more: upto < settled,
                pruned: since < disk.pruned,
            }
        })))
    }

    fn rows<'a>(
        &'a self,
        worker: &'a Member,
        _: PartitionId,
        hashes: &'a [KeyHash],
    ) -> BoxFuture<'a, Option<Vec<Option<Row>>>> {
        let row = |key| Row {
            key,
            ballot: Ballot::ZERO,
            clock: VectorClock::new(),
            content: Content::Tombstone,
            checksum: None,
        };
        let first = self.ask(worker, |disk| vec![disk.keys.get(&hashes[0]).cloned().map(row)]);
        Box::pin(std::future::ready(first))
    }

    fn names(&self) -> &KeyNames {
        &self.names
    }

    fn rounds(&self) -> &Rounds {
        &self.rounds
    }
}

/// A client that keeps a copy of the keys, and checks that no value goes back.
#[derive(Default)]
struct Mirror {
    values: BTreeMap<Key, u64>,
    highest: BTreeMap<Key, u64>,
    cursor: Cursor,
    resets: usize,
    puts: usize,
}

impl Mirror {
    async fn step(&mut self, feed: &mut Feed) {
        for event in feed.step().await.unwrap_or_default() {
            match event {
                Event::Put(row) => {
                    let value = str::from_utf8(row.content.inline_data()).unwrap().parse().unwrap();
                    assert!(self.highest.insert(row.key.clone(), value) <= Some(value));
                    self.values.insert(row.key.clone(), value);
                    self.puts += 1;
                }
                Event::Delete(key) => drop(self.values.remove(&key)),
                Event::Reset => {
                    (self.values, self.cursor) = Default::default();
                    self.resets += 1;
                }
                Event::Checkpoint(cursor) => self.cursor = Cursor::parse(&cursor.to_string()).unwrap(),
            }
        }
    }

    async fn catch_up(&mut self, feed: &mut Feed) {
        // The first round may have read the journals before the last write.
        for _ in 0..2 {
            self.poll(feed).await;
        }
    }

    /// Takes the steps between two pauses.
    async fn poll(&mut self, feed: &mut Feed) {
        self.step(feed).await;
        while !feed.is_idle() {
            self.step(feed).await;
        }
    }
}

fn key(name: &str) -> Key {
    Key::new(Database::ZERO, name.to_owned()).unwrap()
}

#[tokio::test]
async fn only_later_changes_of_the_database_and_prefix_are_reported_and_once() {
    let (workers, mut mirror) = (Workers::new(), Mirror::default());
    workers.write(key("k-before"), Some(1)).await;
    let mut feed = workers.feed(None).await;
    for key in [key("k"), key("other"), key("k\0tercet probe"), key("k").within(Database::SCRIPTS)] {
        workers.write(key, Some(2)).await;
    }
    mirror.catch_up(&mut feed).await;
    workers.disks.lock()[2].journal.push(Some(key("k")));
    mirror.catch_up(&mut feed).await;
    assert_eq!((mirror.values, mirror.puts, mirror.resets), ([(key("k"), 2)].into(), 1, 0));
}

#[tokio::test]
async fn a_write_that_is_under_way_when_the_feed_opens_is_reported() {
    let (workers, mut mirror) = (Workers::new(), Mirror::default());
    workers.write(key("k"), Some(1)).await;
    workers.disks.lock().iter_mut().for_each(|disk| disk.unsettled = 1);
    let mut feed = workers.feed(None).await;
    workers.disks.lock().iter_mut().for_each(|disk| disk.unsettled = 0);
    mirror.catch_up(&mut feed).await;
    assert_eq!(mirror.puts, 1);
}

#[tokio::test]
async fn a_collected_tombstone_resets_the_feed_unless_its_name_was_kept() {
    for is_kept in [true, false] {
        let (workers, mut mirror) = (Workers::new(), Mirror::default());
        mirror.values.insert(key("k"), 1);
        let mut feed = workers.feed(None).await;
        workers.write(key("k"), None).await;
        if is_kept {
            workers.names.keep(&key("k"));
        }
        workers.disks.lock().iter_mut().for_each(|disk| disk.keys.clear());
        mirror.catch_up(&mut feed).await;
        assert_eq!((mirror.values.len(), mirror.resets), (0, usize::from(!is_kept)));
    }
}

#[tokio::test]
async fn a_feed_is_reset_if_all_replicas_may_have_left_since_it_caught_up() {
    let (workers, mut mirror) = (Workers::new(), Mirror::default());
    let mut feed = workers.feed(None).await;
    for (epochs, resets) in [(4, 0), (4, 0), (5, 1)] {
        Arc::make_mut(&mut workers.ring.lock()).epoch.0 += epochs;
        mirror.catch_up(&mut feed).await;
        assert_eq!(mirror.resets, resets);
    }
}

#[tokio::test]
async fn a_resumed_feed_is_reset_exactly_if_it_has_seen_commits_that_are_lost() {
    for case in 0..16 {
        let [restarts_before, is_restored, writes_past, restarts_after] =
            [1, 2, 4, 8].map(|bit| case & bit != 0);
        let (workers, mut mirror) = (Workers::new(), Mirror::default());
        workers.boot_all(1);
        let backup = workers.disks.lock().clone();
        if restarts_before {
            workers.boot_all(2);
        }
        let mut feed = workers.feed(None).await;
        workers.write(key("k"), Some(1)).await;
        mirror.catch_up(&mut feed).await;
        if is_restored {
            *workers.disks.lock() = backup;
        }
        workers.boot_all(3);
        for nth in 0..if writes_past { 5 } else { 0 } {
            workers.write(key("k-later"), Some(nth)).await;
        }
        if restarts_after {
            workers.boot_all(4);
        }
        for _ in 0..2 {
            mirror.catch_up(&mut workers.feed(Some(mirror.cursor.clone())).await).await;
            assert_eq!(mirror.resets, usize::from(is_restored), "case {case}");
        }
    }
}

#[test]
fn a_feed_that_resumes_past_a_restore_is_noticed() {
    let test = a_resumed_feed_is_reset_exactly_if_it_has_seen_commits_that_are_lost;
    assert!(mutants::fails_without(Mutant::FeedPastRestore, test));
}

#[tokio::test]
async fn a_lost_value_that_an_event_has_shown_ahead_of_the_cursor_resets_the_feed() {
    let (workers, mut mirror) = (Workers::new(), Mirror::default());
    workers.boot_all(1);
    let mut feed = workers.feed(None).await;
    mirror.catch_up(&mut feed).await;
    workers.write(key("k"), Some(1)).await;
    let backup = workers.disks.lock().clone();
    // The feed reads the journals before the second write, and the key after it.
    mirror.step(&mut feed).await;
    workers.write(key("k"), Some(2)).await;
    for _ in 0..2 {
        mirror.step(&mut feed).await;
    }
    assert_eq!(mirror.values[&key("k")], 2);
    drop(feed);
    *workers.disks.lock() = backup;
    workers.boot_all(2);
    mirror.catch_up(&mut workers.feed(Some(mirror.cursor.clone())).await).await;
    assert_eq!(mirror.resets, 1);
}

#[tokio::test]
async fn a_flush_of_any_shard_resets_the_feed() {
    let (workers, mut mirror) = (Workers::new(), Mirror::default());
    let mut feed = workers.feed(None).await;
    for (earlier, partitions) in (1..=3).flat_map(Partitions::split).enumerate() {
        workers.write(Names { partitions }.flushed(), Some(0)).await;
        mirror.catch_up(&mut feed).await;
        assert_eq!(mirror.resets, earlier + 1);
    }
}

#[tokio::test]
async fn feeds_share_their_reads_of_the_journals_and_get_only_their_own_later_keys() {
    const POLLS: u64 = 20;
    let (workers, mut feeds) = (Workers::new(), Vec::new());
    for nth in 0..30 {
        workers.write(key(&format!("{nth}:before")), Some(0)).await;
        let filter = KeyFilter { prefix: format!("{nth}:").into(), ..KeyFilter::default() };
        let feed = Feed::open(workers.coordinator.clone(), workers.clone(), filter, None).await.unwrap();
        feeds.push((key(&format!("{nth}:after")), feed, Mirror::default()));
    }
    // No two feeds poll at the same end of the journals.
    for poll in 0..2 * POLLS {
        if poll == POLLS {
            workers.journal_reads.store(0, Ordering::Relaxed);
        }
        for (key, feed, mirror) in &mut feeds {
            workers.write(key.clone(), Some(poll)).await;
            mirror.poll(feed).await;
        }
    }
    // One feed alone reads three journals in pages of three entries, which makes one read for each write.
    let reads = workers.journal_reads.load(Ordering::Relaxed);
    assert!(reads <= 2 * POLLS as usize * feeds.len(), "{reads} reads");
    for (key, mut feed, mut mirror) in feeds {
        mirror.catch_up(&mut feed).await;
        assert_eq!((mirror.values, mirror.resets), ([(key, 2 * POLLS - 1)].into(), 0));
    }
}

#[tokio::test]
async fn a_round_that_finds_the_journals_pruned_resets_only_the_feeds_that_need_the_lost_entries() {
    let (workers, mut mirror) = (Workers::new(), Mirror::default());
    let mut feed = workers.feed(None).await;
    let start = feed.positions(&workers.ring().unwrap());
    workers.write(key("k"), Some(1)).await;
    mirror.poll(&mut feed).await;
    workers.rounds.join().begin(&start, async { Ok(None) });
    mirror.catch_up(&mut feed).await;
    assert_eq!((mirror.puts, mirror.resets), (1, 0));
}

#[tokio::test]
async fn a_mirror_ends_up_equal_whatever_breaks() {
    for seed in 0..50 {
        let (workers, mut mirror, mut random) = (Workers::new(), Mirror::default(), Random::new(seed));
        let (mut feed, mut stored) = (workers.feed(None).await, BTreeMap::new());
        // This feed shares rounds with the first, at another pace.
        let (mut other_feed, mut other) = (workers.feed(None).await, Mirror::default());
        for n in 0..200 {
            for _ in 0..random.below(1 + seed as usize % 4) {
                other.step(&mut other_feed).await;
            }
            let key = key(&format!("k{{{}}}{}", random.below(3), random.below(9)));
            match random.below(100) {
                0..25 => {
                    stored.insert(key.clone(), n);
                    workers.write(key, Some(n)).await;
                }
                25..35 => {
                    stored.remove(&key);
                    workers.write(key, None).await;
                }
                35..40 => feed = workers.feed(Some(mirror.cursor.clone())).await,
                40..45 => {
                    let down = random.below(4);
                    workers
                        .disks
                        .lock()
                        .iter_mut()
                        .enumerate()
                        .for_each(|(i, disk)| disk.is_down = i == down);
                }
                45..50 => {
                    workers.engine.fail_with(Some(OpError::ReadUnavailable));
                    mirror.step(&mut feed).await;
                    workers.engine.fail_with(None);
                }
                50 => {
                    workers.disks.lock().iter_mut().for_each(|disk| disk.pruned = disk.journal.len() as u64)
                }
                51 => {
                    stored.clear();
                    workers.coordinator.flush(Database::ZERO.into()).await.unwrap();
                    workers.disks.lock().iter_mut().for_each(|disk| disk.journal.push(None));
                }
                _ => mirror.step(&mut feed).await,
            }
        }
        mirror.catch_up(&mut feed).await;
        other.catch_up(&mut other_feed).await;
        assert_eq!((&mirror.values, &other.values), (&stored, &stored), "seed {seed}");
    }
}

#[test]
fn a_malformed_cursor_is_refused() {
    let long = format!("1{}", ".1-1".repeat(10_000));
    for text in ["", "x", "-1", "1.", "1.2", "1.2-", "1.2--3", "1.2-8000000000000000", &long] {
        assert_eq!(Cursor::parse(text), None, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_journals_name_every_change_after_a_bookmark_or_say_that_they_cannot() {
    let changed_after = async |fault: fn(&Workers)| {
        let workers = Workers::new();
        workers.write(key("before"), Some(1)).await;
        let bookmark = bookmark::place(&*workers).unwrap();
        workers.write(key("after"), Some(1)).await;
        *workers.logged.lock() = Some(key("logged"));
        Arc::make_mut(&mut workers.ring.lock()).epoch.0 += 1;
        fault(&workers);
        let changed = bookmark::changed_since(&workers.coordinator, workers.clone(), &bookmark).await;
        changed.unwrap().map(|it| BTreeSet::from_iter(it.keys.iter().map(Key::hash).chain(it.nameless)))
    };
    let both = Some([key("after").hash(), key("logged").hash()].into());
    assert_eq!(changed_after(|_| {}).await, both);
    assert_eq!(changed_after(|it| it.disks.lock().iter_mut().for_each(|it| it.keys.clear())).await, both);
    assert_eq!(changed_after(|it| it.disks.lock()[0].is_down = true).await, both);
    assert_eq!(
        changed_after(|it| it.disks.lock()[..2].iter_mut().for_each(|it| it.is_down = true)).await,
        None
    );
    assert_eq!(changed_after(|it| it.disks.lock()[..2].iter_mut().for_each(|it| it.pruned = 2)).await, None);
    assert_eq!(changed_after(|it| it.disks.lock().iter_mut().for_each(|it| it.unsettled = 1)).await, None);
    assert_eq!(changed_after(|it| it.disks.lock()[1].journal.push(None)).await, None);
    assert_eq!(changed_after(|it| *it.logged.lock() = Some(Names::UNSHARDED.numbering())).await, None);
    assert_eq!(changed_after(|it| Arc::make_mut(&mut it.ring.lock()).epoch.0 += 1).await, None);
}

#[test]
fn each_rule_of_bookmarks_is_needed() {
    for mutant in [
        Mutant::BookmarkSkipsLogged,
        Mutant::BookmarkFromOne,
        Mutant::BookmarkShortRead,
        Mutant::BookmarkOverFlush,
        Mutant::BookmarkOverEpochs,
    ] {
        let test = the_journals_name_every_change_after_a_bookmark_or_say_that_they_cannot;
        assert!(mutants::fails_without(mutant, test), "{mutant:?}");
    }
}
