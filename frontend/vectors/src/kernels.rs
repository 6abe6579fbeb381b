//! The inner loops, compiled for several instruction sets, of which one is chosen at run time.
//!
//! The order of the additions is fixed and none is fused, so all versions give the same bits.

use std::ops::Add;

use multiversion::multiversion;
use multiversion::target::match_target;

use crate::element::{Element, decode_bfloat16, decode_float16};

/// Independent sums: enough for several vector registers, so that no addition waits for the previous one.
const LANES: usize = 32;

#[multiversion(targets("x86_64+avx2"))]
pub(crate) fn dot_product(element: Element, a: &[u8], b: &[u8]) -> f64 {
    match element {
        Element::Float32 => sum(a, b, f32::from_le_bytes, |x, y| x * y).into(),
        Element::Float64 => sum(a, b, f64::from_le_bytes, |x, y| x * y),
        Element::Float16 => sum(a, b, decode_float16, |x, y| x * y).into(),
        Element::BFloat16 => sum(a, b, decode_bfloat16, |x, y| x * y).into(),
    }
}

#[multiversion(targets("x86_64+avx2"))]
pub(crate) fn squared_distance(element: Element, a: &[u8], b: &[u8]) -> f64 {
    match element {
        Element::Float32 => sum(a, b, f32::from_le_bytes, |x, y| (x - y) * (x - y)).into(),
        Element::Float64 => sum(a, b, f64::from_le_bytes, |x, y| (x - y) * (x - y)),
        Element::Float16 => sum(a, b, decode_float16, |x, y| (x - y) * (x - y)).into(),
        Element::BFloat16 => sum(a, b, decode_bfloat16, |x, y| (x - y) * (x - y)).into(),
    }
}

/// Asks the processor to load the bytes into its cache, without waiting for them.
#[multiversion(targets("x86_64+avx2"))]
pub(crate) fn prefetch(bytes: &[u8]) {
    match_target! {
        "x86_64+avx2" => {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            for line in bytes.chunks(64) {
                _mm_prefetch::<_MM_HINT_T0>(line.as_ptr().cast());
            }
        },
        _ => { _ = bytes },
    }
}

/// The sum of `term` over the pairs of components.
#[inline(always)]
fn sum<const SIZE: usize, T: Copy + Default + Add<Output = T>>(
    a: &[u8],
    b: &[u8],
    decode: impl Fn([u8; SIZE]) -> T,
    term: impl Fn(T, T) -> T,
) -> T {
    assert_eq!(a.len(), b.len(), "the vectors are of one space");
    let (a_blocks, a_rest) = a.as_chunks::<SIZE>().0.as_chunks::<LANES>();
    let (b_blocks, b_rest) = b.as_chunks::<SIZE>().0.as_chunks::<LANES>();
    let mut sums = [T::default(); LANES];
    for (a, b) in a_blocks.iter().zip(b_blocks) {
        for lane in 0..LANES {
            sums[lane] = sums[lane] + term(decode(a[lane]), decode(b[lane]));
        }
    }
    a_rest.iter().zip(b_rest).fold(total(&sums), |sum, (a, b)| sum + term(decode(*a), decode(*b)))
}

/// Not inlined, because the compiler would then narrow the loop above to suit these additions.
#[inline(never)]
fn total<T: Copy + Add<Output = T>>(sums: &[T; LANES]) -> T {
    let mut sums = *sums;
    for width in [16, 8, 4, 2, 1] {
        for lane in 0..width {
            sums[lane] = sums[lane] + sums[lane + width];
        }
    }
    sums[0]
}
