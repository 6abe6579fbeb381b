//! The shell around healing: runs the procedures over the real links, at lower priority than
//! clients.
//!
//! ```text
//! changes      watches workers and configuration; decides ring changes
//! tasks        copies for newcomers, comparisons, delta syncs, collections: what the schedule hands out
//! peers        requests over the links, with a throttle
//! ```

pub(crate) mod changes;
mod peers;
mod tasks;
