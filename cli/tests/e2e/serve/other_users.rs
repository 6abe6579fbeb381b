//! Without a password, neither `tercet serve` nor its standby serves another Unix user.

use tercet_harness::postgres::TestPostgres;

use super::{Database, Serve};
use crate::other_users::{OTHER_USER, assert_protected, cannot_act_as_another_user, open_directory, run};
use crate::support::resp::Client;

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn serve_and_its_standby_demand_a_password_of_other_users() {
    if cannot_act_as_another_user() {
        return;
    }
    let (server, dir) = (TestPostgres::start(&[]), open_directory());
    let (url, socket) = (Database::create(&server).await.url, dir.path().join("redis.sock"));
    let mut holder =
        Serve::spawn(&url, &[&format!("--unixsocket={}", socket.display()), "--unixsocketperm=777"]);
    holder.until("ready").await;
    let standby = Serve::start(&url, "standby").await;
    let places = [(Some(holder.resp), holder.rest, Some(&*socket)), (Some(standby.resp), standby.rest, None)];
    assert_protected(Client::connect(standby.resp).await, &places).await;
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn the_group_of_a_restricted_unix_socket_needs_no_password() {
    if cannot_act_as_another_user() {
        return;
    }
    let (server, dir) = (TestPostgres::start(&[]), open_directory());
    let (url, socket) = (Database::create(&server).await.url, dir.path().join("redis.sock"));
    let path = socket.display().to_string();
    let mut holder = Serve::spawn(&url, &[&format!("--unixsocket={path}"), "--unixsocketperm=770"]);
    holder.until("ready").await;
    let write = async || run("redis-cli", &["-s", &path, "SET", "k", "v"]).await;
    assert!(write().await.contains("Permission denied"));
    std::os::unix::fs::chown(&socket, None, Some(OTHER_USER)).unwrap();
    assert_eq!(write().await, "OK\n");
}
