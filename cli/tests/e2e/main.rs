//! Tercet from outside: the real binary with real PostgreSQL, spoken to by stock clients, raw bytes
//! and HTTP.
//!
//! One test binary, so that two clusters serve most of it: see [`support::shared`]. Tests that must end, start or
//! configure a cluster of their own make one. Those and other slow tests are ignored by default: see docs/testing.md.
//!
//! No test sleeps for an event: it waits for what a client can see, with a deadline that is only there to end a run
//! that would otherwise hang.

mod architecture;
mod archive;
mod bloom;
mod changes;
mod collections;
mod commands;
mod configuration;
mod damage;
mod dashboards;
mod databases;
mod differential;
mod expiry;
mod failures;
mod followers;
mod frontends;
mod healing;
mod health;
mod hostile;
mod image;
mod jobs;
mod json;
mod large;
mod libraries;
mod lifecycle;
mod listing;
mod messaging;
mod metrics;
mod newcomer;
mod operating;
mod other_users;
mod pages;
mod readme;
mod recovery;
mod repeats;
mod rest;
mod roles;
mod scripts;
mod scrub;
mod search;
mod secrecy;
mod serve;
mod shards;
mod shards_archive;
mod shards_resp;
mod shards_rest;
mod sites;
mod space;
mod starting;
mod streams;
mod support;
mod timeouts;
mod tls;
mod tools;
mod traces;
mod transactions;
mod unix_sockets;
mod upgrade;
