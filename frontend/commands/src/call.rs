//! A command with its arguments parsed: which keys it needs, and the function to run.

use std::fmt;

use smallvec::SmallVec;
use tercet_common::Key;

use super::{CommandError, Reply, View, Wait};

type Run = Box<dyn FnMut(&mut View<'_>) -> Result<Reply, CommandError> + Send>;

/// See the module.
pub struct Call {
    pub keys: SmallVec<[KeyUse; 1]>,
    /// The client may wait until its keys have something to give.
    pub wait: Option<Box<Wait>>,
    /// It may compute for long (LCS): who runs it sees to it that others need not wait.
    pub is_slow: bool,
    /// It has one key, and neither reads nor changes anything of it but the expiry.
    pub is_expiry_only: bool,
    /// WATCH does not notice its changes. As in Redis, that holds for a stream's consumer groups and
    /// its last id, unless the call creates the key.
    pub is_unwatched: bool,
    /// Each run sets `is_unwatched`, by whether it has recorded an event for the first key.
    is_watched_by_event: bool,
    lookup: Lookup,
    run: Run,
}

/// The effect of a command's lookup on a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lookup {
    /// It counts as an access, unless the client has set NO-TOUCH.
    Normal,
    /// It always counts as an access.
    Touch,
    /// It is no access, but a missing key causes a `keymiss` event.
    Peek,
    /// It leaves no trace.
    Silent,
}

/// A key that a command needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyUse {
    pub key: Key,
    pub access: Access,
    pub part: Part,
}

/// The way a command uses a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Looks at it.
    Read,
    /// Looks at it, and may change it.
    Update,
    /// Replaces or deletes it, whatever is there. The view need not show it, which saves a read.
    Overwrite,
}

/// How much a command needs to see of a value. More may be shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    Whole,
    /// Type, length and expiry: [`View::outline`].
    Outline,
    /// Of a string these bytes, as GETRANGE counts them: [`View::slice`].
    Slice {
        start: i64,
        end: i64,
    },
}

impl Call {
    /// A command over any keys. See the crate's documentation for what `run` may do.
    pub fn new(
        keys: impl IntoIterator<Item = KeyUse>,
        run: impl FnMut(&mut View<'_>) -> Result<Reply, CommandError> + Send + 'static,
    ) -> Self {
        Self {
            keys: keys.into_iter().collect(),
            wait: None,
            is_slow: false,
            is_expiry_only: false,
            is_unwatched: false,
            is_watched_by_event: false,
            lookup: Lookup::Normal,
            run: Box::new(run),
        }
    }

    /// A command that looks at one key.
    pub fn read(
        key: Key,
        run: impl FnMut(&mut View<'_>) -> Result<Reply, CommandError> + Send + 'static,
    ) -> Self {
        Self::new([KeyUse::read(key)], run)
    }

    /// A command that looks at one key and may change it.
    pub fn update(
        key: Key,
        run: impl FnMut(&mut View<'_>) -> Result<Reply, CommandError> + Send + 'static,
    ) -> Self {
        Self::new([KeyUse::update(key)], run)
    }

    /// A command that replaces one key whatever is there.
    pub fn overwrite(
        key: Key,
        run: impl FnMut(&mut View<'_>) -> Result<Reply, CommandError> + Send + 'static,
    ) -> Self {
        Self::new([KeyUse::overwrite(key)], run)
    }

    /// Needs no more of its keys than this.
    pub fn seeing(mut self, part: Part) -> Self {
        self.keys.iter_mut().for_each(|used| used.part = part);
        self
    }

    pub fn with_lookup(self, lookup: Lookup) -> Self {
        Self { lookup, ..self }
    }

    /// See [`Self::is_slow`].
    pub fn slow(self) -> Self {
        Self { is_slow: true, ..self }
    }

    /// See [`Self::is_expiry_only`].
    pub fn expiry_only(self) -> Self {
        Self { is_expiry_only: true, ..self }
    }

    /// See [`Self::is_unwatched`].
    pub fn unwatched(self) -> Self {
        Self { is_unwatched: true, ..self }
    }

    /// For a stream command that may or may not change entries: WATCH notices it only if it records
    /// an event.
    pub(crate) fn watched_by_event(self) -> Self {
        Self { is_watched_by_event: true, ..self }
    }

    /// See [`Self::wait`].
    pub fn waiting(self, wait: Wait) -> Self {
        Self { wait: Some(Box::new(wait)), ..self }
    }

    /// Whether no key can change.
    pub fn only_reads(&self) -> bool {
        self.keys.iter().all(|used| used.access == Access::Read)
    }

    pub fn run(&mut self, view: &mut View<'_>) -> Result<Reply, CommandError> {
        if self.lookup != Lookup::Silent {
            for at in view.places() {
                view.server.touch(view.key(at), self.lookup, view.now());
                if self.keys[at].access == Access::Read {
                    view.notify_miss(at);
                }
            }
        }
        let reply = (self.run)(view);
        view.report_field_expiries();
        if self.is_watched_by_event {
            self.is_unwatched = !view.has_event(0);
        }
        reply
    }
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").field("keys", &self.keys).finish_non_exhaustive()
    }
}

impl KeyUse {
    pub fn read(key: Key) -> Self {
        Self { key, access: Access::Read, part: Part::Whole }
    }

    /// For a call that does not look at what the key holds.
    pub fn overwrite(key: Key) -> Self {
        Self { access: Access::Overwrite, ..Self::read(key) }
    }

    pub fn update(key: Key) -> Self {
        Self { key, access: Access::Update, part: Part::Whole }
    }
}
