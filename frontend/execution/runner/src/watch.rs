//! Implements WATCH. It notes the version of each key when WATCH locks it, so that EXEC can tell under the
//! same lock whether the key has changed since.

use std::sync::Arc;

use tercet_common::{Content, Key, Row};
use tercet_coordinator::transaction::Intent;
use tercet_coordinator::{Coordinator, Need, OpError};
use tercet_core::op::is_provisional;
use tercet_hub::watches::Watch;

use super::draft::Draft;

/// The size of the largest value whose bytes WATCH compares. A larger value, or one that comes without its
/// bytes, counts as changed if its stored form has changed.
const COMPARED_BYTES_MAX: usize = 1024 * 1024;
/// The memory of a watched key's entries in the tables of its client and of the hub, which may be half empty.
const OVERHEAD_BYTES: usize = 512;

/// A key that a client watches, with the state from which EXEC can tell whether it has changed.
pub struct Watched {
    pub key: Key,
    /// The registration in the hub that notices clients' writes to the key.
    watch: Watch,
    /// The key's version when WATCH began. Comparing it at EXEC reveals expiry, flushes, swaps, and uncertain
    /// writes that take effect late.
    version: Option<Arc<Row>>,
}

/// Begins to watch `keys`, and returns the state that EXEC compares for each. This needs no read-index check,
/// since EXEC makes one.
pub async fn watch(coordinator: &Coordinator, keys: Vec<Key>) -> Result<Vec<Watched>, OpError> {
    let locked = coordinator.lock(keys, Need::Outline, Intent::Write).await?;
    let watched = |(key, row): (&Key, &Option<Arc<Row>>)| Watched {
        key: key.clone(),
        watch: Watch::new(coordinator.hub(), key.clone()),
        version: row.clone(),
    };
    Ok(locked.keys().iter().zip(locked.rows()).map(watched).collect())
}

impl Watched {
    /// The approximate memory that watching the key takes. Its version counts, since the cache may drop that.
    pub fn bytes(&self) -> usize {
        let version = self.version.as_ref().map_or(0, |row| match row.content.open() {
            Some(_) => row.content.data_len().min(COMPARED_BYTES_MAX),
            None => row.weight(),
        });
        OVERHEAD_BYTES + self.key.as_bytes().len() + version
    }

    pub fn was_written(&self) -> bool {
        self.watch.was_written()
    }

    pub(super) fn has_changed(&self, draft: &Draft) -> bool {
        self.was_written()
            || match (&self.version, draft.row(&self.key)) {
                (Some(then), Some(now)) if self.watch.is_carried_over(then.ballot) => then.key != now.key,
                (Some(then), Some(now)) => !is_same(then, now),
                (then, now) => then.is_some() != now.is_some(),
            }
    }
}

/// Whether a watched key counts as unchanged between the versions `then` and `now`. Equal contents count,
/// because repairs and checkpoints give the same content another ballot. If `then` was only in the
/// transaction log, it always counts: its put outranks every earlier write, so none of those can take its
/// place.
fn is_same(then: &Row, now: &Row) -> bool {
    then.key == now.key
        && (then.ballot == now.ballot
            || is_provisional(then.ballot)
            || is_same_content(&then.content, &now.content))
}

fn is_same_content(then: &Content, now: &Content) -> bool {
    match (then.body(), now.body()) {
        _ if then.is_blessed() != now.is_blessed() => false,
        (Some(one), Some(other)) => one.is_same(other) && then.expires_at() == now.expires_at(),
        _ if then.is_paged() || now.is_paged() => {
            then.open().zip(now.open()).is_some_and(|(then, now)| then.is_same_version(now))
                && then.expires_at() == now.expires_at()
        }
        _ => {
            then.data_len().max(now.data_len()) <= COMPARED_BYTES_MAX
                && then.clone().packed() == now.clone().packed()
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::{Ballot, Database, Epoch, UnixMillis, VectorClock};

    use super::*;

    fn row(epoch: u64, seq: u64, content: Content) -> Row {
        let ballot = Ballot { epoch: Epoch(epoch), seq, ..Ballot::ZERO };
        Row {
            key: Key::new(Database::ZERO, "k").unwrap(),
            ballot,
            clock: VectorClock::new(),
            content,
            checksum: None,
        }
    }

    #[test]
    fn a_repair_does_not_count_as_a_change_but_a_late_write_does() {
        let watched = row(1, 1, Content::string("v", None));
        assert!(is_same(&watched, &row(2, 9, Content::string("v", None))));
        assert!(!is_same(&watched, &row(2, 9, Content::string("w", None))));
        assert!(!is_same(&watched, &row(2, 9, Content::string("v", Some(UnixMillis(5))))));
    }
}
