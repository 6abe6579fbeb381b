//! MULTI, EXEC, DISCARD, WATCH, UNWATCH. Replies are those of a real Redis.

use super::support::TestServer;

const OK: &str = "+OK\r\n";
const QUEUED: &str = "+QUEUED\r\n";
const ABORTED: &str = "-EXECABORT Transaction discarded because of previous errors.\r\n";
const CHANGED: &str = "*-1\r\n";

#[tokio::test]
async fn commands_run_when_exec_comes() {
    let server = TestServer::new();
    let (mut client, mut other) = (server.connect(), server.connect());
    client.ask("MULTI", OK).await;
    client.ask("SET a 1", QUEUED).await;
    client.ask("INCR a", QUEUED).await;
    client.ask("MGET a b", QUEUED).await;
    other.ask("GET a", "$-1\r\n").await;
    client.ask("EXEC", "*3\r\n+OK\r\n:2\r\n*2\r\n$1\r\n2\r\n$-1\r\n").await;
    other.ask("GET a", "$1\r\n2\r\n").await;
    client.ask("EXEC", "-ERR EXEC without MULTI\r\n").await;
    client.ask("DISCARD", "-ERR DISCARD without MULTI\r\n").await;
    client.ask("MULTI", OK).await;
    client.ask("EXEC", "*0\r\n").await;
}

#[tokio::test]
async fn a_transaction_can_be_sent_as_one_pipeline() {
    let server = TestServer::new();
    let mut client = server.connect();
    client
        .send("SET a 1\r\nMULTI\r\nINCR a\r\nRPUSH l x y\r\nLMOVE l m LEFT LEFT\r\nEXEC\r\nGET a\r\n")
        .await;
    client
        .expect("+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*3\r\n:2\r\n:2\r\n$1\r\nx\r\n$1\r\n2\r\n")
        .await;
}

#[tokio::test]
async fn a_command_refused_while_queueing_aborts_the_transaction() {
    let server = TestServer::new();
    let mut client = server.connect();
    for (wrong, refusal) in [
        ("NOPE", "-ERR unknown command 'NOPE', with args beginning with: \r\n"),
        ("GET", "-ERR wrong number of arguments for 'get' command\r\n"),
        ("CLIENT NOPE", "-ERR unknown subcommand 'NOPE'. Try CLIENT HELP.\r\n"),
    ] {
        client.ask("MULTI", OK).await;
        client.ask(wrong, refusal).await;
        client.ask("SET k v", QUEUED).await;
        client.ask("EXEC", ABORTED).await;
    }
    client.ask("GET k", "$-1\r\n").await;
    let aborted =
        "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command\r\n";
    client.ask("EXEC now", aborted).await;
    client.ask("MULTI", OK).await;
    client.ask("EXEC now", aborted).await;
    client.ask("EXEC", "-ERR EXEC without MULTI\r\n").await;
}

#[tokio::test]
async fn an_error_at_run_time_is_the_reply_of_its_command_alone() {
    let server = TestServer::new();
    let mut client = server.connect();
    client.ask("SET s v", OK).await;
    client.ask("MULTI", OK).await;
    for line in ["LPUSH s 1", "SET k v NX XX", "SET k 1", "INCR s"] {
        client.ask(line, QUEUED).await;
    }
    let replies = "*4\r\n-WRONGTYPE Operation against a key holding the wrong kind of value\r\n-ERR syntax error\r\n+OK\r\n\
                   -ERR value is not an integer or out of range\r\n";
    client.ask("EXEC", replies).await;
    client.ask("GET k", "$1\r\n1\r\n").await;
}

#[tokio::test]
async fn multi_cannot_nest_and_discard_drops_the_queue() {
    let server = TestServer::new();
    let mut client = server.connect();
    client.ask("MULTI", OK).await;
    client.ask("MULTI", "-ERR MULTI calls can not be nested\r\n").await;
    client.ask("WATCH k", "-ERR WATCH inside MULTI is not allowed\r\n").await;
    client.ask("SET k v", QUEUED).await;
    client.ask("EXEC", "*1\r\n+OK\r\n").await;
    client.ask("MULTI", OK).await;
    client.ask("DEL k", QUEUED).await;
    client.ask("DISCARD", OK).await;
    client.ask("GET k", "$1\r\nv\r\n").await;
    client.ask("MULTI", OK).await;
    client.ask("RESET", "+RESET\r\n").await;
    client.ask("GET k", "$1\r\nv\r\n").await;
}

#[tokio::test]
async fn a_watched_key_that_changes_undoes_the_transaction() {
    let server = TestServer::new();
    let (mut client, mut other) = (server.connect(), server.connect());
    // Other clients' commands between WATCH and EXEC, and whether the transaction goes through.
    for (change, runs) in
        [("PING", true), ("SET other w", true), ("SET k w", false), ("SET k v", false), ("DEL k", false)]
    {
        client.ask("SET k v", OK).await;
        client.ask("WATCH k missing k", OK).await;
        other.send(format!("{change}\r\n")).await;
        other
            .ask(
                "ECHO .",
                match change {
                    "PING" => "+PONG\r\n$1\r\n.\r\n",
                    "DEL k" => ":1\r\n$1\r\n.\r\n",
                    _ => "+OK\r\n$1\r\n.\r\n",
                },
            )
            .await;
        client.ask("MULTI", OK).await;
        client.ask("INCR n", QUEUED).await;
        client.send("EXEC\r\n").await;
        client.expect(if runs { "*1\r\n:" } else { CHANGED }).await;
        if runs {
            client.expect(if change == "PING" { "1\r\n" } else { "2\r\n" }).await;
        }
    }
    client.ask("GET n", "$1\r\n2\r\n").await;
}

#[tokio::test]
async fn watching_ends_with_exec_discard_and_unwatch() {
    let server = TestServer::new();
    let mut client = server.connect();
    for end in ["MULTI\r\nEXEC", "MULTI\r\nDISCARD", "UNWATCH"] {
        client.send(format!("WATCH k\r\n{end}\r\nSET k v\r\nMULTI\r\nEXEC\r\nDEL k\r\n")).await;
        client.expect(OK).await;
        client
            .expect(match end {
                "UNWATCH" => "+OK\r\n",
                "MULTI\r\nEXEC" => "+OK\r\n*0\r\n",
                _ => "+OK\r\n+OK\r\n",
            })
            .await;
        client.expect("+OK\r\n+OK\r\n*0\r\n:1\r\n").await;
    }
    client.ask("WATCH k", OK).await;
    client.ask("SET k v", OK).await;
    client.ask("MULTI", OK).await;
    client.ask("UNWATCH", QUEUED).await;
    client.ask("EXEC", CHANGED).await;
}

#[tokio::test]
async fn commands_on_no_keys_run_too() {
    let server = TestServer::new();
    let mut client = server.connect();
    client.ask("MULTI", OK).await;
    for line in
        ["DBSIZE", "SET a 1", "SET b 1", "DBSIZE", "PING", "FLUSHALL", "EXISTS a b", "SET c 1", "DBSIZE"]
    {
        client.ask(line, QUEUED).await;
    }
    client.ask("EXEC", "*9\r\n:0\r\n+OK\r\n+OK\r\n:2\r\n+PONG\r\n+OK\r\n:0\r\n+OK\r\n:1\r\n").await;
}

#[tokio::test]
async fn blocking_commands_do_not_wait_in_a_transaction() {
    let server = TestServer::new();
    let mut client = server.connect();
    client.ask("MULTI", OK).await;
    for line in ["BLPOP l 0", "BRPOPLPUSH a b 0", "BZPOPMIN z 0", "XREAD BLOCK 0 STREAMS s $"] {
        client.ask(line, QUEUED).await;
    }
    client.ask("EXEC", "*4\r\n*-1\r\n$-1\r\n*-1\r\n*-1\r\n").await;
}

#[tokio::test]
async fn a_listing_sees_exactly_the_commands_before_it() {
    let dialogue = "
        MULTI => OK
        SET a 1 => QUEUED
        KEYS * => QUEUED
        DEL a => QUEUED
        DBSIZE => QUEUED
        SET b 1 => QUEUED
        EXEC => [OK [a] 1 0 OK]
    ";
    TestServer::new().connect().play(dialogue).await;
}

#[tokio::test]
async fn a_changed_watched_key_also_cancels_select_and_server_commands() {
    let dialogue = "
        WATCH k => OK
        SET k v => OK
        MULTI => OK
        SELECT 1 => QUEUED
        CONFIG SET slowlog-max-len 1 => QUEUED
        EXEC => nil
        GET k => v
        CONFIG GET slowlog-max-len => [slowlog-max-len 128]
    ";
    TestServer::new().connect().play(dialogue).await;
}

#[tokio::test]
async fn a_key_that_a_command_names_twice_keeps_its_change() {
    for commands in [
        "SADD k a b\r\nSDIFFSTORE k k k",
        "RPUSH k a\r\nLMPOP 2 k k LEFT",
        "ZADD k 1 a\r\nZRANGESTORE k k 1 0",
    ] {
        let mut client = TestServer::new().connect();
        client.ok(&format!("CLIENT REPLY OFF\r\nMULTI\r\n{commands}\r\nEXEC\r\nCLIENT REPLY ON")).await;
        client.ask("EXISTS k", ":0\r\n").await;
    }
}

#[tokio::test]
async fn a_watched_key_that_is_created_and_deleted_counts_as_changed() {
    let dialogue = "
        WATCH k => OK
        DEL k => 0
        MULTI => OK
        EXEC => []
        WATCH k => OK
        SET k v => OK
        DEL k => 1
        MULTI => OK
        CLIENT SETNAME late => QUEUED
        EXEC => nil
        CLIENT GETNAME => nil
    ";
    TestServer::new().connect().play(dialogue).await;
}

#[tokio::test]
async fn a_read_that_overlaps_a_swap_sees_nothing_of_the_other_database() {
    let server = TestServer::new();
    let (mut reader, mut writer) = (server.connect(), server.connect());
    let before = server.engine.submitted();
    server.engine.hold();
    reader.send("GET k\r\n").await;
    server.engine.until_submitted(before + 1).await;
    let release = server.engine.set_aside();
    writer.send("SWAPDB 0 1\r\nSELECT 1\r\nMSET k other j other\r\n").await;
    // Other databases do not wait for the swap.
    server.connect().play("SELECT 2 => OK \n INCR n => 1").await;
    release();
    writer.expect(OK.repeat(3)).await;
    assert_eq!(reader.next_answer().await, "nil");
}

#[tokio::test]
async fn flushes_and_swaps_commit_with_their_transaction_or_not_at_all() {
    for keys in [3, 1_500] {
        let dialogue = format!(
            r#"
            EVAL "for n = 1, {keys} do redis.call('set', n, n) end" 0 => nil
            MULTI => OK
            SET new 1 => QUEUED
            SWAPDB 0 1 => QUEUED
            MGET 1 new => QUEUED
            SET kept 1 => QUEUED
            SELECT 1 => QUEUED
            MGET 2 new => QUEUED
            FLUSHDB => QUEUED
            INCR 2 => QUEUED
            KEYS * => QUEUED
            SWAPDB 1 2 => QUEUED
            DBSIZE => QUEUED
            EXEC => [OK OK [nil nil] OK OK [2 1] OK 1 [2] OK 0]
            SELECT 2 => OK
            MGET 1 2 new => [nil 1 nil]
            EVAL "redis.call('swapdb', 0, 2) return redis.call('keys', '*')" 0 => [kept]
            EVAL "for n = 1, {keys} do redis.call('set', n, n) end" 0 => nil
            "#
        );
        let server = TestServer::new();
        let mut client = server.connect();
        client.play(&dialogue).await;
        let script = r#"EVAL "redis.call('flushall') redis.call('incr', 'n') redis.call('flushall') return redis.call('incr', 'n')" 0"#;
        let coordinator = &server.gateway.coordinator;
        let all = tercet_common::Databases::CLIENTS;
        let mut abandoned = coordinator.excluding(vec![all]).await.unwrap().begin(Vec::new()).await.unwrap();
        abandoned.flush(all, 0).await.unwrap();
        drop(abandoned);
        client.play(&format!("DBSIZE => {}\n{script} => 1\nKEYS * => [n]", keys + 1)).await;
        assert_eq!(coordinator.count(tercet_coordinator::Accuracy::ExactKeys).await.unwrap().len(), 1);
    }
}
