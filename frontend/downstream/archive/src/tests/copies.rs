//! Copies of a store beside its archive. The crate `tercet_home` tests the decisions, and these tests their effects.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tempfile::tempdir;
use tercet_common::home::{Boot, Home};
use tercet_home::{Denial, Record, Sighting};

use super::cluster::{Cluster, State, restore, store, verify};

/// The OID of the original's database.
const ORIGINAL: u32 = 1;

/// Starts a tenure on a copy of the stored state, in the database with this OID, and on this run of a server.
fn start(cluster: &Cluster, database: u32, server: u64, setting: Option<u64>) -> Cluster {
    let cluster = cluster.successor();
    let mut record = cluster.state.lock().home.take().map_or_else(|| Record::new(Some(7), 0), |home| home.0);
    let (boot, home) = (Boot { generation: 1, opened_seq: 0 }, Some(Home { database, ..Home::default() }));
    let sightings = [Sighting { uuid: String::new(), boot, home, server: Some(server) }];
    record.arrive(Some(7), &sightings, rand::random);
    setting.inspect(|code| _ = record.replace_original(*code, rand::random()));
    record.follow(&sightings, |_| true);
    record.renew(rand::random());
    cluster.state.lock().home = Some((record, setting));
    cluster
}

async fn original(dir: &Path) -> Cluster {
    let cluster = start(&Cluster::with(dir, State::default()), ORIGINAL, 1, None);
    cluster.push("list", "in the base");
    cluster.settle().await;
    cluster
}

async fn objects(dir: &Path) -> BTreeMap<String, Bytes> {
    let (store, mut objects) = (store(dir), BTreeMap::new());
    for name in store.list("").await.unwrap().into_keys() {
        objects.insert(name.clone(), store.get(&name).await.unwrap().unwrap());
    }
    objects
}

/// Checks that the cluster changes no object, even by its retention, and returns the reason.
async fn denial(cluster: &Cluster) -> Denial {
    let before = objects(&cluster.dir).await;
    cluster.shipper.upkeep().await.unwrap_err();
    let error = cluster.shipper.upload().await.unwrap_err();
    assert!(objects(&cluster.dir).await == before);
    error.downcast().unwrap()
}

async fn code(cluster: &Cluster) -> Option<u64> {
    let Denial::Refused(refusal) = denial(cluster).await else { panic!("the store is not refused") };
    Some(refusal.code())
}

#[tokio::test]
async fn a_copy_of_a_quiet_store_changes_nothing_in_its_archive_and_may_have_its_own() {
    for database in [ORIGINAL, 2] {
        let (dir, elsewhere) = (tempdir().unwrap(), tempdir().unwrap());
        let original = original(dir.path()).await;
        let copy = start(&original, database, 2, None);
        let theirs = copy.push("list", "theirs");
        denial(&copy).await;
        let original = start(&original, ORIGINAL, 1, None);
        original.settle().await;
        copy.state.lock().now += 10 * Cluster::RETENTION_MS;
        code(&copy).await;

        let ours = original.push("list", "ours");
        original.settle().await;
        original.expect(&ours).await;
        let copy = Cluster::with(elsewhere.path(), copy.state.lock().clone());
        copy.settle().await;
        assert_eq!(restore(elsewhere.path(), None).await.unwrap(), theirs.1);
    }
}

#[tokio::test]
async fn the_archive_goes_on_without_a_gap_after_an_upgrade_a_failover_and_a_move() {
    let dir = tempdir().unwrap();
    let (mut cluster, mut marks) = (Cluster::start(dir.path()).await, Vec::new());
    for server in [1, 2] {
        cluster = start(&cluster, ORIGINAL, server, None);
        marks.push(cluster.push("list", server.to_string()));
        assert_eq!(denial(&cluster).await, Denial::Undecided);
        cluster.state.lock().now += 8_000;
        cluster.settle().await;
    }
    let moved = start(&cluster, 2, 3, None);
    marks.push(moved.push("list", "moved"));
    let moved = start(&moved, 2, 3, code(&moved).await);
    moved.settle().await;
    for mark in &marks {
        moved.expect(mark).await;
    }
    assert_eq!(super::spans(dir.path()).await, 1);
}

#[tokio::test]
async fn a_stop_does_not_wait_until_it_is_known_whether_the_store_is_a_copy() {
    let dir = tempdir().unwrap();
    let restarted = start(&original(dir.path()).await, ORIGINAL, 2, None);
    restarted.push("list", "for the successor");
    // The cluster's clock stands still, so the decision never comes.
    let stop = tokio::time::timeout(Duration::from_mins(1), restarted.shipper.catch_up());
    tokio::select! {
        () = restarted.shipper.run() => unreachable!("it never ends"),
        stopped = stop => stopped.unwrap(),
    }
    assert_eq!(denial(&restarted).await, Denial::Undecided);
}

#[tokio::test]
async fn an_original_of_an_earlier_release_keeps_its_archive_when_it_stops() {
    let dir = tempdir().unwrap();
    let original = Cluster::start(dir.path()).await;
    let copy = start(&original, 2, 2, None);
    assert_eq!(denial(&copy).await, Denial::Undecided);
    original.state.lock().now += 6_000;
    original.settle().await;
    copy.state.lock().now += 60_000;
    code(&copy).await;
}

#[tokio::test]
async fn a_restored_store_replaces_its_original_once_whichever_step_a_crash_interrupts() {
    for (database, puts) in
        [ORIGINAL, 2].into_iter().flat_map(|database| (0..6).map(move |puts| (database, puts)))
    {
        let dir = tempdir().unwrap();
        let original = original(dir.path()).await;
        let backup = original.successor();
        let lost = original.push("list", "lost");
        original.settle().await;
        backup.state.lock().now = original.state.lock().now + 10_000;
        let restored = start(&backup, database, 2, None);
        let setting = code(&restored).await;

        let crashing = start(&restored, database, 2, setting);
        crashing.state.lock().puts_left = Some(puts);
        let crashed = crashing.state.lock().crashed.clone();
        tokio::select! {
            () = crashed.notified() => {}
            uploaded = crashing.shipper.upload() => uploaded.unwrap(),
        }
        let heir = start(&crashing, database, 2, setting);
        heir.settle().await;
        let later_backup = heir.successor();
        let new = heir.push("list", "new");
        heir.settle().await;
        for mark in [&lost, &new] {
            heir.expect(mark).await;
        }
        assert_eq!(verify(dir.path()).await, "");
        code(&original).await;

        later_backup.state.lock().now += 10_000;
        assert_ne!(code(&start(&later_backup, database, 3, setting)).await, setting);
    }
}
