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

    /// The same, with its files in a new directory under `within`.
    pub fn start_in(within: &Path, flags: &[&str]) -> anyhow::Result<Self> {
        let (directory, address) = (tempfile::tempdir_in(within)?, free_port()?);
        let mut command = Command::new(PROGRAM);
        command
            .args(["--bind", "127.0.0.1", "--port", &address.port().to_string(), "--save", ""])
            .args(flags);
        command.current_dir(directory.path()).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut redis =
            Self { address, child: KillOnDrop(command.spawn().context(PROGRAM)?), _directory: directory };
        let output = redis.child.0.stdout.take().context("its output is piped")?;
        let mut lines = BufReader::new(output).lines();
        let mut log = String::new();
        loop {
            let Some(line) = lines.next().transpose()? else { bail!("{PROGRAM} ended:\n{log}") };
            if line.to_ascii_lowercase().contains("ready to accept connections") {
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
