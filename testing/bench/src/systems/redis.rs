//! Redis with every command on the disk before it answers, alone or with replicas.

use std::net::SocketAddr;

use anyhow::ensure;
use tercet_harness::redis::{PROGRAM, Redis as Server};
use tercet_harness::resp::Reply;
use tercet_harness::tools::is_installed;

use super::durable::refusal;
use super::{Installation, delay};

const DURABLE: [[&str; 2]; 3] =
    [["--appendonly", "yes"], ["--appendfsync", "always"], ["--no-appendfsync-on-rewrite", "no"]];

#[derive(Debug)]
pub(crate) struct Redis {
    /// The primary comes first.
    pub(super) servers: Vec<Server>,
    /// Whether the keys that rows share are stored.
    pub(super) is_filled: bool,
}

impl Redis {
    /// Starts a durable Redis with this many replicas. Returns `None` if Redis is not installed, or if replicas are
    /// wanted and it is too old for WAITAOF.
    pub(crate) fn start(place: &Installation, replicas: u8) -> anyhow::Result<Option<Self>> {
        if !is_installed(PROGRAM) {
            return Ok(None);
        }
        let start = |flags: &[&str]| Server::start_in(&place.dir, &[DURABLE.as_flattened(), flags].concat());
        let mut servers = vec![start(&["--repl-diskless-sync-delay", "0"])?];
        let mut primary = servers[0].connect()?;
        for nth in 1..=replicas {
            let port = delay::proxy(servers[0].address, place.delay)?.port().to_string();
            servers.push(start(&["--replicaof", "127.0.0.1", &port])?);
            primary.call(&["INCR", "replicas"])?;
            if let Reply::Error(_) = primary.call(&["WAITAOF", "1", &nth.to_string(), "0"])? {
                return Ok(None);
            }
        }
        Ok(Some(Self { servers, is_filled: false }))
    }

    pub(crate) fn resp(&self) -> SocketAddr {
        self.servers[0].address
    }

    pub(super) fn check_durable(&self) -> anyhow::Result<()> {
        for server in &self.servers {
            for [flag, wanted] in DURABLE {
                let name = flag.trim_start_matches('-');
                let found = server.connect()?.call(&["CONFIG", "GET", name])?;
                ensure!(
                    found == Reply::Array([name, wanted].map(Reply::bulk).into()),
                    refusal("Redis", &found.to_string())
                );
            }
        }
        Ok(())
    }
}
