//! Decides what a resumed load does with a key, so that it undoes no write that an application has made meanwhile.

use std::collections::HashSet;

use tercet_common::UnixMillis;

use crate::progress::{NameHash, Stamps, Version};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// No run has loaded the key, so it is stored unless it exists.
    Create,
    /// The key is as this load has left it, so it is replaced.
    Replace,
    /// An earlier run has loaded the source's version. Whatever has become of it stays.
    Skip,
    /// The key has changed both at the source and in the cluster.
    Conflict,
}

pub(super) struct Resumed {
    earlier: Stamps,
    /// The keys that this run has written. It goes on to treat them as a first run would.
    claimed: HashSet<NameHash>,
}

impl Resumed {
    pub(super) fn new(earlier: Stamps) -> Self {
        Self { earlier, claimed: HashSet::new() }
    }

    pub(super) fn was_loaded(&self, name: NameHash) -> bool {
        !self.earlier.of(name).is_empty()
    }

    pub(super) fn is_claimed(&self, name: NameHash) -> bool {
        self.claimed.contains(&name)
    }

    pub(super) fn claim(&mut self, name: NameHash) {
        self.claimed.insert(name);
    }

    /// Chooses the step for a key that has the version `wanted` at the source. `read` returns its version in the
    /// cluster, and the cluster's time. It is called only if the source has changed.
    pub(super) fn step(
        &self,
        name: NameHash,
        wanted: Version,
        read: impl FnOnce() -> anyhow::Result<(Version, UnixMillis)>,
    ) -> anyhow::Result<Step> {
        Ok(match self.earlier.of(name) {
            _ if self.is_claimed(name) => Step::Replace,
            [] => Step::Create,
            [only] if only.version.is_none_or(|version| version == wanted) => Step::Skip,
            stamps if stamps.iter().any(|stamp| stamp.version.is_none()) => Step::Skip,
            stamps => {
                let (found, now) = read()?;
                let mut versions = stamps.iter().filter_map(|stamp| stamp.version);
                let is_untouched = versions.any(|version| version.explains(found, now));
                if is_untouched || found == wanted { Step::Replace } else { Step::Conflict }
            }
        })
    }
}
