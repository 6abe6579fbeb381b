//! Runs code that works on trees, and interrupts it if it cannot go on.
//!
//! An interruption unwinds the stack, so the code must work on clones that its caller can drop. It
//! is no panic: the panic hook is not called.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use crate::value::Damaged;

/// The work that an inline run may do, in records visited: a few milliseconds.
const INLINE_WORK_MAX: usize = 50_000;

/// Why a run did not finish.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Interrupt {
    /// The run needs a page that is not in memory, or has too much work. Only [`inline`] returns this, and the run must
    /// be repeated with [`blocking`].
    #[error("the command needs a thread of its own")]
    WouldBlock,
    #[error("a page could not be read or written")]
    Unavailable,
    #[error(transparent)]
    Damaged(#[from] Damaged),
}

#[derive(Clone, Copy)]
enum Mode {
    Inline { work_left: usize },
    Blocking { misses: usize },
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::Blocking { misses: 0 }) };
}

/// Runs `work` on a thread that must not block, such as one of the async runtime's. If `work` misses a page or takes
/// long, its stack is unwound and [`Interrupt::WouldBlock`] is returned.
pub fn inline<T>(work: impl FnOnce() -> T) -> Result<T, Interrupt> {
    run(Mode::Inline { work_left: INLINE_WORK_MAX }, work)
}

/// Runs `work` on a thread that may wait for pages to be read. If a page is unavailable or damaged, the stack of `work`
/// is unwound and the reason is returned.
pub fn blocking<T>(work: impl FnOnce() -> T) -> Result<T, Interrupt> {
    run(Mode::Blocking { misses: 0 }, work)
}

/// Runs `work` within a run, and returns an error if it meets damage, so that the enclosing run can go on. Other
/// interruptions unwind further.
pub fn catch_damage<T>(work: impl FnOnce() -> T) -> Result<T, Damaged> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|payload| match payload.downcast_ref() {
        Some(Interrupt::Damaged(damaged)) => *damaged,
        _ => resume_unwind(payload),
    })
}

fn run<T>(mode: Mode, work: impl FnOnce() -> T) -> Result<T, Interrupt> {
    let outer = MODE.replace(mode);
    let result = catch_unwind(AssertUnwindSafe(work));
    MODE.set(outer);
    result.map_err(|payload| *payload.downcast().unwrap_or_else(|panic| resume_unwind(panic)))
}

#[cold]
pub(super) fn interrupt(reason: Interrupt) -> ! {
    resume_unwind(Box::new(reason))
}

/// Charges an inline run for work that takes as long as visiting this many records, and interrupts the run if that
/// exceeds its allowance. Does nothing in a blocking run.
pub fn spend(records: usize) {
    if let Mode::Inline { work_left } = MODE.get() {
        let work_left = work_left.checked_sub(records).unwrap_or_else(|| interrupt(Interrupt::WouldBlock));
        MODE.set(Mode::Inline { work_left });
    }
}

pub(super) fn is_inline() -> bool {
    matches!(MODE.get(), Mode::Inline { .. })
}

/// Interrupts the current run if it is inline, so that it is repeated on a thread that may block. Does nothing in a
/// blocking run.
pub(crate) fn leave_inline() {
    spend(usize::MAX);
}

/// Counts a node that is not in memory, and returns how many the run has missed before. An inline run is interrupted
/// instead.
pub(super) fn miss() -> usize {
    let Mode::Blocking { misses } = MODE.get() else { interrupt(Interrupt::WouldBlock) };
    MODE.set(Mode::Blocking { misses: misses + 1 });
    misses
}

/// Unwraps the result of decoding a record, or interrupts the run as damaged. Records from pages are checked only when
/// they are used.
pub(crate) fn intact<T, E>(decoded: Result<T, E>) -> T {
    decoded.unwrap_or_else(|_| interrupt(Damaged.into()))
}
