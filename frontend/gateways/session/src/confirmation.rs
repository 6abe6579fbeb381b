//! Checks a frontend's users and functions against the stored ones, when [their freshness](crate::freshness) is not enough
//! for a command.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use futures_util::FutureExt;
use tercet_commands::Reply;
use tercet_common::{Ballot, Database};
use tercet_coordinator::document::Document;
use tercet_coordinator::{Loading, OpError};
use tercet_core::transactions::names;
use tercet_runner::{Failure, Pending, atomic};
use tercet_users::DIAGNOSTIC_WAIT;

use crate::freshness::{CHECK_AGE_MAX, Cached, Checked, Demand, Freshness, Reading};
use crate::gateway::Gateway;
use crate::revocation::disconnect_revoked;

/// Brings the gateway's copy of the users or functions up to date as of `since`, so that
/// [`Freshness::covers`] holds. The check goes on even if the result is dropped.
pub fn confirm(gateway: &Arc<Gateway>, cached: Cached, since: Instant) -> Pending {
    if gateway.freshness.covers(cached, since) {
        return Pending::Ready(Reply::OK);
    }
    let (gateway, asked_at) = (gateway.clone(), Instant::now());
    atomic::start(async move {
        gateway.freshness.confirm((cached, since), asked_at, |known| check(&gateway, cached, known)).await?;
        Ok(Reply::OK)
    })
}

/// Reads the users or functions again, unless their stored version is the `known` one.
async fn check(gateway: &Gateway, cached: Cached, known: Option<Option<Ballot>>) -> Result<Checked, Failure> {
    let (database, name, cause) = match cached {
        Cached::Users => (Database::SHARED, names::USERS, Loading::Users),
        Cached::Functions => (Database::SCRIPTS, names::FUNCTIONS, Loading::Functions),
    };
    let version = Document::version(&gateway.coordinator, database, name).await;
    let version = version
        .map_err(|error| if let OpError::Busy(_) = error { error } else { OpError::Loading(cause) })?;
    match cached {
        _ if Some(version) == known => {}
        Cached::Users => {
            gateway.users.refresh().await?;
            disconnect_revoked(gateway);
        }
        Cached::Functions => gateway.scripting.functions().refresh().await?,
    }
    Ok(Checked { version, is_open: cached == Cached::Users && !gateway.demands_password() })
}

/// The state of the checks of users and functions that one command waits for. After each check, all
/// of the command's permissions are evaluated again.
#[derive(Default)]
pub(super) struct Confirmation {
    arrived_at: Option<Instant>,
    under_way: Option<Pending>,
    has_tried: bool,
    /// How current the copies were before the command's permissions were evaluated. Another thread may
    /// bring them up to date right afterwards.
    reading: Reading,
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
        self.reading = freshness.reading();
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
        if gateway.freshness.covered(self.reading, cached, since) {
            return Poll::Ready(());
        }
        self.under_way = Some(confirm(gateway, cached, since));
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}
