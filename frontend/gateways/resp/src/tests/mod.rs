//! Tests that send bytes to the gateway and compare the bytes that come back, over an in-memory pipe or over
//! TCP.

mod blocking;
mod caches;
mod certificates;
mod cluster;
mod commands;
mod database_rules;
mod eviction;
mod hostile;
mod introspection;
mod json;
mod memory;
mod multiplexing;
mod names;
mod order;
mod page;
mod pipelining;
mod psync;
mod pubsub;
mod receipts;
mod replay;
mod reruns;
mod roles;
mod saving;
mod scouting;
mod scripts;
mod search;
mod sending;
mod sentinel;
mod server;
mod sessions;
mod shards;
mod squashing;
mod support;
mod syntax;
mod tls;
mod tracking;
mod transactions;
mod unix;
mod users;
mod values;
mod waits;

/// Makes an empty cluster a follower. The frame has the kind BEGIN, the cursor `c` and the source `source`.
const BEGIN_COPY: &str = r#"FOLLOW TAKE "\x08\x01\x1a\x01c\x32\x06source""#;
