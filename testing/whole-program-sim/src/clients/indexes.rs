//! An administrator who gives each group of documents a search index, and now and then alters or drops one.

use std::sync::Arc;
use std::time::Duration;

use super::connection::{Reply, call_owner, spawn_with_timeout};
use crate::history::{DOCUMENTS, TAGS};
use crate::os::random::{chance, millis};
use crate::run::Run;

pub(super) async fn administer(run: Arc<Run>) {
    while !run.calm.is_cancelled() {
        for group in DOCUMENTS {
            if chance(0.1) {
                spawn_with_timeout(
                    millis(100.0, 1_000.0),
                    call_owner(run.clone(), format!("FT.DROPINDEX {}", TAGS[group])),
                )
                .await;
            }
            spawn_with_timeout(millis(100.0, 1_000.0), create(run.clone(), group)).await;
            if chance(0.1) {
                let alter = format!("FT.ALTER {} SCHEMA ADD added TAG", TAGS[group]);
                spawn_with_timeout(millis(100.0, 1_000.0), call_owner(run.clone(), alter)).await;
            }
        }
        run.sleep_until_event(Duration::from_secs(1)).await;
    }
}

/// Creates the search index of a group, named after the group's tag. Succeeds too if it exists already.
pub(super) async fn create(run: Arc<Run>, group: usize) -> Result<(), String> {
    let tag = TAGS[group];
    match call_owner(run, format!("FT.CREATE {tag} PREFIX 1 {{{tag}}} SCHEMA n NUMERIC SORTABLE")).await {
        reply if reply.is("OK") || reply.is_error("Index already exists") => Ok(()),
        reply => Err(format!("FT.CREATE gave {reply:?}")),
    }
}

/// Whether `reply` is the error of a search that has no index to use: the index does not exist, or the cluster has
/// several shards.
pub(super) fn is_missing(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.ends_with("no such index") || text.ends_with("with several shards"))
}
