//! External programs that some tests need.

use std::io::Write;

/// Whether `program` is on `PATH`.
pub fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

/// Whether the calling test must return early because `program` is missing.
///
/// # Panics
/// If it is missing and `REQUIRE_TEST_TOOLS` is set, as in CI.
#[must_use]
pub fn skip_without(program: &str) -> bool {
    let is_missing = !is_installed(program);
    if is_missing {
        assert!(std::env::var_os("REQUIRE_TEST_TOOLS").is_none(), "{program} is not installed");
        report_skip(&format!("{program} is not installed"));
    }
    is_missing
}

/// Prints to standard error that the calling test is skipped, and why, in a way that the test runner does not hide.
pub fn report_skip(reason: &str) {
    // The test runner hides what a passing test prints with `eprintln!`.
    let line = format!("SKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    let _ = std::io::stderr().write_all(line.as_bytes());
}
