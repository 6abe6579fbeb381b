//! Sends the same random commands to a real Redis and to Tercet, and checks that their replies are equal.
//!
//! ```text
//!              ┌─▶ a private redis-server ──────────────────▶ reply ─┐
//! grammar ─▶ command                                                 ├─▶ equal? ─no─▶ a deliberate difference? ─no─▶ report
//!              └─▶ Tercet: over an engine in memory, or a cluster ──▶ reply ─┘
//! ```
//!
//! The commands ([`grammar`]) are all that work on keys and values, with arguments that are often
//! wrong: few keys, so that commands meet each other's values; numbers at the ends of their ranges;
//! options that exclude one another. Where Tercet departs on purpose, [`differences`] says so and
//! why; nothing else may differ. From time to time everything that both hold is compared, and both
//! begin again empty.
//!
//! Commands are sent alone, in pipelines, between MULTI and EXEC, and from scripts, over RESP2 and
//! RESP3, in several databases. A second client watches and tracks the keys of some. Some rounds
//! start with large values, and others have several clients that block and wake each other.
//! [`cases`] checks recorded replies instead, and needs no Redis.
//!
//! [`behaviour`] varies the client instead of the commands: when it reads, how it closes, and by which
//! route it connects.

pub mod behaviour;
pub mod cases;
pub mod comparison;
pub mod differences;
pub mod examples;
pub mod generator;
pub mod grammar;
pub mod run;
pub mod tercet;

pub use run::{Options, Report, run};
