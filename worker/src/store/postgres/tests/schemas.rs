//! Stores in other schemas than `tercet`, alone and side by side.

use super::super::examine::examine;
use super::super::rebuild;
use super::*;

async fn opened_in(database: &str, schema: &str) -> PostgresStore {
    let store = store_in(database, schema);
    store.open().await.unwrap();
    store
}

async fn text(client: &Client, sql: &str) -> Option<String> {
    client.query_one(sql, &[]).await.unwrap().get(0)
}

#[tokio::test]
async fn stores_in_one_database_leave_each_other_alone() {
    let (database, admin) = migrated_database().await;
    let names = ["tercet", "jobs", "tercet_2"];
    let mut stores = Vec::new();
    for name in names {
        let store = opened_in(&database, name).await;
        put(&store, row("k", 1, name)).await;
        stores.push(store);
    }
    assert!(refusal(&store_in(&database, "jobs")).await.contains("another worker"));

    for (nth, name) in names.into_iter().enumerate() {
        let mut writers = Vec::new();
        for store in &stores {
            writers.push(store.session().unwrap().writers.get().await.unwrap());
        }
        let paused = stores[nth].session().unwrap();
        paused.control.batch_execute("SELECT pg_advisory_unlock_all()").await.unwrap();
        stores[nth] = opened_in(&database, name).await;
        for (writer, owner) in writers.iter().zip(names) {
            assert_eq!(writer.batch_execute("SELECT").await.is_err(), owner == name, "{owner} after {name}");
        }
    }
    for (store, name) in stores.iter().zip(names) {
        store.probe_commit().await.unwrap();
        assert_eq!(read_one(store, "k").await, Some(row("k", 1, name)));
    }

    // The migrations are recorded alike, and each store's function asks for that store's lock.
    let differing = "SELECT min(name)::text FROM jobs.schema_history AS j JOIN tercet.schema_history AS t \
         USING (version, name) WHERE j.checksum <> t.checksum";
    assert_eq!(text(&admin, differing).await, None);
    stores[0].close().await;
    let in_use = admin.batch_execute("SELECT jobs.take_back_records(true)").await.unwrap_err();
    assert!(in_use.as_db_error().unwrap().message().contains("stop it first"));
}

#[tokio::test]
async fn another_schema_is_sealed_rebuilt_and_examined_without_the_default_one() {
    const NAMING_THE_DEFAULT: &str = "SELECT min(proname)::text FROM pg_proc \
         WHERE pronamespace = 'jobs'::regnamespace AND prosrc ~ 'tercet(?!\\.is_worker)'";
    let (database, admin) = database().await;
    let store = opened_in(&database, "jobs").await;
    assert_eq!(text(&admin, NAMING_THE_DEFAULT).await, None);
    put(&store, row("k", 1, "v")).await;
    assert_eq!(text(&admin, "SELECT value FROM jobs.kv").await.unwrap(), "v");
    store.close().await;

    admin.batch_execute("TRUNCATE jobs.journal").await.unwrap();
    let Err(StoreError::Broken(cause)) = store.open().await else { panic!("the seal is broken") };
    assert_eq!(cause.text, "somebody has emptied jobs.journal");
    assert!(store.open().await.unwrap().was_rebuilt);
    store.session().unwrap().control.batch_execute(rebuild::WRITE_TO_DISK).await.unwrap();
    store.close().await;

    let examined = examine(&config_in(&database, "jobs")).await.unwrap().unwrap();
    assert_eq!(read_one(&*examined.store, "k").await, Some(row("k", 1, "v")));
    assert!(examine(&config(&database)).await.unwrap().is_none());
    assert_eq!(text(&admin, "SELECT to_regnamespace('tercet')::text").await, None);
}

#[tokio::test]
async fn a_store_under_another_name_is_refused_until_it_has_its_own_again() {
    let (database, admin) = migrated_database().await;
    let rename = async |from: &str, to: &str| {
        admin.batch_execute(&format!("ALTER SCHEMA {from} RENAME TO {to}")).await.unwrap();
    };
    let assert_refused = async |name: &str| {
        let reason = refusal(&store_in(&database, name)).await;
        assert!(reason.contains(&format!("schema {name} was created under another name")), "{reason}");
        let refused = Some(StoreError::Refused(reason));
        assert_eq!(guest::open_with(&config_in(&database, name)).await.err(), refused);
        assert_eq!(examine(&config_in(&database, name)).await.err(), refused);
    };
    opened_in(&database, "jobs").await.close().await;
    rename("tercet", "old").await;
    assert_refused("old").await;
    // Formats before 11 lack this function.
    admin.batch_execute("DROP FUNCTION old.take_back_records").await.unwrap();
    assert_refused("old").await;
    rename("jobs", "tercet").await;
    assert_refused("tercet").await;
    rename("tercet", "jobs").await;
    opened_in(&database, "jobs").await;
}

#[tokio::test]
async fn no_store_is_begun_among_an_applications_objects() {
    const PREPARATION: &str = "CREATE SCHEMA shop; CREATE TABLE shop.notice (); \
         CREATE SCHEMA parts; CREATE TABLE parts.orders (id int) PARTITION BY HASH (id); \
         CREATE SCHEMA tercet; CREATE DOMAIN tercet.price AS int; \
         GRANT ALL ON SCHEMA shop, parts, tercet TO tercet; \
         CREATE ROLE webshop; CREATE TABLE public.document (); ALTER TABLE public.document OWNER TO webshop";
    let (database, admin) = database().await;
    admin.batch_execute(PREPARATION).await.unwrap();
    for (name, cause) in [
        ("shop", "table shop.notice"),
        ("parts", "table parts.orders"),
        ("tercet", "type tercet.price"),
        ("webshop", "the role of that name"),
    ] {
        let reason = refusal(&store_in(&database, name)).await;
        assert!(reason.contains(cause) && reason.contains("`--schema`"), "{reason}");
        assert_eq!(
            guest::open_with(&config_in(&database, name)).await.err(),
            Some(StoreError::Refused(reason))
        );
    }
}

#[tokio::test]
async fn a_ready_made_schema_is_used_and_nobody_is_told_to_drop_what_others_put_there() {
    const PREPARATION: &str = "CREATE ROLE lodger LOGIN; CREATE SCHEMA lodger; GRANT ALL ON SCHEMA lodger TO lodger; \
         ALTER DEFAULT PRIVILEGES IN SCHEMA lodger GRANT SELECT ON TABLES TO lodger";
    let (database, admin) = database().await;
    admin.batch_execute(PREPARATION).await.unwrap();
    let store = opened_in(&format!("{database} user=lodger"), "lodger").await;
    admin.batch_execute("CREATE TABLE lodger.orders ()").await.unwrap();
    store.open().await.unwrap();
    store.close().await;

    admin.batch_execute("DROP TABLE lodger.proof").await.unwrap();
    let reason = refusal(&store).await;
    assert!(reason.contains("first move table lodger.orders") && !reason.contains("DROP"), "{reason}");
    admin.batch_execute("ALTER TABLE lodger.orders SET SCHEMA public").await.unwrap();
    let reason = refusal(&store).await;
    assert!(
        reason.contains("DROP SCHEMA IF EXISTS lodger CASCADE") && !reason.contains("tercet"),
        "{reason}"
    );
}

#[tokio::test]
async fn every_key_word_that_would_need_quotes_is_no_name() {
    let (_, admin) = database().await;
    let words = admin.query("SELECT word FROM pg_get_keywords() WHERE catcode <> 'U'", &[]).await.unwrap();
    assert!(words.len() > 100);
    for word in words.iter().map(|row| row.get::<_, &str>(0)) {
        assert!(word.parse::<SchemaName>().is_err(), "{word}");
    }
}
