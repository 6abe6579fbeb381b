//! Logs connections in, and checks their commands against their user's permissions.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tercet_commands::{Call, CommandError, Flag, Property};
use tercet_common::Database;
use tercet_coordinator::{Loading, OpError};
use tercet_messaging::inbox::Viewer;
use tercet_runner::Failure;
use tercet_table::Entry;
use tercet_users::{Account, Denial, log};

use super::confirmation::Confirmation;
use super::description::client_info;
use super::discovery;
use super::freshness::{Cached, Demand, uses_functions};
use super::gateway::Gateway;
use super::state::{Session, commands_of};

const LOADING: Failure = Failure::Op(OpError::Loading(Loading::Users));

impl Session {
    /// Returns the filter for the names of keys that this session is shown, whatever their database.
    pub fn viewer(&self) -> Viewer {
        Viewer::new(self.account.clone())
    }

    /// Logs the session in as the user `name`, as AUTH does. A failure leaves the session logged in as it
    /// was.
    pub(super) fn log_in(
        &mut self,
        gateway: &Gateway,
        name: &[u8],
        password: Bytes,
    ) -> Result<(), CommandError> {
        // The password may have been removed since the client connected, and then any would do.
        if let Some(refusal) = gateway.protected_mode_refusal(&self.client.peer) {
            return Err(CommandError::text(refusal));
        }
        let Some(account) = gateway.users.authenticate(name, Some(&password)) else {
            if !gateway.users.is_loaded() {
                return Err(CommandError::text(LOADING.line()));
            }
            gateway.users.log().login_failed(name, client_info(gateway, &self.client));
            return Err(CommandError::text("WRONGPASS invalid username-password pair or user is disabled."));
        };
        if let Some(provisional) = &mut self.provisional {
            provisional.password = Some(password);
        }
        self.act_as(account, true);
        Ok(())
    }

    /// Returns whether the client's certificate has yet to be compared with the users.
    pub fn awaits_certificate(&self) -> bool {
        self.provisional.as_ref().is_some_and(|login| login.awaits_certificate)
    }

    /// Compares the client's certificate with the users ahead of its next command, for one that is too large to be read
    /// without a login. Unless this fails, the session no longer awaits its certificate.
    pub fn poll_certificate(
        &mut self,
        cx: &mut Context<'_>,
        gateway: &Arc<Gateway>,
    ) -> Poll<Result<(), Failure>> {
        let Some(login) = &mut self.provisional else { return Poll::Ready(Ok(())) };
        ready!(login.confirmation.poll(cx, &gateway.freshness))?;
        let mut confirmation = std::mem::take(&mut login.confirmation);
        let polled = self.poll_users(cx, gateway, None, &mut confirmation);
        if let Some(login) = &mut self.provisional {
            login.confirmation = confirmation;
        }
        polled
    }

    /// Keeps the certificate from replacing a login that the client has brought from another gateway.
    pub fn ignore_certificate(&mut self, gateway: &Gateway) {
        self.provisional = (!gateway.users.is_loaded()).then(Box::default);
    }

    /// Returns the error for a command that needs a login: `text`, unless the client's certificate may yet log it in.
    /// Libraries do not try again after NOAUTH.
    pub(super) fn missing_login(&self, text: &'static str) -> CommandError {
        if self.awaits_certificate() { CommandError::text(LOADING.line()) } else { CommandError::text(text) }
    }

    /// Returns whether the session's login has yet to be checked against the stored users.
    pub fn is_provisional(&self, gateway: &Gateway) -> bool {
        self.provisional.is_some()
            || self.unconfirmed_since.is_some_and(|since| !gateway.freshness.was_open(since))
    }

    /// Polls whether the connection is logged in and permitted to start or queue this command, and fails if it is
    /// not. It is pending only while the stored users or functions are read or checked.
    pub(super) fn poll_admit(
        &mut self,
        cx: &mut Context<'_>,
        gateway: &Arc<Gateway>,
        (entry, words): (&Entry, &[Bytes]),
        confirmation: &mut Confirmation,
    ) -> Poll<Result<(), Failure>> {
        let mut checked = ready!(confirmation.poll(cx, &gateway.freshness));
        if self.provisional.is_some() && checked.is_ok() {
            checked = ready!(self.poll_users(cx, gateway, Some(entry), confirmation));
        }
        // Were MULTI refused, the certificate might log the client in behind it, and the commands would run one by one.
        if self.awaits_certificate() && entry.is(Property::OpensQueue) && !self.close {
            return Poll::Ready(Ok(()));
        }
        checked?;
        self.unconfirmed_since.take_if(|since| gateway.freshness.was_open(*since));
        if self.unconfirmed_since.take_if(|_| gateway.demands_password()).is_some() {
            self.authenticated = false;
        }
        let needs_login = !self.authenticated && !entry.has(Flag::NoAuth);
        let is_allowed = match needs_login {
            true => discovery::allows_command(gateway, &self.client, entry, words),
            false => self.account.check(entry, words, self.next_database()).is_ok(),
        };
        if gateway.freshness.is_shared() && gateway.users.is_loaded() {
            match is_allowed {
                true => ready!(self.poll_demands(cx, gateway, (entry, words), confirmation)),
                false => ready!(confirmation.demand(cx, gateway, Cached::Users, Demand::IfPossible)),
            }
        }
        if is_allowed {
            return Poll::Ready(Ok(()));
        }
        if needs_login {
            let error = self.missing_login("NOAUTH Authentication required.");
            return Poll::Ready(Err(self.refuse(entry, error).into()));
        }
        self.client_hints.was_denied_config |= entry.is(Property::HintsAtDataServer);
        let context = if self.multi.is_some() { log::Context::Multi } else { log::Context::TopLevel };
        Poll::Ready(self.permit(gateway, entry, words, context).map_err(|denial| {
            let error = denial.error(&self.account.name);
            self.refuse(entry, error).into()
        }))
    }

    /// Polls the checks of the stored users and functions that a command needs, and is ready once the
    /// frontend's copies are current enough for it.
    fn poll_demands(
        &self,
        cx: &Context<'_>,
        gateway: &Arc<Gateway>,
        (entry, words): (&Entry, &[Bytes]),
        confirmation: &mut Confirmation,
    ) -> Poll<()> {
        for (entry, words) in commands_of(self, entry, words).filter(|_| !self.queues(entry)) {
            let demand = Demand::of(entry, words);
            ready!(confirmation.demand(cx, gateway, Cached::Users, demand));
            // The call of an unknown function never reaches its keys.
            if uses_functions(entry)
                && (demand > Demand::Nothing || gateway.scripting.functions().cached(&words[1]).is_none())
            {
                ready!(confirmation.demand(cx, gateway, Cached::Functions, Demand::Recent));
            }
        }
        Poll::Ready(())
    }

    /// Tries to read the users. If that fails, only commands that show nothing stored may run.
    fn poll_users(
        &mut self,
        cx: &mut Context<'_>,
        gateway: &Arc<Gateway>,
        entry: Option<&Entry>,
        confirmation: &mut Confirmation,
    ) -> Poll<Result<(), Failure>> {
        let Some(provisional) = &mut self.provisional else { return Poll::Ready(Ok(())) };
        let (users, is_probe) = (gateway.users.clone(), entry.is_some_and(|it| it.is(Property::Probe)));
        let loading = provisional
            .loading
            .get_or_insert_with(|| Box::pin(async move { users.load_for(is_probe).await }));
        let loaded = ready!(loading.as_mut().poll(cx));
        provisional.loading = None;
        if let Some(refusal) = gateway.protected_mode_refusal(&self.client.peer) {
            self.close = true;
            return Poll::Ready(Err(CommandError::text(refusal).into()));
        }
        let is_diagnostic = entry.is_some_and(|entry| {
            entry.spec.group == "connection" && !entry.has(Flag::Admin) || entry.is(Property::Diagnostic)
        });
        let delimits_queue = [Property::OpensQueue, Property::RunsQueue, Property::DiscardsQueue]
            .into_iter()
            .any(|it| entry.is_some_and(|entry| entry.is(it)));
        Poll::Ready(match loaded {
            Ok(()) => {
                if provisional.awaits_certificate {
                    // A certificate grants lasting access, as AUTH does.
                    ready!(confirmation.demand(cx, gateway, Cached::Users, Demand::Exact));
                }
                self.settle_login(gateway);
                Ok(())
            }
            // Were MULTI refused, the commands behind it might run one by one.
            Err(_) if is_diagnostic || delimits_queue => Ok(()),
            Err(Failure::Op(_)) => Err(LOADING),
            Err(failure) => Err(failure),
        })
    }

    /// Checks a provisional login against the stored users. A right password counts before a certificate.
    fn settle_login(&mut self, gateway: &Gateway) {
        let Some(login) = self.provisional.take() else { return };
        self.authenticated =
            gateway.users.authenticate(&self.account.name, login.password.as_deref()).is_some();
        let (client, has_password) = (&self.client, self.authenticated && login.password.is_some());
        if login.awaits_certificate
            && !has_password
            && let Some(account) =
                gateway.users.certify(&client.peer.certified_names, || client_info(gateway, client))
        {
            self.act_as(account, true);
        }
    }

    /// Returns the database in which the next command will run. Inside MULTI, a queued SELECT counts.
    fn next_database(&self) -> Database {
        self.multi.as_ref().and_then(|queue| queue.database).unwrap_or_else(|| self.database())
    }

    /// Checks a command against the user's permissions, and logs a denial.
    pub(super) fn permit(
        &self,
        gateway: &Gateway,
        entry: &Entry,
        words: &[Bytes],
        context: log::Context,
    ) -> Result<(), Denial> {
        self.account.check(entry, words, self.next_database()).inspect_err(|denial| {
            gateway.users.log().denied(
                denial,
                context,
                &self.account.name,
                client_info(gateway, &self.client),
            );
        })
    }
}

/// Makes a blocking call check its permissions again each time it is woken.
pub(super) fn guard(account: Arc<Account>, entry: &'static Entry, words: Vec<Bytes>, call: Call) -> Call {
    let database = call.keys.first().map_or_default(|used| used.key.database());
    call.checked_by(move || account.check(entry, &words, database).map_err(|it| it.error(&account.name)))
}
