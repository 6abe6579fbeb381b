//! Reaches a PostgreSQL that lets in only one user of its own machine, through a Unix socket.
//!
//! A forwarding by `ssh -L` would arrive there as the user who logs in. So each connection runs a relay as
//! the worker's user.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::{Context, ensure};
use tempfile::TempDir;
use tercet_cli::datadir::create_dir;
use tokio::net::UnixListener;
use tokio::process::Command;

const RELAY_BYTES: usize = 64 * 1024;

/// A host and a connection string.
type Address = (String, String);

#[derive(clap::Args, Debug)]
pub(super) struct SshArgs {
    /// A worker's machine, where ssh logs in as root without asking; once for each
    #[arg(long = "ssh", value_name = "HOST", value_parser = plain_word)]
    hosts: Vec<String>,
    /// The worker's user on those machines, and its role in PostgreSQL
    #[arg(long, value_name = "NAME", env = "TERCET_SSH_ROLE", default_value = "tercet", value_parser = plain_word)]
    ssh_role: String,
    /// Its database there
    #[arg(long, value_name = "NAME", env = "TERCET_SSH_DATABASE", default_value = "tercet", value_parser = plain_word)]
    ssh_database: String,
    /// PostgreSQL's socket there
    #[arg(long, value_name = "PATH", env = "TERCET_SSH_SOCKET", value_parser = plain_word)]
    #[arg(default_value = "/run/postgresql/.s.PGSQL.5432")]
    ssh_socket: String,
}

/// A word that means the same to ssh, to the remote shell and in a connection string.
fn plain_word(text: &str) -> anyhow::Result<String> {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@:/".contains(c));
    ensure!(
        is_plain && !text.is_empty() && !text.starts_with('-'),
        "only letters, digits and -_.@:/ may be used"
    );
    Ok(text.to_owned())
}

impl SshArgs {
    /// Each host with a connection string, which works while the directories exist.
    pub(super) fn open(&self) -> anyhow::Result<(Vec<TempDir>, Vec<Address>)> {
        self.hosts.iter().map(|host| self.listen(host).map(|(dir, to)| (dir, (host.clone(), to)))).collect()
    }

    fn listen(&self, host: &str) -> anyhow::Result<(TempDir, String)> {
        let Self { ssh_role: role, ssh_database: database, ssh_socket: socket, .. } = self;
        // Not in $TMPDIR, which may be too long for a socket.
        let dir = tempfile::Builder::new().prefix("tercet-ssh-").tempdir_in("/tmp")?;
        create_dir(dir.path(), 0o700)?;
        let listener = UnixListener::bind(dir.path().join(".s.PGSQL.5432"))?;
        let args =
            ["-T", "-oBatchMode=yes", host, "runuser", "-u", role, "--", "tercet", "relay-socket", socket]
                .map(str::to_owned);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                if let Err(error) = hand_to_ssh(stream, &args) {
                    eprintln!("tercet: running ssh: {error}");
                }
            }
        });
        let connection = format!("host={} port=5432 user={role} dbname={database}", dir.path().display());
        Ok((dir, connection))
    }
}

/// The process ends with the connection.
fn hand_to_ssh(stream: tokio::net::UnixStream, args: &[String]) -> io::Result<()> {
    let stream = stream.into_std()?;
    stream.set_nonblocking(false)?;
    let stream = OwnedFd::from(stream);
    Command::new("ssh").args(args).stdin(stream.try_clone()?).stdout(stream).spawn().map(drop)
}

/// Connects standard input and output to a socket, until its server hangs up.
pub(crate) fn relay(path: &Path) -> anyhow::Result<()> {
    let socket = UnixStream::connect(path).with_context(|| format!("connecting to {}", path.display()))?;
    let upstream = socket.try_clone()?;
    std::thread::spawn(move || {
        pass_on(io::stdin(), &upstream);
        upstream.shutdown(Shutdown::Write)
    });
    pass_on(&socket, io::stdout());
    Ok(())
}

/// Holds nothing back, and ends when either side does.
fn pass_on(mut from: impl Read, mut to: impl Write) {
    let mut buffer = vec![0; RELAY_BYTES];
    while let Ok(len @ 1..) = from.read(&mut buffer)
        && to.write_all(&buffer[..len]).and_then(|()| to.flush()).is_ok()
    {}
}
