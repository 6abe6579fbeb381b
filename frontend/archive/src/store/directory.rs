//! Lists an archive's directory. object_store's own listing fails on a foreign file with an odd name, on a loop of
//! links, and on a directory that it may not read.

use std::fs::Metadata;
use std::io::{self, ErrorKind};

use object_store::path::Path;
use tercet_os::thread::spawn_blocking;

use crate::objects::may_be_own;

/// Lists all files below the directory `parent` of `root`, at any depth, each with its size in
/// bytes.
pub(super) async fn files(root: &std::path::Path, parent: Path) -> anyhow::Result<Vec<(Path, u64)>> {
    let (root, mut unread, mut files) = (root.to_owned(), vec![parent], Vec::new());
    let walk = move || {
        while let Some(parent) = unread.pop() {
            for (path, metadata) in entries(&root, &parent)? {
                if metadata.is_dir() { unread.push(path) } else { files.push((path, metadata.len())) }
            }
        }
        Ok(files)
    };
    spawn_blocking(walk).await?
}

pub(super) async fn directories(root: &std::path::Path, parent: Path) -> anyhow::Result<Vec<Path>> {
    let root = root.to_owned();
    let entries = spawn_blocking(move || entries(&root, &parent)).await??;
    Ok(entries.into_iter().filter_map(|(path, metadata)| metadata.is_dir().then_some(path)).collect())
}

fn entries(root: &std::path::Path, parent: &Path) -> io::Result<Vec<(Path, Metadata)>> {
    let mut entries = Vec::new();
    for entry in unless_absent(root.join(parent.as_ref()).read_dir())?.into_iter().flatten() {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_str().filter(|name| may_be_own(name))
            && let Some(metadata) = unless_absent(entry.path().metadata())?
        {
            entries.push((parent.clone().join(name), metadata));
        }
    }
    Ok(entries)
}

fn unless_absent<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        outcome => outcome.map(Some),
    }
}
