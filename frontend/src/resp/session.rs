//! What a connection remembers between commands.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tercet_commands::CommandError;
use tercet_common::Database;

use super::clients::{Client, Labels};
use super::command::table::Entry;
use super::encode::Version;
use super::multi::{Queue, Watching};

/// CLIENT REPLY.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReplyMode {
    #[default]
    On,
    Off,
    /// The next command is not answered.
    SkipNext,
    /// This command is not answered.
    Skip,
}

impl ReplyMode {
    /// A command begins.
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

pub struct Session {
    pub client: Arc<Client>,
    pub authenticated: bool,
    pub reply_mode: ReplyMode,
    /// The connection ends once what has been answered is sent.
    pub close: bool,
    /// Since MULTI.
    pub multi: Option<Queue>,
    pub watching: Watching,
    version: Version,
}

impl Session {
    pub fn new(client: Arc<Client>, authenticated: bool) -> Self {
        Self {
            client,
            authenticated,
            reply_mode: ReplyMode::On,
            close: false,
            multi: None,
            watching: Watching::default(),
            version: Version::default(),
        }
    }

    /// A session of the same client, for commands that run outside the connection's task: in a
    /// script, or after EXEC has committed. Only changes to [`Self::client`] reach the original.
    pub fn fork(&self) -> Self {
        Self { version: self.version, ..Self::new(self.client.clone(), self.authenticated) }
    }

    /// Whether a command waits for EXEC.
    pub fn queues(&self, entry: &Entry) -> bool {
        const AT_ONCE: [&str; 6] = ["exec", "discard", "multi", "watch", "quit", "reset"];
        self.multi.is_some() && !AT_ONCE.contains(&entry.name)
    }

    /// What a command runs beside itself: EXEC's queue.
    fn queue_of(&self, entry: &Entry) -> Option<&Queue> {
        self.multi.as_ref().filter(|_| entry.name == "exec")
    }

    pub fn writes(&self, entry: &Entry) -> bool {
        entry.may_write() || self.queue_of(entry).is_some_and(Queue::writes)
    }

    pub fn queued_bytes(&self, entry: &Entry) -> usize {
        self.queue_of(entry).map_or(0, Queue::bytes)
    }

    /// An EXEC that is refused has ended the transaction all the same.
    pub fn end_multi(&mut self, entry: &Entry) {
        if entry.name == "exec" {
            self.multi = None;
            self.watching.take();
        }
    }

    /// The error for a command that is not run, as nobody could say what it is.
    pub fn refuse(&mut self, name: &[u8], error: CommandError) -> CommandError {
        if !name.eq_ignore_ascii_case(b"exec") {
            return error;
        }
        self.multi = None;
        self.watching.take();
        let line = error.line();
        let reason = line.strip_prefix("ERR ").unwrap_or(&line);
        CommandError::text(format!("EXECABORT Transaction discarded because of: {reason}"))
    }

    pub fn database(&self) -> Database {
        Database::new(self.client.database.load(Ordering::Relaxed)).unwrap_or_default()
    }

    pub fn select(&mut self, database: Database) {
        self.client.database.store(database.get(), Ordering::Relaxed);
    }

    pub fn version(&self) -> Version {
        self.version
    }

    pub fn set_version(&mut self, version: Version) {
        self.version = version;
        self.client.resp.store(version.number(), Ordering::Relaxed);
    }

    /// RESET: as a new connection would be. Library name and version stay, as in Redis.
    pub fn reset(&mut self, authenticated: bool) {
        self.authenticated = authenticated;
        self.reply_mode = ReplyMode::On;
        self.multi = None;
        self.watching.take();
        self.select(Database::ZERO);
        self.set_version(Version::default());
        self.client.no_evict.store(false, Ordering::Relaxed);
        self.client.no_touch.store(false, Ordering::Relaxed);
        let mut labels = self.client.labels.lock();
        *labels = Labels { name: String::new(), ..std::mem::take(&mut labels) };
    }
}
