//! The backlog, and a stand-in for Redis that follows it.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redis_protocol::resp2::decode::decode_bytes_mut;
use redis_protocol::resp2::types::BytesFrame;
use tercet_commands::testing::{Store, words};
use tercet_commands::{Entry, rdb};
use tercet_common::{Content, Database, Databases, Key, UnixMillis};
use tercet_coordinator::memory::MemoryEngine;
use tercet_coordinator::{Change, Coordinator, OpError};
use tercet_runner::rows;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::feed::SILENCE_MAX;
use crate::stream::UNUSED_MAX;
use crate::testing::Replica;
use crate::*;

const BACKLOG_BYTES: usize = 100_000;

fn key(database: u16, name: impl ToString) -> Key {
    Key::new(Database::new(database).unwrap(), name.to_string()).unwrap()
}

async fn content(coordinator: &Coordinator, key: Key) -> Option<Content> {
    coordinator.get(key).await.unwrap().map(|row| row.content.clone().packed())
}

fn string(text: &str) -> Content {
    Content::string(text.to_owned(), None)
}

struct Pair {
    engine: Arc<MemoryEngine>,
    first: Coordinator,
    source: Arc<Source>,
    second: Replica,
    marks: u64,
}

struct Link {
    follower: Arc<Follower>,
    bytes: mpsc::Receiver<Vec<u8>>,
    input: BytesMut,
}

impl Link {
    async fn next(&mut self) -> Option<Vec<Bytes>> {
        let bytes = |frame| match frame {
            BytesFrame::BulkString(bytes) | BytesFrame::SimpleString(bytes) => bytes,
            other => panic!("{other:?}"),
        };
        loop {
            match decode_bytes_mut(&mut self.input).unwrap() {
                Some((BytesFrame::Array(words), ..)) => return Some(words.into_iter().map(bytes).collect()),
                Some((line, ..)) => return Some(vec![bytes(line)]),
                None => self.input.extend_from_slice(&self.bytes.recv().await?),
            }
        }
    }

    /// Loads the snapshot, and acknowledges it. Returns `None` if the connection ends first.
    async fn load(&mut self) -> Option<Replica> {
        loop {
            if let Some(replica) = Replica::load(&mut self.input).unwrap() {
                self.follower.acknowledge(0);
                return Some(replica);
            }
            self.input.extend_from_slice(&self.bytes.recv().await?);
        }
    }
}

impl Pair {
    async fn new() -> Self {
        let engine = MemoryEngine::new();
        let first = Coordinator::new(engine.clone());
        let source = Arc::new(Source::new(first.clone(), BACKLOG_BYTES));
        let served = source.clone();
        tokio::spawn(async move { served.serve().await });
        tokio::task::yield_now().await;
        Self { engine, first, source, second: Replica::default(), marks: 0 }
    }

    async fn connect(&self, from: Option<Position>, reply: &str) -> Link {
        let request = Request {
            features: FollowerFeatures { field_expiry: true, ..FollowerFeatures::default() },
            from,
            host: "test".to_owned(),
            port: 0,
            temporary_dir: None,
        };
        let (follower, bytes) = self.source.attach(request).unwrap();
        let mut link = Link { follower, bytes, input: BytesMut::new() };
        assert!(link.next().await.unwrap()[0].starts_with(reply.as_bytes()));
        link
    }

    /// Returns the follower's content of a key.
    fn held(&self, key: Key) -> Option<Content> {
        let entry = self.second.get(key.database().get().into(), key.as_bytes())?;
        Some(rows::content_of(entry.clone()).packed())
    }

    /// Passes one command on to the follower.
    async fn pass(&mut self, link: &mut Link) {
        self.second.apply(link.next().await.unwrap()).unwrap();
        link.follower.acknowledge(0);
    }

    async fn catch_up(&mut self, link: &mut Link) {
        self.marks += 1;
        let mark = string(&self.marks.to_string());
        self.first.set(key(9, "mark"), mark.clone()).await.unwrap();
        while self.held(key(9, "mark")).as_ref() != Some(&mark) {
            self.pass(link).await;
        }
    }

    async fn follow(&mut self) -> Link {
        let mut link = self.connect(None, "FULLRESYNC").await;
        self.second = link.load().await.unwrap();
        self.catch_up(&mut link).await;
        link
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_passes_only_through_states_that_its_source_has_had() {
    let state = async |coordinator: &Coordinator| {
        futures_util::future::join_all((0..12).map(|n| content(coordinator, key(n % 3, n / 3)))).await
    };
    let held = |pair: &Pair| Vec::from_iter((0..12).map(|n| pair.held(key(n % 3, n / 3))));
    let (mut pair, mut random) = (Pair::new().await, StdRng::seed_from_u64(1));
    let (mut link, mut states) = (pair.follow().await, vec![vec![None; 12]]);
    for step in 0..300 {
        let [one, other] =
            [0..2, 2..4].map(|names| key(random.random_range(0..3), random.random_range(names)));
        let value =
            Content::string(step.to_string(), random.random_bool(0.5).then_some(UnixMillis(i64::MAX / 2)));
        match random.random_range(0..20) {
            0 => pair.first.flush(one.database().into()).await.unwrap(),
            1 => {
                pair.catch_up(&mut link).await;
                pair.first.swap(one.database(), other.database()).await.unwrap();
            }
            2..6 => drop(pair.first.set(one, Content::Tombstone).await.unwrap()),
            kind => {
                let transaction = pair.first.begin(vec![one.clone(), other.clone()]).await.unwrap();
                if kind == 6 {
                    pair.engine.lose_next_commit_answer();
                }
                let outcome = transaction
                    .commit([one, other].map(|key| (key, Change::Write(value.clone()))).into())
                    .await;
                assert_eq!(outcome.is_ok(), kind != 6);
            }
        }
        states.push(state(&pair.first).await);
        for _ in 0..random.random_range(0..8) {
            pair.pass(&mut link).await;
            let held = held(&pair);
            states.drain(
                ..states.iter().position(|state| *state == held).expect("the source has had this state"),
            );
        }
    }
    pair.catch_up(&mut link).await;
    assert_eq!(Some(held(&pair)), states.pop());
}

#[tokio::test(start_paused = true)]
async fn lists_hashes_and_strings_arrive_in_the_snapshot_and_in_the_stream() {
    let (mut pair, mut store, mut link) = (Pair::new().await, Store::default(), None);
    for lines in [
        [
            "rpush l a b c",
            "hset h f 1 g 2 i 3",
            "hpexpireat h 9000000000000 fields 1 g",
            "set s x pxat 9000000000000",
        ],
        ["lpop l", "hdel h f", "hpexpireat h 8000000000000 fields 1 i", "append s y"],
    ] {
        for line in lines {
            store.run(&words(line));
        }
        for (key, entry) in store.entries.clone() {
            pair.first.set(key, rows::content_of(entry)).await.unwrap();
        }
        match &mut link {
            None => link = Some(pair.follow().await),
            Some(link) => pair.catch_up(link).await,
        }
        // Unlike their stored forms, the dumps of equal lists do not depend on how they were made.
        let shown = |entry: &Entry| (rdb::dump_with(&entry.value, Default::default()), entry.expires_at);
        for (key, entry) in &store.entries {
            let held = pair.second.get(Store::DATABASE.get().into(), key.as_bytes());
            assert_eq!(held.map(shown), Some(shown(entry)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn damaged_steps_are_refused_or_applied_but_never_panic() {
    let (site, mut random, mut store) =
        (Coordinator::new(MemoryEngine::new()), StdRng::seed_from_u64(1), Store::default());
    let mut intact = Vec::new();
    for line in
        ["hset k f v", "rpush k a b", "zadd k 1 a", "xadd k 1-1 f v", "json.set k $ [1,[2]]", "bf.add k a"]
    {
        store.run(&words("del k"));
        store.run(&words(line));
        let value = &store.entries.values().next().unwrap().value;
        let (data_type, data, edits) = (value.data_type(), value.encode(), value.edits_part(0, usize::MAX).0);
        wire::push_key(
            &mut intact,
            &key(0, line),
            wire::KeyStep::Put { data_type, data, expires_at: None, is_blessed: false },
        );
        wire::push_key(&mut intact, &key(0, line), wire::KeyStep::Edit { edits, expires_at: None });
    }
    for _ in 0..1_000 {
        let mut bytes = intact.clone();
        bytes[random.random_range(0..intact.len())] = random.random();
        let Ok(steps) = wire::decode(&bytes, 16) else { continue };
        let mut transaction = site.begin(Vec::new()).await.unwrap();
        // A thread that panics ends with this error.
        assert_ne!(
            apply::run(&mut transaction, &steps, apply::Rules::default()).await.err(),
            Some(OpError::ReadUnavailable.into())
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_continues_until_it_is_too_far_behind() {
    let mut pair = Pair::new().await;
    let mut stuck = pair.follow().await;
    let place = pair.source.overview().backlog.map(|(end, _)| end);
    pair.connect(place.clone(), "CONTINUE").await;
    for _ in 0..20 {
        pair.first.set(key(0, "k"), string(&"x".repeat(BACKLOG_BYTES / 10))).await.unwrap();
        sleep(SILENCE_MAX / 100).await;
    }
    assert!(pair.source.overview().bytes <= BACKLOG_BYTES as u64);
    let since = Instant::now();
    while stuck.next().await.is_some() {}
    assert!(since.elapsed().is_zero());
    pair.connect(place, "FULLRESYNC").await;
}

#[tokio::test(start_paused = true)]
async fn a_larger_backlog_lets_a_snapshot_complete_that_writes_keep_ending() {
    let mut pair = Pair::new().await;
    for (backlog_bytes, completes) in [(BACKLOG_BYTES, false), (4 * BACKLOG_BYTES, true)] {
        pair.source = Arc::new(Source::new(pair.first.clone(), backlog_bytes));
        let served = pair.source.clone();
        let tenure = tokio::spawn(async move { served.serve().await });
        tokio::task::yield_now().await;
        let mut link = pair.connect(None, "FULLRESYNC").await;
        for _ in 0..20 {
            pair.first.set(key(0, "k"), string(&"x".repeat(BACKLOG_BYTES / 10))).await.unwrap();
            sleep(SILENCE_MAX / 100).await;
        }
        let loaded = link.load().await;
        if completes {
            pair.second = loaded.unwrap();
            pair.catch_up(&mut link).await;
            assert!(pair.held(key(0, "k")).is_some());
        } else {
            assert!(link.bytes.recv().await.is_none());
        }
        tenure.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_follower_is_dropped_and_then_the_recording_ends() {
    let mut pair = Pair::new().await;
    let (mut link, since) = (pair.follow().await, Instant::now());
    while link.next().await.is_some() {}
    assert_eq!(since.elapsed().as_secs(), SILENCE_MAX.as_secs());
    drop(link);
    assert!(pair.source.followers().is_empty() && pair.first.hub().changes().has_followers());
    sleep(UNUSED_MAX + SILENCE_MAX).await;
    assert!(!pair.first.hub().changes().has_followers());
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_cannot_settle_a_key_ends() {
    let mut pair = Pair::new().await;
    let mut link = pair.follow().await;
    pair.engine.fail_with(Some(OpError::NotTaken));
    pair.first.hub().changes().record_doubt(&key(0, "k"));
    sleep(2 * SILENCE_MAX).await;
    assert!(!pair.first.hub().changes().has_followers());
    while link.next().await.is_some() {}
}

#[tokio::test(start_paused = true)]
async fn an_expiry_just_before_a_swap_reaches_the_follower() {
    let (mut pair, end) = (Pair::new().await, UnixMillis(i64::MAX / 2));
    pair.first.set(key(0, "k"), Content::string("", Some(end))).await.unwrap();
    let mut link = pair.follow().await;
    pair.engine.set_now(UnixMillis(end.0 + 1));
    pair.first.hub().expired(&[key(0, "k")]);
    pair.first.swap(Database::ZERO, Databases::OTHERS.first).await.unwrap();
    sleep(SILENCE_MAX / 10).await;
    pair.catch_up(&mut link).await;
    assert_eq!(pair.held(key(1, "k")), None);
}

#[tokio::test(start_paused = true)]
async fn damaged_keys_hold_back_no_other_expiry() {
    let (mut pair, end) = (Pair::new().await, UnixMillis(i64::MAX / 2));
    let (keys, damaged) = (Vec::from_iter((0..300).map(|n| key(0, n))), [0, 100, 299]);
    for key in keys.clone() {
        pair.first.set(key, Content::string("", Some(end))).await.unwrap();
    }
    let mut link = pair.follow().await;
    damaged.iter().for_each(|n| pair.engine.damage(key(0, n)));
    pair.engine.set_now(UnixMillis(end.0 + 1));
    pair.first.hub().expired(&keys);
    sleep(SILENCE_MAX / 10).await;
    pair.catch_up(&mut link).await;
    for (n, key) in keys.into_iter().enumerate() {
        assert_eq!(pair.held(key).is_some(), damaged.contains(&n), "{n}");
    }
}
