use proptest::test_runner::{Config, RngSeed};

pub(crate) fn cases(count: u32) -> Config {
    Config { rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..Config::with_cases(count) }
}
