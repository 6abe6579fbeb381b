//! The measurements of a schema, and the conversion between the size of keys, as `maxmemory` counts it, and the space
//! that they take in PostgreSQL's files.

/// The approximate bytes that a row and its index entries take beyond the size that `tercet.size_of` gives.
pub(in crate::store) const ROW_EXTRA_BYTES: u64 = 140;
/// PostgreSQL stores a long value in chunks, whose headers and index add one part in this many.
const CHUNK_EXTRA_PARTS: u64 = 24;
/// The most bytes of indexes that one key accounts for. Anything beyond was left by keys that are gone.
const INDEX_BYTES_PER_KEY_MAX: u64 = 160;

/// A file of the keys' data. Its free space serves only rows of its own kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum Area {
    /// The rows of `tercet.entry`, with their short values.
    Rows,
    /// The values that PostgreSQL stores outside those rows.
    Values,
    /// The pieces of large values.
    Pieces,
}

impl Area {
    pub(in crate::store) const ALL: [Self; 3] = [Self::Rows, Self::Values, Self::Pieces];
}

/// The sizes of the schema's files, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct Files {
    /// Indexed by [`Area`].
    pub(in crate::store) areas: [u64; Area::ALL.len()],
    /// The indexes of `tercet.entry`.
    pub(in crate::store) indexes: u64,
    /// The logs and the small tables.
    pub(in crate::store) rest: u64,
}

impl Files {
    pub(super) fn of(&self, area: Area) -> u64 {
        self.areas[area as usize]
    }

    pub(super) fn in_areas(&self) -> u64 {
        self.areas.iter().sum()
    }

    pub(in crate::store) fn total(&self) -> u64 {
        self.in_areas() + self.indexes + self.rest
    }
}

/// The number of the clients' keys in the tables, and their size as `maxmemory` counts it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct Counted {
    pub(in crate::store) keys: u64,
    pub(in crate::store) bytes: u64,
}

impl Counted {
    /// The bytes that such keys would take in the files if no space were lost between their rows.
    pub(super) fn nominal_bytes(self) -> u64 {
        self.bytes + self.keys * ROW_EXTRA_BYTES
    }

    /// The bytes that such keys usually take in the files.
    pub(in crate::store) fn usual_bytes(self) -> u64 {
        self.nominal_bytes() + self.bytes / CHUNK_EXTRA_PARTS
    }

    /// Returns the size, as `maxmemory` counts it, at which such keys have this nominal size. `trusted_bytes` is as in
    /// [`Density::measure`].
    pub(super) fn data_bytes_in(self, nominal_bytes: u64, trusted_bytes: u64) -> u64 {
        let share = (self.bytes + trusted_bytes) as f64 / (self.nominal_bytes() + trusted_bytes) as f64;
        (nominal_bytes as f64 * share) as u64
    }
}

/// A measurement that is cheap enough to be repeated while clients write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct Sizes {
    pub(in crate::store) files: Files,
    pub(in crate::store) counted: Counted,
    /// The bytes that this process has written to the areas since it started.
    pub(in crate::store) written: u64,
}

/// The result of reading the lengths of all live rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct Survey {
    /// The bytes that the rows take, indexed by [`Area`]. That includes tombstones, Tercet's own keys, and the pages and
    /// pieces that await their deletion.
    pub(in crate::store) areas: [u64; Area::ALL.len()],
    /// The part of `areas` that belongs to the `counted` keys.
    pub(in crate::store) key_bytes: u64,
    pub(in crate::store) counted: Counted,
}

/// How much space the present kind of keys takes, according to the last [`Survey`].
///
/// Garbage has no part in it. Otherwise each eviction would leave less room for data, and so cause the next.
#[derive(Debug)]
pub(super) struct Density {
    /// The space that the keys take, as a multiple of the usual. Sorted sets, for example, have a second tree.
    factor: f64,
    /// The bytes of the indexes that no key accounts for. An index never shrinks, so only further keys can use them.
    idle_index_bytes: u64,
}

impl Density {
    pub(super) const USUAL: Self = Self { factor: 1.0, idle_index_bytes: 0 };
    /// No keys take less space than this. The shortest ones come nearest.
    pub(super) const COMPACT: Self = Self { factor: 0.65, idle_index_bytes: 0 };

    /// Derives the density from a survey. Keys that take less than `trusted_bytes` say little about later ones, so the
    /// result then stays near the usual.
    pub(super) fn measure(survey: &Survey, files: &Files, trusted_bytes: u64) -> Self {
        let index_bytes = files.indexes.min(survey.counted.keys * INDEX_BYTES_PER_KEY_MAX);
        let taken = survey.key_bytes + index_bytes + trusted_bytes;
        Self {
            factor: taken as f64 / (survey.counted.usual_bytes() + trusted_bytes) as f64,
            idle_index_bytes: files.indexes - index_bytes,
        }
    }

    pub(super) fn idle_index_bytes(&self) -> u64 {
        self.idle_index_bytes
    }

    /// Returns the bytes that the clients' keys need in the files.
    pub(super) fn key_bytes(&self, sizes: &Sizes) -> u64 {
        let estimate = (sizes.counted.usual_bytes() as f64 * self.factor) as u64;
        estimate.min(sizes.files.in_areas() + sizes.files.indexes)
    }

    /// Returns the size of the keys, as `maxmemory` counts it, that fit into files of `file_bytes` if they resemble the
    /// present ones. `trusted_bytes` is as in [`Self::measure`].
    pub(super) fn data_bytes_in(&self, file_bytes: u64, sizes: &Sizes, trusted_bytes: u64) -> u64 {
        // The indexes of a store whose limit was lowered may exceed it alone, which is no reason to evict every key.
        let usable = file_bytes - self.idle_index_bytes.min(file_bytes / 2);
        let share =
            (sizes.counted.bytes + trusted_bytes) as f64 / (self.key_bytes(sizes) + trusted_bytes) as f64;
        (usable as f64 * share.min(1.0)) as u64
    }
}
