//! Tests of `/admin/space` and `/v1/outlines`, which tell the sizes of keys.

use http::{Method, Request};
use serde_json::{Value, json};

use crate::harness::{Answer, Gateway, start};

async fn run(gateway: &Gateway, line: &str) -> Value {
    let answer = gateway.post("/", json!(Vec::from_iter(line.split(' '))).to_string()).await;
    assert_eq!(answer.status, 200, "{line}");
    answer.json()["result"].take()
}

async fn as_app(gateway: &Gateway, method: Method, target: &str, body: &'static str) -> Answer {
    gateway
        .send(Request::builder().method(method).uri(target).header("authorization", "Bearer app:pw"), body)
        .await
}

#[tokio::test]
async fn the_space_is_told_by_prefix_in_the_sizes_of_memory_usage() {
    let gateway = start().await;
    run(&gateway, "MSET cart:1 a cart:2 abc plain x").await;
    run(&gateway, "RPUSH jobs:mail one two three").await;
    let usage = async |key: &str| run(&gateway, &format!("MEMORY USAGE {key}")).await.as_u64().unwrap();
    let (carts, jobs) = (usage("cart:1").await + usage("cart:2").await, usage("jobs:mail").await);
    let space = gateway.get("/admin/space").await.json();
    assert_eq!([&space["exact"], &space["keys"]], [&json!(true), &json!(4)]);
    assert_eq!(space["bytes"], carts + jobs + usage("plain").await);
    let prefixes = json!([{"prefix": "cart:", "keys": 2, "bytes": carts}, {"prefix": "jobs:", "keys": 1, "bytes": jobs}]);
    assert_eq!(space["prefixes"], prefixes);
    assert_eq!(
        space["largest"][0],
        json!({"key": "jobs:mail", "truncated": false, "type": "list", "bytes": jobs})
    );
    assert_eq!(gateway.get("/admin/space?prefix=cart:").await.json()["bytes"], carts);
    assert_eq!(gateway.get("/admin/space?db=1").await.json()["keys"], 0);
    gateway.get(&format!("/admin/space?prefix={}", "x".repeat(513))).await.problem(400, "bad-request");
}

#[tokio::test]
async fn hidden_keys_change_no_answer_and_sizes_need_their_command() {
    const KEYS: &str = r#"{"keys": ["cart:1", "secret:1"]}"#;
    let gateway = start().await;
    run(&gateway, "ACL SETUSER app on >pw %R~cart:* +@read").await;
    run(&gateway, "SET cart:1 a").await;
    let answers = async || {
        let space = as_app(&gateway, Method::GET, "/admin/space", "").await.json();
        let secrets = as_app(&gateway, Method::GET, "/admin/space?prefix=secret:", "").await.json();
        [space, secrets, as_app(&gateway, Method::POST, "/v1/outlines", KEYS).await.json()]
    };
    let before = answers().await;
    assert_eq!([&before[0]["keys"], &before[2]["outlines"][0]["bytes"]], [&json!(1), &before[0]["bytes"]]);
    run(&gateway, "MSET secret:1 hidden secret:2 hidden").await;
    assert_eq!(answers().await, before);

    let selector = json!(["ACL", "SETUSER", "app", "(%R~* +exists)"]);
    assert_eq!(gateway.post("/", selector.to_string()).await.status, 200);
    assert_eq!(answers().await[..2], before[..2], "that selector lacks MEMORY USAGE");

    run(&gateway, "ACL SETUSER app clearselectors -memory").await;
    as_app(&gateway, Method::GET, "/admin/space", "").await.problem(403, "forbidden");
    let outlines = as_app(&gateway, Method::POST, "/v1/outlines", KEYS).await.json();
    assert_eq!(outlines, json!({"outlines": [{"type": "string"}, {}]}));
    run(&gateway, "ACL SETUSER app -scan").await;
    as_app(&gateway, Method::POST, "/v1/outlines", KEYS).await.problem(403, "forbidden");
}

#[tokio::test]
async fn outlines_come_in_the_order_of_their_keys_and_are_limited() {
    let gateway = start().await;
    run(&gateway, "SET b v PXAT 9000000000000").await;
    let answer = gateway.post("/v1/outlines", r#"{"keys": ["a", "data:;base64,Yg=="]}"#).await;
    let outline = json!({"type": "string", "expires_at_ms": 9_000_000_000_000_i64, "bytes": run(&gateway, "MEMORY USAGE b").await});
    assert_eq!(answer.json(), json!({"outlines": [{}, outline]}));
    gateway
        .post("/v1/outlines", json!({"keys": vec!["a"; 1_001]}).to_string())
        .await
        .problem(400, "bad-request");
}
