//! A frontend's connections: a [`link::Link`] to each worker, and a [`peer::Peer`] to each other frontend.

mod echo;
mod lane;
pub mod link;
pub mod peer;
pub mod trace;
