//! The shell around healing: runs the procedures over the real links, at lower priority than
//! clients.
//!
//! ```text
//! changes      watches workers and configuration; decides ring changes
//! tasks        copies, comparisons, delta syncs, collections, scrubs: what the schedule hands out
//! jobs         tells the scheduler how much of that is left, and how urgent it is
//! in_doubt     settles in-doubt writes, so that databases can be swapped
//! peers        requests over the links
//! scheduled    the same, in the steps that the scheduler gives to a job
//! ```

pub(crate) mod changes;
mod in_doubt;
mod jobs;
mod peers;
mod scheduled;
mod tasks;

/// How long a newly active frontend postpones background work. Its clients' first commands find
/// nothing in the cache, and need the workers to themselves.
pub(crate) const HEAD_START: std::time::Duration = std::time::Duration::from_secs(1);
