//! Identifies and authorizes the caller.
//!
//! Routes that run commands ([`super::channel`]) are checked by the dispatcher. The others name the
//! Redis command that does the same: to [`Caller::admit`] if they use keys, and to
//! [`Caller::permit`] if they are about the cluster, and must work during a pause or an overload.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::FromRequestParts;
use bytes::Bytes;
use http::request::Parts;
use smallvec::SmallVec;
use tercet_commands::Property;
use tercet_common::{DataType, Database, Key, Row};
use tercet_coordinator::receipts::CommandId;
use tercet_coordinator::shards::ShardGuard;
use tercet_coordinator::{Coordinator, Loading, OpError};
use tercet_messaging::inbox::Viewer;
use tercet_session::clients::Peer;
use tercet_session::dispatch::Permit;
use tercet_session::exchange::Exchange;
use tercet_users::{Account, Denial, log};
use tokio::sync::Semaphore;

use super::App;
use super::body::{self, Received};
use super::idempotency::{Idempotency, digest};
use super::problem::{Kind, Problem};
use super::subrequest::SubrequestContext;

/// The client description that ACL LOG shows for every HTTP client.
pub(super) const CLIENT_INFO: &str = "addr=rest:0";

/// The user as which an HTTP request was authenticated and admitted.
#[derive(Clone)]
pub(super) struct Identity {
    pub(super) account: Arc<Account>,
    /// Whether the identity could not be checked against the stored users. Such a caller may only see the
    /// state of the cluster.
    pub(super) is_provisional: bool,
}

/// The client of an admitted HTTP request. Handlers use it to check the user's permissions, to receive the
/// body, and to reach the coordinator of the request's shard.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) app: Arc<App>,
    pub(super) identity: Identity,
    /// The database that the request names. It counts for permissions where there is no key.
    database: Database,
    pub(super) idempotency: Option<Idempotency>,
    /// The state of the subrequest, if the request is one. Its shard cannot move while a clone of this lives.
    pub(super) arrival: Option<Arc<SubrequestContext>>,
}

impl FromRequestParts<Arc<App>> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, Problem> {
        let identity = parts.extensions.remove::<Identity>();
        let identity =
            identity.ok_or_else(|| Problem::new(Kind::Unauthorized, "the request was not admitted"))?;
        let idempotency = Idempotency::of(parts, &identity.account.name)?;
        // A malformed `db` is refused by the route that reads it.
        let database = app.database(&parts.uri).unwrap_or_default();
        let caller =
            Self { app: app.clone(), identity, database, idempotency, arrival: parts.extensions.remove() };
        if !caller.identity.account.is_unrestricted() && database != Database::ZERO {
            caller
                .check("select", Some(database.to_string().into()), database)
                .map_err(|denial| caller.refuse(&denial))?;
        }
        Ok(caller)
    }
}

impl Caller {
    pub(super) fn guard(&self) -> Option<&ShardGuard> {
        self.arrival.as_ref()?.guard.as_ref()
    }

    /// Returns the coordinator of the shard that the request runs on.
    pub(super) fn coordinator(&self) -> &Coordinator {
        self.guard().map_or(&self.app.coordinator, ShardGuard::coordinator)
    }

    pub(super) fn is_shard_leaving(&self) -> bool {
        self.guard().is_some_and(|guard| guard.shard.leaving.is_cancelled())
    }

    /// Releases the request's hold on its shard, so that an endless answer does not keep the shard from
    /// moving. The returned future is ready when the shard begins to leave.
    pub(super) fn drop_guard(&mut self) -> impl Future<Output = ()> + use<> {
        let leaving = self.guard().map_or_default(|guard| guard.shard.leaving.clone());
        self.arrival = None;
        leaving.cancelled_owned()
    }

    /// Waits for `work`, which needs another shard, but fails with `OpError::MOVING` as soon as this
    /// request's own shard begins to move. The other shard may stay closed until that move is over, and the
    /// move waits for this request. The request may then be sent again, so it must have done nothing that it
    /// cannot repeat.
    pub(super) async fn elsewhere<T>(
        &self,
        work: impl Future<Output = Result<T, OpError>>,
    ) -> Result<T, OpError> {
        let Some(guard) = self.guard() else { return work.await };
        guard.shard.leaving.run_until_cancelled(work).await.unwrap_or(Err(OpError::MOVING))
    }

    /// Receives a request body that is one value, up to the cluster's limit on the size of a value.
    pub(super) async fn receive(&self, body: Body) -> Result<Received, Problem> {
        self.receive_up_to(body, self.app.coordinator.value_bytes_max()).await
    }

    /// Receives a JSON body, which may be as long as a Redis command. Memory is reserved for its parsed form
    /// too, because many short strings take far more room than their text.
    pub(super) async fn receive_json(&self, body: Body) -> Result<Received, Problem> {
        const ELEMENT_BYTES: usize = 96;
        let mut received = self.receive_up_to(body, self.app.gateway.command_bytes_max()).await?;
        let elements = memchr::memchr_iter(b',', &received.value).count();
        received.reserved.add_leaving_room(
            self.app.gateway.budgets().memory(),
            received.value.len() + elements * ELEMENT_BYTES,
        )?;
        Ok(received)
    }

    pub(super) async fn receive_up_to(&self, body: Body, bytes_max: usize) -> Result<Received, Problem> {
        let body_permits = match self.arrival.as_ref().map(|arrival| &arrival.body) {
            None => &self.app.body_permits,
            Some(Some(lent)) => return Received::lent(lent.clone(), bytes_max),
            // The frontend that sent the subrequest holds a permit for this body already. If the subrequest
            // needed another, two frontends could wait for each other.
            Some(None) => &Arc::new(Semaphore::new(1)),
        };
        body::receive(body, bytes_max, self.app.body_time, self.app.gateway.budgets().memory(), body_permits)
            .await
    }

    /// Returns the id under which the request's receipt is stored, or `None` if it has no `Idempotency-Key`.
    /// The request must be a single transaction on `key`. `content` is its body, which a repetition has to
    /// match.
    pub(super) async fn command_id(
        &self,
        key: &Key,
        content: &[Bytes],
    ) -> Result<Option<CommandId>, Problem> {
        let Some(request) = self.idempotency else { return Ok(None) };
        Box::pin(request.with(digest(content)).id(self, 0, key)).await.map(Some)
    }

    pub(super) fn exchange(&self, database: Database) -> Exchange {
        let peer =
            Peer { remote: "rest:0".to_owned(), local: "rest:0".to_owned(), fd: -1, ..Peer::default() };
        Exchange::new(&self.app.gateway, peer, self.identity.account.clone(), database)
            .within(self.guard().cloned())
    }

    /// Checks the caller's permission for `command`, and waits until the dispatcher would start that command
    /// with a value of `value_bytes` bytes. Returns the admission permit, to be held while the operation
    /// runs.
    pub(super) async fn admit(
        &self,
        command: &'static str,
        key: Option<&Key>,
        value_bytes: usize,
    ) -> Result<Permit, Problem> {
        // The dispatcher would refuse the command too, but without naming the key.
        self.permit(command, key)?;
        let entry = self.app.gateway.table().find(command.as_bytes()).expect("it has been permitted");
        let words = [command.into()].into_iter().chain(key.map(Key::bytes)).collect();
        let exchange = self.exchange(key.map_or(self.database, Key::database));
        Ok(Box::pin(exchange.permit(entry, words, value_bytes)).await?)
    }

    /// Returns the filter for the names of keys that the caller is shown.
    pub(super) fn viewer(&self) -> Viewer {
        Viewer::new(self.identity.account.clone())
    }

    /// Fails unless the caller may read the whole value of a key of this type.
    pub(super) fn permit_value(&self, key: &Key, data_type: Option<DataType>) -> Result<(), Problem> {
        self.permit(read_command(data_type), Some(key))
    }

    /// Returns whether the caller may read this row's value, so that a listing or the change feed may show
    /// the row.
    pub(super) fn may_see(&self, row: &Row) -> bool {
        ["get", read_command(row.content.data_type())].iter().all(|command| self.may(command, Some(&row.key)))
    }

    /// Fails unless the caller may run `command` (as the command table names it), on `key` if it
    /// has one.
    pub(super) fn permit(&self, command: &'static str, key: Option<&Key>) -> Result<(), Problem> {
        if key.is_some_and(|key| key.database().is_hidden()) {
            return Err(Problem::new(Kind::Forbidden, "this key is Tercet's own"));
        }
        self.check_key(command, key).map_err(|denial| self.refuse(&denial))
    }

    /// Returns whether the caller may run `command` on `key`. Unlike [`Self::permit`], it logs no denial, so
    /// it serves to leave items out of an answer.
    pub(super) fn may(&self, command: &'static str, key: Option<&Key>) -> bool {
        key.is_none_or(|key| !key.database().is_hidden()) && self.check_key(command, key).is_ok()
    }

    fn check_key(&self, command: &'static str, key: Option<&Key>) -> Result<(), Denial> {
        self.check(command, key.map(Key::bytes), key.map_or(self.database, Key::database))
    }

    fn check(
        &self,
        command: &'static str,
        argument: Option<Bytes>,
        database: Database,
    ) -> Result<(), Denial> {
        let Identity { account, is_provisional } = &self.identity;
        let entry = self.app.gateway.table().find(command.as_bytes());
        let entry = entry.filter(|entry| !is_provisional || entry.is(Property::Diagnostic));
        let words: SmallVec<Bytes, 3> = command.split('|').map(Bytes::from).chain(argument).collect();
        account.check(entry.ok_or(Denial::Command(command))?, &words, database)
    }

    fn refuse(&self, denial: &Denial) -> Problem {
        if self.identity.is_provisional {
            return OpError::Loading(Loading::Users).into();
        }
        let user = &self.identity.account.name;
        self.app.gateway.users.log().denied(denial, log::Context::TopLevel, user, CLIENT_INFO.to_owned());
        Problem::new(Kind::Forbidden, denial.detailed(user))
    }
}

/// Returns the command that returns a whole value of this type.
fn read_command(data_type: Option<DataType>) -> &'static str {
    data_type.unwrap_or(DataType::String).read_command()
}
