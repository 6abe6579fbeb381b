//! A value that Tercet keeps for itself in a hidden database, and replaces as a whole.

use std::sync::Arc;

use bytes::Bytes;
use tercet_common::{Ballot, Content, Database, Key, Row};

use crate::api::data_of;
use crate::{Answer, Change, Coordinator, Found, OpError, ReadLevel};

/// One version of a value that Tercet keeps for itself under a hidden key, such as the users or the
/// function libraries.
pub struct Document {
    key: Key,
    version: Option<Ballot>,
    /// The document's content, or `None` if nothing is stored under its key.
    pub bytes: Option<Bytes>,
}

impl Document {
    pub async fn read(
        coordinator: &Coordinator,
        database: Database,
        name: &'static str,
    ) -> Result<Self, OpError> {
        let key = key(database, name);
        let row = look_up(coordinator, || coordinator.read(key.clone(), ReadLevel::Quorum)).await?;
        Ok(Self { key, version: row.as_ref().map(|row| row.ballot), bytes: row.as_deref().map(data_of) })
    }

    /// Returns the ballot of a stored document without fetching its bytes, or `None` if there is
    /// none. The ballot changes whenever the content does, and at times without.
    pub async fn version(
        coordinator: &Coordinator,
        database: Database,
        name: &'static str,
    ) -> Result<Option<Ballot>, OpError> {
        Ok(look_up(coordinator, || coordinator.outline(key(database, name))).await?.map(|row| row.ballot))
    }

    /// Stores `bytes` as the successor of this version of the document. Returns `false` if the
    /// caller has to read it again, because another writer was first or its shard has moved.
    pub async fn replace(self, coordinator: &Coordinator, bytes: Bytes) -> Result<bool, OpError> {
        let Self { key, version, .. } = self;
        let replaced =
            coordinator.update_outline(key, move |row, _| match row.map(|row| row.ballot) == version {
                true => (Change::Write(Content::string(bytes.clone(), None)), true),
                false => (Change::Keep, false),
            });
        match replaced.await {
            // The next read waits for the shard.
            Err(OpError::MOVING) if coordinator.shards().is_some() => Ok(false),
            replaced => Ok(replaced?.1),
        }
    }
}

/// Reads a document's row, and follows its shard if that leaves meanwhile.
async fn look_up(
    coordinator: &Coordinator,
    read: impl Fn() -> Answer<Option<Found>>,
) -> Result<Option<Arc<Row>>, OpError> {
    let map = || coordinator.shards().map(|shards| shards.map().places.clone());
    let (before, mut found) = (map(), read().await);
    if found.is_err() && map() != before {
        found = read().await;
    }
    Ok(found?.map(|found| found.row))
}

fn key(database: Database, name: &'static str) -> Key {
    Key::new(database, name).expect("the names of documents are short")
}
