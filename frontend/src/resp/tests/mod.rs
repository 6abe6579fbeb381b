//! Golden exchanges: bytes in, bytes out, over a pipe in memory and over TCP.

mod blocking;
mod commands;
mod dialogue;
mod hostile;
mod introspection;
mod page;
mod pipelining;
mod pubsub;
mod replay;
mod scripts;
mod server;
mod sessions;
pub(crate) mod support;
mod tls;
mod tracking;
mod transactions;
mod users;
mod values;
