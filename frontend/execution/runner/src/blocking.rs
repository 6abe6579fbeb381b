//! The route of blocking calls such as BLPOP and XREAD BLOCK, whose clients wait until their keys have data
//! for them.
//!
//! Each key has a *line* of waiting clients, in the order of their arrival. A waiting client is served inside
//! the transaction that gives its key the data. So it comes before the next command on that key, and both
//! share one commit.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use hashbrown::HashSet;
use tercet_commands::{Awaited, Call, Reply, Wait};
use tercet_common::pages::Interrupt;
use tercet_common::{DataType, Key};
use tercet_coordinator::receipts::CommandId;
use tercet_coordinator::rounds::Turn;
use tercet_coordinator::waiters::{Ticket, Waiter, Waiters, Wakeup};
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
const ALARM_DELAY_MAX: Duration = Duration::from_hours(24);
/// The number of keys from which blocking calls take turns to check them. Thousands of job workers may arrive together,
/// and their checks would otherwise hold the thread for seconds.
const MANY_KEYS: usize = 16;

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
        let mut is_first = true;
        // A check is due while there is a turn, and under way while the client is looking. It is never both.
        let mut turn = waiting.ask_for_turn();
        let mut looking = turn.is_none().then(|| waiting.look(is_first));
        let mut is_demoted = || {
            let is_read_only = waiting.coordinator.is_read_only();
            may_wait_while_read_only &= is_read_only;
            is_read_only && !may_wait_while_read_only
        };
        let otherwise = loop {
            let is_looking = looking.is_some();
            // The client counts as blocked once `ended` is polled. CLIENT UNBLOCK must find it as soon as it is in line,
            // but until its first check it is owed an answer like any other client.
            let is_blocked = !is_first && !is_looking || waiting.waiter.is_in_line();
            let has_looked = !is_looking && turn.is_none();
            if has_looked && is_demoted() {
                break Err(OpError::ReadOnly.into());
            }
            tokio::select! {
                biased;
                Some(looked) = async { Some(looking.as_mut()?.await) } => match looked {
                    Ok(_) => (looking, is_first) = (None, false),
                    Err(failure) => break Err(failure),
                },
                wakeup = waiting.waiter.wakeup(), if !is_looking => match wakeup {
                    Wakeup::Served(served) => return Ok(served??),
                    Wakeup::Rung | Wakeup::Left if is_demoted() => break Err(OpError::ReadOnly.into()),
                    Wakeup::Rung | Wakeup::Left => {
                        turn = turn.or_else(|| waiting.ask_for_turn());
                        looking = turn.is_none().then(|| waiting.look(is_first));
                    }
                },
                reply = &mut ended, if is_blocked => break reply,
                Some(_) = async { Some(turn.as_mut()?.await) } => {
                    (turn, looking) = (None, Some(waiting.look(is_first)));
                }
                () = &mut passed, if has_looked => break Ok(Reply::NullArray),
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
    /// Returns the turn for which [`Self::look`] has to wait, if there is one.
    fn ask_for_turn(&self) -> Option<Turn> {
        let keys = self.waiter.keys.len();
        if keys < MANY_KEYS { None } else { self.coordinator.pools().checked_keys.ask(keys) }
    }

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
                recheck(&waiters, draft, &waiter);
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
        let may_unblock = draft.may_unblock(key);
        if !may_unblock {
            set_alarms(waiters, draft, key);
        }
        may_unblock
    });
    serve(waiters, draft, keys, &mut HashSet::new());
}

/// Sets alarms for the key's blocked clients, so that they check again when the passing of time alone gives them an
/// entry, as for XREADGROUP with CLAIM.
fn set_alarms(waiters: &Waiters, draft: &mut Draft, key: &Key) {
    for awaited in waiters.awaiting_time(key) {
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
fn serve(waiters: &Waiters, draft: &mut Draft, mut keys: VecDeque<Key>, in_vain: &mut HashSet<Ticket>) {
    while let Some(key) = keys.pop_front() {
        keys.extend(serve_lines(waiters, draft, &key, waiters.firsts(&key), in_vain));
        set_alarms(waiters, draft, &key);
    }
}

/// Serves a client that was woken to check its keys, after the earlier clients with which it competes. The others were
/// woken too and check for themselves, so trying them here would take quadratic time.
fn recheck(waiters: &Waiters, draft: &mut Draft, waiter: &Arc<Waiter>) {
    if waiter.awaited == Awaited::Entries {
        let is_stream = |key| {
            draft.look_at(key).ok().flatten().is_some_and(|it| it.value.data_type() == DataType::Stream)
        };
        if waiter.keys.iter().any(is_stream) {
            serve_one(waiter, draft);
        }
        return;
    }
    let (mut destinations, mut in_vain) = (VecDeque::new(), HashSet::new());
    for key in &waiter.keys {
        let first = waiters.first(key, &waiter.awaited, 0);
        destinations.extend(serve_lines(waiters, draft, key, first, &mut in_vain));
        set_alarms(waiters, draft, key);
    }
    serve(waiters, draft, destinations, &mut in_vain);
}

/// Serves those lines at `key` that begin with the clients `firsts`, in the order in which the clients have arrived.
/// Returns the destinations of the served calls.
///
/// `in_vain` collects the clients whose calls have found nothing. A call looks at all its keys, and no served call adds
/// to a stream. So a reader of many streams runs once, and not once for each of them.
fn serve_lines(
    waiters: &Waiters,
    draft: &mut Draft,
    key: &Key,
    firsts: impl IntoIterator<Item = Arc<Waiter>>,
    in_vain: &mut HashSet<Ticket>,
) -> Vec<Key> {
    let mut destinations = Vec::new();
    let Some(at) = draft.transaction.place_of(key) else { return destinations };
    let mut next = BTreeMap::from_iter(firsts.into_iter().map(|waiter| (waiter.ticket, waiter)));
    // After an interrupt every call fails, and the draft is thrown away.
    while let Some((ticket, waiter)) = next.pop_first().filter(|_| draft.interrupt.is_none()) {
        let data_type = draft.entry(at).ok().flatten().map(|entry| entry.value.data_type());
        if !can_serve(data_type, &waiter.awaited) {
            continue;
        }
        let is_served = if in_vain.contains(&ticket) { Some(false) } else { serve_one(&waiter, draft) };
        in_vain.extend((is_served == Some(false)).then_some(ticket));
        match is_served {
            Some(true) => destinations.extend(waiter.destination.clone()),
            // The group has nothing left for its other consumers.
            Some(false) if matches!(waiter.awaited, Awaited::GroupEntries { .. }) => continue,
            Some(false) | None => {}
        }
        next.extend(waiters.first(key, &waiter.awaited, ticket + 1).map(|waiter| (waiter.ticket, waiter)));
    }
    destinations
}

/// Runs the call of a client that is in line, with the result of [`try_serve`].
fn serve_one(waiter: &Arc<Waiter>, draft: &mut Draft) -> Option<bool> {
    // Its other keys have nothing for it, but a consumer group has to exist in all.
    let is_group = matches!(waiter.awaited, Awaited::GroupEntries { .. });
    let changed_before = draft.changed().len();
    let is_served = try_serve(waiter, draft, if is_group { 0 } else { waiter.keys.len() })?;
    if is_served {
        Branch::WaiterServed.reached();
        note_unblocked(draft, waiter, changed_before);
    }
    Some(is_served)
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

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::{join_all, pending};
    use tercet_commands::testing::call;
    use tercet_coordinator::memory::MemoryEngine;

    use super::*;

    const CLIENTS: usize = 60;

    /// Blocks a client with each command, and counts the runs of all their calls in `runs`.
    fn block(
        coordinator: &Coordinator,
        runs: &Arc<AtomicUsize>,
        line: impl Fn(usize) -> String,
    ) -> Vec<Pending> {
        let client = |nth| {
            let (mut inner, runs) = (call(&line(nth)), runs.clone());
            let wait = *inner.wait.take().unwrap();
            let counted = inner.checked_by(move || {
                runs.fetch_add(1, Ordering::Relaxed);
                Ok(())
            });
            let mut reply = start(coordinator, counted, None, wait, pending());
            assert!((&mut reply).now_or_never().is_none());
            reply
        };
        let clients = (0..CLIENTS).map(client).collect();
        assert_eq!((coordinator.waiters().len(), runs.swap(0, Ordering::Relaxed)), (CLIENTS, CLIENTS));
        clients
    }

    async fn run(coordinator: &Coordinator, line: &str) {
        crate::start(coordinator, call(line)).unwrap().await.unwrap();
    }

    /// Returns a coordinator whose stream `s` has a group for every three clients.
    async fn with_groups() -> Coordinator {
        let coordinator = Coordinator::new(MemoryEngine::new());
        for group in 0..CLIENTS / 3 {
            run(&coordinator, &format!("xgroup create s g{group} $ mkstream")).await;
        }
        coordinator
    }

    fn read_group(nth: usize) -> String {
        format!("xreadgroup group g{} c{nth} block 0 streams s >", nth / 3)
    }

    #[tokio::test]
    async fn an_entry_goes_to_the_first_consumer_of_each_group_and_only_the_second_is_tried() {
        let (coordinator, runs) = (with_groups().await, Arc::default());
        let clients = block(&coordinator, &runs, read_group);
        run(&coordinator, "xadd s 1 f v").await;
        assert_eq!(
            (runs.load(Ordering::Relaxed), coordinator.waiters().len()),
            (CLIENTS / 3 * 2, CLIENTS / 3 * 2)
        );
        let firsts = join_all(clients.into_iter().step_by(3)).await;
        assert!(firsts.iter().all(|reply| matches!(reply, Ok(Reply::MapOrPairs(_)))));
    }

    #[tokio::test]
    async fn a_client_that_is_woken_in_vain_runs_at_most_one_call() {
        let lines: [fn(usize) -> String; 3] =
            [read_group, |_| "xread block 0 streams s $".into(), |_| "blpop a b 0".into()];
        for line in lines {
            let (coordinator, runs) = (with_groups().await, Arc::default());
            let mut clients = block(&coordinator, &runs, line);
            coordinator.waiters().recheck_all();
            assert!(clients.iter_mut().all(|reply| reply.now_or_never().is_none()));
            assert!(runs.load(Ordering::Relaxed) <= CLIENTS, "{}: {runs:?}", line(0));
            drop(clients);
            assert!(
                ["s", "a"]
                    .iter()
                    .all(|name| !coordinator.waiters().has(&call(&format!("get {name}")).keys[0].key))
            );
        }
    }

    /// Starts a worker that pops from 270 queues, in a task of its own.
    fn worker(
        coordinator: &Coordinator,
        ended: impl Future<Output = Result<Reply, Failure>> + Send + 'static,
    ) -> tokio::task::JoinHandle<Result<Reply, Failure>> {
        let mut call =
            call(&format!("brpop {} 0", Vec::from_iter((0..270).map(|nth| format!("q{nth}"))).join(" ")));
        let wait = *call.wait.take().unwrap();
        tokio::spawn(start(coordinator, call, None, wait, ended))
    }

    #[tokio::test]
    async fn a_burst_of_calls_on_many_keys_lets_other_commands_through_and_loses_no_job() {
        let coordinator = Coordinator::new(MemoryEngine::new());
        let mut workers = Vec::from_iter((1..CLIENTS).map(|_| worker(&coordinator, pending())));
        // This one would stop waiting at once, but it is not blocked before its turn, and then finds a job.
        workers.push(worker(&coordinator, std::future::ready(Ok(Reply::Null))));
        tokio::task::yield_now().await;
        run(&coordinator, "set other 1").await;
        assert!((1..CLIENTS - 1).contains(&coordinator.waiters().len()));

        // Some workers are in line for their jobs, and the others find theirs when their turn comes.
        let jobs = Vec::from_iter((0..=CLIENTS).map(|nth| nth.to_string()));
        run(&coordinator, &format!("lpush q269 {}", jobs.join(" "))).await;
        let replies = Vec::from_iter(join_all(workers).await.into_iter().map(|it| it.unwrap().unwrap()));
        for job in &jobs[..CLIENTS] {
            let popped = ["q269", job].map(|word| Reply::Bulk(word.to_owned().into()));
            assert!(replies.contains(&Reply::Array(popped.into())), "{job}");
        }
        assert_eq!(crate::start(&coordinator, call("llen q269")).unwrap().await.unwrap(), Reply::Integer(1));
    }

    #[tokio::test]
    async fn calls_on_many_keys_that_wait_to_check_again_are_served_meanwhile() {
        let coordinator = Coordinator::new(MemoryEngine::new());
        let workers = Vec::from_iter((0..CLIENTS).map(|_| worker(&coordinator, pending())));
        while coordinator.waiters().len() < CLIENTS {
            tokio::task::yield_now().await;
        }
        for _ in 0..2 {
            coordinator.waiters().recheck_all();
            tokio::task::yield_now().await;
        }
        run(&coordinator, &format!("lpush q0 {}", vec!["job"; CLIENTS].join(" "))).await;
        assert!(join_all(workers).await.into_iter().all(|it| matches!(it, Ok(Ok(Reply::Array(_))))));
        assert!(coordinator.waiters().is_empty());
    }

    /// Runs these commands as one transaction.
    async fn transact(coordinator: &Coordinator, lines: &[&str]) {
        let mut calls = Vec::from_iter(lines.iter().map(|line| call(line)));
        let keys = Keys::of(&calls);
        let work = move |draft: &mut Draft| calls.iter_mut().try_for_each(|call| draft.run(call).map(drop));
        atomic::transact(coordinator.clone(), keys, work).await.unwrap();
    }

    #[tokio::test]
    async fn consumers_are_served_by_changes_that_keep_the_last_id_and_the_number_of_groups() {
        let cases: [(&[&str], usize); 12] = [
            (&["xgroup destroy s g", "xgroup create s g 0"], 1),
            (&["xgroup create s h 0", "xgroup destroy s g"], CLIENTS),
            (&["del s", "xadd s 1 f w", "xgroup create s g 0"], 1),
            (&["rename t s"], 1),
            (&["expire s -1"], CLIENTS),
            (&["xack s g 1"], 0),
            (&["xackdel s g ids 1 1"], 0),
            (&["xdel s 1"], 0),
            (&["xdelex s ids 1 1"], 0),
            (&["xtrim s maxlen 0"], 0),
            (&["expire s 100"], 0),
            (&["xgroup createconsumer s g new"], 0),
        ];
        for (lines, served) in cases {
            let (coordinator, runs) = (Coordinator::new(MemoryEngine::new()), Arc::default());
            transact(
                &coordinator,
                &["xadd s 1 f v", "xgroup create s g 0", "xreadgroup group g c streams s >"],
            )
            .await;
            transact(&coordinator, &["xadd t 1 f v", "xgroup create t g 0"]).await;
            let _clients =
                block(&coordinator, &runs, |nth| format!("xreadgroup group g c{nth} block 0 streams s >"));
            transact(&coordinator, lines).await;
            assert_eq!(coordinator.waiters().len(), CLIENTS - served, "{lines:?}");
            assert_eq!(runs.load(Ordering::Relaxed) > 0, served > 0, "{lines:?}");
        }
    }

    #[tokio::test]
    async fn a_reader_of_many_streams_runs_once_however_many_of_them_change() {
        let streams = Vec::from_iter((0..5).map(|nth| format!("s{nth}")));
        for (command, position, runs_wanted) in [("xreadgroup group g", ">", 1), ("xread", "$", CLIENTS)] {
            let (coordinator, runs) = (Coordinator::new(MemoryEngine::new()), Arc::default());
            for stream in &streams {
                transact(
                    &coordinator,
                    &[&format!("xadd {stream} 1 f v"), &format!("xgroup create {stream} g $")],
                )
                .await;
            }
            let (names, positions) = (streams.join(" "), vec![position; streams.len()].join(" "));
            let mut clients = block(&coordinator, &runs, |nth| {
                let consumer = if position == ">" { format!(" c{nth}") } else { String::new() };
                format!("{command}{consumer} block 0 streams {names} {positions}")
            });
            let changes = streams.iter().flat_map(|it| [format!("xadd {it} 2 f v"), format!("xdel {it} 2")]);
            transact(&coordinator, &Vec::from_iter(Vec::from_iter(changes).iter().map(String::as_str))).await;
            assert_eq!(runs.swap(0, Ordering::Relaxed), runs_wanted, "{command}");
            coordinator.waiters().recheck_all();
            assert!(clients.iter_mut().all(|reply| reply.now_or_never().is_none()));
            assert!(runs.load(Ordering::Relaxed) <= CLIENTS, "{command}: {runs:?}");
        }
    }
}
