//! Calls that change nothing, once their keys have been read.

use std::ops::Range;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use tercet_commands::{Call, CommandError, Reply, Slot, View};
use tercet_common::pages::{self, Interrupt};
use tercet_common::{Row, UnixMillis};
use tercet_coordinator::pools::Pool;
use tercet_coordinator::{Answer, Coordinator, Found, OpError};

use super::{Failure, Pending, RANDOM, Rows, atomic, limits, look_up, rows};

static ASIDE: LazyLock<Pool> = LazyLock::new(|| Pool::new(2));

/// Does slow work on a thread, where it holds up no other client. The work must wait for nothing.
pub async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Failure> {
    limited(&ASIDE, work).await
}

async fn limited<T: Send + 'static>(
    threads: &Pool,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let given_up = || CommandError::text("ERR the command was given up");
    let permit = threads.enter().await;
    let run = move || {
        let _permit = permit;
        work()
    };
    Ok(tercet_os::thread::spawn_blocking(run).await.map_err(|_| given_up())?)
}

/// A call that waits for its only key. Hundreds are under way at once, so this is kept much smaller
/// than the future of [`answer`], which most of them never need.
pub struct SingleRead {
    pub(super) found: Answer<Option<Found>>,
    pub(super) call: Call,
    pub(super) coordinator: Coordinator,
    pub(super) asked_at: UnixMillis,
}

impl SingleRead {
    /// The row was current at some unknown moment since the read began. If something in it has expired during
    /// that time, it may have been renewed first. Only a transaction can tell, since it knows its moment.
    pub(super) fn proceed(self, row: Option<Arc<Row>>) -> Pending {
        let Self { mut call, coordinator, asked_at, .. } = self;
        let now = UnixMillis::now();
        if row.as_ref().is_some_and(|row| rows::may_expire_between(row, asked_at, now)) {
            let keys = atomic::Keys::of_single(&call);
            return atomic::start(atomic::transact(coordinator, keys, move |draft| draft.run(&mut call)));
        }
        proceed(&coordinator, call, row, now)
    }
}

/// Goes on with the row that a call's only key had at `now`. Expiry is judged by that time, however late
/// the call runs.
pub(super) fn proceed(
    coordinator: &Coordinator,
    mut call: Call,
    row: Option<Arc<Row>>,
    now: UnixMillis,
) -> Pending {
    let rows = [row];
    if call.is_slow || missing_bytes(&call, &rows).is_some() {
        return Pending::later(answer(coordinator.clone(), call, rows.into(), now));
    }
    match pages::inline(|| run(coordinator, &mut call, &rows, None, now)) {
        Ok(Err(CommandError::Undeclared(missing))) => with_more_keys(coordinator.clone(), call, missing),
        Ok(reply) => reply.map_err(Failure::from).into(),
        Err(_) => atomic::start(on_thread(coordinator.clone(), call, rows.into(), None, now)),
    }
}

/// Runs a call on the rows of its keys, fetching whatever else it needs.
pub(super) async fn answer(
    coordinator: Coordinator,
    mut call: Call,
    mut rows: Rows,
    mut now: UnixMillis,
) -> Result<Reply, Failure> {
    let mut bytes = None;
    while let Some((row, range)) = missing_bytes(&call, &rows).filter(|_| bytes.is_none()) {
        bytes = coordinator.bytes(row, range).await?;
        if bytes.is_none() {
            // The value has been replaced.
            now = UnixMillis::now();
            rows[0] = look_up(&coordinator, &call.keys[0]).await?.map(|found| found.row);
        }
    }
    if !call.is_slow
        && let Ok(reply) = pages::inline(|| run(&coordinator, &mut call, &rows, bytes.as_ref(), now))
    {
        return conclude(coordinator, call, reply).await;
    }
    on_thread(coordinator, call, rows, bytes, now).await
}

/// Runs a call where it can wait for pages and take its time.
async fn on_thread(
    coordinator: Coordinator,
    mut call: Call,
    rows: Rows,
    bytes: Option<Bytes>,
    now: UnixMillis,
) -> Result<Reply, Failure> {
    let pools = coordinator.pools();
    let threads = if call.is_slow { &pools.slow_calls } else { &pools.readers }.clone();
    let work = move || {
        (pages::blocking(|| run(&coordinator, &mut call, &rows, bytes.as_ref(), now)), coordinator, call)
    };
    match limited(&threads, work).await? {
        (Ok(reply), coordinator, call) => conclude(coordinator, call, reply).await,
        (Err(Interrupt::Damaged(error)), coordinator, call) => {
            call.keys.iter().for_each(|used| coordinator.engine().suspect(used.key.clone()));
            Err(rows::damaged(error).into())
        }
        (Err(_), ..) => Err(OpError::ReadUnavailable.into()),
    }
}

async fn conclude(
    coordinator: Coordinator,
    call: Call,
    reply: Result<Reply, CommandError>,
) -> Result<Reply, Failure> {
    match reply {
        Err(CommandError::Undeclared(missing)) => with_more_keys(coordinator, call, missing).await,
        reply => Ok(reply?),
    }
}

/// Runs a call again, with the keys that it needs and does not name.
fn with_more_keys(coordinator: Coordinator, mut call: Call, more: Vec<tercet_common::Key>) -> Pending {
    let mut keys = atomic::Keys::of([&call]);
    keys.extend(more);
    atomic::start(atomic::transact(coordinator, keys, move |draft| draft.run(&mut call)))
}

/// The part of a large string that has to be fetched for the call.
pub(super) fn missing_bytes(call: &Call, rows: &[Option<Arc<Row>>]) -> Option<(Arc<Row>, Range<usize>)> {
    match (&call.keys[..], rows) {
        ([used], [Some(row)]) if row.content.body().is_some() => Some((row.clone(), rows::slice(used, row)?)),
        _ => None,
    }
}

pub(super) fn run(
    coordinator: &Coordinator,
    call: &mut Call,
    rows: &[Option<Arc<Row>>],
    bytes: Option<&Bytes>,
    now: UnixMillis,
) -> Result<Reply, CommandError> {
    let slot = |at: usize| rows::slot(&call.keys[at], rows[at].as_deref(), bytes);
    let slots: &mut [Slot] = match rows.len() {
        1 => &mut [slot(0)?],
        count => &mut (0..count).map(slot).collect::<Result<Vec<_>, _>>()?,
    };
    RANDOM.with_borrow_mut(|random| {
        let mut view = View::new(slots, now, random, limits(coordinator)).with_server(coordinator.hub());
        let reply = call.run(&mut view)?;
        coordinator.hub().send(view.into_notices());
        Ok(reply)
    })
}
