//! Servers for the tests.

use std::any::Any;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use redis::{Cmd, Value, cmd};
use tercet_commands::testing::words;
use tercet_config::Config;
use tercet_coordinator::Coordinator;
use tercet_coordinator::memory::MemoryEngine;
use tercet_harness::redis::{PROGRAM, Redis};
use tercet_harness::tools::skip_without;

use crate::client::{Client, Server};
use crate::dry_run::Plan;
use crate::export::Exported;
use crate::import::Origin;
use crate::loader::Loaded;
use crate::manifest::Manifest;
use crate::protection::Copying;
use crate::restore::Scope;
use crate::selection::Selection;
use crate::terms::Terms;

#[derive(Parser)]
enum Line {
    Backup(crate::backup::BackupArgs),
    Export(crate::export::ExportArgs),
    Import(crate::import::ImportArgs),
    Restore(crate::restore::RestoreArgs),
}

/// Runs a command of `tercet` on this cluster. Returns whether its exit code is 0, or its error.
pub(super) fn tercet(cluster: &Node, line: &str) -> Result<bool, String> {
    tercet_at(cluster.client.address(), line)
}

/// Like [`tercet`], for the cluster at this address.
pub(super) fn tercet_at(address: &str, line: &str) -> Result<bool, String> {
    let words = ["tercet"].into_iter().chain(line.split_whitespace()).chain(["--resp", address]);
    let code = match Line::try_parse_from(words).unwrap() {
        Line::Backup(args) => crate::backup::run(&args),
        Line::Export(args) => crate::export::run(&args),
        Line::Import(args) => crate::import::run(args),
        Line::Restore(args) => crate::restore::run(&args),
    };
    code.map(|code| code == ExitCode::SUCCESS).map_err(|error| format!("{error:#}"))
}

/// Imports files with `--merge` and `--functions`.
pub(super) fn load(origin: Origin, cluster: &mut Client) -> anyhow::Result<Loaded> {
    crate::import::load(origin, cluster, merge())
}

/// Makes a dry run with `--merge` and `--allow-unprotected`.
pub(super) fn plan(origin: Origin, cluster: &mut Client, copying: Copying) -> anyhow::Result<Plan> {
    crate::dry_run::plan(origin, cluster, copying, Terms { allow_unprotected: true, ..merge() })
}

pub(super) fn restore(cluster: &mut Client, dir: &Path, merge: bool) -> anyhow::Result<Loaded> {
    let mut scope = Scope::default();
    scope.terms.merge = merge;
    crate::restore::restore(cluster, dir, &scope)
}

/// The terms `--merge` and `--functions`.
pub(super) fn merge() -> Terms {
    Terms { merge: true, functions: true, ..Terms::default() }
}

pub(super) fn backup(cluster: &mut Client, dir: &Path) -> anyhow::Result<Manifest> {
    crate::backup::backup(cluster, dir, &Selection::default())
}

pub(super) fn export(
    cluster: &mut Client,
    path: &Path,
    server: Option<crate::export::Server>,
) -> anyhow::Result<Exported> {
    crate::export::export(cluster, (path, false), &Selection::default(), server)
}

pub(super) fn testdata(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(name)
}

/// A server that ends when this is dropped, and a client of it.
pub(super) struct Node {
    pub(super) client: Client,
    pub(super) engine: Option<Arc<MemoryEngine>>,
    _server: Box<dyn Any>,
}

impl Node {
    pub(super) fn tercet() -> Self {
        Self::tercet_with_limit(Config::new(Vec::new()).value_bytes_max)
    }

    pub(super) fn tercet_with_limit(value_bytes_max: usize) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let server = Server::parse(&listener.local_addr().unwrap().to_string(), None).unwrap();
        let (config, engine) = (Config { value_bytes_max, ..Config::new(Vec::new()) }, MemoryEngine::new());
        let coordinator = Coordinator::new(engine.clone());
        runtime.spawn(Box::pin(tercet_coordinator::eviction::run(coordinator.clone())));
        runtime.spawn(tercet_resp::serve(listener, Arc::new(config), coordinator, Default::default()));
        Self { client: Client::connect(server).unwrap(), engine: Some(engine), _server: Box::new(runtime) }
    }

    /// A Redis with the password `p@ss`; `None` if it is not installed.
    pub(super) fn redis(flags: &[&str]) -> Option<Self> {
        Self::redis_with_login("default:p%40ss@", &[&["--requirepass", "p@ss"], flags].concat())
    }

    /// Like [`Self::redis`], without a password.
    pub(super) fn open_redis(flags: &[&str]) -> Option<Self> {
        Self::redis_with_login("", flags)
    }

    fn redis_with_login(login: &str, flags: &[&str]) -> Option<Self> {
        if skip_without(PROGRAM) {
            return None;
        }
        let redis = Redis::start(flags).unwrap();
        let server = Server::parse(&format!("redis://{login}{}", redis.address), None).unwrap();
        Some(Self { client: Client::connect(server).unwrap(), engine: None, _server: Box::new(redis) })
    }

    /// Runs the first paragraphs of `commands.txt`.
    pub(super) fn filled(mut self, paragraphs: usize) -> Self {
        let commands = std::fs::read_to_string(testdata("commands.txt")).unwrap();
        for line in commands.split("\n\n").take(paragraphs).flat_map(str::lines) {
            self.run(line);
        }
        self
    }

    pub(super) fn run(&mut self, line: &str) -> Value {
        let words = Vec::from_iter(words(line).into_iter().map(Vec::from));
        self.client.call(Cmd::new().arg(words)).unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    /// Describes the server's data for comparisons: a JSON line for each key, the text of each library, and the
    /// pending entries of the test's stream.
    pub(super) fn contents(&mut self) -> BTreeSet<String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keys.jsonl");
        export(&mut self.client, &path, None).unwrap();
        let mut lines: BTreeSet<String> =
            std::fs::read_to_string(path).unwrap().lines().map(sorted).collect();
        lines.extend(self.client.libraries().unwrap().into_iter().flat_map(String::from_utf8));
        let pending = self.client.call::<Value>(cmd("XPENDING").arg("stream").arg("group"));
        lines.extend(pending.map(|pending| format!("{pending:?}")));
        lines
    }
}

/// Normalises an exported JSON line for comparison. Hashes and sets are sorted, since they have no order. A stream's
/// state is left out, because it has times, and old files lack its counters.
fn sorted(line: &str) -> String {
    if let Some((entries, _)) = line.split_once(r#","stream":{"last_id""#) {
        return format!("{entries}}}");
    }
    let mut key: serde_json::Value = serde_json::from_str(line).unwrap();
    if key["type"] != "hash" && key["type"] != "set" {
        return line.to_owned();
    }
    key["value"].as_array_mut().unwrap().sort_by_cached_key(ToString::to_string);
    key.to_string()
}
