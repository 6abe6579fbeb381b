//! Runs the target named by `FUZZ_TARGET` under libFuzzer.

#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::{Corpus, fuzz_target};
use tercet_fuzz::{TARGETS, Target};

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let wanted = std::env::var("FUZZ_TARGET").unwrap_or_default();
    TARGETS.iter().find(|(name, _)| *name == wanted).expect("FUZZ_TARGET names a target").1
});

fuzz_target!(|input: &[u8]| -> Corpus {
    if TARGET(input) == tercet_fuzz::Corpus::Keep { Corpus::Keep } else { Corpus::Reject }
});
