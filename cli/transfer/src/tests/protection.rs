//! Users, passwords and Unix sockets in imports and restores, and dry runs that report what the import does.

use redis::{Value, cmd};
use tempfile::tempdir;

use super::import::{SYNC_AT_ONCE, following, replicated, whole};
use super::support::{Node, backup, load, plan, restore, tercet};
use crate::client::{Client, Server};
use crate::import::Origin;
use crate::live::{self, Source};
use crate::protection::{Copying, Loss};

fn import(target: &Node, args: &str) -> Result<bool, String> {
    tercet(target, &format!("import {args}"))
}

/// The texts of the losses that an import finds before it begins.
fn preflight(source: &mut Source, cluster: &mut Client, copying: Copying) -> anyhow::Result<Vec<String>> {
    Ok(crate::import::preflight(source, cluster, copying)?.0.into_iter().map(Loss::into_text).collect())
}

fn is_closed(node: &Node) -> bool {
    node.client.another().call::<()>(&cmd("DBSIZE")).is_err_and(|error| error.to_string().contains("NOAUTH"))
}

fn client(login: &str, node: &Node) -> Client {
    Client::new(Server::parse(&format!("redis://{login}@{}", node.client.address()), None).unwrap())
}

#[test]
fn a_default_user_that_is_off_is_named_and_copied_on_request() {
    let Some(mut redis) = Node::redis(&["--rename-command", "FLUSHALL", ""]) else { return };
    for line in ["SET order 17", "ACL SETUSER app on >secret ~* &* +@all", "ACL SETUSER default off"] {
        redis.run(line);
    }
    let mut target = Node::tercet();
    let source = || Source::whole(client("app:secret", &redis), None).unwrap();
    let warnings = preflight(&mut source(), &mut target.client, Copying::Users).unwrap();
    let [default, disabled] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(default.contains("`default` is off") && default.contains("--default-user"), "{default}");
    assert!(disabled.ends_with("`ACL SETUSER default -flushall`"), "{disabled}");
    assert_eq!(
        plan(Origin::Live(source().into()), &mut target.client, Copying::Users).unwrap().warnings,
        warnings
    );

    let url = format!("redis://app:secret@{}", redis.client.address());
    assert_eq!(import(&target, &format!("{url} --users --default-user --dry-run")), Ok(true));
    assert_eq!(import(&target, &format!("{url} --users --dry-run")), Ok(false));
    for options in ["", "--users", "--merge", "--follow"] {
        assert!(import(&target, &format!("{url} {options}")).unwrap_err().contains("--allow-unprotected"));
    }
    assert!(target.contents().is_empty());
    assert_eq!(import(&target, &format!("{url} --allow-unprotected")), Ok(true));
    assert_eq!(import(&target, &format!("{url} --verify")), Ok(true));
    assert_eq!(import(&target, &format!("{url} --verify --users")), Ok(false));
    assert_eq!(import(&target, &format!("{url} --users --merge --allow-unprotected")), Ok(true));
    assert_eq!(import(&target, &format!("{url} --verify --users")), Ok(true));
    assert!(import(&target, &format!("{url} --users --default-user")).is_err() && !is_closed(&target));
    assert_eq!(import(&target, &format!("{url} --users --merge --default-user")), Ok(true));
    let users: Vec<String> = client("app:secret", &target).call(cmd("ACL").arg("USERS")).unwrap();
    assert_eq!(users, ["app", "default"]);
    let get = cmd("GET").arg("order").clone();
    assert!(target.client.another().call::<u64>(&get).unwrap_err().to_string().contains("NOAUTH"));
    assert_eq!(client("app:secret", &target).call::<u64>(&get).unwrap(), 17);
}

#[test]
fn a_password_is_missed_even_if_the_source_hides_its_users() {
    let Some(mut redis) = Node::redis(&[]) else { return };
    redis.run("SET order 17");
    redis.run("ACL SETUSER default -acl -config");
    let mut target = Node::tercet();
    let warnings =
        plan(Origin::Live(whole(&redis).into()), &mut target.client, Copying::NoUsers).unwrap().warnings;
    let [changes, login] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(changes.starts_with("changes are missed") && login.contains("--password-file"), "{warnings:?}");
    for options in ["--users", "--users --dry-run"] {
        let error =
            import(&target, &format!("redis://p%40ss@{} {options}", redis.client.address())).unwrap_err();
        assert!(error.starts_with("--users") && error.contains("NOPERM"), "{error}");
    }
    assert!(target.contents().is_empty());
    target.run("CONFIG SET requirepass other");
    assert_eq!(
        preflight(&mut whole(&redis), &mut client("other", &target), Copying::NoUsers).unwrap(),
        [""; 0]
    );
}

#[test]
fn a_limit_on_the_size_of_the_data_is_missed_until_the_cluster_has_one() {
    let Some(redis) = Node::redis(&["--maxmemory", "100000000", "--maxmemory-policy", "allkeys-lru"]) else {
        return;
    };
    let mut target = Node::tercet();
    target.run("CONFIG SET requirepass other");
    let mut cluster = client("other", &target);
    let warnings = preflight(&mut whole(&redis), &mut cluster, Copying::NoUsers).unwrap();
    assert!(matches!(&warnings[..], [only] if only.contains("100000000 and allkeys-lru")), "{warnings:?}");
    cluster.call::<()>(cmd("CONFIG").arg(("SET", "maxmemory", "1gb"))).unwrap();
    assert_eq!(preflight(&mut whole(&redis), &mut cluster, Copying::NoUsers).unwrap(), [""; 0]);
}

#[test]
fn the_databases_that_a_url_leaves_out_are_named() {
    for mut source in Node::open_redis(&[]).into_iter().chain([Node::tercet()]) {
        let mut target = Node::tercet();
        let mut warnings = |source: &Node, database| {
            let mut source = Source::whole(source.client.another(), database).unwrap();
            preflight(&mut source, &mut target.client, Copying::NoUsers).unwrap().concat()
        };
        source.run("MSET a 1 b 1 c 1 d 1");
        assert_eq!(warnings(&source, Some(0)), "");
        for line in ["MOVE a 2", "MOVE b 2", "MOVE c 11"] {
            source.run(line);
        }
        let warning = warnings(&source, Some(0));
        assert!(warning.contains("left out: 2 (keys: 2), 11 (keys: 1)."), "{warning}");
        assert_eq!(warnings(&source, None), "");
    }
}

#[test]
fn the_cluster_is_closed_before_the_first_key_arrives() {
    let Some(mut redis) = Node::redis(&[]) else { return };
    redis.run("SET order 17");
    // The copy fails after it has begun.
    redis.run("ACL SETUSER default -dump");
    let (target, url) = (Node::tercet(), format!("redis://p%40ss@{}", redis.client.address()));
    assert!(import(&target, &format!("{url} --users --default-user")).unwrap_err().contains("NOPERM"));
    assert!(is_closed(&target));
    assert_eq!(client("p%40ss", &target).call::<Vec<String>>(cmd("ACL").arg("USERS")).unwrap(), ["default"]);
}

#[test]
fn a_second_site_gets_no_key_while_it_is_more_open_than_its_source() {
    let (mut source, mut site) = (Node::tercet(), Node::tercet());
    source.run("SET order 17");
    source.run("CONFIG SET requirepass secret");
    let error =
        import(&site, &format!("redis://secret@{} --follow --users", source.client.address())).unwrap_err();
    assert!(error.contains("lets anybody in: give"), "{error}");
    assert!(site.contents().is_empty() && site.client.takes_writes().unwrap());
}

#[test]
fn a_restore_brings_the_password_along_or_refuses() {
    let (dir, mut source, mut target) = (tempdir().unwrap(), Node::tercet(), Node::tercet());
    source.run("SET order 17");
    source.run("CONFIG SET requirepass secret");
    backup(&mut client("secret", &source), dir.path()).unwrap();
    let line = format!("restore {}", dir.path().display());
    let error = tercet(&target, &line).unwrap_err();
    assert!(error.contains("lets anybody in: add --default-user") && target.contents().is_empty(), "{error}");
    assert_eq!(tercet(&Node::tercet(), &format!("{line} --allow-unprotected")), Ok(true));
    let mut closed = Node::tercet();
    closed.run("CONFIG SET requirepass other");
    assert_eq!(tercet(&closed, &format!("{line} --password other")), Ok(true));
    assert_eq!(tercet(&target, &format!("{line} --default-user")), Ok(true));
    assert!(is_closed(&target));
    assert_eq!(client("secret", &target).call::<Vec<String>>(cmd("KEYS").arg("*")).unwrap(), ["order"]);

    let manifest = dir.path().join("manifest.json");
    let text = std::fs::read_to_string(&manifest).unwrap();
    std::fs::write(&manifest, text.replace(r#""users.acl""#, r#""more.rdb": "", "users.acl""#)).unwrap();
    assert!(restore(&mut target.client, dir.path(), false).unwrap_err().to_string().contains("more.rdb"));
}

#[test]
fn a_dry_run_names_what_the_users_rights_or_a_broken_library_keep_out() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let commands = [
        cmd("MSET").arg(("mine:1", 1, "other", 1)).get_packed_command(),
        cmd("SADD").arg(("mine:2", "a")).get_packed_command(),
        cmd("FUNCTION").arg(("LOAD", "#!js name=a\n")).get_packed_command(),
        cmd("FUNCTION")
            .arg(("LOAD", "#!lua name=b\nredis.register_function('f', function() end)"))
            .get_packed_command(),
    ];
    std::fs::write(&file, commands.concat()).unwrap();
    for (rules, expected) in [("~*", (3, 1)), ("~mine:*", (2, 2)), ("~* -restore -function|load", (2, 3))] {
        let mut target = Node::tercet();
        target.run(&format!("ACL SETUSER loader on >secret &* +@all {rules}"));
        let (mut client, origin) = (client("loader:secret", &target), || Origin::files(file.path()).unwrap());
        let plan = plan(origin(), &mut client, Copying::NoUsers).unwrap();
        assert!(target.contents().is_empty());
        let loaded = load(origin(), &mut client).unwrap();
        assert_eq!([(plan.keys, plan.refused), (loaded.keys, loaded.refused)], [expected; 2], "{rules}");
    }
}

#[test]
fn a_dry_run_names_the_content_types_that_the_user_may_not_store() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, r#"{"key":"k","type":"string","value":"v","content_type":"text/csv"}"#).unwrap();
    for (rules, is_refused) in [("-keys", false), ("-snapshot", true)] {
        let mut target = Node::tercet();
        target.run(&format!("ACL SETUSER loader on >secret ~* &* +@all {rules}"));
        let (mut client, origin) = (client("loader:secret", &target), || Origin::files(file.path()).unwrap());
        let plan = plan(origin(), &mut client, Copying::NoUsers).unwrap();
        assert_eq!(
            (plan.refused > 0, load(origin(), &mut client).is_err()),
            (is_refused, is_refused),
            "{rules}"
        );
    }
}

#[test]
fn users_keep_their_selectors_and_their_rules_about_missing_commands() {
    let (mut source, mut target) = (Node::tercet(), Node::tercet());
    source.run(r#"ACL SETUSER app on >secret ~a +@all -vadd -@array -@dangerous "(~b) +get)""#);
    let options = live::Options { users: true, ..live::Options::default() };
    assert_eq!(
        plan(Origin::Live(whole(&source).into()), &mut target.client, Copying::Users).unwrap().users,
        1
    );
    assert_eq!(live::import(&mut whole(&source), &mut target.client, &options).unwrap().users, 1);
    assert_eq!(target.run("ACL LIST"), source.run("ACL LIST"));
}

#[test]
fn options_for_a_server_are_refused_with_a_file() {
    let target = Node::tercet();
    for option in ["--follow", "--users", "--one-node", "--source-ca a", "--source-cert a --source-key b"] {
        let name = option.split(' ').next().unwrap();
        let expected = format!("{name} needs a running server, not a file");
        assert_eq!(import(&target, &format!("dump.rdb {option}")), Err(expected));
    }
}

#[test]
fn a_unix_socket_is_imported_and_followed() {
    let dir = tempdir().unwrap();
    let path = dir.path().join("r.sock").to_str().unwrap().to_owned();
    let Some(mut redis) = Node::redis(&[&["--unixsocket", &path], &SYNC_AT_ONCE[..]].concat()) else {
        return;
    };
    for line in ["SET far 1", "MOVE far 2", "SET near 1"] {
        redis.run(line);
    }
    let mut target = Node::tercet();
    assert!(import(&target, &path).unwrap_err().contains("NOAUTH"));
    assert_eq!(import(&target, &format!("unix://{path}?db=2&password=p%40ss --allow-unprotected")), Ok(true));
    assert_eq!(Vec::from_iter(target.contents()), [r#"{"db":2,"key":"far","type":"string","value":"1"}"#]);

    let socket = Client::new(Server::parse(&format!("unix://:p%40ss@{path}"), None).unwrap());
    assert!(!socket.at("/announced.sock:1").server().is_socket);
    following(Source::whole(socket, None).unwrap(), &mut target, |target| {
        replicated(&mut redis, "INCR near");
        assert_eq!(target.run("GET near"), Value::BulkString("2".into()));
    });
}
