//! Asynchronous connections to a server that speaks RESP.

use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, RedisError, RedisResult};
use tokio::net::TcpStream;

use crate::resp::Moved;

const CONNECT_DEADLINE: Duration = Duration::from_mins(1);

/// Opens a TCP connection with `TCP_NODELAY`, so that every write is sent at once.
pub async fn socket(at: SocketAddr) -> anyhow::Result<TcpStream> {
    let connecting = tokio::time::timeout(CONNECT_DEADLINE, TcpStream::connect(at)).await;
    let stream = connecting.context("connecting took too long")?.context("connecting")?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Opens a connection of the `redis` crate to `HOST:PORT[/DATABASE]`. The connection never reconnects or repeats a
/// command. `timeout` applies to connecting and to each reply.
pub async fn library(at: impl Display, timeout: Option<Duration>) -> RedisResult<MultiplexedConnection> {
    let config = AsyncConnectionConfig::new().set_connection_timeout(timeout).set_response_timeout(timeout);
    redis::Client::open(format!("redis://{at}"))?.get_multiplexed_async_connection_with_config(&config).await
}

/// Returns the MOVED redirection in an error of the `redis` crate, if that is the first error of the command or
/// pipeline.
pub fn moved(error: &RedisError) -> Option<Moved> {
    let errors = error.clone().into_server_errors()?;
    let (_, first) = errors.first()?;
    Moved::parse(&format!("{} {}", first.code(), first.details()?))
}
