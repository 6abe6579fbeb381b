//! Notices that `postgres-file` has a new URL, as after a rotation of the database's credentials.
//!
//! The file and the database never change at the same moment, and the open connections work all the while. So a new URL
//! counts only once a process could start with it.

use std::path::PathBuf;
use std::time::Duration;

use tercet_cli::text_file::read_text;
use tercet_worker::Config;
use tercet_worker::sole::{BYTES_MAX_DEFAULT, Sole};

const READ_INTERVAL: Duration = Duration::from_secs(2);

/// Waits until the `file` has another URL than the `worker`, and the database accepts it.
pub(super) async fn new_url(file: PathBuf, worker: Config) {
    let mut reported = None;
    loop {
        tokio::time::sleep(READ_INTERVAL).await;
        match Box::pin(try_file(file.clone(), &worker)).await {
            Ok(true) => return,
            Ok(false) => reported = None,
            Err(error) => {
                let cause = format!("{error:#}");
                if reported.as_ref() != Some(&cause) {
                    tracing::warn!(
                        cause,
                        "`postgres-file` has changed, but cannot be used yet, so the former URL stays"
                    );
                    reported = Some(cause);
                }
            }
        }
    }
}

/// Returns whether the file has a new URL, or why that is of no use.
async fn try_file(file: PathBuf, worker: &Config) -> anyhow::Result<bool> {
    let postgres = tokio::task::spawn_blocking(move || read_text(&file)).await??.trim().to_owned();
    // An empty connection string would mean the default database of this machine.
    anyhow::ensure!(!postgres.is_empty(), "the file is empty");
    if postgres == worker.postgres {
        return Ok(false);
    }
    Sole::new(&Config { postgres, ..worker.clone() }, Some(BYTES_MAX_DEFAULT))?.preview().await?;
    Ok(true)
}
