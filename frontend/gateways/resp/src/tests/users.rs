//! ACL: logins, and every way in which a command can reach a key or channel.

use tercet_coordinator::OpError;
use tercet_session::clients::Peer;

use super::support::TestServer;
use crate::server::admit;
use crate::testing::TestClient;

/// Creates the user `app` with the ACL `rules`. Returns an administrator's client, and a client that is
/// logged in as `app`.
async fn clients(server: &TestServer, rules: &str) -> (TestClient, TestClient) {
    let (mut admin, mut app) = (server.connect(), server.connect());
    admin.play(&format!("ACL SETUSER app on >secret {rules} => OK")).await;
    app.play("AUTH app secret => OK").await;
    (admin, app)
}

#[tokio::test]
async fn the_example_of_the_manual_works() {
    let server = TestServer::new();
    let mut lines = include_str!("../../../../../docs/security.md").lines();
    let (mut client, mut commands) = (server.connect(), 0);
    while let Some(command) = lines.find_map(|line| line.strip_prefix("127.0.0.1:6379> ")) {
        assert_eq!(client.answer(command).await, lines.next().unwrap().replace("(error) ", "-"));
        commands += 1;
    }
    assert!(commands > 3);
}

#[tokio::test]
async fn keys_are_checked_by_what_a_command_does_with_them() {
    let rules = "+@all -del -select +select|0 ~my* %R~r* %W~w* (+del ~tmp*)";
    let (_, mut app) = clients(&TestServer::new(), rules).await;
    let dialogue = "
        SET w 1 => OK
        STRLEN w => 1
        SET w 2 GET => -NOPERM No permissions to access a key
        HGETDEL w FIELDS 1 f => -NOPERM …
        HGETEX w FIELDS 1 f => -NOPERM …
        COPY r w => 0
        COPY w my => -NOPERM …
        ZUNIONSTORE w 1 r => 0
        ZUNIONSTORE w 1 w => -NOPERM …
        SORT my STORE r => -NOPERM …
        SORT my GET other* => -ERR GET option of SORT denied …
        SORT my STORE my BY other* => -ERR BY option of SORT denied …
        SNAPSHOT BEGIN => -NOPERM …
        DEL tmp => 0
        DEL tmp my => -NOPERM …
        SELECT 0 => OK
        SELECT 1 => -NOPERM User app has no permissions to run the 'select' command
    ";
    app.play(dialogue).await;
}

#[tokio::test]
async fn scripts_have_the_permissions_of_their_caller() {
    let (mut admin, mut app) = clients(&TestServer::new(), "+@all -del ~my*").await;
    let dialogue = r#"
        EVAL "return 1" 1 other => -NOPERM No permissions to access a key
        EVAL "return redis.call('incr', 'my')" 0 => 1
        EVAL "return {redis.acl_check_cmd('get', 'my'), redis.acl_check_cmd('get', 'x')}" 0 => [1 nil]
        EVAL "redis.call('del', 'my')" 0 => -ERR ACL failure in script: User app has no permissions …
        EVAL "redis.call('publish', 'c', 1)" 0 => -ERR ACL failure in script: No permissions …
        EVAL "redis.call('get', 'other')" 0 => -ERR ACL failure in script: No permissions …
    "#;
    app.play(dialogue).await;
    assert!(admin.answer("ACL LOG 1").await.contains("reason key context lua object other username app"));
}

#[tokio::test]
async fn queued_and_blocked_commands_are_checked_again() {
    let server = TestServer::new();
    let (mut admin, mut app) = clients(&server, "+@all ~a ~b").await;
    app.play("MULTI => OK \n GET c => -NOPERM … \n EXEC => -EXECABORT …").await;
    app.play("MULTI => OK \n GET a => QUEUED \n GET b => QUEUED").await;
    admin.play("ACL SETUSER app resetkeys ~a => OK").await;
    app.play("EXEC => [nil -NOPERM ACLs rules changed …").await;

    let submitted = server.engine.submitted();
    app.send("BLPOP a 0\r\n").await;
    server.engine.until_submitted(submitted + 1).await;
    admin.play("ACL SETUSER app resetkeys => OK \n RPUSH a x => 1").await;
    app.expect("-NOPERM").await;
    admin.play("LLEN a => 1").await;
}

#[tokio::test]
async fn a_client_is_disconnected_when_it_loses_its_channel_or_its_user() {
    let server = TestServer::new();
    for revoke in ["ACL SETUSER app resetchannels => OK", "ACL DELUSER app => 1", "CLIENT KILL USER app => 1"]
    {
        let (mut admin, mut app) = clients(&server, "+@pubsub &news:*").await;
        let dialogue = "
            PUBLISH other x => -NOPERM No permissions to access a channel
            SPUBLISH news:1 x => 0
            PSUBSCRIBE news:1* => -NOPERM …
            PSUBSCRIBE news:* => [psubscribe news:* 1]
        ";
        app.play(dialogue).await;
        admin.play(revoke).await;
        assert_eq!(app.closed().await.0, "");
    }
}

#[tokio::test]
async fn a_wrong_rule_changes_nothing_and_passwords_are_never_shown() {
    let server = TestServer::new();
    server.gateway.stats.slowlog.set_slower_than_us(0);
    let (mut admin, mut app) = clients(&server, "+acl|whoami").await;
    admin.play("ACL SETUSER app off +nope => -ERR Error in ACL SETUSER modifier '+nope': …").await;
    app.play("AUTH app secret => OK \n AUTH app secret2 => -WRONGPASS … \n ACL WHOAMI => app").await;
    for command in ["ACL LIST", "ACL GETUSER app", "ACL LOG", "SLOWLOG GET"] {
        assert!(!admin.answer(command).await.contains("secret"), "{command}");
    }
}

#[tokio::test]
async fn a_new_frontend_serves_no_data_before_it_has_read_the_users() {
    let server = TestServer::new();
    let (mut admin, _) = clients(&server, "+get ~*").await;
    admin.play("ACL SETUSER default >root => OK \n FLUSHALL => OK").await;

    let server = server.restarted();
    server.engine.inner.fail_with(Some(OpError::ReadUnavailable));
    let mut early = server.connect();
    early.play("PING => PONG \n MONITOR => -LOADING … \n AUTH app secret => -LOADING …").await;
    early.play("AUTH default guess => OK").await;
    server.engine.inner.fail_with(None);
    early.play("GET k => -NOAUTH … \n AUTH app secret => OK \n GET k => nil").await;
    early.play("RESET => RESET \n GET k => -NOAUTH … \n AUTH root => OK").await;
}

#[tokio::test]
async fn a_stored_password_lifts_protected_mode() {
    let server = TestServer::new();
    let stranger = || server.restarted().connect_from("192.0.2.1:5000");
    stranger().play("PING => -DENIED Redis is running in protected mode …").await;
    server.connect().play("ACL SETUSER default >root => OK").await;
    stranger().play("PING => -NOAUTH … \n AUTH root => OK").await;
}

#[tokio::test]
async fn another_unix_user_needs_a_password_even_on_a_connection_that_was_opened_while_there_was_one() {
    let other = || Peer { remote: "127.0.0.1:5000".into(), is_other_user: true, ..Peer::default() };
    let server = TestServer::new();
    let refusal = admit(&server.gateway, &other()).unwrap_err();
    let refusal = str::from_utf8(&refusal).unwrap();
    assert!(["-DENIED ", "`password`", "`protected-mode`"].iter().all(|part| refusal.contains(part)));
    // Until the users are loaded, the first command is refused instead.
    server.restarted().connect_as(other()).play("PING => -DENIED …").await;
    assert!(admit(&TestServer::with(|config| config.protected_mode = false).gateway, &other()).is_ok());

    let mut admin = server.connect();
    admin.play("CONFIG SET requirepass secret => OK").await;
    assert!(admit(&server.gateway, &other()).is_ok());
    let (mut knows, mut waits) = (server.connect_as(other()), server.connect_as(other()));
    knows.play("AUTH secret => OK \n GET k => nil").await;
    waits.play("GET k => -NOAUTH …").await;
    admin.play("ACL SETUSER default nopass => OK").await;
    knows.play("GET k => nil").await;
    let attempts = "AUTH default x => -DENIED … \n HELLO 2 AUTH default x => -DENIED … \n RESET => RESET";
    waits.play(attempts).await;
    waits.play("GET k => -NOAUTH …").await;
}

#[tokio::test]
async fn requirepass_replaces_the_password_of_default_for_good() {
    let server = TestServer::with_password("old");
    let mut admin = server.connect();
    admin
        .play(
            "AUTH old => OK
            CONFIG SET requirepass new hz x => -ERR CONFIG SET failed…
            CONFIG SET requirepass new requirepass other => -ERR CONFIG SET failed…
            AUTH old => OK
            CONFIG SET requirepass \"new one\" hz 20 => OK
            CONFIG GET requirepass hz => [hz 20]",
        )
        .await;
    assert_eq!(server.gateway.lock_parameters().len(), 1, "the password is not passed to standbys");
    let dialogue = "GET k => -NOAUTH…\nAUTH old => -WRONGPASS…\nAUTH \"new one\" => OK";
    server.connect().play(dialogue).await;
    server.restarted().connect().play(dialogue).await;
    admin.ok("CONFIG SET requirepass \"\"").await;
    server.restarted().connect().play("GET k => nil").await;
}

#[tokio::test]
async fn rules_of_a_redis_setup_may_name_what_tercet_lacks() {
    const RULES: &str = "+debug|digest +debug|sleep +json.debug|other +migrate -failover +cluster|meet";
    let server = TestServer::new();
    let mut client = server.connect();
    client.ok(&format!("ACL SETUSER tester on nopass {RULES}")).await;
    for rule in ["-debug|digest", "+debug|a|b", "+config|other", "+cluster|other", "+migrated"] {
        client.play(&format!("ACL SETUSER tester {rule} => -ERR Error in ACL SETUSER modifier…")).await;
    }
    let mut client = server.restarted().connect();
    assert!(client.answer("ACL GETUSER tester").await.contains(&format!("-@all {RULES} ")));
    client.play("AUTH tester x => OK \n DEBUG SLEEP 0 => OK \n DEBUG OBJECT k => -NOPERM…").await;
}

#[tokio::test]
async fn rules_about_what_only_other_servers_have_are_kept_and_allow_nothing() {
    const RULES: &str =
        "+get -vadd +vsim -@array +@timeseries +ts.add -hotkeys|get +client|capa -ft.config|set";
    let server = TestServer::new();
    let mut client = server.connect();
    client.ok(&format!("ACL SETUSER tester on nopass ~* {RULES}")).await;
    for rule in ["-flushal", "-@dangerus", "-json.dell", "-ts.", "+@array|get"] {
        client.play(&format!("ACL SETUSER tester {rule} => -ERR Error in ACL SETUSER modifier…")).await;
    }
    let mut client = server.restarted().connect();
    assert!(client.answer("ACL GETUSER tester").await.contains(&format!("-@all {RULES} ")));
    client.play("AUTH tester x => OK \n GET k => nil \n SET k v => -NOPERM… \n CLIENT ID => -NOPERM…").await;
}

#[tokio::test]
async fn a_change_rewrites_only_its_own_user_and_takes_in_those_that_another_frontend_has_changed() {
    use tercet_common::{Content, Database, Key};
    let (server, key) = (TestServer::new(), Key::new(Database::SHARED, "users").unwrap());
    // Printing these users again would add their default rules.
    let others = String::from_iter((1..49_999).map(|nth| format!("\nuser u{nth:05}")));
    let store = |users| {
        server.gateway.coordinator.set(key.clone(), Content::string(format!("users 1{users}{others}"), None))
    };
    store("\nuser changed on nopass\nuser gone on").await.unwrap();
    let server = server.restarted();
    let mut admin = server.connect();
    admin.ask("ACL WHOAMI", "$7\r\ndefault\r\n").await;
    assert!(server.gateway.users.get(b"gone").is_some());
    store("\nuser changed off").await.unwrap();
    admin
        .play(
            "
            ACL SETUSER new on nopass => OK
            ACL GETUSER gone => nil
            AUTH changed any => -WRONGPASS …
            ACL SETUSER excess => -ERR there can be at most 50000 users
            ACL SETUSER new off => OK
            ACL DELUSER new gone => 1
            ACL SETUSER excess => OK
        ",
        )
        .await;
    let stored = server.gateway.coordinator.get(key).await.unwrap().unwrap();
    assert!(stored.content.inline_data().ends_with(others.as_bytes()));
    assert!(server.gateway.users.get(b"u49998").is_some() && server.gateway.users.get(b"new").is_none());
}

#[tokio::test]
async fn a_user_is_shown_the_names_of_only_those_keys_that_it_may_read() {
    let server = TestServer::new();
    let (mut admin, mut app) = clients(&server, "+@all &* %W~* (%R~mine)").await;
    server.gateway.stats.slowlog.set_slower_than_us(0);
    admin.ok(&(0..300).fold("MSET".to_owned(), |line, nth| line + &format!(" secret{nth} v"))).await;
    admin.play("ACL SETUSER other on nopass +get => OK").await;
    server.connect().play("AUTH other x => OK \n GET secret1 => -NOPERM …").await;
    let mut subscriber = server.connect();
    subscriber.play("SUBSCRIBE __keyspace@0__:secret1 => [subscribe __keyspace@0__:secret1 1]").await;
    let dialogue = r#"
        RANDOMKEY => nil
        SCAN 0 MATCH secret* COUNT 1000 => [0 []]
        SET mine v => OK
        RANDOMKEY => mine
        KEYS * => [mine]
        SCAN 0 COUNT 1000 => [0 [mine]]
        SCAN 0 REQUIRE ALLKEYS => -NOPERM …
        EVAL "redis.call('SET', 'secret', 1) return {redis.call('KEYS', '*'), redis.call('RANDOMKEY')}" 0 => [[mine] mine]
        MULTI => OK
        SET secret 2 => QUEUED
        SCAN 0 COUNT 1000 => QUEUED
        PUBSUB CHANNELS => QUEUED
        EXEC => [OK [0 [mine]] []]
        PUBSUB CHANNELS => []
        MONITOR => -NOPERM …
    "#;
    app.play(dialogue).await;
    for log in ["SLOWLOG GET -1", "ACL LOG"] {
        assert!(admin.answer(log).await.contains("secret1"), "{log}");
        assert!(!app.answer(log).await.contains("secret"), "{log}");
    }
    admin.play("ACL SETUSER app %R~* => OK").await;
    app.play("SCAN 0 MATCH secret7 REQUIRE ALLKEYS => [0 [secret7]]").await;
}

#[tokio::test]
async fn events_and_invalidations_name_only_keys_that_their_receiver_may_read() {
    let server = TestServer::new();
    let (mut admin, mut subscriber) = clients(&server, "+@all &* ~mine").await;
    admin.ok("CONFIG SET notify-keyspace-events KE$").await;
    let (id, mut tracker) = (subscriber.answer("CLIENT ID").await, server.connect());
    tracker.play(&format!("AUTH app secret => OK \n CLIENT TRACKING on BCAST REDIRECT {id} => OK")).await;
    subscriber
        .play("SUBSCRIBE __redis__:invalidate => [subscribe… \n PSUBSCRIBE __key* => [psubscribe…")
        .await;
    admin.play("SET secret v => OK \n MSET secret v mine v => OK").await;
    for expected in [
        "[message __redis__:invalidate [mine]]",
        "[pmessage __key* __keyspace@0__:mine set]",
        "[pmessage __key* __keyevent@0__:set mine]",
    ] {
        assert_eq!(subscriber.next_answer().await, expected);
    }
}

#[tokio::test]
async fn the_right_to_read_a_key_shows_its_name_only_in_the_databases_for_which_it_holds() {
    let server = TestServer::new();
    let (mut admin, mut app) = clients(&server, "+@all &* ~mine (+@all ~* db=1)").await;
    admin.play("CONFIG SET notify-keyspace-events E$ => OK \n SET zero v => OK").await;
    app.play("KEYS * => [] \n SELECT 1 => OK \n SET one v => OK \n KEYS * => [one]").await;
    app.play("SCAN 0 TYPE none REQUIRE ALLKEYS => [0 []] \n PSUBSCRIBE __key* => [psubscribe…").await;
    admin.play("SET zero v => OK \n SELECT 1 => OK \n SET one v => OK").await;
    assert_eq!(app.next_answer().await, "[pmessage __key* __keyevent@1__:set one]");
}
