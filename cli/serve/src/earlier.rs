//! The little that passes from one life of a process to the next.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use tercet_common::UnixMillis;
use tercet_config::Config;
use tercet_users::SettingDates;
use tercet_worker::sole::Position;

use super::predecessors::Predecessors;

/// All that one life tells the next.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EarlierLife {
    resp_port: u16,
    rest_port: u16,
    /// How far the database had got, so that a loss can be reported.
    position: Option<String>,
    /// The dates of the process's settings. The program of release 0.8.0 has not recorded them.
    dates: Option<Dates>,
    #[serde(default)]
    pub(super) predecessors: Predecessors,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Dates {
    started_at: UnixMillis,
    /// The [short fingerprint](Config::shared_settings) of the password, and when that was read.
    password: Option<(String, UnixMillis)>,
}

fn password_fingerprint(config: &Config) -> Option<String> {
    Some(config.shared_settings().into_iter().find(|setting| setting.name == "password")?.value)
}

impl FromStr for EarlierLife {
    type Err = serde_json::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        serde_json::from_str(text)
    }
}

impl EarlierLife {
    pub(super) fn new(
        config: &Config,
        position: Option<Position>,
        dates: &SettingDates,
        predecessors: Predecessors,
    ) -> Self {
        let password = password_fingerprint(config).zip(dates.password().map(|password| password.read_at));
        Self {
            resp_port: config.resp_listen.port(),
            rest_port: config.rest_listen.port(),
            position: position.map(|position| position.to_string()),
            dates: Some(Dates { started_at: dates.started_at, password }),
            predecessors,
        }
    }

    /// Returns the dates of the settings in `config`, which the process has just read again. Only a password that has
    /// changed meanwhile is new.
    pub(super) fn dates(&self, config: &Config) -> SettingDates {
        let Some(Dates { started_at, password }) = &self.dates else { return SettingDates::now(config) };
        let unchanged =
            password.as_ref().filter(|(known, _)| Some(known) == password_fingerprint(config).as_ref());
        SettingDates::new(
            config,
            *started_at,
            unchanged.map_or_else(UnixMillis::now, |(_, read_at)| *read_at),
        )
    }

    pub(super) fn position(&self) -> Option<Position> {
        self.position.as_ref()?.parse().ok()
    }

    /// Gives each listener whose setting asks for any free port the one that its clients know.
    pub(super) fn keep_ports(&self, config: &mut Config) {
        for (address, port) in
            [(&mut config.resp_listen, self.resp_port), (&mut config.rest_listen, self.rest_port)]
        {
            if address.port() == 0 {
                address.set_port(port);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_config::Secret;

    use super::*;

    #[test]
    fn settings_keep_their_dates_unless_the_password_has_changed() {
        let with = |password| Config { password: Some(Secret::new(password)), ..Config::new(Vec::new()) };
        let dates = SettingDates::new(&with("old"), UnixMillis(1), UnixMillis(2));
        let text = serde_json::json!(EarlierLife::new(&with("old"), None, &dates, Predecessors::default()));
        let earlier: EarlierLife = text.to_string().parse().unwrap();
        let [same, changed] = ["old", "new"].map(|password| earlier.dates(&with(password)));
        assert_eq!((same.started_at, same.password()), (UnixMillis(1), dates.password()));
        assert!(changed.password().unwrap().read_at > UnixMillis(2));
    }

    #[test]
    fn the_life_of_release_0_8_is_continued() {
        let earlier: EarlierLife = r#"{"resp_port":1,"rest_port":2,"position":null}"#.parse().unwrap();
        assert!(earlier.dates(&Config::new(Vec::new())).started_at > UnixMillis(0));
    }
}
