//! The random numbers of a simulation, all of which follow from its seed.

use std::time::Duration;

use parking_lot::Mutex;
use rand::distr::uniform::{SampleRange, SampleUniform};
use rand::rngs::Xoshiro256PlusPlus as Generator;
use rand::{Rng, RngExt, SeedableRng};

/// Two random generators: one for the simulation's own choices, and one for the bytes that programs ask the system for.
/// They are separate so that a seed keeps its scenario when the product changes.
static GENERATORS: Mutex<Option<[Generator; 2]>> = Mutex::new(None);

pub(super) fn seed(seed: u64) {
    *GENERATORS.lock() = Some([seed, !seed].map(Generator::seed_from_u64));
}

fn with<T>(draw: impl FnOnce(&mut [Generator; 2]) -> T) -> T {
    draw(GENERATORS.lock().as_mut().expect("a seed"))
}

pub(super) fn fill(bytes: &mut [u8]) {
    with(|[_, system]| system.fill_bytes(bytes));
}

pub(crate) fn within<T: SampleUniform>(range: impl SampleRange<T>) -> T {
    with(|[own, _]| own.random_range(range))
}

pub(crate) fn chance(probability: f64) -> bool {
    with(|[own, _]| own.random_bool(probability))
}

pub(crate) fn pick<T: Clone>(choices: &[T]) -> T {
    choices[within(0..choices.len())].clone()
}

/// Draws a duration between `least` and `most` milliseconds. Each order of magnitude is as likely as the next.
pub(crate) fn millis(least: f64, most: f64) -> Duration {
    Duration::from_secs_f64(within(least.ln()..=most.ln()).exp() / 1000.0)
}
