//! Who is asking, and whether they may.
//!
//! Routes that run commands ([`super::channel`]) are checked by the connection that runs them. All
//! other routes ask [`Caller::permit`], naming the Redis command that does the same.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use bytes::Bytes;
use http::request::Parts;
use tercet_common::Key;

use super::App;
use super::problem::{Kind, Problem};

/// What the gate has admitted a request as.
#[derive(Clone, Default)]
pub(super) struct Identity {
    /// The arguments of an `AUTH` that makes a connection act for it; none if it needs none.
    pub(super) auth: Vec<Bytes>,
}

/// The sender of an admitted request.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) app: Arc<App>,
    pub(super) identity: Identity,
}

impl FromRequestParts<Arc<App>> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, Problem> {
        let identity = parts.extensions.remove::<Identity>();
        let identity =
            identity.ok_or_else(|| Problem::new(Kind::Unauthorized, "the request was not admitted"))?;
        Ok(Self { app: app.clone(), identity })
    }
}

impl Caller {
    /// Whether the caller may run `command` (as the command table names it), on `key` if it has one.
    pub(super) fn permit(&self, command: &str, key: Option<&Key>) -> Result<(), Problem> {
        debug_assert!(self.app.gateway.table.find(command.as_bytes()).is_some(), "{command}");
        match key.is_some_and(|key| key.database().is_hidden()) {
            true => Err(Problem::new(Kind::Forbidden, "this key is Tercet's own")),
            false => Ok(()),
        }
    }
}
