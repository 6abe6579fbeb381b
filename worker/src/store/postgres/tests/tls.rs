//! TLS to a real PostgreSQL.

use tercet_tls::authority::Authority;

use super::*;

#[tokio::test]
async fn each_sslmode_checks_what_it_promises() {
    let dir = tempfile::tempdir().unwrap();
    let (ours, other) = (dir.path().join("ours"), dir.path().join("other"));
    let (authority, other) = (Authority::open(&ours).unwrap(), Authority::open(&other).unwrap());
    let identity = authority.issue_host("db", &[], 1).unwrap().identity.unwrap();
    authority.issue_host("w1", &[], 1).unwrap();
    let mut server = TestPostgres::start(&[]);
    let database = server.create_database();
    let (_, login) = database.split_once(' ').unwrap();
    let port = server.listen_with_tls(&identity.cert, &identity.key, &authority.ca());

    let (ours, other) = (ours.display(), other.ca().display().to_string());
    let own = format!("sslcert={ours}/w1.crt sslkey={ours}/w1.key");
    for (options, error) in [
        (format!("host=db sslmode=verify-full sslrootcert={ours}/ca.crt {own}"), None),
        (format!("host=x sslmode=verify-ca sslrootcert={ours}/ca.crt {own}"), None),
        (format!("host=x sslmode=require {own}"), None),
        (format!("sslmode=require target_session_attrs=primary {own}"), None),
        (format!("host=x sslmode=verify-full sslrootcert={ours}/ca.crt {own}"), Some("not valid for name")),
        (format!("host=db sslmode=require sslrootcert={other} {own}"), Some("UnknownIssuer")),
        (format!("host=db sslmode=verify-full {own}"), Some("UnknownIssuer")),
        ("host=db sslmode=require".to_owned(), Some("client certificate")),
        ("host=db".to_owned(), Some("pg_hba.conf")),
    ] {
        let connection = format!("hostaddr=127.0.0.1 port={port} {login} {options}");
        let store = PostgresStore::new(&config(&connection)).unwrap();
        match (store.open().await, error) {
            (Ok(_), None) => store.close().await,
            (Err(found), Some(error)) => assert!(found.to_string().contains(error), "{options}: {found}"),
            (opened, _) => panic!("{options}: {:?}", opened.err()),
        }
    }
}
