//! Connections for other work than a store's, with the same URLs, logins and TLS.

use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tercet_common::home::Address;
use tokio_postgres::Client;
use tokio_util::task::AbortOnDropHandle;

use super::dial::Dialer;
use super::home::address;
use crate::Config;

/// Opens plain connections to the database that a worker's settings name.
#[derive(Clone)]
pub struct Connector(Arc<Dialer>);

impl Connector {
    /// Checks the connection string, and loads the certificates that it names. The error quotes no password.
    pub fn new(config: &Config) -> Result<Self, String> {
        let dialer = Dialer::new(config, &|name| std::env::var(name).ok(), config.statement_timeout)?;
        Ok(Self(Arc::new(dialer)))
    }

    /// Returns the address of a server that this connector has reached, and that has told its own `port` and `ip`.
    pub fn address(&self, port: u32, ip: Option<IpAddr>) -> Address {
        address(&self.0.conninfo.endpoints, port, ip)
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
