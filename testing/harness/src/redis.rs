//! A private redis-server on a free loopback port. It ends when its handle is dropped.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use tempfile::TempDir;

use crate::peer::Peer;
use crate::ports::free_port;
use crate::processes::KillOnDrop;

pub const PROGRAM: &str = "redis-server";

#[derive(Debug)]
pub struct Redis {
    pub address: SocketAddr,
    child: KillOnDrop,
    _directory: TempDir,
}

impl Redis {
    /// Starts the redis-server on `PATH`. It saves nothing unless `flags` say so.
    pub fn start(flags: &[&str]) -> anyhow::Result<Self> {
        Self::start_in(&std::env::temp_dir(), flags)
    }

    /// Starts the redis-server on `PATH`, with its files in a new directory under `within`. It saves nothing unless
    /// `flags` say so.
    pub fn start_in(within: &Path, flags: &[&str]) -> anyhow::Result<Self> {
        Self::launch(
            tempfile::tempdir_in(within)?,
            None,
            &[&["--save", ""], flags].concat(),
            "ready to accept connections",
        )
    }

    /// Starts a Redis Sentinel that watches `master` under the name `mymaster`.
    pub fn sentinel(master: SocketAddr) -> anyhow::Result<Self> {
        let (directory, file) = (tempfile::tempdir()?, "sentinel.conf");
        let monitor = format!("sentinel monitor mymaster {} {} 1\n", master.ip(), master.port());
        std::fs::write(directory.path().join(file), monitor)?;
        Self::launch(directory, Some(file), &["--sentinel"], "+monitor master")
    }

    /// Runs the server in `directory` with its configuration `file`, and waits for the line of its log that contains
    /// `ready`.
    fn launch(directory: TempDir, file: Option<&str>, flags: &[&str], ready: &str) -> anyhow::Result<Self> {
        let address = free_port()?;
        let mut command = Command::new(PROGRAM);
        command.args(file).args(["--bind", "127.0.0.1", "--port", &address.port().to_string()]).args(flags);
        command.current_dir(directory.path()).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut redis =
            Self { address, child: KillOnDrop(command.spawn().context(PROGRAM)?), _directory: directory };
        let output = redis.child.0.stdout.take().context("its output is piped")?;
        let mut lines = BufReader::new(output).lines();
        let mut log = String::new();
        loop {
            let Some(line) = lines.next().transpose()? else { bail!("{PROGRAM} ended:\n{log}") };
            if line.to_ascii_lowercase().contains(ready) {
                break;
            }
            log = log + &line + "\n";
        }
        // A full pipe would stop it.
        std::thread::spawn(move || lines.take_while(Result::is_ok).for_each(drop));
        Ok(redis)
    }

    pub fn pid(&self) -> i32 {
        self.child.0.id().cast_signed()
    }

    pub fn connect(&self) -> std::io::Result<Peer> {
        Peer::tcp(self.address)
    }
}
