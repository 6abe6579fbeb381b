//! Reaches a PostgreSQL that lets in only one user of its own machine or pod, through a Unix socket.
//!
//! A forwarding by `ssh -L` would arrive there as the user who logs in, and `kubectl port-forward` needs a port. So each
//! connection runs a relay as the worker's user.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use tempfile::TempDir;
use tercet_cli::datadir::create_dir;
use tercet_worker::store::{self, WITHOUT_ENVIRONMENT};
use tokio::net::UnixListener;
use tokio::process::Command;

use super::Source;
use super::space::Gauge;

const RELAY_BYTES: usize = 64 * 1024;
const MEASURE_TIMEOUT: Duration = Duration::from_secs(30);
/// A command that prints the free blocks, total blocks and block size of the file system of each path appended to it.
const STAT: &str = "stat -f -c %a:%b:%S";

/// The PostgreSQL role and database in a worker's pod. The Helm chart's test checks them, and also [`POD_SOCKET`] and
/// [`POD_VOLUME`].
const POD_LOGIN: &str = "user=tercet dbname=tercet";
const POD_SOCKET: &str = "/run/postgresql/.s.PGSQL.5432";
const POD_VOLUME: &str = "/postgres";

/// A program on this machine, and its arguments.
type CommandLine = Vec<String>;

#[derive(clap::Args, Debug)]
pub(super) struct RemoteArgs {
    /// A worker's machine, where ssh logs in as root without asking; once for each
    #[arg(long = "ssh", value_name = "HOST", value_parser = plain_word)]
    hosts: Vec<String>,
    /// The worker's user on those machines, and its role in PostgreSQL
    #[arg(long, value_name = "NAME", env = "TERCET_SSH_ROLE", default_value = "tercet", value_parser = plain_word)]
    ssh_role: String,
    /// The worker's database on those machines
    #[arg(long, value_name = "NAME", env = "TERCET_SSH_DATABASE", default_value = "tercet", value_parser = plain_word)]
    ssh_database: String,
    /// PostgreSQL's socket on those machines
    #[arg(long, value_name = "PATH", env = "TERCET_SSH_SOCKET", value_parser = plain_word)]
    #[arg(default_value = "/run/postgresql/.s.PGSQL.5432")]
    ssh_socket: String,
    /// A worker's pod of the Helm chart, which kubectl reaches; once for each
    #[arg(long = "pod", value_name = "NAME", value_parser = plain_word)]
    pods: Vec<String>,
    /// The namespace of those pods, instead of kubectl's current one
    #[arg(long, value_name = "NAME", requires = "pods", value_parser = plain_word)]
    namespace: Option<String>,
}

/// Accepts only a word that needs no quoting for ssh, for the remote shell or in a connection string.
fn plain_word(text: &str) -> anyhow::Result<String> {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@:/".contains(c));
    ensure!(
        is_plain && !text.is_empty() && !text.starts_with('-'),
        "only letters, digits and -_.@:/ may be used"
    );
    Ok(text.to_owned())
}

impl RemoteArgs {
    /// Opens a local relay socket for the database of each host and pod. The connection strings of the sources work
    /// only while the returned directories exist.
    pub(super) fn open(&self) -> anyhow::Result<(Vec<TempDir>, Vec<Source>)> {
        let machines = self.hosts.iter().map(|host| self.machine(host));
        machines.chain(self.pods.iter().map(|pod| self.pod(pod))).collect()
    }

    fn machine(&self, host: &str) -> anyhow::Result<(TempDir, Source)> {
        let Self { ssh_role: role, ssh_database: database, ssh_socket: socket, .. } = self;
        let ssh = |line: String| Vec::from(["ssh", "-T", "-oBatchMode=yes", host, &line].map(str::to_owned));
        let relay = ssh(format!("runuser -u {role} -- tercet relay-socket {socket}"));
        // The second line of the socket's lock file names the data directory.
        let stat = ssh(format!(r#"data=$(sed -n 2p {socket}.lock) && {STAT} "$data" "$data/pg_wal/""#));
        listen(host, &format!("user={role} dbname={database}"), relay, stat)
    }

    fn pod(&self, pod: &str) -> anyhow::Result<(TempDir, Source)> {
        let namespace = self.namespace.as_ref().map_or_default(|name| format!("--namespace={name}"));
        let kubectl = |words: String| {
            let line = format!("kubectl exec {namespace} --stdin --container=worker {pod} -- {words}");
            line.split_whitespace().map(str::to_owned).collect()
        };
        let relay = kubectl(format!("tercet relay-socket {POD_SOCKET}"));
        listen(pod, POD_LOGIN, relay, kubectl(format!("{STAT} {POD_VOLUME}")))
    }
}

/// Opens a local socket, and hands each of its connections to a new process of `relay`.
fn listen(
    name: &str,
    login: &str,
    relay: CommandLine,
    stat: CommandLine,
) -> anyhow::Result<(TempDir, Source)> {
    // Not in $TMPDIR, which may be too long for a socket.
    let dir = tempfile::Builder::new().prefix("tercet-relay-").tempdir_in("/tmp")?;
    create_dir(dir.path(), 0o700)?;
    let listener = UnixListener::bind(dir.path().join(".s.PGSQL.5432"))?;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Err(error) = hand_over(stream, &relay) {
                eprintln!("tercet: running {}: {error}", relay[0]);
            }
        }
    });
    let connection = format!("host={} port=5432 {login} {WITHOUT_ENVIRONMENT}", dir.path().display());
    let gauge: Gauge = Arc::new(move || Box::pin(measure(stat.clone(), MEASURE_TIMEOUT)));
    Ok((dir, Source { name: name.to_owned(), connection, gauge: Some(gauge) }))
}

fn command(line: &[String]) -> Command {
    let mut command = Command::new(&line[0]);
    command.args(&line[1..]);
    command
}

/// Starts the `relay` command with the connection as its standard input and output. The process ends with the
/// connection.
fn hand_over(stream: tokio::net::UnixStream, relay: &[String]) -> io::Result<()> {
    let stream = stream.into_std()?;
    stream.set_nonblocking(false)?;
    let stream = OwnedFd::from(stream);
    command(relay).stdin(stream.try_clone()?).stdout(stream).spawn().map(drop)
}

/// Runs a command that prints lines of [`STAT`], and returns the file system with the least free space.
async fn measure(stat: CommandLine, timeout: Duration) -> Option<store::Disk> {
    let output = command(&stat).stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(timeout, output).await.ok()?.ok()?;
    let parse = |line: &str| {
        let numbers = line.split(':').map(|number| number.parse().ok()).collect::<Option<Vec<u64>>>()?;
        let [free, total, unit] = numbers[..] else { return None };
        Some(store::Disk { free_bytes: free.saturating_mul(unit), total_bytes: total.saturating_mul(unit) })
    };
    String::from_utf8_lossy(&output.stdout).lines().filter_map(parse).min_by_key(|disk| disk.free_bytes)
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

/// Copies bytes from `from` to `to`, flushing after each read, until either side ends or fails.
fn pass_on(mut from: impl Read, mut to: impl Write) {
    let mut buffer = vec![0; RELAY_BYTES];
    while let Ok(len @ 1..) = from.read(&mut buffer)
        && to.write_all(&buffer[..len]).and_then(|()| to.flush()).is_ok()
    {}
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(line: &str) -> CommandLine {
        ["sh", "-c", line].map(str::to_owned).into()
    }

    #[tokio::test]
    async fn the_fuller_file_system_counts_and_other_output_is_ignored() {
        let disk = measure(shell("echo Welcome: 1:2; echo 7:10:512; echo 3:20:512"), MEASURE_TIMEOUT).await;
        assert_eq!(disk, Some(store::Disk { free_bytes: 1_536, total_bytes: 10_240 }));
        assert_eq!(measure(shell("exit 1"), MEASURE_TIMEOUT).await, None);
    }

    #[tokio::test]
    async fn a_measurement_that_hangs_is_given_up() {
        assert_eq!(measure(shell("echo 1:1:1; exec sleep 600"), Duration::from_millis(10)).await, None);
    }
}
