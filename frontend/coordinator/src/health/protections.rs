//! The record of a cluster's protections, such as its password and its archive, by which a start notices that it has
//! lost one. Frontends keep a record in the cluster, and `tercet up` keeps one in its data directory. It never holds a
//! secret.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tercet_common::UnixMillis;

/// How long a loss is reported, in milliseconds. After that it counts as intended, and is forgotten.
const REPORTED_MS: i64 = 24 * 3_600 * 1_000;

/// The protections that the last start had or had recently lost, by the names of their settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protections(BTreeMap<String, Protection>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Protection {
    /// The setting's last value, if it may be shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// The Unix time in milliseconds of the first start without the protection. It is `None` while it is in force.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lost_at: Option<i64>,
}

/// A protection that an earlier start had, and the present one lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss<'a> {
    pub setting: &'a str,
    pub value: Option<&'a str>,
}

impl Protections {
    /// Parses a stored record. An unreadable one counts as empty, because it must not keep a cluster from starting.
    pub fn decode(stored: &[u8]) -> Self {
        serde_json::from_slice(stored).unwrap_or_default()
    }

    pub fn encode(&self) -> Vec<u8> {
        // A map with texts as keys always serializes.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Returns the record after a start at `now` that has the `present` settings, given with their values.
    #[must_use]
    pub fn after_start(&self, present: &[(&str, Option<String>)], now: UnixMillis) -> Self {
        let mut all = self.0.clone();
        all.values_mut().for_each(|it| it.lost_at = it.lost_at.or(Some(now.0)));
        all.retain(|_, it| it.is_reported(now));
        let mut record = Self(all);
        for (setting, value) in present {
            record.insert(setting, value.clone());
        }
        record
    }

    /// Records that a protection is in force.
    pub fn insert(&mut self, setting: &str, value: Option<String>) {
        self.0.insert(setting.to_owned(), Protection { value, lost_at: None });
    }

    /// Forgets a protection if it had this value.
    pub fn remove_if_equal(&mut self, setting: &str, value: &str) {
        self.0.retain(|name, it| name != setting || it.value.as_deref() != Some(value));
    }

    /// Returns the protections that were lost within the day before `now`.
    pub fn losses(&self, now: UnixMillis) -> impl Iterator<Item = Loss<'_>> {
        let lost = self.0.iter().filter(move |(_, it)| it.is_reported(now));
        lost.map(|(setting, it)| Loss { setting, value: it.value.as_deref() })
    }
}

impl Protection {
    fn is_reported(&self, now: UnixMillis) -> bool {
        self.lost_at.is_some_and(|at| now.0.saturating_sub(at) < REPORTED_MS)
    }
}

impl Loss<'_> {
    /// Says in a clause what follows from the loss.
    pub fn consequence(&self) -> &'static str {
        match self.setting {
            "password" => "clients need no password",
            "tls-cert" => "clients connect without TLS",
            "tls-client-ca" => "clients need no certificate",
            "cluster-tls-cert" => "frontends and workers connect without TLS",
            "archive" => "nothing is written to the archive",
            "archive-retention" => "the archive deletes its history sooner",
            "snapshot-dir" => "SAVE and BGSAVE write no file",
            "maxmemory" => "the size of the data has no limit",
            "maxmemory-policy" => "writes are refused at the limit instead of evicting keys",
            "value-bytes-max" => "larger values are accepted",
            "collection-len-max" => "collections may have more elements",
            "collection-bytes-max" => "larger collections are accepted",
            "debug-commands" => "clients may use DEBUG",
            "frontends" => "no standby can replace the frontend",
            // The record was written by a later release.
            _ => "a protection is off",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lost(record: &Protections, now: i64) -> Vec<&str> {
        record.losses(UnixMillis(now)).map(|loss| loss.setting).collect()
    }

    #[test]
    fn a_loss_is_reported_for_a_day_from_the_first_start_without_the_setting() {
        let both = [("password", None), ("archive", Some("/a".to_owned()))];
        let first = Protections::default().after_start(&both, UnixMillis(0));
        assert_eq!(lost(&first, 0), [""; 0]);

        let later = 30 * REPORTED_MS;
        let second = first.after_start(&[], UnixMillis(later));
        assert_eq!(lost(&second, later), ["archive", "password"]);
        let third = second.after_start(&both[..1], UnixMillis(later + 1));
        assert_eq!(lost(&third, later + REPORTED_MS - 1), ["archive"]);
        assert_eq!(lost(&third, later + REPORTED_MS), [""; 0]);
        let fourth = third.after_start(&both[..1], UnixMillis(later + REPORTED_MS));
        assert_eq!(fourth.encode(), br#"{"password":{}}"#);
    }

    #[test]
    fn the_stored_form_stays_readable_and_damage_counts_as_no_record() {
        let record =
            Protections::decode(br#"{"archive":{"value":"/a","lost_at":5,"later":1},"password":{}}"#);
        let losses = Vec::from_iter(record.losses(UnixMillis(6)));
        assert_eq!(losses, [Loss { setting: "archive", value: Some("/a") }]);
        assert_eq!(Protections::decode(b"{\"archive\":"), Protections::default());
    }
}
