//! The settings that all frontends of a cluster must share.
//!
//! A setting is shared if a failover to a frontend with another value would change what clients may do, what they
//! are told, or what becomes of their data.

use std::fmt::Debug;

use sha2::{Digest, Sha256};
use tercet_tls::Tls;

use crate::{Config, Secret};

const NOT_SET: &str = "not set";

/// One frontend's value of a setting that all frontends must share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedSetting {
    /// The setting's name, as in `docs/settings.md`.
    pub name: &'static str,
    /// The value as text. Frontends of different releases compare it, so its form must not change.
    pub value: String,
    /// Whether `value` is the fingerprint of a secret, which may be compared but never shown.
    pub is_secret: bool,
}

impl Config {
    /// The values of the shared settings. Every configuration gives the same names in the same order.
    pub fn shared_settings(&self) -> Vec<SharedSetting> {
        // The pattern names every field, so that a new one does not compile until it is put into a group.
        let Self {
            // These are shared.
            password,
            protected_mode,
            allowed_hosts,
            tls,
            sentinel_names,
            sentinel_open,
            databases,
            value_bytes_max,
            collection_len_max,
            collection_bytes_max,
            search_memory_bytes,
            heartbeat_timeout,
            scrub_interval,
            keyspace_events,
            debug_commands,
            dataset_bytes_max,
            eviction_policy,
            snapshot_dir,
            archive,
            archive_retention,
            archive_backlog_bytes,
            follower_json,
            follower_field_expiry,
            redis_version,
            cluster_enabled,
            standby_role,
            read_only_role,
            shards,
            // Frontends that disagree on these do not get as far as a comparison, and other conditions tell of that.
            cluster_id,
            cluster_secret: _,
            cluster_tls: _,
            // The condition MixedVersions tells of this one.
            version: _,
            // This one counts only until the cluster is founded.
            workers: _,
            // These name one frontend.
            name: _,
            resp_listen: _,
            sentinel_listen: _,
            rest_listen: _,
            grpc_listen: _,
            advertise: _,
            resp_advertise: _,
            // These suit a frontend to the size of its machine.
            clients_max: _,
            pipeline_max: _,
            operations_max: _,
            operation_bytes_max: _,
            owner_cache_bytes: _,
            collection_memory_bytes: _,
            follower_backlog_bytes: _,
            pools: _,
            copy_page_keys_max: _,
            // These tune one frontend, which may be further from the workers than the others are.
            read_lease: _,
            hedge_after: _,
            replica_timeout: _,
            request_timeout: _,
            slow_timeout: _,
            sweep_interval: _,
            trace_sample: _,
        } = self;
        let shown = [
            ("protected-mode", yes_no(*protected_mode)),
            ("allowed-hosts", unordered(allowed_hosts)),
            // Each machine has files of its own, so of a path only its presence counts.
            ("tls-cert", presence(tls.is_some())),
            ("tls-client-ca", presence(tls.as_ref().is_some_and(|tls| tls.files().ca.is_some()))),
            (
                "tls-mode",
                if tls.as_ref().is_none_or(Tls::is_required) { "require" } else { "allow" }.to_owned(),
            ),
            ("snapshot-dir", presence(snapshot_dir.is_some())),
            ("sentinel-names", unordered(sentinel_names)),
            ("sentinel-open", yes_no(*sentinel_open)),
            ("databases", databases.to_string()),
            ("value-bytes-max", value_bytes_max.to_string()),
            ("collection-len-max", collection_len_max.to_string()),
            ("collection-bytes-max", collection_bytes_max.to_string()),
            ("search-memory-bytes", search_memory_bytes.to_string()),
            ("heartbeat-timeout", format!("{}s", heartbeat_timeout.as_secs_f64())),
            ("scrub-interval", format!("{}s", scrub_interval.as_secs_f64())),
            ("notify-keyspace-events", keyspace_events.to_string()),
            ("debug-commands", word(debug_commands)),
            ("maxmemory", dataset_bytes_max.to_string()),
            ("maxmemory-policy", eviction_policy.to_string()),
            ("archive", archive.as_ref().map(location).unwrap_or_default()),
            ("archive-retention", format!("{}s", archive_retention.as_secs_f64())),
            ("archive-backlog-bytes", archive_backlog_bytes.to_string()),
            ("follower-json", yes_no(*follower_json)),
            ("follower-field-expiry", yes_no(*follower_field_expiry)),
            ("redis-version", redis_version.clone()),
            ("cluster-enabled", cluster_enabled.map(yes_no).unwrap_or_default()),
            ("standby-role", standby_role.map(word).unwrap_or_default()),
            ("read-only-role", word(read_only_role)),
            ("shards", shards.map(|count| count.to_string()).unwrap_or_default()),
        ];
        let password =
            password.as_ref().map(|password| fingerprint(password, cluster_id)).unwrap_or_default();
        let setting = |(name, value): (_, String), is_secret| {
            let value = if value.is_empty() { NOT_SET.to_owned() } else { value };
            SharedSetting { name, value, is_secret }
        };
        let shown = shown.into_iter().map(|pair| setting(pair, false));
        shown.chain([setting(("password", password), true)]).collect()
    }
}

fn yes_no(is_on: bool) -> String {
    if is_on { "yes" } else { "no" }.to_owned()
}

/// The word for a variant in the settings, which is its name in lower case.
fn word(variant: impl Debug) -> String {
    format!("{variant:?}").to_lowercase()
}

fn presence(is_set: bool) -> String {
    if is_set { "set" } else { NOT_SET }.to_owned()
}

fn unordered(items: &[String]) -> String {
    let mut items = items.to_vec();
    items.sort();
    items.join(",")
}

/// A slash at the end of a directory's name makes no other archive.
fn location(archive: &crate::Location) -> String {
    archive.to_string().trim_end_matches('/').to_owned()
}

/// Sixteen bits of a hash of the secret. They tell two secrets apart in all but one of 65,536 cases, and fit so many
/// others that they do not give the secret away.
fn fingerprint(secret: &Secret, cluster_id: &str) -> String {
    let hash = Sha256::digest(format!("shared setting\0{cluster_id}\0{}", secret.expose()));
    format!("{:02x}{:02x}", hash[0], hash[1])
}
