//! Calls that change nothing, once their keys have been read.

use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;
use tercet_commands::{Call, CommandError, KeyUse, Limits, Reply, Slot, View};
use tercet_common::{Key, UnixMillis};
use tokio::sync::Semaphore;

use super::{Failure, KEYS_MAX, Others, RANDOM, Rows, fetch, rows};
use crate::coordinator::Coordinator;
use crate::hub::Hub;

/// Slow calls that run at the same time.
const SLOW_MAX: usize = 2;

static SLOW: Semaphore = Semaphore::const_new(SLOW_MAX);

/// Does slow work on a thread where nobody waits for it.
pub(crate) async fn aside<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let given_up = || CommandError::text("ERR the command was given up");
    let permit = SLOW.acquire().await.map_err(|_| given_up())?;
    let run = move || {
        let _permit = permit;
        work()
    };
    Ok(tokio::task::spawn_blocking(run).await.map_err(|_| given_up())?)
}

/// A call and all that it is shown.
pub(super) struct Look {
    pub(super) call: Call,
    rows: Rows,
    /// What the call needs of the bytes of a large string.
    pub(super) bytes: Option<Bytes>,
    others: Others,
    limits: Limits,
}

impl Look {
    pub(super) fn new(call: Call, rows: Rows, limits: Limits) -> Self {
        Self { call, rows, bytes: None, others: Others::default(), limits }
    }

    /// Which bytes of a large string are still to be fetched.
    pub(super) fn missing_bytes(&self) -> Option<Range<usize>> {
        match (&self.call.keys[..], self.rows.first()) {
            ([used], Some(Some(row))) if row.content.body().is_some() => rows::slice(used, row),
            _ => None,
        }
    }

    pub(super) async fn fetch_bytes(
        mut self,
        coordinator: &Coordinator,
        mut range: Range<usize>,
    ) -> Result<Self, Failure> {
        loop {
            let Some(Some(row)) = self.rows.first().cloned() else { return Ok(self) };
            self.bytes = coordinator.bytes(row, range).await?;
            if self.bytes.is_some() {
                return Ok(self);
            }
            // Another version stands by now.
            self.rows = fetch(coordinator, &self.call.keys).await?;
            match self.missing_bytes() {
                Some(other) => range = other,
                None => return Ok(self),
            }
        }
    }

    pub(super) fn run(&mut self, hub: &Hub) -> Result<Reply, CommandError> {
        let shown = self.call.keys.iter().zip(&self.rows);
        let slots = shown.map(|(used, row)| rows::slot(used, row.as_deref(), self.bytes.as_ref()));
        let mut slots = slots.collect::<Result<SmallVec<[Slot; 1]>, _>>()?;
        RANDOM.with_borrow_mut(|random| {
            let view = View::new(&mut slots, UnixMillis::now(), random, self.limits);
            let mut view = view.with_others(&self.others).with_server(hub);
            let reply = self.call.run(&mut view)?;
            hub.send(view.into_notices());
            Ok(reply)
        })
    }

    pub(super) async fn run_aside(
        mut self,
        hub: Hub,
    ) -> Result<(Self, Result<Reply, CommandError>), Failure> {
        let run = move || {
            let reply = self.run(&hub);
            (self, reply)
        };
        aside(run).await
    }

    /// For a call that finds out only while it runs which keys it needs (SORT): reads them too, until it has them all.
    pub(super) async fn search(
        mut self,
        coordinator: Coordinator,
        mut missing: Vec<Key>,
    ) -> Result<Reply, Failure> {
        loop {
            for keys in missing.chunks(KEYS_MAX) {
                let uses: Vec<_> = keys.iter().cloned().map(KeyUse::read).collect();
                let found = fetch(&coordinator, &uses).await?;
                for (key, row) in keys.iter().zip(found) {
                    self.others.insert(key.clone(), rows::entry(row.as_deref())?);
                }
            }
            match self.run(coordinator.hub()) {
                Err(CommandError::Undeclared(more)) => missing = more,
                reply => return Ok(reply?),
            }
        }
    }
}
