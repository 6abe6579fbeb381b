//! The gRPC services between frontend and workers.
//!
//! Generated types stay at the edges: shells turn them into the domain types of `tercet-common` at
//! once (see [`convert`]), and malformed ones are refused there.

mod active;
pub mod clock;
pub mod codec;
pub mod convert;
pub mod echo;
pub mod life;
pub mod listing;
pub mod peer;
mod shards;
pub mod symptom;
pub mod sync;
pub mod trace;

/// Generated from `tercet.proto`.
#[allow(clippy::all, unreachable_pub, missing_docs)]
pub mod v1 {
    tonic::include_proto!("tercet.v1");
}

/// Nested like the package's name, which is how the generated code finds [`v1`].
mod frontends_package {
    /// Generated from `frontends.proto`.
    #[allow(clippy::all, unreachable_pub, missing_docs)]
    pub mod v1 {
        tonic::include_proto!("tercet.frontends.v1");
    }
}
pub use self::frontends_package::v1 as frontends;

/// The largest gRPC message either side accepts or sends: Redis's largest value (512 MiB) and room
/// for the rest of a batch.
pub const MESSAGE_BYTES_MAX: usize = (512 + 16) * 1024 * 1024;
/// A sender closes a batch once it holds this many bytes; one request alone may be larger.
pub const BATCH_BYTES_TARGET: usize = 4 * 1024 * 1024;
/// The most requests or replies in one batch.
pub const BATCH_LEN_MAX: usize = 4_096;
