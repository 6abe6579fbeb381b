//! The fuzz targets as plain functions, so that `cargo test` compiles them and runs their seeds.

mod store;
mod targets;

pub use targets::TARGETS;

/// A fuzz target: a function that runs one input, and panics if it shows a bug.
pub type Target = fn(&[u8]) -> Corpus;

/// A fuzz target's verdict on whether its input should stay in the fuzzer's corpus, to be mutated further.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Corpus {
    Keep,
    Reject,
}
