//! Without a password, Tercet serves only its own Unix user and root, on every way in.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use nix::unistd::Uid;
use tercet_harness::tools::{report_skip, skip_without};
use tokio::process::Command;

use crate::support::resp::{Client, Reply};
use crate::support::{Cluster, eventually, in_time, turn};

pub(crate) const OTHER_USER: u32 = 54_321;

pub(crate) fn cannot_act_as_another_user() -> bool {
    let is_possible = cfg!(target_os = "linux") && Uid::effective().is_root();
    if !is_possible {
        report_skip("acting as another user needs root on Linux");
    }
    !is_possible || skip_without("redis-cli") || skip_without("curl")
}

/// Runs a program as another user, and returns all that it has printed.
pub(crate) async fn run(program: &str, args: &[&str]) -> String {
    let mut command = Command::new(program);
    command.args(args).uid(OTHER_USER).gid(OTHER_USER).current_dir("/").kill_on_drop(true);
    let output = in_time(program, command.output()).await.expect("the program runs");
    String::from_utf8([output.stdout, output.stderr].concat()).expect("text")
}

/// Reads the key `k` as another user, with the password `secret`, in each way that a process offers. Returns the answers.
async fn read(resp: Option<SocketAddr>, rest: SocketAddr, socket: Option<&Path>) -> Vec<String> {
    let port = resp.map(|resp| ["-p".to_owned(), resp.port().to_string()]);
    let socket = socket.map(|path| ["-s".to_owned(), path.display().to_string()]);
    let mut answers = Vec::new();
    for [flag, place] in port.iter().chain(&socket) {
        answers.push(
            run("redis-cli", &[flag, place, "--user", "default", "--pass", "secret", "GET", "k"]).await,
        );
    }
    for (path, accepted) in [("/v1/kv/k", "*/*"), ("/get/k", "*/*"), ("/?key=k", "text/html")] {
        let (url, accept) = (format!("http://{rest}{path}"), format!("accept: {accepted}"));
        answers
            .push(run("curl", &["-s", "--noproxy", "*", "-u", "default:secret", "-H", &accept, &url]).await);
    }
    answers
}

/// Asserts that the other user is refused at all these places until `own` has set a password, but gets health checks.
pub(crate) async fn assert_protected(
    mut own: Client,
    places: &[(Option<SocketAddr>, SocketAddr, Option<&Path>)],
) {
    assert_eq!(own.command("SET k own-value").await, Reply::ok());
    for &(resp, rest, socket) in places {
        for answer in read(resp, rest, socket).await {
            let names_settings = answer.contains("password") && answer.contains("protected-mode");
            assert!(names_settings && !answer.contains("own-value"), "{rest}: {answer}");
        }
        for path in ["/healthz", "/readyz"] {
            let url = format!("http://{rest}{path}");
            let answer = run("curl", &["-si", "--noproxy", "*", &url]).await;
            assert!(answer.starts_with("HTTP/1.1 200"), "{url}: {answer}");
        }
    }
    assert_eq!(own.command("CONFIG SET requirepass secret").await, Reply::ok());
    for &(resp, rest, socket) in places {
        for answer in read(resp, rest, socket).await {
            assert!(answer.contains("own-value"), "{rest}: {answer}");
        }
    }
}

pub(crate) fn open_directory() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::set_permissions(&dir, PermissionsExt::from_mode(0o755)).expect("it is ours");
    dir
}

#[tokio::test]
#[ignore = "slow: starts a cluster with two frontends"]
async fn a_cluster_and_its_standby_demand_a_password_of_other_users() {
    if cannot_act_as_another_user() {
        return;
    }
    let (_turn, dir) = (turn().await, open_directory());
    let [first, second] = ["redis.sock", "redis.sock.2"].map(|name| dir.path().join(name));
    let option = format!("--unixsocket={}", first.display());
    let cluster = Cluster::start(&["--workers=3", "--frontends=2", &option, "--unixsocketperm=777"]).await;
    let other_rest = eventually("the second frontend is ready", async || {
        let frontends = cluster.status().await?.frontends;
        let other = frontends.iter().find(|it| it.name != "frontend" && it.ready)?;
        let address = cluster.part(&other.name).await.address;
        Some(address.trim_start_matches("http://").parse().expect("an address"))
    })
    .await;
    let places =
        [(Some(cluster.resp()), cluster.rest_address(), Some(&*first)), (None, other_rest, Some(&*second))];
    assert_protected(cluster.client().await, &places).await;
}
