//! A stand-in for one shard of a cluster, for tests of the shipper. It keeps its keys in a map, has a clock
//! of its own, and writes its archive to a directory.

use std::collections::BTreeMap;
use std::future::{pending, ready};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tercet_common::value::{List, Open};
use tercet_common::{Content, Database, Key, RowId, UnixMillis, Value};
use tercet_core::op::{OpError, ReadLevel};
use tercet_core::transactions::record::{Position, Redo};
use tercet_core::transactions::tap::{Taken, Tapped, TappedChange};
use tercet_home::{Claimant, Denial, Record};
use tercet_scheduler::Step;
use tokio::sync::Notify;

use crate::shipper::{Answer, Settings, Shipper, Source, Tenure};
use crate::{BUCKETS, Catalog, Location, Store};

pub(super) type Keys = BTreeMap<Key, Bytes>;

pub(super) fn key(name: &str) -> Key {
    Key::new(Database::ZERO, name.to_owned()).unwrap()
}

#[derive(Clone, Default)]
pub(super) struct State {
    pub(super) keys: BTreeMap<Key, Content>,
    pub(super) now: i64,
    pub(super) tenure: Tenure,
    /// The state of the first shard, or `None` if this is the first shard.
    pub(super) first_shard: Option<Arc<Mutex<State>>>,
    /// The shard's log of changes, each of which is a batch. A successor is offered all but the `trimmed` ones again.
    pub(super) log: Vec<(UnixMillis, Key, Redo)>,
    pub(super) taken: usize,
    pub(super) trimmed: usize,
    pub(super) released: Position,
    pub(super) complete_after: Position,
    pub(super) held_bytes_max: Option<usize>,
    /// The bytes of all puts so far.
    pub(super) put_bytes: usize,
    /// The number of puts that still succeed, if it is limited. Later ones notify `crashed`, and never end.
    pub(super) puts_left: Option<usize>,
    pub(super) crashed: Arc<Notify>,
    pub(super) listings: usize,
    /// A hook that runs before each listing of keys. The listing fails if the hook returns `false`.
    pub(super) before_listing: Option<fn(&mut Self) -> bool>,
    pub(super) next_put_panics: bool,
    pub(super) are_disks_short: bool,
    /// A key whose partition has no quorum.
    pub(super) unreadable: Option<Key>,
    /// The record of the store's home and the setting `replace-original`. Release 0.8.0 has neither.
    pub(super) home: Option<(Record, Option<u64>)>,
}

impl State {
    pub(super) fn write(&mut self, key: Key, mut content: Content) {
        let edits = content.settle(self.keys.get(&key));
        let redo = edits.map_or(Redo::Put(content.clone()), |edits| Redo::Edit { edits, expires_at: None });
        self.log.push((UnixMillis(self.now), key.clone(), redo));
        self.now += 1;
        self.keys.insert(key, content);
    }

    /// Trims the log as far as the shipper has released it.
    pub(super) fn trim(&mut self) {
        self.trimmed = self.trimmed.max(self.released.batch as usize);
        self.complete_after = self.complete_after.max(self.released);
    }

    /// Appends `item` to the list `name`, and trims the list to its last three items.
    pub(super) fn push(&mut self, name: &str, item: impl Into<Bytes>) {
        let value = self.keys.get(&key(name)).and_then(Content::open).map(|open| open.value().clone());
        let mut list = if let Some(Value::List(list)) = value { list } else { List::default() };
        list.remove_range(0..list.len().saturating_sub(2));
        list.insert(list.len(), item.into());
        self.write(
            key(name),
            Content::Open { open: Open::made(Value::List(list)).into(), expires_at: None, is_blessed: false },
        );
    }

    /// Returns the test cluster's present time, and the keys that a restore of that moment must give.
    pub(super) fn mark(&self) -> (UnixMillis, Keys) {
        let live = self
            .keys
            .iter()
            .filter(|(key, content)| !key.database().is_hidden() && content.data_type().is_some());
        let encoded =
            live.map(|(key, content)| (key.clone(), content.clone().packed().inline_data().to_vec().into()));
        (UnixMillis(self.now), encoded.collect())
    }
}

impl Source for Mutex<State> {
    fn want_tap(&self, is_wanted: bool) -> bool {
        is_wanted
    }

    fn take(&self) -> Option<Taken> {
        let mut state = self.lock();
        let tenure = state.tenure.track.period.max(1);
        let batch = |(batch, (time, key, redo))| {
            let is_logged = !matches!(&redo, Redo::Put(content) if content.is_paged());
            let changes = vec![TappedChange { key, redo, is_logged }];
            Tapped { position: Position { tenure, batch }, time, changes }
        };
        let batches = (1..).zip(state.log.clone()).skip(state.taken.max(state.trimmed)).map(batch).collect();
        (state.taken, state.now) = (state.log.len(), state.now + 1);
        let until = UnixMillis(state.now);
        Some(Taken { after: state.complete_after, batches, until, horizon: until })
    }

    fn held_bytes_max(&self) -> usize {
        self.lock().held_bytes_max.unwrap_or(usize::MAX)
    }

    fn are_disks_short(&self) -> bool {
        self.lock().are_disks_short
    }

    fn release(&self, upto: Position) {
        let mut state = self.lock();
        assert!(upto.batch <= state.taken as u64 || upto == state.complete_after);
        state.released = state.released.max(upto);
    }

    fn get(&self, key: Key) -> Answer<'_, Option<Content>> {
        if self.lock().unreadable.as_ref() == Some(&key) {
            return Box::pin(ready(Err(OpError::ReadUnavailable)));
        }
        Box::pin(ready(Ok(self
            .lock()
            .keys
            .get(&key)
            .filter(|content| content.data_type().is_some())
            .cloned())))
    }

    fn get_anywhere(&self, key: Key) -> Answer<'_, Option<Content>> {
        let first = self.lock().first_shard.clone();
        let first = first.filter(|_| key.partition() == tercet_common::PartitionId::MIN);
        Box::pin(async move { first.as_deref().unwrap_or(self).get(key).await })
    }

    fn claimant(&self) -> BoxFuture<'_, Result<Option<Claimant>, Denial>> {
        let state = self.lock();
        let claimant =
            |(record, setting)| Claimant { record: Arc::new(record), setting, now: UnixMillis(state.now) };
        Box::pin(ready(Ok(state.home.clone().map(claimant))))
    }

    fn put(&self, key: Key, content: Content) -> Answer<'_, ()> {
        let panics = std::mem::take(&mut self.lock().next_put_panics);
        assert!(!panics, "the test asks for this panic");
        let mut state = self.lock();
        if state.puts_left == Some(0) {
            state.crashed.notify_one();
            return Box::pin(pending());
        }
        state.puts_left = state.puts_left.map(|left| left - 1);
        state.put_bytes += content.data_len();
        state.keys.insert(key, content);
        Box::pin(ready(Ok(())))
    }

    fn checkpoint(&self) -> Answer<'_, ()> {
        Box::pin(ready(Ok(())))
    }

    fn list(&self, from: RowId, _: &Step) -> Answer<'_, (Vec<Key>, Option<RowId>)> {
        let mut state = self.lock();
        state.listings += 1;
        let succeeds = state.before_listing.is_none_or(|hook| hook(&mut state));
        let rest = state.keys.keys().filter(|key| !key.database().is_hidden() && RowId::of(key) >= from);
        let mut rest = BTreeMap::from_iter(rest.map(|key| (RowId::of(key), key.clone()))).into_iter();
        let page = (Vec::from_iter(rest.next().map(|(_, key)| key)), rest.next().map(|(id, _)| id));
        Box::pin(ready(if succeeds { Ok(page) } else { Err(OpError::ReadUnavailable) }))
    }

    fn read(&self, key: Key, _: ReadLevel, _: bool) -> Answer<'_, Option<Content>> {
        self.get(key)
    }
}

pub(super) struct Cluster {
    pub(super) state: Arc<Mutex<State>>,
    pub(super) shipper: Shipper,
    pub(super) dir: PathBuf,
}

impl Cluster {
    pub(super) const RETENTION_MS: i64 = 100_000;
    pub(super) const BACKLOG_BYTES: usize = 2_000_000;

    pub(super) fn with(dir: &Path, state: State) -> Self {
        let tenure = state.tenure;
        let state = Arc::new(Mutex::new(State { taken: 0, now: state.now.max(1_000_000), ..state }));
        let settings = Settings {
            location: Some(Location::Directory(dir.to_owned())),
            retention: Duration::from_millis(Self::RETENTION_MS as u64),
            backlog_bytes_max: Self::BACKLOG_BYTES as u64,
        };
        Self { shipper: Shipper::new(settings, tenure, state.clone()), state, dir: dir.to_owned() }
    }

    /// Starts a test cluster with one key, and archives that key in a base backup in `dir`.
    pub(super) async fn start(dir: &Path) -> Self {
        let cluster = Self::with(dir, State::default());
        cluster.push("list", "in the base");
        cluster.settle().await;
        cluster
    }

    /// Simulates a failover: returns a cluster with a new shipper, over a copy of this cluster's stored
    /// state.
    pub(super) fn successor(&self) -> Self {
        let mut state = self.state.lock().clone();
        (state.tenure.begins_period, state.puts_left, state.crashed) = (false, None, Arc::default());
        Self::with(&self.dir, state)
    }

    pub(super) fn push(&self, name: &str, item: impl Into<Bytes>) -> (UnixMillis, Keys) {
        self.state.lock().push(name, item);
        self.state.lock().mark()
    }

    pub(super) async fn settle(&self) {
        for _ in 0..3 {
            self.shipper.upkeep().await.unwrap();
            self.shipper.upload().await.unwrap();
        }
    }

    pub(super) async fn expect(&self, (moment, keys): &(UnixMillis, Keys)) {
        assert!(restore(&self.dir, Some(*moment)).await.unwrap() == *keys, "{moment:?}");
    }
}

pub(super) fn store(dir: &Path) -> Store {
    Store::open(&Location::Directory(dir.to_owned())).unwrap()
}

pub(super) async fn restore(dir: &Path, moment: Option<UnixMillis>) -> anyhow::Result<Keys> {
    restore_from(&store(dir), moment).await
}

pub(super) async fn restore_from(store: &Store, moment: Option<UnixMillis>) -> anyhow::Result<Keys> {
    let (mut catalog, mut keys) = (Catalog::read(store).await?, Keys::new());
    if moment.is_none() && !catalog.overlaps().is_empty() {
        catalog.keep_runs(&[]);
    }
    let moment = moment.or(catalog.latest()).ok_or(anyhow::anyhow!("no latest moment"))?;
    let mut replay = catalog.replay(moment, &|_| true, &|_, _| ()).await?;
    for bucket in 0..BUCKETS {
        for restored in replay.bucket(bucket)? {
            keys.insert(restored.key, restored.value?.encode());
        }
    }
    Ok(keys)
}

pub(super) async fn verify(dir: &Path) -> String {
    match Catalog::read(&store(dir)).await {
        Ok(catalog) => catalog.verify(&|_| ()).await.join("\n"),
        Err(error) => error.to_string(),
    }
}
