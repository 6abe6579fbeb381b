//! Tests of the transactions that the lone writes of different clients share.

use tercet_commands::testing::call;

use super::*;

/// Starts each call as the lone write of a client of its own. Returns the clients with their pending replies.
fn share<const N: usize>(coordinator: &Coordinator, calls: [Call; N]) -> [(Sequence, Pending); N] {
    let lone_writes = LoneWrites::new(LIMITS);
    calls.map(|call| {
        let mut sequence = Sequence::default();
        let reply = sequence.share(&lone_writes, coordinator, call, 0).unwrap();
        (sequence, reply)
    })
}

/// Returns the replies as numbers, and the errors as their codes.
async fn outcomes(clients: impl IntoIterator<Item = (Sequence, Pending)>) -> String {
    let mut outcomes = Vec::new();
    for (_, reply) in clients {
        outcomes.push(match reply.await {
            Ok(Reply::Integer(number)) => number.to_string(),
            Ok(reply) => format!("{reply:?}"),
            Err(failure) => failure.line().split(' ').next().unwrap().to_owned(),
        });
    }
    outcomes.join(" ")
}

#[tokio::test(start_paused = true)]
async fn lone_writes_are_one_operation_and_each_has_its_own_outcome() {
    let (engine, coordinator) = engine();
    let clients = share(&coordinator, ["incr a", "rpush a x", "incr a", "rpush l x y"].map(call));
    assert_eq!((outcomes(clients).await.as_str(), engine.submitted()), ("1 WRONGTYPE 2 2", 1));
}

#[tokio::test(start_paused = true)]
async fn a_locked_key_holds_up_only_its_own_write() {
    let (_, coordinator) = engine();
    let held = coordinator.begin(vec![key("busy")]).await.unwrap();
    let [before, waiting, after] = share(&coordinator, ["incr a", "incr busy", "incr a"].map(call));
    assert_eq!(outcomes([before, after]).await, "1 2");
    drop(held);
    assert_eq!(outcomes([waiting]).await, "1");
}

#[tokio::test(start_paused = true)]
async fn the_fetches_of_cold_keys_begin_together() {
    let (engine, coordinator) = engine();
    engine.hold();
    let clients = share(&coordinator, ["incr a", "incr b", "incr c"].map(call));
    engine.until_submitted(3).await;
    engine.release();
    assert_eq!((outcomes(clients).await.as_str(), engine.submitted()), ("1 1 1", 3));
}

#[tokio::test(start_paused = true)]
async fn a_clients_next_command_follows_its_lone_write() {
    for is_locked in [false, true] {
        let (engine, coordinator) = engine();
        let held = coordinator.begin(Vec::from_iter(is_locked.then(|| key("a")))).await.unwrap();
        engine.obstacles.lock().commits = Some(Vec::new());
        let [_other, (mut client, _reply)] = share(&coordinator, ["incr other", "incr a"].map(call));
        let _next = client.start(&coordinator, call("set b 1")).unwrap();
        let follow_writes = async || {
            // The paused clock moves once all tasks are waiting.
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            let commits = engine.obstacles.lock().commits.replace(Vec::new()).unwrap();
            (Vec::from_iter(commits.iter().map(|(order, _)| order.follows_write)), commits)
        };
        let (first, _commits) = follow_writes().await;
        assert_eq!(first, if is_locked { &[false][..] } else { &[false, true] });
        drop(held);
        assert_eq!(follow_writes().await.0.len(), usize::from(is_locked));
    }
}

#[tokio::test(start_paused = true)]
async fn a_withdrawn_write_is_refused_and_the_others_are_committed() {
    let (_, coordinator) = engine();
    let mut clients = share(&coordinator, ["incr a"; 3].map(call));
    clients[1].0.withdraw();
    assert_eq!(outcomes(clients).await, "1 BUSY 2");
}

#[tokio::test(start_paused = true)]
async fn after_a_refused_commit_each_write_runs_once_by_itself() {
    let (engine, coordinator) = engine();
    engine.inner.refuse_next_commit(OpError::NotTaken.into());
    assert_eq!(outcomes(share(&coordinator, ["incr a"; 3].map(call))).await, "1 2 3");
}

#[tokio::test(start_paused = true)]
async fn only_the_lone_writes_that_had_an_effect_are_uncertain() {
    let (engine, coordinator) = engine();
    engine.inner.lose_next_commit_answer();
    assert_eq!(outcomes(share(&coordinator, ["setnx a 1"; 2].map(call))).await, "UNCERTAIN CLUSTERDOWN");
}

#[tokio::test(start_paused = true)]
async fn a_write_that_spoils_the_draft_leaves_no_trace_in_the_others() {
    let (_, coordinator) = engine();
    let push = || call("rpush l x");
    let fail_halfway = Call::update(key("l"), |view| {
        view.list_mut(0)?.insert(0, "item".into());
        Err(CommandError::WRONG_TYPE)
    });
    let mut replies = Vec::from_iter(
        outcomes(share(&coordinator, [push(), push(), fail_halfway, push()]))
            .await
            .split(' ')
            .map(str::to_owned),
    );
    replies.sort();
    assert_eq!(replies, ["1", "2", "3", "WRONGTYPE"]);
}

#[tokio::test(start_paused = true)]
async fn a_panic_fails_only_its_own_write() {
    let (_, coordinator) = engine();
    let panics = Call::update(key("b"), |_| panic!("the command has a bug"));
    assert_eq!(
        outcomes(share(&coordinator, [call("incr a"), panics, call("incr a")])).await,
        "1 UNCERTAIN 2"
    );
}

#[tokio::test(start_paused = true)]
async fn each_client_is_charged_for_the_bytes_that_it_has_written() {
    let (_, coordinator) = engine();
    let mut charged = Vec::new();
    for (client, reply) in share(&coordinator, ["setrange long 900 x", "incr short"].map(call)) {
        reply.await.unwrap();
        charged.push(client.take_written_bytes());
    }
    assert_matches!(charged[..], [800..1_000, ..10]);
}
