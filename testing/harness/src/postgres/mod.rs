//! PostgreSQL for tests: its programs, initialized databases to copy, and private servers.

mod account;
mod server;
mod template;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::Context;
use tercet_machine::places;
use tercet_machine::postgres::find_or_fetch;

pub use self::server::{ROLE, TestPostgres};
pub use self::template::Template;

/// Returns the directory of PostgreSQL's programs. They are found as by a `tercet up` without options, and a download
/// goes where that would put it, so each of the two uses what the other has downloaded.
///
/// If there are none, this says what to install and ends the process, so that hundreds of tests do not each fail with
/// the same message. They must not be skipped: a store that was not tested has not passed.
pub fn programs() -> &'static Path {
    static PROGRAMS: OnceLock<PathBuf> = OnceLock::new();
    PROGRAMS.get_or_init(|| {
        on_own_runtime(find()).unwrap_or_else(|error| {
            tell(&format!("error: the tests need PostgreSQL: {error:#}"));
            std::process::exit(1)
        })
    })
}

async fn find() -> anyhow::Result<PathBuf> {
    let explicit = std::env::var_os("TERCET_POSTGRES_BIN").filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let data_dir = places::default_data_dir().context("neither HOME nor XDG_DATA_HOME is set")?;
    Ok(find_or_fetch(explicit.as_deref(), &places::downloads(&data_dir), None, tell).await?.bin)
}

/// Prints a line past the test runner, which would hide what `eprintln!` prints.
fn tell(line: &str) {
    let _ = std::io::stderr().write_all(format!("\n{line}\n").as_bytes());
}

/// Runs `work` to completion on a thread and a runtime of its own, because callers are inside runtimes that cannot be
/// nested.
pub fn on_own_runtime<T: Send>(work: impl Future<Output = T> + Send) -> T {
    let run =
        || tokio::runtime::Builder::new_current_thread().enable_all().build().map(|it| it.block_on(work));
    std::thread::scope(|scope| scope.spawn(run).join()).expect("the work does not panic").expect("a runtime")
}
