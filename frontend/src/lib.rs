//! The controller: two gateways (RESP and REST) over one coordinator, the ring, and membership. It
//! keeps no user data.
//!
//! This crate starts the others under `frontend/`, and connects them.
//!
//! ```text
//! resp ─┐                                               ┌─ links (batches over gRPC streams)
//!       ├─▶ session ─▶ runner ─▶ coordinator ─▶ cluster ┤
//! rest ─┘                                               └─ membership (heartbeats in, ring out)
//! ```

mod lifecycle;
pub mod server;

pub use lifecycle::{RETENTION_LIFETIME, Retention, Standing, Terms};
pub use server::{ClientListeners, Frontend, Incumbent, StartError, Succession, run};
