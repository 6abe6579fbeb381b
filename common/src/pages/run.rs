//! Runs code that works on trees, and interrupts it if it cannot go on.
//!
//! An interruption unwinds the stack, so the code must work on clones that its caller can drop. It
//! is no panic: the panic hook is not called.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use super::Missed;
use crate::memory::{Headroom, OUT_OF_MEMORY};
use crate::value::Damaged;

/// The work that an inline run may do, in records visited: a few milliseconds.
const INLINE_WORK_MAX: usize = 50_000;
/// The work between two looks at the memory of a blocking run, in records visited.
const UNCHECKED_WORK_MAX: usize = 16_384;

/// Why a run did not finish.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Interrupt {
    /// The run needs a page that is not in memory, or has too much work. Only [`inline`] returns this, and the run must
    /// be repeated with [`blocking`].
    #[error("the command needs a thread of its own")]
    WouldBlock,
    #[error("a page could not be read or written")]
    Unavailable,
    /// The run has outgrown the memory that is left. Only [`blocking_within`] returns this.
    #[error("{OUT_OF_MEMORY}")]
    OutOfMemory,
    #[error(transparent)]
    Damaged(#[from] Damaged),
}

#[derive(Clone, Copy)]
enum Mode {
    Inline { work_left: usize, takes_hints: bool },
    Blocking { misses: usize },
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::Blocking { misses: 0 }) };
    /// The headroom that binds the present blocking run, with the resident size at which that run began.
    static BOUND: RefCell<Option<(Headroom, usize)>> = const { RefCell::new(None) };
    static UNCHECKED_WORK: Cell<usize> = const { Cell::new(0) };
}

/// Runs `work` on a thread that must not block, such as one of the async runtime's. If `work` misses a page or takes
/// long, its stack is unwound and [`Interrupt::WouldBlock`] is returned.
pub fn inline<T>(work: impl FnOnce() -> T) -> Result<T, Interrupt> {
    inline_naming_misses(false, work).map_err(|(reason, _)| reason)
}

/// Runs `work` like [`inline`]. If it stops at nodes that are not in memory, the error has them, unless they are large or memory is short.
///
/// A run that `takes_hints` stops at a prefetch already, and so names all nodes that the prefetch would read at once. That
/// walks each tree twice, which pays only after a miss.
pub fn inline_naming_misses<T>(
    takes_hints: bool,
    work: impl FnOnce() -> T,
) -> Result<T, (Interrupt, Option<Missed>)> {
    run(Mode::Inline { work_left: INLINE_WORK_MAX, takes_hints }, work)
}

/// Runs `work` on a thread that may wait for pages to be read. If a page is unavailable or damaged, the stack of `work`
/// is unwound and the reason is returned.
pub fn blocking<T>(work: impl FnOnce() -> T) -> Result<T, Interrupt> {
    run_bound(None, work)
}

/// Runs `work` like [`blocking`], but interrupts it once the process has grown by more than `headroom` allows. It suits
/// work whose result may be as large as a collection.
pub fn blocking_within<T>(headroom: &Headroom, work: impl FnOnce() -> T) -> Result<T, Interrupt> {
    run_bound(Some((headroom.clone(), headroom.resident())), work)
}

fn run_bound<T>(bound: Option<(Headroom, usize)>, work: impl FnOnce() -> T) -> Result<T, Interrupt> {
    /// Restores the bound of the enclosing run, also after a panic, since the thread is used again.
    struct Outer(Option<(Headroom, usize)>);

    impl Drop for Outer {
        fn drop(&mut self) {
            BOUND.set(self.0.take());
        }
    }

    let _outer = Outer(BOUND.replace(bound));
    UNCHECKED_WORK.set(0);
    run(Mode::Blocking { misses: 0 }, work).map_err(|(reason, _)| reason)
}

/// Runs `work` within a run, and returns an error if it meets damage, so that the enclosing run can go on. Other
/// interruptions unwind further.
pub fn catch_damage<T>(work: impl FnOnce() -> T) -> Result<T, Damaged> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|payload| match payload.downcast_ref() {
        Some(Interrupt::Damaged(damaged)) => *damaged,
        _ => resume_unwind(payload),
    })
}

fn run<T>(mode: Mode, work: impl FnOnce() -> T) -> Result<T, (Interrupt, Option<Missed>)> {
    let outer = MODE.replace(mode);
    let result = catch_unwind(AssertUnwindSafe(work));
    MODE.set(outer);
    result.map_err(|payload| match payload.downcast::<Missed>() {
        Ok(missed) => (Interrupt::WouldBlock, Some(*missed).filter(Missed::may_be_read_apart)),
        Err(other) => (*other.downcast().unwrap_or_else(|panic| resume_unwind(panic)), None),
    })
}

#[cold]
pub(super) fn interrupt(reason: Interrupt) -> ! {
    resume_unwind(Box::new(reason))
}

/// Charges an inline run for work that takes as long as visiting this many records, and interrupts the run if that
/// exceeds its allowance. A run of [`blocking_within`] has its memory checked instead.
pub fn spend(records: usize) {
    if let Mode::Inline { work_left, takes_hints } = MODE.get() {
        let work_left = work_left.checked_sub(records).unwrap_or_else(|| interrupt(Interrupt::WouldBlock));
        MODE.set(Mode::Inline { work_left, takes_hints });
    } else {
        UNCHECKED_WORK.set(UNCHECKED_WORK.get().saturating_add(records));
        if UNCHECKED_WORK.get() >= UNCHECKED_WORK_MAX {
            check_memory();
        }
    }
}

#[cold]
fn check_memory() {
    UNCHECKED_WORK.set(0);
    let is_over = |(headroom, before): &(Headroom, usize)| {
        !headroom.allows(headroom.resident().saturating_sub(*before))
    };
    if BOUND.with_borrow(|bound| bound.as_ref().is_some_and(is_over)) {
        interrupt(Interrupt::OutOfMemory);
    }
}

/// Whether the current run follows prefetches.
pub(super) fn takes_hints() -> bool {
    !matches!(MODE.get(), Mode::Inline { takes_hints: false, .. })
}

/// Interrupts the current run if it is inline, so that it is repeated on a thread that may block. Does nothing in a
/// blocking run.
pub(crate) fn leave_inline() {
    if let Mode::Inline { .. } = MODE.get() {
        interrupt(Interrupt::WouldBlock);
    }
}

/// Returns the number of reads that the current run has waited for.
pub(super) fn misses() -> usize {
    if let Mode::Blocking { misses } = MODE.get() { misses } else { 0 }
}

/// Counts a read of nodes that are not in memory. An inline run is interrupted instead, and its caller gets `missed`.
pub(super) fn miss(missed: impl FnOnce() -> Missed) {
    let Mode::Blocking { misses } = MODE.get() else { resume_unwind(Box::new(missed())) };
    MODE.set(Mode::Blocking { misses: misses + 1 });
}

/// Unwraps the result of decoding a record, or interrupts the run as damaged. Records from pages are checked only when
/// they are used.
pub(crate) fn intact<T, E>(decoded: Result<T, E>) -> T {
    decoded.unwrap_or_else(|_| interrupt(Damaged.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_run_may_take_half_of_the_memory_that_was_left() {
        let headroom = Headroom::new(100 << 20);
        let grow_to = |mib: usize| {
            headroom.set_resident(mib << 20);
            spend(UNCHECKED_WORK_MAX);
        };
        for (mib, outcome) in [(60, Ok(())), (61, Err(Interrupt::OutOfMemory))] {
            headroom.set_resident(20 << 20);
            assert_eq!(blocking_within(&headroom, || grow_to(mib)), outcome);
        }
        assert_eq!(blocking(|| grow_to(500)), Ok(()), "the bound has ended with its run");
    }
}
