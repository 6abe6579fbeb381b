//! Moves data in and out of a cluster: `tercet backup`, `restore`, `import` and `export`.
//!
//! ```text
//! cluster ── snapshot ──▶ records ──▶ RDB file, JSON lines
//! files, live Redis ────▶ records ──▶ loader ──▶ cluster
//!                                └──▶ comparison with the cluster, or a dry run
//! ```
//!
//! All of it runs over RESP, so it needs no access to workers and does not depend on the ring.

pub mod archive;
pub mod backup;
mod client;
mod commands;
mod default_user;
mod dry_run;
pub mod embedded;
pub mod export;
mod fit;
mod follow;
pub mod import;
mod json;
mod link;
mod live;
mod loader;
mod manifest;
mod own_keys;
mod progress;
mod protection;
mod rdb_writer;
pub mod restore;
mod selection;
pub mod sites;
mod snapshot;
mod terms;
#[cfg(test)]
mod tests;
mod users;
mod verify;

use std::fmt;
use std::fs::File;
use std::path::Path;

use anyhow::Context;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use tercet_formats::{Record, shown};

pub use self::client::dial;

/// The most bytes that one value may take while it is unpacked. It is far above a cluster's `value-bytes-max`,
/// because a large collection is moved in parts and is not bound by that.
const VALUE_BYTES_MAX: usize = 128 * 1024 * 1024 * 1024;

/// The most keys that are shown by name when they are refused or differ. Further ones are only counted.
const KEYS_SHOWN_MAX: u64 = 100;

/// A key as messages name it.
fn key_name(database: u64, key: &[u8]) -> String {
    format!("key {} of database {database}", shown(key))
}

/// Continues a line of a report with the counts that are not zero.
fn write_counts(f: &mut fmt::Formatter<'_>, counts: &[(&str, u64)]) -> fmt::Result {
    counts.iter().filter(|(_, count)| *count > 0).try_for_each(|(name, count)| write!(f, "; {name}: {count}"))
}

/// Runs `work` on all items at once, each on a thread of its own, and returns the results in the order of the items.
fn in_parallel<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> anyhow::Result<T> + Sync,
) -> Vec<anyhow::Result<T>> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(items.into_iter().map(|item| scope.spawn(|| work(item))));
        threads.into_iter().map(|thread| thread.join().ok().context("a thread panicked")?).collect()
    })
}

/// A progress bar on standard error, shown only if that is a terminal.
fn bar(len: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(len).with_style(style).with_finish(ProgressFinish::AndClear)
}

fn keys_bar(expected: u64) -> ProgressBar {
    bar(expected, "{wide_bar} {human_pos} of about {human_len} keys, {eta} left")
}

fn bytes_bar(len: u64) -> ProgressBar {
    bar(len, "{wide_bar} {bytes} of {total_bytes}, {eta} left")
}

/// Creates or replaces a file durably, whole or not at all. Only its owner may read it.
fn write_whole<T>(path: &Path, write: impl FnOnce(File) -> anyhow::Result<T>) -> anyhow::Result<T> {
    let is_special = path.metadata().is_ok_and(|meta| !meta.is_file());
    anyhow::ensure!(!is_special, "{} is not a regular file", path.display());
    tercet_os::file::replace(path, 0o600, write)
}
