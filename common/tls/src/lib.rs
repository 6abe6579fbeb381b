//! TLS for every connection that Tercet accepts or makes. The operator's view is `docs/security.md#tls`.
//!
//! A [`Tls`] holds the certificates of one side and reloads them when their files change. A
//! [`Listener`] and [`connect`] take an optional `Tls` and yield a [`Stream`], so the code above
//! them is the same with and without TLS.

pub mod authority;
mod files;
pub mod grpc;
mod listener;
mod names;
mod provider;
mod stream;
mod tls;
mod verify;

pub use files::{FileError, Files, Identity};
pub use listener::{Accepted, HANDSHAKE_RECORD, Listener, ProbeAnswer, canonical, handshake};
pub use names::{CertifiedNames, NameField};
pub use provider::{install_provider, provider};
pub use stream::{Stream, connect};
pub use tls::{Mode, Tls};
pub use verify::Verify;
