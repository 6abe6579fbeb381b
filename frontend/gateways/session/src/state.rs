//! A connection's state between commands.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tercet_commands::{CommandError, DatabaseOperation, Flag, Property};
use tercet_common::{Database, Key};
use tercet_coordinator::OpError;
use tercet_hub::Caller;
use tercet_hub::caches::CacheDatabases;
use tercet_messaging::inbox::{Push, Viewer};
use tercet_messaging::tracking::Mode;
use tercet_runner::{Failure, Sequence};
use tercet_table::{Entry, keys_of};
use tercet_users::Account;
use tokio::sync::mpsc;

use super::blocked::{Blocked, Interrupted};
use super::client_hints::ClientHints;
use super::clients::{Client, Labels};
use super::confirmation::Confirmation;
use super::encode::Version;
use super::gateway::Gateway;
use super::multi::{Queue, Queued, Watching};

/// The mode that CLIENT REPLY sets, which decides whether commands are answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReplyMode {
    #[default]
    On,
    Off,
    /// The next command is not answered.
    SkipNext,
    /// The present command is not answered, because it follows CLIENT REPLY SKIP.
    Skip,
}

impl ReplyMode {
    /// Advances the mode when a command begins, so that SKIP mutes exactly one command.
    pub fn next_command(&mut self) {
        *self = match *self {
            Self::SkipNext => Self::Skip,
            Self::Skip => Self::On,
            other => other,
        };
    }

    /// Whether the command that has just been started goes unanswered.
    pub fn mutes(self) -> bool {
        self != Self::On
    }
}

/// The options that the client set with REPLCONF.
#[derive(Clone, Default)]
pub struct SyncOptions {
    /// Whether the follower can read an RDB file that ends with a mark instead of starting with its length.
    pub accepts_mark: bool,
    pub file_only: bool,
    pub functions_only: bool,
    /// Whether the follower has named a capability that only Redis 8 and later have.
    pub is_redis_8: bool,
    /// Whether the follower is Valkey 9.1 or later, if it has named its version. Only Valkey 8 and later do.
    pub is_valkey_9_1: Option<bool>,
    pub listening_port: u16,
    /// The host under which a follower wants to be known, because a balancer may hide its address.
    pub announced_host: Option<Box<str>>,
    /// The reply to FOLLOW HELLO of the second site for which an importer asks.
    pub site: Option<Box<[u8]>>,
}

/// The state of a connection whose login has yet to be checked against the stored users, because it was opened before
/// they were read, or with a certificate that names a user.
#[derive(Default)]
pub struct Provisional {
    /// The password with which the client has logged in, kept to be checked again against the stored users.
    pub password: Option<Bytes>,
    pub(crate) awaits_certificate: bool,
    /// The check for [`Session::poll_certificate`], which has no command to keep it.
    pub(crate) confirmation: Confirmation,
    pub(crate) loading: Option<BoxFuture<'static, Result<(), Failure>>>,
}

pub struct Session {
    pub client: Arc<Client>,
    pub account: Arc<Account>,
    pub authenticated: bool,
    pub provisional: Option<Box<Provisional>>,
    /// The time at which the client was let in without a password. It is kept until the stored users have
    /// confirmed that none was needed.
    pub(crate) unconfirmed_since: Option<Instant>,
    pub reply_mode: ReplyMode,
    /// Whether the connection is to be closed once the replies so far are sent.
    pub close: bool,
    /// The commands that were queued since MULTI, or `None` outside a transaction.
    pub multi: Option<Queue>,
    pub watching: Watching,
    /// The database to return to if the running EXEC, which has selected another one, is answered with a failure. No
    /// other command is in flight meanwhile.
    pub(crate) database_before_exec: Option<Database>,
    pub client_hints: ClientHints,
    pub(crate) sequence: Sequence,
    /// Whether the client has any subscription.
    pub is_subscribed: bool,
    /// Whether the running command answers through the inbox or a download, so that its own reply is not
    /// sent.
    pub has_pushed_reply: bool,
    /// The mode that CLIENT TRACKING has set, or `None` if tracking is off.
    pub tracking: Option<Mode>,
    /// Whether CLIENT CACHING has made the next command, or transaction, an exception from the tracking mode.
    pub caching: bool,
    pub sync: SyncOptions,
    /// The channel with the bytes that answer SYNC or PSYNC, which are sent to the client as they are.
    pub download: Option<mpsc::Receiver<Vec<u8>>>,
    /// The follower that this client has become with PSYNC. Its further commands go to
    /// [`Self::hear_follower`].
    pub follower: Option<Arc<dyn tercet_followers::Peer>>,
    /// The state of the next command's wait, if that command was blocked at another gateway.
    pub interrupted: Option<Interrupted>,
    /// The state of the blocking command that is running, if there is one.
    pub blocked: Option<Blocked>,
    pub(crate) caches: CacheDatabases,
    version: Version,
}

impl Session {
    pub fn new(client: Arc<Client>, gateway: &Gateway) -> Self {
        let mut session = Self::of(client, gateway.users.default_account().clone(), false);
        session.caches = gateway.hub().cache_databases().clone();
        session.log_out(gateway);
        session
    }

    fn of(client: Arc<Client>, account: Arc<Account>, authenticated: bool) -> Self {
        Self {
            client,
            account,
            authenticated,
            provisional: None,
            unconfirmed_since: None,
            reply_mode: ReplyMode::On,
            close: false,
            multi: None,
            watching: Watching::default(),
            database_before_exec: None,
            client_hints: ClientHints::default(),
            sequence: Sequence::default(),
            is_subscribed: false,
            has_pushed_reply: false,
            tracking: None,
            caching: false,
            sync: SyncOptions::default(),
            download: None,
            follower: None,
            interrupted: None,
            blocked: None,
            caches: CacheDatabases::NONE,
            version: Version::default(),
        }
    }

    /// Gives the session the login of a new connection: it acts as `default`, and is authenticated only if
    /// that user needs no password. If its certificate names a user, its next command logs it in as that one.
    fn log_out(&mut self, gateway: &Gateway) {
        let awaits_certificate = gateway.users.trusts(&self.client.peer.certified_names);
        self.provisional = (awaits_certificate || !gateway.users.is_loaded())
            .then(|| Box::new(Provisional { awaits_certificate, ..Provisional::default() }));
        let is_open =
            !gateway.demands_password() && gateway.protected_mode_refusal(&self.client.peer).is_none();
        self.act_as(gateway.users.default_account().clone(), is_open);
        self.unconfirmed_since = (self.authenticated && gateway.freshness.is_shared()).then(Instant::now);
    }

    pub fn act_as(&mut self, account: Arc<Account>, authenticated: bool) {
        self.client.labels.lock().user = account.name.clone();
        *self.client.inbox.viewer.lock() = Viewer::new(account.clone());
        (self.account, self.authenticated, self.unconfirmed_since) = (account, authenticated, None);
    }

    /// A session of the same client, for commands that run outside the connection's task: in a
    /// script, or after EXEC has committed. Only changes to [`Self::client`] reach the original.
    pub fn fork(&self) -> Self {
        Self {
            version: self.version,
            tracking: self.tracking,
            caching: self.caching,
            caches: self.caches.clone(),
            ..Self::of(self.client.clone(), self.account.clone(), self.authenticated)
        }
    }

    /// Returns whether the client is a RESP2 subscriber. Such a client cannot tell replies from messages, so
    /// it may send only a few commands.
    pub fn is_in_subscribed_mode(&self) -> bool {
        self.is_subscribed && self.version == Version::Resp2
    }

    pub fn check_subscribed_mode(&self, entry: &Entry) -> Result<(), CommandError> {
        let name = entry.name;
        if !self.is_in_subscribed_mode()
            || entry.changes_subscriptions()
            || entry.is(Property::AllowedWhileSubscribed)
        {
            return Ok(());
        }
        Err(CommandError::text(format!(
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
             allowed in this context"
        )))
    }

    /// The hub's view of the client while this command runs.
    pub fn caller(&self, entry: &Entry) -> Caller {
        let no_touch = self.client.no_touch.load(Ordering::Relaxed);
        // A transaction may change the mode halfway. Then all that it reads is tracked.
        let mut queued = self.queued_commands(entry).iter();
        if queued.any(|queued| queued.entry.is(Property::ChangesTracking)) {
            return Caller { tracker: Some(self.client.id), caches: true, no_touch };
        }
        let caches = match self.tracking {
            Some(Mode::Default) => true,
            Some(Mode::OptIn) => self.caching,
            Some(Mode::OptOut) => !self.caching,
            Some(Mode::Broadcast) | None => false,
        };
        Caller { tracker: self.tracking.map(|_| self.client.id), caches, no_touch }
    }

    /// Updates the session after a command has been started or refused, and returns whether the command's
    /// reply is dropped.
    pub fn end_command(&mut self, entry: Option<&Entry>) -> bool {
        self.interrupted = None;
        if self.caching && self.multi.is_none() {
            self.caching = entry.is_some_and(|entry| entry.is(Property::KeepsCachingChoice));
        }
        std::mem::take(&mut self.has_pushed_reply) || self.reply_mode.mutes()
    }

    /// Whether CLIENT PAUSE WRITE holds the command up.
    pub(super) fn pauses_with_writes(&self, gateway: &Gateway, entry: &Entry, words: &[Bytes]) -> bool {
        let pauses = |entry: &Entry, words: &[Bytes]| {
            entry.is(Property::PausedWithWrites)
                || entry.may_write()
                    && !gateway.scripting.declared_flags(entry, words).is_some_and(|flags| flags.no_writes)
        };
        let mut queued = self.queued_commands(entry).iter();
        pauses(entry, words) || queued.any(|queued| pauses(queued.entry, &queued.words))
    }

    /// Whether a command answers BUSY beside a long script that has locked these keys. PING does, as in
    /// Redis, because that is how watchdogs find such a script.
    pub(super) fn meets_script(&self, locked: &HashSet<Key>, entry: &Entry, words: &[Bytes]) -> bool {
        let is_locked = |name| Key::new(self.database(), name).is_ok_and(|key| locked.contains(&key));
        let meets = |entry: &Entry, words: &[Bytes]| {
            entry.is(Property::BusyBesideAnyScript)
                || entry.is(Property::OnDatabase(DatabaseOperation::Flush))
                    && locked.iter().any(|key| key.database() == self.database())
                || keys_of(entry, words).into_iter().flatten().any(|(name, _)| is_locked(name))
        };
        let mut queued = self.queued_commands(entry).iter();
        !entry.has(Flag::AllowBusy) && meets(entry, words)
            || queued.any(|queued| meets(queued.entry, &queued.words))
    }

    /// Whether a command waits for EXEC.
    pub fn queues(&self, entry: &Entry) -> bool {
        self.multi.is_some() && !entry.is(Property::NeverQueued)
    }

    /// The queue, if `entry` is the EXEC that runs it.
    pub fn queue_of(&self, entry: &Entry) -> Option<&Queue> {
        self.multi.as_ref().filter(|_| entry.is(Property::RunsQueue))
    }

    /// The commands that `entry` runs if it is an EXEC; otherwise none.
    pub fn queued_commands(&self, entry: &Entry) -> &[Queued] {
        self.queue_of(entry).map_or(&[], |queue| &queue.commands)
    }

    pub fn writes(&self, entry: &Entry) -> bool {
        entry.may_write() || self.queue_of(entry).is_some_and(Queue::writes)
    }

    pub fn queued_bytes(&self, entry: &Entry) -> usize {
        self.queue_of(entry).map_or(0, Queue::bytes)
    }

    /// Fails the client's WATCH and invalidates its cache. It must be called when the client is given a reply
    /// from another frontend, whose values may be older than those that this one watches and tracks.
    pub(super) fn distrust_reads(&mut self, gateway: &Gateway) {
        if self.watching.is_active() {
            self.watching.assume_changed();
        }
        if let Some(tracker) = gateway.hub().tracking().tracker(self.client.id) {
            tracker.send(Arc::new(Push::InvalidateAll));
        }
    }

    /// Ends the transaction if `entry` is EXEC, because an EXEC that is refused ends it all the same.
    pub fn end_multi(&mut self, entry: &Entry) {
        if entry.is(Property::RunsQueue) {
            self.multi = None;
            self.watching.take();
        }
    }

    /// The error for a command that is refused before it starts. A refused EXEC ends its
    /// transaction.
    pub fn refuse(&mut self, entry: &Entry, error: CommandError) -> CommandError {
        if !entry.is(Property::RunsQueue) {
            return error;
        }
        self.end_multi(entry);
        let line = error.line();
        let reason = line.trim_prefix("ERR ");
        CommandError::text(format!("EXECABORT Transaction discarded because of: {reason}"))
    }

    /// Refuses a write before it runs or blocks, as a Redis replica does. The coordinator refuses all that get past this.
    pub(crate) fn check_read_only(&mut self, entry: &Entry, words: &[Bytes]) -> Result<(), CommandError> {
        let is_refused = |entry: &Entry| entry.has(Flag::Write) && !entry.is(Property::AllowedOnFollower);
        if commands_of(self, entry, words).any(|(entry, _)| is_refused(entry)) {
            return Err(self.refuse(entry, CommandError::text(Failure::Op(OpError::ReadOnly).line())));
        }
        Ok(())
    }

    /// Takes a command that came after PSYNC. It gets no reply, which would become a part of the stream.
    pub fn hear_follower(&self, words: &[Bytes]) {
        if let (Some(follower), [name, option, number, ..]) = (&self.follower, words)
            && name.eq_ignore_ascii_case(b"replconf")
            && let Ok(number) = String::from_utf8_lossy(number).parse()
        {
            follower.hear(&String::from_utf8_lossy(option).to_ascii_lowercase(), number);
        }
    }

    pub fn database(&self) -> Database {
        Database::new(self.client.database.load(Ordering::Relaxed)).unwrap_or_default()
    }

    /// Whether the client's next command runs in a cache. A transaction that selects a database counts as durable.
    #[inline]
    pub fn is_in_cache(&self) -> bool {
        self.caches.has(self.database()) && self.multi.as_ref().is_none_or(|queue| queue.database.is_none())
    }

    pub fn select(&mut self, database: Database) {
        self.client.database.store(database.get(), Ordering::Relaxed);
    }

    pub fn version(&self) -> Version {
        self.version
    }

    pub fn is_resp3(&self) -> bool {
        self.version == Version::Resp3
    }

    pub fn set_version(&mut self, version: Version) {
        self.version = version;
        self.client.resp.store(version.number(), Ordering::Relaxed);
    }

    /// Puts the session into the state of a new connection, as RESET does. The library's name and version
    /// stay, as in Redis.
    pub fn reset(&mut self, gateway: &Gateway) {
        self.log_out(gateway);
        self.reply_mode = ReplyMode::On;
        self.client_hints = ClientHints::default();
        self.sequence.is_unordered = false;
        self.multi = None;
        self.watching.take();
        (self.is_subscribed, self.tracking, self.caching) = (false, None, false);
        self.select(Database::ZERO);
        self.set_version(Version::default());
        self.client.no_evict.store(false, Ordering::Relaxed);
        self.client.no_touch.store(false, Ordering::Relaxed);
        let mut labels = self.client.labels.lock();
        *labels = Labels { name: String::new(), ..std::mem::take(&mut labels) };
    }
}

/// Iterates over the commands that an EXEC has queued, followed by the command itself. Any other
/// command yields only itself.
pub(super) fn commands_of<'a>(
    session: &'a Session,
    entry: &'a Entry,
    words: &'a [Bytes],
) -> impl Iterator<Item = (&'a Entry, &'a [Bytes])> {
    session.queued_commands(entry).iter().map(|it| (it.entry, &it.words[..])).chain([(entry, words)])
}
