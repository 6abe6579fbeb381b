//! Golden exchanges: bytes in, bytes out, over a pipe in memory and over TCP.

mod blocking;
mod cluster;
mod commands;
mod eviction;
mod hostile;
mod introspection;
mod json;
mod page;
mod pipelining;
mod pubsub;
mod receipts;
mod replay;
mod saving;
mod scripts;
mod search;
mod server;
mod sessions;
mod shards;
mod squashing;
mod support;
mod tls;
mod tracking;
mod transactions;
mod users;
mod values;
