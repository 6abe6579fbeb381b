//! Limits on the time and the memory of one query.

use crate::Result;
use crate::errors::{TIMEOUT, check_limit};

/// A step takes about as long as visiting one document, so this is some tens of microseconds.
const STEPS_PER_CHECK: usize = 2048;
/// Scanning or copying this many bytes counts as a step.
const BYTES_PER_STEP: usize = 64;
/// All that a query allocates for sets of documents, rows and its reply.
const BYTES_MAX: usize = if cfg!(test) { 1 << 24 } else { 1 << 30 };

pub(crate) struct Budget<'a> {
    stop: &'a mut dyn FnMut() -> bool,
    /// Since the last call of `stop`.
    steps: usize,
    bytes: usize,
}

impl<'a> Budget<'a> {
    /// For a query that has allocated `bytes` so far.
    pub(crate) fn new(stop: &'a mut dyn FnMut() -> bool, bytes: usize) -> Self {
        Self { stop, steps: 0, bytes }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// For work that counts its own steps.
    pub(crate) fn stop(&mut self) -> &mut dyn FnMut() -> bool {
        self.stop
    }

    /// To be called before the work, so that a caller who counts the checks can stop it in time.
    #[inline]
    pub(crate) fn step(&mut self, steps: usize) -> Result<()> {
        self.steps += steps;
        while self.steps >= STEPS_PER_CHECK {
            self.steps -= STEPS_PER_CHECK;
            if (self.stop)() {
                return Err(TIMEOUT);
            }
        }
        Ok(())
    }

    pub(crate) fn scan(&mut self, bytes: usize) -> Result<()> {
        self.step(1 + bytes / BYTES_PER_STEP)
    }

    pub(crate) fn free(&mut self, bytes: usize) {
        self.bytes -= bytes;
    }

    pub(crate) fn allocate(&mut self, bytes: usize) -> Result<()> {
        self.bytes = self.bytes.saturating_add(bytes);
        check_memory(self.bytes)?;
        self.scan(bytes)
    }
}

pub(crate) fn check_memory(bytes: usize) -> Result<()> {
    check_limit(bytes, BYTES_MAX, "bytes of memory for one query")
}
