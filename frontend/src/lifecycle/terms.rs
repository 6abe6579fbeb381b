//! Decides whether a standby may lead clients to the process that serves, in a cluster and in `tercet serve`. Pure.
//!
//! A standby cannot read the store. So it compares its settings with the [`Terms`] of the serving process, which has all
//! kept values. It does so before it is ready, and again whenever either side changes.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tercet_common::{Database, UnixMillis};
use tercet_config::{Config, KeptValues, LeftOut};
use tercet_proto::frontends::{Report, Setting};
use tercet_tls::Tls;
use tercet_users::{Passwords, SettingDates};

use super::retention::Retention;
use super::settings;

/// The name of an entry among a frontend's reported settings. It is present while `default` needs no password.
const NO_PASSWORD: &str = "nopass";
/// The name of the entry in which the active frontend describes its [`Passwords`].
const PASSWORDS: &str = "passwords";
/// The name of the entry in which the active frontend lists the databases that have stored keys.
const STORED: &str = "stored-databases";
/// How long a standby's changed `password-file` is not held against it. The active frontend may read the same file later.
const RELOAD_TIME: Duration = Duration::from_secs(5);

const PASSWORD_ADVICE: &str = "its `password` is not one that the serving process demands. Give it to the store first, with \
                               `ACL SETUSER default >PASSWORD`";
const TLS_ADVICE: &str =
    "it requires TLS, which the serving process lacks. Deploy `tls-mode = \"allow\"` first";

/// Returns the entry with which a frontend reports that `default` needs no password.
pub(super) fn no_password() -> Setting {
    Setting { name: NO_PASSWORD.to_owned(), value: "yes".to_owned() }
}

/// Returns the entry by which the standbys of a cluster judge their `password`.
pub(super) fn passwords(passwords: Passwords) -> Setting {
    Setting { name: PASSWORDS.to_owned(), value: passwords.describe(fingerprint) }
}

/// Returns the entry by which standbys judge their `cache-databases`.
pub(super) fn stored(databases: &[Database]) -> Setting {
    Setting {
        name: STORED.to_owned(),
        value: Vec::from_iter(databases.iter().map(Database::to_string)).join(","),
    }
}

/// Returns the refusal of a process that names a database with stored keys as a cache.
pub(super) fn stored_keys_in_cache(database: Database) -> LeftOut {
    LeftOut(vec![format!(
        "database {database} has stored keys, so it cannot become a cache. Name an unused database in \
         `cache-databases`, or first empty this one with FLUSHDB at a process without that setting"
    )])
}

/// Whether the users of the `active` frontend [cover](Passwords::cover) the password of a standby with these `dates`. A
/// frontend of release 0.8.0 does not tell, and is trusted.
pub(super) fn covers_password(active: &Report, dates: &SettingDates, now: UnixMillis) -> bool {
    let told = settings::listed_in(active).find(|(name, _)| name == PASSWORDS);
    let Some((own, told)) = dates.password().zip(told.and_then(|(_, text)| Passwords::parse(&text))) else {
        return true;
    };
    let age = Duration::from_millis(now.0.abs_diff(own.read_at.0));
    let is_just_reloaded = own.read_at > dates.started_at && age < RELOAD_TIME;
    is_just_reloaded || told.cover(own.read_at, |theirs| theirs == fingerprint(&own.hash))
}

/// Returns sixteen bits that stand for a password's hash. They fit so many others that they do not give it away.
fn fingerprint(hash: &str) -> String {
    blake3::hash(hash.as_bytes()).to_hex().as_str()[..4].to_owned()
}

/// The settings with which a process serves its store. They contain no secret, and nothing that is derived from one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Terms {
    /// The [shared settings](Config::shared_settings) that do not have their default, and perhaps [`NO_PASSWORD`]
    /// and [`STORED`].
    settings: KeptValues,
    /// The fingerprints of the authorities whose clients it admits. Only `tercet serve` tells them.
    authorities: BTreeSet<u64>,
    pub retention: Option<Retention>,
}

/// The result of comparing a standby with the process that serves.
#[derive(Debug)]
pub enum Standing {
    /// The standby may pass its clients on. It would take over with this configuration.
    Ready(Box<Config>),
    /// The standby could take over. But until then it must pass no client on, because the serving process would admit
    /// some that the standby's own settings keep out. The text says which setting that is.
    Stricter(&'static str),
    /// The standby could not take over.
    Refused(LeftOut),
}

impl Terms {
    /// Returns the terms of the frontend that has made this report. `tls` is its own, if that is known.
    pub(super) fn of(report: &Report, tls: Option<&Tls>) -> Self {
        let is_public = |name: &str| name != PASSWORDS && !settings::is_secret(name);
        let settings = settings::listed_in(report).filter(|(name, _)| is_public(name)).collect();
        Self { settings, authorities: authorities(tls), retention: report.keeping.map(Retention::from) }
    }

    /// Whether a client is logged in as `default` without a password.
    fn needs_no_password(&self) -> bool {
        self.settings.contains_key(NO_PASSWORD)
    }

    /// Whether clients that do not speak TLS are refused.
    pub fn requires_tls(&self) -> bool {
        self.settings.contains_key("tls-cert") && !self.settings.contains_key("tls-mode")
    }

    /// Decides whether a process with the settings `own` may stand by. `covers_password` says whether the store's users
    /// already do what its `password` asks for, if it has one.
    pub fn judge(&self, own: &Config, covers_password: bool) -> Standing {
        let stored = self.settings.get(STORED).map_or_default(|text| settings::databases_in(text));
        if let Some(database) = stored.into_iter().find(|database| own.cache_databases.contains(database)) {
            return Standing::Refused(stored_keys_in_cache(database));
        }
        let mut kept = self.settings.clone();
        // The terms say only whether there is such a directory.
        kept.remove("snapshot-dir");
        match (own.completed(&kept), self.unmet_demand(own, covers_password)) {
            (Err(left_out), _) => Standing::Refused(left_out),
            (Ok(_), Some(demand)) => Standing::Stricter(demand),
            (Ok(completed), None) => Standing::Ready(completed.into()),
        }
    }

    /// Returns a demand of `own` on clients that neither the serving process nor the standby would enforce.
    fn unmet_demand(&self, own: &Config, covers_password: bool) -> Option<&'static str> {
        if own.password.is_some() && !covers_password {
            return Some(PASSWORD_ADVICE);
        }
        if own.protected_mode && self.needs_no_password() && self.settings.contains_key("protected-mode") {
            return Some("it is in protected mode, and the serving process is not");
        }
        // A cluster's standby ends TLS itself. That of `tercet serve` can only tell whether a client speaks it.
        let tls = own.tls.as_ref().filter(|_| own.has_one_database)?;
        if tls.is_required() && !self.settings.contains_key("tls-cert") {
            return Some(TLS_ADVICE);
        }
        let trusted = authorities(Some(tls));
        let admits_others = self.authorities.is_empty() || !self.authorities.is_subset(&trusted);
        (!trusted.is_empty() && admits_others)
            .then_some("the serving process admits clients without a certificate from its `tls-client-ca`")
    }

    /// Returns a sentence for each shared setting, except for the password, that would change if a process with the
    /// settings `own` took over.
    pub fn differences(&self, own: &Config) -> Vec<String> {
        settings::differences_from(own, &self.settings)
    }
}

fn authorities(tls: Option<&Tls>) -> BTreeSet<u64> {
    let fingerprint = |certificate: &[u8]| {
        u64::from_le_bytes(*blake3::hash(certificate).as_bytes().first_chunk().expect("a hash has 32 bytes"))
    };
    tls.map_or_default(Tls::authorities).iter().map(|certificate| fingerprint(certificate)).collect()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tercet_config::Secret;
    use tercet_proto::frontends::Settings;

    use super::*;

    fn config(change: impl FnOnce(&mut Config)) -> Config {
        let mut config = Config::new(Vec::new());
        change(&mut config);
        config
    }

    fn terms(config: &Config) -> Terms {
        let mut settings = settings::to_wire(config);
        settings.changed.extend(config.password.is_none().then(no_password));
        settings.changed.push(Setting { name: PASSWORDS.to_owned(), value: "of default".to_owned() });
        Terms::of(&Report { settings: Some(settings), ..Report::default() }, config.tls.as_ref())
    }

    #[test]
    fn the_terms_are_the_same_for_every_password() {
        let with = |password| terms(&config(|it| it.password = Some(Secret::new(password))));
        assert_eq!([with("one"), with("other")], [Terms::default(), Terms::default()]);
    }

    #[test]
    fn another_password_counts_against_a_standby_unless_its_file_has_only_just_changed() {
        let dates = |password, read_at| {
            let config = config(|it| it.password = Some(Secret::new(password)));
            SettingDates::new(&config, UnixMillis(0), UnixMillis(read_at))
        };
        let hash = dates("known", 0).password().unwrap().hash;
        let told =
            passwords(Passwords::parse(&format!(r#"{{"is_enabled":true,"hashes":["{hash}"]}}"#)).unwrap());
        assert!(!told.value.contains(&hash));
        let active = Report { settings: Some(Settings { changed: vec![told] }), ..Report::default() };
        for (password, read_at, now, is_covered) in
            [("known", 0, 1, true), ("other", 0, 1, false), ("other", 1, 2, true), ("other", 1, 9_000, false)]
        {
            assert_eq!(covers_password(&active, &dates(password, read_at), UnixMillis(now)), is_covered);
        }
        assert!(covers_password(&Report::default(), &dates("other", 0), UnixMillis(1)));
    }

    #[test]
    fn a_standby_is_refused_if_one_of_its_caches_has_stored_keys() {
        let [jobs, pages] = [0, 1].map(|number| Database::new(number).unwrap());
        let own = config(|it| it.cache_databases = vec![pages]);
        let judge = |databases: &[Database]| {
            let settings = Some(Settings { changed: vec![stored(databases)] });
            Terms::of(&Report { settings, ..Report::default() }, None).judge(&own, true)
        };
        assert_matches!([judge(&[]), judge(&[jobs])], [Standing::Ready(_), Standing::Ready(_)]);
        assert_matches!(judge(&[jobs, pages]), Standing::Refused(_));
    }

    #[test]
    fn a_standby_takes_kept_values_over_or_is_refused() {
        let (plain, roomy) = (config(|_| {}), terms(&config(|it| it.databases = 32)));
        assert_matches!(roomy.judge(&plain, false), Standing::Ready(config) if config.databases == 32);
        assert_eq!(
            roomy.differences(&plain),
            ["its `databases` is 16, but that of the serving process is 32"]
        );
        let archived = terms(&config(|it| it.archive = "/archive".parse().ok()));
        assert_matches!(archived.judge(&plain, false), Standing::Refused(_));
    }

    #[test]
    fn a_standby_passes_no_client_on_that_its_own_settings_keep_out() {
        let locked = config(|it| it.password = Some(Secret::new("own")));
        assert_matches!(terms(&locked).judge(&locked, false), Standing::Stricter(PASSWORD_ADVICE));
        assert_matches!(terms(&locked).judge(&locked, true), Standing::Ready(_));

        let (plain, exposed) = (config(|_| {}), config(|it| it.protected_mode = false));
        assert_matches!(terms(&exposed).judge(&plain, false), Standing::Stricter(_));
        assert_matches!(terms(&plain).judge(&exposed, false), Standing::Ready(_));
        let locked_instead = Config { protected_mode: false, ..locked };
        assert_matches!(terms(&locked_instead).judge(&plain, false), Standing::Ready(_));
    }
}
