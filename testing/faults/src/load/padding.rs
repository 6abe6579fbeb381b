//! Large values. Clients pad what they write to some keys, and strip the padding from
//! replies. Histories stay short, and every byte is still checked.

use std::borrow::Cow;
use std::sync::LazyLock;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::keys::is_large;

/// The lengths of padding in bytes, from a few pages to many.
const LENGTHS: [usize; 5] = [100_000, 1_200_000, 2 << 20, 4 << 20, 8 << 20];

/// Bytes that no value has, in an order that cannot be compressed.
static PADDING: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut rng = StdRng::seed_from_u64(0);
    let words = (0..LENGTHS[4] / 8).map(|_| (rng.random::<u64>() | 0x8080_8080_8080_8080).to_le_bytes());
    words.collect::<Vec<_>>().into_flattened()
});

/// Makes the padding ahead of its first use, where the time would count as a stall.
pub(super) fn prepare() {
    LazyLock::force(&PADDING);
}

/// A key's padding. It is the same for all its values, so it can be subtracted from lengths too.
fn padding(key: &str) -> &'static [u8] {
    if !is_large(key) {
        return &[];
    }
    let sum: usize = key.bytes().map(usize::from).sum();
    &PADDING[..LENGTHS[sum % LENGTHS.len()]]
}

pub(super) fn add<'a>(value: &'a [u8], key: &str) -> Cow<'a, [u8]> {
    match padding(key) {
        [] => value.into(),
        padding => [value, padding].concat().into(),
    }
}

/// The value without its padding; what was appended to it stays. `None`: the padding is not what
/// was written.
pub(super) fn remove<'a>(bytes: &'a [u8], key: &str) -> Option<Cow<'a, [u8]>> {
    let Some(at) = bytes.iter().position(|byte| !byte.is_ascii()) else { return Some(bytes.into()) };
    let (value, rest) = bytes.split_at(at);
    let tail = rest.strip_prefix(padding(key))?;
    tail.is_ascii().then(|| [value, tail].concat().into())
}

/// A value's length without its padding.
pub(super) fn remove_length(length: i64, key: &str) -> i64 {
    let padding = padding(key).len() as i64;
    if length >= padding { length - padding } else { length }
}
