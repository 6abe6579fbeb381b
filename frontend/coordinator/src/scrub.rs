//! The answers to an operator who orders the scrub of a partition.

use std::collections::BTreeMap;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use tercet_common::WorkerId;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum ScrubState {
    /// Or waiting for other healing.
    Running,
    /// It goes on by itself once the reason has passed.
    Blocked {
        reason: String,
    },
    Done(Findings),
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Findings {
    /// Each was read on all its replicas.
    pub rows: u64,
    /// Damaged copies and holes.
    pub found: BTreeMap<WorkerId, u64>,
    /// Those that could not be repaired.
    pub left: u64,
}

impl AddAssign for Findings {
    fn add_assign(&mut self, more: Self) {
        self.rows += more.rows;
        self.left += more.left;
        for (worker, count) in more.found {
            *self.found.entry(worker).or_default() += count;
        }
    }
}
