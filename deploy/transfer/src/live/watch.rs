//! The two ways to learn what changes on a node of the source.

use tercet_formats::replication::Position;

use super::changes::Changes;
use super::notifications::Notifications;
use super::replica::Replica;
use crate::client::{Client, Refusal};

pub(super) enum Watch {
    /// Sees everything, but makes the source fork once.
    Replica(Replica),
    /// Misses flushes and SWAPDB.
    Notifications(Notifications),
    /// The source allows neither.
    None,
}

impl Watch {
    /// To follow the source, one of the ways must work.
    pub(super) fn begin(mut node: Client, database: Option<u64>, follow: bool) -> anyhow::Result<Self> {
        if follow {
            match Replica::attach(&node) {
                Ok(replica) => return Ok(Self::Replica(replica)),
                Err(error) => eprintln!(
                    "{} refuses replication ({error:#}); following its notifications, which miss flushes and SWAPDB",
                    node.address()
                ),
            }
        }
        match Notifications::watch(&mut node, database) {
            Ok(notifications) => Ok(Self::Notifications(notifications)),
            Err(error) if !follow && error.is::<Refusal>() => {
                eprintln!("changes made during the import will be missed: {error:#}");
                Ok(Self::None)
            }
            Err(error) => Err(error),
        }
    }

    /// The changes since the last call. Only the last round waits for those in flight.
    pub(super) fn take(&mut self, is_last: bool) -> anyhow::Result<Changes> {
        match self {
            Self::Replica(replica) if is_last => replica.catch_up().and_then(|()| replica.take()),
            Self::Replica(replica) => replica.take(),
            Self::Notifications(notifications) => notifications.take(),
            Self::None => Ok(Changes::default()),
        }
    }

    /// Says that the changes up to `position` are stored.
    pub(super) fn confirm(&self, position: Option<&Position>) {
        if let (Self::Replica(replica), Some(position)) = (self, position) {
            replica.confirm(position);
        }
    }
}
