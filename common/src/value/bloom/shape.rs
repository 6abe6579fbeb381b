//! The layers of a filter: how large each must be, and where the bits of an item lie.
//!
//! A layer has one **region** of chunks, or several if its error rate is very low. An item has one
//! chunk in each region, and one bit in each of that chunk's equal **slices**.

use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::{BloomError, CHUNK_BYTES, Damaged};
use crate::encoding::{put_number, take_number};

const CHUNK_BITS: u64 = 8 * CHUNK_BYTES as u64;
/// The most chunks in one filter, which comes to just under 32 GiB.
const CHUNKS_MAX: u64 = 1 << 28;
const LAYERS_MAX: usize = 1024;
const REGIONS_MAX: u64 = 8;
/// The most slices in a chunk, so that one region gives an error rate of no less than 2 to the minus this number. At
/// lower rates a region's fullest chunks would cause most errors, and the space of the others would be wasted.
const SLICES_MAX: u64 = 20;
/// The lowest error rate that a filter may have. The item hash of 128 bits allows no lower one.
const RATE_MIN: f64 = 1e-38;
/// The highest error rate that a filter is sized for. Above it, new items that are mistaken for known ones would
/// distort the item count.
const RATE_MAX: f64 = 0.25;
/// The fraction of its allowed error rate that a layer is sized for. The margin is needed because the real rate
/// varies with the items.
const HEADROOM: f64 = 0.7;

/// The hash of an item. Stored bits depend on it and on [`Layer::probes`], so neither may change.
#[derive(Clone, Copy)]
pub(super) struct ItemHash([u8; 16]);

impl ItemHash {
    pub(super) fn of(item: &[u8]) -> Self {
        Self(xxh3_128(item).to_le_bytes())
    }

    /// Derives from the item's hash a pseudo-random number below `end`, independent of the numbers for other seeds.
    fn draw(self, seed: u64, end: u64) -> u64 {
        let mut input = [0; 24];
        input[..16].copy_from_slice(&self.0);
        input[16..].copy_from_slice(&seed.to_le_bytes());
        xxh3_64(&input) % end
    }
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Layer {
    first_chunk: u64,
    capacity: u64,
    regions: u64,
    region_chunks: u64,
    slices: u64,
}

impl Layer {
    fn sized(first_chunk: u64, capacity: u64, rate: f64) -> Self {
        let halvings = -(rate * HEADROOM).max(RATE_MIN).log2();
        let regions = (halvings / SLICES_MAX as f64).ceil();
        let halvings = halvings / regions;
        // Uneven loads favour somewhat fewer bits than the one per halving of a plain filter.
        let slices = (0.85 * halvings).ceil() as u64;
        let loads = Vec::from_iter(1..CHUNK_BITS / slices);
        let load = loads.partition_point(|load| expected_rate(*load, slices) <= (-halvings).exp2());
        // Small layers vary the most.
        let padded = capacity.saturating_add(capacity.isqrt());
        let region_chunks = padded.div_ceil(load.max(1) as u64);
        Self { first_chunk, capacity, regions: regions as u64, region_chunks, slices }
    }

    fn end(&self) -> u64 {
        self.first_chunk + self.regions * self.region_chunks
    }

    /// Returns where the item with this hash lies in the layer: the number of its chunk in each region, with the
    /// positions of its bits in that chunk.
    pub(super) fn probes(self, hash: ItemHash) -> impl Iterator<Item = (u32, impl Iterator<Item = u16>)> {
        (0..self.regions).map(move |region| {
            let first = self.first_chunk + region * self.region_chunks;
            let (seed, width) = (first << 8, CHUNK_BITS / self.slices);
            let bit = move |slice| (slice * width + hash.draw(seed + 1 + slice, width)) as u16;
            ((first + hash.draw(seed, self.region_chunks)) as u32, (0..self.slices).map(bit))
        })
    }
}

/// The error rate of a region whose chunks hold `load` items on average, in a Poisson distribution.
fn expected_rate(load: u64, slices: u64) -> f64 {
    let stays_clear = 1.0 - 1.0 / (CHUNK_BITS / slices) as f64;
    let (mut share, mut clear, mut rate) = ((-(load as f64)).exp(), 1.0_f64, 0.0);
    for items in 1..2 * load + 64 {
        share *= load as f64 / items as f64;
        clear *= stays_clear;
        rate += share * (1.0 - clear).powi(slices as i32);
    }
    rate
}

/// The layout of a Bloom filter: its error rate, its expansion, and at least one layer. The layers' sizes are stored,
/// so the way to choose them may change between releases.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Shape {
    pub(super) error_rate: f64,
    /// The factor by which each layer's capacity exceeds the previous one's, or zero if the filter does not scale.
    pub(super) expansion: u16,
    pub(super) layers: Vec<Layer>,
}

impl Shape {
    pub(super) fn new(error_rate: f64, capacity: u64, expansion: u16) -> Result<Self, BloomError> {
        Self::without_layers(error_rate, expansion)?.with_capacity(capacity)
    }

    fn without_layers(error_rate: f64, expansion: u16) -> Result<Self, BloomError> {
        let is_valid = error_rate > 0.0 && error_rate < 1.0;
        is_valid.then_some(Self { error_rate, expansion, layers: Vec::new() }).ok_or(BloomError::OutOfRange)
    }

    pub(super) fn grown(&self) -> Result<Self, BloomError> {
        match self.expansion {
            0 => Err(BloomError::Full),
            expansion => self.clone().with_capacity(self.newest().capacity * u64::from(expansion)),
        }
    }

    /// Appends a layer for `capacity` items. The layers of a scaling filter get 1/2, 1/6, 1/12 … of its error rate.
    /// These shares add up to less than one, and shrink slowly enough for hundreds of layers.
    fn with_capacity(self, capacity: u64) -> Result<Self, BloomError> {
        let nth = self.layers.len() + 1;
        let parts = if self.expansion == 0 { 1 } else { nth * (nth + 1) };
        let layer = Layer::sized(self.chunks(), capacity, self.error_rate.min(RATE_MAX) / parts as f64);
        self.with_layer(layer)
    }

    fn with_layer(mut self, layer: Layer) -> Result<Self, BloomError> {
        let is_valid = self.layers.len() < LAYERS_MAX
            && (1..=REGIONS_MAX).contains(&layer.regions)
            && (1..=SLICES_MAX).contains(&layer.slices)
            && (1..=CHUNKS_MAX).contains(&layer.region_chunks)
            && (1..=layer.region_chunks * CHUNK_BITS).contains(&layer.capacity)
            && layer.end() <= CHUNKS_MAX;
        self.layers.push(layer);
        is_valid.then_some(self).ok_or(BloomError::OutOfRange)
    }

    pub(super) fn newest(&self) -> Layer {
        self.layers[self.layers.len() - 1]
    }

    pub(super) fn chunks(&self) -> u64 {
        self.layers.last().map_or(0, Layer::end)
    }

    pub(super) fn capacity(&self) -> u64 {
        self.layers.iter().map(|layer| layer.capacity).sum()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.error_rate.to_be_bytes());
        put_number(out, self.expansion.into());
        for layer in &self.layers {
            for number in [layer.capacity, layer.regions, layer.region_chunks, layer.slices] {
                put_number(out, number);
            }
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Damaged> {
        let (rate, mut rest) = bytes.split_first_chunk().ok_or(Damaged)?;
        let expansion = take_number(&mut rest)?.try_into().map_err(|_| Damaged)?;
        let mut shape = Self::without_layers(f64::from_be_bytes(*rate), expansion).map_err(|_| Damaged)?;
        while shape.layers.is_empty() || !rest.is_empty() {
            let mut next = || take_number(&mut rest);
            let (capacity, regions, region_chunks, slices) = (next()?, next()?, next()?, next()?);
            let layer = Layer { first_chunk: shape.chunks(), capacity, regions, region_chunks, slices };
            shape = shape.with_layer(layer).map_err(|_| Damaged)?;
        }
        Ok(shape)
    }
}
