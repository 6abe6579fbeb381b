//! Numbered databases.

use redis::AsyncCommands;

use crate::support::alone;
use crate::support::cluster::connect_to;
use crate::support::resp::Reply;

/// Celery's results, Django's cache and most test suites put the database number in the URL.
#[tokio::test(flavor = "multi_thread")]
async fn a_number_behind_the_address_leads_to_keys_of_its_own() {
    let cluster = alone().await;
    let connect =
        async |number: u8| connect_to(&format!("redis://{}/{number}", cluster.resp())).await.unwrap();
    let (mut zero, mut one) = (connect(0).await, connect(1).await);
    let (): () = zero.flushall().await.unwrap();
    for n in 0..100 {
        let (): () = zero.set(format!("k{n}"), "zero").await.unwrap();
        let (): () = one.set(format!("k{n}"), "one").await.unwrap();
    }
    let (): () = one.del("k0").await.unwrap();
    assert_eq!(zero.get::<_, String>("k0").await.unwrap(), "zero");
    assert_eq!(one.get::<_, Option<String>>("k0").await.unwrap(), None);

    let mut client = cluster.client().await;
    assert_eq!(client.command("DBSIZE").await, Reply::Integer(100));
    assert_eq!(client.command("SELECT 1").await, Reply::ok());
    assert_eq!(client.command("DBSIZE").await, Reply::Integer(99));
    let Reply::Array(keys) = client.command("KEYS *").await else { panic!("a list") };
    assert_eq!(keys.len(), 99);
    assert_eq!(client.command("MOVE k1 2").await, Reply::Integer(1));
    let keyspace = client.command("INFO keyspace").await.expect_text();
    for line in ["db0:keys=100,", "db1:keys=98,", "db2:keys=1,"] {
        assert!(keyspace.contains(line), "{line} in {keyspace}");
    }

    assert_eq!(client.command("FLUSHDB").await, Reply::ok());
    assert_eq!(client.command("DBSIZE").await, Reply::Integer(0));
    assert_eq!(zero.get::<_, String>("k5").await.unwrap(), "zero");
    assert_eq!(client.command("SELECT 2").await, Reply::ok());
    assert_eq!(client.command("GET k1").await, Reply::bulk("one"));
    assert_eq!(client.command("FLUSHALL").await, Reply::ok());
    assert_eq!(client.command("GET k1").await, Reply::Null);
    assert_eq!(client.command("INFO keyspace").await.expect_text(), "# Keyspace\r\n");
}
