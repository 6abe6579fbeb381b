//! `tercet recover`, with the commands of `docs/recovery.md`. The parts of a local cluster stand in for machines.

use std::collections::BTreeMap;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Output;

use tempfile::TempDir;

use crate::archive::json;
use crate::support::cluster::{Cluster, directory, tercet};
use crate::support::resp::Reply;
use crate::support::{eventually, in_time};

const PAGE: &str = include_str!("../../../docs/recovery.md");
const PRODUCTION: &str = include_str!("../../../docs/production.md");

/// Shell scripts that stand in for programs such as ssh. Machine N has the worker wN and its database. The only
/// frontend is on machine 3.
const STAND_INS: [(&str, &str); 5] = [
    (
        "ssh",
        r#"while [[ $1 = -* ]]; do shift; done
           export N=${1: -1}; shift; line=$*; line=${line//\/etc\/tercet/$HOME/etc$N}
           exec bash -c "${line//\/run\/postgresql/$TERCET_DATA_DIR/run/w$N}""#,
    ),
    ("scp", r#"to=${!#}; cp "${@:1:$#-1}" "$HOME/etc${to:2:1}""#),
    ("runuser", r#"exec "${@:4}""#),
    ("chgrp", ""),
    (
        "systemctl",
        r#"for unit in "${@:2}"; do case $unit$N in
               tercet-worker?) tercet node $1 w$N;;
               tercet-frontend3) tercet node $1 frontend;;
           esac; done"#,
    ),
];

/// The shell commands under a heading.
fn commands(page: &str, heading: &str) -> String {
    let (_, rest) = page.split_once(&format!("# {heading}\n")).expect("the heading is there");
    let blocks = rest.split("\n#").take(1).flat_map(|section| section.split("```sh\n").skip(1));
    blocks.flat_map(|block| block.split("```").take(1)).collect()
}

fn copy(from: &Path, to: &Path) {
    assert!(std::process::Command::new("cp").arg("-a").args([from, to]).status().expect("cp runs").success());
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

fn files(root: &Path) -> std::io::Result<BTreeMap<PathBuf, Vec<u8>>> {
    if root.is_file() {
        return Ok([(root.to_owned(), std::fs::read(root)?)].into());
    }
    let each: std::io::Result<Vec<_>> = std::fs::read_dir(root)?.map(|entry| files(&entry?.path())).collect();
    Ok(each?.into_iter().flatten().collect())
}

struct Machines {
    cluster: Cluster,
    home: TempDir,
}

impl Machines {
    fn new(cluster: Cluster) -> std::io::Result<Self> {
        let home = directory();
        symlink(env!("CARGO_BIN_EXE_tercet"), home.path().join("tercet"))?;
        for (name, script) in STAND_INS {
            std::fs::write(home.path().join(name), format!("#!/usr/bin/env bash\nset -e\n{script}\n"))?;
            std::fs::set_permissions(home.path().join(name), PermissionsExt::from_mode(0o755))?;
        }
        for n in 1..=3 {
            let etc = home.path().join(format!("etc{n}"));
            let settings = commands(PRODUCTION, "2. Start each machine").replace("$host", &format!("kv{n}"));
            std::fs::create_dir(&etc)?;
            std::fs::write(etc.join("worker.toml"), settings)?;
        }
        Ok(Self { cluster, home })
    }

    async fn shell(&self, script: &str) -> Output {
        let path = format!("{}:{}", self.home.path().display(), std::env::var("PATH").unwrap_or_default());
        let mut bash = tokio::process::Command::new("bash");
        bash.args(["-ec", script]).env_clear().env("PATH", path).env("HOME", self.home.path());
        // A recovery saves doubtful keys in the current directory.
        bash.current_dir(self.home.path());
        bash.env("TERCET_DATA_DIR", self.cluster.data_dir()).env("TERCET_SSH_DATABASE", "postgres");
        in_time(script, bash.kill_on_drop(true).output()).await.expect("bash runs")
    }

    /// Runs the shell commands under this heading of `docs/recovery.md`, answers their question with yes, and waits
    /// until the cluster serves. Returns their output.
    async fn follow(&self, heading: &str) -> String {
        let script = commands(PAGE, heading).replace("--zone kv", "--zone w");
        let output = self.shell(&format!("{{\n{script}}} <<<yes")).await;
        assert!(output.status.success(), "{}", text(&output));
        self.cluster.wait_for_status("it serves", |status| status.ready).await;
        text(&output)
    }

    fn database(&self, worker: &str) -> PathBuf {
        self.cluster.data_dir().join("databases").join(worker)
    }

    async fn switch_off(&self, worker: &str) {
        self.cluster.node("kill", worker).await;
        self.cluster.node("kill", &format!("{worker}-db")).await;
    }

    async fn switch_on(&self, worker: &str) {
        self.cluster.node("start", &format!("{worker}-db")).await;
        self.cluster.node("start", worker).await;
    }

    /// Waits until a worker has stored how far the others' journals have come, which it hears with their heartbeats.
    /// Only then does its snapshot show that their earlier ones are out of date.
    async fn await_marks(&self, witness: &str) {
        const REACHED: &str = "SELECT max(seq) FROM tercet.journal";
        const MARK: &str = "SELECT FROM tercet.witness WHERE worker = $1 AND journal_seq >= $2";
        let marks = self.cluster.sql(witness).await;
        for other in ["w1", "w2", "w3"].into_iter().filter(|other| *other != witness) {
            let reached = self.cluster.sql(other).await.query_one(REACHED, &[]).await;
            let seq: i64 = reached.expect("the journal can be read").get(0);
            eventually("the mark is stored", async || marks.query_one(MARK, &[&other, &seq]).await.ok())
                .await;
        }
    }

    /// Boots all machines from their snapshots.
    async fn restore(&self) {
        self.cluster.node("kill", "frontend").await;
        for worker in ["w1", "w2", "w3"] {
            self.switch_off(worker).await;
            std::fs::remove_dir_all(self.database(worker)).expect("the database can be removed");
            copy(&self.home.path().join(worker), &self.database(worker));
            self.switch_on(worker).await;
        }
    }

    async fn expect(&self, replies: &[(&str, i64)]) {
        let mut client = self.cluster.client().await;
        for (line, expected) in replies {
            assert_eq!(client.command(line).await, Reply::Integer(*expected), "{line}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: takes minutes"]
async fn long_the_walk_throughs_bring_the_keys_back() {
    let archive = directory();
    let url = archive.path().to_str().unwrap();
    let machines = Machines::new(Cluster::start(&["--workers", "3", "--archive", url]).await).unwrap();
    let cluster = &machines.cluster;
    assert!(
        text(&machines.shell("tercet recover --ssh kv1 --yes").await)
            .contains("another worker uses this database")
    );
    eventually("there is a base", async || json(&["archive", "status", url]).await).await;

    let mut client = cluster.client().await;
    for (nth, worker) in (1..).zip(["w1", "w2", "w3"]) {
        client.call(&["SET", "large", &"x".repeat(1_100_000 + nth)]).await;
        client.call(&["RPUSH", "list", &"x".repeat(100_000)]).await;
        for line in ["INCR counter", "DEL w1 w2", &format!("SET {worker} v"), "WAIT 2 0"] {
            assert!(!matches!(client.command(line).await, Reply::Error(_)), "{line}");
        }
        machines.await_marks(worker).await;
        machines.switch_off(worker).await;
        copy(&machines.database(worker), &machines.home.path().join(worker));
        machines.switch_on(worker).await;
        cluster.wait_until_whole().await;
    }
    let keys = [
        ("DBSIZE", 4),
        ("EXISTS w3", 1),
        ("BITCOUNT large", 4_400_012),
        ("LLEN list", 3),
        ("LREM list 0 y", 0),
    ];

    // The stand-in keeps its setting for the archive, as if the operator had forgotten it.
    machines.restore().await;
    let archived = files(archive.path()).unwrap();
    let report = machines.follow("A staging copy").await;
    assert!(report.contains("free above its reserve"), "the disks are not measured over ssh: {report}");
    machines.expect(&[&keys[..], &[("INCR counter", 4)]].concat()).await;
    let is_foreign = |status: &_| format!("{status:?}").contains("the archive of another cluster");
    cluster.wait_for_status("it has tried the archive", is_foreign).await;
    assert!(files(archive.path()).unwrap() == archived);
    let settings = std::fs::read_to_string(machines.home.path().join("etc1/worker.toml")).unwrap();
    assert!(settings.contains("id = \"kv1\"") && !settings.contains("kv1:") && !settings.contains("kv1."));

    machines.restore().await;
    cluster.node("start", "frontend").await;
    let names_way_out = |status: &_| format!("{status:?}").contains("`tercet recover` is the way out");
    cluster.wait_for_status("it has noticed the outdated disks", names_way_out).await;
    machines.follow("All disks were restored from snapshots").await;
    machines.expect(&[&keys[..], &[("INCR counter", 4), ("WAIT 2 0", 2)]].concat()).await;

    machines.switch_off("w1").await;
    machines.switch_off("w2").await;
    assert!(machines.follow("One of three disks is left").await.contains("only 1 of 3 copies"));
    machines.expect(&[&keys[..], &[("INCR counter", 5), ("WAIT 1 0", 0), ("WAIT 2 0", 0)]].concat()).await;
    cluster
        .wait_for_status("it counts one copy", |it| {
            (it.replicas, it.partitions.under_replicated) == (1, 1024)
        })
        .await;
    cluster.node("replace", "w1").await;
    cluster.node("replace", "w2").await;
    cluster.wait_for_ring(&["w1", "w2", "w3"]).await;
    machines.switch_off("w3").await;
    machines.expect(&keys).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn a_copy_of_a_stopped_cluster_leaves_the_archive_to_its_original() {
    let (archive, home) = (directory(), directory());
    let url = archive.path().to_str().unwrap();
    let [production, staging] = ["production", "staging"].map(|name| home.path().join(name));
    let start = async |dir: &Path| Cluster::start_in(dir, &["--workers", "3", "--archive", url]).await;
    let identity = async |cluster: &Cluster| cluster.status().await.unwrap().identity;
    std::fs::create_dir(&production).unwrap();

    let original = start(&production).await;
    original.client().await.command("SET order paid").await;
    eventually("there is a base", async || json(&["archive", "status", url]).await).await;
    let own = identity(&original).await;
    original.stop().await;
    copy(&production, &staging);
    let archived = files(archive.path()).unwrap();

    let copy = start(&staging).await;
    assert_eq!(copy.client().await.command("GETDEL order").await.expect_text(), "paid");
    copy.wait_for_status("it is refused", |it| it.conditions().iter().any(|it| it.name == "NotTheOriginal"))
        .await;
    assert_ne!(identity(&copy).await, own);
    copy.stop().await;
    assert!(files(archive.path()).unwrap() == archived);

    let original = start(&production).await;
    assert_eq!(identity(&original).await, own);
    original.client().await.command("SET later v").await;
    eventually("the write is archived", async || {
        json(&["archive", "history", url, "later"]).await.filter(|events| !events.is_empty())
    })
    .await;
    assert_eq!(json(&["archive", "status", url]).await.unwrap()[0]["gaps"], serde_json::json!([]));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn no_cluster_is_founded_over_rows_without_records_and_recover_saves_them() {
    const FORGET: &str = "TRUNCATE tercet.identity, tercet.partition, tercet.witness, tercet.peer_position";
    let machines = Machines::new(Cluster::start(&["--workers", "3"]).await).unwrap();
    let cluster = &machines.cluster;
    machines.expect(&[("SETNX plain v", 1), ("INCR counter", 1), ("WAIT 2 0", 2)]).await;
    cluster.node("kill", "frontend").await;
    for worker in ["w1", "w2", "w3"] {
        cluster.node("kill", worker).await;
        cluster.sql(worker).await.batch_execute(FORGET).await.expect("the records can be deleted");
        cluster.node("start", worker).await;
    }
    cluster.node("start", "frontend").await;
    let names_rows = |status: &_| format!("{status:?}").contains("w1 and w2 and w3 have lost their ring");
    cluster.wait_for_status("it has noticed the rows", names_rows).await;

    let report = machines.follow("The workers have data, but no ring").await;
    assert!(report.contains("The ring configuration is LOST"), "{report}");
    machines.expect(&[("EXISTS plain", 1), ("INCR counter", 2), ("DEL plain", 1)]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn a_data_directory_keeps_its_shards_and_logged_writes() {
    let dir = directory();
    let recover = ["recover", "--data-dir", dir.path().to_str().unwrap()];
    let mut cluster = Cluster::start_in(dir.path(), &["--shards", "2"]).await;
    assert!(text(&tercet(&recover).await).contains("another `tercet up` runs"));
    let count = async |cluster: &Cluster, expected| {
        let mut client = cluster.client().await;
        for nth in 0..20 {
            assert_eq!(client.routed(&format!("INCR {nth}")).await, Reply::Integer(expected));
        }
    };
    count(&cluster, 1).await;
    cluster.signal_and_wait(nix::sys::signal::Signal::SIGKILL);
    cluster.wait_until_gone().await;
    drop(cluster);
    std::fs::remove_dir_all(dir.path().join("databases/w2")).unwrap();

    let unconfirmed = tercet(&recover).await;
    assert!(
        !unconfirmed.status.success() && text(&unconfirmed).contains("not confirmed"),
        "{}",
        text(&unconfirmed)
    );
    let report = json(&[&recover[..], &["--yes"]].concat()).await.unwrap();
    assert!(report[0]["workers"][0]["room_bytes"].is_u64(), "the disk is not measured: {report:?}");
    assert_eq!(report[0]["missing_workers"], serde_json::json!(["w2"]));
    count(&Cluster::start_in(dir.path(), &[]).await, 2).await;
}
