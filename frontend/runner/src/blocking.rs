//! The route of blocking calls such as BLPOP and XREAD BLOCK, whose clients wait until their keys have data
//! for them.
//!
//! Each key has a *line* of waiting clients, in the order of their arrival. A waiting client is served inside
//! the transaction that gives its key the data. So it comes before the next command on that key, and both
//! share one commit.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tercet_commands::{Awaited, Call, Reply, Wait};
use tercet_common::pages::Interrupt;
use tercet_common::{DataType, Key, Value};
use tercet_coordinator::receipts::CommandId;
use tercet_coordinator::waiters::{Waiter, Waiters, Wakeup};
use tercet_coordinator::{Coordinator, OpError};
use tercet_core::rare::Branch;
use tercet_hub::Unblocked;
use tokio::time::Instant;

use super::atomic::{self, Keys};
use super::draft::Draft;
use super::program::{Program, Scope};
use super::receipts::Output;
use super::{Failure, Pending};

/// The longest delay of a blocked client's alarm. A client that would wait longer checks its keys in between, so
/// that no sum of times overflows.
const ALARM_DELAY_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Starts a blocking call, whose reply waits until the call has an answer, its timeout has passed, or the
/// future `ended` gives another answer, as for CLIENT UNBLOCK. Dropping the reply ends the wait.
///
/// If the cluster becomes read-only meanwhile, the call fails with [`OpError::ReadOnly`], so that its client looks for
/// the site that takes the writes. Only a read that begins at a read-only cluster waits there.
pub fn start(
    coordinator: &Coordinator,
    call: Call,
    id: Option<CommandId>,
    Wait { timeout, awaited, keys, .. }: Wait,
    ended: impl Future<Output = Result<Reply, Failure>> + Send + 'static,
) -> Pending {
    coordinator.hub().track(&call);
    let mut may_wait_while_read_only = call.only_reads() && coordinator.is_read_only();
    let waiting = Waiting {
        waiter: coordinator.waiters().waiter(coordinator.hub().caller(), call, id, keys, awaited),
        coordinator: coordinator.clone(),
    };
    Pending::later(async move {
        let mut passed = pin!(pass(timeout));
        let mut ended = pin!(ended);
        let mut looking = Some(waiting.look(true));
        let mut is_demoted = || {
            let is_read_only = waiting.coordinator.is_read_only();
            may_wait_while_read_only &= is_read_only;
            is_read_only && !may_wait_while_read_only
        };
        let otherwise = loop {
            // CLIENT UNBLOCK must find the client as soon as it is in line.
            let is_looking = looking.is_some();
            if !is_looking && is_demoted() {
                break Err(OpError::ReadOnly.into());
            }
            tokio::select! {
                biased;
                Some(looked) = async { Some(looking.as_mut()?.await) } => match looked {
                    Ok(_) => looking = None,
                    Err(failure) => break Err(failure),
                },
                wakeup = waiting.waiter.wakeup(), if !is_looking => match wakeup {
                    Wakeup::Served(served) => return Ok(served??),
                    Wakeup::Rung | Wakeup::Left => match is_demoted() {
                        true => break Err(OpError::ReadOnly.into()),
                        false => looking = Some(waiting.look(false)),
                    },
                },
                reply = &mut ended, if !is_looking || waiting.waiter.is_in_line() => break reply,
                () = &mut passed, if !is_looking => break Ok(Reply::NullArray),
            }
        };
        waiting.waiter.leave();
        match waiting.waiter.wakeup().await {
            Wakeup::Served(served) => Ok(served??),
            Wakeup::Rung | Wakeup::Left => otherwise,
        }
    })
}

async fn pass(timeout: Option<Duration>) {
    match timeout {
        Some(timeout) => tokio::time::sleep(timeout).await,
        None => std::future::pending().await,
    }
}

/// A blocked client's wait. Dropping it removes the client from the waiting lines of its keys, so that no
/// further item is taken for it.
struct Waiting {
    coordinator: Coordinator,
    waiter: Arc<Waiter>,
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.waiter.leave();
    }
}

impl Waiting {
    /// Starts a transaction that locks the blocked client's keys, and either serves the client or puts it
    /// into their waiting lines. The returned future only reports the end of that check; the client's answer
    /// arrives as a wake-up.
    fn look(&self, is_first: bool) -> Pending {
        let (waiter, waiters) = (self.waiter.clone(), self.coordinator.waiters().clone());
        let mut keys = Keys::default();
        keys.extend(
            waiter
                .keys
                .iter()
                .chain(&waiter.destination)
                .chain(waiter.id.as_ref().and_then(CommandId::key))
                .cloned(),
        );
        let run = move |scope: &Arc<Scope>| {
            let draft = &mut *scope.draft();
            if !is_first {
                waiter.join_lines();
                serve(&waiters, draft, waiter.keys.iter().cloned().collect());
            } else if try_serve(&waiter, draft, 0) == Some(false) {
                waiter.join_lines();
            }
            Ok(Reply::Null)
        };
        let executed = atomic::execute(self.coordinator.clone(), Program { keys, run: Box::new(run) });
        super::Sequence::default().follow(
            &self.coordinator,
            None,
            executed.map(|executed| Ok(executed?.durable())),
        )
    }
}

/// Runs a blocked client's call on the draft, and returns whether the call got an answer. Returns `None` if
/// the client is not to be served any more. The call's first `spared_keys` keys are not locked for it, and
/// count as absent unless they are locked already.
fn try_serve(waiter: &Arc<Waiter>, draft: &mut Draft, spared_keys: usize) -> Option<bool> {
    let claim = waiter.claim()?;
    if let Some(earlier) = waiter.id.as_ref().and_then(|id| draft.find_receipt(id).transpose()) {
        draft.served.push((claim, earlier));
        return Some(true);
    }
    let reply = draft.run_sparing(&mut waiter.call.lock(), spared_keys);
    let is_served = !matches!(reply, Ok(Reply::Null | Reply::NullArray));
    if let Some(id) = waiter.id.as_ref().filter(|_| is_served)
        && draft.record(id, &reply.to_reply()).is_err()
    {
        // The call must not commit without its receipt.
        draft.interrupt.get_or_insert(Interrupt::Unavailable);
    }
    draft.served.extend(is_served.then_some((claim, reply)));
    Some(is_served)
}

/// Serves the clients that wait for the keys which the draft has changed.
pub(super) fn serve_changed(waiters: &Waiters, draft: &mut Draft) {
    if waiters.is_empty() {
        return;
    }
    let is_awaited = |key: &&Key| waiters.has(key);
    let mut keys: VecDeque<Key> = draft.changed().map(|(key, _)| key).filter(is_awaited).cloned().collect();
    keys.retain(|key| {
        let is_same = draft.with_pages(|draft| Ok(is_same_stream(draft, key))) == Ok(true);
        if is_same {
            set_alarms(waiters, draft, key);
        }
        !is_same
    });
    serve(waiters, draft, keys);
}

/// Whether `key` holds a stream whose last id and number of groups the draft has left unchanged, as XACK
/// does. Its blocked readers then have nothing new to read.
fn is_same_stream(draft: &mut Draft, key: &Key) -> bool {
    let state = |value: &Value| match value {
        Value::Stream(stream) => Some((stream.counters().last_id, stream.group_count())),
        _ => None,
    };
    let before = draft.row(key).and_then(|row| state(row.content.open()?.value()));
    before.is_some() && before == draft.look_at(key).ok().flatten().and_then(|entry| state(&entry.value))
}

/// Sets alarms for the key's blocked clients, so that they check again when the passing of time alone gives them an
/// entry, as for XREADGROUP with CLAIM.
fn set_alarms(waiters: &Waiters, draft: &mut Draft, key: &Key) {
    for awaited in waiters.awaited(key) {
        if !matches!(awaited, Awaited::GroupEntries { claim_after_ms: Some(_), .. }) {
            continue;
        }
        let due_at =
            draft.with_pages(|draft| Ok(draft.look_at(key)?.and_then(|entry| awaited.due_at(&entry.value))));
        let Ok(Some(due_at)) = due_at else { continue };
        let millis = u64::try_from(due_at.0.saturating_sub(draft.now().0)).unwrap_or(0);
        waiters.set_alarms(
            key,
            &awaited,
            Instant::now() + Duration::from_millis(millis).min(ALARM_DELAY_MAX),
        );
    }
}

/// Serves the blocked clients of each of `keys`, in the order of their arrival. If a served call writes to a
/// destination, as BLMOVE does, that key's clients are served in turn.
fn serve(waiters: &Waiters, draft: &mut Draft, mut keys: VecDeque<Key>) {
    while let Some(key) = keys.pop_front() {
        let Some(at) = draft.transaction.place_of(&key) else { continue };
        let (mut from, mut exhausted) = (0, Vec::new());
        loop {
            let data_type = draft.entry(at).ok().flatten().map(|entry| entry.value.data_type());
            let wanted = |awaited: &Awaited| can_serve(data_type, awaited) && !exhausted.contains(awaited);
            let Some(waiter) = waiters.first(&key, from, wanted) else { break };
            from = waiter.ticket + 1;
            // Its other keys have nothing for it, but a consumer group has to exist in all.
            let is_group = matches!(waiter.awaited, Awaited::GroupEntries { .. });
            let changed_before = draft.changed().len();
            match try_serve(&waiter, draft, if is_group { 0 } else { waiter.keys.len() }) {
                Some(true) => {
                    Branch::WaiterServed.reached();
                    note_unblocked(draft, &waiter, changed_before);
                    keys.extend(waiter.destination.clone());
                }
                Some(false) if is_group => exhausted.push(waiter.awaited.clone()),
                Some(false) | None => {}
            }
        }
        set_alarms(waiters, draft, &key);
    }
}

/// Records a blocked client's served call in the draft, for the invalidation of client-side caches. Once one
/// call is recorded, all later ones of the draft must be. `changed_before` is the number of keys that had
/// changed before the call.
fn note_unblocked(draft: &mut Draft, waiter: &Waiter, changed_before: usize) {
    if draft.hub().tracking().is_active() || !draft.unblocked.is_empty() {
        let call = waiter.call.lock();
        let only_reads = call.only_reads();
        let keys = call
            .keys
            .iter()
            .map(|used| &used.key)
            .filter(|key| only_reads || draft.is_changed(key))
            .cloned()
            .collect();
        draft.unblocked.push(Unblocked { caller: waiter.caller, changed_before, keys, only_reads });
    }
}

fn can_serve(data_type: Option<DataType>, awaited: &Awaited) -> bool {
    match awaited {
        Awaited::Items => data_type == Some(DataType::List),
        Awaited::Members => data_type == Some(DataType::SortedSet),
        Awaited::Entries => data_type == Some(DataType::Stream),
        // Consumers are told when their stream is gone.
        Awaited::GroupEntries { .. } => true,
    }
}
