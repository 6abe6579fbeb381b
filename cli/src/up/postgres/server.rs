//! A worker's PostgreSQL: its configuration and how it is started.
//!
//! **Who may connect.** There is no TCP listener. The socket is in a directory that only
//! PostgreSQL's own user (and root) may enter, and `peer` authentication asks the kernel who is
//! calling: only the user that runs the workers becomes the database's superuser. So no password
//! exists that could leak, and other users of the machine are kept out twice.
//!
//! **Who may write the configuration.** It lies in our own directory rather than in the database's,
//! so that root never writes where another user could have planted a link.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use nix::sys::signal::Signal;
use tercet_cli::datadir::DataDir;
use tercet_machine::postgres::SUPERUSER;
use tercet_worker::store::WITHOUT_ENVIRONMENT;
use tokio::process::Command;

use super::create::scrub;
use super::find::Installation;
use super::postmaster::ServerPaths;
use crate::postgres_settings::PostgresSettings;
use crate::up::account::Account;
use crate::up::{death, welcome};

/// The database that initdb makes.
const DATABASE: &str = "postgres";
/// The port number of a worker's PostgreSQL. It is only a part of the socket's name, since there is no TCP
/// listener.
const PORT: u16 = 5432;
/// The longest path of a unix socket, without the closing zero (`sockaddr_un`: 108 on Linux, 104 on
/// macOS).
const SOCKET_PATH_MAX: usize = if cfg!(target_os = "linux") { 107 } else { 103 };

/// The paths of one worker's PostgreSQL.
#[derive(Clone, Debug)]
pub(in crate::up) struct Server {
    pub(in crate::up) data: PathBuf,
    pub(in crate::up) socket_dir: PathBuf,
    config: PathBuf,
    hba: PathBuf,
    ident: PathBuf,
    /// The seconds between two visits of autovacuum.
    naptime: u32,
}

impl Server {
    pub(in crate::up) fn new(dir: &DataDir, run_dir: &Path, worker: &str) -> Self {
        let config = dir.config();
        Self {
            data: dir.databases().join(worker),
            socket_dir: run_dir.join(worker),
            config: config.join(format!("{worker}.conf")),
            hba: config.join("pg_hba.conf"),
            ident: config.join("pg_ident.conf"),
            naptime: naptime_of(worker),
        }
    }

    pub(in crate::up) fn place(&self) -> ServerPaths {
        ServerPaths { data: self.data.clone(), socket: Self::socket_in(&self.socket_dir) }
    }

    fn socket_in(socket_dir: &Path) -> PathBuf {
        socket_dir.join(format!(".s.PGSQL.{PORT}"))
    }

    /// Whether `run_dir` can hold a worker's socket. Socket paths have a length limit, and clients
    /// treat a comma as a separator between hosts.
    pub(in crate::up) fn fits(run_dir: &Path, worker: &str) -> bool {
        let socket = Self::socket_in(&run_dir.join(worker));
        socket.as_os_str().len() <= SOCKET_PATH_MAX && !socket.to_string_lossy().contains(',')
    }

    /// The worker's connection string.
    pub(in crate::up) fn connection(&self) -> String {
        format!(
            "host={} port={PORT} user={SUPERUSER} dbname={DATABASE} {WITHOUT_ENVIRONMENT}",
            quoted(&self.socket_dir)
        )
    }

    /// The psql command line for this database.
    pub(in crate::up) fn psql(&self) -> String {
        let socket_dir = welcome::quote(&self.socket_dir.display().to_string());
        format!("psql -h {socket_dir} -U {SUPERUSER} {DATABASE}")
    }

    /// Writes the configuration. Called at every start. `memory` is for the server and its worker together.
    pub(in crate::up) fn configure(
        &self,
        dir: &DataDir,
        account: &Account,
        memory: Option<u64>,
    ) -> anyhow::Result<()> {
        account.create_private_dir(&self.socket_dir)?;
        let relative = |path: &Path| {
            path.strip_prefix(dir.root())
                .map_or_else(|_| path.display().to_string(), |p| p.display().to_string())
        };
        let settings = settings(
            &self.socket_dir,
            self.naptime,
            PostgresSettings::for_memory(memory),
            cfg!(target_os = "macos"),
        );
        dir.write(&relative(&self.config), settings.as_bytes(), 0o644)?;
        dir.write(
            &relative(&self.hba),
            format!("local all {SUPERUSER} peer map=tercet\n").as_bytes(),
            0o644,
        )?;
        // Root, too, so that `sudo tercet doctor` can look into a cluster that runs as a service.
        let ident = format!("tercet \"{}\" {SUPERUSER}\ntercet root {SUPERUSER}\n", account.own_name);
        dir.write(&relative(&self.ident), ident.as_bytes(), 0o644)
    }

    /// Builds the command that starts this server. It runs `postgres` itself and not pg_ctl, so that the supervisor
    /// is its parent and knows when it ends.
    pub(in crate::up) fn command(&self, installation: &Installation, account: &Account) -> Command {
        let mut command = Command::new(installation.program("postgres"));
        command.arg("-D").arg(&self.data);
        for (name, path) in
            [("config_file", &self.config), ("hba_file", &self.hba), ("ident_file", &self.ident)]
        {
            command.arg("-c").arg(format!("{name}={}", path.display()));
        }
        scrub(&mut command);
        account.run(&mut command);
        command.stdin(Stdio::null()).process_group(0).current_dir("/");
        // An immediate shutdown: the supervisor is dead, nobody is left to wait for a checkpoint.
        // It is safe: the next start replays the log.
        death::with_parent(&mut command, Signal::SIGQUIT);
        command
    }
}

/// Quotes a directory as a one-item list in PostgreSQL's configuration: first as a list item, then
/// as a string value, in which backslashes are escapes too.
fn listed(path: &Path) -> String {
    let item = format!("\"{}\"", path.display().to_string().replace('"', "\"\""));
    format!("'{}'", item.replace('\\', "\\\\").replace('\'', "''"))
}

/// libpq's quoting of a value in a connection string.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\\', "\\\\").replace('\'', "\\'"))
}

/// Returns about a minute, but a different time for each of five successive workers, such as `w1` to `w5`. Their servers
/// start together and get the same writes, so they would otherwise all vacuum at the same moment.
fn naptime_of(worker: &str) -> u32 {
    let number: u32 = worker.trim_start_matches('w').parse().unwrap_or_default();
    47 + number % 5 * 6
}

/// The server's configuration file: where it listens and logs, and its tuning.
fn settings(socket_dir: &Path, naptime: u32, tuning: PostgresSettings, macos: bool) -> String {
    // On macOS, every other method leaves commits in the drive's cache.
    let sync_method = if macos { "wal_sync_method = fsync_writethrough\n" } else { "" };
    let socket_dir = listed(socket_dir);
    format!(
        "# Written by `tercet up` at every start. Use ALTER SYSTEM for settings of your own.

# Reachable through the socket only.
listen_addresses = ''
port = {PORT}
unix_socket_directories = {socket_dir}
unix_socket_permissions = 0700

{tuning}

# All workers' commits wait for this one disk, so their vacuums come at different times and at half speed.
autovacuum_naptime = {naptime}s
autovacuum_vacuum_cost_limit = 100

{sync_method}timezone = 'UTC'
log_destination = 'stderr'
logging_collector = off
log_line_prefix = '%m [%p] '
log_timezone = 'UTC'
log_checkpoints = off
log_autovacuum_min_duration = -1
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durable_settings_stay_untouched() {
        let text = settings(Path::new("/run/it's"), 60, PostgresSettings::for_memory(None), false);
        assert!(text.contains("unix_socket_directories = '\"/run/it''s\"'\n"));
        for name in ["fsync", "synchronous_commit", "full_page_writes", "commit_delay", "wal_sync_method"] {
            assert!(!text.lines().any(|line| line.starts_with(name)), "{name}");
        }
    }

    #[test]
    fn the_first_vacuums_of_neighbouring_workers_are_seconds_apart() {
        let mut visits = Vec::from_iter(
            (1..=4).flat_map(|n| (1..=3).map(move |visit| visit * naptime_of(&format!("w{n}")))),
        );
        visits.sort_unstable();
        assert!(visits.windows(2).all(|pair| pair[1] - pair[0] >= 5), "{visits:?}");
    }

    #[test]
    fn paths_are_quoted_for_the_configuration_and_for_libpq() {
        assert_eq!(listed(Path::new(r#"/a, b\c"d'e"#)), r#"'"/a, b\\c""d''e"'"#);
        assert!(!Server::fits(Path::new("/a,b"), "w1") && !Server::fits(Path::new(&"/x".repeat(60)), "w1"));
        assert!(Server::fits(Path::new(r#"/a b\c"d'e"#), "w1"));
        assert_eq!(quoted(Path::new(r"/a b/it's\")), r"'/a b/it\'s\\'");
    }

    #[test]
    fn commits_flush_the_drive_s_cache_on_macos() {
        let text = settings(Path::new("/run"), 60, PostgresSettings::for_memory(None), true);
        assert!(text.contains("\nwal_sync_method = fsync_writethrough\n"));
    }
}
