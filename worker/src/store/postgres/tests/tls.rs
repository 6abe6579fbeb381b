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
        (format!("host=x sslmode=verify-full sslrootcert={ours}/ca.crt {own}"), Some("NotValidForName")),
        (format!("host=db sslmode=require sslrootcert={other} {own}"), Some("UnknownIssuer")),
        (format!("host=db sslmode=verify-full {own}"), Some("UnknownIssuer")),
        ("host=db sslmode=require".to_owned(), Some("client certificate")),
        ("host=db".to_owned(), Some("client certificate")),
        ("host=db sslmode=disable".to_owned(), Some("pg_hba.conf")),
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

#[tokio::test]
async fn by_default_tls_is_used_whenever_the_server_takes_it() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::open(dir.path()).unwrap();
    let identity = authority.issue_host("db", &[], 1).unwrap().identity.unwrap();
    let mut server = TestPostgres::start(&[]);
    let database = server.create_database();
    let (_, login) = database.split_once(' ').unwrap();
    let port = server.listen_with_tls(&identity.cert, &identity.key, &authority.ca());
    let connection = format!("host=127.0.0.1 port={port} {login}");

    // The worker has no cipher in common with a server that offers only those without forward secrecy.
    let no_handshake = "ssl_max_protocol_version = 'TLSv1.2'\nssl_ciphers = 'AES128-SHA'\n";
    for (rule, settings, is_encrypted) in
        [("host", "", true), ("hostnossl", "", false), ("host", no_handshake, false)]
    {
        server.kill();
        std::fs::write(server.data().join("pg_hba.conf"), format!("{rule} all all 127.0.0.1/32 trust\n"))
            .unwrap();
        std::fs::write(server.data().join("postgresql.auto.conf"), settings).unwrap();
        server.resume();
        let store = opened(&connection).await;
        let session = store.session().unwrap();
        let writer = session.writers.get().await.unwrap();
        for client in [&session.control, &*writer] {
            let ssl = client.query_one("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()", &[]).await;
            assert_eq!(ssl.unwrap().get::<_, bool>(0), is_encrypted, "{rule} {settings}");
        }
        let demanding = inspect(&config(&format!("{connection} sslmode=require"))).await;
        assert_eq!(demanding.is_ok(), is_encrypted, "{rule} {settings}");
    }
}
