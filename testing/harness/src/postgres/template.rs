//! An initialized data directory of PostgreSQL, which takes a tenth of the time to copy that initdb takes.

use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use tercet_machine::postgres::{INITDB_OPTIONS, WAL_SEGMENT_MIB};

use super::{account, programs};
use crate::janitor::Janitor;

/// A data directory on which no server has run. It is removed when it is dropped, or when the process ends.
#[derive(Debug)]
pub struct Template {
    dir: tempfile::TempDir,
    _janitor: Janitor,
}

impl Template {
    /// The database that `tercet up` makes for a worker. It adopts copies that it finds in a new data directory.
    pub fn of_worker() -> &'static Self {
        static TEMPLATE: LazyLock<Template> = LazyLock::new(|| {
            Template::new(&[INITDB_OPTIONS, &[&format!("--wal-segsize={WAL_SEGMENT_MIB}")]].concat())
        });
        &TEMPLATE
    }

    /// Runs initdb with these options.
    pub(super) fn new(options: &[&str]) -> Self {
        let mut initdb = Command::new(programs().join("initdb"));
        let dir = account::private_dir();
        let janitor = Janitor::of_directory(dir.path()).expect("a shell runs");
        succeed(account::run_in(dir.path(), initdb.args(options).args(["--no-sync", "--pgdata=data"])));
        Self { dir, _janitor: janitor }
    }

    /// Copies the template to `data`, which must not exist. The copy is not synced, since no test cuts the machine's
    /// power.
    pub fn copy_to(&self, data: &Path) {
        succeed(Command::new("cp").args(["-R", "-p"]).arg(self.dir.path().join("data")).arg(data));
    }
}

fn succeed(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}
