//! Ends the process when a core panics.
//!
//! A panic elsewhere costs one connection. One inside a core means that an invariant is broken or a
//! change is half made, and the core's lock would pass that state on to the next client. A frontend
//! holds nothing durable, so a standby or a restart recovers from the workers as after any crash.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs work on a core. The caller holds the core's lock, so nobody sees the state after a panic.
pub(super) fn or_abort<T>(work: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| {
        tracing::error!(
            "the coordinator's state cannot be trusted, so this frontend stops; please report this"
        );
        std::process::abort()
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    const SIGABRT: i32 = 6;

    #[test]
    fn a_panic_in_a_core_ends_the_process() {
        if std::env::var_os("IS_DOOMED").is_some() {
            return super::or_abort(|| panic!("a broken invariant"));
        }
        let mut this_test = Command::new(std::env::current_exe().unwrap());
        this_test.arg("a_panic_in_a_core").env("IS_DOOMED", "1").current_dir(std::env::temp_dir());
        assert_eq!(this_test.output().unwrap().status.signal(), Some(SIGABRT));
    }
}
