//! The RESP gateway: Redis's wire format, in front of [`tercet_session`].
//!
//! ```text
//! socket ─bytes─▶ scanner ─words─▶ dispatcher ─replies, in order─▶ encode ─bytes─▶ socket
//! ```
//!
//! `server` and `unix` accept clients, `connection` serves one, and `handover` moves it to another frontend.
//! `socket` deals with clients that do not read their replies.

pub mod connection;
pub mod handover;
pub mod output;
mod push;
pub mod scanner;
pub mod server;
pub mod socket;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
pub mod unix;

pub use server::serve;
