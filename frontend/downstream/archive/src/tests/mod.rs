//! Tests of the archive. A shipper runs over a cluster in memory, and each test compares restored moments
//! with the keys that the cluster had then.

mod cluster;
mod copies;
mod remedies;
mod s3;
mod server;
mod shards;
mod thin;

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::tempdir;
use tercet_common::{Content, DataType, Database, Key, UnixMillis, Value};
use tercet_core::transactions::names::Names;
use tercet_core::transactions::record::{Position, Redo};

use self::cluster::{Cluster, State, key, restore, store, verify};
use crate::objects::{self, OWNER};
use crate::shipper::SpoolReader;
use crate::store::errors::without_secrets;
use crate::{Catalog, EventKind, Location};

/// Returns `len` pseudo-random bytes, which do not compress. They are the same in every call.
pub(crate) fn noise(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes
}

/// Checks that a document is stored as this line of JSON, and is read back without loss.
pub(crate) fn assert_stored_as<T: Serialize + DeserializeOwned>(document: &T, json: &str) {
    let stored = objects::encode(document);
    assert_eq!(String::from_utf8_lossy(&stored).lines().next(), Some(json));
    let read: T = objects::decode("the document", &stored).unwrap();
    assert_eq!(objects::encode(&read), stored);
}

async fn spans(dir: &Path) -> usize {
    Catalog::read(&store(dir)).await.unwrap().spans().len()
}

/// Attempts an upload while the archive cannot be used, so that the log's batches reach the spool and stay
/// there.
async fn fail_upload(cluster: &Cluster) {
    let path = cluster.dir.join(OWNER);
    let owner = fs::read(&path).unwrap();
    fs::write(&path, "").unwrap();
    cluster.shipper.upload().await.unwrap_err();
    fs::write(&path, owner).unwrap();
}

#[tokio::test]
async fn every_moment_is_restored_across_failovers_and_outages() {
    let dir = tempdir().unwrap();
    let (mut cluster, mut marks) = (Cluster::start(dir.path()).await, Vec::new());
    for n in 0..12 {
        marks.push(cluster.push(["list", "other"][n % 2], noise([300_000, 10, 20_000][n % 3] + n)));
        let successor = cluster.successor();
        match n % 4 {
            0 => cluster = successor,
            1 => fail_upload(&cluster).await,
            // The frontend dies between a log object and the index, so the next object overlaps it.
            2 => {
                fail_upload(&cluster).await;
                let (successor, head) = (cluster.successor(), dir.path().join("000001/head"));
                let old_head = fs::read(&head).unwrap();
                cluster.shipper.upload().await.unwrap();
                fs::write(head, old_head).unwrap();
                cluster = successor;
            }
            _ => cluster.settle().await,
        }
    }
    for mark in &marks {
        cluster.expect(mark).await;
    }
    assert_eq!((spans(dir.path()).await, &*verify(dir.path()).await), (1, ""));
    let state = cluster.state.lock();
    let spool = state
        .keys
        .iter()
        .filter(|(key, content)| key.database() == Database::TRANSACTIONS && content.data_len() > 0);
    assert_eq!(spool.count(), 1, "only the index is left");
}

#[tokio::test]
async fn a_base_resumes_and_is_exact_although_clients_write() {
    let dir = tempdir().unwrap();
    let cluster = Cluster::with(dir.path(), State::default());
    (0..8).for_each(|n| _ = cluster.push(&n.to_string(), "old"));
    cluster.state.lock().before_listing = Some(|state| {
        (0..8).for_each(|n| state.push(&n.to_string(), state.now.to_string()));
        state.write(key(&(state.listings % 3).to_string()), Content::Tombstone);
        state.listings != 5
    });
    cluster.shipper.upload().await.unwrap();
    cluster.shipper.upkeep().await.unwrap_err();
    let (cluster, (midway, _)) = (cluster.successor(), cluster.push("7", "lost"));
    cluster.settle().await;
    let (listings, mark) = {
        let state = cluster.state.lock();
        (state.listings, state.mark())
    };
    assert_eq!(listings, 9);
    cluster.expect(&mark).await;
    restore(dir.path(), Some(midway)).await.unwrap_err();
}

#[tokio::test]
async fn missed_writes_make_a_gap_and_a_new_base() {
    let causes: [fn(&mut State); 2] = [
        |state| (0..3).for_each(|_| state.push("large", noise(Cluster::BACKLOG_BYTES / 2))),
        |state| {
            state.keys.insert(key("past the log"), Content::string("v", None));
            state.complete_after = Position { tenure: 1, batch: 3 };
        },
    ];
    for cause in causes {
        let dir = tempdir().unwrap();
        let cluster = Cluster::start(dir.path()).await;
        let before = cluster.push("list", "before");
        fail_upload(&cluster).await;
        cause(&mut cluster.state.lock());
        let (missed, _) = cluster.push("list", "missed");
        fail_upload(&cluster).await;
        assert!(cluster.shipper.status().problem.unwrap().contains("not archived"));
        let cluster = cluster.successor();
        cluster.settle().await;
        let after = cluster.push("list", "after");
        cluster.settle().await;
        cluster.expect(&before).await;
        cluster.expect(&after).await;
        restore(dir.path(), Some(missed)).await.unwrap_err();
        assert_eq!((spans(dir.path()).await, &*verify(dir.path()).await), (2, ""));

        cluster.state.lock().now += 2 * Cluster::RETENTION_MS;
        cluster.settle().await;
        assert!(!dir.path().join("000001").exists());
    }
}

#[tokio::test]
async fn a_second_site_reads_on_through_a_gap_of_the_archive() {
    let dir = tempdir().unwrap();
    let cluster = Cluster::start(dir.path()).await;
    let (shipper, before) = (&cluster.shipper, cluster.push("list", "before"));
    let (path, owner) = (dir.path().join(OWNER), fs::read(dir.path().join(OWNER)).unwrap());
    fs::write(&path, "").unwrap();
    let read = async {
        let mut reading = SpoolReader::new(shipper.open().await.add("site", "", &[]).await.unwrap().0);
        for nth in 0..4 {
            let (key, value) =
                (key(&nth.to_string()), Content::string(noise(Cluster::BACKLOG_BYTES / 3), None));
            cluster.state.lock().write(key.clone(), value.clone());
            let changes = reading.next(shipper, shipper.refresh().await.frame, usize::MAX).await;
            assert!(changes == Ok(vec![(key, Some(Redo::Put(value)))]));
            shipper.advance("site", reading.cursor(), 0);
        }
    };
    tokio::select! {
        () = shipper.run() => {}
        () = read => {}
    }
    assert!(shipper.status().problem.unwrap().contains("not archived") && shipper.is_kept("site"));
    fs::write(&path, owner).unwrap();
    cluster.settle().await;
    assert!(shipper.forget("site").await);
    let after = cluster.push("list", "after");
    cluster.settle().await;
    cluster.expect(&before).await;
    cluster.expect(&after).await;
    assert_eq!((spans(dir.path()).await, &*verify(dir.path()).await), (2, ""));
    let is_spooled = |(key, content): &(&Key, &Content)| key.database().is_hidden() && content.data_len() > 0;
    assert_eq!(
        cluster.state.lock().keys.iter().filter(is_spooled).count(),
        2,
        "only the index and the readers are left"
    );
}

#[tokio::test]
async fn short_disks_make_a_gap_only_while_uploads_fail() {
    for (are_disks_short, uploads_fail) in [(true, false), (false, true), (true, true)] {
        let dir = tempdir().unwrap();
        let cluster = Cluster::start(dir.path()).await;
        cluster.state.lock().are_disks_short = are_disks_short;
        cluster.push("list", "before");
        let (path, owner) = (dir.path().join(OWNER), fs::read(dir.path().join(OWNER)).unwrap());
        if uploads_fail {
            fs::write(&path, "").unwrap();
            tokio::select! {
                () = cluster.shipper.run() => {}
                () = cluster.shipper.catch_up() => {}
            }
        }
        cluster.push("large", noise(Cluster::BACKLOG_BYTES / 10));
        assert_eq!(cluster.shipper.upload().await.is_err(), uploads_fail);
        fs::write(&path, owner).unwrap();
        cluster.settle().await;
        assert_eq!(spans(dir.path()).await, 1 + usize::from(are_disks_short && uploads_fail));
    }
}

#[tokio::test]
async fn writes_that_went_elsewhere_and_objects_that_were_deleted_each_count_as_one_gap() {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let has_gaps =
        |count: u32| recorder.handle().render().contains(&format!("tercet_archive_gaps_total {count}\n"));
    crate::shipper::export_metrics();
    let (dir, elsewhere) = (tempdir().unwrap(), tempdir().unwrap());
    let first = Cluster::start(dir.path()).await;
    first.push("list", "in the log");
    first.settle().await;
    let stray = Cluster::with(elsewhere.path(), first.state.lock().clone());
    stray.push("list", "archived elsewhere");
    stray.settle().await;
    assert!(has_gaps(0), "a new location has no gap");

    let back = Cluster::with(dir.path(), stray.state.lock().clone());
    // The gap outlasts an upkeep whose base fails.
    back.state.lock().before_listing = Some(|_| false);
    back.shipper.upkeep().await.unwrap_err();
    back.state.lock().before_listing = None;
    back.settle().await;
    assert_eq!(spans(dir.path()).await, 2);
    assert!(has_gaps(1));

    fs::remove_dir_all(dir.path().join("000001")).unwrap();
    back.settle().await;
    assert!(has_gaps(2));
}

#[tokio::test]
async fn a_panic_in_the_spool_makes_a_gap() {
    let dir = tempdir().unwrap();
    let cluster = Cluster::start(dir.path()).await;
    let before = cluster.push("list", "before");
    cluster.settle().await;
    let (missed, _) = cluster.push("missed", "v");
    cluster.state.lock().next_put_panics = true;
    cluster.settle().await;
    let after = cluster.push("list", "after");
    cluster.settle().await;
    cluster.expect(&before).await;
    cluster.expect(&after).await;
    restore(dir.path(), Some(missed)).await.unwrap_err();
    assert_eq!((spans(dir.path()).await, &*verify(dir.path()).await), (2, ""));
}

#[tokio::test]
async fn a_clock_that_is_set_back_hides_no_write() {
    for step in [5_000, 50_000] {
        let dir = tempdir().unwrap();
        let cluster = Cluster::start(dir.path()).await;
        cluster.state.lock().now -= step;
        let (_, keys) = cluster.push("list", "new");
        cluster.settle().await;
        cluster.state.lock().now += 5_000;
        cluster.settle().await;
        assert_eq!(restore(dir.path(), None).await.unwrap(), keys);
    }
}

#[tokio::test]
async fn a_clock_that_was_ahead_claims_no_later_moments() {
    let dir = tempdir().unwrap();
    let cluster = Cluster::start(dir.path()).await;
    for step in [50_000, -50_000] {
        cluster.state.lock().now += step;
        cluster.settle().await;
    }
    let (unshipped, _) = cluster.push("list", "new");
    restore(dir.path(), Some(unshipped)).await.unwrap_err();
    assert_eq!(spans(dir.path()).await, 2);
}

#[tokio::test(start_paused = true)]
async fn an_archive_tells_the_clusters_time_while_it_is_written() {
    let dir = tempdir().unwrap();
    let (cluster, store) = (Cluster::start(dir.path()).await, store(dir.path()));
    for wrong in [UnixMillis(0), UnixMillis(i64::MAX)] {
        let mut catalog = Catalog::read(&store).await.unwrap();
        assert_eq!(catalog.cluster_time(&store, wrong).await.unwrap(), wrong, "no new head comes");
        cluster.shipper.upload().await.unwrap();
        let right = UnixMillis(cluster.state.lock().now);
        assert_eq!(catalog.cluster_time(&store, wrong).await.unwrap(), right);
    }
}

#[tokio::test]
async fn restoring_a_moment_that_came_twice_requires_choosing_a_run() {
    let dir = tempdir().unwrap();
    let cluster = Cluster::start(dir.path()).await;
    let (moment, keys) = cluster.push("list", "good");
    for step in [0, -50_000, 50_000] {
        cluster.state.lock().now += step;
        cluster.push("list", "bad");
        cluster.settle().await;
    }
    assert!(restore(dir.path(), Some(moment)).await.unwrap_err().to_string().contains("--run 1"));
    let store = store(dir.path());
    let mut catalog = Catalog::read(&store).await.unwrap();
    catalog.keep_runs(&["1".parse().unwrap()]);
    let mut replay = catalog.replay(moment, &|_| true, &|_, _| ()).await.unwrap();
    let restored = (0..crate::BUCKETS).find_map(|bucket| replay.bucket(bucket).unwrap().pop()).unwrap();
    assert_eq!(restored.value.unwrap().encode(), keys[&restored.key]);
}

#[tokio::test]
async fn history_is_kept_for_the_retention_period_and_then_deleted() {
    let dir = tempdir().unwrap();
    let (cluster, mut marks) = (Cluster::start(dir.path()).await, Vec::new());
    for n in 0..10 {
        cluster.state.lock().now += Cluster::RETENTION_MS * 3 / 10;
        marks.push(cluster.push("list", n.to_string()));
        cluster.settle().await;
        cluster.expect(&marks[marks.len().saturating_sub(4)]).await;
    }
    restore(dir.path(), Some(marks[3].0)).await.unwrap_err();
    assert!(store(dir.path()).list("000001/log").await.unwrap().len() <= 6);
    assert_eq!(verify(dir.path()).await, "");
}

/// Checks that a run which has ended is trimmed by the wall clock, but keeps its newest base backup. The test
/// cluster's clock is in 1970, so by the wall clock all of its moments are past the retention.
#[tokio::test]
async fn a_closed_run_ages_by_the_wall_clock_and_keeps_its_newest_base() {
    let dir = tempdir().unwrap();
    let cluster = Cluster::start(dir.path()).await;
    let old = cluster.push("list", "old");
    // A second base is due after half of the retention.
    cluster.state.lock().now += Cluster::RETENTION_MS * 6 / 10;
    cluster.settle().await;
    let kept = cluster.push("list", "kept");
    cluster.settle().await;
    cluster.expect(&old).await;

    // Missed writes close the run, and the backlog keeps the next one from beginning.
    cluster.push("list", "waiting");
    fail_upload(&cluster).await;
    cluster.state.lock().complete_after = Position { tenure: 2, batch: 0 };
    cluster.shipper.upkeep().await.unwrap();
    restore(dir.path(), Some(old.0)).await.unwrap_err();
    cluster.expect(&kept).await;
    assert_eq!(verify(dir.path()).await, "");
}

#[tokio::test]
async fn damage_to_any_object_is_named_and_refused() {
    let dir = tempdir().unwrap();
    let cluster = Cluster::start(dir.path()).await;
    for item in ["one", "two"] {
        cluster.push("list", item);
        cluster.settle().await;
    }
    let names = Vec::from_iter(store(dir.path()).list("").await.unwrap().into_keys());
    assert_eq!(names.len(), 6);
    for (name, other) in names.iter().zip(names.iter().cycle().skip(1)) {
        let path = dir.path().join(name);
        let (intact, other) = (fs::read(&path).unwrap(), fs::read(dir.path().join(other)).unwrap());
        let mut flipped = intact.clone();
        flipped[intact.len() / 2] ^= 1;
        for damaged in [Some(&flipped[..]), Some(&intact[..intact.len() - 1]), Some(&[]), Some(&other), None]
        {
            damaged.map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
            let named = if damaged.is_some() { name } else { name.split("/0").next().unwrap() };
            assert!(verify(dir.path()).await.contains(named), "{name}");
            assert_eq!(restore(dir.path(), None).await.is_ok(), name == OWNER);
        }
        fs::write(path, intact).unwrap();
    }
    // The cluster replaces a base that has lost its log.
    fs::remove_file(dir.path().join(&names[2])).unwrap();
    let (_, keys) = cluster.push("list", "three");
    cluster.settle().await;
    assert_eq!(restore(dir.path(), None).await.unwrap(), keys);
}

#[tokio::test]
async fn another_cluster_or_a_copy_of_this_one_cannot_write_to_the_archive() {
    let dir = tempdir().unwrap();
    let cluster = Cluster::start(dir.path()).await;
    let rivals = [cluster.successor(), cluster.successor(), Cluster::with(dir.path(), State::default())];
    // This copy begins a run of its own.
    rivals[0].state.lock().complete_after = Position { tenure: 1, batch: 2 };
    cluster.push("list", "mine");
    cluster.settle().await;
    let objects = store(dir.path()).list("").await.unwrap();
    for rival in rivals {
        rival.push("list", "theirs");
        for outcome in [rival.shipper.upload().await, rival.shipper.upkeep().await] {
            assert!(outcome.unwrap_err().to_string().contains("choose a new location"));
        }
    }
    assert_eq!(store(dir.path()).list("").await.unwrap(), objects);
}

#[tokio::test]
async fn a_retired_database_is_restored_empty_even_if_its_deletions_are_not_logged() {
    for is_before_base in [false, true] {
        let dir = tempdir().unwrap();
        let cluster = Cluster::with(dir.path(), State::default());
        cluster.push("flushed", "v");
        if !is_before_base {
            cluster.settle().await;
        }
        cluster.state.lock().write(Names::UNSHARDED.retired(), Content::string("0", None));
        cluster.settle().await;
        cluster.state.lock().keys.remove(&key("flushed"));
        cluster.state.lock().write(Names::UNSHARDED.retired(), Content::string("", None));
        let mark = cluster.push("new", "v");
        cluster.settle().await;
        cluster.expect(&mark).await;
    }
}

/// Restores the archive in `testdata/format-1`, which a real cluster wrote. Those files must never be
/// changed.
#[tokio::test]
async fn format_1_stays_readable() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/format-1");
    assert_eq!(verify(&dir).await, "");
    let keys = restore(&dir, None).await.unwrap();
    let names = keys.keys().map(|key| format!("{}:{} ", key.database(), key.as_bytes().escape_ascii()));
    assert_eq!(
        String::from_iter(names),
        "0:expiring 0:hash 0:json 0:list 0:long 0:old 0:set 0:stream 0:zset 2:swapped 16385:functions 16386:users "
    );
    let Ok(Value::List(list)) = Value::decode(DataType::List, &keys[&key("list")]) else { panic!("a list") };
    assert_eq!((list.len(), Vec::from_iter(list.range(0..2))), (40, vec!["first".into(), "102".into()]));
    assert_eq!(keys[&key("long")].slice(299_998..), "\0xy");

    let (store, mut events) = (store(&dir), Vec::new());
    Catalog::read(&store)
        .await
        .unwrap()
        .history(&key("long"), &|_| (), &mut |event| events.push(event))
        .await
        .unwrap();
    assert_eq!(
        Vec::from_iter(events.iter().map(|event| (event.kind, event.bytes))),
        [(EventKind::Set, 300_000), (EventKind::Edit, 11)]
    );
    for (later, len) in [(0, 300_000), (1, 300_001)] {
        assert_eq!(
            restore(&dir, Some(UnixMillis(events[1].at.0 + later))).await.unwrap()[&key("long")].len(),
            len
        );
    }
}

#[test]
fn credentials_are_never_quoted() {
    for url in [
        "s3://id:hunter2@bucket/x",
        "s3://id:hunter2/x@bucket",
        "s3://b?secret=hunter2",
        "https://hunter2",
        "s3://",
    ] {
        assert!(!format!("{:#}", url.parse::<Location>().unwrap_err()).contains("hunter2"));
    }
    assert_eq!("s3://bucket/a/b/".parse::<Location>().unwrap().to_string(), "s3://bucket/a/b");
    let error = "403 for KEY: <Error><Code>ExpiredToken</Code><Token-0>hunter2</Token-0></Error>";
    assert_eq!(
        without_secrets(error, ["KEY".to_owned(), String::new()].into_iter()),
        "403 for …: ExpiredToken"
    );
}

#[test]
fn an_endpoint_with_a_password_is_refused_and_not_quoted() {
    for name in ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL_STS"] {
        let set = |url: &str| server::Server::default().open(&[(name, url)]);
        assert!(set("https://store.invalid").is_ok(), "{name}");
        let Err(error) = set("https://ann:hunter2@store.invalid") else { panic!("{name} is accepted") };
        let message = format!("{error:#}");
        assert!(message.starts_with(&format!("{name} takes no user or password")), "{message}");
        assert!(!message.contains("hunter2"), "{message}");
    }
}

#[test]
fn a_mistyped_url_is_not_taken_for_a_directory() {
    let wrong = r"s3:/b/p s3:b/p s3:12 S3:/b s3//b/p s3;//b s3:\\b s3:///b s3://../p s3://host:9000/b gs:/b https:/host/b
        file:/srv host:/srv 10.0.0.12:9000/b arn:aws:s3:::b b.s3.amazonaws.com/p ~/archive $HOME/archive '/srv'";
    for text in wrong.split_whitespace().chain([" s3://b/p", " /srv", ""]) {
        assert!(text.parse::<Location>().is_err(), "{text}");
    }
    for text in ["archive", "s3/archive", "./s3:/b", "/srv/a:b", "a//b", "2026-12-27T14:03:00", "file:///srv"]
    {
        assert!(matches!(text.parse(), Ok(Location::Directory(_))), "{text}");
    }
}

#[tokio::test]
async fn foreign_files_are_ignored_and_kept() {
    let dir = tempdir().unwrap();
    let (cluster, mut foreign) = (Cluster::start(dir.path()).await, Vec::new());
    for place in s3::PLACES.map(|place| dir.path().join(place)) {
        fs::create_dir_all(&place).unwrap();
        std::os::unix::fs::symlink(".", place.join("loop")).unwrap();
        // Not every file system takes this name.
        let _ = fs::write(place.join(OsStr::from_bytes(b"\xff")), "foreign");
        foreign.extend([".DS_Store", "Icon\r", "2026-12-28", "1-2", "abc"].map(|name| place.join(name)));
    }
    foreign.iter().for_each(|path| fs::write(path, "foreign").unwrap());
    for _ in 0..3 {
        cluster.state.lock().now += Cluster::RETENTION_MS;
        let mark = cluster.push("list", "new");
        cluster.settle().await;
        cluster.expect(&mark).await;
        assert_eq!(verify(dir.path()).await, "");
    }
    assert!(foreign.iter().all(|path| path.exists()));
}

#[tokio::test]
async fn a_snapshot_that_a_second_site_is_loading_is_not_restored() {
    for is_in_base in [false, true] {
        let dir = tempdir().unwrap();
        let cluster = Cluster::with(dir.path(), State::default());
        let (_, own) = cluster.push("list", "own");
        if !is_in_base {
            cluster.settle().await;
        }
        cluster.state.lock().write(Names::UNSHARDED.role(), Content::string("follower 0 16383", None));
        cluster
            .state
            .lock()
            .write(key("staged").within(Database::new(16_383).unwrap()), Content::string("", None));
        cluster.settle().await;
        assert_eq!(restore(dir.path(), None).await.unwrap(), own);
    }
}
