//! Reserves file descriptors that clients cannot use up, so that workers and other frontends can always connect.
//!
//! The system hands out the lowest free descriptor. So if no client keeps one above a certain number, all higher
//! ones are the cluster's, however the clients are spread over ports, routes and handshakes.

use std::os::fd::RawFd;
use std::sync::Arc;

use nix::sys::resource::{Resource, getrlimit};
use tercet_config::Config;
use tercet_monitoring::metrics;
use tercet_os::net::TcpListener;
use tercet_tls::Listener;

use super::Shared;

/// The maximum number of file descriptors that are reserved for the cluster's own use. Below that, a quarter of the
/// limit on open files is reserved.
const RESERVED_MAX: u64 = 2_048;
/// The number of reserved file descriptors that HTTP clients may use, so that status and metrics work while a Redis
/// client leaks connections.
const FOR_HTTP: usize = 32;

fn for_clients() -> usize {
    let limit = getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft);
    usize::try_from(limit - RESERVED_MAX.min(limit / 4)).unwrap_or(usize::MAX - FOR_HTTP)
}

/// Lowers `clients-max` to what the limit on open files allows, as Redis does.
pub(crate) fn fit_clients(config: &mut Config) {
    let possible = for_clients();
    if config.clients_max > possible {
        tracing::warn!(possible, "the limit on open files allows fewer clients than `clients-max`");
        config.clients_max = possible;
    }
}

pub(super) fn resp_listener(tcp: TcpListener, shared: &Arc<Shared>) -> Listener {
    listener(tcp, shared.clone(), for_clients(), tercet_resp::server::TOO_MANY_CLIENTS)
}

pub(super) fn rest_listener(tcp: TcpListener, shared: &Arc<Shared>) -> Listener {
    listener(tcp, shared.clone(), for_clients() + FOR_HTTP, tercet_rest::TOO_MANY_CLIENTS)
}

/// Returns a function that says whether a client of the Unix socket may keep its file descriptor.
pub(super) fn unix_check(shared: &Shared) -> impl Fn(RawFd) -> bool {
    let first_reserved = for_clients();
    move |descriptor| admits(descriptor, first_reserved, shared)
}

fn listener(
    tcp: TcpListener,
    shared: Arc<Shared>,
    first_reserved: usize,
    refusal: &'static [u8],
) -> Listener {
    Listener::new(tcp, shared.config.tls.clone()).admitting(move |stream| {
        let is_admitted = admits(stream.descriptor(), first_reserved, &shared);
        if !is_admitted {
            _ = stream.try_write(refusal);
        }
        is_admitted
    })
}

/// Returns whether a new client may keep this descriptor, and counts it as refused if not.
fn admits(descriptor: RawFd, first_reserved: usize, shared: &Shared) -> bool {
    let is_reserved = usize::try_from(descriptor).is_ok_and(|it| it >= first_reserved);
    if is_reserved {
        metrics::CLIENTS_REFUSED.counter(&["limit"]).increment(1);
        shared.count(|replies| replies.kept_out("its limit on open files"));
    }
    !is_reserved
}
