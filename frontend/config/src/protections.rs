//! The settings that protect a cluster's data or restrict its clients, and that are off unless somebody states them.
//! A start that forgets one of them must not pass in silence.

use crate::Config;

impl Config {
    /// Returns the name of each protecting setting that is in force, with its value. The value is `None` for a secret,
    /// and for the files of TLS, which differ between machines. The cluster secret is left out, because a frontend that
    /// other machines can reach does not start without one.
    pub fn protections(&self) -> Vec<(&'static str, Option<String>)> {
        let defaults = Self::new(Vec::new());
        let switches = [
            ("password", self.password.is_some()),
            ("tls-cert", self.tls.is_some()),
            ("tls-client-ca", self.tls.as_ref().is_some_and(|tls| tls.files().ca.is_some())),
            ("cluster-tls-cert", self.cluster_tls.is_some()),
        ];
        let retention = self.archive_retention;
        let if_lowered = |limit: usize, default: usize| (limit < default).then(|| limit.to_string());
        let values = [
            ("archive", self.archive.as_ref().map(ToString::to_string)),
            (
                "archive-retention",
                (retention > defaults.archive_retention).then(|| format!("{}s", retention.as_secs())),
            ),
            ("snapshot-dir", self.snapshot_dir.as_ref().map(|dir| dir.display().to_string())),
            ("maxmemory", (self.dataset_bytes_max > 0).then(|| self.dataset_bytes_max.to_string())),
            (
                "maxmemory-policy",
                (self.eviction_policy != defaults.eviction_policy).then(|| self.eviction_policy.to_string()),
            ),
            ("value-bytes-max", if_lowered(self.value_bytes_max, defaults.value_bytes_max)),
            ("collection-len-max", if_lowered(self.collection_len_max, defaults.collection_len_max)),
            ("collection-bytes-max", if_lowered(self.collection_bytes_max, defaults.collection_bytes_max)),
            ("debug-commands", (self.debug_commands < defaults.debug_commands).then(|| "none".to_owned())),
        ];
        let switches = switches.into_iter().filter(|(_, is_on)| *is_on).map(|(name, _)| (name, None));
        switches.chain(values.into_iter().filter(|(_, value)| value.is_some())).collect()
    }
}

#[cfg(test)]
mod tests {
    use tercet_settings::Settings;

    use super::*;
    use crate::Secret;

    #[test]
    fn each_value_brings_its_protection_back_and_no_secret_is_among_them() {
        let mut config = Config::new(Vec::new());
        assert_eq!(config.protections(), []);
        for (key, text) in [
            ("archive", "s3://bucket/kv"),
            ("archive-retention", "30d"),
            ("snapshot-dir", "/saves"),
            ("maxmemory", "1GiB"),
            ("maxmemory-policy", "allkeys-lru"),
            ("value-bytes-max", "1MiB"),
            ("collection-len-max", "1000"),
            ("collection-bytes-max", "1GiB"),
            ("debug-commands", "none"),
        ] {
            config.set(key, text).unwrap();
        }
        let mut restored = Config::new(Vec::new());
        for (key, value) in config.protections() {
            restored.set(key, &value.unwrap()).unwrap();
        }
        assert_eq!(format!("{restored:?}"), format!("{config:?}"));
        config.password = Some(Secret::new("hunter2"));
        assert_eq!(config.protections()[0], ("password", None));
    }
}
