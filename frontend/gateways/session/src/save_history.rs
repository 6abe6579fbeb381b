//! What a gateway remembers of its SAVE and BGSAVE commands.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

pub(super) const FILE_NAME: &str = "dump.rdb";

/// The state and history of one gateway's SAVE and BGSAVE commands.
pub(super) struct Saving(pub(super) Mutex<History>);

/// Two counts that rise with a gateway's writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Writes {
    /// The calls of commands that may write. CONFIG RESETSTAT sets it back.
    pub(super) calls: u64,
    /// The replication offset, which also follows the writes that are no commands, such as those of REST.
    pub(super) offset: u64,
}

#[derive(Clone, Copy, Default)]
pub(super) struct History {
    pub(super) running_since: Option<Instant>,
    /// When the file was written, in Unix seconds; 0 if there is none.
    pub(super) saved_at: i64,
    /// The writes up to the beginning of the last successful save. `None` if this gateway has made none.
    pub(super) saved_writes: Option<Writes>,
    pub(super) saves: u64,
    pub(super) last_took: Option<Duration>,
    pub(super) has_failed: bool,
    /// The number of calls of BGREWRITEAOF. Operators' scripts wait for this number to rise.
    pub(super) rewrites: u64,
}

impl Saving {
    pub(super) fn new(dir: Option<&Path>) -> Self {
        Self(Mutex::new(History { saved_at: dir.map_or(0, written_at), ..History::default() }))
    }

    pub(super) fn count_rewrite(&self) {
        self.0.lock().rewrites += 1;
    }

    pub(super) fn history(&self) -> History {
        *self.0.lock()
    }
}

pub(super) fn written_at(dir: &Path) -> i64 {
    dir.join(FILE_NAME).metadata().map_or(0, |file| file.mtime())
}
