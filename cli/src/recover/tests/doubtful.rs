//! What a recovery does with the keys whose fate is in doubt.

use std::assert_matches;
use std::fs::File;
use std::process::ExitCode;

use clap::Parser;
use tercet_common::body::Holder;
use tercet_common::{DataType, RowId};
use tercet_coordinator::Coordinator;
use tercet_coordinator::memory::MemoryEngine;
use tercet_core::transactions::names;
use tercet_formats::{Entry, Input, Record as Saved, rdb};
use tercet_transfer::import::{self, ImportArgs};

use super::*;

/// Saves the doubtful keys, finishes the recovery, and returns the keys that an import reads from each file.
async fn recover_and_read(rig: &mut Rig) -> BTreeMap<Doubt, Vec<Saved>> {
    let (plan, dir) = (rig.plan().await.unwrap(), tempfile::tempdir().unwrap());
    let mut report = plan.survey(0, &|_, _| ()).await.unwrap();
    report.save_doubtful_keys_in(&dir.path().join("saved"));
    let files = plan.save_doubtful_keys(&report).await.unwrap();
    assert_eq!(report.to_string().contains("`tercet import`"), !files.is_empty());
    assert!(files.is_empty() || plan.save_doubtful_keys(&report).await.is_err(), "no file is overwritten");
    drop(plan);
    rig.finish().await;
    let read = |path| {
        let (mut input, mut keys) = (Input::new(File::open(path).unwrap()), Vec::new());
        let mut reader = rdb::Reader::new(&mut input, usize::MAX).unwrap();
        while let Some(entry) = reader.entry().unwrap() {
            if let Entry::Record(record) = entry {
                keys.push(*record);
            }
        }
        keys.sort_by(|a, b| a.key.cmp(&b.key));
        keys
    };
    files.into_iter().map(|file| (file.doubt, read(file.path))).collect()
}

#[derive(Parser)]
struct Import {
    #[command(flatten)]
    args: ImportArgs,
}

/// Saves the doubtful keys, and imports each file into an empty server as the advice says. Returns a client of it.
async fn save_and_import(rig: &mut Rig) -> redis::aio::MultiplexedConnection {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, config) =
        (listener.local_addr().unwrap(), Arc::new(tercet_config::Config::new(Vec::new())));
    tokio::spawn(tercet_resp::serve(
        listener,
        config,
        Coordinator::new(MemoryEngine::new()),
        Default::default(),
    ));
    let (plan, dir) = (rig.plan().await.unwrap(), tempfile::tempdir().unwrap());
    let mut report = plan.survey(0, &|_, _| ()).await.unwrap();
    report.save_doubtful_keys_in(&dir.path().join("saved"));
    let resp = format!("--resp={address}");
    for file in plan.save_doubtful_keys(&report).await.unwrap() {
        for (option, succeeds) in
            [(Some("--verify"), false), (Some("--merge"), true), (Some("--verify"), true)]
        {
            let words = ["import", file.path.to_str().unwrap(), resp.as_str()].into_iter().chain(option);
            let Import { args } = Import::try_parse_from(words).unwrap();
            let code = tokio::task::spawn_blocking(move || import::run(args)).await.unwrap().unwrap();
            assert_eq!(code == ExitCode::SUCCESS, succeeds, "{option:?}");
        }
    }
    tercet_harness::client::library(address, None).await.unwrap()
}

fn strings(keys: &[Saved]) -> Vec<(&[u8], Bytes)> {
    keys.iter().map(|saved| (&saved.key[..], saved.value.string().unwrap())).collect()
}

#[tokio::test]
async fn keys_that_are_taken_as_deleted_are_saved_whole() {
    let (mut rig, end) = (Rig::new(3).await, Some(UnixMillis(4_000_000_000_000)));
    let (root, pages) = paged("{t}hash", 1);
    for (page, content) in pages {
        rig.put(&[0, 1], page, 1, content).await;
    }
    rig.put(&[0, 1], key("{t}hash"), 2, root).await;
    rig.put(&[0], key("{t}string"), 1, text("old")).await;
    rig.put(&[1], key("{t}string"), 3, Content::string("new", end)).await;
    rig.put(&[0, 1], key("{t}third").within(Database::new(3).unwrap()), 1, text("v")).await;
    rig.put(&[0], key("{t}deleted"), 1, text("v")).await;
    rig.put(&[1], key("{t}deleted"), 4, Content::Tombstone).await;
    rig.put(ALL, key("{t}stays"), 1, text("v")).await;
    rig.put(&[0, 1], key("{t}flushed").within(Database::new(16_383).unwrap()), 1, text("v")).await;
    rig.put(&[0, 1], key("{t}logged"), 1, text("old")).await;
    rig.put_head(ALL, 0).await;
    rig.put_batch(ALL, 0, vec![set("{t}logged")]).await;
    // The log is as recent as the collection, so it is replayed.
    rig.put(ALL, key("{t}latest"), 6, text("v")).await;
    rig.collect(&[2], "t", 5).await;

    let mut client = save_and_import(&mut rig).await;
    let mut reads = redis::pipe();
    reads.hlen("{t}hash").get("{t}string").cmd("SELECT").arg(3).ignore().get("{t}third");
    let imported: (usize, String, String) = reads.query_async(&mut client).await.unwrap();
    assert_eq!(imported, (200, "new".to_owned(), "v".to_owned()));

    let saved = recover_and_read(&mut rig).await;
    let [hash, string, third] = &saved[&Doubt::TakenAsDeleted][..] else { panic!("{saved:?}") };
    assert_matches!(&hash.value, Value::Hash(fields) if fields.len(UnixMillis(0)) == 200);
    assert_eq!((string.value.string(), string.expires_at), (Some("new".into()), end));
    assert_eq!([hash, string, third].map(|saved| saved.database), [0, 0, 3]);
    assert_eq!((saved.len(), rig.get(&key("{t}string"))), (1, None));
}

#[tokio::test]
async fn the_values_on_both_sides_of_a_gap_in_the_log_are_saved() {
    let mut rig = Rig::new(3).await;
    rig.put_head(ALL, 3).await;
    rig.put(ALL, key("set back"), 1, text("stored")).await;
    rig.put_batch(ALL, 0, vec![set("set back"), set("new")]).await;
    rig.put_batch(ALL, 2, vec![set("behind"), step("deleted", Action::Delete(true))]).await;

    let saved = recover_and_read(&mut rig).await;
    assert_eq!(strings(&saved[&Doubt::BehindGap]), [(&b"behind"[..], "logged".into())]);
    assert_eq!(strings(&saved[&Doubt::LogIncomplete]), [(&b"set back"[..], "stored".into())]);
}

#[tokio::test]
async fn a_value_that_an_incomplete_log_overwrites_is_saved_although_it_is_taken_as_deleted() {
    for logged in [set("{t}k"), step("{t}k", Action::Delete(true))] {
        let mut rig = Rig::new(3).await;
        rig.put_head(ALL, 3).await;
        rig.put_batch(ALL, 0, vec![logged]).await;
        rig.put(&[0, 1], key("{t}k"), 4, text("maybe newer")).await;
        rig.put(ALL, key("{t}latest"), 6, text("v")).await;
        rig.collect(&[2], "t", 5).await;
        let saved = recover_and_read(&mut rig).await;
        assert_eq!(strings(&saved[&Doubt::LogIncomplete]), [(&b"{t}k"[..], "maybe newer".into())]);
        assert!(!saved.contains_key(&Doubt::TakenAsDeleted));
    }
}

#[tokio::test]
async fn a_batch_of_the_log_that_is_taken_as_deleted_is_saved() {
    let mut rig = Rig::new(3).await;
    rig.put_head(ALL, 0).await;
    rig.put_batch(&[0, 1], 0, vec![set("missed")]).await;
    rig.collect(&[2], &format!("{{{}}}", tag_of(LOG.partition())), 5).await;
    assert_eq!(
        strings(&recover_and_read(&mut rig).await[&Doubt::BehindGap]),
        [(&b"missed"[..], "logged".into())]
    );
}

#[tokio::test]
async fn values_that_the_log_of_a_single_disk_overwrites_are_saved() {
    let mut rig = Rig::new(3).await.only(&[0]);
    rig.put_head(&[0], 0).await;
    rig.put_batch(&[0], 0, vec![set("k")]).await;
    rig.put(&[0], key("k"), 9, text("maybe newer")).await;
    let saved = recover_and_read(&mut rig).await;
    assert_eq!(strings(&saved[&Doubt::LogIncomplete]), [(&b"k"[..], "maybe newer".into())]);
}

#[tokio::test]
async fn logged_values_that_a_later_disk_overrules_are_saved() {
    let (mut rig, [overwritten, collected, _]) = beside_the_log(true).await;
    let saved = recover_and_read(&mut rig).await;
    let saved = strings(&saved[&Doubt::NewerThanLog]);
    assert!([overwritten, collected].iter().all(|name| saved.contains(&(name.as_bytes(), "logged".into()))));
}

/// Disks 0 and 1 have a batch in their log. Disk 2 is from a later moment and has trimmed it, but has missed two of its
/// puts.
async fn trimmed_at_a_later_disk() -> Rig {
    let rig = Rig::new(3).await;
    rig.put_head(ALL, 0).await;
    rig.put(ALL, key("old"), 1, text("v")).await;
    rig.put_batch(ALL, 0, ["missed", "old", "put", "rewritten", "collected"].map(set).into()).await;
    rig.put(&[2], key("put"), 5, text("logged")).await;
    rig.put(&[2], key("rewritten"), 6, text("later")).await;
    rig.collect(&[2], "collected", 7).await;
    trim(&rig, 2).await;
    rig
}

async fn put_trimmed_head(rig: &Rig, on: usize, first_segment: u64) {
    let head = v1::LogHead { tenure: TENURE, first_segment, ..Default::default() };
    let log = v1::TransactionLog { steps: vec![step("", Action::Head(head))], ..Default::default() };
    rig.put(&[on], LOG.head(), 9 * first_segment, Content::string(log.encode_to_vec(), None)).await;
}

/// Trims the first segment of the log on one disk, and lets that disk prove that all others are outdated.
async fn trim(rig: &Rig, later: usize) {
    put_trimmed_head(rig, later, 1).await;
    let mark =
        |nth| HighWaterMark { worker: id(nth), uuid: format!("u{nth}"), boot_generation: 1, journal_seq: 99 };
    let witnesses = rig.disks.keys().copied().filter(|nth| *nth != later).map(mark).collect();
    rig.disk(later).await.store.remember(PeerProgress { witnesses, positions: Vec::new() }).await.unwrap();
}

#[tokio::test]
async fn writes_that_only_the_log_of_an_earlier_quorum_has_stay() {
    let mut rig = trimmed_at_a_later_disk().await;
    let saved = recover_and_read(&mut rig).await;
    let values = ["missed", "old", "put", "rewritten"].map(|name| rig.get(&key(name)));
    assert_eq!(values, ["logged", "logged", "logged", "later"].map(|value| Some(text(value))));
    assert_eq!(rig.get(&key("collected")), None);
    assert_eq!(strings(&saved[&Doubt::OnlyInEarlierLog]), [(&b"collected"[..], "logged".into())]);
}

#[tokio::test]
async fn writes_that_only_the_log_of_one_earlier_disk_has_are_saved() {
    let mut rig = trimmed_at_a_later_disk().await.only(&[0, 2]);
    let saved = recover_and_read(&mut rig).await;
    let names = Vec::from_iter(saved[&Doubt::OnlyInEarlierLog].iter().map(|saved| &saved.key[..]));
    assert_eq!(names, [&b"collected"[..], b"missed", b"old"]);
    assert_eq!(rig.get(&key("old")), Some(text("v")));
}

#[tokio::test]
async fn writes_behind_a_gap_in_the_log_of_an_earlier_disk_are_saved() {
    let mut rig = Rig::new(3).await.only(&[0, 2]);
    rig.put_head(&[0, 2], 0).await;
    rig.put_batch(&[0], 1, vec![set("behind")]).await;
    trim(&rig, 2).await;
    let saved = recover_and_read(&mut rig).await;
    assert_eq!(strings(&saved[&Doubt::OnlyInEarlierLog]), [(&b"behind"[..], "logged".into())]);
}

#[tokio::test]
async fn a_write_in_an_earlier_log_is_saved_although_only_the_later_disk_has_the_keys_old_value() {
    let rig = Rig::new(4).await;
    let [earlier, later, _] = rig.replicas(LOG.partition())[..] else { panic!("the log has three replicas") };
    let elsewhere = rig.tag(|replicas| !replicas.contains(&earlier));
    let missed = rig.tag(|replicas| replicas.contains(&earlier) && replicas.contains(&later));
    let mut rig = rig.only(&[earlier, later]);
    for name in [&elsewhere, &missed] {
        rig.put(&[later], key(name), 1, text("old")).await;
    }
    rig.put_head(&[earlier, later], 0).await;
    rig.put_batch(&[earlier], 0, vec![set(&elsewhere), set(&missed)]).await;
    trim(&rig, later).await;
    let saved = recover_and_read(&mut rig).await;
    assert_eq!(strings(&saved[&Doubt::OnlyInEarlierLog]), [(elsewhere.as_bytes(), "logged".into())]);
    assert_eq!(strings(&saved[&Doubt::NewerThanLog]), [(missed.as_bytes(), "logged".into())]);
}

fn set_again(name: &str) -> v1::RedoStep {
    step(name, Action::Value("again".into()))
}

async fn put_in_second_segment(rig: &Rig, on: usize, index: u64, steps: Vec<v1::RedoStep>) {
    let position = Some(v1::LogPosition { tenure: TENURE, batch: 10 + index });
    let log = v1::TransactionLog { steps, position, segment: 1, ..Default::default() };
    rig.put(&[on], LOG.slot(1, index), 10 + index, Content::string(log.encode_to_vec(), None)).await;
}

/// Disks 0 and 1 have logged a write of `k`, and this step behind a gap. Disk 2 has trimmed both.
async fn with_an_earlier_gap(behind: v1::RedoStep) -> Rig {
    let rig = Rig::new(3).await;
    rig.put_head(ALL, 0).await;
    rig.put_batch(&[0, 1], 0, vec![set("k")]).await;
    rig.put_batch(&[0, 1], 2, vec![behind]).await;
    trim(&rig, 2).await;
    rig
}

#[tokio::test]
async fn a_write_before_a_gap_in_the_log_of_an_earlier_quorum_stays() {
    for behind in [set_again("k"), step("k", Action::Delete(true))] {
        let mut rig = with_an_earlier_gap(behind).await;
        rig.finish().await;
        assert_eq!(rig.get(&key("k")), Some(text("logged")));
    }
}

#[tokio::test]
async fn the_values_on_both_sides_of_an_earlier_gap_are_saved_and_named_apart() {
    let mut rig = with_an_earlier_gap(set_again("k")).await.only(&[0, 2]);
    let saved = recover_and_read(&mut rig).await;
    assert_eq!(strings(&saved[&Doubt::OnlyInEarlierLog]), [(&b"k"[..], "logged".into())]);
    assert_eq!(strings(&saved[&Doubt::BehindGap]), [(&b"k"[..], "again".into())]);

    let mut rig = with_an_earlier_gap(set_again("k")).await.only(&[0, 2]);
    assert_eq!(doubts(&rig.recover().await), [(Doubt::BehindGap, "k"), (Doubt::OnlyInEarlierLog, "k")]);
}

#[tokio::test]
async fn a_write_before_an_earlier_gap_does_not_replace_the_stored_one_from_behind_it() {
    let mut rig = with_an_earlier_gap(set_again("k")).await;
    rig.put(ALL, key("k"), 5, text("again")).await;
    let saved = recover_and_read(&mut rig).await;
    assert_eq!((saved.len(), rig.get(&key("k"))), (1, Some(text("again"))));
    assert_eq!(strings(&saved[&Doubt::NewerThanLog]), [(&b"k"[..], "logged".into())]);
}

#[tokio::test]
async fn a_step_behind_a_gap_in_the_newest_log_does_not_displace_an_earlier_write() {
    let mut rig = trimmed_at_a_later_disk().await;
    put_in_second_segment(&rig, 2, 1, vec![set_again("missed")]).await;
    let saved = recover_and_read(&mut rig).await;
    assert_eq!(rig.get(&key("missed")), Some(text("logged")));
    assert_eq!(strings(&saved[&Doubt::BehindGap]), [(&b"missed"[..], "again".into())]);
}

#[tokio::test]
async fn a_stored_value_that_an_earlier_log_replaces_is_saved_once() {
    for later in [Vec::new(), vec![expire("old")]] {
        let mut rig = trimmed_at_a_later_disk().await;
        put_in_second_segment(&rig, 2, 0, later).await;
        let saved = recover_and_read(&mut rig).await;
        assert_eq!(rig.get(&key("old")), Some(text("logged")));
        assert_eq!(strings(&saved[&Doubt::LogIncomplete]), [(&b"old"[..], "v".into())]);
        assert!(!saved.contains_key(&Doubt::BehindGap));
    }
}

fn expire(name: &str) -> v1::RedoStep {
    v1::RedoStep { expires_at_ms: Some(4_000_000_000_000), ..step(name, Action::Edits(Bytes::new())) }
}

#[tokio::test]
async fn a_key_that_is_taken_as_deleted_is_saved_with_its_logged_expiry() {
    let mut rig = Rig::new(3).await;
    rig.put(&[0, 1], key("{t}k"), 1, text("v")).await;
    rig.put_head(ALL, 0).await;
    rig.put_batch(ALL, 0, vec![expire("{t}k")]).await;
    rig.put(ALL, key("{t}latest"), 6, text("v")).await;
    rig.collect(&[2], "t", 5).await;
    let saved = recover_and_read(&mut rig).await;
    let [only] = &saved[&Doubt::TakenAsDeleted][..] else { panic!("{saved:?}") };
    assert_eq!((only.value.string(), only.expires_at.is_some()), (Some("v".into()), true));
}

#[tokio::test]
async fn a_write_in_an_earlier_log_is_saved_with_its_expiry_from_the_newest_log() {
    let mut rig = trimmed_at_a_later_disk().await.only(&[0, 2]);
    put_in_second_segment(&rig, 2, 0, vec![expire("missed")]).await;
    let saved = recover_and_read(&mut rig).await;
    let [_, missed, old] = &saved[&Doubt::OnlyInEarlierLog][..] else { panic!("{saved:?}") };
    assert_eq!((missed.expires_at.is_some(), old.expires_at), (true, None));
}

#[tokio::test]
async fn a_lost_value_in_the_newest_log_does_not_displace_an_earlier_write() {
    let mut rig = trimmed_at_a_later_disk().await;
    put_in_second_segment(&rig, 2, 0, vec![step("missed", Action::OverflowRow("lost".into()))]).await;
    rig.finish().await;
    assert_eq!((rig.is_void("missed"), rig.get(&key("missed"))), (true, Some(text("logged"))));
}

#[tokio::test]
async fn an_edit_behind_the_newest_gap_is_saved_on_top_of_an_earlier_write() {
    let mut rig = trimmed_at_a_later_disk().await;
    put_in_second_segment(&rig, 2, 1, vec![expire("old")]).await;
    let saved = recover_and_read(&mut rig).await;
    let [only] = &saved[&Doubt::BehindGap][..] else { panic!("{saved:?}") };
    assert_eq!((only.value.string(), only.expires_at.is_some()), (Some("logged".into()), true));
}

#[tokio::test]
async fn changes_of_the_numbering_and_the_role_that_only_an_earlier_log_has_are_named() {
    for (home, subject) in [(LOG.numbering(), "The numbering of"), (LOG.role(), "The role as")] {
        let mut rig = Rig::new(3).await;
        let change = v1::RedoStep { key: home.bytes(), database: home.database().get().into(), ..set("k") };
        rig.put_head(ALL, 0).await;
        rig.put_batch(ALL, 0, vec![change]).await;
        trim(&rig, 2).await;
        let report = rig.recover().await.to_string();
        assert!(report.contains(subject), "{report}");
    }
}

/// Disk 0 has logged a write of `k`. Disk 1 has trimmed it, and has the `later` step at this index of the next segment.
/// Disk 2 has trimmed both.
async fn from_three_moments(index: u64, later: v1::RedoStep) -> Rig {
    let rig = Rig::new(3).await;
    rig.put_head(ALL, 0).await;
    rig.put_batch(&[0], 0, vec![set("k")]).await;
    put_trimmed_head(&rig, 1, 1).await;
    put_in_second_segment(&rig, 1, index, vec![later]).await;
    trim(&rig, 2).await;
    put_trimmed_head(&rig, 2, 2).await;
    rig
}

#[tokio::test]
async fn a_step_behind_a_gap_in_one_earlier_log_does_not_displace_a_write_in_another() {
    let mut rig = from_three_moments(1, step("k", Action::Delete(true))).await;
    let saved = recover_and_read(&mut rig).await;
    assert_eq!(strings(&saved[&Doubt::OnlyInEarlierLog]), [(&b"k"[..], "logged".into())]);
}

#[tokio::test]
async fn an_edit_in_one_earlier_log_is_saved_with_its_base_from_another() {
    let end = 4_000_000_000_000;
    let expire = v1::RedoStep { expires_at_ms: Some(end), ..step("k", Action::Edits(Bytes::new())) };
    let mut rig = from_three_moments(0, expire).await;
    let saved = recover_and_read(&mut rig).await;
    let [only] = &saved[&Doubt::OnlyInEarlierLog][..] else { panic!("{saved:?}") };
    assert_eq!((only.value.string(), only.expires_at), (Some("logged".into()), Some(UnixMillis(end))));
}

#[tokio::test]
async fn changes_of_users_and_functions_that_only_an_earlier_log_has_are_named() {
    let homes =
        [(names::users(), "ACL LIST"), (names::functions(), "FUNCTION LIST"), (names::indexes(), "FT._LIST")];
    for (stored, is_missed) in [("old", true), ("logged", false)] {
        let (mut rig, mut steps) = (Rig::new(3).await, Vec::new());
        rig.put_head(ALL, 0).await;
        for (home, _) in &homes {
            rig.put(ALL, home.clone(), 1, text(stored)).await;
            steps.push(v1::RedoStep {
                key: home.bytes(),
                database: home.database().get().into(),
                ..set("k")
            });
        }
        rig.put_batch(ALL, 0, steps).await;
        trim(&rig, 2).await;
        let report = rig.recover().await.to_string();
        for (home, advice) in &homes {
            assert_eq!(
                (report.contains(*advice), rig.get(home)),
                (is_missed, Some(text(stored))),
                "{report}"
            );
        }
    }
}

/// Disk 2 was too full for the repair of the holder, and has collected tombstones all the same.
#[tokio::test]
async fn a_large_logged_value_is_replayed_although_a_later_disk_lacks_its_holder() {
    let (mut rig, name) = (Rig::new(3).await, key("{t}row").within(Database::LOG_PARTS));
    rig.put_head(ALL, 0).await;
    rig.put(&[0, 1], name.clone(), 1, text("large")).await;
    rig.put_batch(ALL, 0, vec![step("k", Action::OverflowRow(name.bytes()))]).await;
    rig.collect(&[2], "t", 5).await;
    rig.finish().await;
    assert_eq!((rig.is_void("k"), rig.get(&name)), (false, Some(text("large"))));
}

#[tokio::test]
async fn the_body_of_a_logged_value_reaches_every_disk_with_its_holder() {
    let (mut rig, body) = (Rig::new(3).await, Body::new(BodyId::new(Incarnation(7), 1), 3));
    let holder = Holder { owner: RowId::of(&key("{t}k")), body: body.id }.key();
    let large = Content::Large { data_type: DataType::String, body, expires_at: None, is_blessed: false };
    let at = PieceOf { place: tercet_worker::store::body_place(&holder), body, nth: 0 };
    rig.put_head(ALL, 0).await;
    rig.disk(0).await.store.keep_piece(at, Piece::new(at.place.1, body.id, 0, "abc".into())).await.unwrap();
    rig.put(&[0], holder.clone(), 1, large.clone()).await;
    rig.put_batch(ALL, 0, vec![step("{t}k", Action::OverflowRow(holder.bytes()))]).await;
    rig.finish().await;
    assert_eq!((rig.is_void("{t}k"), rig.get(&holder)), (false, Some(large)));
    for nth in 0..3 {
        assert_eq!(rig.disk(nth).await.store.find_body(at.place, body).await, Ok(Some(body)));
    }
}

#[tokio::test]
async fn the_clusters_own_data_stays_if_its_deletion_is_in_doubt() {
    let mut rig = Rig::new(3).await;
    for key in [names::users(), names::functions()] {
        rig.put(&[0, 1], key.clone(), 1, text("v")).await;
        rig.collect(&[2], &format!("{{{}}}", tag_of(key.partition())), 5).await;
    }
    assert!(recover_and_read(&mut rig).await.is_empty());
    assert_eq!(
        [names::users(), names::functions()].map(|key| rig.get(&key)),
        [Some(text("v")), Some(text("v"))]
    );
}

/// A worker that has lost its journal knows only an upper bound for its highest ballot, and has an outdated vector.
#[tokio::test]
async fn the_vector_of_a_disk_that_has_lost_its_journal_is_not_passed_on() {
    let (mut rig, partition) = (Rig::new(3).await, key("k").partition());
    let report = |highest, seen| PartitionChange {
        highest: ballot(highest),
        vector: VectorClock::new().with_dot(Incarnation(7), seen),
        ..PartitionChange::none(partition)
    };
    rig.change(&[0], report(1 << 62, 3)).await;
    rig.change(&[1], report(8, 8)).await;
    rig.finish().await;
    for nth in [1, 2] {
        let (disk, PartitionChange { highest, vector, .. }) = (rig.disk(nth).await, report(8, 8));
        assert_eq!((disk.record(partition).highest, &disk.record(partition).vector), (highest, &vector));
    }
}
