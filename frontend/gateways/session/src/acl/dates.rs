//! The dates of a process's settings. They decide whether a setting is a new order, or comes from a process that has
//! merely yet to be restarted.

use std::sync::Arc;

use parking_lot::Mutex;
use tercet_common::UnixMillis;
use tercet_config::{Config, Secret};

use super::user::hash;

/// A value of the `password` setting.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
pub struct PasswordSetting {
    /// The password's hash, as the users have it.
    #[debug(skip)]
    pub hash: String,
    /// The time at which the process has first seen this value.
    pub read_at: UnixMillis,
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
