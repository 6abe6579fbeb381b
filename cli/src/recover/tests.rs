//! Recoveries on memory disks.

mod doubtful;
mod interruptions;
mod lost_records;
mod space;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::select_all;
use prost::Message;
use tercet_common::pages::{MemorySource, Pager};
use tercet_common::sync::{HighWaterMark, PeerProgress};
use tercet_common::value::{Field, Hash, Open};
use tercet_common::{
    Ballot, Body, BodyId, Content, Database, Epoch, Incarnation, Key, PartitionId, Piece, Row, Term,
    UnixMillis, Value, VectorClock, WorkerId,
};
use tercet_core::transactions::names::{Names, exit_marker, tag_of};
use tercet_core::transactions::record::{self, Head, Record, Slot};
use tercet_proto::v1::{self, redo_step::Action};
use tercet_ring::ring_config::Active;
use tercet_ring::{ClusterIdentity, Member, RingConfig};
use tercet_worker::engine::Engine;
use tercet_worker::store::{Examined, MemoryDisk, PartitionChange, PieceOf, Store};

use super::disk::Disk;
use super::plan::{Phase, Plan};
use super::report::{Doubt, Findings, Report};
use super::space::Gauge;
use super::survivors::Founding;
use super::values;

const LOG: Names = Names::UNSHARDED;
const ALL: &[usize] = &[0, 1, 2];
const TENURE: u64 = 2;
const RESERVE_BYTES: u64 = 1_000_000;

fn id(nth: usize) -> WorkerId {
    WorkerId::new(&format!("w{nth}")).unwrap()
}

fn key(name: &str) -> Key {
    Key::new(Database::ZERO, name.to_owned()).unwrap()
}

fn ballot(seq: u64) -> Ballot {
    Ballot { epoch: Epoch(2), term: Term { n: 1, incarnation: Incarnation(7) }, seq }
}

fn text(value: &str) -> Content {
    Content::string(value.to_owned(), None)
}

fn frontend() -> Active {
    Active::new(Incarnation(7), "production:7379".to_owned()).unwrap()
}

fn step(name: &str, action: Action) -> v1::RedoStep {
    v1::RedoStep { key: key(name).bytes(), data_type: 1, action: Some(action), ..Default::default() }
}

fn set(name: &str) -> v1::RedoStep {
    step(name, Action::Value("logged".into()))
}

/// The root and the pages of a large hash.
fn paged(name: &str, writer: u64) -> (Content, Vec<(Key, Content)>) {
    let (mut hash, mut pages) = (Hash::default(), Vec::new());
    for nth in 0..200_u8 {
        hash.insert(
            vec![nth].into(),
            Field { value: vec![nth; 1_000].into(), expires_at: None },
            UnixMillis(0),
        );
    }
    let pager = Pager::new(Incarnation(writer), usize::MAX, Arc::new(MemorySource::default()));
    let written = Open::made(Value::Hash(hash)).write_pages(&pager, &key(name), |page, bytes| {
        pages.push((page, Content::string(bytes, None)));
        true
    });
    let (data_type, data) = written.finish().unwrap().root(&key(name)).unwrap();
    (Content::Value { data_type, data, expires_at: None, is_blessed: false }, pages)
}

fn doubts(findings: &Findings) -> Vec<(Doubt, &str)> {
    let mut all = Vec::from_iter(
        findings.doubts.iter().flat_map(|(doubt, it)| it.keys.iter().map(|key| (*doubt, key.as_str()))),
    );
    all.sort_unstable();
    all
}

#[derive(Clone)]
struct Rig {
    disks: BTreeMap<usize, MemoryDisk>,
    /// The cluster's configuration. Until a recovery replaces it, it has no identity, as in release 0.4.
    config: RingConfig,
    /// The gauge of each disk whose free space can be measured, by the disk's index.
    gauges: BTreeMap<usize, Gauge>,
    zones: Vec<(WorkerId, String)>,
}

impl Rig {
    async fn new(workers: usize) -> Self {
        let member = |nth| Member { uuid: format!("u{nth}"), ..Member::named(id(nth), 16, "") };
        let config = RingConfig::new("tercet", Epoch(1), 3, (0..workers).map(member).collect())
            .unwrap()
            .claimed_by(frontend());
        let rig = Self {
            disks: (0..workers).map(|nth| (nth, MemoryDisk::new(format!("u{nth}")))).collect(),
            config,
            gauges: BTreeMap::new(),
            zones: Vec::new(),
        };
        for nth in 0..workers {
            rig.disk(nth).await.join(&rig.config).await.unwrap();
        }
        rig
    }

    async fn disk(&self, nth: usize) -> Disk {
        let store = Box::new(self.disks[&nth].store());
        let loaded = store.open().await.unwrap();
        let cluster_id = "tercet".to_owned();
        let examined =
            Examined { store, worker: id(nth), cluster_id, loaded, last_ran: None, data_directory: None };
        Disk::new(examined, self.gauges.get(&nth).cloned(), RESERVE_BYTES).await.unwrap()
    }

    /// Returns a rig that shares the `named` disks with this one, and lacks the others.
    fn only(&self, named: &[usize]) -> Self {
        let mut rig = self.clone();
        rig.disks.retain(|nth, _| named.contains(nth));
        rig
    }

    async fn change(&self, on: &[usize], change: PartitionChange) {
        for nth in on {
            self.disk(*nth).await.change(change.clone()).await.unwrap();
        }
    }

    async fn put(&self, on: &[usize], key: Key, seq: u64, content: Content) {
        let change = PartitionChange::none(key.partition());
        let row = Row { key, ballot: ballot(seq), clock: VectorClock::new(), content, checksum: None };
        self.change(on, PartitionChange { rows: vec![row.with_checksum()], ..change }).await;
    }

    async fn collect(&self, on: &[usize], beside: &str, seq: u64) {
        let change = PartitionChange::none(key(beside).partition());
        self.change(on, PartitionChange { gc_threshold: ballot(seq), highest: ballot(seq), ..change }).await;
    }

    async fn put_head(&self, on: &[usize], sealed: u64) {
        self.put_head_of(LOG, on, sealed).await;
    }

    async fn put_head_of(&self, names: Names, on: &[usize], sealed: u64) {
        let head = v1::LogHead { tenure: TENURE, own_index: sealed, ..Default::default() };
        let log = v1::TransactionLog { steps: vec![step("", Action::Head(head))], ..Default::default() };
        self.put(on, names.head(), 1, Content::string(log.encode_to_vec(), None)).await;
    }

    async fn put_batch(&self, on: &[usize], index: u64, steps: Vec<v1::RedoStep>) {
        self.put_batch_of(LOG, on, index, steps).await;
    }

    async fn put_batch_of(&self, names: Names, on: &[usize], index: u64, steps: Vec<v1::RedoStep>) {
        let position = Some(v1::LogPosition { tenure: TENURE, batch: index + 1 });
        let log = v1::TransactionLog { steps, position, ..Default::default() };
        self.put(on, names.slot(0, index), 2 + index, Content::string(log.encode_to_vec(), None)).await;
    }

    fn replicas(&self, partition: PartitionId) -> Vec<usize> {
        let members = self
            .config
            .assignment(partition)
            .replicas
            .iter()
            .map(|index| &self.config.members[usize::from(*index)]);
        members.map(|member| member.id.as_str()[1..].parse().unwrap()).collect()
    }

    /// Returns a hash tag of the first partition whose replicas satisfy `fits`.
    fn tag(&self, fits: impl Fn(&[usize]) -> bool) -> String {
        format!("{{{}}}", tag_of(PartitionId::all().find(|id| fits(&self.replicas(*id))).unwrap()))
    }

    async fn plan(&self) -> anyhow::Result<Plan> {
        let disks = futures_util::future::join_all(self.disks.keys().map(|nth| self.disk(*nth))).await;
        let founding = Founding { identity: ClusterIdentity(rand::random()), zones: self.zones.clone() };
        Plan::new(disks.into(), &founding).await
    }

    /// Begins a recovery, and interrupts it after this many commits. Returns `false` if it has finished earlier.
    async fn interrupt(&self, commits: usize) -> bool {
        let plan = self.plan().await.unwrap();
        self.disks.values().for_each(|disk| disk.hold_commits(true));
        let disks = Vec::from_iter(self.disks.values());
        let next_commit = || select_all(disks.iter().map(|disk| Box::pin(disk.wait_held(1))));
        let crash = async {
            for _ in 0..commits {
                let disk = disks[next_commit().await.1];
                disk.release(disk.held()[0]);
            }
            next_commit().await;
        };
        let is_interrupted = tokio::select! {
            ended = plan.carry_out(&|_, _| ()) => ended.map(|()| false).unwrap(),
            () = crash => true,
        };
        drop(plan);
        self.disks.values().for_each(|disk| disk.hold_commits(false));
        is_interrupted
    }

    async fn recover(&mut self) -> Findings {
        let seqs = || Vec::from_iter(self.disks.values().map(MemoryDisk::journal_seq));
        let (before, report) =
            (seqs(), self.plan().await.unwrap().survey(usize::MAX, &|_, _| ()).await.unwrap());
        assert_eq!(seqs(), before);
        self.finish().await;
        let Report::Findings(findings) = report else { panic!("nothing was surveyed") };
        *findings
    }

    async fn finish(&mut self) {
        self.plan().await.unwrap().carry_out(&|_, _| ()).await.unwrap();
        let new = self.disk(*self.disks.keys().next().unwrap()).await.config.unwrap();
        assert!(
            new.identity.is_some() && !new.is_same_cluster(&self.config) && new.leader() != Some(&frontend())
        );
        assert!(new.is_stable() && new.partitions.iter().all(|row| row.epoch > self.config.epoch));
        for (nth, member) in self.disks.keys().zip(&new.members) {
            let disk = self.disk(*nth).await;
            assert!(
                disk.config.unwrap() == new && disk.uuid == member.uuid && disk.uuid != format!("u{nth}")
            );
        }
        self.config = RingConfig::clone(&new);
    }

    /// Returns the content of a key, after asserting that all its replicas agree.
    fn get(&self, key: &Key) -> Option<Content> {
        let mut rows = Vec::from_iter(
            self.replicas(key.partition())
                .iter()
                .map(|nth| self.disks[nth].peek(key.partition(), key.hash()).row),
        );
        rows.dedup();
        assert_eq!(rows.len(), 1, "the replicas of {key:?} differ");
        rows.remove(0).map(|row| row.content)
    }

    fn head(&self) -> Head {
        let stored = record::decode(self.get(&LOG.head()).unwrap().inline_data()).unwrap();
        let [Record::Head(head)] = stored.records[..] else { panic!("{stored:?}") };
        head
    }

    fn is_void(&self, name: &str) -> bool {
        self.get(&exit_marker(&key(name))).is_some()
    }

    async fn start_worker(&self, nth: usize) -> Result<(), String> {
        let engine =
            Engine::new(&tercet_worker::Config::new(id(nth), ""), Arc::new(self.disks[&nth].store()));
        engine.open_within(std::time::Duration::ZERO).await.map_err(|error| error.to_string())
    }
}

#[tokio::test]
async fn the_newest_version_stays_and_deleted_keys_do_not_come_back() {
    let mut rig = Rig::new(3).await;
    for name in ["changed", "deleted", "{f}flushed", "{h}in a hole"] {
        rig.put(ALL, key(name), 1, text("old")).await;
    }
    rig.put(&[1], key("changed"), 2, text("new")).await;
    rig.put(&[2], key("deleted"), 2, Content::Tombstone).await;
    let flush = Some((ballot(5), VectorClock::new()));
    rig.change(&[2], PartitionChange { flush, ..PartitionChange::none(key("f").partition()) }).await;
    let elsewhere = key("{f}flushed").within(Database::new(1).unwrap());
    rig.put(&[0], elsewhere.clone(), 1, text("old")).await;
    rig.put(&[0], key("{a}collected"), 1, text("old")).await;
    rig.put(&[0, 1], key("{a}missed"), 2, text("old")).await;
    rig.collect(&[1, 2], "a", 5).await;
    rig.put(&[0, 1], key("{b}collected"), 1, text("old")).await;
    rig.collect(&[2], "b", 5).await;
    rig.collect(&[2], "h", 5).await;
    rig.disks[&2].lose_row((key("h").partition(), key("{h}in a hole").hash()), false);
    rig.put(ALL, LOG.spool("index"), 1, text("the archive's owner")).await;

    let findings = rig.recover().await;
    assert_eq!((findings.keys, doubts(&findings)), (4, vec![(Doubt::TakenAsDeleted, "{b}collected")]));
    assert_eq!(rig.get(&key("changed")), Some(text("new")));
    assert_eq!(rig.get(&key("deleted")), Some(Content::Tombstone));
    for kept in [key("{a}missed"), key("{h}in a hole"), elsewhere] {
        assert_eq!(rig.get(&kept), Some(text("old")), "{kept:?}");
    }
    for gone in [key("{f}flushed"), key("{a}collected"), key("{b}collected"), LOG.spool("index")] {
        assert_eq!(rig.get(&gone), None, "{gone:?}");
    }
    assert!(rig.disks[&2].is_whole(key("h").partition()));
}

#[tokio::test]
async fn a_partition_of_several_pages_loses_no_key() {
    let (mut rig, value) = (Rig::new(3).await, text(&"x".repeat(500_000)));
    let keys = Vec::from_iter((0..36).map(|nth| key(&format!("{{t}}{nth}"))));
    for (nth, key) in keys.iter().enumerate() {
        rig.put(&[nth % 2], key.clone(), 1, value.clone()).await;
    }
    assert_eq!(rig.recover().await.keys, 36);
    assert!(keys.iter().all(|key| rig.get(key).as_ref() == Some(&value)));
}

#[tokio::test]
async fn leftovers_count_but_only_replicas_prove_a_deletion() {
    let mut rig = Rig::new(4).await;
    let tag = rig.tag(|replicas| !replicas.contains(&3));
    let [stale, uncopied, fresh] = ["stale", "uncopied", "fresh"].map(|name| key(&format!("{tag}{name}")));
    // Worker 3 has had the partition, and is copying it again.
    rig.config.epoch = Epoch(3);
    let row = &mut rig.config.partitions[stale.partition().index()];
    (row.epoch, row.next) = (Epoch(3), Some([0, 1, 3].into()));
    rig.disk(3).await.join(&rig.config).await.unwrap();
    rig.put(&[3], stale.clone(), 1, text("v")).await;
    rig.put(ALL, uncopied.clone(), 2, text("v")).await;
    rig.collect(ALL, &tag, 5).await;
    rig.put(&[3], fresh.clone(), 9, text("v")).await;
    // Worker 0 has dropped its leftovers, and still has their threshold.
    let dropped = rig.tag(|replicas| !replicas.contains(&0));
    rig.put(&[3], key(&dropped), 1, text("v")).await;
    rig.collect(&[0], &dropped, 5).await;
    rig.disks.retain(|nth, _| [0, 3].contains(nth));

    let findings = rig.recover().await;
    assert!(findings.partitions_lost == 0 && findings.partitions_without_quorum > 0);
    assert_eq!(
        [stale, uncopied, fresh, key(&dropped)].map(|key| rig.get(&key).is_some()),
        [false, true, true, true]
    );
}

#[tokio::test]
async fn damage_is_repaired_or_reported() {
    let mut rig = Rig::new(3).await;
    let place = |name| (key(name).partition(), key(name).hash());
    for name in ["{t}header", "{t}older", "{t}lost"] {
        rig.put(ALL, key(name), 1, text("v")).await;
    }
    rig.put(&[2], key("{t}older"), 2, text("new")).await;
    rig.disks[&0].damage_row(place("{t}header"), |row| row.ballot = ballot(99));
    for (nth, name) in [(2, "{t}older"), (0, "{t}lost"), (1, "{t}lost"), (2, "{t}lost")] {
        rig.disks[&nth].damage_row(place(name), |row| row.content = text("rotten"));
    }
    // Each disk has one piece.
    let body = Body::new(BodyId::new(Incarnation(7), 1), 1_200_000);
    let large = Content::Large {
        data_type: tercet_common::DataType::String,
        body,
        expires_at: None,
        is_blessed: false,
    };
    rig.put(&[0], key("{t}large"), 1, large.clone()).await;
    for nth in 0..body.pieces() {
        let at = PieceOf { place: place("{t}large"), body, nth };
        let piece = Piece::new(at.place.1, body.id, nth, vec![1; body.piece(nth).count()].into());
        rig.disk(nth as usize).await.store.keep_piece(at, piece).await.unwrap();
    }

    assert_eq!(
        doubts(&rig.recover().await),
        [(Doubt::OlderVersion, "{t}older"), (Doubt::Unreadable, "{t}lost")]
    );
    let found = ["{t}header", "{t}older", "{t}lost", "{t}large"].map(|name| rig.get(&key(name)).unwrap());
    assert_eq!(found, [text("v"), text("v"), Content::unreadable(), large.clone()]);
    assert!(values::has_pieces(&[rig.disk(2).await], &key("{t}large"), &large).await.unwrap());
    assert!(rig.disks.values().all(|disk| disk.is_whole(key("t").partition())));
}

#[tokio::test]
async fn a_root_without_its_pages_gives_way_to_one_that_has_them() {
    let mut rig = Rig::new(3).await;
    let ((old_root, old_pages), (new_root, new_pages)) = (paged("hash", 1), paged("hash", 2));
    for (page, content) in old_pages.clone() {
        rig.put(&[0], page.clone(), 1, content).await;
        rig.put(&[2], page, 5, Content::Tombstone).await;
    }
    for (page, content) in new_pages.into_iter().skip(1) {
        rig.put(&[2], page, 3, content).await;
    }
    rig.put(&[0], key("hash"), 2, old_root.clone()).await;
    rig.put(&[2], key("hash"), 4, new_root).await;

    assert_eq!(doubts(&rig.recover().await), [(Doubt::OlderVersion, "hash")]);
    assert_eq!(rig.get(&key("hash")), Some(old_root));
    assert!(old_pages.into_iter().all(|(page, content)| rig.get(&page) == Some(content)));
}

#[tokio::test]
async fn a_log_ends_at_its_first_gap_and_damages_no_key() {
    for in_gap in [None, Some(step("", Action::Part("lost".into())))] {
        let mut rig = Rig::new(3).await;
        rig.put_head(ALL, 4).await;
        rig.put(ALL, key("unfit"), 1, text("v")).await;
        rig.put(ALL, key("applied"), 1, text("logged")).await;
        rig.put_batch(&[0], 0, vec![set("a"), step("applied", Action::Delete(true))]).await;
        let unusable = vec![
            step("large", Action::OverflowRow("lost".into())),
            step("unfit", Action::Edits(Bytes::from_static(&[9]))),
        ];
        rig.put_batch(&[1], 1, unusable).await;
        if let Some(step) = in_gap {
            rig.put_batch(ALL, 2, vec![step]).await;
        }
        rig.put_batch(ALL, 3, vec![set("b"), set("applied")]).await;

        let findings = rig.recover().await;
        assert_eq!(findings.doubts[&Doubt::BehindGap].keys, ["applied", "b"]);
        assert!(findings.doubts.contains_key(&Doubt::LogIncomplete));
        assert_eq!(rig.head().own_from, Slot { segment: 0, index: 2 });
        assert!(rig.head().tenure > TENURE);
        assert_eq!(
            ["a", "applied", "large", "unfit"].map(|name| rig.is_void(name)),
            [false, true, true, true]
        );
    }
}

#[tokio::test]
async fn a_log_from_before_a_resharding_is_not_replayed() {
    for counts in [&[2][..], &[2, 1]] {
        let mut rig = Rig::new(3).await;
        rig.put_head(&[0], 0).await;
        rig.put_batch(&[0], 0, vec![set("a")]).await;
        for count in counts {
            rig.config = rig.config.resharded(vec![frontend(); *count], Database::ZERO, 0);
        }
        rig.disk(2).await.join(&rig.config).await.unwrap();

        assert_eq!(rig.recover().await.replayed_keys, 0);
        assert_eq!(Some(&rig.config.shards.len()), counts.last());
        assert!(rig.get(&LOG.head()).is_none() || rig.head().own_from == Slot::default());
    }
}

/// Builds four disks, one of which is no replica of the transaction log. With `is_later` that disk has run for
/// longer than the others, and otherwise it is only a write ahead. Also returns three keys that have logged steps:
/// one that this disk has overwritten, one that it has deleted and collected, and one that waits for the log.
async fn beside_the_log(is_later: bool) -> (Rig, [String; 3]) {
    let rig = Rig::new(4).await;
    let of_log = rig.replicas(LOG.partition());
    let last = (0..4).find(|nth| !of_log.contains(nth)).unwrap();
    let [one, other] = [0, 1].map(|nth| rig.tag(|replicas| !replicas.contains(&of_log[nth])));
    let names = [format!("{one}overwritten"), format!("{other}collected"), format!("{one}waiting")];
    rig.put_head(&of_log, 0).await;
    rig.put_batch(&of_log, 0, names.iter().map(|name| set(name)).collect()).await;
    rig.put(&of_log[1..], key(&names[2]), 1, text("old")).await;
    rig.put(&[last], key(&names[0]), 5, text("new")).await;
    rig.put(&[of_log[0], of_log[2]], key(&names[1]), 1, text("old")).await;
    rig.collect(&[last], &other, 5).await;
    let journal_seq = if is_later { 99 } else { 1 };
    let mark = |nth: &usize| HighWaterMark {
        worker: id(*nth),
        uuid: format!("u{nth}"),
        boot_generation: 1,
        journal_seq,
    };
    let progress = PeerProgress { witnesses: of_log.iter().map(mark).collect(), positions: Vec::new() };
    rig.disk(last).await.store.remember(progress).await.unwrap();
    (rig, names)
}

#[tokio::test]
async fn only_an_outdated_log_gives_way_to_a_later_disk() {
    for is_later in [false, true] {
        let (mut rig, names) = beside_the_log(is_later).await;
        rig.recover().await;
        assert_eq!(names.map(|name| rig.is_void(&name)), [is_later, is_later, false]);
    }
}

#[tokio::test]
async fn a_disk_of_another_cluster_is_refused() {
    let mut rig = Rig::new(3).await;
    let is_refused = async |rig: &Rig| {
        rig.plan().await.is_err_and(|error| error.to_string().contains("different clusters"))
    };
    let before = rig.disks[&2].snapshot();

    let mut foreign = rig.config.clone();
    foreign.members.iter_mut().for_each(|member| member.uuid.push('x'));
    rig.disk(2).await.join(&foreign).await.unwrap();
    assert!(is_refused(&rig).await, "neither has an identity");

    rig.put(&[2], key("k"), 1, text("v")).await;
    rig.disks[&2].damage_promises();
    assert!(is_refused(&rig).await, "it has only rows, of an unknown frontend");
    rig.put(&[0], key("other"), 1, text("v")).await;
    assert_eq!(rig.recover().await.keys, 2);

    rig.disks[&2].restore(&before);
    assert!(is_refused(&rig).await, "it is from before the recovery");
}

#[tokio::test]
async fn a_key_that_a_quorum_may_have_deleted_is_named() {
    let mut rig = Rig::new(3).await;
    rig.put(&[0], key("k"), 1, text("v")).await;
    rig.collect(ALL, "k", 5).await;
    assert_eq!(doubts(&rig.recover().await), [(Doubt::MayBeDeleted, "k")]);
}

#[tokio::test]
async fn a_batch_that_the_last_disk_has_missed_is_reported() {
    let mut rig = Rig::new(3).await;
    rig.put_head(ALL, 0).await;
    rig.put_batch(ALL, 1, vec![set("a")]).await;
    rig.disks.retain(|nth, _| *nth == 0);
    assert!(rig.recover().await.doubts.contains_key(&Doubt::LogIncomplete));
}
