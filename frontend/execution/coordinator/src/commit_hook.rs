//! The one place that tells the observers of a write: `docs/protocol/transactions.md#observers-of-writes`.
//!
//! ```text
//! executed   WATCH, the size limit, blessings, open snapshots, the change queue
//! end        open snapshots, the change queue, client-side caches, subscribers
//! ```

use tercet_changes::{Change, ChangeStep, Recorded};
use tercet_common::{Content, Key, Row, UnixMillis};
use tercet_hub::Announcement;

use crate::snapshot::{Inclusion, Ticket};
use crate::{CommitError, Coordinator};

/// The effect of a write on one of its keys.
#[derive(Clone, Copy)]
pub(crate) struct Effect<'a> {
    pub(crate) key: &'a Key,
    /// The live version that the write has found. `None` also if the key was not read.
    pub(crate) before: Option<&'a Row>,
    /// The new content. `None` if the write's changes have cancelled out, which concerns only watchers and caches.
    pub(crate) after: Option<&'a Content>,
    /// The edits that turn `before` into `after`, if the value was made that way.
    pub(crate) edits: Option<&'a [u8]>,
    /// Whether the effect aborts the transactions that watch the key. Creating a key does so in any case.
    pub(crate) alerts_watchers: bool,
}

/// Reports one write to its observers, such as WATCH, snapshots and the change queue, from before its submission to
/// its outcome. Dropping it reports an uncertain outcome.
pub(crate) struct CommitHook {
    /// The notices that are sent if the write succeeds. The write's caller adds them.
    pub(crate) announcement: Announcement,
    recorded: Recorded,
    inclusion: Inclusion,
    ticket: Ticket,
}

impl CommitHook {
    /// Creates the hook for one write. Call it before the write reads or locks anything. A snapshot that begins
    /// later waits for the write.
    pub(crate) fn new(coordinator: &Coordinator) -> Self {
        Self {
            announcement: Announcement::new(coordinator.hub().clone()),
            recorded: Recorded::default(),
            inclusion: Inclusion::default(),
            ticket: coordinator.snapshots().ticket(),
        }
    }

    /// Whether a snapshot needs the whole value that a write to this key replaces.
    pub(crate) fn saves_old_value(&self, key: &Key) -> bool {
        self.ticket.needs(key)
    }

    /// Prepares for a write that is decided afresh. Its earlier attempt may still take effect.
    pub(crate) fn begin_attempt(&mut self) {
        self.announcement.begin_run();
        self.recorded = Recorded::default();
    }

    /// Reports a write before anybody can see it, while nothing else can change its keys. `database_steps` are its
    /// swaps and flushes, and `now` is the time by which it has decided.
    pub(crate) fn executed<'a>(
        &mut self,
        database_steps: &[ChangeStep],
        effects: impl Iterator<Item = Effect<'a>> + Clone,
        are_keys_read: bool,
        now: UnixMillis,
    ) {
        let announcement = &mut self.announcement;
        announcement.changed.clear();
        // No write has keys of both kinds. Those of a cache are not stored, so only clients hear of them.
        let is_of_cache =
            effects.clone().next().is_some_and(|it| announcement.hub().is_cache(it.key.database()));
        for Effect { key, before, after, alerts_watchers, .. } in effects.clone() {
            match before.filter(|_| !alerts_watchers) {
                Some(before) => announcement.hub().watches().carry_over(key, before.ballot),
                None => announcement.hub().watches().written(key),
            }
            announcement.changed.push(key.clone());
            if let Some(after) = after.filter(|_| !is_of_cache) {
                announcement.resizes(key, before, after);
            }
            if after.is_some_and(Content::is_blessed) {
                announcement.hub().blessings().note(key);
            }
        }
        if is_of_cache {
            return;
        }
        let changes = effects.filter_map(|Effect { key, before, after, edits, .. }| {
            Some(Change { key, before, after: after?, edits })
        });
        let _cuts = self.ticket.hold_cuts();
        self.ticket.save(changes.clone().map(|change| (change.key, change.before)), &mut self.inclusion);
        self.recorded = announcement.hub().changes().record(database_steps, changes, are_keys_read, now);
    }

    /// Reports the outcome. Call it before the writer gets its reply, and for each key in the order of its writes.
    pub(crate) fn end(mut self, outcome: &Result<(), CommitError>) {
        match outcome {
            Ok(()) => {}
            // Nobody has seen its changes.
            Err(CommitError::Again) => self.announcement.changed.clear(),
            Err(CommitError::Failed(_)) => self.inclusion.write_failed(),
        }
        self.recorded.end(outcome);
        self.announcement.end(outcome.is_ok());
    }
}
