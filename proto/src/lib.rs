//! The gRPC messages and services between frontends and workers, and among frontends.
//!
//! The generated types stay at the edges of the program: the code that receives a message converts it at once to the
//! domain types of `tercet-common` (see [`convert`]), and refuses it if it is malformed.

mod active;
pub mod clock;
pub mod codec;
pub mod convert;
pub mod earlier;
pub mod echo;
pub mod jobs;
pub mod life;
pub mod limit;
pub mod listing;
pub mod peer;
mod sample;
pub mod scan;
mod shards;
pub mod symptom;
pub mod sync;
pub mod trace;

/// The messages and services between frontends and workers, generated from `tercet.proto`.
#[allow(clippy::all, unreachable_pub, missing_docs)]
pub mod v1 {
    tonic::include_proto!("tercet.v1");
}

/// A wrapper that nests the code generated from `frontends.proto` as deeply as its package name. That code finds [`v1`]
/// by a relative path.
mod frontends_package {
    /// The messages and the service among frontends, generated from `frontends.proto`.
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
