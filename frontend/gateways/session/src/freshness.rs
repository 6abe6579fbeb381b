//! Keeps a frontend from acting on users or functions that another one has changed. The rules and their
//! reasons: `docs/protocol/shards.md#users-and-functions`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use tercet_commands::{CodeSource, Flag, Property, Reply};
use tercet_common::{Ballot, Database};
use tercet_coordinator::document::Document;
use tercet_coordinator::{Loading, OpError};
use tercet_core::transactions::names;
use tercet_runner::{Failure, Pending, atomic};
use tercet_table::Entry;
use tercet_users::DIAGNOSTIC_WAIT;

use super::access::disconnect_revoked;
use super::gateway::Gateway;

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
    pub is_shared: AtomicBool,
    /// Whether the workers refuse all earlier frontends of this one's shards.
    pub has_fenced: AtomicBool,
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

impl Freshness {
    pub(super) fn new() -> Self {
        let (is_shared, has_fenced, as_of, open_as_of, checks) = Default::default();
        Self { is_shared, has_fenced, origin: Instant::now(), as_of, open_as_of, checks }
    }

    pub fn is_shared(&self) -> bool {
        self.is_shared.load(Ordering::Relaxed)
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

impl Gateway {
    /// Brings the copy of the users or functions up to date as of `since`, so that
    /// [`Freshness::covers`] holds. The check goes on even if the result is dropped.
    pub fn confirm(self: &Arc<Self>, cached: Cached, since: Instant) -> Pending {
        if self.freshness.covers(cached, since) {
            return Pending::Ready(Reply::OK);
        }
        let (this, asked_at) = (self.clone(), Instant::now());
        atomic::start(async move {
            let last = &mut *this.freshness.checks[cached as usize].lock().await;
            match &last.failed {
                _ if this.freshness.covers(cached, since) => {}
                // In an outage, clients would time out one by one.
                Some((at, failure)) if *at > asked_at => return Err(failure.clone()),
                _ => {
                    let checked = this.check(cached, &mut last.version).await;
                    checked.inspect_err(|failure| last.failed = Some((Instant::now(), failure.clone())))?;
                }
            }
            Ok(Reply::OK)
        })
    }

    async fn check(&self, cached: Cached, known: &mut Option<Option<Ballot>>) -> Result<(), Failure> {
        let began = self.freshness.moment(Instant::now());
        let (database, name, cause) = match cached {
            Cached::Users => (Database::SHARED, names::USERS, Loading::Users),
            Cached::Functions => (Database::SCRIPTS, names::FUNCTIONS, Loading::Functions),
        };
        let version = Document::version(&self.coordinator, database, name).await;
        let version =
            Some(version.map_err(|error| {
                if let OpError::Busy(_) = error { error } else { OpError::Loading(cause) }
            })?);
        match cached {
            _ if version == *known => {}
            Cached::Users => self.users.refresh().await.map(|()| disconnect_revoked(self))?,
            Cached::Functions => self.scripting.functions().refresh().await?,
        }
        *known = version;
        if cached == Cached::Users && !self.demands_password() {
            self.freshness.open_as_of.store(began, Ordering::Release);
        }
        self.freshness.as_of[cached as usize].store(began, Ordering::Release);
        Ok(())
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

/// The state of the checks of users and functions that one command waits for. After each check, all
/// of the command's permissions are evaluated again.
#[derive(Default)]
pub(super) struct Confirmation {
    arrived_at: Option<Instant>,
    under_way: Option<Pending>,
    has_tried: bool,
    /// The values of [`Freshness::as_of`] from before the command's permissions were evaluated. Another
    /// thread may raise the originals right afterwards.
    as_of: [u64; 2],
}

impl Confirmation {
    /// Polls the check that is under way, and is ready once there is none. Must be called before
    /// each evaluation of the command's permissions.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, freshness: &Freshness) -> Poll<Result<(), Failure>> {
        if let Some(check) = &mut self.under_way {
            let checked = ready!(check.poll_unpin(cx));
            self.under_way = None;
            checked?;
        }
        self.as_of = freshness.as_of.each_ref().map(|as_of| as_of.load(Ordering::Acquire));
        Poll::Ready(Ok(()))
    }

    /// Returns `Ready` if the copy of the users or functions is as current as `demand` requires.
    /// Otherwise it begins a check, and returns `Pending`.
    pub(super) fn demand(
        &mut self,
        cx: &Context<'_>,
        gateway: &Arc<Gateway>,
        cached: Cached,
        demand: Demand,
    ) -> Poll<()> {
        if demand == Demand::Nothing
            || demand == Demand::IfPossible && std::mem::replace(&mut self.has_tried, true)
        {
            return Poll::Ready(());
        }
        let arrived_at = *self.arrived_at.get_or_insert_with(Instant::now);
        let since = if demand == Demand::Exact { arrived_at } else { arrived_at - CHECK_AGE_MAX };
        let polled = self.since(cx, gateway, cached, since);
        if let Some(check) = self.under_way.take_if(|_| demand == Demand::IfPossible) {
            self.under_way =
                Some(Pending::later(tokio::time::timeout(DIAGNOSTIC_WAIT, check).map(|_| Ok(Reply::OK))));
        }
        polled
    }

    /// Returns `Ready` if the copy had every change stored before `since` when the permissions were
    /// evaluated. Otherwise it begins a check, and returns `Pending`.
    pub(super) fn since(
        &mut self,
        cx: &Context<'_>,
        gateway: &Arc<Gateway>,
        cached: Cached,
        since: Instant,
    ) -> Poll<()> {
        if !gateway.freshness.is_shared() || self.as_of[cached as usize] >= gateway.freshness.moment(since) {
            return Poll::Ready(());
        }
        self.under_way = Some(gateway.confirm(cached, since));
        cx.waker().wake_by_ref();
        Poll::Pending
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
