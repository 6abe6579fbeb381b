//! Keeps a frontend from acting on users or functions that another one has changed. The rules and their
//! reasons: `docs/protocol/shards.md#users-and-functions`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tercet_commands::{CodeSource, Flag, Property};
use tercet_common::Ballot;
use tercet_runner::Failure;
use tercet_table::Entry;

/// How long one check of the stored users or functions remains valid for commands without keys.
pub const CHECK_AGE_MAX: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Cached {
    Users,
    Functions,
}

/// Tracks how current this frontend's copies of the users and functions are. Times are kept as
/// nanoseconds after `origin`, and 0 means never.
pub struct Freshness {
    /// Whether there may be another frontend. Otherwise nothing has to be checked.
    is_shared: AtomicBool,
    /// Whether the workers refuse all earlier frontends of this one's shards.
    has_fenced: AtomicBool,
    origin: Instant,
    /// The time up to which each copy is known to have every stored change, indexed by [`Cached`].
    as_of: [AtomicU64; 2],
    /// The latest time at which the stored user `default` is known to have needed no password.
    open_as_of: AtomicU64,
    /// One lock for each kind of copy, held while it is checked against the stored version. The
    /// outcome of a check serves all commands that wait for it.
    checks: [tokio::sync::Mutex<LastCheck>; 2],
}

#[derive(Default)]
struct LastCheck {
    version: Option<Option<Ballot>>,
    failed: Option<(Instant, Failure)>,
}

/// The outcome of a check that has brought a copy up to date.
pub(crate) struct Checked {
    /// The version of the stored document, or `None` if there is no document.
    pub(crate) version: Option<Ballot>,
    /// Whether the users were checked, and `default` needs no password.
    pub(crate) is_open: bool,
}

/// The values that [`Freshness::as_of`] had at one moment.
#[derive(Clone, Copy, Default)]
pub(crate) struct Reading([u64; 2]);

impl Freshness {
    pub(super) fn new() -> Self {
        let (is_shared, has_fenced, as_of, open_as_of, checks) = Default::default();
        Self { is_shared, has_fenced, origin: Instant::now(), as_of, open_as_of, checks }
    }

    pub fn is_shared(&self) -> bool {
        self.is_shared.load(Ordering::Relaxed)
    }

    pub fn set_shared(&self, is_shared: bool) {
        self.is_shared.store(is_shared, Ordering::Relaxed);
    }

    pub(crate) fn has_fenced(&self) -> bool {
        self.has_fenced.load(Ordering::Acquire)
    }

    pub fn set_fenced(&self, has_fenced: bool) {
        self.has_fenced.store(has_fenced, Ordering::Release);
    }

    /// Returns how current the copies are at this moment.
    pub(crate) fn reading(&self) -> Reading {
        Reading(self.as_of.each_ref().map(|as_of| as_of.load(Ordering::Acquire)))
    }

    /// Like [`Self::covers`], but for the time at which `reading` was taken.
    pub(crate) fn covered(&self, reading: Reading, cached: Cached, since: Instant) -> bool {
        !self.is_shared() || reading.0[cached as usize] >= self.moment(since)
    }

    /// Makes [`Self::covers`] hold, unless another caller does so first. `check` gets the stored version that the copy
    /// had at the last check, and has to bring the copy up to date.
    pub(crate) async fn confirm<F: Future<Output = Result<Checked, Failure>>>(
        &self,
        (cached, since): (Cached, Instant),
        asked_at: Instant,
        check: impl FnOnce(Option<Option<Ballot>>) -> F,
    ) -> Result<(), Failure> {
        let last = &mut *self.checks[cached as usize].lock().await;
        if self.covers(cached, since) {
            return Ok(());
        }
        // In an outage, clients would time out one by one.
        if let Some((_, failure)) = last.failed.as_ref().filter(|(at, _)| *at > asked_at) {
            return Err(failure.clone());
        }
        let began = self.moment(Instant::now());
        let checked = check(last.version).await;
        let checked = checked.inspect_err(|failure| last.failed = Some((Instant::now(), failure.clone())))?;
        last.version = Some(checked.version);
        if checked.is_open {
            self.open_as_of.store(began, Ordering::Release);
        }
        self.as_of[cached as usize].store(began, Ordering::Release);
        Ok(())
    }

    fn moment(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.origin).as_nanos() as u64 + 1
    }

    /// Whether this frontend's copy of the users or the functions, as `cached` says, has every change that was
    /// stored before `since`.
    pub(crate) fn covers(&self, cached: Cached, since: Instant) -> bool {
        !self.is_shared() || self.as_of[cached as usize].load(Ordering::Acquire) >= self.moment(since)
    }

    /// Whether the stored user `default` is known to have needed no password at the time `since` or later.
    pub(super) fn was_open(&self, since: Instant) -> bool {
        self.open_as_of.load(Ordering::Acquire) >= self.moment(since)
    }
}

/// How current the users must be for a command, from the weakest demand to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Demand {
    /// No check is needed: the command concerns only its connection, or uses keys, which a deposed
    /// frontend cannot do.
    Nothing,
    /// The users should have been checked within [`CHECK_AGE_MAX`], but the command is answered even if the
    /// check fails in an outage.
    IfPossible,
    /// The users must have been checked within [`CHECK_AGE_MAX`].
    Recent,
    /// The users must be checked after the command's arrival, because it grants lasting access,
    /// which must not depend on a clock.
    Exact,
}

impl Demand {
    pub(super) fn of(entry: &Entry, words: &[Bytes]) -> Self {
        let has_keys = match entry.has(Flag::NoMandatoryKeys) {
            true => words[2] != "0",
            false => entry.positions.first > 0 || entry.has(Flag::MovableKeys),
        };
        let logs_in = || {
            entry.is(Property::LogsInOnRequest) && words.iter().any(|word| word.eq_ignore_ascii_case(b"auth"))
        };
        match entry.spec.group {
            _ if has_keys => Self::Nothing,
            _ if entry.is(Property::GrantsAccess) || logs_in() => Self::Exact,
            _ if entry.is(Property::ToleratesStaleUsers) => Self::IfPossible,
            _ if entry.is(Property::NeedsNoUserCheck) || entry.is(Property::Unsubscribes) => Self::Nothing,
            "transactions" | "cluster" => Self::Nothing,
            "connection" if !entry.has(Flag::Admin) => Self::Nothing,
            _ => Self::Recent,
        }
    }
}

/// Whether the command depends on the stored functions.
pub(super) fn uses_functions(entry: &Entry) -> bool {
    entry.is(Property::Runs(CodeSource::Function)) || entry.is(Property::ShowsFunctions)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::table::TABLE;

    #[test]
    fn only_commands_that_the_workers_would_refuse_or_that_stay_in_their_connection_need_no_check() {
        for (demand, lines) in [
            (
                Demand::Nothing,
                "get k,xread streams s 0,fcall f 1 k,ping,hello 3,multi,client setname n,cluster slots",
            ),
            (Demand::IfPossible, "info"),
            (
                Demand::Recent,
                "publish c m,ssubscribe c,eval x 0,dbsize,client list,acl list,monitor,function flush",
            ),
            (Demand::Exact, "auth p,hello 3 AUTH u p,acl setuser u,config set requirepass p"),
        ] {
            for line in lines.split(',') {
                let words: Vec<_> = line.split(' ').map(Bytes::from).collect();
                assert_eq!(Demand::of(TABLE.resolve(&words).unwrap(), &words), demand, "{line}");
            }
        }
    }
}
