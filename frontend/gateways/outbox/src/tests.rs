//! The relay between an outbox and an engine in memory, with a paused clock.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tercet_commands::Reply;
use tercet_common::mutants::{Mutant, fails_without};
use tercet_common::{Content, Database, Key, UnixMillis};
use tercet_config::Config;
use tercet_coordinator::memory::MemoryEngine;
use tercet_coordinator::shards::OwnShard;
use tercet_coordinator::{Busy, Coordinator, OpError};
use tercet_core::transactions::names;
use tercet_home::{Claimant, Record};
use tercet_monitoring::symptom::Name;
use tercet_session::clients::Peer;
use tercet_session::command::table::TABLE;
use tercet_session::exchange::Exchange;
use tercet_session::gateway::Gateway;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::memory::MemoryOutbox;
use crate::relay::{RETENTION, UNCLEAR_TIMEOUT};
use crate::{Claimants, Progress, Relay, TRANSACTION_BYTES_MAX, examine};

/// A time in which the relay polls several times, but makes no second full poll.
const MOMENT: Duration = Duration::from_secs(1);

struct Rig {
    engine: Arc<MemoryEngine>,
    gateway: Arc<Gateway>,
    outbox: MemoryOutbox,
    store: Claimant,
    progress: Arc<Progress>,
    relay: Option<AbortOnDropHandle<()>>,
}

impl Rig {
    fn new() -> Self {
        Self::with(MemoryEngine::new(), Config::new(Vec::new()))
    }

    fn with(engine: Arc<MemoryEngine>, config: Config) -> Self {
        let (coordinator, _) = Coordinator::new(engine.clone()).with_test_caches(
            &config.cache_databases,
            config.cache_bytes_max,
            config.cache_policy,
        );
        if !config.cache_databases.is_empty() {
            let keeper = coordinator.clone();
            tokio::spawn(async move { keeper.keep_caches().await });
        }
        let gateway = Arc::new(Gateway::new(Arc::new(config), coordinator, &TABLE, 0));
        gateway.users.assume_none_are_stored();
        let outbox = MemoryOutbox::new(false, Arc::new(|| Some(Duration::ZERO)));
        let mut rig =
            Self { engine, gateway, outbox, store: store(1), progress: Arc::default(), relay: None };
        rig.restart();
        rig
    }

    /// Makes one whose databases 1 and 2 are small caches.
    fn with_cache() -> Self {
        let cache_databases = [1, 2].into_iter().filter_map(Database::new).collect();
        Self::with(
            MemoryEngine::new(),
            Config { cache_databases, cache_bytes_max: 100_000, ..Config::new(Vec::new()) },
        )
    }

    /// Makes another store that is given the same outbox.
    fn stranger(&self) -> Self {
        let mut stranger = Self { outbox: self.outbox.clone(), store: store(2), ..Self::new() };
        stranger.restart();
        stranger
    }

    /// Replaces the relay by one that knows nothing, as a takeover does.
    fn restart(&mut self) {
        let shard = OwnShard::new(self.gateway.coordinator.clone());
        let (outbox, store) = (Arc::new(self.outbox.clone()), self.store.clone());
        let claimants: Claimants = Box::new(move || Box::pin(std::future::ready(Ok(store.clone()))));
        let relay = Relay::new(self.gateway.clone(), shard, outbox, claimants, self.progress.clone());
        self.relay = Some(AbortOnDropHandle::new(tokio::spawn(relay.run())));
    }

    fn commit(&self, commands: &[&str]) {
        self.commit_in(&Vec::from_iter(commands.iter().map(|command| (0, *command))));
    }

    /// Commits commands that each come with the number of their database.
    fn commit_in(&self, commands: &[(i16, &str)]) {
        let transaction = self.outbox.begin();
        commands.iter().for_each(|(database, command)| self.outbox.send(transaction, *database, command));
        assert!(self.outbox.end(transaction, true));
    }

    /// Waits until the outbox is empty.
    async fn drained(&self) {
        let deadline = Instant::now() + 2 * UNCLEAR_TIMEOUT;
        while !self.outbox.state().pending.is_empty() {
            assert!(Instant::now() < deadline, "the outbox is stuck: {:?}", examine([&*self.progress]));
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Runs a client's command, and returns the texts in its reply.
    async fn ask(&self, line: &str) -> String {
        self.ask_in(0, line).await
    }

    async fn ask_in(&self, database: u16, line: &str) -> String {
        fn shown(reply: Reply) -> String {
            match reply {
                Reply::Array(items) => Vec::from_iter(items.into_iter().map(shown)).join(" "),
                Reply::Bulk(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
                Reply::Simple(text) => text.into_owned(),
                Reply::Integer(number) => number.to_string(),
                other => format!("{other:?}"),
            }
        }
        let account = self.gateway.users.default_account().clone();
        let mut exchange =
            Exchange::new(&self.gateway, Peer::default(), account, Database::new(database).unwrap());
        exchange.send(vec![line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()]);
        shown(exchange.reply().await.unwrap())
    }

    async fn queue(&self) -> String {
        self.drained().await;
        self.ask("LRANGE q 0 -1").await
    }

    /// Checks the failed commands, each given as its name and a part of its reply.
    #[track_caller]
    fn assert_failed(&self, expected: &[(&str, &str)]) {
        let failed = self.outbox.state().failed.clone();
        let fits = failed.iter().zip(expected).all(|((row, reply), (name, part))| {
            row.words.first().cloned().unwrap_or_default() == *name && reply.contains(part)
        });
        assert!(
            fits && failed.len() == expected.len(),
            "{:?}",
            Vec::from_iter(failed.iter().map(|it| &it.1))
        );
    }

    fn symptoms(&self) -> Vec<Name> {
        examine([&*self.progress]).into_iter().map(|symptom| symptom.name).collect()
    }
}

/// Returns a store whose identity is also its code for `replace-original`.
fn store(identity: u64) -> Claimant {
    let mut record = Record::new(Some(identity), identity);
    record.renew(identity);
    Claimant { record: record.into(), setting: None, now: UnixMillis(0) }
}

fn receipts_of_queue() -> Key {
    names::outbox_receipts(Key::new(Database::ZERO, "q").unwrap().partition())
}

#[tokio::test(start_paused = true)]
async fn transactions_run_in_the_order_of_their_last_commands_and_only_if_they_commit() {
    let rig = Rig::new();
    let [early, undone] = [(); 2].map(|()| rig.outbox.begin());
    rig.outbox.send(early, 0, "RPUSH q b");
    rig.outbox.send(undone, 0, "RPUSH q never");
    rig.commit(&["RPUSH q a"]);
    rig.outbox.send(early, 0, "EVAL return(redis.call('RPUSH',KEYS[1],'c')) 1 q");
    rig.outbox.end(undone, false);
    rig.outbox.end(early, true);
    assert_eq!(rig.queue().await, "a b c");
    rig.assert_failed(&[]);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_that_commits_after_later_ones_keeps_its_place() {
    let rig = Rig::new();
    let slow = rig.outbox.begin();
    rig.outbox.send(slow, 0, "RPUSH q b");
    rig.commit(&["RPUSH q a"]);
    sleep(MOMENT).await;
    rig.outbox.end(slow, true);
    rig.commit(&["RPUSH q c"]);
    assert_eq!(rig.queue().await, "a b c");
}

#[tokio::test(start_paused = true)]
async fn a_backlog_of_several_listings_keeps_its_order() {
    let rig = Rig::new();
    let first_to_begin = rig.outbox.begin();
    (0..200).for_each(|n| rig.commit(&[&format!("RPUSH q {n}")]));
    rig.outbox.send(first_to_begin, 0, "RPUSH q 200");
    rig.outbox.end(first_to_begin, true);
    assert_eq!(rig.queue().await, Vec::from_iter((0..=200).map(|n| n.to_string())).join(" "));
}

#[tokio::test(start_paused = true)]
async fn nothing_runs_twice_after_an_uncertain_commit_a_takeover_a_flush_or_a_lost_deletion() {
    let mut rig = Rig::new();
    rig.engine.lose_next_commit_answer();
    rig.outbox.state().refuses_deletions = true;
    rig.commit(&["RPUSH q a", "INCR q"]);
    rig.commit(&["RPUSH q b"]);
    sleep(MOMENT).await;
    rig.restart();
    rig.outbox.state().refuses_deletions = false;
    let before_the_deletion = rig.outbox.state().clone();
    assert_eq!(rig.queue().await, "a b");

    assert_eq!(rig.ask("FLUSHALL").await, "OK");
    rig.outbox.restore(before_the_deletion);
    rig.commit(&["RPUSH q c"]);
    assert_eq!(rig.queue().await, "c");
    rig.assert_failed(&[("INCR", "WRONGTYPE")]);
}

#[tokio::test(start_paused = true)]
async fn an_uncertain_commit_that_had_no_effect_is_repeated() {
    let rig = Rig::new();
    rig.engine.refuse_next_commit(OpError::Uncertain.into());
    rig.commit(&["RPUSH q a"]);
    assert_eq!(rig.queue().await, "a");
}

#[tokio::test(start_paused = true)]
async fn ids_that_a_restored_database_gives_out_again_name_new_transactions() {
    let rig = Rig::new();
    let empty = rig.outbox.state().clone();
    rig.commit(&["RPUSH q a"]);
    rig.drained().await;
    rig.outbox.restore(empty);
    rig.commit(&["RPUSH q b"]);
    rig.commit(&["RPUSH q c"]);
    assert_eq!(rig.queue().await, "a b c");
}

#[tokio::test(start_paused = true)]
async fn receipts_are_dropped_only_when_they_are_old_and_their_rows_are_gone() {
    let mut rig = Rig::new();
    let pass_retention = |rig: &Rig, times: i64| {
        rig.engine.set_now(UnixMillis(1 + times * (RETENTION.as_millis() as i64 + 1)));
    };
    pass_retention(&rig, 0);
    // Each of these is a batch by itself.
    let large = format!("SET {{q}}large {}", "x".repeat(600_000));
    let transactions = [["RPUSH q a", &large], ["RPUSH q b", &large]];
    transactions.iter().for_each(|commands| rig.commit(commands));
    let with_rows = rig.outbox.state().clone();
    assert_eq!(rig.queue().await, "a b");

    // The rows come back at once, but no frontend sees them for a long time.
    rig.outbox.restore(with_rows.clone());
    pass_retention(&rig, 1);
    rig.restart();
    assert_eq!(rig.queue().await, "a b");

    sleep(MOMENT).await;
    pass_retention(&rig, 2);
    rig.commit(&["RPUSH q c"]);
    rig.drained().await;
    rig.outbox.restore(with_rows);
    assert_eq!(rig.queue().await, "a b c a b");
}

#[tokio::test(start_paused = true)]
async fn another_store_leaves_the_outbox_alone_until_it_is_handed_over() {
    let mut rig = Rig::new();
    sleep(MOMENT).await;
    rig.relay = None;
    let mut stranger = rig.stranger();
    rig.commit(&["RPUSH q a"]);
    sleep(MOMENT).await;
    // A test cleaner empties the table while the owner is away.
    rig.outbox.state().reader = None;
    sleep(10 * MOMENT).await;
    let [refusal] = &examine([&*stranger.progress])[..] else { panic!("{:?}", stranger.symptoms()) };
    assert!(refusal.name == Name::NotTheOriginal && refusal.cause.contains("0000000000000002"));
    rig.restart();
    assert_eq!([rig.queue().await, stranger.queue().await], ["a", ""]);

    assert!(Arc::make_mut(&mut stranger.store.record).replace_original(2, 3));
    stranger.store.setting = Some(2);
    stranger.restart();
    sleep(MOMENT / 100).await;
    rig.commit(&["RPUSH q b"]);
    assert_eq!([rig.queue().await, stranger.queue().await], ["a", "b"]);
    sleep(MOMENT).await;
    assert_eq!([rig.symptoms(), stranger.symptoms()], [vec![Name::NotTheOriginal], vec![]]);
}

#[tokio::test(start_paused = true)]
async fn a_planned_demotion_waits_until_no_row_is_left_whose_commands_have_run() {
    let mut rig = Rig::new();
    rig.outbox.state().refuses_deletions = true;
    rig.commit(&["RPUSH q a"]);
    sleep(MOMENT).await;
    assert!(rig.ask("FOLLOW DEMOTE PLANNED").await.contains("run them again"));
    rig.restart();
    assert!(rig.ask("FOLLOW DEMOTE PLANNED").await.contains("run them again"));

    rig.outbox.state().refuses_deletions = false;
    assert_eq!(rig.ask("FOLLOW DEMOTE PLANNED").await, "OK");
    assert!(rig.outbox.state().pending.is_empty());
    rig.commit(&["RPUSH q b"]);
    sleep(10 * MOMENT).await;
    assert_eq!((rig.ask("LRANGE q 0 -1").await, rig.outbox.state().pending.len()), ("a".to_owned(), 1));
    rig.ask("FOLLOW PROMOTE FORCE").await;
    assert_eq!(rig.queue().await, "a b");
}

#[test]
fn every_mutant_of_the_outbox_is_caught() {
    let tests: [(_, fn()); _] = [
        (
            Mutant::OutboxReceiptIgnored,
            nothing_runs_twice_after_an_uncertain_commit_a_takeover_a_flush_or_a_lost_deletion,
        ),
        (Mutant::OutboxRunningForgotten, a_transaction_that_commits_after_later_ones_keeps_its_place),
        (Mutant::OutboxPastRestore, ids_that_a_restored_database_gives_out_again_name_new_transactions),
        (Mutant::OutboxUncertainDeleted, an_uncertain_commit_that_had_no_effect_is_repeated),
        (Mutant::OutboxTrimUnsettled, receipts_are_dropped_only_when_they_are_old_and_their_rows_are_gone),
    ];
    for (mutant, test) in tests {
        assert!(fails_without(mutant, test), "{mutant:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn commands_wait_in_order_for_as_long_as_the_store_cannot_take_them() {
    let rig = Rig::new();
    rig.commit(&["RPUSH q a"]);
    for error in [OpError::Busy(Busy::Key), OpError::NotTaken, OpError::Abstained] {
        rig.engine.fail_with(Some(error.clone()));
        rig.commit(&["RPUSH q b"]);
        sleep(2 * UNCLEAR_TIMEOUT).await;
        let symptoms = examine([&*rig.progress]);
        assert!(symptoms[0].name == Name::OutboxBehind && symptoms[0].cause.contains(&error.to_string()));
    }
    rig.engine.fail_with(None);
    assert_eq!(rig.queue().await, "a b b b");
    sleep(MOMENT).await;
    assert_eq!(rig.symptoms(), []);
}

#[tokio::test(start_paused = true)]
async fn a_command_fails_alone_and_a_refusal_fails_its_whole_transaction() {
    let rig = Rig::with(MemoryEngine::with_value_bytes_max(10_000), Config::new(Vec::new()));
    rig.commit(&["RPUSH q a", "INCR q", "EVALSHA 0 0", "RPUSH q b"]);
    rig.commit(&["RPUSH q never", &format!("SET large {}", "x".repeat(10_001))]);
    for refused in
        ["", "NONSENSE", "LPUSH q", "GET q", "BLPOP q 0", "SELECT 1", "ACL SETUSER x", "SCRIPT FLUSH"]
    {
        rig.commit(&[refused]);
    }
    for database in [-1, 16, 16_393] {
        let transaction = rig.outbox.begin();
        rig.outbox.send(transaction, database, "DEL q");
        rig.outbox.end(transaction, true);
    }
    rig.commit(&[&format!("APPEND huge {}", "x".repeat(TRANSACTION_BYTES_MAX))]);
    rig.commit(&["RPUSH q c"]);
    assert_eq!(rig.queue().await, "a b c");
    let refused = ["RPUSH", "SET", "", "NONSENSE", "LPUSH", "GET", "BLPOP", "SELECT", "ACL", "SCRIPT"];
    let refused = refused.into_iter().chain(["DEL", "DEL", "DEL", "APPEND"]).map(|name| (name, "EXECABORT"));
    rig.assert_failed(&Vec::from_iter(
        [("EVALSHA", "NOSCRIPT"), ("INCR", "WRONGTYPE")].into_iter().chain(refused),
    ));

    sleep(10 * MOMENT).await;
    assert_eq!(rig.symptoms(), [Name::OutboxFailures]);
    rig.outbox.state().failed.clear();
    sleep(10 * MOMENT).await;
    assert_eq!(rig.symptoms(), []);
}

#[tokio::test(start_paused = true)]
async fn commands_have_the_permissions_of_their_user_and_wait_while_there_is_none() {
    let rig =
        Rig::with(MemoryEngine::new(), Config { outbox_user: "jobs".into(), ..Config::new(Vec::new()) });
    rig.commit(&["RPUSH q a"]);
    rig.commit(&["RPUSH q never", "SET other 1"]);
    rig.commit(&["EVAL return(redis.call('SET','other',1)) 0"]);
    sleep(2 * UNCLEAR_TIMEOUT).await;
    assert_eq!(rig.symptoms(), [Name::OutboxBehind]);
    assert_eq!(rig.ask("ACL SETUSER jobs on ~q +@all").await, "OK");
    assert_eq!([rig.queue().await, rig.ask("EXISTS other").await], ["a", "0"]);
    rig.assert_failed(&[("RPUSH", "NOPERM"), ("SET", "NOPERM"), ("EVAL", "ACL failure")]);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_that_never_gets_its_memory_is_given_up_in_the_end() {
    let (rig, start) = (Rig::new(), Instant::now());
    rig.commit(&["RPUSH q never", "EVAL return({err='OOM\\032always'}) 0"]);
    rig.commit(&["RPUSH q a"]);
    assert_eq!(rig.queue().await, "a");
    assert!(start.elapsed() >= UNCLEAR_TIMEOUT);
    rig.assert_failed(&[("RPUSH", "OOM always"), ("EVAL", "OOM always")]);
}

#[tokio::test(start_paused = true)]
async fn damaged_receipts_put_the_waiting_transactions_in_doubt_and_later_ones_run() {
    let rig = Rig::new();
    let garbage = Content::Value {
        data_type: tercet_common::DataType::List,
        data: "\x7f".into(),
        expires_at: None,
        is_blessed: false,
    };
    rig.engine.put_late(receipts_of_queue(), garbage);
    rig.commit(&["RPUSH q doubtful"]);
    rig.commit(&["RPUSH q doubtful"]);
    rig.drained().await;
    rig.commit(&["RPUSH q a"]);
    assert_eq!(rig.queue().await, "a");
    rig.assert_failed(&[("RPUSH", "UNCERTAIN"); 2]);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_key_fails_only_its_own_transaction() {
    let rig = Rig::new();
    rig.engine.damage(Key::new(Database::ZERO, "broken").unwrap());
    for command in ["RPUSH q a", "RPUSH broken b", "RPUSH q c"] {
        rig.commit(&[command]);
    }
    assert_eq!(rig.queue().await, "a c");
    rig.assert_failed(&[("RPUSH", "EXECABORT")]);
}

#[tokio::test(start_paused = true)]
async fn commands_for_a_cache_run_once_beside_durable_ones_and_their_errors_are_recorded() {
    let rig = Rig::with_cache();
    rig.engine.lose_next_commit_answer();
    rig.outbox.state().refuses_deletions = true;
    rig.commit_in(&[(1, "INCR n"), (0, "RPUSH q a"), (1, "LPUSH n x"), (0, "SADD q x"), (1, "INCR n")]);
    sleep(MOMENT).await;
    rig.outbox.state().refuses_deletions = false;
    assert_eq!([rig.queue().await, rig.ask_in(1, "GET n").await], ["a", "2"]);
    rig.assert_failed(&[("SADD", "WRONGTYPE"), ("LPUSH", "WRONGTYPE")]);
}

#[tokio::test(start_paused = true)]
async fn a_successor_does_not_bring_a_replaced_value_back_into_a_cache() {
    let mut rig = Rig::with_cache();
    rig.outbox.state().refuses_deletions = true;
    rig.commit_in(&[(1, "SET page old")]);
    sleep(MOMENT).await;
    assert_eq!(rig.ask_in(1, "SET page new GET").await, "old");
    rig.restart();
    rig.outbox.state().refuses_deletions = false;
    rig.drained().await;
    assert_eq!(rig.ask_in(1, "GET page").await, "new");
}

#[tokio::test(start_paused = true)]
async fn what_a_cache_cannot_do_holds_no_durable_command_up() {
    let rig = Rig::with_cache();
    rig.commit_in(&[(1, "SET page 1"), (0, "RPUSH q a")]);
    rig.commit_in(&[(1, "SETRANGE huge 200000 x"), (0, "RPUSH q b")]);
    rig.commit_in(&[(1, "MOVE page 0"), (0, "RPUSH q c")]);
    rig.commit_in(&[(1, "DEL page"), (0, "COPY q q DB 1")]);
    rig.commit(&["RPUSH q d"]);
    assert_eq!([rig.queue().await, rig.ask_in(1, "GET page").await], ["a b c d", "Null"]);
    rig.assert_failed(&[
        ("SETRANGE", "OOM"),
        ("MOVE", "is a cache"),
        ("DEL", "EXECABORT"),
        ("COPY", "EXECABORT"),
    ]);
}

#[tokio::test(start_paused = true)]
async fn no_command_overtakes_an_earlier_one_for_a_cache() {
    let rig = Rig::with_cache();
    rig.commit_in(&[(1, "SET flushed 1")]);
    rig.commit_in(&[(1, "SET flushed-too 1"), (0, "FLUSHALL"), (1, "SET deleted 1")]);
    rig.commit_in(&[(1, "DEL deleted kept"), (0, "RPUSH q a")]);
    rig.commit_in(&[(1, "SET kept 1")]);
    rig.commit(&["SWAPDB 1 2", "RPUSH q b"]);
    assert_eq!([rig.queue().await, rig.ask_in(2, "KEYS *").await], ["a b", "kept"]);
    rig.assert_failed(&[]);
}

#[tokio::test(start_paused = true)]
async fn commands_for_a_cache_run_although_a_flush_of_their_transaction_undoes_them() {
    let rig = Rig::with_cache();
    rig.commit_in(&[
        (1, "SET n x"),
        (2, "SET m 1"),
        (1, "INCR n"),
        (0, "FLUSHALL"),
        (1, "LPUSH n a"),
        (1, "SADD n a"),
    ]);
    rig.drained().await;
    assert_eq!([rig.ask_in(1, "LRANGE n 0 -1").await, rig.ask_in(2, "DBSIZE").await], ["a", "0"]);
    rig.assert_failed(&[("INCR", "not an integer"), ("SADD", "WRONGTYPE")]);
}

#[tokio::test(start_paused = true)]
async fn a_cached_key_is_deleted_before_the_job_of_its_transaction_is_seen() {
    let rig = Rig::with_cache();
    rig.ask_in(1, "SET page old").await;
    rig.engine.fail_with(Some(OpError::Busy(Busy::Operations)));
    rig.commit_in(&[(0, "RPUSH q a"), (1, "UNLINK page")]);
    sleep(MOMENT).await;
    assert_eq!((rig.ask_in(1, "EXISTS page").await, rig.outbox.state().pending.len()), ("0".to_owned(), 1));
}
