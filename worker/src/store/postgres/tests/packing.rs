//! The measurement of live rows, and the packing of files that are mostly empty.

use bytes::Bytes;
use tercet_common::{Body, BodyId, Incarnation};

use super::super::super::allowance::{Area, Packing};
use super::super::{limit, survey};
use super::guest::{begin_dump, noise, number, opened_as_guest};
use super::*;
use crate::sole::BYTES_MAX_MIN;
use crate::store::{PieceOf, place_of};

/// The query for a digest of all rows and pieces.
const CONTENTS: &str = "SELECT hashtextextended(concat( \
       (SELECT string_agg(md5(e::text), '' ORDER BY key_hash) FROM tercet.entry AS e), \
       (SELECT string_agg(md5(p::text), '' ORDER BY key_hash) FROM tercet.piece AS p)), 0)";

/// Stores about `bytes` bytes in an area, as values of this length.
async fn fill(store: &PostgresStore, area: Area, len: usize, bytes: usize) {
    let value = noise(len);
    let rows = Vec::from_iter((0..bytes / (len + 160)).map(|key| row(&key.to_string(), 1, &value)));
    if area != Area::Pieces {
        let outcome = store.commit(batch(rows)).await;
        return assert!(matches!(outcome, CommitOutcome::Committed { .. }), "{outcome:?}");
    }
    let body = Body::new(BodyId::new(Incarnation(1), 1), len as u64);
    for row in rows {
        let at = PieceOf { place: place_of(&row), body, nth: 0 };
        store.keep_piece(at, Bytes::from(value.clone()).into()).await.unwrap();
    }
}

async fn file_bytes(admin: &Client, area: Area) -> u64 {
    number(admin, &format!("SELECT {}", survey::file_bytes(area))).await.cast_unsigned()
}

#[tokio::test]
async fn a_survey_finds_about_the_space_that_fresh_rows_take() {
    use Area::{Pieces, Rows, Values};
    let long = [2_100, 2_700, 3_000, 4_100, 10_000, 55_000].map(|len| (Values, len));
    for (area, len) in [(Rows, 100), (Rows, 1_700), (Pieces, 100_000)].into_iter().chain(long) {
        let (database, admin) = migrated_database().await;
        let store = opened_as_guest(&database).await;
        fill(&store, area, len, 2 << 20).await;
        let found = survey::live_rows(&for_store(connect(&database).await)).await.unwrap();
        let share = found.areas[area as usize] as f64 / file_bytes(&admin, area).await as f64;
        assert!((0.95..1.15).contains(&share), "{area:?}, {len}: {share}");
        assert_eq!(found.counted, survey::counted(&store.session().unwrap()).await.unwrap());
        // No row names these pieces, so they belong to no key.
        assert_eq!(found.key_bytes, found.areas[Rows as usize] + found.areas[Values as usize]);
    }
}

#[tokio::test]
async fn packing_shortens_the_file_of_each_area_and_changes_no_row() {
    for (area, len, table) in
        [(Area::Rows, 100, "entry"), (Area::Values, 20_000, "entry"), (Area::Pieces, 100_000, "piece")]
    {
        let (database, admin) = migrated_database().await;
        let store = opened_as_guest(&database).await;
        let session = store.session().unwrap();
        fill(&store, area, len, 4 << 20).await;
        // Every fifth row stays, and the last one among them.
        let thin_out = format!(
            "SET tercet.is_worker = on; DELETE FROM tercet.{table} WHERE ctid = ANY (ARRAY(SELECT ctid FROM ( \
               SELECT ctid, row_number() OVER (ORDER BY ctid DESC) AS nth FROM tercet.{table}) AS t WHERE nth % 5 <> 1))"
        );
        admin.batch_execute(&thin_out).await.unwrap();
        let (contents, counted) = (number(&admin, CONTENTS).await, survey::counted(&session).await.unwrap());
        let before = file_bytes(&admin, area).await;
        let surveyor = for_store(connect(&database).await);
        let live_bytes = survey::live_rows(&surveyor).await.unwrap().areas[area as usize];
        let packing = Packing { area, live_bytes, batch_bytes: live_bytes / 2, file_bytes_max: before };
        // Another test's transaction on the same server can keep a row from one vacuum.
        until("the file has shrunk", async || {
            limit::make_room(&session, BYTES_MAX_MIN).await.unwrap();
            limit::pack(&session, BYTES_MAX_MIN, packing).await.unwrap();
            file_bytes(&admin, area).await < before / 2
        })
        .await;
        assert_eq!(number(&admin, CONTENTS).await, contents, "{area:?}");
        assert_eq!(survey::counted(&session).await.unwrap(), counted, "{area:?}");
    }
}

#[tokio::test]
async fn the_key_counters_give_back_what_a_long_transaction_has_made_them_take() {
    const FILE: &str = "SELECT pg_relation_size('tercet.key_count')";
    let (database, admin) = migrated_database().await;
    let store = opened_as_guest(&database).await;
    let (session, dump) = (store.session().unwrap(), begin_dump(&database).await);
    admin
        .batch_execute("INSERT INTO tercet.key_count SELECT n, 1, 200 FROM generate_series(0, 999) AS n")
        .await
        .unwrap();
    while number(&admin, FILE).await < 2 << 20 {
        admin.batch_execute("UPDATE tercet.key_count SET bytes = bytes + 1").await.unwrap();
    }
    let counted = survey::counted(&session).await.unwrap();
    drop(dump);
    until("the file has shrunk", async || {
        limit::make_room(&session, BYTES_MAX_MIN).await.unwrap();
        number(&admin, FILE).await < 1 << 20
    })
    .await;
    assert_eq!(survey::counted(&session).await.unwrap(), counted);
}

#[tokio::test]
async fn packing_the_long_values_writes_no_row_that_holds_its_value() {
    const VERSIONS: &str = "SELECT sum(xmin::text::bigint)::bigint FROM tercet.entry";
    let (database, admin) = migrated_database().await;
    let store = opened_as_guest(&database).await;
    fill(&store, Area::Rows, 1_700, 100_000).await;
    let before = number(&admin, VERSIONS).await;
    let packing =
        Packing { area: Area::Values, live_bytes: 0, batch_bytes: 1 << 20, file_bytes_max: 1 << 20 };
    limit::pack(&store.session().unwrap(), BYTES_MAX_MIN, packing).await.unwrap();
    assert_eq!(number(&admin, VERSIONS).await, before);
}
