//! The settings that a cluster keeps, so that leaving one out never exposes, hides or deletes its data. See
//! `docs/settings.md#settings-that-the-cluster-keeps`.
//!
//! A frontend that leaves such a setting out takes the cluster's value. If that value is of no use without the files or
//! credentials of a machine, the frontend must not serve. The password is kept as a hash, beside the users.
//!
//! A setting that deletes data ends when it is left out. So `maxmemory-policy` is never kept, and `maxmemory` only while it
//! refuses writes instead of evicting keys.

use std::collections::BTreeMap;
use std::path::PathBuf;

use tercet_settings::{Invalid, Settings};

use crate::shared::as_seconds;
use crate::{Config, EvictionPolicy, Location, parse};

/// The value that takes a kept setting away, if no number or other word does.
pub const OFF: &str = "off";

const LIMIT: &str = "maxmemory";
const POLICY: &str = "maxmemory-policy";

/// The values of kept settings by their names, each as a user would write it. One for certificates or an outbox only
/// says that the setting is set.
pub type KeptValues = BTreeMap<String, String>;

/// The error that a frontend lacks settings of its cluster, and cannot take them over. It has a sentence for each.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this frontend would weaken its cluster: {}", .0.join("; "))]
pub struct LeftOut(pub Vec<String>);

impl Config {
    /// Returns the name of each kept setting, with its value if the default would be no substitute for that. A value
    /// that is less safe than the default, such as a shorter `archive-retention`, ends with its setting.
    fn values_to_keep(&self) -> Vec<(&'static str, Option<String>)> {
        let usual = Self::new(Vec::new());
        let if_so = |is_so: bool, text: &str| is_so.then(|| text.to_owned());
        macro_rules! if_changed {
            ($field:ident) => {
                if_so(self.$field != usual.$field, &self.$field.to_string())
            };
        }
        let (backlog, retention) = (self.archive_backlog_bytes, self.archive_retention);
        let scrubs_more = !self.scrub_interval.is_zero() && self.scrub_interval < usual.scrub_interval;
        vec![
            ("tls-cert", if_so(self.tls.is_some(), "set")),
            ("tls-client-ca", if_so(self.tls.as_ref().is_some_and(|tls| tls.files().ca.is_some()), "set")),
            ("cluster-tls-cert", if_so(self.cluster_tls.is_some(), "set")),
            ("debug-commands", if_so(self.debug_commands < usual.debug_commands, "none")),
            ("databases", if_changed!(databases)),
            ("value-bytes-max", if_changed!(value_bytes_max)),
            ("collection-len-max", if_changed!(collection_len_max)),
            ("collection-bytes-max", if_changed!(collection_bytes_max)),
            (LIMIT, if_changed!(dataset_bytes_max).filter(|_| !self.evicts())),
            ("notify-keyspace-events", if_changed!(keyspace_events)),
            ("scrub-interval", if_so(scrubs_more, &as_seconds(&self.scrub_interval))),
            ("snapshot-dir", self.snapshot_dir.as_ref().map(|dir| dir.display().to_string())),
            ("archive", self.archive.as_ref().map(Location::to_string)),
            ("archive-retention", if_so(retention > usual.archive_retention, &as_seconds(&retention))),
            ("archive-backlog-bytes", if_so(backlog > usual.archive_backlog_bytes, &backlog.to_string())),
            ("follower-json", if_so(self.follower_json, "yes")),
            ("follower-field-expiry", if_so(self.follower_field_expiry, "yes")),
            ("follower-member-expiry", if_so(self.follower_member_expiry, "yes")),
            ("outbox", if_so(self.outbox.is_some(), "set")),
            ("outbox-user", if_changed!(outbox_user)),
        ]
    }

    fn evicts(&self) -> bool {
        self.eviction_policy != EvictionPolicy::NoEviction
    }

    /// Whether keys would be evicted at the limit in `kept`, or have been. Only the settings of another frontend and those
    /// of storage format 16 or earlier name a policy.
    fn evicts_at_limit_in(&self, kept: &KeptValues) -> bool {
        self.evicts() || kept.contains_key(POLICY)
    }

    /// Returns the values that a cluster keeps of this configuration.
    pub fn kept_values(&self) -> KeptValues {
        self.values_to_keep().into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
    }

    /// Whether the user has given this setting a value, which may be the default.
    pub fn states(&self, key: &str) -> bool {
        self.stated.contains(key)
            || match key {
                LIMIT => self.dataset_bytes_max > 0,
                POLICY => self.evicts(),
                _ => self.kept_values().contains_key(key),
            }
    }

    /// Changes the values in `kept` to those that this configuration states, and leaves the others as they are.
    pub fn keep_in(&self, kept: &mut KeptValues) {
        if self.evicts_at_limit_in(kept) {
            kept.retain(|key, _| key != LIMIT && key != POLICY);
        }
        kept.retain(|key, _| !self.stated.contains(key.as_str()));
        kept.extend(self.kept_values());
    }

    /// Returns this configuration with the values in `kept` for the settings that it leaves out. Entries that a cluster
    /// would not keep are ignored, so `kept` may be any settings of another frontend.
    pub fn completed(&self, kept: &KeptValues) -> Result<Self, LeftOut> {
        let (mut completed, mut lacking) = (self.clone(), Vec::new());
        for (key, _) in self.values_to_keep() {
            let Some(value) = kept.get(key).filter(|_| !self.states(key)) else { continue };
            let mut alone = Self::new(Vec::new());
            let is_kept = alone.set(key, value).is_ok() && alone.states(key);
            let mut lack = |had: &str, instead: &str| {
                lacking.push(format!(
                    "the cluster has {had}, so give that setting again, or take it away with `--{key} {instead}`"
                ));
            };
            match key {
                "tls-cert" | "tls-client-ca" | "cluster-tls-cert" => lack(&format!("`{key}`"), OFF),
                // Only the user knows whether this machine has the directory or the credentials, and whether this
                // cluster is a copy that must leave the archive alone.
                "archive" => {
                    lack(&format!("`{key}` {value}, which a copy of the cluster must not be given"), OFF)
                }
                // The commands of SQL transactions would pile up unnoticed. The URL is not kept, since it is a secret.
                "outbox" => lack(&format!("`{key}`"), "no"),
                // The memory has been divided for smaller values.
                "value-bytes-max" if alone.value_bytes_max > self.value_bytes_max => {
                    lack(&format!("`{key}` {value}"), &self.value_bytes_max.to_string());
                }
                LIMIT if self.evicts_at_limit_in(kept) => {}
                _ if is_kept => completed.set(key, value).expect("the same text was valid before"),
                _ => {}
            }
        }
        if lacking.is_empty() { Ok(completed) } else { Err(LeftOut(lacking)) }
    }
}

pub(crate) fn archive_or_off(text: &str) -> Result<Option<Location>, Invalid> {
    if text == OFF { Ok(None) } else { parse::archive(text) }
}

pub(crate) fn directory_or_off(text: &str) -> Result<Option<PathBuf>, String> {
    (text != OFF).then(|| parse::absolute_path(text)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A value for each setting that a frontend can take over, and the value that takes it away.
    const TAKEN_OVER: [(&str, &str, &str); 15] = [
        ("debug-commands", "none", "sleep"),
        ("databases", "32", "16"),
        ("value-bytes-max", "1MiB", "64MiB"),
        ("collection-len-max", "1000", "1000000000"),
        ("collection-bytes-max", "1TiB", "64GiB"),
        ("maxmemory", "1GiB", "0"),
        ("notify-keyspace-events", "Ex", ""),
        ("scrub-interval", "1500ms", "7d"),
        ("snapshot-dir", "/saves", "off"),
        ("archive-retention", "30d", "7d"),
        ("archive-backlog-bytes", "8GiB", "1GiB"),
        ("follower-json", "yes", "no"),
        ("follower-field-expiry", "yes", "no"),
        ("follower-member-expiry", "yes", "no"),
        ("outbox-user", "jobs", "default"),
    ];

    fn stating(settings: impl IntoIterator<Item = (&'static str, &'static str)>) -> Config {
        let mut config = Config::new(Vec::new());
        for (key, text) in settings {
            config.set(key, text).unwrap();
            config.stated.insert(key);
        }
        config
    }

    #[test]
    fn each_value_outlasts_its_setting_until_another_is_stated() {
        let (first, plain) = (stating(TAKEN_OVER.map(|(key, value, _)| (key, value))), stating([]));
        let mut kept = KeptValues::new();
        first.keep_in(&mut kept);
        plain.keep_in(&mut kept);
        let completed = Config { stated: first.stated.clone(), ..plain.completed(&kept).unwrap() };
        assert_eq!(format!("{completed:?}"), format!("{first:?}"));

        for (key, _, default) in TAKEN_OVER {
            let explicit = stating([(key, default)]);
            assert!(!explicit.completed(&kept).unwrap().kept_values().contains_key(key), "{key}");
            assert!(kept.contains_key(key), "{key}");
            explicit.keep_in(&mut kept);
        }
        assert_eq!(kept, KeptValues::new());
    }

    #[test]
    fn a_setting_that_cannot_be_taken_over_is_named_with_the_value_that_takes_it_away() {
        for (key, value, away) in [
            ("tls-cert", "set", "off"),
            ("tls-client-ca", "set", "off"),
            ("cluster-tls-cert", "set", "off"),
            ("archive", "s3://bucket/kv", "off"),
            ("outbox", "set", "no"),
            ("value-bytes-max", "134217728", "67108864"),
        ] {
            let kept = KeptValues::from([(key.to_owned(), value.to_owned())]);
            let refusal = stating([]).completed(&kept).unwrap_err().to_string();
            assert!(refusal.ends_with(&format!("`--{key} {away}`")), "{refusal}");
            assert_eq!(stating([(key, away)]).completed(&kept).unwrap().kept_values(), KeptValues::new());
        }
    }

    #[test]
    fn eviction_ends_with_either_of_its_settings() {
        let (limit, policy) = ((LIMIT, "7"), (POLICY, "allkeys-lru"));
        let of_format_16 = KeptValues::from([limit, policy].map(|(key, value)| (key.into(), value.into())));
        for mut kept in [of_format_16, stating([limit, policy]).kept_values()] {
            for config in [stating([]), stating([limit]), stating([policy])] {
                assert_eq!(format!("{:?}", config.completed(&kept).unwrap()), format!("{config:?}"));
            }
            stating([]).keep_in(&mut kept);
            assert_eq!(kept, KeptValues::new());
        }
        let of_refusing_store = stating([limit]).kept_values();
        assert_eq!(stating([policy]).completed(&of_refusing_store).unwrap().dataset_bytes_max, 0);
    }

    #[test]
    fn values_that_are_less_safe_than_the_default_are_not_kept() {
        let lax = [("debug-commands", "all"), ("archive-retention", "1h"), ("scrub-interval", "0")];
        assert_eq!(stating(lax).kept_values(), KeptValues::new());
        let others = lax.into_iter().chain([("protected-mode", "no"), ("databases", "many")]);
        let others = others.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        assert_eq!(format!("{:?}", stating([]).completed(&others).unwrap()), format!("{:?}", stating([])));
    }
}
