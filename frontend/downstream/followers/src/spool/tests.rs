//! Sites over memory engines, with a real spool, and with the tests in the importer's place.

mod absent;
mod full;
mod remedies;

use std::assert_matches;
use std::collections::HashMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redis_protocol::resp2::decode::decode_bytes_mut;
use redis_protocol::resp2::types::BytesFrame;
use tercet_archive::shipper::{self, Answer, Settings, Shipper, Tenure};
use tercet_commands::testing::{Store, words};
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Content, Database, Databases, Key, RowId, UnixMillis};
use tercet_coordinator::engine::{Engine, Flushes, Operations};
use tercet_coordinator::memory::MemoryEngine;
use tercet_coordinator::transaction::{Committed, Intent, KeyChange, Locked, Locks, Need, Order, Versions};
use tercet_coordinator::{Accuracy, Change, CommitError, Coordinator, Op, OpError, ReadLevel};
use tercet_core::transactions::names;
use tercet_core::transactions::record::{Position, Redo};
use tercet_core::transactions::tap::{Taken, Tapped, TappedChange};
use tercet_messaging::inbox::{Inbox, Push};
use tercet_messaging::tracking::{Mode, Prefixes, Tracker};
use tercet_proto::frontends::SiteHello;
use tercet_runner::{Failure, rows};
use tercet_scheduler::Step;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::SiteLink;
use crate::dialect::CHUNK_BYTES;
use crate::feed::SILENCE_MAX;
use crate::{Applied, Peer, Site, SiteRequest, Source};

const BACKLOG_BYTES: usize = 100_000;
const PAGE_KEYS: usize = 4;
/// A wait that is long enough for the spool to delete its old frames several times.
const TIDYING: Duration = Duration::from_secs(10);

/// The durable state that a test cluster's workers would keep: the spool and the transaction log. It survives a
/// failover.
#[derive(Clone, Default)]
struct Disks {
    spool: HashMap<Key, Content>,
    /// The number of commits so far, each of which is a batch.
    commits: u64,
    /// The number of the batch after which the log has every commit for the spool. `None` while the tap is closed,
    /// so that no commits are kept.
    complete_after: Option<u64>,
    /// The batches of the transaction log that are not released yet, each with its number. `taken` counts those
    /// that the present tenure has read.
    log: Vec<(u64, Vec<(Key, Redo)>)>,
    taken: usize,
    /// The latest content of each key, to tell a renewal from a new value.
    contents: HashMap<Key, Content>,
    horizon: UnixMillis,
    /// Notified whenever a copy has read a page.
    watermarks: Arc<Notify>,
}

/// A memory engine whose transactions go through a log.
#[derive(Clone)]
struct Logged {
    memory: Arc<MemoryEngine>,
    disks: Arc<Mutex<Disks>>,
}

struct LoggedLocks(Box<dyn Locks>, Arc<Mutex<Disks>>);

impl Locks for LoggedLocks {
    fn extend(&mut self, keys: Vec<Key>) -> BoxFuture<'static, Result<Versions, CommitError>> {
        self.0.extend(keys)
    }

    fn commit(self: Box<Self>, changes: Vec<KeyChange>, order: Order, done: Committed) {
        let (Self(locks, disks), written) =
            (*self, Vec::from_iter(changes.iter().map(|it| (it.key.clone(), it.content.clone().packed()))));
        let log = move |outcome: Result<(), CommitError>| {
            let mut disks = disks.lock();
            let mut redo = |(key, content): (Key, Content)| {
                let before = disks.contents.insert(key.clone(), content.clone());
                let is_renewal = !key.database().is_hidden()
                    && content.expires_at().is_some()
                    && before.is_some_and(|before| before.expiring(content.expires_at()) == content);
                (
                    key,
                    if is_renewal {
                        Redo::Edit { edits: Vec::new(), expires_at: content.expires_at() }
                    } else {
                        Redo::Put(content)
                    },
                )
            };
            let changes = Vec::from_iter(written.into_iter().filter(|_| outcome.is_ok()).map(&mut redo));
            if changes.iter().any(|(key, _)| *key == names::watermark()) {
                disks.watermarks.notify_one();
            }
            disks.commits += 1;
            if disks.complete_after.is_some() && !changes.is_empty() {
                let number = disks.commits;
                disks.log.push((number, changes));
            }
            drop(disks);
            done(outcome);
        };
        locks.commit(changes, order, Box::new(log));
    }
}

impl Operations for Logged {
    fn submit(&self, op: Op) {
        self.memory.submit(op);
    }

    fn begin(
        &self,
        keys: Vec<Key>,
        need: Need,
        intent: Intent,
    ) -> BoxFuture<'static, Result<Locked, OpError>> {
        let (locked, disks) = (self.memory.begin(keys, need, intent), self.disks.clone());
        Box::pin(async move {
            let Locked { versions, locks } = locked.await?;
            Ok(Locked { versions, locks: Box::new(LoggedLocks(locks, disks)) })
        })
    }

    fn pieces_moved(&self) -> u64 {
        0
    }
}

fn position(batch: u64) -> Position {
    Position { tenure: 1, batch }
}

impl shipper::Source for Logged {
    fn want_tap(&self, is_wanted: bool) -> bool {
        let mut disks = self.disks.lock();
        disks.complete_after = is_wanted.then_some(disks.complete_after.unwrap_or(disks.commits));
        if !is_wanted {
            (disks.log, disks.taken) = (Vec::new(), 0);
        }
        is_wanted
    }

    fn take(&self) -> Option<Taken> {
        let (mut disks, until) = (self.disks.lock(), UnixMillis::now());
        let change = |(key, redo): (Key, Redo)| TappedChange { key, redo, is_logged: true };
        let batch = |(number, changes): &(u64, Vec<_>)| Tapped {
            position: position(*number),
            time: until,
            changes: changes.iter().cloned().map(change).collect(),
        };
        let batches = disks.log[disks.taken..].iter().map(batch).collect();
        disks.taken = disks.log.len();
        Some(Taken { after: position(disks.complete_after?), batches, until, horizon: disks.horizon })
    }

    fn release(&self, upto: Position) {
        let mut disks = self.disks.lock();
        let count = disks.log.partition_point(|(number, _)| *number <= upto.batch);
        disks.log.drain(..count);
        (disks.taken, disks.complete_after) =
            (disks.taken - count, disks.complete_after.map(|after| after.max(upto.batch)));
    }

    fn held_bytes_max(&self) -> usize {
        usize::MAX
    }

    fn are_disks_short(&self) -> bool {
        false
    }

    fn get(&self, key: Key) -> Answer<'_, Option<Content>> {
        // Like a real read it takes time, in which clients write.
        Box::pin(async move {
            sleep(Duration::from_millis(1)).await;
            Ok(self.disks.lock().spool.get(&key).cloned())
        })
    }

    fn get_anywhere(&self, key: Key) -> Answer<'_, Option<Content>> {
        self.get(key)
    }

    fn put(&self, key: Key, content: Content) -> Answer<'_, ()> {
        let mut disks = self.disks.lock();
        match content {
            Content::Tombstone => disks.spool.remove(&key),
            content => disks.spool.insert(key, content),
        };
        Box::pin(ready(Ok(())))
    }

    fn checkpoint(&self) -> Answer<'_, ()> {
        Box::pin(ready(Ok(())))
    }

    fn list(&self, from: RowId, _: &Step) -> Answer<'_, (Vec<Key>, Option<RowId>)> {
        Box::pin(async move {
            let page = self.memory.copies(from, 3 * PAGE_KEYS, Databases::ALL, ReadLevel::Quorum).await?;
            Ok((page.rows.into_iter().map(|row| row.key).collect(), page.next))
        })
    }

    fn read(&self, _: Key, _: ReadLevel, _: bool) -> Answer<'_, Option<Content>> {
        panic!("only the archive reads keys this way")
    }
}

struct Cluster {
    engine: Logged,
    coordinator: Coordinator,
    identity: &'static str,
    site: Site,
    source: Source,
    tenure: JoinHandle<()>,
}

fn key(database: u16, name: impl ToString) -> Key {
    Key::new(Database::new(database).unwrap(), name.to_string()).unwrap()
}

fn string(text: impl ToString) -> Content {
    Content::string(text.to_string(), None)
}

impl Cluster {
    async fn new(identity: &'static str) -> Self {
        let engine = Logged { memory: MemoryEngine::new(), disks: Arc::default() };
        let coordinator =
            Coordinator::new(Engine { operations: Arc::new(engine.clone()), ..engine.memory.clone().into() });
        let (site, source) = (Site::new(coordinator.clone()), Source::new(coordinator.clone(), 0));
        let mut cluster =
            Self { engine, coordinator, identity, site, source, tenure: tokio::spawn(ready(())) };
        cluster.fail_over(|_| ()).await;
        cluster
    }

    /// Simulates a failover: ends the present tenure, lets `happen` change the disks, and begins a new tenure.
    async fn fail_over(&mut self, happen: impl FnOnce(&mut Disks)) {
        self.tenure.abort();
        let _ = (&mut self.tenure).await;
        happen(&mut self.engine.disks.lock());
        self.engine.disks.lock().taken = 0;
        let settings =
            Settings { location: None, retention: Duration::ZERO, backlog_bytes_max: BACKLOG_BYTES as u64 };
        let shipper = Arc::new(Shipper::new(settings, Tenure::default(), Arc::new(self.engine.clone())));
        (self.site, self.source) =
            (Site::named(self.coordinator.clone(), self.identity), Source::new(self.coordinator.clone(), 0));
        let site = self.site.clone();
        self.tenure = tokio::spawn(async move {
            tokio::join!(
                shipper.run(),
                site.serve(Some(shipper.clone())),
                site.coordinator().keep_reclaiming()
            );
        });
        sleep(Duration::from_millis(10)).await;
    }

    async fn write(&self, changes: impl IntoIterator<Item = (Key, Content)>) {
        let changes = Vec::from_iter(changes.into_iter().map(|(key, content)| (key, Change::Write(content))));
        let transaction =
            self.coordinator.begin(changes.iter().map(|(key, _)| key.clone()).collect()).await.unwrap();
        transaction.commit(changes).await.unwrap();
    }

    async fn set(&self, name: &str, value: impl ToString) {
        self.write([(key(0, name), string(value))]).await;
    }

    /// A key's content, even if its time is over by the clock of the machine.
    async fn content(&self, key: Key) -> Option<Content> {
        let found = self.coordinator.as_stored().get(self.coordinator.numbering().stored_key(key)).await;
        found.unwrap().map(|row| row.content.clone().packed())
    }

    async fn demote(&self, is_planned: bool) {
        self.site.demote(is_planned, &self.source.followers()).await.unwrap();
    }

    /// Makes several frames of the spool, so that it passes the offsets that a restore has taken back.
    async fn write_frames(&self, value: &str) {
        for _ in 0..30 {
            self.set("k", value).await;
            sleep(TIDYING).await;
        }
    }

    fn copies(&self) -> u64 {
        self.source.overview().snapshots
    }

    fn has_tap(&self) -> bool {
        self.engine.disks.lock().complete_after.is_some()
    }
}

/// One connection of an importer.
struct Importer {
    site: Site,
    link: Arc<SiteLink>,
    bytes: mpsc::Receiver<Vec<u8>>,
    input: BytesMut,
    stored: u64,
}

impl Importer {
    async fn connect(from: &Cluster, to: &Cluster) -> Self {
        Self::connect_with(&to.site.hello(usize::MAX).await.unwrap().0, from, to)
    }

    /// Connects as if the source's present tenure had given the site its marks. That is what a source sees after it was
    /// resumed from an image of its memory, for which a restore of its disks stands in.
    async fn connect_in_same_epoch(from: &Cluster, to: &Cluster) -> Self {
        let epoch = from.site.spool().unwrap().open().await.add("probe", "", &[]).await.unwrap().1.epoch;
        from.site.forget("probe").await;
        let mut hello = SiteHello::decode(&to.site.hello(usize::MAX).await.unwrap().0[..]).unwrap();
        let progress = hello.progress.as_mut().unwrap();
        let marks = progress.mark.iter_mut().chain(&mut progress.place.as_mut().unwrap().mark);
        marks.for_each(|mark| mark.epoch = epoch);
        Self::connect_with(&hello.encode_to_vec(), from, to)
    }

    fn connect_with(hello: &[u8], from: &Cluster, to: &Cluster) -> Self {
        let request = SiteRequest::new(hello, "test".to_owned(), PAGE_KEYS).unwrap();
        let (link, bytes) = from.source.attach_site(&from.site, request).unwrap();
        Self { site: to.site.clone(), link, bytes, input: BytesMut::new(), stored: 0 }
    }

    /// Connects, and waits until the site has all writes.
    async fn follow(from: &Cluster, to: &Cluster) -> Self {
        let mut importer = Self::connect(from, to).await;
        importer.catch_up().await.unwrap();
        importer
    }

    /// Passes the next frame on, and returns its name. It is sent twice, as after a lost reply.
    async fn pass(&mut self) -> Result<Bytes, String> {
        let bytes =
            |frame| if let BytesFrame::BulkString(bytes) = frame { bytes } else { panic!("{frame:?}") };
        let words = loop {
            match decode_bytes_mut(&mut self.input).unwrap() {
                Some((BytesFrame::Array(words), ..)) => match Vec::from_iter(words.into_iter().map(bytes)) {
                    words if words[0] == "PING" => self.link.hear("ack", self.stored),
                    words => break words,
                },
                Some(_) => {}
                None => {
                    self.input.extend_from_slice(&self.bytes.recv().await.ok_or("the connection has ended")?)
                }
            }
        };
        match &words[..] {
            [name, line] if name == "ERROR" => return Err(String::from_utf8_lossy(line).into_owned()),
            [_, frame] => {
                for _ in 0..2 {
                    if self
                        .site
                        .take(frame, &mut Applied::default())
                        .await
                        .map_err(|failure| failure.line())?
                    {
                        self.link.hear("promote", 1);
                    }
                }
                self.stored += 1;
                self.link.hear("ack", self.stored);
            }
            _ => {}
        }
        Ok(words[0].clone())
    }

    async fn catch_up(&mut self) -> Result<(), String> {
        self.link.hear("end", 1);
        while self.pass().await? != "END" {}
        Ok(())
    }
}

/// Follows as the importer does: it connects again after an error that passes by itself. Returns any other error.
async fn import(from: &Cluster, to: &Cluster) -> Result<Importer, String> {
    let mut error = String::new();
    for _ in 0..20 {
        let mut importer = Importer::connect(from, to).await;
        let Err(line) = importer.catch_up().await else { return Ok(importer) };
        error = line;
        if !["OUTOFSTEP", "LOADING", "TRYAGAIN"].iter().any(|code| error.starts_with(code)) {
            break;
        }
        sleep(Duration::from_secs(1)).await;
    }
    Err(error)
}

/// Checks that an import fails with an error that gives this advice, and returns the error.
async fn advised(from: &Cluster, to: &Cluster, advice: &str) -> String {
    let error = import(from, to).await.map(drop).unwrap_err();
    assert!(error.contains(advice), "{error}");
    error
}

/// Checks that a new write reaches the site, and returns the importer that has brought it.
async fn assert_follows(from: &Cluster, to: &Cluster) -> Importer {
    let value = rand::random::<u64>();
    from.set("k", value).await;
    let importer = import(from, to).await.unwrap();
    assert_eq!(to.content(key(0, "k")).await, Some(string(value)));
    importer
}

async fn refusal(from: &Cluster, to: &Cluster) -> String {
    let refusal = Importer::connect(from, to).await.pass().await.unwrap_err();
    assert!(refusal.starts_with("ERR "), "{refusal}");
    refusal
}

/// A source with one key, and a second site that has it.
async fn pair() -> (Cluster, Cluster, Importer) {
    let (first, second) = (Cluster::new("first").await, Cluster::new("second").await);
    first.set("k", "old").await;
    let importer = Importer::follow(&first, &second).await;
    (first, second, importer)
}

/// Returns a source and its second site after a planned switch, in which the source was demoted and the site
/// promoted.
async fn switched() -> (Cluster, Cluster) {
    let (first, second, mut importer) = pair().await;
    first.demote(true).await;
    importer.catch_up().await.unwrap();
    assert!(first.source.followers()[0].has_all);
    second.site.promote(false).await.unwrap();
    (first, second)
}

#[tokio::test(start_paused = true)]
async fn thin_frames_reach_a_site_from_memory_and_after_a_failover() {
    let (mut first, second, mut importer) = pair().await;
    let mut random = StdRng::seed_from_u64(1);
    for fails_over in [false, true] {
        let value = Content::string(Vec::from_iter((0..40_000).map(|_| random.random::<u8>())), None);
        first.write([(key(0, "large"), value.clone())]).await;
        first.site.spool().unwrap().refresh().await;
        assert!(first.engine.disks.lock().spool.values().all(|stored| stored.data_len() < 1_000));
        if fails_over {
            first.fail_over(|disks| assert_eq!(disks.log.len(), 1)).await;
            importer = Importer::connect(&first, &second).await;
        }
        importer.catch_up().await.unwrap();
        assert!(second.content(key(0, "large")).await == Some(value));
        sleep(TIDYING).await;
        assert!(first.engine.disks.lock().log.is_empty());
    }
    assert_eq!(first.copies(), 0);
}

#[tokio::test(start_paused = true)]
async fn one_copy_outlasts_writes_flushes_breaks_and_failovers_and_then_the_site_has_only_states_of_its_source()
 {
    const KEYS: u16 = 120;
    let state =
        async |cluster: &Cluster| join_all((0..KEYS).map(|n| cluster.content(key(n % 3, n / 3)))).await;
    let (mut first, second) = (Cluster::new("first").await, Cluster::new("second").await);
    first.write((0..KEYS).map(|n| (key(n % 3, n / 3), string(n)))).await;
    let (mut importer, mut random) = (Importer::connect(&first, &second).await, StdRng::seed_from_u64(1));
    let (mut states, mut begun, mut checked) = (vec![state(&first).await], 0, 0);
    for step in 0..400 {
        let [one, other] =
            [0..20, 20..40].map(|names| key(random.random_range(0..3), random.random_range(names)));
        let expires_at = Some(UnixMillis(i64::MAX - step));
        match random.random_range(0..40) {
            _ if step % 100 == 5 => first.coordinator.flush(one.database().into()).await.unwrap(),
            0..3 => first.coordinator.swap(one.database(), other.database()).await.unwrap(),
            3..6 => first.write([(one, Content::Tombstone)]).await,
            6..9 => importer = Importer::connect(&first, &second).await,
            9 => {
                first.fail_over(|_| ()).await;
                importer = Importer::connect(&first, &second).await;
            }
            10..20 => {
                first.write(first.content(one.clone()).await.map(|it| (one, it.expiring(expires_at)))).await
            }
            20..23 => first.write((0..KEYS).map(|n| (key(n % 3, n / 3), string(step)))).await,
            _ => first.write([one, other].map(|key| (key, string(step)))).await,
        }
        states.push(state(&first).await);
        sleep(Duration::from_millis(random.random_range(0..3))).await;
        if random.random_bool(0.3) {
            begun += usize::from(importer.pass().await.unwrap() == "BEGIN");
        }
        let held = state(&second).await;
        if second.site.status().is_some_and(|source| source.lag_ms.is_some()) {
            states.drain(
                ..states.iter().position(|state| *state == held).expect("the source has had this state"),
            );
            checked += 1;
        } else {
            assert!(held.iter().all(Option::is_none));
        }
    }
    importer.catch_up().await.unwrap();
    assert_eq!((Some(state(&second).await), begun), (states.pop(), 1));
    assert!(checked > 0);
}

#[tokio::test(start_paused = true)]
async fn swaps_and_flushes_reach_the_caches_of_a_sites_clients_and_the_sites_own_followers() {
    let ((first, second, mut importer), third) = (pair().await, Cluster::new("third").await);
    let mut onward = Importer::follow(&second, &third).await;
    let inbox = Arc::new(Inbox::new(1, second.coordinator.hub().inbox_limits().clone()));
    let (mode, mut prefixes) = (Mode::Broadcast, Prefixes::default());
    prefixes.insert(b"").unwrap();
    let tracker = Tracker { inbox: inbox.clone(), redirect: None, mode, no_loop: false, prefixes };
    second.coordinator.hub().tracking().start(tracker);
    let mut pass_on = async || {
        importer.catch_up().await.unwrap();
        onward.catch_up().await.unwrap();
        inbox.take(usize::MAX, usize::MAX)
    };
    let everything = Arc::new(Push::InvalidateAll);

    first.coordinator.swap(Database::ZERO, Databases::OTHERS.first).await.unwrap();
    assert!(pass_on().await.contains(&everything));
    assert_eq!(third.content(key(1, "k")).await, Some(string("old")));

    // The keys of a small database are deleted one by one, and a large database is retired.
    first.coordinator.flush(Databases::OTHERS.first.into()).await.unwrap();
    assert!(pass_on().await.contains(&Arc::new(Push::Invalidate(vec!["k".into()]))));
    assert_eq!(third.content(key(1, "k")).await, None);
    first.write((0..1_100).map(|n| (key(2, n), string("")))).await;
    pass_on().await;
    assert!(third.content(key(2, 0)).await.is_some());
    first.coordinator.flush(key(2, 0).database().into()).await.unwrap();
    assert!(pass_on().await.contains(&everything));
    assert_eq!((third.content(key(2, 0)).await, second.copies()), (None, 1));
}

#[tokio::test(start_paused = true)]
async fn a_page_does_not_undo_the_writes_that_have_followed_it() {
    let (first, second) = (Cluster::new("first").await, Cluster::new("second").await);
    first.set("k", "old").await;
    let (coordinator, watermarks) = (first.coordinator.clone(), first.engine.disks.lock().watermarks.clone());
    tokio::spawn(async move {
        watermarks.notified().await;
        let transaction = coordinator.begin(vec![key(0, "k")]).await.unwrap();
        transaction.commit(vec![(key(0, "k"), Change::Write(string("new")))]).await.unwrap();
    });
    Importer::follow(&first, &second).await;
    assert_eq!(second.content(key(0, "k")).await, Some(string("new")));
}

#[tokio::test(start_paused = true)]
async fn a_copy_waits_for_uncertain_writes_only_if_they_may_have_bypassed_the_log() {
    let ((first, _second, _), third) = (pair().await, Cluster::new("third").await);
    first.engine.memory.leave(key(0, "uncertain"), string(""), None);
    drop(Importer::follow(&first, &third).await);
    for site in ["second", "third"] {
        first.site.forget(site).await;
    }
    let obstacle = Importer::connect(&first, &third).await.pass().await.unwrap_err();
    assert!(obstacle.starts_with("TRYAGAIN"), "{obstacle}");
}

#[tokio::test(start_paused = true)]
async fn large_collections_arrive_in_parts() {
    let (first, second) = (Cluster::new("first").await, Cluster::new("second").await);
    let (mut store, long) = (Store::default(), "x".repeat(CHUNK_BYTES / 40));
    store.keeps_edits = true;
    for n in 1..100 {
        for line in ["hset h # v", "lpush l #", "sadd s #", "zadd z 1 #", "xadd x * f #"] {
            store.run(&words(&line.replace('#', &format!("{long}{n}"))));
        }
    }
    store.run(
        &["json.set", "j", "$", &format!("{:?}", vec![[&long]; 100])].map(|word| word.to_owned().into()),
    );
    store.run(&words("bf.reserve b 0.001 1000000"));
    (0..10_000).for_each(|n| drop(store.run(&words(&format!("bf.add b {n}")))));
    store.run(&words("saddex s pxat 9000000000000 members 1 m"));
    store.run(&words("bless set s no-evict"));
    store.run(&words("xgroup create x g 0"));
    store.run(&words("xreadgroup group g c count 50 streams x >"));
    let values = Vec::from_iter(store.entries.into_iter().map(|(key, entry)| (key, rows::content_of(entry))));
    first.write(values.clone()).await;
    assert!(Importer::follow(&first, &second).await.stored > 10);
    for (key, value) in values {
        assert!(second.content(key.clone()).await == Some(value.packed()), "{key:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_promotion_amid_a_copy_keeps_the_earlier_state_and_shuts_the_source_out() {
    let (first, second, _) = pair().await;
    first.site.forget("second").await;
    sleep(TIDYING).await;
    first.set("k", "new").await;
    let mut importer = Importer::connect(&first, &second).await;
    assert_eq!(importer.pass().await.unwrap(), "BEGIN");
    assert!(second.site.promote(false).await.is_err());
    second.site.promote(true).await.unwrap();
    assert!(importer.pass().await.is_err());
    assert!(refusal(&first, &second).await.contains("was promoted"));
    assert_eq!(second.content(key(0, "k")).await, Some(string("old")));
    second.set("k", "own").await;
}

#[tokio::test(start_paused = true)]
async fn no_client_and_no_other_cluster_changes_a_site() {
    let ((first, second, _), k) = (pair().await, key(0, "k"));
    let site = &second.coordinator;
    assert_eq!(site.set(k.clone(), string("")).await, Err(OpError::ReadOnly));
    assert_eq!(site.flush(Databases::CLIENTS).await, Err(OpError::ReadOnly));
    assert_eq!(site.swap(Database::ZERO, Databases::OTHERS.first).await, Err(OpError::ReadOnly));
    let deletion = vec![(k.clone(), Change::Write(Content::Tombstone))];
    assert_eq!(
        site.begin(vec![k.clone()]).await.unwrap().commit(deletion).await,
        Err(OpError::ReadOnly.into())
    );
    refusal(&Cluster::new("stranger").await, &second).await;
    refusal(&second, &first).await;
    assert_eq!(second.content(k).await, Some(string("old")));
}

#[tokio::test(start_paused = true)]
async fn a_promotion_needs_a_demotion_that_no_write_has_followed() {
    let (first, second, mut importer) = pair().await;
    first.demote(true).await;
    importer.catch_up().await.unwrap();
    first.site.promote(true).await.unwrap();
    first.set("k", "new").await;
    importer.catch_up().await.unwrap();
    assert!(second.site.promote(false).await.is_err());
    first.demote(true).await;
    importer.catch_up().await.unwrap();
    second.site.promote(false).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_break_amid_a_large_collection_leaves_no_part_of_it() {
    for is_deleted in [false, true] {
        let (first, second, mut store) =
            (Cluster::new("first").await, Cluster::new("second").await, Store::default());
        (0..100)
            .for_each(|n| drop(store.run(&words(&format!("sadd s {}{n}", "x".repeat(CHUNK_BYTES / 40))))));
        let (name, value) =
            store.entries.into_iter().map(|(key, entry)| (key, rows::content_of(entry))).next().unwrap();
        first.write([(name.clone(), value)]).await;
        let mut importer = Importer::connect(&first, &second).await;
        while second.site.progress().await.unwrap().and_then(|it| it.place?.copy?.partial_key).is_none() {
            importer.pass().await.unwrap();
        }
        drop(importer);
        if is_deleted {
            // As an expiry does, this goes past the log.
            first.coordinator.set(name.clone(), Content::Tombstone).await.unwrap();
        }
        Importer::follow(&first, &second).await;
        assert!(second.content(name.clone()).await == first.content(name).await);
        assert_eq!(first.copies(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_key_is_left_out_and_reported() {
    let (first, second) = (Cluster::new("first").await, Cluster::new("second").await);
    first.write((0..10).map(|n| (key(0, n), string(n)))).await;
    first.engine.memory.damage(key(0, 3));
    let _importer = Importer::follow(&first, &second).await;
    for n in 0..10 {
        assert_eq!(second.content(key(0, n)).await, (n != 3).then(|| string(n)));
    }
    assert_eq!(first.source.followers()[0].lacked(), "damaged keys");
}

#[tokio::test(start_paused = true)]
async fn a_new_copy_does_not_replace_a_key_that_is_damaged_only_at_the_source() {
    let (first, second, _) = pair().await;
    first.engine.memory.damage(key(0, "k"));
    first.site.forget("second").await;
    let refusal = Importer::connect(&first, &second).await.catch_up().await.unwrap_err();
    assert!(refusal.contains("only intact copies"), "{refusal}");
    assert_eq!(Importer::connect(&first, &second).await.pass().await.unwrap(), "BEGIN");
    assert_eq!(second.content(key(0, "k")).await, Some(string("old")));
}

#[tokio::test(start_paused = true)]
async fn a_new_copy_is_refused_at_its_first_damaged_key() {
    let (first, second, _) = pair().await;
    // Only these keys have an expiry, by which the site's count tells them from its own.
    first.write((0..200).map(|n| (key(0, n), Content::string("", Some(UnixMillis(i64::MAX / 2)))))).await;
    (0..100).for_each(|n| first.engine.memory.damage(key(0, 2 * n)));
    first.site.forget("second").await;
    let refusal = Importer::connect(&first, &second).await.catch_up().await.unwrap_err();
    assert!(refusal.contains("only intact copies"), "{refusal}");
    let counts = second.coordinator.as_stored().count(Accuracy::ExactKeys).await.unwrap();
    let copied = counts.values().map(|count| count.expiring).sum::<u64>();
    assert!(copied < 50, "{copied} of the 100 intact keys were copied");
}

#[tokio::test(start_paused = true)]
async fn a_site_follows_a_promoted_sibling_only_if_the_sibling_has_read_at_least_as_far() {
    for (frames_of_promoted, frames_of_other) in [(1, 2), (2, 2), (2, 1)] {
        let ((first, second, _), third) = (pair().await, Cluster::new("third").await);
        drop(Importer::follow(&first, &third).await);
        // These share one frame of the spool, and each swap begins a frame for the sites.
        for value in 0..3 {
            first.set("k", value).await;
            first.coordinator.swap(Database::ZERO, Databases::OTHERS.first).await.unwrap();
        }
        for (site, frames) in [(&second, frames_of_promoted), (&third, frames_of_other)] {
            let mut importer = Importer::connect(&first, site).await;
            for _ in 0..frames {
                importer.pass().await.unwrap();
            }
        }
        second.site.promote(true).await.unwrap();
        let outcome = Importer::connect(&second, &third).await.catch_up().await;
        assert_eq!(outcome.is_ok(), frames_of_other <= frames_of_promoted, "{outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_site_whose_acknowledgement_was_lost_follows_a_promoted_sibling_that_has_read_further() {
    let ((first, second, mut one), third) = (pair().await, Cluster::new("third").await);
    let mut other = Importer::follow(&first, &third).await;
    // The source takes this for the number of stored frames, so it hears of none of the next few.
    other.stored = 0;
    first.set("k", "at both sites").await;
    while third.content(key(0, "k")).await != Some(string("at both sites")) {
        other.pass().await.unwrap();
        other.stored = 0;
    }
    drop(other);
    first.set("k", "at the second site").await;
    one.catch_up().await.unwrap();
    second.site.promote(true).await.unwrap();
    Importer::follow(&second, &third).await;
    assert_eq!(third.content(key(0, "k")).await, Some(string("at the second site")));
}

#[tokio::test(start_paused = true)]
async fn two_importers_share_one_copy() {
    let (first, second) = (Cluster::new("first").await, Cluster::new("second").await);
    first.write((0..40).map(|n| (key(0, n), string(n)))).await;
    let mut importers = [Importer::connect(&first, &second).await, Importer::connect(&first, &second).await];
    let mut begun = 0;
    while second.content(key(0, 0)).await.is_none() {
        for importer in &mut importers {
            match importer.pass().await {
                Ok(name) => begun += usize::from(name == "BEGIN"),
                Err(_) => *importer = Importer::connect(&first, &second).await,
            }
        }
    }
    assert_eq!((begun, first.source.followers().len()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn the_spool_keeps_changes_for_an_absent_site_until_it_is_too_far_behind_or_forgotten() {
    let (first, second, importer) = pair().await;
    drop(importer);
    first.set("k", "new").await;
    sleep(TIDYING).await;
    let absent = || first.site.absent_sites(&first.source.followers());
    assert_matches!(&absent()[..], [site] if site.identity == "second" && !site.is_dropped);
    drop(Importer::follow(&first, &second).await);
    assert_eq!((second.content(key(0, "k")).await, first.copies()), (Some(string("new")), 1));

    let noise = || Vec::from_iter((0..BACKLOG_BYTES / 2).map(|_| rand::random::<u8>()));
    for n in 0..3 {
        first.write([(key(0, n), Content::string(noise(), None))]).await;
    }
    sleep(TIDYING).await;
    assert!(absent()[0].is_dropped && !first.has_tap());
    drop(Importer::follow(&first, &second).await);
    assert!(second.content(key(0, 2)).await.is_some() && first.copies() == 2);

    assert!(first.site.forget("second").await);
    sleep(TIDYING).await;
    assert!(absent().is_empty() && !first.has_tap());
    assert_eq!(first.engine.disks.lock().spool.len(), 2, "only the index and the history are left");
}

#[tokio::test(start_paused = true)]
async fn a_silent_importer_is_disconnected() {
    let (_first, _second, mut importer) = pair().await;
    let since = Instant::now();
    while importer.bytes.recv().await.is_some() {}
    assert_eq!(since.elapsed().as_secs(), SILENCE_MAX.as_secs());
}

#[tokio::test(start_paused = true)]
async fn writes_that_have_missed_the_spool_cause_a_new_copy() {
    let (mut first, second, _) = pair().await;
    first.coordinator.set(key(0, "k"), string("past the log")).await.unwrap();
    first.fail_over(|disks| (disks.complete_after, disks.commits) = (None, disks.commits + 1)).await;
    Importer::follow(&first, &second).await;
    assert_eq!(second.content(key(0, "k")).await, Some(string("past the log")));
}

#[tokio::test(start_paused = true)]
async fn a_lost_frame_causes_a_new_copy() {
    let (first, second, _) = pair().await;
    first.set("k", "new").await;
    sleep(TIDYING).await;
    first.engine.disks.lock().spool.retain(|key, _| !key.as_bytes().last().unwrap().is_ascii_digit());
    let mut importer = Importer::connect(&first, &second).await;
    assert_eq!(importer.pass().await.unwrap(), "RESET");
    Importer::follow(&first, &second).await;
    assert_eq!(second.content(key(0, "k")).await, Some(string("new")));
}

#[tokio::test(start_paused = true)]
async fn a_site_keeps_the_writes_that_a_restored_source_lacks_until_it_is_demoted() {
    for fails_over_first in [false, true] {
        let (mut first, second, mut importer) = pair().await;
        let earlier = first.engine.disks.lock().clone();
        if fails_over_first {
            first.fail_over(|_| ()).await;
            importer = Importer::connect(&first, &second).await;
        }
        first.set("k", "new").await;
        importer.catch_up().await.unwrap();
        first.fail_over(|disks| *disks = earlier).await;
        // The restored source uses the site's offset again, and goes past it.
        for _ in 0..5 {
            first.set("k", "old").await;
            sleep(TIDYING).await;
        }
        assert!(refusal(&first, &second).await.contains("tercet demote --force"));
        assert_eq!(second.content(key(0, "k")).await, Some(string("new")));
        second.demote(false).await;
        Importer::follow(&first, &second).await;
        assert_eq!(second.content(key(0, "k")).await, Some(string("old")));
    }
}

#[tokio::test(start_paused = true)]
async fn a_site_keeps_the_writes_that_a_source_lacks_which_was_resumed_from_an_image_of_its_memory() {
    for is_given_up in [false, true] {
        let ((mut first, second, mut importer), third) = (pair().await, Cluster::new("third").await);
        // This site keeps the spool growing.
        drop(Importer::follow(&first, &third).await);
        let image = first.engine.disks.lock().clone();
        first.set("k", "new").await;
        importer.catch_up().await.unwrap();
        first.fail_over(|disks| *disks = image).await;
        first.write_frames("old").await;
        if is_given_up {
            first.site.forget("second").await;
            drop(Importer::follow(&first, &third).await);
            sleep(TIDYING).await;
        }
        let refusal = Importer::connect_in_same_epoch(&first, &second).await.pass().await.unwrap_err();
        assert!(refusal.contains("writes that its source lacks"), "{refusal}");
        assert_eq!(second.content(key(0, "k")).await, Some(string("new")));
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_begins_again_if_its_source_was_resumed_from_an_image_of_its_memory() {
    let (mut first, second) = (Cluster::new("first").await, Cluster::new("second").await);
    first.write((0..100).map(|n| (key(0, n), string(n)))).await;
    let mut importer = Importer::connect(&first, &second).await;
    importer.pass().await.unwrap();
    let image = first.engine.disks.lock().clone();
    first.set("k", "new").await;
    let offset = async || second.site.progress().await.unwrap().unwrap().place.unwrap().offset;
    let before = offset().await;
    while offset().await == before {
        importer.pass().await.unwrap();
    }
    drop(importer);
    first.fail_over(|disks| *disks = image).await;
    first.write_frames("old").await;
    assert_eq!(Importer::connect_in_same_epoch(&first, &second).await.pass().await.unwrap(), "BEGIN");
}

#[tokio::test(start_paused = true)]
async fn a_site_whose_last_acknowledgements_were_lost_gets_a_new_copy_after_its_frames_are_deleted() {
    let (mut first, second, mut importer) = pair().await;
    first.set("k", "new").await;
    let before_acknowledgement = {
        first.site.spool().unwrap().refresh().await;
        first.engine.disks.lock().clone()
    };
    importer.catch_up().await.unwrap();
    first.fail_over(|disks| *disks = before_acknowledgement).await;
    first.site.forget("second").await;
    sleep(TIDYING).await;
    first.fail_over(|_| ()).await;
    assert_eq!(Importer::connect(&first, &second).await.pass().await.unwrap(), "BEGIN");
}

#[tokio::test(start_paused = true)]
async fn a_site_without_fingerprints_continues() {
    let (first, second, _) = pair().await;
    sleep(TIDYING).await;
    let mut hello = SiteHello::decode(&second.site.hello(usize::MAX).await.unwrap().0[..]).unwrap();
    let progress = hello.progress.as_mut().unwrap();
    let marks = progress.mark.iter_mut().chain(&mut progress.place.as_mut().unwrap().mark);
    marks.for_each(|mark| mark.fingerprint = None);
    first.set("k", "new").await;
    Importer::connect_with(&hello.encode_to_vec(), &first, &second).catch_up().await.unwrap();
    assert_eq!((second.content(key(0, "k")).await, first.copies()), (Some(string("new")), 1));
}

#[tokio::test(start_paused = true)]
async fn a_switch_there_and_back_copies_nothing() {
    let (first, second) = switched().await;
    second.set("k", "at the second site").await;
    let mut back = Importer::follow(&second, &first).await;
    assert_eq!(first.content(key(0, "k")).await, Some(string("at the second site")));
    sleep(TIDYING).await;
    assert!(!first.has_tap());
    second.demote(true).await;
    back.catch_up().await.unwrap();
    first.site.promote(false).await.unwrap();
    first.set("k", "at the first site").await;
    Importer::follow(&first, &second).await;
    assert_eq!(second.content(key(0, "k")).await, Some(string("at the first site")));
    assert_eq!((first.copies(), second.copies()), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_demoted_site_follows_an_unrelated_cluster_only_after_a_forced_demotion() {
    let ((first, _second), stranger) = (switched().await, Cluster::new("stranger").await);
    assert!(refusal(&stranger, &first).await.contains("tercet demote --force"));
    assert!(!stranger.has_tap() && stranger.source.followers().is_empty());
    first.demote(false).await;
    Importer::follow(&stranger, &first).await;
    assert_eq!(first.content(key(0, "k")).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_site_that_has_taken_writes_after_a_switch_keeps_them() {
    let (first, second) = switched().await;
    first.site.promote(true).await.unwrap();
    first.set("k", "only here").await;
    assert!(refusal(&second, &first).await.contains("was promoted"));
    first.demote(true).await;
    assert!(refusal(&second, &first).await.contains("tercet demote --force"));
}

#[tokio::test(start_paused = true)]
async fn no_cluster_follows_its_own_follower_or_passes_a_foreign_source_on() {
    let ((first, second, _), third) = (pair().await, Cluster::new("third").await);
    drop(Importer::follow(&second, &third).await);
    first.demote(false).await;
    for follower in [&second, &third] {
        assert!(refusal(follower, &first).await.contains("the source follows this cluster"));
    }
    second.demote(false).await;
    Importer::follow(&Cluster::new("stranger").await, &second).await;
    assert!(refusal(&second, &third).await.contains("writes that its source lacks"));
}

#[tokio::test(start_paused = true)]
async fn only_one_of_two_second_sites_is_promoted_and_the_other_follows_it() {
    let ((first, second, one), third) = (pair().await, Cluster::new("third").await);
    let mut importers = [one, Importer::follow(&first, &third).await];
    first.demote(true).await;
    let mut outcomes = Vec::new();
    for (importer, site) in importers.iter_mut().zip([&second, &third]) {
        importer.catch_up().await.unwrap();
        if site.site.promote(false).await.is_err() {
            // One frame takes the wish to the source, and a later one brings the answer.
            importer.catch_up().await.unwrap();
            importer.catch_up().await.unwrap();
        }
        outcomes.push(site.site.promote(false).await.map(drop).map_err(|failure: Failure| failure.line()));
    }
    assert!(matches!(&outcomes[..], [Ok(()), Err(line)] if line.contains("chosen another")), "{outcomes:?}");
    second.set("k", "new").await;
    Importer::follow(&second, &third).await;
    assert_eq!((third.content(key(0, "k")).await, second.copies()), (Some(string("new")), 0));
}

/// Three sites after a planned switch from the first to the second, with the importer from the first to the third.
async fn switched_beside_third() -> ([Cluster; 3], Importer) {
    let ((first, second, mut one), third) = (pair().await, Cluster::new("third").await);
    let mut other = Importer::follow(&first, &third).await;
    first.demote(true).await;
    one.catch_up().await.unwrap();
    while second.site.promote(false).await.is_err() {
        one.catch_up().await.unwrap();
    }
    other.catch_up().await.unwrap();
    ([first, second, third], other)
}

#[tokio::test(start_paused = true)]
async fn a_third_site_needs_no_copy_although_it_turns_to_the_promoted_site_after_the_demoted_one() {
    for follows_through_first in [false, true] {
        let ([first, second, third], mut old) = switched_beside_third().await;
        second.set("k", "after the switch").await;
        let mut back = Importer::follow(&second, &first).await;
        if follows_through_first {
            while third.content(key(0, "k")).await != Some(string("after the switch")) {
                old.pass().await.unwrap();
            }
        }
        drop(old);
        second.coordinator.swap(Database::ZERO, Databases::OTHERS.first).await.unwrap();
        back.catch_up().await.unwrap();
        sleep(TIDYING).await;
        Importer::follow(&second, &third).await;
        assert_eq!(
            (third.content(key(1, "k")).await, second.copies()),
            (Some(string("after the switch")), 0)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_site_with_newer_writes_does_not_turn_to_the_former_source_of_its_source() {
    let ((first, second, _), third) = (pair().await, Cluster::new("third").await);
    let mut importer = Importer::follow(&second, &third).await;
    drop(Importer::follow(&first, &second).await);
    second.site.promote(true).await.unwrap();
    second.set("k", "only at the second site").await;
    while third.content(key(0, "k")).await == Some(string("old")) {
        importer.pass().await.unwrap();
    }
    assert!(refusal(&first, &third).await.contains("tercet demote --force"));
}

#[tokio::test(start_paused = true)]
async fn a_frame_that_was_meant_for_a_demoted_cluster_does_not_reach_a_promoted_one() {
    let (first, second) = (Cluster::new("first").await, Cluster::new("second").await);
    second.demote(false).await;
    let mut importer = Importer::connect(&first, &second).await;
    second.site.promote(true).await.unwrap();
    assert!(importer.pass().await.unwrap_err().starts_with("OUTOFSTEP"));
    second.set("k", "own").await;
}

#[tokio::test(start_paused = true)]
async fn a_site_deletes_an_expired_key_only_once_its_source_cannot_renew_it() {
    let (first, second, mut importer) = pair().await;
    [&first, &second].iter().for_each(|cluster| cluster.engine.memory.set_now(UnixMillis(1)));
    first.write([(key(0, "k"), Content::string("", Some(UnixMillis(100_000))))]).await;
    for (horizon, is_kept) in [(110_000, true), (112_000, false)] {
        first.engine.disks.lock().horizon = UnixMillis(horizon);
        importer.catch_up().await.unwrap();
        sleep(TIDYING).await;
        assert_eq!(second.content(key(0, "k")).await.is_some(), is_kept);
    }
}

#[tokio::test(start_paused = true)]
async fn keys_expire_in_a_copy_that_is_loading_but_not_beside_it() {
    let (first, second, mut importer) = pair().await;
    [&first, &second].iter().for_each(|cluster| cluster.engine.memory.set_now(UnixMillis(1)));
    first.write((0..100).map(|n| (key(0, n), Content::string("", Some(UnixMillis(100_000)))))).await;
    importer.catch_up().await.unwrap();
    first.site.forget("second").await;
    first.engine.disks.lock().horizon = UnixMillis(200_000);
    let expiring = async || {
        let counts = second.coordinator.as_stored().count(Accuracy::ExactKeys).await.unwrap();
        counts.values().map(|count| count.expiring).sum::<u64>()
    };
    let mut importer = Importer::connect(&first, &second).await;
    while expiring().await == 100 {
        importer.pass().await.unwrap();
    }
    sleep(TIDYING).await;
    assert!(second.site.status().unwrap().is_loading && second.content(key(0, 0)).await.is_some());
    assert_eq!(expiring().await, 100);
}

#[test]
fn every_broken_rule_is_noticed() {
    let cases: [(Mutant, fn()); 13] = [
        (Mutant::HeirOfConnected, absent::a_site_that_was_absent_at_the_demotion_can_be_promoted),
        (Mutant::SiteIntoReserve, full::a_full_site_reaches_the_deletions_behind_ordinary_writes),
        (
            Mutant::SiblingsUnkept,
            a_third_site_needs_no_copy_although_it_turns_to_the_promoted_site_after_the_demoted_one,
        ),
        (
            Mutant::FollowResumed,
            a_site_keeps_the_writes_that_a_source_lacks_which_was_resumed_from_an_image_of_its_memory,
        ),
        (Mutant::FollowResumed, a_copy_begins_again_if_its_source_was_resumed_from_an_image_of_its_memory),
        (Mutant::FollowRestored, a_site_keeps_the_writes_that_a_restored_source_lacks_until_it_is_demoted),
        (Mutant::FollowStranger, a_demoted_site_follows_an_unrelated_cluster_only_after_a_forced_demotion),
        (Mutant::DemotionReused, a_site_that_has_taken_writes_after_a_switch_keeps_them),
        (Mutant::PromoteUnchosen, only_one_of_two_second_sites_is_promoted_and_the_other_follows_it),
        (Mutant::PageAfterMark, a_page_does_not_undo_the_writes_that_have_followed_it),
        (
            Mutant::TrimUnread,
            the_spool_keeps_changes_for_an_absent_site_until_it_is_too_far_behind_or_forgotten,
        ),
        (Mutant::SpoolGapUnnoticed, writes_that_have_missed_the_spool_cause_a_new_copy),
        (Mutant::ExpireAheadOfSource, a_site_deletes_an_expired_key_only_once_its_source_cannot_renew_it),
    ];
    for (mutant, test) in cases {
        assert!(mutants::fails_without(mutant, test), "{mutant:?}");
    }
}
