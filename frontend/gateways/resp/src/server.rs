//! The RESP listener. It accepts clients, refuses those that exceed `maxclients` or that protected
//! mode keeps out, and serves each of the others in a task of its own. At shutdown it gives
//! commands in flight a limited time to finish.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tercet_config::Config;
use tercet_coordinator::Coordinator;
use tercet_monitoring::metrics;
use tercet_os::net::TcpListener;
use tercet_session::clients::{KEEPALIVE, Peer};
use tercet_session::command::table::{CommandTable, TABLE};
use tercet_session::gateway::Gateway;
use tercet_tls::{Accepted, Listener, Stream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::connection::{Connection, End};
use super::socket::{Socket, read_ahead_budget};

/// How long commands in flight may take at shutdown, beyond the request's own time-out.
const DRAIN_EXTRA: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

const TLS_REQUIRED: &[u8] = b"-ERR this port requires TLS\r\n";
pub const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";

/// Serves RESP until `shutdown`, then lets commands in flight finish, for a bounded time.
///
/// Dropping the future leaves the connections running; cancel `shutdown` instead.
pub async fn serve(
    listener: impl Into<TcpListener>,
    config: Arc<Config>,
    coordinator: Coordinator,
    shutdown: CancellationToken,
) -> io::Result<()> {
    serve_table(listener.into(), config, coordinator, shutdown, &TABLE).await
}

pub(super) async fn serve_table(
    listener: TcpListener,
    config: Arc<Config>,
    coordinator: Coordinator,
    shutdown: CancellationToken,
    table: &'static CommandTable,
) -> io::Result<()> {
    let port = listener.local_addr()?.port();
    let gateway = Arc::new(Gateway::new(config, coordinator, table, port));
    let (tasks, read_ahead) = (TaskTracker::new(), read_ahead_budget(&gateway.config.memory));
    let sampler = tokio::spawn(sample(gateway.clone()));
    let accepting =
        accept(Listener::new(listener, gateway.config.tls.clone()), &gateway.config, |stream, peer| {
            if let Err(refusal) = admit(&gateway, &peer) {
                return stream.refuse(&refusal);
            }
            let (remote, gateway) = (peer.remote.clone(), gateway.clone());
            let socket = Socket::new(stream, read_ahead.clone());
            let connection = Connection::new(socket, gateway.clone(), gateway.clients.enter(peer));
            tasks.spawn(async move {
                let _counted = Connected::count();
                report(connection.run().await, &remote, &gateway);
            });
        });
    shutdown.run_until_cancelled(accepting).await;
    gateway.drain();
    tasks.close();
    if tokio::time::timeout(drain_timeout(&gateway.config), tasks.wait()).await.is_err() {
        tracing::warn!(clients = gateway.clients.len(), "clients still busy at shutdown are cut off");
        gateway.clients.kill_all();
        tasks.wait().await;
    }
    sampler.abort();
    Ok(())
}

/// How long commands in flight may take when their gateway stops.
pub fn drain_timeout(config: &Config) -> Duration {
    config.request_timeout + DRAIN_EXTRA
}

/// Samples statistics and disconnects idle clients, for as long as it is polled.
pub async fn sample(gateway: Arc<Gateway>) {
    let mut ticks = tercet_os::beat::interval(SAMPLE_INTERVAL);
    loop {
        ticks.tick().await;
        gateway.stats.sample(Instant::now());
        if let seconds @ 1.. = gateway.clients.idle_seconds_max() {
            gateway.clients.kill_idle(Duration::from_secs(seconds));
        }
    }
}

/// Passes new connections to `serve`. Dropping the future closes the listener.
pub async fn accept(listener: Listener, config: &Config, mut serve: impl FnMut(Stream, Peer)) {
    let refused = metrics::CLIENTS_REFUSED.counter(&["tls"]);
    let mut listener = listener.refusing(TLS_REQUIRED, refused);
    let accepted = metrics::CLIENTS_ACCEPTED.counter(&["resp"]);
    loop {
        let Accepted { stream, remote, is_other_user } = listener.accept().await;
        accepted.increment(1);
        match stream.tcp().set_keepalive(KEEPALIVE).and_then(|()| stream.tcp().local_addr()) {
            Ok(local) => {
                let (remote, local) = (remote.to_string(), tercet_tls::canonical(local).to_string());
                let (fd, certified_names) =
                    (stream.tcp().descriptor(), stream.certified_names(config.certificate_user));
                let peer = Peer { remote, local, fd, certified_names, is_other_user, ..Peer::default() };
                serve(stream, peer);
            }
            Err(error) => tracing::debug!(%error, "client was gone before it was served"),
        }
    }
}

/// Counts a new client in the statistics, and decides whether it may connect. On a refusal, the
/// error is the RESP reply to send before closing the connection.
pub fn admit(gateway: &Gateway, peer: &Peer) -> Result<(), Bytes> {
    gateway.stats.connections.fetch_add(1, Ordering::Relaxed);
    let Some((text, reason)) = refusal(gateway, peer) else { return Ok(()) };
    gateway.stats.connections_rejected.fetch_add(1, Ordering::Relaxed);
    metrics::CLIENTS_REFUSED.counter(&[reason]).increment(1);
    if text == TOO_MANY_CLIENTS {
        gateway.stats.replies.kept_out("`clients-max`");
    }
    Err(text)
}

/// Returns why a client must be refused, as the reply to send and the label for the
/// metric, or `None` to let it in. As in Redis, protected mode looks at the client's address, so
/// local clients are served on any bound address.
fn refusal(gateway: &Gateway, peer: &Peer) -> Option<(Bytes, &'static str)> {
    if gateway.clients.len() >= gateway.clients.len_max() {
        return Some((TOO_MANY_CLIENTS.into(), "limit"));
    }
    // Until the users have been read, the connection decides this at its first command.
    let error = gateway.protected_mode_refusal(peer).filter(|_| gateway.users.is_loaded())?;
    Some((format!("-{error}\r\n").into(), "protected"))
}

pub fn report(end: End, remote: &str, gateway: &Gateway) {
    let refused = |reason| metrics::CLIENTS_REFUSED.counter(&[reason]).increment(1);
    match end {
        End::Closed | End::Killed | End::Moved => {}
        End::Protocol => {
            tracing::debug!(%remote, "client broke the protocol");
            refused("protocol");
        }
        End::CrossProtocol => {
            if gateway.clients.may_warn_of_http() {
                tracing::warn!(%remote, "possible attack: a client sent an HTTP request to the RESP port");
            }
            refused("protocol");
        }
        End::SlowReader => report_slow_reader(remote),
    }
}

/// Logs and counts a client that is disconnected because it has left too much unread.
pub fn report_slow_reader(remote: &str) {
    tracing::warn!(%remote, "client cut off: it does not keep up with its replies or messages");
    metrics::CLIENTS_REFUSED.counter(&["slow_reader"]).increment(1);
}

/// A guard that counts one RESP connection in the gauge of clients until it is dropped.
pub struct Connected(::metrics::Gauge);

impl Connected {
    pub fn count() -> Self {
        let gauge = metrics::CLIENTS.gauge(&["resp"]);
        gauge.increment(1.0);
        Self(gauge)
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}

#[cfg(test)]
mod tests {
    use tercet_config::Secret;
    use tercet_coordinator::memory::MemoryEngine;

    use super::*;

    #[test]
    fn protected_mode_admits_only_local_clients() {
        let refused = |change: fn(&mut Config), remote: &str| {
            let mut config = Config::new(Vec::new());
            change(&mut config);
            let coordinator = Coordinator::new(MemoryEngine::new());
            let gateway = Gateway::new(Arc::new(config), coordinator, &TABLE, 0);
            gateway.users.assume_none_are_stored();
            let remote = std::net::SocketAddr::new(remote.parse().unwrap(), 1).to_string();
            refusal(&gateway, &Peer { remote, ..Peer::default() }).map(|(_, reason)| reason)
        };
        for local in ["127.0.0.1", "127.8.8.8", "::1", "::ffff:127.0.0.1"] {
            assert_eq!(refused(|_| {}, local), None, "{local}");
        }
        for remote in ["10.0.0.1", "::ffff:10.0.0.1", "2001:db8::1"] {
            assert_eq!(refused(|_| {}, remote), Some("protected"), "{remote}");
            assert_eq!(refused(|config| config.protected_mode = false, remote), None);
            assert_eq!(refused(|config| config.password = Some(Secret::new("x")), remote), None);
            assert_eq!(refused(|config| config.clients_max = 0, remote), Some("limit"));
        }
    }
}
