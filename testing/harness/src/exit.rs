//! Helpers for ending a test program: waiting for a signal to stop, and turning its result into an exit code.

use std::process::ExitCode;

use anyhow::Context;
use tokio::signal::unix::{SignalKind, signal};

/// Catches SIGINT and SIGTERM, and returns a future that completes when the first of them arrives. The caller should
/// then drop its servers, which ends them.
pub fn interruption() -> anyhow::Result<impl Future<Output = ()> + Unpin> {
    let mut interrupt = signal(SignalKind::interrupt()).context("watching for signals")?;
    let mut terminate = signal(SignalKind::terminate()).context("watching for signals")?;
    Ok(Box::pin(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }))
}

/// Returns the outcome's exit code, or prints its error to standard error and returns `failed`.
pub fn code(program: &str, failed: u8, outcome: anyhow::Result<ExitCode>) -> ExitCode {
    outcome.unwrap_or_else(|error| {
        eprintln!("{program}: {error:#}");
        ExitCode::from(failed)
    })
}
