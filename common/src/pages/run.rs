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
    /// Only from [`inline`]. The run must be repeated with [`blocking`].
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

/// Runs `work` on a thread that others need. It is interrupted if it misses a page or takes long.
pub fn inline<T>(work: impl FnOnce() -> T) -> Result<T, Interrupt> {
    run(Mode::Inline { work_left: INLINE_WORK_MAX }, work)
}

/// Runs `work` on a thread that may wait for pages.
pub fn blocking<T>(work: impl FnOnce() -> T) -> Result<T, Interrupt> {
    run(Mode::Blocking { misses: 0 }, work)
}

/// Runs a part of a run, which goes on if that part meets damage. Other interruptions pass.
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

/// Accounts for work that takes as long as visiting this many records.
pub fn spend(records: usize) {
    if let Mode::Inline { work_left } = MODE.get() {
        let work_left = work_left.checked_sub(records).unwrap_or_else(|| interrupt(Interrupt::WouldBlock));
        MODE.set(Mode::Inline { work_left });
    }
}

pub(super) fn is_inline() -> bool {
    matches!(MODE.get(), Mode::Inline { .. })
}

/// Interrupts an inline run.
pub(crate) fn leave_inline() {
    spend(usize::MAX);
}

/// Counts a missing node, and returns how many the run has missed before.
pub(super) fn miss() -> usize {
    let Mode::Blocking { misses } = MODE.get() else { interrupt(Interrupt::WouldBlock) };
    MODE.set(Mode::Blocking { misses: misses + 1 });
    misses
}

/// Unwraps a decoded record. Records from pages are checked only when they are used.
pub(crate) fn intact<T, E>(decoded: Result<T, E>) -> T {
    decoded.unwrap_or_else(|_| interrupt(Damaged.into()))
}
