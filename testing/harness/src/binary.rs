//! Finds and runs the `tercet` binary.

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::process::Command;

/// The time limit of one run of the binary. It is long enough for a backup of ten million keys.
const CALL_DEADLINE: Duration = Duration::from_mins(15);

/// The number of threads that each frontend and worker gets in tests. On a machine with two cores the default is one,
/// which hides races.
pub const TEST_THREADS: u16 = 4;

#[derive(Clone, Debug)]
pub struct Binary {
    path: PathBuf,
    /// The number of threads of each frontend and worker that this binary starts. `None` leaves threads and writers at
    /// their defaults, which depend on the machine.
    threads: Option<u16>,
    /// The directory of PostgreSQL's programs, or `None` if the binary is to find them itself.
    postgres: Option<PathBuf>,
}

impl Binary {
    pub fn new(path: PathBuf) -> Self {
        Self { path, threads: None, postgres: None }
    }

    /// Makes every frontend and worker that this binary starts use `threads` threads. A worker also gets two writers,
    /// or one if it has one thread.
    pub fn with_threads(self, threads: u16) -> Self {
        Self { threads: Some(threads), ..self }
    }

    /// Makes the binary use the programs of PostgreSQL in `bin`, so that it never downloads them into a data directory.
    pub fn with_postgres(self, bin: &Path) -> Self {
        Self { postgres: Some(bin.to_owned()), ..self }
    }

    /// Finds the `tercet` binary: `explicit` if it is given, and otherwise the one beside the running program. Under
    /// cargo, that one is built first.
    pub async fn locate(explicit: Option<PathBuf>) -> anyhow::Result<Self> {
        if let Some(path) = explicit {
            let path = path.canonicalize().with_context(|| format!("--tercet {}", path.display()))?;
            return Ok(Self::new(path));
        }
        if let Some(cargo) = std::env::var_os("CARGO") {
            let mut build = Command::new(cargo);
            build.args(["build", "--package", "tercet", "--bin", "tercet"]);
            if !cfg!(debug_assertions) {
                build.arg("--release");
            }
            let status = build.status().await.context("running cargo")?;
            anyhow::ensure!(status.success(), "building tercet failed");
        }
        let own = std::env::current_exe().context("finding this program")?;
        let beside = own.with_file_name("tercet");
        anyhow::ensure!(
            beside.exists(),
            "{} does not exist: build it with `cargo build --release`, or name it with --tercet",
            beside.display()
        );
        Ok(Self::new(beside))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Builds a command that runs the binary with these arguments. It does not inherit Tercet's settings or S3
    /// credentials from the caller's environment.
    pub fn command<A: AsRef<std::ffi::OsStr>>(&self, args: &[A]) -> Command {
        let mut command = Command::new(&self.path);
        command.args(args).stdin(Stdio::null()).kill_on_drop(true);
        for (name, _) in std::env::vars_os() {
            // Keep the one setting that says where PostgreSQL is installed.
            let name = name.to_string_lossy().into_owned();
            if (name.starts_with("TERCET_") || name.starts_with("AWS_")) && name != "TERCET_POSTGRES_BIN" {
                command.env_remove(name);
            }
        }
        if let Some(bin) = &self.postgres {
            command.env("TERCET_POSTGRES_BIN", bin);
        }
        if let Some(threads) = self.threads {
            command.env("TERCET_THREADS", threads.to_string());
            // `tercet serve` chooses its connections itself, and refuses the setting.
            if args.first().is_none_or(|verb| verb.as_ref() != "serve") {
                command.env("TERCET_WRITERS", threads.min(2).to_string());
            }
        }
        command
    }

    /// Runs the binary with these arguments to completion, and returns its output whatever its exit status.
    pub async fn output(&self, args: &[&str]) -> anyhow::Result<Output> {
        let call = || format!("tercet {}", args.join(" "));
        let output = tokio::time::timeout(CALL_DEADLINE, self.command(args).output()).await;
        output.with_context(|| format!("{} took too long", call()))?.with_context(call)
    }

    /// Runs the binary with these arguments to completion, and returns its standard output. Fails unless it succeeds.
    pub async fn call(&self, args: &[&str]) -> anyhow::Result<String> {
        let output = self.output(args).await?;
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            bail!("tercet {}: {}", args.join(" "), error.trim());
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}
