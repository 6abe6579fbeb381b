//! Data of every release, as its own binary left it. `worker/testdata` says what was written.

use bytes::Bytes;
use tercet_common::body::PIECE_BYTES;
use tercet_common::pages::{MemorySource, Pager};
use tercet_common::value::{Open, StreamId};
use tercet_common::{Body, BodyId, DataType, Database, Incarnation, Key, Value};

use super::super::super::PieceOf;
use super::super::super::suite::{drop_loose_bodies, large, put, read_part};
use super::super::bodies::id_column;
use super::*;

/// Creates a store over a database loaded from `data`, the dump of an earlier release that had this many migrations.
async fn left(data: &str, migrations: i32, cluster_id: &str) -> PostgresStore {
    left_in(&TestPostgres::shared().create_database(), data, migrations, cluster_id).await
}

async fn left_in(database: &str, data: &str, migrations: i32, cluster_id: &str) -> PostgresStore {
    let mut client = connect(database).await;
    client.batch_execute("CREATE SCHEMA tercet").await.unwrap();
    let target = refinery::Target::Version(migrations);
    let mut runner = migrate::embedded::migrations::runner().set_target(target);
    runner.set_migration_table_name("tercet.schema_history");
    runner.run_async(&mut client).await.unwrap();
    client.batch_execute(data).await.unwrap();
    let config = Config { cluster_id: cluster_id.to_owned(), ..config(database) };
    PostgresStore::new(&config).unwrap()
}

/// Reads a key's string value and its expiry time.
async fn string(store: &PostgresStore, key: &str) -> (Vec<u8>, Option<UnixMillis>) {
    let row = read_one(store, key).await.unwrap();
    assert_eq!(row.content.data_type(), Some(DataType::String), "{key}");
    (row.content.inline_data().to_vec(), row.content.expires_at())
}

async fn value(store: &PostgresStore, key: &str) -> Value {
    let row = read_one(store, key).await.unwrap();
    let mut data = row.content.inline_data().to_vec();
    if let Some(body) = row.content.body() {
        for nth in 0..body.pieces() {
            let piece = read_part(store, PieceOf { place: place_of(&row), body, nth }, 0..PIECE_BYTES).await;
            data.extend_from_slice(&piece.unwrap().unwrap());
        }
    }
    Value::decode(row.content.data_type().unwrap(), &data.into()).unwrap()
}

async fn paged_value(store: &PostgresStore, database: &str, key: &str) -> Value {
    let (client, pages) = (connect(database).await, Arc::<MemorySource>::default());
    for row in client.query("SELECT key, value FROM tercet.entry WHERE database = 16388", &[]).await.unwrap()
    {
        let [key, page] = [0, 1].map(|column| row.get::<_, Vec<u8>>(column));
        pages.0.lock().insert(Key::new(Database::PAGES, key).unwrap(), page.into());
    }
    let pager = Pager::new(Incarnation(1), 0, pages);
    let Row { key, content, .. } = read_one(store, key).await.unwrap();
    Open::from_root(&pager, &key, content.data_type().unwrap(), content.root().unwrap())
        .unwrap()
        .value()
        .clone()
}

#[tokio::test]
async fn data_of_format_1_is_opened_whole() {
    let data = include_str!("../../../../testdata/format_1.sql");
    let store = left(data, 5, "local-VySwVsisLK61").await;
    let loaded = store.open().await.unwrap();
    assert_eq!(loaded.identity.worker_uuid, "3a554e19-5d1c-4afc-b1bd-a4700c1bfcf7");
    assert!(loaded.partitions.iter().all(|partition| partition.promise.term.n == 1));
    assert_eq!(string(&store, "greeting").await, (b"hello".to_vec(), None));
    assert_eq!(string(&store, "session").await, (b"token".to_vec(), Some(UnixMillis(4_102_444_800_000))));
    assert_eq!(string(&store, "changed").await, (b"new".to_vec(), None));
    assert_eq!(string(&store, "fresh").await, (b"from the log!".to_vec(), None));
    assert_eq!(read_one(&store, "gone").await.unwrap().content, Content::Tombstone);
}

#[tokio::test]
async fn data_with_collections_and_bodies_is_opened_whole() {
    let data = include_str!("../../../../testdata/format_1_collections.sql");
    let store = left(data, 6, "local-Q8iF5R5AYTy1").await;
    let loaded = store.open().await.unwrap();
    assert_eq!(loaded.identity.worker_uuid, "8727b095-dff3-45fe-98d7-c5d7b5562b10");
    assert_eq!(loaded.partitions[342].promise.term.n, 2);
    assert_eq!(loaded.partitions[342].highest.seq, 24, "of a row that was in the log only");
    assert_eq!(string(&store, "greeting").await, (b"hello".to_vec(), None));
    assert_eq!(string(&store, "session").await, (b"token".to_vec(), Some(UnixMillis(4_102_444_800_000))));
    assert_eq!(string(&store, "fresh").await, (b"from the log!".to_vec(), None));
    for gone in ["gone", "added"] {
        assert_eq!(read_one(&store, gone).await.unwrap().content, Content::Tombstone);
    }

    let Value::Hash(user) = value(&store, "user").await else { panic!("a hash") };
    let field =
        |name: &str| user.get(name.as_bytes(), UnixMillis(0)).map(|f| (f.value.clone(), f.expires_at));
    assert_eq!(field("name"), Some(("Ada".into(), None)));
    assert_eq!(field("born"), Some(("1815".into(), Some(UnixMillis(4_102_444_800_000)))));
    assert_eq!(field("city"), Some(("Paris".into(), None)));
    let Value::List(queue) = value(&store, "queue").await else { panic!("a list") };
    assert_eq!(queue.range(0..queue.len()).collect::<Vec<_>>(), ["a", "b", "c", "d", "e"]);
    let Value::Set(tags) = value(&store, "tags").await else { panic!("a set") };
    assert!(tags.len() == 2 && tags.contains(b"red") && tags.contains(b"green"));
    let Value::SortedSet(scores) = value(&store, "scores").await else { panic!("a sorted set") };
    let scores: Vec<_> = scores.iter().map(|(member, score)| (member.clone(), score.get())).collect();
    assert_eq!(scores, [("bob".into(), -2.0), ("ada".into(), 1.5)]);
    let Value::Stream(log) = value(&store, "log").await else { panic!("a stream") };
    assert_eq!((log.len(), log.counters().last_id), (2, StreamId { ms: 2, seq: 1 }));

    let large = read_one(&store, "large").await.unwrap();
    let body = large.content.body().unwrap();
    assert_eq!((body.len, store.find_body(place_of(&large), body).await), (1_048_577, Ok(Some(body))));
    let last = PieceOf { place: place_of(&large), body, nth: 2 };
    assert_eq!(read_part(&store, last, 0..1).await, Ok(Some("x".into())));
}

/// A key is found in its own database only. Collections of this format lie whole, however large
/// they are.
#[tokio::test]
async fn data_with_databases_is_opened_whole() {
    let data = include_str!("../../../../testdata/format_1_databases.sql");
    let store = left(data, 7, "local-seB2t7NtGiOI").await;
    let loaded = store.open().await.unwrap();
    assert_eq!(loaded.identity.worker_uuid, "c43359df-f650-4b16-9164-ee815cab5307");
    let in_three = async |name: &'static str| {
        let key = Key::new(Database::new(3).unwrap(), name).unwrap();
        let place = (key.partition(), key.hash());
        let mut rows = store.read(vec![place]).await.unwrap();
        assert_eq!(rows[0].as_ref().unwrap().key, key);
        rows.remove(0).unwrap().content
    };
    assert_eq!(string(&store, "greeting").await, (b"from the log, too".to_vec(), None));
    assert_eq!(in_three("greeting").await.inline_data(), b"from the log");
    assert_eq!(in_three("session").await.expires_at(), Some(UnixMillis(4_102_444_800_000)));
    assert_eq!(in_three("gone").await, Content::Tombstone);
    let Value::List(queue) =
        Value::decode(DataType::List, &in_three("queue").await.inline_data().to_vec().into()).unwrap()
    else {
        panic!("a list")
    };
    assert_eq!(queue.range(0..queue.len()).collect::<Vec<_>>(), ["a", "b", "c"]);

    let Value::Hash(wide) = value(&store, "wide").await else { panic!("a hash") };
    let len = |name: &str| wide.get(name.as_bytes(), UnixMillis(0)).map(|field| field.value.len());
    assert_eq!((len("f0"), len("f1")), (Some(9_000), Some(1)));
    let huge = read_one(&store, "huge").await.unwrap();
    let (place, body) = (place_of(&huge), huge.content.body().unwrap());
    assert_eq!((body.id.is_log(), store.find_body(place, body).await), (false, Ok(Some(body))));
    let Value::Hash(all) = value(&store, "huge").await else { panic!("a hash") };
    assert_eq!(all.get(b"all", UnixMillis(0)).unwrap().value.len(), 1_048_576);
}

#[tokio::test]
async fn data_with_logs_is_opened_whole_and_can_be_read_in_sql() {
    let data = include_str!("../../../../testdata/format_1_logs.sql");
    let database = TestPostgres::shared().create_database();
    let store = left_in(&database, data, 8, "local-lb7QA7awT4J5").await;
    store.open().await.unwrap();
    let Value::Hash(hash) = value(&store, "hash").await else { panic!("a hash") };
    let fields = hash.iter(UnixMillis(0)).map(|(name, field)| (name.clone(), field.value.len()));
    assert_eq!(fields.collect::<Vec<_>>(), [("wide".into(), 9_000), ("new".into(), 1)]);
    let Value::List(list) = value(&store, "list").await else { panic!("a list") };
    assert_eq!(list.range(0..list.len()).collect::<Vec<_>>(), ["a", "short", "b"]);
    let Value::Stream(stream) = value(&store, "stream").await else { panic!("a stream") };
    let readers = stream.group(b"readers").unwrap().number;
    assert!(stream.len() == 1 && stream.pending(readers, StreamId { ms: 2, seq: 1 }).is_some());

    let sql = "SELECT concat_ws(' ', key, name, left(value, 13)) FROM tercet.element \
               WHERE kind <> 'stream' OR name LIKE '%-%' ORDER BY key, nth";
    let rows = connect(&database).await.query(sql, &[]).await.unwrap();
    let shown: Vec<&str> = rows.iter().map(|row| row.get(0)).collect();
    let entry = r#"stream 2-1 { "f" : "v" }"#;
    assert_eq!(shown, ["hash wide xxxxxxxxxxxxx", "hash new 2", "list a", "list short", "list b", entry]);
}

#[tokio::test]
async fn data_in_pages_is_opened_whole_and_can_be_read_in_sql() {
    let data = include_str!("../../../../testdata/format_1_pages.sql");
    let database = TestPostgres::shared().create_database();
    let store = left_in(&database, data, 11, "local-PdGwIodMxJo3").await;
    store.open().await.unwrap();
    let client = connect(&database).await;
    let value = async |key| paged_value(&store, &database, key).await;
    let (wide, text) = ("x".repeat(17_000), [&b"start"[..], &[0; 19_995], b"end"].concat());
    let Value::Hash(hash) = value("hash").await else { panic!("a hash") };
    assert!(hash.iter(UnixMillis(0)).map(|(_, field)| field.value).eq([&wide, "2"]));
    let Value::List(list) = value("list").await else { panic!("a list") };
    assert!(list.iter().eq(["a", &wide, "b"]));
    let Value::Set(set) = value("set").await else { panic!("a set") };
    assert!(set.iter().eq(('a'..='e').map(|letter| format!("{letter}{wide}"))));
    let Value::SortedSet(set) = value("zset").await else { panic!("a sorted set") };
    assert_eq!((set.rank(b"low"), set.rank(wide.as_bytes())), (Some(0), Some(1)));
    let Value::Stream(stream) = value("stream").await else { panic!("a stream") };
    let ada = stream.consumer(stream.group(b"readers").unwrap().number, b"ada").unwrap();
    assert_eq!(stream.held_by(ada.number, StreamId::MIN).filter_map(|id| stream.get(id)).count(), 2);
    assert_eq!(value("text").await.encode(), text);

    let sql = "SELECT string_agg(concat_ws('=', left(name, 3), left(value, 3)), ' ' ORDER BY nth) \
               FROM tercet.element WHERE kind <> 'stream' OR name LIKE '%-%' GROUP BY key ORDER BY key";
    let rows = client.query(sql, &[]).await.unwrap();
    let shown: Vec<&str> = rows.iter().map(|row| row.get(0)).collect();
    assert_eq!(
        shown,
        ["wid=xxx new=2", "a xxx b", "axx bxx cxx dxx exx", r#"1-1={ " 2-1={ ""#, "xxx=1.5 low=-2"]
    );
    let sql = "SELECT tercet.value_of(entry) FROM tercet.entry WHERE key = 'text'";
    assert_eq!(client.query_one(sql, &[]).await.unwrap().get::<_, Vec<u8>>(0), text);
}

#[tokio::test]
async fn json_documents_are_opened_whole_and_can_be_read_as_jsonb() {
    let data = include_str!("../../../../testdata/format_1_json.sql");
    let database = TestPostgres::shared().create_database();
    let store = left_in(&database, data, 12, "local-L1YZL1X8YhP1").await;
    store.open().await.unwrap();
    let (client, wide) = (connect(&database).await, "x".repeat(17_000));
    for (key, stored, text) in [
        ("small", value(&store, "small").await, r#"{"b":"\u0000\\u0000","a":[1,2.0]}"#.to_owned()),
        ("split", value(&store, "split").await, format!(r#"[{{"s":"{}"}},true]"#, &wide[..2_000])),
        (
            "paged",
            paged_value(&store, &database, "paged").await,
            format!(r#"{{"z":["{wide}",{{"é":null}},1],"e":[],"a":2.5}}"#),
        ),
    ] {
        let Value::Json(json) = stored else { panic!("{key} is a document") };
        assert!(json.to_text().as_bytes() == text.as_bytes(), "{key}");
        let shown = client.query_one("SELECT value FROM tercet.kv WHERE key = $1", &[&key]).await.unwrap();
        assert!(shown.get::<_, &str>(0) == text, "{key}");
    }
    let sql = r#"SELECT value->>'b' FROM tercet.document WHERE value @> '{"a":[2]}'"#;
    assert_eq!(client.query_one(sql, &[]).await.unwrap().get::<_, &str>(0), "\u{fffd}\\u0000");
}

#[tokio::test]
async fn large_values_of_earlier_releases_count_with_their_length() {
    for (data, migrations, cluster_id) in [
        (include_str!("../../../../testdata/format_1_logs.sql"), 8, "local-lb7QA7awT4J5"),
        (include_str!("../../../../testdata/format_1_pages.sql"), 11, "local-PdGwIodMxJo3"),
    ] {
        let database = TestPostgres::shared().create_database();
        let store = left_in(&database, data, migrations, cluster_id).await;
        store.open().await.unwrap();
        let client = connect(&database).await;
        let sql = "SELECT convert_from(key, 'UTF8'), outer_len FROM tercet.entry WHERE outer_len IS NOT NULL";
        let large = client.query(sql, &[]).await.unwrap();
        assert!(!large.is_empty());
        for stored in large {
            let (key, migrated) = (stored.get::<_, &str>(0), stored.get::<_, i64>(1) as f64);
            let len = crate::store::size::outer_len(&read_one(&store, key).await.unwrap()).unwrap() as f64;
            // Indexes add to it, and the gaps of a sparse string are left out.
            assert!(key == "text" || (0.99 * len..2.1 * len).contains(&migrated), "{key}: {migrated}, {len}");
        }
        let sql = "SELECT sum(tercet.size_of(key, value, outer_len))::bigint FROM tercet.entry \
                   WHERE kind > 0 AND database < 16384";
        let counts =
            store.count(tercet_common::PartitionId::all().collect(), [].into(), UnixMillis(0)).await.unwrap();
        let bytes: u64 = counts.values().map(|count| count.bytes).sum();
        assert_eq!(bytes as i64, client.query_one(sql, &[]).await.unwrap().get::<_, i64>(0));
    }
}

#[tokio::test]
async fn a_quarantined_value_keeps_its_bytes_and_edits() {
    let store =
        left(include_str!("../../../../testdata/format_1_damaged.sql"), 14, "local-vSA15HdxKqvN").await;
    store.open().await.unwrap();
    assert_eq!(string(&store, "intact").await, (b"v".to_vec(), None));
    let kept =
        tercet_common::Content::quarantined(DataType::List, b"\x01\xff", b"\x08\x80\0\0\0\0\x10\0\0\x02y");
    assert_eq!(read_one(&store, "damaged").await.unwrap().content, kept);
}

#[tokio::test]
async fn records_that_format_11_has_set_aside_can_be_taken_back() {
    let (database, admin) = database().await;
    left_in(&database, include_str!("../../../../testdata/format_1_set_aside.sql"), 18, "tercet").await;
    let store =
        PostgresStore::new(&Config { id: WorkerId::new("kv1").unwrap(), ..config(&database) }).unwrap();
    assert_eq!(store.open().await.unwrap().identity.worker_uuid, "9355112a-de2c-4a1c-a1ec-a9fddda40c4d");
    end_backends(&admin).await;

    admin.batch_execute("SELECT tercet.take_back_records()").await.unwrap();
    let loaded = store.open().await.unwrap();
    assert_eq!(loaded.identity.worker_uuid, "00b2080a-b8e5-4b78-96ab-023ed901a1cd");
    assert_eq!((loaded.identity.journal_seq, loaded.identity.register.ring.unwrap().0.0), (132, 3));
    assert!(loaded.partitions.iter().all(|partition| partition.promise.term.n == 2));
    assert_eq!(string(&store, "greeting").await, (b"hello".to_vec(), None));
}

#[tokio::test]
async fn format_10_is_migrated_beside_a_publication_and_in_the_replica_role() {
    const DATA: &str = "SET tercet.is_worker = on; \
        INSERT INTO tercet.identity (worker_id, cluster_id, boot_generation) VALUES ('w1', 'tercet', 5); \
        UPDATE tercet.partition SET promised = '(1,2,3)'";
    let (database, admin) = database().await;
    let store = left_in(&database, DATA, 17, "tercet").await;
    admin.batch_execute("CREATE PUBLICATION everything FOR ALL TABLES").await.unwrap();
    alter_database(&admin, "SET session_replication_role = replica").await;
    let loaded = store.open().await.unwrap();
    assert!(loaded.identity.boot_generation > 5);
    assert!(loaded.partitions.iter().all(|partition| partition.promise == promise(1, 2, 3)));
}

#[tokio::test]
async fn bodies_of_format_2_that_share_a_file_are_read_copied_and_dropped() {
    let database = TestPostgres::shared().create_database();
    let store = store(&database);
    store.open().await.unwrap();
    let client = connect(&database).await;
    let place = place_of(&row("k", 0, ""));
    let id = |seq| BodyId::of_log(Incarnation(1), seq);
    let first = Bytes::from(vec![b'x'; PIECE_BYTES]);
    let root = Body::new(id(1), PIECE_BYTES as u64 + 3);
    store.keep_piece(PieceOf { place, body: root, nth: 0 }, first.into()).await.unwrap();
    store.keep_piece(PieceOf { place, body: root, nth: 1 }, Bytes::from_static(b"abc").into()).await.unwrap();
    let append = async |seq, from: Body, more: &[u8]| {
        let sql = "INSERT INTO tercet.tail (partition, key_hash, root, start, body, data) \
                   VALUES ($1, $2, $3, $4, $5, $6)";
        let (partition, hash) = (smallint(place.0), HashColumn(place.1.0));
        let (file, start, name) = (id_column(from.root), from.len.cast_signed(), id_column(id(seq)));
        client.execute(sql, &[&partition, &hash, &file, &start, &name, &more]).await.unwrap();
        Body { id: id(seq), len: from.len + more.len() as u64, ..from }
    };
    let second = append(6, root, b"defg").await;
    let third = append(7, second, b"hi").await;
    put(&store, [large("k", 7, third)]).await;
    assert_eq!(read_one(&store, "k").await, Some(large("k", 7, third)));
    for (body, bytes) in [(root, "abc"), (second, "abcdefg"), (third, "abcdefghi")] {
        let at = PieceOf { place, body, nth: 1 };
        assert_eq!(read_part(&store, at, 0..bytes.len()).await.unwrap().unwrap(), bytes);
        assert_eq!(store.find_body(place, body).await, Ok(Some(body)));
        // Another replica has it in a file of another name.
        let elsewhere = Body { root: body.id.copy(), ..body };
        assert_eq!(store.find_body(place, elsewhere).await, Ok(Some(body)));
        let at = PieceOf { body: elsewhere, ..at };
        assert_eq!(read_part(&store, at, 0..bytes.len()).await.unwrap().unwrap(), bytes);
    }
    assert_eq!(
        read_part(&store, PieceOf { place, body: third, nth: 1 }, 4..8).await.unwrap().unwrap(),
        "efgh"
    );
    let stranger = Body { id: id(9), ..second };
    assert_eq!(read_part(&store, PieceOf { place, body: stranger, nth: 1 }, 0..7).await, Ok(None));
    assert_eq!(store.find_body(place, stranger).await, Ok(None));
    assert_eq!(drop_loose_bodies(&store).await, 0);
    // The version that was chosen is another replica's, and is copied here.
    let copy = Body { root: stranger.id.copy(), ..stranger };
    store
        .keep_piece(PieceOf { place, body: copy, nth: 0 }, Bytes::from(vec![b'x'; PIECE_BYTES]).into())
        .await
        .unwrap();
    store
        .keep_piece(PieceOf { place, body: copy, nth: 1 }, Bytes::from_static(b"abcWXYZ").into())
        .await
        .unwrap();
    assert_eq!(store.find_body(place, stranger).await, Ok(Some(copy)));
    put(&store, [large("k", 22, copy)]).await;
    assert_eq!(drop_loose_bodies(&store).await, 1);
    let read = async |body| read_part(&store, PieceOf { place, body, nth: 1 }, 2..7).await.unwrap();
    assert_eq!((read(third).await, read(stranger).await), (None, Some("cWXYZ".into())));
    assert!(client.query("TABLE tercet.tail", &[]).await.unwrap().is_empty());
}
