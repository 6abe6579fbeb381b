//! A real PostgreSQL for tests: temporary, private, gone when the test process is gone.
//!
//! The server is started under a small shell that waits on a pipe from this process. However the
//! process ends (exit, panic, `kill -9`), the pipe closes, and the shell stops the server and
//! removes its directory.

use std::io::{self, BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio_postgres::NoTls;

use super::{Template, account, on_own_runtime, programs};
use crate::ports::free_port;

/// The role that owns the databases of tests. Not a superuser: a worker must not need one.
pub const ROLE: &str = "tercet";
const SUPERUSER: &str = "postgres";
const PID_FILE: &str = "postmaster.pid";
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// The shell script that supervises a test server. `$1` is the server's directory, and the other arguments are its
/// command line. The script stops the server when its own standard input ends.
const SUPERVISOR: &str = r#"
    top=$1; shift
    "$@" & server=$!
    cat >/dev/null
    kill -QUIT "$server" 2>/dev/null
    wait "$server"
    [ -e "$top/keep" ] || rm -rf "$top"
"#;

/// A server with one superuser and the role [`ROLE`], listening on a Unix socket only. Dropping it
/// stops it.
pub struct TestPostgres {
    settings: Vec<String>,
    supervisor: Option<Supervisor>,
    top: tempfile::TempDir,
}

struct Supervisor {
    shell: Child,
    stdin: Option<ChildStdin>,
    /// The thread that reads the server's log. It ends with the server's last process, because all of them write to
    /// that log.
    log: Option<JoinHandle<()>>,
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        drop(self.stdin.take());
        let _ = self.shell.wait();
        let _ = self.log.take().map(JoinHandle::join);
    }
}

impl TestPostgres {
    /// The server that all tests of this process share. It ends with the process.
    pub fn shared() -> &'static Self {
        // Autovacuum visits every database once in this time, and the tests leave hundreds behind.
        static SHARED: LazyLock<TestPostgres> =
            LazyLock::new(|| TestPostgres::start(&["autovacuum_naptime=1d"]));
        &SHARED
    }

    /// Starts a private PostgreSQL server, with these `name=value` settings on top of the defaults.
    ///
    /// # Panics
    ///
    /// If the server does not start.
    pub fn start(settings: &[&'static str]) -> Self {
        static TEMPLATE: LazyLock<Template> = LazyLock::new(|| {
            Template::new(&["-U", SUPERUSER, "-A", "trust", "-E", "UTF8", "--locale=C", "--data-checksums"])
        });
        let (template, settings) = (&*TEMPLATE, settings.iter().map(ToString::to_string).collect());
        let mut server = Self { settings, supervisor: None, top: account::private_dir() };
        template.copy_to(&server.data());
        server.resume();
        server.execute(&format!("CREATE ROLE {ROLE} LOGIN"));
        server
    }

    /// Starts an asynchronous standby of this server.
    pub fn start_standby(&self) -> Self {
        let mut standby = Self { settings: self.settings.clone(), supervisor: None, top: self.private_dir() };
        let mut command = Command::new(programs().join("pg_basebackup"));
        command.args(["--write-recovery-conf", "--no-sync", "--checkpoint=fast", "-U", SUPERUSER]);
        command.arg("-h").arg(self.socket_dir()).arg("-D").arg(standby.data());
        let output = self.unprivileged(&mut command).output().expect("pg_basebackup runs");
        assert!(output.status.success(), "pg_basebackup: {}", String::from_utf8_lossy(&output.stderr));
        standby.resume();
        standby
    }

    /// The directory of the server's socket, which is the `host` of its connection strings.
    pub fn socket_dir(&self) -> &Path {
        self.top.path()
    }

    /// Creates a new database owned by [`ROLE`], and returns the connection string for it.
    pub fn create_database(&self) -> String {
        self.create_database_from("template1")
    }

    /// Copies the database that `connection_string` names, and returns the connection string for the copy. Nobody may be
    /// connected to the original.
    pub fn copy_database(&self, connection_string: &str) -> String {
        let (_, name) = connection_string.rsplit_once("dbname=").expect("a string from `create_database`");
        self.create_database_from(name)
    }

    fn create_database_from(&self, template: &str) -> String {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let name = format!("test_{}", NUMBER.fetch_add(1, Ordering::Relaxed));
        self.execute(&format!("CREATE DATABASE {name} OWNER {ROLE} TEMPLATE {template}"));
        self.connection_string(ROLE, &name)
    }

    /// Runs one statement as the superuser.
    fn execute(&self, sql: &str) {
        let superuser = self.connection_string(SUPERUSER, "postgres");
        on_own_runtime(async {
            let (client, connection) = tokio_postgres::connect(&superuser, NoTls).await?;
            let (executed, ended) = tokio::join!(async move { client.batch_execute(sql).await }, connection);
            executed.and(ended)
        })
        .unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    }

    /// Rewrites a connection string of [`ROLE`] so that it connects to the same database as the superuser.
    pub fn as_superuser(&self, connection_string: &str) -> String {
        connection_string.replace(&format!("user={ROLE}"), &format!("user={SUPERUSER}"))
    }

    fn connection_string(&self, user: &str, database: &str) -> String {
        format!("host={} user={user} dbname={database}", self.socket_dir().display())
    }

    /// Kills the postmaster outright and every process of its with it, as a power cut would.
    pub fn kill(&mut self) {
        self.signal(Signal::SIGKILL);
        self.dismiss_supervisor();
    }

    /// Ends the server's sessions and stops it in order, as a planned restart does.
    pub fn shut_down(&mut self) {
        self.signal(Signal::SIGINT);
        let deadline = Instant::now() + START_TIMEOUT;
        while self.data().join(PID_FILE).exists() {
            assert!(Instant::now() < deadline, "PostgreSQL does not stop");
            std::thread::sleep(Duration::from_millis(10));
        }
        self.dismiss_supervisor();
    }

    fn signal(&self, signal: Signal) {
        let pid_file = std::fs::read_to_string(self.data().join(PID_FILE)).expect("a running server");
        let pid =
            pid_file.lines().next().and_then(|line| line.parse().ok()).expect("the pid is the first line");
        kill(Pid::from_raw(pid), signal).expect("the postmaster is ours");
    }

    /// Waits for the server's last process, and keeps its files.
    fn dismiss_supervisor(&mut self) {
        std::fs::write(self.top.path().join("keep"), "").expect("the directory is ours");
        self.supervisor = None;
    }

    /// Starts the server again after [`Self::kill`] or [`Self::shut_down`].
    pub fn resume(&mut self) {
        let _ = std::fs::remove_file(self.top.path().join("keep"));
        let started = self.try_start(Instant::now() + START_TIMEOUT);
        self.supervisor = Some(started.unwrap_or_else(|log| panic!("PostgreSQL did not start:\n{log}")));
    }

    /// Restarts the server on a loopback port, where it accepts only TLS with a client certificate
    /// from `ca`. Returns the port.
    pub fn listen_with_tls(&mut self, cert: &Path, key: &Path, ca: &Path) -> u16 {
        self.kill();
        for (from, name) in [(cert, "server.crt"), (key, "server.key"), (ca, "ca.crt")] {
            let to = self.data().join(name);
            std::fs::copy(from, &to).expect("the directory is ours");
            account::hand_over(&to);
        }
        let rule = "hostssl all all 127.0.0.1/32 trust clientcert=verify-ca\n";
        std::fs::write(self.data().join("pg_hba.conf"), rule).expect("the directory is ours");
        let port = free_port().expect("a free port").port();
        let settings =
            ["listen_addresses=127.0.0.1", &format!("port={port}"), "ssl=on", "ssl_ca_file=ca.crt"];
        self.settings.extend(settings.map(str::to_owned));
        self.resume();
        port
    }

    pub fn data(&self) -> PathBuf {
        self.top.path().join("data")
    }

    /// Starts the server and waits until its log says that it accepts connections. On failure, returns the log as the
    /// error.
    fn try_start(&self, deadline: Instant) -> Result<Supervisor, String> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", SUPERVISOR, "sh"]).arg(self.top.path());
        command.arg(programs().join("postgres")).arg("-D").arg(self.data()).arg("-k").arg(self.top.path());
        command.args(["-c", "listen_addresses=", "-c", "lc_messages=C", "-c", "max_connections=200"]);
        command.args(["-c", "shared_buffers=32MB", "-c", "logging_collector=off"]);
        if cfg!(target_os = "macos") {
            command.args(["-c", "wal_sync_method=fsync_writethrough"]);
        }
        for setting in &self.settings {
            command.args(["-c", setting]);
        }
        // A group of its own: an interrupt from the terminal must reach the shell through the pipe
        // only.
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut shell = self.unprivileged(&mut command).spawn().expect("/bin/sh runs");
        let stderr = BufReader::new(shell.stderr.take().expect("piped"));
        let (send, lines) = mpsc::channel();
        // Reads to the end: a server that cannot write its log stops.
        let log = std::thread::spawn(move || {
            stderr.lines().map_while(io::Result::ok).for_each(|l| drop(send.send(l)))
        });
        let supervisor = Supervisor { stdin: shell.stdin.take(), shell, log: Some(log) };

        let mut log = String::new();
        while let Ok(line) = lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            if line.contains("ready to accept") {
                return Ok(supervisor);
            }
            log.push_str(&line);
            log.push('\n');
            // These errors end only an early client's connection, or a standby's attempt to reach its primary.
            let is_passing = ["the database system is", "primary server"].iter().any(|it| line.contains(it));
            if line.contains("FATAL") && !is_passing {
                break;
            }
        }
        Err(log)
    }

    /// A temporary directory that belongs to the server's user.
    pub fn private_dir(&self) -> tempfile::TempDir {
        account::private_dir()
    }

    /// Sets `command` up to run as the server's user, in the server's directory.
    pub fn unprivileged<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        account::run_in(self.top.path(), command)
    }
}
