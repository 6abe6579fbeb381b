//! Connections for other work than a store's, with the same URLs, logins and TLS.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio_postgres::Client;
use tokio_util::task::AbortOnDropHandle;

use super::dial::Dialer;
use crate::Config;

/// Opens plain connections to the database that a worker's settings name.
pub struct Connector(Arc<Dialer>);

impl Connector {
    /// Checks the connection string, and loads the certificates that it names. The error quotes no password.
    pub fn new(config: &Config) -> Result<Self, String> {
        let dialer = Dialer::new(config, &|name| std::env::var(name).ok(), config.statement_timeout)?;
        Ok(Self(Arc::new(dialer)))
    }

    /// Logs in under this `application_name`. Dropping the returned handle closes the connection, even in the middle of
    /// a statement.
    pub fn connect<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<(Client, AbortOnDropHandle<()>), String>> {
        Box::pin(async move {
            let (client, connection) =
                Box::pin(self.0.dial(name)).await.map_err(|error| error.to_string())?;
            // The client's statements report the end of the connection.
            Ok((client, AbortOnDropHandle::new(tokio::spawn(async move { _ = connection.await }))))
        })
    }
}
