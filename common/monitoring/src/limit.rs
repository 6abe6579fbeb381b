//! A sole worker's report on `database-bytes-max`, from which its frontend derives the limit on the data, and how long
//! writers wait.

use std::time::Duration;

/// The state of a database whose tables have a limit on their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LimitReport {
    /// The size of the keys in the tables, as `maxmemory` counts it.
    pub data_bytes: u64,
    /// The value of `data_bytes` at which the tables are full, if further keys resemble the present ones. It is not 0.
    pub data_bytes_max: u64,
    /// The value of `data_bytes` from which a store that may evict does so. It is lower, because the rows of evicted keys
    /// need room until a vacuum has removed them. It is not 0.
    pub cache_bytes_max: u64,
    /// The pause that writers must make for each kibibyte, so that the room lasts until the running vacuum ends.
    pub pause: Duration,
    pub held: HeldWrites,
    /// Whether waiting for a vacuum is futile, as beside an old snapshot. The `held` writes are then refused.
    pub is_blocked: bool,
}

/// The writes for which the tables have no room until a vacuum has removed dead rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum HeldWrites {
    #[default]
    None,
    /// The writes that may add data.
    Growing,
    All,
}

impl LimitReport {
    /// Whether the live data has reached its limit, so that no vacuum can make room for more.
    pub fn is_full(&self) -> bool {
        self.data_bytes >= self.data_bytes_max
    }

    /// The writes that have to wait for a vacuum.
    pub fn waiting(&self) -> HeldWrites {
        if self.is_blocked { HeldWrites::None } else { self.held }
    }

    /// The writes that are refused because no vacuum can make room for them.
    pub fn refused(&self) -> HeldWrites {
        if self.is_blocked { self.held } else { HeldWrites::None }
    }

    /// Whether writers are slowed down or wait, because vacuums do not keep up with them.
    pub fn is_behind(&self) -> bool {
        !self.pause.is_zero() || self.waiting() != HeldWrites::None
    }

    /// Whether the data must not grow, and waiting for a vacuum would not change that.
    pub fn is_short(&self) -> bool {
        self.is_full() || self.refused() != HeldWrites::None
    }
}
