//! The cluster's own data that lives in a single partition, and is lost or set back with it.

use std::collections::BTreeMap;

use serde::Serialize;
use tercet_common::{Content, Key, PartitionId, Row};
use tercet_core::transactions::names::{self, Names};

use super::log;
use super::survivors::Survivors;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Metadata {
    Numbering,
    Log,
    Role,
    Users,
    Functions,
    Indexes,
}

/// The way in which a recovery has harmed a piece of metadata. The worse fate compares as the greater one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, derive_more::Display)]
#[serde(rename_all = "snake_case")]
pub(super) enum Fate {
    /// The metadata is only on disks that are older than the cluster's last state.
    #[display("possibly out of date")]
    Outdated,
    /// No replica of the metadata is among the disks. A leftover of any age may take its place.
    #[display("LOST, or of any age")]
    Lost,
}

impl Metadata {
    /// Returns which metadata a hidden key stores, if any. The log's own keys do not count.
    pub(super) fn defined_in(key: &Key) -> Option<Self> {
        let homes = [
            (Self::Numbering, Names::UNSHARDED.numbering()),
            (Self::Role, Names::UNSHARDED.role()),
            (Self::Users, names::users()),
            (Self::Functions, names::functions()),
            (Self::Indexes, names::indexes()),
        ];
        homes.into_iter().find(|(_, home)| home == key).map(|(metadata, _)| metadata)
    }

    /// A sentence for the report, with the consequence or the remedy.
    pub(super) fn explanation(self, fate: Fate) -> String {
        let (subject, consequence) = match self {
            Self::Numbering => (
                "The numbering of the databases is",
                "After SWAPDB or a flush, keys may be in another database than before, and flushed keys may be back",
            ),
            Self::Log => (
                "The transaction log is",
                "The last transactions and commands such as INCR may be missing, wholly or in part",
            ),
            Self::Role => (
                "The role as first or second site is",
                "A second site may take writes or refuse to follow: check `tercet status` before clients connect",
            ),
            Self::Users => ("The stored users are", "Check ACL LIST before clients connect"),
            Self::Functions => ("The function libraries are", "Check FUNCTION LIST, and load them again"),
            Self::Indexes => {
                ("The definitions of search indexes are", "Check FT._LIST, and create them again")
            }
        };
        format!("{subject} {fate}. {consequence}.")
    }
}

impl Survivors {
    /// The metadata whose partition is lost or outdated.
    pub(super) fn metadata_fates(&self) -> BTreeMap<Metadata, Fate> {
        let logs = Vec::from_iter(log::all(&self.new).map(Names::partition));
        // Shards have their numbering in the configuration, and are never a second site.
        let layout = Vec::from_iter((!self.new.is_sharded()).then(|| Names::UNSHARDED.partition()));
        let homes = [
            (Metadata::Numbering, layout.clone()),
            (Metadata::Log, logs),
            (Metadata::Role, layout),
            (Metadata::Users, vec![names::users().partition()]),
            (Metadata::Functions, vec![names::functions().partition()]),
            (Metadata::Indexes, vec![names::indexes().partition()]),
        ];
        let worst =
            |partitions: Vec<PartitionId>| partitions.into_iter().filter_map(|id| self.fate(id)).max();
        homes.into_iter().filter_map(|(metadata, partitions)| Some((metadata, worst(partitions)?))).collect()
    }

    fn fate(&self, partition: PartitionId) -> Option<Fate> {
        if self.is_lost(partition) {
            return Some(Fate::Lost);
        }
        (self.is_only_outdated(partition) || self.later_than(partition).contains(&true))
            .then_some(Fate::Outdated)
    }

    /// Returns the rows of the markers whose partitions are lost or outdated, so that they must be set again.
    /// Frontends look for expired elements and for blessed keys only if these exist.
    pub(super) fn markers(&self) -> impl Iterator<Item = Row> {
        let lost = [names::field_expiry(), names::blessings()]
            .into_iter()
            .filter(|key| self.fate(key.partition()).is_some());
        lost.map(|key| self.new_row(key, Content::string("", None)))
    }
}
