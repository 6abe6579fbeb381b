//! Tests of gateways that start one after another on the same data, each with settings of its own.

use std::sync::Arc;

use bytes::Bytes;
use tercet_common::Database;
use tercet_common::UnixMillis;
use tercet_config::Config;
use tercet_config::{EvictionPolicy, Secret};
use tercet_coordinator::Coordinator;
use tercet_coordinator::document::Document;
use tercet_coordinator::memory::MemoryEngine;
use tercet_users::kept::Fitness;
use tercet_users::{DEFAULT_USER, SettingDates};

use super::*;
use crate::command::table::TABLE;

fn plain() -> Config {
    Config::new(Vec::new())
}

fn with_password(password: &str) -> Config {
    Config { password: Some(Secret::new(password)), ..plain() }
}

fn with_limit(dataset_bytes_max: usize) -> Config {
    Config { dataset_bytes_max, stated: ["maxmemory"].into(), ..plain() }
}

/// Takes a frontend that was started at the time `started_at` through the comparisons of its settings, as its life cycle does.
async fn try_start(cluster: &Coordinator, given: Config, started_at: i64) -> Result<Arc<Gateway>, String> {
    let given = Arc::new(given);
    let mut config = given.clone();
    loop {
        let gateway = Arc::new(Gateway::new(config, cluster.clone(), &TABLE, 0));
        let started_at = UnixMillis(started_at);
        gateway.users.begin(given.clone(), SettingDates::new(&given, started_at, started_at));
        assert_eq!(gateway.users.load().await.is_ok(), gateway.users.kept().fit());
        assert_eq!(gateway.users.is_loaded(), gateway.users.kept().fit());
        match gateway.users.kept().fitness().unwrap() {
            Fitness::Needs(completed) => config = completed,
            Fitness::Refused(left_out) => return Err(left_out.to_string()),
            Fitness::Fits => {
                apply_kept_parameters(&gateway);
                return Ok(gateway);
            }
        }
    }
}

async fn start(cluster: &Coordinator, given: Config) -> Arc<Gateway> {
    try_start(cluster, given, UnixMillis::now().0).await.unwrap()
}

fn admits(gateway: &Gateway, password: &str) -> bool {
    gateway.users.authenticate(DEFAULT_USER, Some(password.as_bytes())).is_some()
}

fn limit(gateway: &Gateway) -> i64 {
    gateway.hub().size_limit().settings().bytes_max
}

async fn set_user(gateway: &Gateway, name: &'static str, rules: &'static str) {
    let rules = Vec::from_iter(rules.split(' ').map(Bytes::from));
    gateway
        .users
        .change(move |all| all.entry(name.into()).or_default().apply_all(&TABLE, &rules))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_start_without_settings_has_those_of_the_last_one_and_no_password_is_stored() {
    let cluster = Coordinator::new(MemoryEngine::new());
    start(&cluster, Config { databases: 32, dataset_bytes_max: 7, ..with_password("hunter2") }).await;
    for _ in 0..2 {
        let gateway = start(&cluster, plain()).await;
        assert_eq!((gateway.config.databases, limit(&gateway)), (32, 7));
        assert!(gateway.demands_password() && admits(&gateway, "hunter2"));
        set_user(&gateway, "ann", "on").await;
    }
    for name in ["{users}settings", "users"] {
        let stored = Document::read(&cluster, Database::SHARED, name).await.unwrap().bytes.unwrap();
        assert!(!String::from_utf8_lossy(&stored).contains("hunter2"));
    }

    start(&cluster, plain()).await.users.set_default_password(Bytes::new()).await.unwrap();
    assert!(!start(&cluster, plain()).await.demands_password());
    assert!(start(&cluster, with_password("hunter2")).await.demands_password());
}

#[tokio::test]
async fn a_refused_start_changes_nothing() {
    let cluster = Coordinator::new(MemoryEngine::new());
    start(&cluster, Config { archive: "/a".parse().ok(), ..with_password("first") }).await;
    let refusal = try_start(&cluster, with_password("second"), 0).await.err().unwrap();
    assert!(refusal.contains("`archive` /a") && refusal.contains("--archive off"), "{refusal}");
    assert!(admits(&*start(&cluster, Config { stated: ["archive"].into(), ..plain() }).await, "first"));
    assert!(start(&cluster, plain()).await.config.archive.is_none());
}

#[tokio::test]
async fn a_new_password_leaves_the_rules_of_default_alone_and_a_reset_happens_once() {
    let cluster = Coordinator::new(MemoryEngine::new());
    set_user(&*start(&cluster, with_password("first")).await, "default", ">extra -flushall").await;
    let gateway = start(&cluster, with_password("second")).await;
    assert_eq!(["first", "extra", "second"].map(|it| admits(&gateway, it)), [false, false, true]);
    assert!(!gateway.users.default_account().is_unrestricted());
    set_user(&gateway, "default", "off").await;
    assert!(!admits(&*start(&cluster, with_password("third")).await, "third"));

    let resetting = |config| Config { reset_default_user: true, ..config };
    let gateway = start(&cluster, resetting(with_password("third"))).await;
    assert!(admits(&gateway, "third") && gateway.demands_password());
    assert!(gateway.users.default_account().is_unrestricted());
    set_user(&gateway, "default", "off").await;
    assert!(!admits(&*start(&cluster, resetting(with_password("third"))).await, "third"));

    start(&cluster, plain()).await;
    assert!(!start(&cluster, resetting(plain())).await.demands_password());
    assert!(!start(&cluster, plain()).await.demands_password());
}

#[tokio::test]
async fn a_frontend_that_has_yet_to_be_restarted_does_not_repeat_the_reset() {
    let cluster = Coordinator::new(MemoryEngine::new());
    let resetting = || Config { reset_default_user: true, ..plain() };
    set_user(&try_start(&cluster, resetting(), 1).await.unwrap(), "default", ">chosen").await;
    start(&cluster, plain()).await;
    // The first frontend takes over again, and so does one that was a standby all the time.
    for started_at in [1, 2] {
        assert!(try_start(&cluster, resetting(), started_at).await.unwrap().demands_password());
    }
    assert!(!start(&cluster, resetting()).await.demands_password());
}

#[tokio::test]
async fn a_frontend_that_has_yet_to_be_restarted_does_not_bring_the_old_password_back() {
    let cluster = Coordinator::new(MemoryEngine::new());
    let old = try_start(&cluster, with_password("old"), 1).await.unwrap();
    set_user(&try_start(&cluster, with_password("new"), 3).await.unwrap(), "ann", "on").await;
    // One frontend has served another shard meanwhile, and the other was a standby.
    for gateway in [old, try_start(&cluster, with_password("old"), 2).await.unwrap()] {
        set_user(&gateway, "bob", "on").await;
        assert!(admits(&gateway, "new") && !admits(&gateway, "old"));
    }
    assert!(admits(&try_start(&cluster, with_password("old"), 4).await.unwrap(), "old"));
}

#[tokio::test(start_paused = true)]
async fn a_password_from_a_changed_file_is_kept() {
    let (cluster, secret) = (Coordinator::new(MemoryEngine::new()), Secret::new("old"));
    let gateway = start(&cluster, Config { password: Some(secret.clone()), ..plain() }).await;
    let before = gateway.users.digest();
    tokio::spawn(gateway.users.clone().follow_password());
    secret.replace("new");
    while gateway.users.digest() == before {
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    assert!(admits(&*start(&cluster, plain()).await, "new"));
}

#[tokio::test]
async fn config_set_lasts_until_a_frontend_has_a_new_setting() {
    let cluster = Coordinator::new(MemoryEngine::new());
    let first = start(&cluster, with_limit(1)).await;
    first.users.kept().note_reported(vec![("maxmemory".into(), "2".into())]);
    first.users.kept().store_parameters(&[("maxmemory", "9"), ("hz", "20")]).await.unwrap();
    for given in [with_limit(1), with_limit(2), plain()] {
        let gateway = start(&cluster, given).await;
        assert_eq!((limit(&gateway), gateway.parameters.lock().len()), (9, 1));
    }
    for given in [with_limit(3), plain()] {
        let gateway = start(&cluster, given).await;
        assert!(limit(&gateway) == 3 && gateway.users.kept().decides("maxmemory"));
    }
}

#[tokio::test]
async fn a_standby_that_ran_before_config_set_does_not_undo_it() {
    let cluster = Coordinator::new(MemoryEngine::new());
    start(&cluster, with_limit(1)).await.users.kept().store_parameters(&[("maxmemory", "9")]).await.unwrap();
    assert_eq!(limit(&try_start(&cluster, with_limit(2), 1).await.unwrap()), 9);
    assert_eq!(limit(&*start(&cluster, with_limit(2)).await), 2);
}

#[tokio::test]
async fn eviction_ends_with_its_settings_unless_config_set_alone_has_ordered_it() {
    let cache = || Config { eviction_policy: "allkeys-lru".parse().unwrap(), ..with_limit(7) };
    let evicts = |gateway: Arc<Gateway>| {
        limit(&gateway) > 0 && gateway.hub().size_limit().settings().policy != EvictionPolicy::NoEviction
    };
    let (bytes, policy) = (("maxmemory", "9"), ("maxmemory-policy", "allkeys-lfu"));
    for (first, ordered, outlasts_settings) in [
        (cache(), &[][..], false),
        (cache(), &[bytes], false),
        (cache(), &[policy], false),
        (cache(), &[bytes, policy], false),
        (with_limit(7), &[policy], false),
        (plain(), &[bytes, policy], true),
    ] {
        let cluster = Coordinator::new(MemoryEngine::new());
        start(&cluster, first.clone()).await.users.kept().store_parameters(ordered).await.unwrap();
        assert!(evicts(start(&cluster, first).await), "{ordered:?}");
        assert_eq!(evicts(start(&cluster, plain()).await), outlasts_settings, "{ordered:?}");
    }
}

#[tokio::test]
async fn a_password_is_covered_if_it_is_accepted_or_has_been_overridden() {
    let cluster = Coordinator::new(MemoryEngine::new());
    let covers = |gateway: &Gateway, password, read_at| {
        let own = SettingDates::now(&with_password(password)).password().unwrap();
        gateway.users.passwords().cover(UnixMillis(read_at), |hash| hash == own.hash)
    };
    assert!(!covers(&*start(&cluster, plain()).await, "first", 1));
    let gateway = try_start(&cluster, with_password("first"), 5).await.unwrap();
    assert!(covers(&gateway, "first", 9) && covers(&gateway, "older", 4) && !covers(&gateway, "newer", 6));
    set_user(&gateway, "default", ">newer").await;
    assert!(covers(&gateway, "newer", 6) && !covers(&gateway, "other", 6));
    set_user(&gateway, "default", "resetpass >newest").await;
    let now = UnixMillis::now().0;
    assert!(
        covers(&gateway, "first", now) && covers(&gateway, "newer", 6) && !covers(&gateway, "newer", now)
    );
}

#[tokio::test]
async fn the_protections_of_format_13_are_kept() {
    let cluster = Coordinator::new(MemoryEngine::new());
    let stored = r#"{"CONFIG SET maxmemory":{"value":"0"},"maxmemory":{"value":"7"},"password":{},"tls-cert":{},
        "archive-retention":{"value":"2592000s"},"archive":{"value":"/a","lost_at":5}}"#;
    let document = Document::read(&cluster, Database::SHARED, "protections").await.unwrap();
    assert!(document.replace(&cluster, stored.into()).await.unwrap());

    let refusal = try_start(&cluster, plain(), 0).await.err().unwrap();
    assert!(refusal.contains("`password`") && refusal.contains("`tls-cert`") && !refusal.contains("archive"));
    let given = Config { stated: ["tls-cert"].into(), dataset_bytes_max: 7, ..with_password("hunter2") };
    for given in [given, plain()] {
        let gateway = start(&cluster, given).await;
        assert_eq!((limit(&gateway), gateway.config.archive_retention.as_secs()), (0, 2_592_000));
        assert!(gateway.demands_password());
    }
}
