//! The inner loops. On x86-64 they use AVX2 if the processor has it; SSE2 and ARM's NEON need no check.
//!
//! The order of the additions is fixed and none is fused, so all versions give the same bits.

use std::array;
use std::ops::{Add, Mul, Sub};

use multiversion::multiversion;

use crate::element::{Element, decode_bfloat16, decode_float16};

/// Independent sums for each row, which the compiler keeps in vector registers.
const LANES: usize = 16;

/// What is summed over the pairs of components.
#[derive(Clone, Copy)]
pub(crate) enum Term {
    Product,
    SquaredDifference,
}

trait Float: Copy + Default + Into<f64> + Add<Output = Self> + Sub<Output = Self> + Mul<Output = Self> {}

impl Float for f32 {}
impl Float for f64 {}

/// Compares a vector with each of the rows, which have its length.
#[multiversion(targets("x86_64+avx2"))]
pub(crate) fn compare<const ROWS: usize>(
    term: Term,
    element: Element,
    vector: &[u8],
    rows: [&[u8]; ROWS],
) -> [f64; ROWS] {
    match element {
        Element::Float32 => compare_as(f32::from_le_bytes, term, vector, rows),
        Element::Float64 => compare_as(f64::from_le_bytes, term, vector, rows),
        Element::Float16 => compare_as(decode_float16, term, vector, rows),
        Element::BFloat16 => compare_as(decode_bfloat16, term, vector, rows),
    }
}

#[inline(always)]
fn compare_as<const ROWS: usize, const SIZE: usize, T: Float>(
    decode: impl Fn([u8; SIZE]) -> T,
    term: Term,
    vector: &[u8],
    rows: [&[u8]; ROWS],
) -> [f64; ROWS] {
    match term {
        Term::Product => sums(decode, |x, y| x * y, vector, rows),
        Term::SquaredDifference => sums(decode, |x, y| (x - y) * (x - y), vector, rows),
    }
}

#[inline(always)]
fn sums<const ROWS: usize, const SIZE: usize, T: Float>(
    decode: impl Fn([u8; SIZE]) -> T,
    term: impl Fn(T, T) -> T,
    vector: &[u8],
    rows: [&[u8]; ROWS],
) -> [f64; ROWS] {
    let (blocks, rest) = split::<SIZE>(vector);
    let rows: [_; ROWS] = array::from_fn(|row| split::<SIZE>(&rows[row][..vector.len()]));
    let mut lanes = [[T::default(); LANES]; ROWS];
    for (position, block) in blocks.iter().enumerate() {
        for (lanes, (row, _)) in lanes.iter_mut().zip(&rows) {
            // Copies cannot overlap, which the compiler must know to vectorize.
            let (row, mut next) = (row[position], *lanes);
            for lane in 0..LANES {
                next[lane] = next[lane] + term(decode(block[lane]), decode(row[lane]));
            }
            *lanes = next;
        }
    }
    let mut sums = totals(&lanes);
    for (position, component) in rest.iter().enumerate() {
        for (sum, (_, row)) in sums.iter_mut().zip(&rows) {
            *sum = *sum + term(decode(*component), decode(row[position]));
        }
    }
    sums.map(T::into)
}

/// Whole blocks of components, and the remaining components.
#[inline(always)]
fn split<const SIZE: usize>(bytes: &[u8]) -> (&[[[u8; SIZE]; LANES]], &[[u8; SIZE]]) {
    bytes.as_chunks().0.as_chunks()
}

/// Not inlined, so that the compiler vectorizes the main loop without regard to these additions.
#[inline(never)]
fn totals<const ROWS: usize, T: Float>(lanes: &[[T; LANES]; ROWS]) -> [T; ROWS] {
    array::from_fn(|row| {
        let mut sums = [T::default(); 4];
        for quad in lanes[row].as_chunks::<4>().0 {
            for lane in 0..4 {
                sums[lane] = sums[lane] + quad[lane];
            }
        }
        (sums[0] + sums[2]) + (sums[1] + sums[3])
    })
}
