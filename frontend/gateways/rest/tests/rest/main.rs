//! The REST gateway over real sockets.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod access;
mod disclosure;
mod harness;
mod idempotency;
mod json;
mod kv;
mod limits;
mod listing;
mod pages;
mod space;
mod stated;
mod upstash;
mod v1;
