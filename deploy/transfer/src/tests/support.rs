//! Servers for the tests.

use std::any::Any;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use redis::{Cmd, Value, cmd};
use tercet_commands::testing::words;
use tercet_config::Config;
use tercet_coordinator::Coordinator;
use tercet_coordinator::memory::MemoryEngine;
use tercet_harness::redis::{PROGRAM, Redis};
use tercet_harness::tools::skip_without;

use crate::client::{Client, Server};
use crate::export::export;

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
        runtime.spawn(tercet_resp::serve(
            listener,
            Arc::new(config),
            Coordinator::new(engine.clone()),
            Default::default(),
        ));
        Self { client: Client::connect(server).unwrap(), engine: Some(engine), _server: Box::new(runtime) }
    }

    /// A Redis with the password `p@ss`; `None` if it is not installed.
    pub(super) fn redis(flags: &[&str]) -> Option<Self> {
        if skip_without(PROGRAM) {
            return None;
        }
        let redis = Redis::start(&[&["--requirepass", "p@ss"], flags].concat()).unwrap();
        let server = Server::parse(&format!("redis://default:p%40ss@{}", redis.address), None).unwrap();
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
        export(&mut self.client, &path).unwrap();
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
