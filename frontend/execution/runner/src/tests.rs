//! Tests of the runner's routes, over engines in memory.

mod lone;
mod pages;

use std::assert_matches;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use tercet_commands::{Access, Entry, KeyUse, Part, Reply};
use tercet_common::value::Score;
use tercet_common::{
    Ballot, Body, BodyId, Content, DataType, Database, Incarnation, Key, Row, UnixMillis, VectorClock,
};
use tercet_coordinator::OpError;
use tercet_coordinator::gated::engine;
use tercet_coordinator::memory::MemoryEngine;

use super::*;

fn key(name: &'static str) -> Key {
    Key::new(Database::ZERO, name).unwrap()
}

/// Runs a call, and returns its reply or its error line. The in-memory engine answers at once.
fn run(coordinator: &Coordinator, call: Call) -> Result<Reply, String> {
    let reply =
        start(coordinator, call).map_err(Failure::from).and_then(|pending| pending.now_or_never().unwrap());
    reply.map_err(|failure| failure.line().into_owned())
}

fn set(name: &'static str, value: &'static str) -> Call {
    Call::overwrite(key(name), move |view| {
        view.set(0, Entry::string(value, None));
        Ok(Reply::OK)
    })
}

/// Returns a call that reads the strings of these keys into one reply, as MGET does.
fn get(names: &[&'static str]) -> Call {
    Call::new(names.iter().map(|name| KeyUse::read(key(name))), |view| {
        let values: Result<Vec<_>, _> = view.places().map(|at| view.string(at)).collect();
        Ok(Reply::array(values?.into_iter().map(Reply::bulk_or_null)))
    })
}

#[test]
fn one_key_is_written_read_changed_and_deleted() {
    let (_, coordinator) = engine();
    let run = |call| run(&coordinator, call).unwrap();
    assert_eq!(run(get(&["k"])), Reply::array([Reply::Null]));
    assert_eq!(run(set("k", "v")), Reply::OK);
    assert_eq!(run(get(&["k"])), Reply::array([Reply::bulk("v")]));
    let add_member = || {
        Call::update(key("z"), |view| {
            let set = view.sorted_set_mut(0)?;
            set.insert(Bytes::from_static(b"member"), Score::new(1.0).unwrap());
            Ok(Reply::length(set.len()))
        })
    };
    assert_eq!(run(add_member()), Reply::Integer(1));
    let stored = coordinator.get(key("z")).now_or_never().unwrap().unwrap().unwrap();
    assert_matches!(&stored.content, Content::Value { data_type: DataType::SortedSet, .. });
    let delete = |name| {
        Call::update(key(name), |view| {
            view.delete(0);
            Ok(Reply::OK)
        })
    };
    run(delete("z").seeing(Part::Outline));
    assert_eq!(coordinator.get(key("z")).now_or_never().unwrap(), Ok(None));
}

#[tokio::test]
async fn a_commit_is_lone_only_outside_a_pipeline_and_an_import() {
    for (is_pipelined, is_unordered, is_lone) in
        [(false, false, true), (true, false, false), (false, true, false)]
    {
        let (engine, coordinator) = engine();
        engine.obstacles.lock().commits = Some(Vec::new());
        let mut sequence = Sequence::default();
        (sequence.is_pipelined, sequence.is_unordered) = (is_pipelined, is_unordered);
        let _reply = sequence.start(&coordinator, tercet_commands::testing::call("hset h f v")).unwrap();
        let commits = engine.obstacles.lock().commits.take().unwrap();
        assert_eq!(Vec::from_iter(commits.iter().map(|(order, _)| order.is_lone)), [is_lone]);
    }
}

#[test]
fn an_error_changes_nothing() {
    let (_, coordinator) = engine();
    run(&coordinator, set("k", "v")).unwrap();
    let failing = Call::update(key("k"), |view| {
        view.delete(0);
        Err(CommandError::SYNTAX)
    });
    assert_eq!(run(&coordinator, failing), Err("ERR syntax error".into()));
    assert_eq!(run(&coordinator, get(&["k"])), Ok(Reply::array([Reply::bulk("v")])));
}

#[test]
fn an_operation_is_submitted_before_its_reply_is_awaited() {
    let (engine, coordinator) = engine();
    engine.hold();
    let pending = [set("k", "v"), get(&["k"])].map(|call| start(&coordinator, call).ok());
    assert_eq!(engine.submitted(), 2);
    engine.release();
    let [set, one] = pending.map(|pending| pending.unwrap().now_or_never().unwrap().unwrap());
    let value = Reply::bulk("v");
    assert_eq!([set, one], [Reply::OK, Reply::array([value.clone()])]);
    assert_eq!(
        run(&coordinator, get(&["k", "other", "k"])),
        Ok(Reply::array([value.clone(), Reply::Null, value]))
    );
}

#[test]
fn keys_that_a_call_finds_while_it_runs_are_read_for_it() {
    let (_, coordinator) = engine();
    for (name, value) in [("list", "a b"), ("a", "b"), ("b", "end")] {
        run(&coordinator, set(name, value)).unwrap();
    }
    let follow = Call::read(key("list"), |view| {
        let names = view.string(0)?.unwrap_or_default();
        let keys =
            names.split(|byte| *byte == b' ').map(|name| Key::new(Database::ZERO, name.to_vec()).unwrap());
        view.need(keys.clone())?;
        let first = view.find(&keys.clone().next().unwrap())?.cloned();
        assert_eq!(first, Some(Entry::string("b", None)));
        // Asks again for one that nobody has mentioned yet.
        Ok(Reply::boolean_integer(view.find(&key("nobody"))?.is_none()))
    });
    assert_eq!(run(&coordinator, follow), Ok(Reply::Integer(1)));
}

#[test]
fn a_damaged_value_is_an_error() {
    let (_, coordinator) = engine();
    let data = Bytes::from_static(b"\xff");
    let content = Content::Value { data_type: DataType::Hash, data, expires_at: None, is_blessed: false };
    drop(coordinator.set(key("k"), content));
    assert_eq!(run(&coordinator, get(&["k"])), Err("ERR a stored value is damaged".into()));
}

#[test]
fn only_the_requested_slice_of_a_large_string_is_fetched() {
    let body = Body::new(BodyId::new(Incarnation(1), 1), 5_000_000);
    let content = Content::Large { data_type: DataType::String, body, expires_at: None, is_blessed: false };
    let row = Row { key: key("k"), ballot: Ballot::ZERO, clock: VectorClock::new(), content, checksum: None };
    let call = Call::read(key("k"), |view| {
        let length = view.outline(0).map_or(0, |outline| outline.len);
        Ok(Reply::array([Reply::length(length), Reply::Bulk(view.slice(0, -3, -2)?)]))
    });
    let (mut call, rows) = (call.seeing(Part::Slice { start: -3, end: -2 }), [Some(Arc::new(row))]);
    assert_eq!(read::missing_bytes(&call, &rows).unwrap().1, 4_999_997..4_999_999);
    assert_eq!(
        read::run(&engine().1, &mut call, &rows, Some(&Bytes::from_static(b"ab")), UnixMillis::now()),
        Ok(Reply::array([Reply::Integer(5_000_000), Reply::bulk("ab")]))
    );
}

#[test]
fn the_number_of_keys_is_bounded() {
    assert!(check_key_count(KEYS_MAX).is_ok());
    assert!(check_key_count(KEYS_MAX + 1).is_err());
}

/// Runs a program that, like a script, writes `count` undeclared keys that are not in memory, and ignores their
/// errors. With `listed`, the scout has seen that many of their names. Returns whether the program has succeeded, the
/// number of calls in all its runs, and the number of fetches.
async fn walk(count: usize, listed: usize) -> (bool, usize, usize) {
    let (engine, coordinator) = engine();
    engine.obstacles.lock().fetches = Some(0);
    let calls = Arc::new(parking_lot::Mutex::new(0));
    let (counter, name) = (calls.clone(), |nth: usize| Bytes::from(nth.to_string()));
    let run = move |scope: &Arc<program::Scope>| {
        scope.draft().show_to_scout(&Vec::from_iter((0..listed).map(name)));
        for nth in 0..count {
            *counter.lock() += 1;
            scope.check_time()?;
            scope.call(&mut Call::update(Key::new(Database::ZERO, name(nth)).unwrap(), |view| {
                view.set(0, Entry::string("v", None));
                Ok(Reply::OK)
            }))?;
        }
        Ok(())
    };
    let keys = atomic::Keys { whole: true, is_slow: true, ..atomic::Keys::default() };
    let outcome =
        match atomic::execute(coordinator.clone(), program::Program { keys, run: Box::new(run) }).await {
            Ok(executed) => executed.durable().await,
            Err(failure) => Err(failure),
        };
    assert_eq!(outcome, check_key_count(count).map_err(Failure::from));
    assert_eq!(coordinator.get(key("0")).await.unwrap().is_some(), outcome.is_ok());
    let (calls, fetches) = (*calls.lock(), engine.obstacles.lock().fetches.unwrap());
    (outcome.is_ok(), calls, fetches)
}

#[tokio::test]
async fn a_program_with_too_many_keys_changes_nothing_and_costs_no_more_than_one_within_the_limit() {
    // With a list, the scout guesses names beyond the limit. Without one, it makes dry runs.
    for listed in [0, 2 * KEYS_MAX] {
        let (has_succeeded, calls_within, fetches_within) = walk(KEYS_MAX, listed).await;
        assert!(has_succeeded && fetches_within < 200, "{fetches_within} fetches");
        for count in [KEYS_MAX + 1, 100 * KEYS_MAX] {
            let (has_succeeded, calls, fetches) = walk(count, listed).await;
            assert!(
                !has_succeeded && calls <= calls_within + 2 && fetches <= fetches_within,
                "{calls}, {fetches}"
            );
        }
    }
}

/// Returns a call that pops an item from the first of these lists that is not empty.
fn pop(names: &[&'static str]) -> Call {
    Call::new(names.iter().map(|name| KeyUse::update(key(name))), |view| {
        for at in view.places() {
            if view.list(at)?.is_some() {
                return Ok(Reply::bulk_or_null(view.list_mut(at)?.remove(0)));
            }
        }
        Ok(Reply::Null)
    })
}

#[test]
fn a_call_on_several_keys_writes_the_one_that_it_changes() {
    let (_, coordinator) = engine();
    let run = |call| run(&coordinator, call);
    let push = |name| {
        Call::update(key(name), |view| {
            view.list_mut(0)?.insert(0, Bytes::from_static(b"item"));
            Ok(Reply::OK)
        })
    };
    assert_eq!(run(pop(&["a", "b"])), Ok(Reply::Null));
    run(push("b")).unwrap();
    assert_eq!(run(pop(&["a", "b"])), Ok(Reply::bulk("item")));
    assert_eq!(run(pop(&["a", "b"])), Ok(Reply::Null), "an empty list is gone");
    run(set("x", "1")).unwrap();
    run(set("y", "2")).unwrap();
    let join = || {
        let keys = [KeyUse { access: Access::Overwrite, ..KeyUse::read(key("to")) }];
        let keys = keys.into_iter().chain(["x", "y"].map(|name| KeyUse::read(key(name))));
        Call::new(keys, |view| {
            let both = [view.string(1)?.unwrap().clone(), view.string(2)?.unwrap().clone()].concat();
            view.set(0, Entry::string(both, None));
            Ok(Reply::OK)
        })
    };
    assert_eq!(run(join()), Ok(Reply::OK));
    assert_eq!(run(get(&["to"])), Ok(Reply::array([Reply::bulk("12")])));
}

fn join_into(to: &'static str, from: [&'static str; 2]) -> Call {
    let keys = std::iter::once(KeyUse::overwrite(key(to))).chain(from.map(|name| KeyUse::update(key(name))));
    Call::new(keys, |view| {
        let part = |at| Ok(view.string(at)?.unwrap_or_default());
        let both = [part(1)?, part(2)?].concat();
        view.delete(1);
        view.delete(2);
        view.set(0, Entry::string(both, None));
        Ok(Reply::OK)
    })
}

#[test]
fn several_keys_change_together() {
    let coordinator = Coordinator::new(MemoryEngine::new());
    for (name, value) in [("a", "1"), ("b", "2")] {
        run(&coordinator, set(name, value)).unwrap();
    }
    assert_eq!(run(&coordinator, join_into("c", ["a", "b"])), Ok(Reply::OK));
    let values = [Reply::Null, Reply::Null, Reply::bulk("12")];
    assert_eq!(run(&coordinator, get(&["a", "b", "c"])), Ok(Reply::array(values)));
}

/// Checks that each call on a draft sees the changes of the earlier ones, and that a key which was not
/// declared is locked for a second run.
#[test]
fn calls_share_a_draft_that_locks_undeclared_keys_on_demand() {
    let coordinator = Coordinator::new(MemoryEngine::new());
    run(&coordinator, set("a", "1")).unwrap();
    run(&coordinator, set("b", "2")).unwrap();
    let rounds = Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let counted = rounds.clone();
    let work = move |draft: &mut draft::Draft| {
        counted.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        draft.run(&mut set("a", "3"))?;
        // Work that ignores the error still begins again.
        let _ = draft.run(&mut join_into("c", ["a", "b"]));
        draft.run(&mut get(&["a", "c"]))
    };
    let reply = atomic::transact(coordinator.clone(), atomic::Keys::of([&set("a", "")]), work);
    let expected = Reply::array([Reply::Null, Reply::bulk("32")]);
    assert_eq!(reply.now_or_never().unwrap(), Ok(expected));
    assert_eq!(rounds.load(std::sync::atomic::Ordering::Relaxed), 2);
    assert_eq!(run(&coordinator, get(&["b", "c"])), Ok(Reply::array([Reply::Null, Reply::bulk("32")])));
}

pub(super) async fn run_line(coordinator: &Coordinator, line: &str) -> Reply {
    let call = tercet_commands::testing::call(line);
    crate::start(coordinator, call).unwrap().await.unwrap()
}

pub(super) async fn content(coordinator: &Coordinator, key: &'static str) -> Option<Content> {
    coordinator.get(Key::new(Database::ZERO, key).unwrap()).await.unwrap().map(|row| row.content.clone())
}

/// Checks that commands on the expiry of a large value do not fetch its bytes. The test's engine stores no
/// bodies, so a command that needed the bytes would fail.
#[tokio::test]
async fn the_expiry_of_a_large_value_changes_without_its_bytes() {
    for data_type in [DataType::String, DataType::List] {
        let coordinator = Coordinator::new(MemoryEngine::new());
        let body = Body::new(BodyId::new(Incarnation(1), 1), 5_000_000);
        let large = |end: Option<i64>| Content::Large {
            data_type,
            body,
            expires_at: end.map(UnixMillis),
            is_blessed: false,
        };
        coordinator.set(Key::new(Database::ZERO, "k").unwrap(), large(None)).await.unwrap();
        for (line, changed, after) in [
            ("expireat k 9000000000", 1, Some(large(Some(9_000_000_000_000)))),
            ("expire k 100 gt", 0, Some(large(Some(9_000_000_000_000)))),
            ("persist k", 1, Some(large(None))),
            ("pexpire k -1", 1, None),
        ] {
            assert_eq!(run_line(&coordinator, line).await, Reply::Integer(changed), "{line}");
            assert_eq!(content(&coordinator, "k").await, after, "{line}");
        }
    }
}

const LIMITS: SizeLimits =
    SizeLimits { string_bytes_max: 999, collection_bytes_max: 999, collection_len_max: 999 };

/// Gathers the calls and starts them together, as a pipeline does. Returns their pending replies.
fn squash(
    sequence: &mut Sequence,
    coordinator: &Coordinator,
    calls: impl IntoIterator<Item = Call>,
) -> Vec<Pending> {
    let replies =
        calls.into_iter().map(|call| sequence.gather(coordinator, call, 0, LIMITS).unwrap()).collect();
    sequence.start_gathered();
    replies
}

#[tokio::test(start_paused = true)]
async fn squashed_calls_are_one_operation() {
    let ((engine, coordinator), mut sequence) = (engine(), Sequence::default());
    let reads = || ["a", "b", "a", "c"].map(|name| get(&[name]));
    let mixed = [get(&["a", "b"]), set("a", "1"), set("b", "2"), get(&["a"])];
    for (calls, operations) in [(mixed, 1), (reads(), 2)] {
        for reply in squash(&mut sequence, &coordinator, calls) {
            reply.await.unwrap();
        }
        assert_eq!(engine.submitted(), operations);
    }
}

#[tokio::test(start_paused = true)]
async fn a_squash_that_takes_long_frees_its_keys_in_between() {
    let (_, coordinator) = engine();
    let slow = || {
        Call::update(key("k"), |view| {
            tokio::time::advance(std::time::Duration::from_millis(1)).now_or_never();
            view.set(0, Entry::string([&view.string(0)?.unwrap_or_default()[..], b"x"].concat(), None));
            Ok(Reply::OK)
        })
    };
    let replies = squash(&mut Sequence::default(), &coordinator, [slow(), slow(), slow()]);
    assert_eq!(run(&coordinator, get(&["k", "other"])), Ok(Reply::array([Reply::bulk("x"), Reply::Null])));
    for reply in replies {
        assert_eq!(reply.await, Ok(Reply::OK));
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_squashed_calls_that_wrote_are_uncertain() {
    let (engine, coordinator) = engine();
    engine.inner.lose_next_commit_answer();
    let replies = squash(&mut Sequence::default(), &coordinator, [get(&["a", "b"]), set("a", "1")]);
    for (reply, code) in replies.into_iter().zip(["CLUSTERDOWN", "UNCERTAIN"]) {
        assert!(reply.await.unwrap_err().line().starts_with(code));
    }
}

#[tokio::test(start_paused = true)]
async fn a_squashed_call_that_stops_halfway_leaves_no_trace() {
    type End = fn() -> Result<(), CommandError>;
    let push = |end: End| {
        Call::update(key("l"), move |view| {
            let list = view.list_mut(0)?;
            list.insert(0, "item".into());
            end().map(|()| Reply::length(list.len()))
        })
    };
    let (succeed, fail): (End, End) = (|| Ok(()), || Err(CommandError::WRONG_TYPE));
    let take_long: End = || {
        tercet_common::pages::spend(usize::MAX);
        Ok(())
    };
    let ((_, coordinator), mut sequence) = (engine(), Sequence::default());
    let calls = [succeed, succeed, fail, succeed, succeed, take_long, succeed].map(push);
    let replies = squash(&mut sequence, &coordinator, calls);
    for (reply, len) in replies.into_iter().zip([Some(1), Some(2), None, Some(3), Some(4), Some(5), Some(6)])
    {
        assert_eq!(reply.await.ok(), len.map(Reply::Integer));
    }
}

#[tokio::test(start_paused = true)]
async fn squashed_reads_whose_check_fails_show_no_later_version() {
    let (engine, coordinator) = engine();
    for name in ["kept", "changed"] {
        run(&coordinator, set(name, "1")).unwrap();
    }
    engine.inner.refuse_next_commit(OpError::ReadUnavailable.into());
    let reads = ["kept", "absent", "changed", "created"].map(|name| get(&[name]));
    let replies = squash(&mut Sequence::default(), &coordinator, reads);
    for name in ["changed", "created"] {
        run(&coordinator, set(name, "2")).unwrap();
    }
    for (reply, value) in replies.into_iter().zip([Some(Reply::bulk("1")), Some(Reply::Null), None, None]) {
        assert_eq!(reply.await.ok(), value.map(|value| Reply::array([value])));
    }
}

/// Checks that a read whose reply is taken late does not report a key or field as expired if its expiry was
/// removed in time. The engine's clock stands in the past, so the replies are taken long after the reads.
#[tokio::test(start_paused = true)]
async fn a_late_read_does_not_expire_a_key_that_was_renewed_in_time() {
    const THEN: UnixMillis = UnixMillis(1_000_000);
    for line in ["hget h f", "hlen h", "exists h", "hgetall h", "get k", "getrange k 0 0", "pttl k"] {
        for is_pipelined in [false, true] {
            let (engine, coordinator) = engine();
            engine.inner.set_now(THEN);
            for line in ["hset h f v", "hpexpire h 10 fields 1 f", "set k v px 10"] {
                run_line(&coordinator, line).await;
            }
            let call = || tercet_commands::testing::call(line);
            let exact = || {
                atomic::transact(coordinator.clone(), atomic::Keys::of([&call()]), move |draft| {
                    draft.run(&mut tercet_commands::testing::call(line))
                })
            };
            let before = exact().await;
            let mut read = match is_pipelined {
                true => squash(&mut Sequence::default(), &coordinator, [call()]).remove(0),
                false => start(&coordinator, call()).unwrap(),
            };
            if let Pending::Read(read) = &mut read {
                read.asked_at = THEN;
            }
            for line in ["hpersist h fields 1 f", "persist k"] {
                run_line(&coordinator, line).await;
            }
            let reply = read.await;
            assert!([before, exact().await].contains(&reply), "{line}: {reply:?}");
        }
    }
}

#[tokio::test]
async fn further_keys_count_as_progress_only_for_a_long_transaction() {
    for (began_at, is_long) in [(1, true), (i64::MAX, false)] {
        let (engine, coordinator) = engine();
        engine.inner.set_now(UnixMillis(began_at));
        let mut transaction = coordinator.begin(Vec::new()).await.unwrap();
        transaction.extend(vec![key("k")]).await.unwrap();
        assert_eq!(coordinator.engine().progress.take_success(), is_long);
    }
}

/// Checks that a transaction cannot add a hash with a field that has expired since the transaction began. The
/// engine's clock stands in the past, so each transaction has been running for years.
#[tokio::test]
async fn a_transaction_starts_again_if_a_field_of_a_further_key_has_expired_since_it_began() {
    for (end, is_given) in [(1_500, true), (2_500, false), (i64::from(u32::MAX) * 1_000, true)] {
        let (engine, coordinator) = engine();
        engine.inner.set_now(UnixMillis(1_000));
        run_line(&coordinator, "hset h stays v f v").await;
        run_line(&coordinator, &format!("hpexpireat h {end} fields 1 f")).await;
        engine.inner.set_now(UnixMillis(2_000));
        let mut transaction = coordinator.begin(Vec::new()).await.unwrap();
        let expected = if is_given { Ok(()) } else { Err(tercet_coordinator::CommitError::Again) };
        assert_eq!(transaction.extend(vec![key("h")]).await, expected, "{end}");
    }
}

#[tokio::test]
async fn time_on_a_thread_is_charged_on_every_route_and_waiting_is_not() {
    const WORK: std::time::Duration = std::time::Duration::from_millis(10);
    for computes in [true, false] {
        for (only_reads, is_gathered) in [(true, false), (true, true), (false, false), (false, true)] {
            let ((engine, coordinator), meter) = (engine(), Meter::default());
            let used = if only_reads { KeyUse::read(key("k")) } else { KeyUse::update(key("k")) };
            let call = Call::new([used], move |_| {
                tercet_common::pages::spend(usize::MAX);
                let until = meter::thread_time() + WORK;
                match computes {
                    true => while meter::thread_time() < until {},
                    false => std::thread::sleep(WORK),
                }
                Ok(Reply::OK)
            });
            engine.hold();
            let mut reply = {
                let _metered = meter.enter();
                match is_gathered {
                    true => squash(&mut Sequence::default(), &coordinator, [call]).remove(0),
                    false => start(&coordinator, call).unwrap(),
                }
            };
            engine.release();
            let reply = std::future::poll_fn(|cx| {
                let _metered = meter.enter();
                reply.poll_unpin(cx)
            });
            assert_eq!(reply.await, Ok(Reply::OK));
            assert_eq!(meter.take() >= WORK, computes, "{only_reads}, {is_gathered}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_that_gets_no_place_for_a_slow_call_is_refused_and_changes_nothing() {
    use tercet_commands::testing::call;
    use tercet_coordinator::{Busy, OpError};
    let coordinator = tercet_coordinator::Coordinator::new(tercet_coordinator::memory::MemoryEngine::new());
    let _all = Vec::from_iter(std::iter::from_fn(|| coordinator.pools().slow_calls.try_enter()));
    let mut calls = ["set a 1", "lcs a b"].map(call);
    let (keys, written) = (crate::atomic::Keys::of(&calls), calls[0].keys[0].key.clone());
    let work =
        move |draft: &mut crate::draft::Draft| Ok(calls.each_mut().map(|call| draft.run(call).is_ok()));
    let refused = tokio::spawn(crate::atomic::transact(coordinator.clone(), keys, work));
    // The time does not pass by itself while a thread waits.
    while !refused.is_finished() {
        tokio::time::advance(std::time::Duration::from_secs(1)).await;
    }
    assert_matches!(refused.await.unwrap(), Err(crate::Failure::Op(OpError::Busy(Busy::Threads))));
    assert!(coordinator.get(written).await.unwrap().is_none());
}
