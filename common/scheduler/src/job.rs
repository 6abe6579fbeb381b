//! The table of jobs: every kind of work that yields to interactive commands, with its claim on their time.

use std::time::Duration;

macro_rules! jobs {
    ($($job:ident = $name:literal, $weight:literal, $floor:literal, $purpose:literal;)*) => {
        /// A kind of work that yields to interactive commands.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Job { $(#[doc = $purpose] $job),* }

        impl Job {
            pub const ALL: [Self; [$($name),*].len()] = [$(Self::$job),*];

            /// The job's name for operators, and its label in metrics.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$job => $name),* }
            }

            /// One sentence that tells an operator what the job does.
            pub const fn purpose(self) -> &'static str {
                match self { $(Self::$job => $purpose),* }
            }

            /// The job's window at a share of one.
            pub(crate) const fn weight(self) -> f64 {
                match self { $(Self::$job => $weight),* }
            }

            /// The job's smallest window while it is not urgent. It is above zero, so no job starves.
            pub(crate) const fn floor(self) -> f64 {
                match self { $(Self::$job => $floor),* }
            }
        }
    };
}

jobs! {
    // The columns are the name, the weight, the floor and the purpose. Bulk work, which a client has asked for:
    BulkCommands = "bulk-commands", 2.0, 1.25, "Runs long pipelines and large commands.";
    LargeValues = "large-values", 1.0, 1.0, "Moves the pieces of large strings.";
    Backup = "backup", 1.0, 1.0, "Reads all keys for a backup, an export or a new follower.";
    SiteCopy = "site-copy", 1.0, 0.5, "Copies all keys to a second site.";
    IndexBuild = "index-build", 2.0, 1.0, "Reads the documents of a search index.";
    SpaceSurvey = "space-survey", 2.0, 1.0, "Samples the keys, to tell what takes the space.";
    // Upkeep, which the cluster does by itself:
    Checkpoint = "checkpoint", 1.0, 0.5, "Moves changes from the transaction log to their keys.";
    KeyFilters = "key-filters", 1.0, 0.5, "Lists the keys' hashes, so that a new key needs no read.";
    Copy = "copy", 1.0, 0.5, "Copies partitions to their new workers.";
    Repair = "repair", 1.0, 0.5, "Repairs copies that are damaged or have missed writes.";
    UncertainWrites = "uncertain-writes", 1.0, 0.5, "Settles the uncertain writes of earlier frontends.";
    Expiry = "expiry", 1.0, 0.5, "Deletes expired keys.";
    Collection = "collection", 1.0, 0.25, "Deletes the tombstones of deleted keys.";
    FlushedKeys = "flushed-keys", 0.5, 0.15, "Deletes the keys of flushed databases.";
    KeyCount = "key-count", 0.5, 0.5, "Estimates the number of keys, for INFO and the status.";
    PageSearch = "page-search", 0.25, 0.25, "Looks for the unused pages of large values.";
    BaseBackup = "base-backup", 0.25, 0.1, "Writes all keys to the archive.";
    FieldSearch = "field-search", 0.25, 0.1, "Looks for expiring fields and members, and for blessed keys.";
    Scrub = "scrub", 0.125, 0.05, "Checks every stored byte against its checksum.";
    Comparison = "comparison", 0.125, 0.05, "Compares the copies of each partition, as a routine.";
    RedoLog = "redo-log", 0.2, 0.1, "Moves writes from a worker's redo log to its table.";
    Journal = "journal", 0.2, 0.1, "Deletes the oldest entries of a worker's journal.";
    Purge = "purge", 0.2, 0.05, "Deletes the data that a worker no longer needs.";
    Vacuum = "vacuum", 0.5, 0.125, "Makes the room of a worker's deleted data reusable.";
}

impl Job {
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|job| job.name() == name)
    }

    /// Whether an operator may pause the job, because no guarantee and no client depends on its progress.
    pub const fn is_pausable(self) -> bool {
        matches!(self, Self::FlushedKeys | Self::Scrub | Self::Comparison)
    }

    /// Whether the job runs in the workers. All others run in the active frontends.
    pub const fn runs_in_workers(self) -> bool {
        matches!(self, Self::RedoLog | Self::Journal | Self::Purge | Self::Vacuum)
    }

    /// Whether the share grows for this job. One that can wait gains nothing from the clients' last spare millisecond.
    pub(crate) fn is_eager(self) -> bool {
        self.weight() >= 1.0
    }

    /// The time that a step should take in a window of one. A worker's step is one statement, while a frontend's has
    /// several round trips, between which other work gets its turn. A page that is listed and then read has the most.
    /// Comparisons go on for ever, so their steps set the delay of a quiet cluster.
    pub(crate) const fn step_time(self) -> Duration {
        Duration::from_millis(match self {
            _ if self.runs_in_workers() => 5,
            Self::Comparison => 15,
            Self::BaseBackup | Self::SiteCopy => 40,
            _ => 30,
        })
    }
}
