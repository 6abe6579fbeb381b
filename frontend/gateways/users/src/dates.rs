//! The dates of a process's settings. They decide whether a setting is a new order, or comes from a process that has
//! merely yet to be restarted.

use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tercet_common::UnixMillis;
use tercet_config::{Config, Secret};

use super::format::is_new;
use super::user::hash;

/// A value of the `password` setting.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
pub struct PasswordSetting {
    /// The password's hash, as the users have it.
    #[debug(skip)]
    pub hash: String,
    /// The time at which the process has first seen this value.
    pub read_at: UnixMillis,
}

/// The facts about the user `default` by which another process's `password` setting is judged.
#[derive(Serialize, Deserialize)]
pub struct Passwords {
    pub(crate) is_enabled: bool,
    pub(crate) hashes: Vec<String>,
    /// The last setting that has been stored with the users.
    pub(crate) setting: Option<PasswordSetting>,
}

impl Passwords {
    /// Whether the users already do what a `password` setting asks for: `default` has that password or is disabled, or the
    /// setting has been overridden. Its process has read it at `read_at`, and `is_its_hash` recognizes its hash.
    pub fn cover(&self, read_at: UnixMillis, is_its_hash: impl Fn(&str) -> bool) -> bool {
        !self.is_enabled
            || self.hashes.iter().any(|hash| is_its_hash(hash))
            || !is_new(self.setting.as_ref(), read_at, is_its_hash)
    }

    /// Returns these facts as a text for another process, with only a `fingerprint` of each hash.
    pub fn describe(mut self, fingerprint: impl Fn(&str) -> String) -> String {
        for hash in self.hashes.iter_mut().chain(self.setting.as_mut().map(|setting| &mut setting.hash)) {
            *hash = fingerprint(hash);
        }
        serde_json::json!(self).to_string()
    }

    /// Reads a text from [`Self::describe`].
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }
}

/// Tells since when a process has had its settings. All clones follow the same password.
#[derive(Clone, Debug)]
pub struct SettingDates {
    /// When the process was started. Every setting dates from then, except for a password whose file has changed.
    pub started_at: UnixMillis,
    /// The setting `password`, and its value when it was last looked at.
    password: Option<(Secret, Arc<Mutex<PasswordSetting>>)>,
}

impl SettingDates {
    /// Dates the present password of `config` at `password_read_at`, and its other settings at `started_at`.
    pub fn new(config: &Config, started_at: UnixMillis, password_read_at: UnixMillis) -> Self {
        let password = config.password.clone().map(|secret| {
            let seen = PasswordSetting { hash: hash(secret.expose().as_bytes()), read_at: password_read_at };
            (secret, Arc::new(Mutex::new(seen)))
        });
        Self { started_at, password }
    }

    /// Dates all settings of `config` at the present time.
    pub fn now(config: &Config) -> Self {
        let now = UnixMillis::now();
        Self::new(config, now, now)
    }

    /// Returns the present value of the setting `password`. A changed value dates from the first call that sees it, so
    /// call this regularly.
    pub fn password(&self) -> Option<PasswordSetting> {
        let (secret, seen) = self.password.as_ref()?;
        let mut seen = seen.lock();
        let hash = hash(secret.expose().as_bytes());
        if seen.hash != hash {
            *seen = PasswordSetting { hash, read_at: UnixMillis::now() };
        }
        Some(seen.clone())
    }
}
