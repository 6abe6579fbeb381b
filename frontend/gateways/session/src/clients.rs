//! The connected clients: what CLIENT LIST shows, and the way to reach a connection from outside
//! its task.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tercet_commands::{CommandError, Property, Reply};
use tercet_common::UnixMillis;
use tercet_config::CertifiedNames;
use tercet_coordinator::OpError;
use tercet_hub::Hub;
use tercet_hub::ledger::{Holding, Kind, Ledger};
use tercet_messaging::inbox::Inbox;
use tercet_runner::Failure;
use tercet_table::Entry;
use tercet_users::DEFAULT_USER;
use tokio::sync::{Notify, oneshot};

/// The TCP keepalive time of clients' connections, which is the default of Redis's `tcp-keepalive`.
pub const KEEPALIVE: Duration = Duration::from_mins(5);

/// The two ends of a client's connection, and the listener and standby through which it came.
#[derive(Debug, Clone, Default)]
pub struct Peer {
    /// The address that identifies the connection, also while it moves between frontends. Users are shown
    /// [`Self::address`].
    pub remote: String,
    /// The address at which the client has connected. For a Unix socket it is the absolute path and `:0`.
    pub local: String,
    /// The socket's file descriptor; -1 where there is none.
    pub fd: i32,
    pub port: Port,
    /// The name of the standby that relays the connection, if one does.
    pub standby: Option<String>,
    /// The names of users in the client's verified certificate. It is empty without `tls-auth-clients-user`.
    pub certified_names: CertifiedNames,
    /// Whether the client is local, but not known to be root or the user of the frontend that has its socket. See
    /// [`tercet_os::owner`].
    pub is_other_user: bool,
}

/// The commands that a listener offers. The numbers travel between frontends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Port {
    #[default]
    Combined = 0,
    /// The port offers every command except SENTINEL, which has a port of its own.
    Data = 1,
    Sentinel = 2,
}

impl Port {
    /// Returns whether this kind of port offers a command.
    pub(super) fn offers(self, command: &Entry) -> bool {
        match self {
            Self::Combined => true,
            Self::Data => !command.is(Property::NotOnDataPort),
            Self::Sentinel => command.is(Property::OnSentinelPort),
        }
    }

    /// Returns the server mode that INFO and HELLO report on this port: `sentinel`, `cluster` or
    /// `standalone`.
    pub(super) fn mode(self, is_cluster: bool) -> &'static str {
        match self {
            Self::Sentinel => "sentinel",
            _ if is_cluster => "cluster",
            _ => "standalone",
        }
    }
}

impl Peer {
    /// Describes a client of the Unix socket at the absolute `path`.
    ///
    /// Such a client has no address, so it gets a random one on loopback. That tells it from the socket's other
    /// clients at a failover, and makes every frontend take it for a local client.
    pub fn at_unix_socket(path: &Path, fd: i32) -> Self {
        let ip = Ipv4Addr::new(127, rand::random(), rand::random(), rand::random());
        let remote = SocketAddr::from((ip, rand::random::<u16>())).to_string();
        Self { remote, local: format!("{}:0", path.display()), fd, ..Self::default() }
    }

    /// Returns the path of the Unix socket at which the client has connected, if it has.
    pub fn unix_socket(&self) -> Option<&str> {
        self.local.strip_suffix(":0").filter(|path| path.starts_with('/'))
    }

    /// Returns the client's address as CLIENT LIST shows it. As in Redis, all clients of a Unix socket have the same.
    pub fn address(&self) -> &str {
        if self.unix_socket().is_some() { &self.local } else { &self.remote }
    }

    /// Returns the client's IP address, or `None` for the session of a REST request.
    pub fn ip(&self) -> Option<IpAddr> {
        match self.unix_socket() {
            Some(_) => Some(Ipv4Addr::LOCALHOST.into()),
            None => self.remote.parse().ok().map(|remote: SocketAddr| remote.ip()),
        }
    }
}

/// The names that a client has given itself.
#[derive(Debug, Clone, Default)]
pub struct Labels {
    pub name: String,
    pub lib_name: String,
    pub lib_ver: String,
    pub user: Bytes,
}

/// The bytes that a connection held when it last ran out of work.
#[derive(Debug, Clone, Copy, Default)]
pub struct Buffers {
    /// The bytes of input that have been read, and whose commands have not started yet.
    pub input: usize,
    pub input_free: usize,
    /// The bytes of the arguments of the commands in flight.
    pub arguments: usize,
    /// The bytes of the commands queued since MULTI.
    pub multi: usize,
    /// The bytes of output that are encoded, but not sent yet.
    pub output: usize,
    pub output_capacity: usize,
    pub output_peak: usize,
    /// The size of the connection's own struct, in bytes.
    pub fixed: usize,
}

/// The state of one client's connection that other tasks can see, as for CLIENT LIST, and through
/// which they can kill or unblock it.
pub struct Client {
    pub id: u64,
    pub peer: Peer,
    pub connected_at: Instant,
    pub labels: Mutex<Labels>,
    /// The time of the client's last activity, in milliseconds after `connected_at`.
    active_after_ms: AtomicU64,
    /// The index in the command table of the client's last command, plus one. It is 0 before the
    /// first command.
    command: AtomicUsize,
    pub is_follower: AtomicBool,
    pub no_evict: AtomicBool,
    pub no_touch: AtomicBool,
    pub resp: AtomicI64,
    /// The number of the database that the client has selected.
    pub database: AtomicU16,
    pub buffers: Mutex<Buffers>,
    pub inbox: Arc<Inbox>,
    /// The memory of the subscriptions in `inbox`, as of the last [`Self::count_subscriptions`].
    subscribed: Mutex<Holding>,
    /// The number of commands queued since MULTI, or -1 outside a transaction.
    pub queued: AtomicI64,
    /// Whether a hand-over need not wait for this client: the gateway is leaving service and all of
    /// the client's commands have ended, or it is the session of an HTTP request.
    pub is_settled: AtomicBool,
    killed: AtomicBool,
    paused: AtomicBool,
    /// Notified when this client has been removed from [`Clients`].
    left: Notify,
    /// The channel that ends the client's blocked command from outside. It is open only while a
    /// command is blocked.
    unblock: Mutex<Option<oneshot::Sender<Unblock>>>,
}

/// How a blocked command is ended from outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unblock {
    /// The blocked command is answered as if its timeout had passed.
    TimedOut,
    Failed,
    /// The blocked command ends without a reply, to run again at the next active frontend.
    Moving,
}

impl Client {
    fn new(id: u64, peer: Peer, inbox: Inbox, ledger: &Ledger) -> Self {
        Self {
            id,
            peer,
            connected_at: Instant::now(),
            labels: Mutex::new(Labels { user: DEFAULT_USER.into(), ..Labels::default() }),
            active_after_ms: AtomicU64::new(0),
            command: AtomicUsize::new(0),
            no_evict: AtomicBool::new(false),
            no_touch: AtomicBool::new(false),
            resp: AtomicI64::new(2),
            database: AtomicU16::new(0),
            buffers: Mutex::default(),
            inbox: Arc::new(inbox),
            subscribed: Mutex::new(ledger.holding(Kind::Lasting)),
            queued: AtomicI64::new(-1),
            is_follower: AtomicBool::new(false),
            is_settled: AtomicBool::new(false),
            killed: AtomicBool::new(false),
            paused: AtomicBool::new(false),
            left: Notify::new(),
            unblock: Mutex::default(),
        }
    }

    /// Gets the memory for further subscriptions of this size, or fails if the frontend cannot spare it.
    pub(crate) fn allow_subscriptions(&self, bytes: usize) -> Result<(), OpError> {
        self.subscribed.lock().add(bytes)
    }

    /// Tells the ledger the size of the client's subscriptions. Call it after they have changed.
    pub fn count_subscriptions(&self) {
        self.subscribed.lock().set(self.inbox.subscriptions.bytes());
    }

    pub fn started(&self, entry: usize, now: Instant) {
        self.command.store(entry + 1, Ordering::Relaxed);
        self.was_active(now);
    }

    pub fn was_active(&self, now: Instant) {
        let after = now.saturating_duration_since(self.connected_at).as_millis();
        self.active_after_ms.store(u64::try_from(after).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub fn last_command(&self) -> Option<usize> {
        self.command.load(Ordering::Relaxed).checked_sub(1)
    }

    /// The bytes that the frontend holds for this client.
    pub fn memory(&self) -> usize {
        let Buffers { input, input_free, arguments, multi, output_capacity, fixed, .. } =
            *self.buffers.lock();
        let pushes = size_of::<Inbox>() + self.inbox.bytes() + self.inbox.subscriptions.bytes();
        size_of::<Self>() + fixed + input + input_free + arguments + multi + output_capacity + pushes
    }

    pub fn is_subscribed(&self) -> bool {
        !self.inbox.subscriptions.is_empty()
    }

    pub fn age(&self) -> Duration {
        self.connected_at.elapsed()
    }

    pub fn idle(&self) -> Duration {
        self.age().saturating_sub(Duration::from_millis(self.active_after_ms.load(Ordering::Relaxed)))
    }

    /// Ends the connection at its next step, without waiting for what is in flight.
    pub fn kill(&self) {
        self.killed.store(true, Ordering::Release);
        self.inbox.waker.wake();
    }

    pub fn is_killed(&self) -> bool {
        self.killed.load(Ordering::Acquire)
    }

    /// Waits until [`Self::unblock`] is called, and returns the reply for the blocked command. The
    /// client counts as blocked from the first poll on.
    pub async fn unblocked(self: Arc<Self>) -> Result<Reply, Failure> {
        let (tx, rx) = oneshot::channel();
        *self.unblock.lock() = Some(tx);
        match rx.await {
            Ok(Unblock::Failed) => {
                Err(CommandError::text("UNBLOCKED client unblocked via CLIENT UNBLOCK").into())
            }
            Ok(Unblock::Moving) => Err(OpError::MOVING.into()),
            Ok(Unblock::TimedOut) | Err(_) => Ok(Reply::NullArray),
        }
    }

    /// Ends the client's blocked command in the given way. Returns whether the client was blocked.
    pub fn unblock(&self, how: Unblock) -> bool {
        self.unblock.lock().take().is_some_and(|waits| waits.send(how).is_ok())
    }

    pub fn is_blocked(&self) -> bool {
        self.unblock.lock().as_ref().is_some_and(|waits| !waits.is_closed())
    }

    /// Returns whether CLIENT PAUSE holds up this client's next command.
    pub fn is_paused(&self) -> bool {
        self.paused.load(Ordering::Relaxed)
    }

    pub(super) fn set_paused(&self, is_paused: bool) {
        self.paused.store(is_paused, Ordering::Relaxed);
    }

    /// Makes the connection check for the end of a pause, or a shutdown.
    pub fn wake(&self) {
        self.inbox.waker.wake();
    }

    pub fn register(&self, waker: &std::task::Waker) {
        self.inbox.waker.register(waker);
    }
}

/// All connected clients, oldest first. Ids are never used twice.
pub struct Clients {
    hub: Hub,
    last_id: AtomicU64,
    by_id: Mutex<BTreeMap<u64, Arc<Client>>>,
    /// The maximum number of connected clients: the parameter `maxclients`.
    len_max: AtomicUsize,
    /// The time in seconds after which an idle client is disconnected: the parameter `timeout`. 0 means never.
    idle_seconds_max: AtomicU64,
    /// When an HTTP request on the RESP port was last logged, in Unix seconds.
    http_warned_at: AtomicI64,
}

impl Clients {
    pub fn new(hub: Hub, len_max: usize) -> Self {
        Self {
            hub,
            last_id: AtomicU64::new(0),
            by_id: Mutex::default(),
            len_max: len_max.into(),
            idle_seconds_max: AtomicU64::new(0),
            http_warned_at: AtomicI64::new(0),
        }
    }

    pub fn len_max(&self) -> usize {
        self.len_max.load(Ordering::Relaxed)
    }

    pub(crate) fn set_len_max(&self, len: usize) {
        self.len_max.store(len, Ordering::Relaxed);
    }

    pub fn idle_seconds_max(&self) -> u64 {
        self.idle_seconds_max.load(Ordering::Relaxed)
    }

    pub(crate) fn set_idle_seconds_max(&self, seconds: u64) {
        self.idle_seconds_max.store(seconds, Ordering::Relaxed);
    }

    /// Whether to log a warning about an HTTP request on the RESP port. As in Redis, it returns `true` at most once
    /// a minute, since every page load makes many requests.
    pub fn may_warn_of_http(&self) -> bool {
        let (now, last) = (UnixMillis::now().0 / 1000, self.http_warned_at.load(Ordering::Relaxed));
        let claim =
            || self.http_warned_at.compare_exchange(last, now, Ordering::Relaxed, Ordering::Relaxed).is_ok();
        now - last >= 60 && claim()
    }

    /// Enters a client; it leaves when the guard is dropped.
    pub fn enter(self: &Arc<Self>, peer: Peer) -> Registration {
        self.reenter(peer, self.last_id.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Registers a client that brings its id from another frontend. The client keeps that id unless
    /// it is taken, and leaves when the guard is dropped.
    pub fn reenter(self: &Arc<Self>, peer: Peer, mut id: u64) -> Registration {
        let mut by_id = self.by_id.lock();
        self.skip_ids(id);
        if let Some(holder) = by_id.get(&id) {
            if (&holder.peer.remote, &holder.peer.local) == (&peer.remote, &peer.local) {
                // The same client, over a relay stream that its standby has given up.
                holder.kill();
            }
            id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        }
        let inbox = Inbox::new(id, self.hub.inbox_limits().clone()).at_sentinel(peer.port == Port::Sentinel);
        let client = Arc::new(Client::new(id, peer, inbox, self.hub.ledger()));
        by_id.insert(id, client.clone());
        Registration { clients: self.clone(), client }
    }

    pub fn last_id(&self) -> u64 {
        self.last_id.load(Ordering::Relaxed)
    }

    /// Makes sure that new clients get ids above `id`.
    pub fn skip_ids(&self, id: u64) {
        self.last_id.fetch_max(id.min(i64::MAX as u64), Ordering::Relaxed);
    }

    pub fn len(&self) -> usize {
        self.by_id.lock().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.by_id.lock().get(&id).cloned()
    }

    pub fn all(&self) -> Vec<Arc<Client>> {
        self.by_id.lock().values().cloned().collect()
    }

    /// Waits until the client's connection is closed and its subscriptions have ended.
    pub async fn until_gone(&self, client: &Client) {
        let left = client.left.notified();
        if self.get(client.id).is_some() {
            left.await;
        }
    }

    pub fn paused(&self) -> usize {
        self.by_id.lock().values().filter(|client| client.is_paused()).count()
    }

    pub fn subscribed(&self) -> usize {
        self.by_id.lock().values().filter(|client| client.is_subscribed()).count()
    }

    pub fn wake_all(&self) {
        for client in self.all() {
            client.wake();
        }
    }

    pub fn memory(&self) -> usize {
        self.all().iter().map(|client| client.memory()).sum()
    }

    /// Disconnects clients that have been idle for longer, except those that wait for something.
    pub fn kill_idle(&self, idle_max: Duration) {
        for client in self.all().iter().filter(|client| client.idle() > idle_max) {
            let buffers = *client.buffers.lock();
            let is_listening = client.is_subscribed() || self.hub.monitors().contains(client.id);
            if !is_listening && !client.is_paused() && buffers.arguments == 0 && buffers.output == 0 {
                client.kill();
            }
        }
    }

    pub fn kill_all(&self) {
        for client in self.all() {
            client.kill();
        }
    }
}

/// A guard that keeps a client in [`Clients`]. Dropping it removes the client, closes its inbox and
/// ends its subscriptions.
pub struct Registration {
    clients: Arc<Clients>,
    pub client: Arc<Client>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.client.inbox.close();
        self.clients.hub.forget(&self.client.inbox);
        self.clients.by_id.lock().remove(&self.client.id);
        self.client.left.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_registered_until_their_guard_is_dropped() {
        let clients = Arc::new(Clients::new(Hub::default(), usize::MAX));
        let first = clients.enter(Peer::default());
        let second = clients.enter(Peer::default());
        assert_eq!(clients.all().iter().map(|c| c.id).collect::<Vec<_>>(), [1, 2]);
        drop(first);
        assert!(clients.get(1).is_none() && clients.get(second.client.id).is_some());
        assert_eq!(clients.enter(Peer::default()).client.id, 3);
    }
}
