//! Standbys that are strangers, have other settings, or hold input back: see docs/serve.md#a-standby.

use tokio::io::AsyncWriteExt;

use super::*;

async fn start(url: &str, args: &[&str], state: &str) -> Serve {
    let mut serve = Serve::spawn(url, args);
    serve.until(state).await;
    serve
}

async fn until_logged(serve: &Serve, text: &str) {
    eventually(text, async || serve.log().contains(text).then_some(())).await;
}

/// Starts a process whose ports are known before it announces them.
fn spawn_on_known_ports(url: &str, args: &[&str]) -> Serve {
    let [resp, rest] = [(); 2].map(|()| free_port().expect("a free port"));
    let ports = [format!("--resp={resp}"), format!("--rest={rest}")];
    let mut serve = Serve::spawn_on(url, &[args, &[&ports[0], &ports[1]]].concat());
    (serve.resp, serve.rest) = (resp, rest);
    serve
}

/// Starts a standby that says `reason` instead of announcing its ports, and checks that it is alive but not ready.
async fn start_unready(url: &str, args: &[&str], reason: &str) -> Serve {
    let serve = spawn_on_known_ports(url, args);
    until_logged(&serve, reason).await;
    assert_eq!([serve.http_status("/healthz").await, serve.http_status("/readyz").await], [200, 503]);
    serve
}

async fn assert_refused(url: &str, args: &[&str], reason: &str) {
    let mut serve = Serve::spawn(url, args);
    assert_ne!(serve.exit().await, Some(0));
    assert!(serve.log().contains(reason), "{}", serve.log());
    while let Some(line) = serve.lines.next_line().await.expect("readable output") {
        assert!(!line.contains("resp="), "{line}");
    }
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_process_that_could_not_take_over_or_is_of_another_environment_is_refused() {
    let (server, archive) = (TestPostgres::start(&[]), tempfile::tempdir().unwrap());
    let Database { url, name } = Database::create(&server).await;
    let archive = format!("--archive={}", archive.path().display());
    let holder = start(&url, &[&archive], "ready").await;
    execute(&server, "CREATE ROLE blog LOGIN").await;
    execute(&server, "CREATE ROLE reports LOGIN IN ROLE pg_read_all_data").await;
    for role in ["test", "rotated"] {
        execute(&server, &format!("CREATE ROLE {role} LOGIN IN ROLE {ROLE}")).await;
    }
    execute(&server, "ALTER ROLE test SET search_path = staging").await;
    let as_role = |role: &str| url.replacen(&format!("//{ROLE}:"), &format!("//{role}:"), 1);
    let staging = format!("{url}&options=-csearch_path%3Dstaging");
    for (url, args, reason) in [
        (&url, &[][..], "--archive off"),
        (&url, &[archive.as_str(), "--cluster-id=staging"], "`cluster-id`"),
        (&url, &[&archive, "--id=staging"], "`id`"),
        (&staging, &[&archive], "`search_path`"),
        (&as_role("test"), &[&archive], "`search_path`"),
        (&url, &[&archive, "--unixsocket=/nonexistent/redis.sock"], "`unixsocket`"),
        (&as_role("blog"), &[&archive], "may not write"),
        (&as_role("reports"), &[&archive], "may not write"),
    ] {
        assert_refused(url, args, reason).await;
    }
    start(&as_role("rotated"), &[&archive], "standby").await.stop().await;
    holder.stop().await;
    assert_refused(&staging, &[&archive], "`search_path`").await;

    // The store's own role may get another schema, and so may a copy.
    execute(&server, &format!("ALTER ROLE {ROLE} SET search_path = shop")).await;
    start(&url, &[&archive], "ready").await.stop().await;
    execute(&server, &format!("CREATE DATABASE copy TEMPLATE {name}")).await;
    start(&staging.replace(&format!("/{name}?"), "/copy?"), &["--archive=off"], "ready").await;
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_standby_takes_the_unix_socket_of_a_paused_holder_over() {
    let (server, dir) = (TestPostgres::start(&[]), tempfile::tempdir().unwrap());
    let (url, path) = (Database::create(&server).await.url, dir.path().join("redis.sock"));
    let socket = format!("--unixsocket={}", path.display());
    let holder = start(&url, &[&socket], "ready").await;
    let mut standby = start(&url, &[&socket], "standby").await;
    holder.signal(Signal::SIGSTOP);
    let end_lock = "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory' AND mode = 'ExclusiveLock'";
    execute(&server, end_lock).await;
    standby.until("ready").await;
    let mut client = BufReader::new(UnixStream::connect(&path).await.unwrap());
    client.write_all(&encode(&["PING"])).await.unwrap();
    assert_eq!(in_time("the reply", client.lines().next_line()).await.unwrap().unwrap(), "+PONG");
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_password_is_added_and_changed_by_rolling_and_no_standby_brings_an_old_one_back() {
    let server = TestPostgres::start(&[]);
    let Database { url, .. } = Database::create(&server).await;
    let open = Serve::start(&url, "ready").await;
    let mut old = start_unready(&url, &["--password=old"], "ACL SETUSER").await;
    assert!(old.ask("GET a").await.starts_with("-LOADING"));
    assert_eq!(open.ask("ACL SETUSER default >old").await, "OK");
    old.until("standby").await;
    open.stop().await;
    old.until("ready").await;

    // The old process loses the lock, begins again as a standby, and then gets the lock back.
    let mut new = start_unready(&url, &["--password=new"], "ACL SETUSER").await;
    old.signal(Signal::SIGSTOP);
    execute(
        &server,
        &format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{ROLE}'"),
    )
    .await;
    new.until("ready").await;
    old.signal(Signal::SIGCONT);
    old.until("standby").await;
    new.stop().await;
    old.until("ready").await;
    assert!(old.ask("AUTH old").await.starts_with("-WRONGPASS"));
    assert_eq!(old.ask("AUTH new").await, "OK");
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn tls_is_added_by_rolling_and_a_standby_admits_only_whom_it_would_serve() {
    let (server, dir) = (TestPostgres::start(&[]), tempfile::tempdir().unwrap());
    let (url, dir) = (Database::create(&server).await.url, dir.path().to_str().unwrap());
    assert!(tercet(&["certs", dir]).await.status.success());
    let (cert, key) = (format!("--tls-cert={dir}/localhost.crt"), format!("--tls-key={dir}/localhost.key"));
    let plain = Serve::start(&url, "ready").await;
    start_unready(&url, &[&cert, &key], "requires TLS").await.stop().await;
    let mut allowing = start(&url, &[&cert, &key, "--tls-mode=allow"], "standby").await;
    plain.stop().await;
    allowing.until("ready").await;

    let requiring = start(&url, &[&cert, &key], "standby").await;
    assert_eq!(
        [requiring.http_status("/readyz").await, requiring.http_status("/admin/status").await],
        [200, 503]
    );
    let mut client = Client::connect(requiring.resp).await;
    client.send(&encode(&["PING"])).await;
    assert_eq!(client.next_or_reset().await, None);
    let status = format!("https://{}/admin/status", requiring.rest);
    assert!(tercet(&["healthcheck", &status, &format!("--cacert={dir}/ca.crt")]).await.status.success());
    start_unready(&url, &[&cert, &key, &format!("--tls-client-ca={dir}/client-ca.crt")], "`tls-client-ca`")
        .await;
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn lower_limits_do_not_apply_at_a_takeover_and_only_the_protecting_one_is_kept() {
    let server = TestPostgres::start(&[]);
    let Database { url, .. } = Database::create(&server).await;
    let limit = async |serve: &Serve| {
        let measured = async || status(serve.rest).await?.workers.first()?.disk_free_bytes;
        // The store is nearly empty.
        (eventually("the room is reported", measured).await >> 20).next_power_of_two()
    };
    let lru = "--maxmemory-policy=allkeys-lru";
    let holder = start(&url, &[lru, "--maxmemory=1GiB", "--database-bytes-max=256MiB"], "ready").await;
    let low = [lru, "--maxmemory=1", "--database-bytes-max=128MiB"];
    let mut wrong = start(&url, &low, "standby").await;
    until_logged(&wrong, "its `maxmemory` is 1,").await;
    let values = write(holder.resp, "kept").await;
    let assert_spares = async |serve: &Serve| {
        eventually("the difference is a condition", async || {
            (serve.conditions().await == ["SettingsDiffer"]).then_some(())
        })
        .await;
        assert_eq!(
            (serve.ask("CONFIG GET maxmemory").await, limit(serve).await),
            ("maxmemory 1073741824".into(), 256)
        );
        values.verify(serve.resp).await;
    };
    holder.signal(Signal::SIGKILL);
    wrong.until("ready").await;
    assert_spares(&wrong).await;
    // Neither of the next two processes has seen the first one.
    let mut later = start(&url, &low, "standby").await;
    wrong.signal(Signal::SIGKILL);
    later.until("ready").await;
    assert_spares(&later).await;
    later.stop().await;
    let restarted = start(&url, &low, "ready").await;
    assert_spares(&restarted).await;
    restarted.stop().await;

    let plain = Serve::start(&url, "ready").await;
    assert_eq!((plain.ask("CONFIG GET maxmemory").await, limit(&plain).await), ("maxmemory 0".into(), 256));
    assert_eq!(plain.ask("CONFIG GET maxmemory-policy").await, "maxmemory-policy noeviction");
    plain.stop().await;

    // The limit is kept, and the line is printed, by the time that a probe succeeds.
    let mut probed = spawn_on_known_ports(&url, &["--database-bytes-max=128MiB"]);
    eventually("it is ready", async || {
        let answer = send(Rest::new(probed.rest).request(reqwest::Method::GET, "/readyz")).await;
        answer.ok().filter(|answer| answer.status.is_success())
    })
    .await;
    probed.signal(Signal::SIGKILL);
    probed.until("ready").await;
    assert_eq!(limit(&Serve::start(&url, "ready").await).await, 128);
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_write_that_was_given_up_at_a_paused_standby_or_before_a_takeover_never_runs() {
    let server = TestPostgres::start(&[]);
    let Database { url, .. } = Database::create(&server).await;
    let (holder, mut standby) = (Serve::start(&url, "ready").await, Serve::start(&url, "standby").await);
    let give_up = async |address| {
        let mut socket = tokio::net::TcpStream::connect(address).await.unwrap();
        socket.write_all(&encode(&["SET", "key", "old"])).await.unwrap();
        socket.shutdown().await.unwrap();
        socket
    };
    let assert_not_run = async |mut socket: tokio::net::TcpStream| {
        let mut reply = Vec::new();
        // A reset is as good as an error.
        let _ = in_time("the end", tokio::io::copy(&mut socket, &mut reply)).await;
        assert!(!reply.starts_with(b"+OK"));
    };
    standby.signal(Signal::SIGSTOP);
    let waiting = give_up(standby.resp).await;
    assert_eq!(holder.ask("SET key new").await, "OK");
    // Only a pause of this length counts.
    tokio::time::sleep(Duration::from_secs(1)).await;
    standby.signal(Signal::SIGCONT);
    assert_not_run(waiting).await;

    holder.signal(Signal::SIGSTOP);
    until_logged(&standby, "cannot be reached").await;
    let waiting = give_up(standby.resp).await;
    holder.signal(Signal::SIGKILL);
    standby.until("ready").await;
    assert_not_run(waiting).await;
    assert_eq!(standby.ask("GET key").await, "new");
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn the_status_and_the_metrics_say_whether_a_standby_is_there() {
    let server = TestPostgres::start(&[]);
    let url = Database::create(&server).await.url;
    let holder = start(&url, &[], "ready").await;
    let shows = async |line: &str, standbys: u64| {
        eventually(line, async || {
            let (text, rest) = (holder.tercet(&["status"]).await.1, Rest::new(holder.rest));
            assert!(!["partitions", "worker", "epoch"].iter().any(|word| text.contains(word)), "{text}");
            (text.contains(line) && rest.counter("tercet_frontend_standbys").await == standbys).then_some(())
        })
        .await;
    };
    let standby = start(&url, &[], "standby").await;
    shows("standby   1 is ready: on this machine", 1).await;
    standby.stop().await;
    shows("standby   none", 0).await;
    holder.stop().await;
}
