//! A frontend's connections: a [`link::Link`] to each worker, and a [`peer()`] to each other frontend.

mod lane;
pub mod link;
mod outbox;
mod peer;

pub use self::peer::peer;
