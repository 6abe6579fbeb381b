//! Calls that change nothing, once their keys have been read.

use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;
use tercet_commands::{Call, CommandError, Limits, Reply, Slot, View};
use tercet_common::UnixMillis;
use tokio::sync::Semaphore;

use super::{Failure, RANDOM, Rows, look_up, rows};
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
    limits: Limits,
}

impl Look {
    pub(super) fn new(call: Call, rows: Rows, limits: Limits) -> Self {
        Self { call, rows, bytes: None, limits }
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
            self.rows[0] = look_up(coordinator, &self.call.keys[0]).await?.map(|found| found.row);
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
            let mut view = view.with_server(hub);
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
}
