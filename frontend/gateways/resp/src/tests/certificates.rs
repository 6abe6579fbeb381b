//! Logins by client certificates: `tls-auth-clients-user`.

use rcgen::string::Ia5String;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};
use tercet_config::{CertifiedNames, NameField, Secret};
use tercet_coordinator::OpError;
use tercet_session::clients::Peer;
use tercet_tls::authority::Authority;
use tercet_tls::{Accepted, Files, Identity, Listener, Tls, connect};

use super::support::TestServer;
use crate::testing::{TestClient, frame};

/// Returns a server with the password `root`, and the users `app`, which has no password, and `gone`, which is disabled.
async fn server(field: NameField) -> TestServer {
    let server = TestServer::with(|config| {
        (config.certificate_user, config.password) = (field, Some(Secret::new("root")))
    });
    let mut admin = server.connect();
    for line in ["AUTH root", "ACL SETUSER app on ~app:* +@all", "ACL SETUSER gone off nopass ~* +@all"] {
        admin.ok(line).await;
    }
    server
}

/// Connects with a certificate that has these URIs, and the first of them as its common name.
fn holder(server: &TestServer, names: &[&str]) -> TestClient {
    let uris = Vec::from_iter(names.iter().map(|name| (*name).to_owned()));
    let certified_names = CertifiedNames { common_name: uris.first().cloned(), uris };
    server.connect_as(Peer { certified_names, ..Peer::default() })
}

#[tokio::test]
async fn a_certificate_logs_in_only_an_enabled_user_of_exactly_its_name() {
    let server = server(NameField::Uri).await;
    holder(&server, &["nobody", "gone", "app", "default"])
        .play(
            "ACL WHOAMI => app
            GET other => -NOPERM…
            AUTH app guess => -WRONGPASS…
            ACL WHOAMI => app
            AUTH root => OK
            ACL WHOAMI => default
            RESET => RESET
            ACL WHOAMI => app",
        )
        .await;
    for name in ["App", "app\0.example", "app ", "", "gone"] {
        holder(&server, &[name]).play("MULTI => -NOAUTH… \n GET app:1 => -NOAUTH… \n AUTH root => OK").await;
    }
    let mut admin = holder(&server, &["default"]);
    assert!(admin.answer("INFO stats").await.contains("acl_access_denied_tls_cert:5"));
    let logged = admin.answer("ACL LOG 1").await;
    assert!(logged.contains("reason tls-cert") && logged.contains("username gone"), "{logged}");
}

#[tokio::test]
async fn names_from_a_standby_count_only_if_this_frontend_has_the_setting() {
    let server = server(NameField::Off).await;
    holder(&server, &["app"]).play("GET app:1 => -NOAUTH…").await;
}

#[tokio::test]
async fn the_first_command_may_be_large_only_if_the_certificate_logs_its_client_in() {
    let server = server(NameField::Uri).await;
    for (line, header, limit) in [
        (format!("SET app:1 {}", "x".repeat(100_000)), "*3\r\n$16385\r\n", "bulk"),
        (format!("MSET{}", " app:1 x".repeat(10)), "*11\r\n", "multibulk"),
    ] {
        for server in [&server, &server.restarted()] {
            let mut client = holder(server, &["app"]);
            client.send(frame('*', &line)).await;
            client.expect("+OK\r\n").await;
        }
        for name in ["nobody", "gone"] {
            for server in [&server, &server.restarted()] {
                let mut client = holder(server, &[name]);
                client.send(header).await;
                assert_eq!(
                    client.line().await,
                    format!("-ERR Protocol error: unauthenticated {limit} length")
                );
            }
        }
    }
}

#[tokio::test]
async fn a_certificate_waits_for_the_stored_users_and_splits_no_transaction() {
    let earlier = server(NameField::CommonName).await;
    for is_loaded in [false, true] {
        let server = earlier.restarted();
        if is_loaded {
            server.gateway.users.load().await.unwrap();
            server.gateway.freshness().set_shared(true);
        }
        server.engine.inner.fail_with(Some(OpError::ReadUnavailable));
        let mut large = holder(&server, &["app"]);
        large.send("*11\r\n").await;
        assert!(large.line().await.starts_with("-LOADING"));
        let mut client = holder(&server, &["app"]);
        client
            .play("PING => -LOADING… \n HELLO 3 => -LOADING… \n GET app:1 => -LOADING… \n MULTI => OK")
            .await;
        server.engine.inner.fail_with(None);
        client.play("SET app:1 v => QUEUED \n EXEC => [OK] \n ACL WHOAMI => app").await;
    }
}

#[tokio::test]
async fn a_frontend_that_has_missed_the_disabling_of_a_user_does_not_log_it_in() {
    let server = server(NameField::CommonName).await;
    let behind = server.restarted();
    behind.gateway.users.load().await.unwrap();
    behind.gateway.freshness().set_shared(true);
    holder(&behind, &["app"]).play("PING => PONG").await;
    holder(&server, &["default"]).ok("ACL SETUSER app off").await;
    holder(&behind, &["app"]).play("PING => -NOAUTH…").await;
    // The size of a first command depends on the current users too.
    let large = format!("MSET{}", " app:1 x".repeat(10));
    for (state, reply) in [("on", "+OK"), ("off", "-ERR Protocol error: unauthenticated multibulk length")] {
        holder(&server, &["default"]).ok(&format!("ACL SETUSER app {state}")).await;
        let mut client = holder(&behind, &["app"]);
        client.send(frame('*', &large)).await;
        assert_eq!(client.line().await, reply);
    }
}

#[tokio::test]
async fn names_come_whole_from_the_chosen_field_of_a_verified_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let host = Authority::open(dir.path()).unwrap().issue_host("kv", &[], 1).unwrap();
    let own = Identity { cert: dir.path().join("own.crt"), key: dir.path().join("own.key") };
    let names = async |common_names: &[&str], is_verified: bool| {
        let (mut params, key) =
            (CertificateParams::new(["host".to_owned()]).unwrap(), KeyPair::generate().unwrap());
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "shop");
        // The library keeps one value of each type, so the second one spells out the identifier of a common name.
        for (kind, name) in
            [DnType::CommonName, DnType::CustomDnType(vec![2, 5, 4, 3])].into_iter().zip(common_names)
        {
            params.distinguished_name.push(kind, *name);
        }
        let uris = ["urn:a", "spiffe://shop/b"].map(|uri| SanType::URI(Ia5String::try_from(uri).unwrap()));
        params.subject_alt_names.extend(uris);
        std::fs::write(&own.cert, params.self_signed(&key).unwrap().pem()).unwrap();
        std::fs::write(&own.key, key.serialize_pem()).unwrap();
        let server = Tls::load(Files { ca: is_verified.then(|| own.cert.clone()), ..host.clone() }).unwrap();
        let client = Tls::load(Files { identity: Some(own.clone()), ..host.clone() }).unwrap();
        let tcp = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = tcp.local_addr().unwrap().to_string();
        let mut listener = Listener::new(tcp.into(), Some(server));
        let (_client, Accepted { stream, .. }) =
            tokio::join!(connect(&address, Some(&client)), listener.accept());
        assert!(stream.certified_names(NameField::Off).is_empty());
        [NameField::Off, NameField::CommonName, NameField::Uri].map(|field| {
            // A standby whose setting names the other field must pass this one on too.
            let names = stream.certified_names(if field == NameField::Uri {
                NameField::CommonName
            } else {
                NameField::Uri
            });
            names.in_field(field).join(" ")
        })
    };
    assert_eq!(names(&["app\0.example"], true).await, ["", "app\0.example", "urn:a spiffe://shop/b"]);
    assert_eq!(names(&["app"], false).await, ["", "", ""]);
    assert_eq!(names(&["app", "default"], true).await[1], "");
    assert_eq!(names(&[], true).await[1], "");
}
