//! The stored record of a cluster's kept settings, and the rules by which a frontend's own settings change it. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tercet_common::UnixMillis;
use tercet_config::{Config, EvictionPolicy, KeptValues};

const LIMIT: &str = "maxmemory";
const POLICY: &str = "maxmemory-policy";

/// A parameter of CONFIG SET whose value is stored, because its return to the setting would delete data, lose events or
/// refuse clients.
pub(crate) struct Lasting {
    pub(crate) parameter: &'static str,
    /// The setting that the parameter overrides.
    pub(crate) setting: &'static str,
    /// Returns the setting's value, in the form in which frontends report it to each other.
    pub(crate) value: fn(&Config) -> String,
}

pub(crate) const LASTING: [Lasting; 4] = [
    Lasting { parameter: "maxclients", setting: "clients-max", value: |it| it.clients_max.to_string() },
    Lasting { parameter: LIMIT, setting: LIMIT, value: |it| it.dataset_bytes_max.to_string() },
    Lasting { parameter: POLICY, setting: POLICY, value: |it| it.eviction_policy.to_string() },
    Lasting {
        parameter: "notify-keyspace-events",
        setting: "notify-keyspace-events",
        value: |it| it.keyspace_events.to_string(),
    },
];

/// Everything that a cluster keeps of its frontends' settings and of CONFIG SET. It is stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// The number of times that the record has been stored, which orders its versions.
    pub(crate) version: u64,
    pub(crate) settings: KeptValues,
    /// The values of CONFIG SET for [`LASTING`] parameters. `None` says that a new setting has replaced one, so that
    /// the value which another frontend hands over is outdated.
    pub(crate) parameters: BTreeMap<String, Option<Override>>,
    /// Whether the setting `reset-default-user` has had its effect, and every frontend since has had that setting.
    pub(crate) is_reset_done: bool,
    /// When `is_reset_done` last became false, in Unix milliseconds. A frontend that was started before then still has
    /// the setting only because it has yet to be restarted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reset_ended_at: Option<i64>,
    /// Whether the cluster has a password that is not stored with the users yet, as release 0.7.0 leaves it.
    pub(crate) needs_password: bool,
}

/// A value of CONFIG SET.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Override {
    pub(crate) value: String,
    /// The values that the frontends had for the setting at the time. Any other one is newer than this override.
    pub(crate) over: BTreeSet<String>,
    /// When the value was set, in Unix milliseconds. The settings of a frontend that was started before then are older.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) set_at: Option<i64>,
    /// Whether the frontend had been given the setting. If so, a value that evicts keys ends with that setting.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_stated: bool,
}

/// Whether a frontend that was started at `started_at` was already running at the recorded `time`. A time in the future
/// came from a wrong clock, and must not hold its settings back.
fn ran_at(time: Option<i64>, started_at: UnixMillis, now: UnixMillis) -> bool {
    time.is_some_and(|time| started_at.0 < time && time <= now.0)
}

impl Record {
    /// Takes in the settings of a frontend that was started at `started_at`.
    pub(crate) fn take_settings(&mut self, given: &Config, started_at: UnixMillis, now: UnixMillis) {
        given.keep_in(&mut self.settings);
        let evicted = self.evicts(given);
        for lasting in &LASTING {
            let Some(stored) = self.parameters.get_mut(lasting.parameter) else { continue };
            let is_replaced = |it: &Override| match given.states(lasting.setting) {
                true => !it.over.contains(&(lasting.value)(given)),
                false => evicted && it.was_stated && [LIMIT, POLICY].contains(&lasting.parameter),
            };
            stored.take_if(|it| is_replaced(it) && !ran_at(it.set_at, started_at, now));
        }
        // The policy may come from CONFIG SET, which `given` does not know of.
        if evicted && !given.states(LIMIT) {
            self.settings.remove(LIMIT);
        }
        if self.is_reset_done && !given.reset_default_user {
            (self.is_reset_done, self.reset_ended_at) = (false, Some(now.0));
        }
    }

    /// Whether a frontend with these settings evicts keys at its limit, given the values of CONFIG SET.
    fn evicts(&self, given: &Config) -> bool {
        let ordered = self.parameters.get(POLICY).and_then(|stored| stored.as_ref()?.value.parse().ok());
        ordered.unwrap_or(given.eviction_policy) != EvictionPolicy::NoEviction
    }

    /// Whether `reset-default-user` is a new order if it comes from a frontend that was started at `started_at`.
    pub(crate) fn takes_reset(&self, started_at: UnixMillis, now: UnixMillis) -> bool {
        !self.is_reset_done && !ran_at(self.reset_ended_at, started_at, now)
    }

    /// Records a value of CONFIG SET. Its `over` must have the values that the frontends have for the parameter's setting.
    pub(crate) fn set(&mut self, lasting: &Lasting, mut new: Override) {
        new.over.extend(self.settings.get(lasting.setting).cloned());
        self.parameters.insert(lasting.parameter.to_owned(), Some(new));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_17_is_read_and_written() {
        let stored = r#"{"value":"0","over":["7"],"set_at":5,"was_stated":true}"#;
        let read: Override = serde_json::from_str(stored).unwrap();
        assert_eq!((read.set_at, read.was_stated), (Some(5), true));
        assert_eq!(serde_json::to_string(&read).unwrap(), stored);
    }

    #[test]
    fn format_16_is_read_and_written() {
        let stored = concat!(
            r#"{"version":3,"settings":{"databases":"32"},"#,
            r#""parameters":{"maxclients":null,"maxmemory":{"value":"0","over":["7"]}},"#,
            r#""is_reset_done":false,"needs_password":false}"#
        );
        let record: Record = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&record).unwrap(), stored);
    }
}
