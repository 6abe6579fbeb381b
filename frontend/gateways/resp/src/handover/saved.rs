//! Encodes a client's session as a protobuf message, and restores it at another gateway.
//!
//! Frontends of different releases exchange these messages, so a tag must never change its meaning.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use tercet_common::Database;
use tercet_messaging::channels::Kind;
use tercet_messaging::inbox::{Inbox, Push};
use tercet_messaging::tracking::{Mode, Prefixes, Tracker};
use tercet_session::blocked::Interrupted;
use tercet_session::client_hints::ClientHints;
use tercet_session::gateway::Gateway;
use tercet_session::multi::Queue;
use tercet_session::revocation::may_stay_subscribed;
use tercet_session::{ReplyMode, Session, SyncOptions, Version};

use super::Subscriptions;

/// The modes of CLIENT REPLY. A saved session stores an index into this array, as it does for
/// [`TRACKING_MODES`], so the order must not change.
const REPLY_MODES: [ReplyMode; 4] = [ReplyMode::On, ReplyMode::Off, ReplyMode::SkipNext, ReplyMode::Skip];
const TRACKING_MODES: [Mode; 4] = [Mode::Default, Mode::OptIn, Mode::OptOut, Mode::Broadcast];

/// How long a restored tracking client waits for the client that receives its invalidations
/// (REDIRECT), which is moving to this gateway too.
const REDIRECT_TIMEOUT: Duration = Duration::from_millis(500);
const REDIRECT_POLL: Duration = Duration::from_millis(2);

/// The maximum size in bytes of the description that a second site has sent of itself, if it is to be saved
/// with the session. Real descriptions are far shorter.
const SITE_BYTES_MAX: usize = 1024 * 1024;

/// The state of a client's session in the form that travels between frontends. It leaves out the
/// subscriptions and the queued commands, which can be large.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SavedSession {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The name of the client's user, or `None` if the client has not logged in.
    #[prost(bytes = "bytes", optional, tag = "2")]
    user: Option<Bytes>,
    /// Whether the client's login has yet to be checked against the stored users.
    #[prost(bool, tag = "3")]
    pub(super) is_provisional: bool,
    #[prost(bytes = "bytes", optional, tag = "4")]
    provisional_password: Option<Bytes>,
    #[prost(uint32, tag = "5")]
    pub(super) database: u32,
    #[prost(bool, tag = "6")]
    is_resp3: bool,
    #[prost(string, tag = "7")]
    name: String,
    #[prost(string, tag = "8")]
    lib_name: String,
    #[prost(string, tag = "9")]
    lib_ver: String,
    #[prost(uint32, tag = "10")]
    reply_mode: u32,
    #[prost(bool, tag = "11")]
    no_evict: bool,
    #[prost(bool, tag = "12")]
    no_touch: bool,
    #[prost(bool, tag = "13")]
    is_monitor: bool,
    #[prost(bool, tag = "14")]
    pub(super) is_watching: bool,
    /// Whether a refused command has broken the open transaction, or `None` if the client is not
    /// between MULTI and EXEC.
    #[prost(bool, optional, tag = "15")]
    pub(super) is_multi_broken: Option<bool>,
    #[prost(message, optional, tag = "16")]
    tracking: Option<SavedTracking>,
    #[prost(message, optional, tag = "17")]
    pub(super) interrupted: Option<Interrupted>,
    #[prost(message, optional, tag = "18")]
    client_hints: Option<ClientHints>,
    /// The options that the client has set with REPLCONF, or `None` if it has set none.
    #[prost(message, optional, tag = "19")]
    sync: Option<SavedSyncOptions>,
}

/// The fields of [`SyncOptions`]. A connection may move between REPLCONF and PSYNC, and without
/// them its follower would get a stream of another kind than it has asked for.
#[derive(Clone, PartialEq, Message)]
struct SavedSyncOptions {
    #[prost(bool, tag = "1")]
    accepts_mark: bool,
    #[prost(bool, tag = "2")]
    file_only: bool,
    #[prost(bool, tag = "3")]
    functions_only: bool,
    // The tag 4 was in use, and must not get another meaning.
    #[prost(bool, tag = "5")]
    is_redis_8: bool,
    #[prost(uint32, tag = "6")]
    listening_port: u32,
    #[prost(string, optional, tag = "7")]
    announced_host: Option<String>,
    /// The description that a second site has sent of itself. It is saved as empty if it exceeds [`SITE_BYTES_MAX`], so
    /// that PSYNC is refused.
    #[prost(bytes = "vec", optional, tag = "8")]
    site: Option<Vec<u8>>,
    #[prost(bool, optional, tag = "9")]
    is_valkey_9_1: Option<bool>,
}

impl SavedSyncOptions {
    /// Converts the options that a follower has set with REPLCONF to their saved form. Returns `None` if no
    /// option is set.
    fn of(options: &SyncOptions) -> Option<Self> {
        // No `..` here, so that a new option cannot be forgotten.
        let SyncOptions {
            accepts_mark,
            file_only,
            functions_only,
            is_redis_8,
            is_valkey_9_1,
            listening_port,
            announced_host,
            site,
        } = options;
        let saved = Self {
            accepts_mark: *accepts_mark,
            file_only: *file_only,
            functions_only: *functions_only,
            is_redis_8: *is_redis_8,
            is_valkey_9_1: *is_valkey_9_1,
            listening_port: u32::from(*listening_port),
            announced_host: announced_host.as_deref().map(String::from),
            site: site
                .as_deref()
                .map(|site| if site.len() <= SITE_BYTES_MAX { site.to_vec() } else { Vec::new() }),
        };
        (saved != Self::default()).then_some(saved)
    }

    /// Converts the saved form back to a follower's REPLCONF options. Returns `None` if the port is out of
    /// range.
    fn into_options(self) -> Option<SyncOptions> {
        Some(SyncOptions {
            accepts_mark: self.accepts_mark,
            file_only: self.file_only,
            functions_only: self.functions_only,
            is_redis_8: self.is_redis_8,
            is_valkey_9_1: self.is_valkey_9_1,
            listening_port: u16::try_from(self.listening_port).ok()?,
            announced_host: self.announced_host.map(String::into_boxed_str),
            site: self.site.map(Vec::into_boxed_slice),
        })
    }
}

#[derive(Clone, PartialEq, Message)]
struct SavedTracking {
    #[prost(uint32, tag = "1")]
    mode: u32,
    #[prost(uint64, optional, tag = "2")]
    redirect: Option<u64>,
    #[prost(bool, tag = "3")]
    no_loop: bool,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    prefixes: Vec<Bytes>,
    #[prost(bool, tag = "5")]
    caching: bool,
}

impl SavedSession {
    pub(crate) fn of(session: &Session, gateway: &Gateway) -> Self {
        let (client, hub) = (&session.client, gateway.hub());
        let labels = client.labels.lock().clone();
        let tracker = session.tracking.and_then(|_| hub.tracking().tracker(client.id));
        Self {
            id: client.id,
            user: session.authenticated.then_some(labels.user),
            is_provisional: session.is_provisional(gateway),
            provisional_password: session.provisional.as_ref().and_then(|login| login.password.clone()),
            database: session.database().get().into(),
            is_resp3: session.version() == Version::Resp3,
            name: labels.name,
            lib_name: labels.lib_name,
            lib_ver: labels.lib_ver,
            reply_mode: index(&REPLY_MODES, session.reply_mode),
            no_evict: client.no_evict.load(Relaxed),
            no_touch: client.no_touch.load(Relaxed),
            is_monitor: hub.monitors().contains(client.id),
            is_watching: session.watching.is_active(),
            is_multi_broken: session.multi.as_ref().map(|queue| queue.is_broken),
            interrupted: session.interrupted.clone(),
            client_hints: Some(session.client_hints)
                .filter(|client_hints| *client_hints != ClientHints::default()),
            sync: SavedSyncOptions::of(&session.sync),
            tracking: tracker.map(|tracker| SavedTracking {
                mode: index(&TRACKING_MODES, tracker.mode),
                redirect: tracker.redirect.as_ref().map(|target| target.id),
                no_loop: tracker.no_loop,
                prefixes: tracker.prefixes.iter().cloned().collect(),
                caching: session.caching,
            }),
        }
    }

    pub(super) fn is_logged_in(&self) -> bool {
        self.user.is_some()
    }

    pub(super) fn set_reply_mode(&mut self, mode: ReplyMode) {
        self.reply_mode = index(&REPLY_MODES, mode);
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }

    /// Applies this saved state and `subscriptions` to a new session. Returns `None` if the state
    /// is malformed, or if its user has been deleted or may no longer use one of the channels.
    pub(crate) async fn restore(
        self,
        session: &mut Session,
        subscriptions: Subscriptions,
        gateway: &Gateway,
    ) -> Option<()> {
        if !self.is_provisional {
            session.ignore_certificate(gateway);
        }
        match (self.is_provisional, self.user) {
            (true, _) => session.provisional.get_or_insert_default().password = self.provisional_password,
            (false, Some(user)) => session.act_as(gateway.users.get(&user)?, true),
            (false, None) => session.authenticated = false,
        }
        session.select(Database::new(self.database.try_into().ok()?)?);
        session.set_version(if self.is_resp3 { Version::Resp3 } else { Version::Resp2 });
        session.reply_mode = *REPLY_MODES.get(self.reply_mode as usize)?;
        if let Some(is_broken) = self.is_multi_broken {
            session.multi.insert(Queue::default()).is_broken = is_broken;
        }
        session.interrupted = self.interrupted;
        session.client_hints = self.client_hints.unwrap_or_default();
        session.sync = self.sync.unwrap_or_default().into_options()?;
        if self.is_watching {
            session.watching.assume_changed();
        }
        let client = session.client.clone();
        client.no_evict.store(self.no_evict, Relaxed);
        client.no_touch.store(self.no_touch, Relaxed);
        {
            let mut labels = client.labels.lock();
            (labels.name, labels.lib_name, labels.lib_ver) = (self.name, self.lib_name, self.lib_ver);
        }
        if !subscriptions.is_empty() {
            let mut names = Vec::new();
            for (name, kinds) in &subscriptions {
                for kind in Kind::ALL.into_iter().filter(|kind| kinds & bit(*kind) != 0) {
                    may_stay_subscribed(gateway, &client, &session.account, kind, name).then_some(())?;
                    names.push((kind, name));
                }
            }
            let announced = gateway.failover.announced.lock();
            gateway.hub().channels().arrive(&client.inbox, &client.peer.remote, &names, &announced);
            client.count_subscriptions();
        }
        session.is_subscribed = client.is_subscribed();
        if self.is_monitor {
            gateway.hub().monitors().add(client.inbox.clone());
        }
        if session.is_subscribed || self.is_monitor {
            gateway.failover.listener_arrived();
        }
        match self.tracking {
            Some(tracking) => tracking.restore(session, gateway).await,
            None => Some(()),
        }
    }
}

impl SavedTracking {
    /// Turns client-side caching on again for a restored session. The new gateway does not know
    /// which keys the client has cached, so it invalidates all of them.
    async fn restore(self, session: &mut Session, gateway: &Gateway) -> Option<()> {
        let mode = *TRACKING_MODES.get(self.mode as usize)?;
        let mut prefixes = Prefixes::default();
        self.prefixes.iter().try_for_each(|prefix| prefixes.insert(prefix)).ok()?;
        let redirect = match self.redirect {
            Some(id) => Some(redirect_target(id, gateway).await),
            None => None,
        };
        let inbox = session.client.inbox.clone();
        let tracker = Tracker { inbox, redirect, mode, no_loop: self.no_loop, prefixes };
        gateway.hub().tracking().start(tracker.clone());
        tracker.send(Arc::new(Push::InvalidateAll));
        (session.tracking, session.caching) = (Some(mode), self.caching);
        Some(())
    }
}

/// Returns the inbox of the client with this id, waiting up to [`REDIRECT_TIMEOUT`] for it to
/// arrive at this gateway. Returns a closed inbox if it does not.
async fn redirect_target(id: u64, gateway: &Gateway) -> Arc<Inbox> {
    let deadline = Instant::now() + REDIRECT_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(target) = gateway.clients.get(id) {
            return target.inbox.clone();
        }
        tokio::time::sleep(REDIRECT_POLL).await;
    }
    let gone = Inbox::new(id, gateway.hub().inbox_limits().clone());
    gone.close();
    Arc::new(gone)
}

fn index<T: PartialEq>(all: &[T], one: T) -> u32 {
    all.iter().position(|other| *other == one).unwrap_or_default() as u32
}

fn bit(kind: Kind) -> u32 {
    1 << kind as u32
}

pub(super) fn kinds(session: &Session, name: &[u8]) -> u32 {
    let own = &session.client.inbox.subscriptions;
    Kind::ALL.into_iter().filter(|kind| own.contains(*kind, name)).map(bit).sum()
}

pub(crate) fn subscriptions(session: &Session) -> Subscriptions {
    let names = Kind::ALL.into_iter().flat_map(|kind| session.client.inbox.subscriptions.names(kind));
    names.map(|name| (name.clone(), kinds(session, &name))).collect()
}
