//! The function `tercet.kv`, which finds one key without a scan.

use super::*;
use crate::store::size::size;

#[tokio::test]
async fn any_key_is_found_by_its_primary_key_with_its_size() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    // These lengths lie around the ends of BLAKE3's blocks and chunks, and give trees of several shapes.
    let lengths = [0, 1, 63, 64, 65, 1_023, 1_024, 1_025, 2_048, 2_049, 3_073, 4_096, 5_121];
    let names = lengths.map(|len: usize| Vec::from_iter((0..len).map(|at| (at * 7 % 251) as u8)));
    let tagged = ["{a}b", "a{}{b}", "}{a{b}}", "{", "ä{ö}"].map(|name| name.as_bytes().to_vec());
    for (name, number) in names.iter().chain(&tagged).flat_map(|name| [(name, 0), (name, 300)]) {
        let key = Key::new(Database::new(number).unwrap(), name.clone()).unwrap();
        let stored = Row { key, ..row("", 1, &number.to_string()) };
        put(&store, stored.clone()).await;
        let sql = "SELECT value, bytes FROM tercet.kv($1::bytea, $2)";
        let found = admin.query_one(sql, &[name, &i32::from(number)]).await.unwrap();
        assert_eq!(
            (found.get(0), found.get(1)),
            (number.to_string(), size(&stored) as i64),
            "{:?}",
            stored.key
        );
    }
    assert_eq!(admin.query("SELECT FROM tercet.kv('ä{ö}')", &[]).await.unwrap().len(), 1);
    admin.batch_execute("SET enable_seqscan = off").await.unwrap();
    let plan = admin.query("EXPLAIN SELECT * FROM tercet.kv('a')", &[]).await.unwrap();
    let is_by_key = |line: &str| line.contains("Index Cond") && line.contains("key_hash = tercet.hash_of");
    assert!(plan.iter().any(|line| is_by_key(line.get(0))));
}
