//! A value that Tercet keeps for itself in a hidden database, and replaces as a whole.

use bytes::Bytes;
use tercet_common::{Ballot, Content, Database, Key};

use crate::coordinator::api::data_of;
use crate::coordinator::{Change, Coordinator, OpError};

/// One version of such a value.
pub(crate) struct Document {
    key: Key,
    version: Option<Ballot>,
    /// `None` if nothing is stored.
    pub(crate) bytes: Option<Bytes>,
}

impl Document {
    pub(crate) async fn read(
        coordinator: &Coordinator,
        database: Database,
        name: &'static str,
    ) -> Result<Self, OpError> {
        let key = key(database, name);
        let row = match coordinator.get(key.clone()).await {
            // Such a cluster has no hidden databases yet.
            Err(OpError::OldWorkers) => None,
            row => row?,
        };
        Ok(Self { key, version: row.as_ref().map(|row| row.ballot), bytes: row.as_deref().map(data_of) })
    }

    /// Changes whenever the value does, and at times without. Spares another frontend sending the bytes.
    pub(crate) async fn version(
        coordinator: &Coordinator,
        database: Database,
        name: &'static str,
    ) -> Result<Option<Ballot>, OpError> {
        Ok(coordinator.outline(key(database, name)).await?.map(|found| found.row.ballot))
    }

    /// Stores the next version. Returns `false` if somebody else has done so since this one was
    /// read.
    pub(crate) async fn replace(self, coordinator: &Coordinator, bytes: Bytes) -> Result<bool, OpError> {
        let Self { key, version, .. } = self;
        let replaced =
            coordinator.update_outline(key, move |row, _| match row.map(|row| row.ballot) == version {
                true => (Change::Write(Content::string(bytes.clone(), None)), true),
                false => (Change::Keep, false),
            });
        Ok(replaced.await?.1)
    }
}

fn key(database: Database, name: &'static str) -> Key {
    Key::new(database, name).expect("the names of documents are short")
}
