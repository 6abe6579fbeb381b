//! Notices that `postgres-file` has a new URL, as after a rotation of the database's credentials.
//!
//! The file and the database never change at the same moment, and the open connections work all the while. So a new URL
//! counts only once it leads to a store that this process could serve. Until then the former one is used, also by the
//! process's further lives.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{bail, ensure};
use tercet_cli::text_file::read_text;
use tercet_serve::{Forecast, Start};

const READ_INTERVAL: Duration = Duration::from_secs(2);

/// The settings of the present life, and the file that may have a better URL.
pub(super) struct Rotation {
    pub(super) file: PathBuf,
    pub(super) frontend: tercet_config::Config,
    pub(super) worker: tercet_worker::Config,
    pub(super) bytes_max: Option<u64>,
}

impl Rotation {
    /// Waits until the file has another URL that can be used, and returns it.
    pub(super) async fn new_url(self) -> String {
        let mut reported = None;
        loop {
            tokio::time::sleep(READ_INTERVAL).await;
            match Box::pin(self.try_file()).await.map_err(|error| format!("{error:#}")) {
                Ok(Some(url)) => {
                    tracing::info!(
                        "`postgres-file` has a new URL, so this process closes all connections and begins again"
                    );
                    return url;
                }
                Ok(None) => reported = None,
                Err(cause) if reported.as_ref() == Some(&cause) => {}
                Err(cause) => {
                    tracing::warn!(
                        cause,
                        "`postgres-file` has changed, but cannot be used yet, so the former URL stays"
                    );
                    reported = Some(cause);
                }
            }
        }
    }

    /// Returns the file's URL if it is new, or why it is of no use.
    async fn try_file(&self) -> anyhow::Result<Option<String>> {
        let file = self.file.clone();
        let postgres = tokio::task::spawn_blocking(move || read_text(&file)).await??.trim().to_owned();
        // An empty connection string would mean the default database of this machine.
        ensure!(!postgres.is_empty(), "the file is empty");
        if postgres == self.worker.postgres {
            return Ok(None);
        }
        let worker = tercet_worker::Config { postgres, ..self.worker.clone() };
        let forecast = Box::pin(Forecast::make(self.frontend.clone(), &worker, self.bytes_max)).await?;
        if let Start::Fails(reasons) = forecast.start {
            bail!(reasons.join("; "));
        }
        ensure!(
            forecast.has_store,
            "its database holds no store. To begin an empty one there, restart this process"
        );
        Ok(Some(worker.postgres))
    }
}
