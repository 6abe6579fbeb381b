//! The settings that all frontends of a cluster must share.
//!
//! A setting is shared if a failover to a frontend with another value would change what clients may do, what they
//! are told, or what becomes of their data. Its declaration in [`Config`] then names one of this module's functions as
//! `compare`. A setting has `compare = never` if it names one frontend, or suits it to its machine or to its distance
//! from the workers.

use std::fmt::Display;
use std::time::Duration;

use sha2::{Digest, Sha256};
use tercet_tls::Tls;

use crate::{Config, Location, Secret};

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
    /// Returns the values of the shared settings. Every configuration gives the same names in the same order.
    pub fn shared_settings(&self) -> Vec<SharedSetting> {
        let tls = self.tls.as_ref();
        let of_tls = [
            ("tls-cert", presence(&tls)),
            ("tls-client-ca", presence(&tls.filter(|tls| tls.files().ca.is_some()))),
            ("tls-mode", if tls.is_none_or(Tls::is_required) { "require" } else { "allow" }.to_owned()),
        ];
        let declared = self.compared().into_iter().filter_map(|(name, value)| Some((name, value?)));
        let password =
            self.password.as_ref().map_or_default(|password| fingerprint(password, &self.cluster_id));
        let setting = |(name, value): (_, String), is_secret| {
            let value = if value.is_empty() { NOT_SET.to_owned() } else { value };
            SharedSetting { name, value, is_secret }
        };
        let shown = declared.chain(of_tls).map(|pair| setting(pair, false));
        shown.chain([setting(("password", password), true)]).collect()
    }
}

/// Leaves a setting out of the comparison, because each frontend may have a value of its own.
pub(crate) fn never<T>(_: &T) -> Option<String> {
    None
}

/// Extends a `compare` function to a setting that may be unset.
pub(crate) fn if_set<T>(compare: fn(&T) -> String) -> impl Fn(&Option<T>) -> String {
    move |value| value.as_ref().map_or_default(compare)
}

pub(crate) fn as_text<T: Display>(value: &T) -> String {
    value.to_string()
}

pub(crate) fn as_yes_no(is_on: &bool) -> String {
    if *is_on { "yes" } else { "no" }.to_owned()
}

pub(crate) fn as_seconds(duration: &Duration) -> String {
    format!("{}s", duration.as_secs_f64())
}

/// Says only whether a setting is set. That suits paths, since each machine has files of its own.
pub(crate) fn presence<T>(value: &Option<T>) -> String {
    if value.is_some() { "set" } else { NOT_SET }.to_owned()
}

/// Joins the items of a list whose order has no meaning.
pub(crate) fn unordered(items: &[String]) -> String {
    let mut items = items.to_vec();
    items.sort();
    items.join(",")
}

pub(crate) fn as_numbers<T: Display>(items: &[T]) -> String {
    Vec::from_iter(items.iter().map(T::to_string)).join(",")
}

/// Returns the place of the archive without a final slash, which would not make it another archive.
pub(crate) fn as_location(archive: &Option<Location>) -> String {
    if_set(as_text)(archive).trim_end_matches('/').to_owned()
}

/// Returns sixteen bits of a hash of the secret. They tell two secrets apart in all but one of 65,536 cases, and fit so
/// many others that they do not give the secret away.
fn fingerprint(secret: &Secret, cluster_id: &str) -> String {
    let hash = Sha256::digest(format!("shared setting\0{cluster_id}\0{}", secret.expose()));
    format!("{:02x}{:02x}", hash[0], hash[1])
}

#[cfg(test)]
mod tests {
    use tercet_settings::Settings;

    use super::*;

    #[test]
    fn compared_values_keep_the_form_that_other_releases_expect() {
        for (key, text, compared) in [
            ("protected-mode", "off", Some("no")),
            ("sentinel-names", "b, a", Some("a,b")),
            ("value-bytes-max", "1KiB", Some("1024")),
            ("search-memory-bytes", "2GiB", Some("2147483648")),
            ("heartbeat-timeout", "1500ms", Some("1.5s")),
            ("standby-role", "REPLICA", Some("replica")),
            ("snapshot-dir", "/saves", Some("set")),
            ("archive", "/archive/", Some("/archive")),
            ("archive", "", Some("not set")),
            ("clients-max", "5", None),
        ] {
            let mut config = Config::new(Vec::new());
            config.set(key, text).unwrap();
            let shared = config.shared_settings().into_iter().find(|setting| setting.name == key);
            assert_eq!(shared.map(|setting| setting.value).as_deref(), compared, "{key}");
        }
    }
}
