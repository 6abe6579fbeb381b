//! The edits that commands make to a value, as the transaction log stores them.
//!
//! An edit is a record ([`crate::encoding`]) that puts or removes an element. Behind [`RANGE`], the
//! record holds the first and the last key of a removed range instead. Replaying edits in order
//! gives the same value however many of them it has had already.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::{Collection, Damaged};
use crate::encoding::{Record, put_record, record_len, take_record};
use crate::pages::{Pair, records_len};

/// The prefix of an edit that removes a range. It encodes the number zero in two bytes, which no record begins with.
const RANGE: &[u8] = &[0x80, 0];
/// The most bytes of a value's edits that are logged. If the edits are longer, the changed pages are stored instead.
pub const EDITS_BYTES_MAX: usize = 1024 * 1024;
/// The number of replayed edits whose pages are loaded together.
const REPLAYED_AT_ONCE: usize = 256;

static RECORDS_LONG_EDITS: AtomicBool = AtomicBool::new(false);

/// Makes this process record edits beyond [`EDITS_BYTES_MAX`] too, because an archive has no pages. It
/// applies to the values that are opened or settled afterwards.
pub fn record_long_edits() {
    RECORDS_LONG_EDITS.store(true, Ordering::Relaxed);
}

/// Uniquely identifies one state of one value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct State(u64);

impl State {
    pub(super) fn new() -> Self {
        static LAST: AtomicU64 = AtomicU64::new(0);
        Self(LAST.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

/// The edits made to a value since an earlier state of it. All `Edits` compare equal, since they are not part of a
/// value's content.
#[derive(Clone, Default, Debug)]
pub(super) struct Edits {
    /// The state of the value that the edits start from. `None` for a new value, whose edits are only counted.
    pub(super) since: Option<State>,
    /// The buffer whose first `len` bytes are the encoded edits. Clones share it, because each command of a script
    /// works on a clone.
    buffer: Option<Arc<Mutex<Vec<u8>>>>,
    pub(super) len: usize,
    /// The most bytes of edits that are recorded. Beyond this length, edits are only counted.
    len_max: u32,
}

impl Edits {
    pub(super) fn since(state: State) -> Self {
        let len_max =
            if RECORDS_LONG_EDITS.load(Ordering::Relaxed) { 1 << 30 } else { EDITS_BYTES_MAX as u32 };
        Self { since: Some(state), buffer: None, len: 0, len_max }
    }

    pub(super) fn put(&mut self, name: &[u8], data: &[u8]) {
        self.push(&[], name, Some(data));
    }

    /// Records a put for each of these names with its data.
    pub(super) fn put_all(&mut self, puts: &[Pair<'_>]) {
        self.record(records_len(puts), |buffer| {
            puts.iter().for_each(|(name, data)| put_record(buffer, name, Some(data)));
        });
    }

    pub(super) fn remove(&mut self, name: &[u8]) {
        self.push(&[], name, None);
    }

    pub(super) fn remove_range(&mut self, first: &[u8], last: &[u8]) {
        self.push(RANGE, first, Some(last));
    }

    /// Adds already encoded edits, which were made to another copy of the value, to this record. Fails if they
    /// cannot be parsed.
    pub(super) fn append(&mut self, edits: &[u8]) -> Result<(), Damaged> {
        for edit in parse(edits) {
            match edit? {
                Edit::Element(name, data) => self.push(&[], name, data),
                Edit::Range(first, last) => self.remove_range(first, last),
            }
        }
        Ok(())
    }

    fn push(&mut self, prefix: &[u8], name: &[u8], data: Option<&[u8]>) {
        self.record(prefix.len() + record_len(name, data.unwrap_or_default()), |buffer| {
            buffer.extend_from_slice(prefix);
            put_record(buffer, name, data);
        });
    }

    /// Counts `len` bytes of edits. If they are to be recorded, `write` must append exactly that many.
    fn record(&mut self, len: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.len;
        self.len += len;
        if self.since.is_none() || self.len > self.len_max as usize {
            return;
        }
        let append = |buffer: &mut Vec<u8>| {
            buffer.reserve(len);
            write(buffer);
        };
        let mut own = match self.buffer.as_ref().map(|shared| shared.lock()) {
            Some(mut shared) if shared.len() == start => return append(&mut shared),
            // Another clone has appended edits of its own.
            Some(shared) => shared[..start].to_vec(),
            None => Vec::new(),
        };
        append(&mut own);
        self.buffer = Some(Arc::new(own.into()));
    }

    /// Returns the encoded edits, or `None` if they were not recorded because the value is new or they are too long.
    pub(super) fn into_bytes(self) -> Option<Vec<u8>> {
        self.since.filter(|_| self.len <= self.len_max as usize)?;
        let take = |buffer| {
            Arc::try_unwrap(buffer)
                .map_or_else(|shared: Arc<Mutex<Vec<u8>>>| shared.lock().clone(), Mutex::into_inner)
        };
        let mut bytes = self.buffer.map_or_default(take);
        bytes.truncate(self.len);
        Some(bytes)
    }
}

impl PartialEq for Edits {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

#[derive(Clone, Copy)]
pub(super) enum Edit<'a> {
    /// A name with its new data, or with `None` for a removal.
    Element(&'a [u8], Option<&'a [u8]>),
    /// The first and the last key of a removed range.
    Range(&'a [u8], &'a [u8]),
}

/// Iterates over encoded edits. The caller must stop at the first error, since the items after it are meaningless.
pub(super) fn parse(mut edits: &[u8]) -> impl Iterator<Item = Result<Edit<'_>, Damaged>> {
    std::iter::from_fn(move || (!edits.is_empty()).then(|| take_edit(&mut edits)))
}

fn take_edit<'a>(edits: &mut &'a [u8]) -> Result<Edit<'a>, Damaged> {
    let range = edits.strip_prefix(RANGE);
    *edits = range.unwrap_or(*edits);
    let (name, data) = take_record(edits)?;
    Ok(if range.is_some() { Edit::Range(name, data.ok_or(Damaged)?) } else { Edit::Element(name, data) })
}

/// Replays edits, without recording them again.
pub(super) fn apply(collection: &mut dyn Collection, edits: &[u8]) -> Result<(), Damaged> {
    let mut run = Vec::new();
    for edit in parse(edits) {
        match edit? {
            Edit::Element(name, data) => run.push((name, data)),
            Edit::Range(first, last) => {
                apply_run(collection, &mut run)?;
                collection.drop_range(first, last)?;
            }
        }
        if run.len() == REPLAYED_AT_ONCE {
            apply_run(collection, &mut run)?;
        }
    }
    apply_run(collection, &mut run)
}

fn apply_run(collection: &mut dyn Collection, run: &mut Vec<Record<'_>>) -> Result<(), Damaged> {
    collection.prefetch_edits(run);
    for (name, data) in run.drain(..) {
        match data {
            Some(data) => collection.put(name, data)?,
            None => collection.drop(name),
        }
    }
    Ok(())
}
