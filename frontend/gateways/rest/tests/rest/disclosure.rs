//! Tests that no route shows a user more than the commands would. The routes come from the OpenAPI document, so a new
//! one is tested too.

use std::collections::BTreeSet;

use http::{Method, Request};
use tercet_changes::IndexStatus;
use tercet_coordinator::status::DamagedKeys;

use crate::harness::{Gateway, start};

const NAME: &str = "hidden-name";
const VALUE: &str = "hidden-value";
const INDEX: &str = "hidden-index";

/// Starts a gateway that has the secrets in every place where it keeps names or values, and the user `app` with `rules`.
async fn gateway_with_secrets(rules: &str) -> Gateway {
    let gateway = start().await;
    let user = format!("ACL SETUSER app on >pw {rules}");
    let lines = [&user, "CONFIG SET slowlog-log-slower-than 0", &format!("SET {NAME} {VALUE}")];
    for line in lines {
        let words = serde_json::to_string(&Vec::from_iter(line.split(' '))).unwrap();
        assert_eq!(gateway.post("/", words).await.status, 200, "{line}");
    }
    // The requests of the test must not push the secrets out of the slow log.
    assert_eq!(gateway.get("/config/set/slowlog-log-slower-than/-1").await.status, 200);
    let mut status = gateway.engine.status.lock();
    status.damaged = DamagedKeys { count: 1, names: vec![NAME.to_owned()] };
    status.indexes = vec![IndexStatus { name: INDEX.to_owned(), ..IndexStatus::default() }];
    drop(status);
    gateway
}

/// Reads every route as `app`, and returns the targets whose answer contains `secret`. A route that takes a key is given
/// the hidden one, unless its name is the secret.
async fn routes_that_show(gateway: &Gateway, secret: &str) -> BTreeSet<String> {
    let key = if secret == NAME { "other" } else { NAME };
    let document = gateway.get("/openapi.json").await.json();
    let documented = document["paths"].as_object().unwrap().iter().filter(|(_, it)| it["get"].is_object());
    let fill = |segment| match segment {
        "{key}" => key,
        "{id}" => "w1",
        _ if segment.starts_with('{') => "0",
        _ => segment,
    };
    let mut targets =
        Vec::from_iter(documented.map(|(path, _)| Vec::from_iter(path.split('/').map(fill)).join("/")));
    targets.extend(["/", "/docs", "/slowlog/get"].map(str::to_owned));
    targets.push(format!("/?key={key}"));
    // The feed never ends, and needs real workers. The end-to-end tests read it.
    targets.retain(|target| target != "/v1/changes");
    let mut found = BTreeSet::new();
    for target in targets {
        for accepted in ["text/html", "application/json"] {
            let request = Request::builder().method(Method::GET).uri(&target).header("accept", accepted);
            let answer = gateway.send(request.header("authorization", "Bearer app:pw"), "").await;
            if answer.text().contains(secret) {
                found.insert(target.clone());
            }
        }
    }
    found
}

#[tokio::test]
async fn no_route_shows_a_key_that_the_user_may_not_read() {
    let gateway = gateway_with_secrets("~* +@all").await;
    for (secret, targets) in [
        (NAME, &["/", "/admin/space", "/admin/status", "/api/kv/worker/w1", "/slowlog/get", "/v1/kv"][..]),
        (VALUE, &["/", "/api/kv/hidden-name", "/api/kv/worker/w1", "/slowlog/get", "/v1/kv/hidden-name"]),
        (INDEX, &["/", "/admin/status"]),
    ] {
        let found = routes_that_show(&gateway, secret).await;
        assert!(
            targets.iter().all(|target| found.contains(*target)),
            "the test cannot see {secret}: {found:?}"
        );
    }
    for rules in ["%R~cart:* +@all", "%W~* +@all", "~* +@all db=1", "~* -@all +info"] {
        let gateway = gateway_with_secrets(rules).await;
        for secret in [NAME, VALUE, INDEX] {
            assert_eq!(routes_that_show(&gateway, secret).await, BTreeSet::new(), "{rules}: {secret}");
        }
    }
}

#[tokio::test]
async fn no_route_stands_in_for_a_command_that_the_user_may_not_run() {
    for (rules, secret) in [("-get -slowlog", VALUE), ("-scan -slowlog", NAME), ("-@search", INDEX)] {
        let gateway = gateway_with_secrets(&format!("~* +@all {rules}")).await;
        assert_eq!(routes_that_show(&gateway, secret).await, BTreeSet::new(), "{rules}");
    }
}
