//! Compares the [settings that frontends must share](Config::shared_settings), so that a wrong one is named while its
//! frontend is still a standby. Pure.

use std::sync::LazyLock;

use tercet_common::Database;
use tercet_config::{Config, KeptValues, SharedSetting};
use tercet_coordinator::health::frontend_part;
use tercet_monitoring::symptom::{Name, Symptom};
use tercet_proto::frontends::{Report, Setting, Settings};

/// The maximum number of characters of another frontend's setting that a condition quotes.
const VALUE_CHARS_MAX: usize = 200;

static DEFAULTS: LazyLock<Vec<SharedSetting>> = LazyLock::new(|| Config::new(Vec::new()).shared_settings());

/// Returns the settings that frontends must share, for this frontend's reports. Defaults are left out, since reports
/// are sent several times a second. So a release that lacks a setting counts as having its default.
pub(super) fn to_wire(config: &Config) -> Settings {
    let changed = config.shared_settings().into_iter().filter(|setting| !DEFAULTS.contains(setting));
    Settings { changed: changed.map(|it| Setting { name: it.name.to_owned(), value: it.value }).collect() }
}

/// Returns the names and values of the settings in a report.
pub(super) fn listed_in(report: &Report) -> impl Iterator<Item = (String, String)> {
    report.settings.iter().flat_map(|all| &all.changed).map(|it| (it.name.clone(), it.value.clone()))
}

/// Returns the databases that are caches at the frontend that has made this report.
pub(super) fn caches_in(report: &Report) -> Vec<Database> {
    listed_in(report)
        .find(|(name, _)| name == "cache-databases")
        .map_or_default(|(_, text)| databases_in(&text))
}

/// Parses numbers of databases that are separated by commas.
pub(super) fn databases_in(text: &str) -> Vec<Database> {
    text.split(',').filter_map(|number| Database::new(number.parse().ok()?)).collect()
}

pub(super) fn is_secret(name: &str) -> bool {
    DEFAULTS.iter().any(|setting| setting.name == name && setting.is_secret)
}

/// Returns a sentence for each setting of `own`, except for secrets, that differs from the serving process's. `changed`
/// has those of its settings that do not have their default.
pub(super) fn differences_from(own: &Config, changed: &KeptValues) -> Vec<String> {
    let difference = |(own, default): (SharedSetting, &SharedSetting)| {
        let (name, theirs) = (own.name, changed.get(own.name).unwrap_or(&default.value));
        (!own.is_secret && own.value != *theirs).then(|| {
            format!(
                "its `{name}` is {}, but that of the serving process is {}",
                shown(&own.value),
                shown(theirs)
            )
        })
    };
    own.shared_settings().into_iter().zip(&*DEFAULTS).filter_map(difference).collect()
}

/// Returns a symptom for each setting of each frontend that differs from the value of most frontends. Among equally
/// common values, the one that comes first in `reports` counts. Reports without settings are ignored.
pub(super) fn differences(reports: &[Report]) -> Vec<Symptom> {
    let mut symptoms = Vec::new();
    for setting in DEFAULTS.iter() {
        let values =
            Vec::from_iter(reports.iter().filter_map(|it| Some((&*it.name, value_in(it, setting)?))));
        let dissent = |value: &str| values.iter().filter(|(_, other)| *other != value).count();
        let Some(&(model, usual)) = values.iter().min_by_key(|(_, value)| dissent(value)) else { continue };
        for &(frontend, value) in values.iter().filter(|(_, value)| *value != usual) {
            let (name, model) = (setting.name, frontend_part(model));
            let cause = match setting.is_secret {
                true => format!("its `{name}` is not that of {model}"),
                false => format!("its `{name}` is {}, but that of {model} is {}", shown(value), shown(usual)),
            };
            symptoms.push(Symptom::new(Name::SettingsDiffer, cause).of(frontend_part(frontend)));
        }
    }
    symptoms
}

fn value_in<'a>(report: &'a Report, default: &'a SharedSetting) -> Option<&'a str> {
    let changed = report.settings.as_ref()?.changed.iter().find(|setting| setting.name == default.name);
    Some(changed.map_or(&default.value, |setting| &setting.value))
}

/// Truncates a setting's value and replaces its control characters, because the text ends up in logs and terminals.
fn shown(value: &str) -> String {
    value.chars().take(VALUE_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use tercet_config::Secret;

    use super::*;

    fn report(name: &str, change: impl FnOnce(&mut Config)) -> Report {
        let mut config = Config::new(Vec::new());
        change(&mut config);
        Report { name: name.to_owned(), settings: Some(to_wire(&config)), ..Report::default() }
    }

    fn told(reports: &[Report]) -> Vec<String> {
        differences(reports).iter().map(|it| format!("{}: {}", it.part, it.cause)).collect()
    }

    #[test]
    fn the_frontend_in_the_minority_is_named_and_in_a_tie_the_later_one() {
        let reports =
            [report("a", |_| {}), report("b", |it| it.databases = 32), report("c", |it| it.databases = 32)];
        assert_eq!(told(&reports), ["frontend a: its `databases` is 16, but that of frontend b is 32"]);
        assert_eq!(told(&reports[..2]), ["frontend b: its `databases` is 32, but that of frontend a is 16"]);
        assert!(told(&reports[1..]).is_empty());
    }

    #[test]
    fn equal_meanings_and_settings_of_one_machine_make_no_difference() {
        let one = report("a", |it| {
            (it.archive, it.snapshot_dir) = ("/archive".parse().ok(), Some("/one".into()));
        });
        let other = report("b", |it| {
            (it.archive, it.snapshot_dir) = ("file:///archive/".parse().ok(), Some("/other".into()));
            (it.owner_cache_bytes, it.clients_max) = (0, 1);
            it.sentinel_names.reverse();
        });
        assert!(told(&[one, other]).is_empty());
    }

    #[test]
    fn frontends_of_earlier_releases_and_settings_of_later_ones_are_ignored() {
        let earlier = Report { name: "earlier".to_owned(), ..Report::default() };
        let mut later = report("later", |it| it.databases = 32);
        later.settings.as_mut().unwrap().changed.push(Setting { name: "new".into(), value: "yes".into() });
        assert!(told(&[earlier, report("a", |it| it.databases = 32), later]).is_empty());
    }

    #[test]
    fn passwords_are_compared_but_neither_sent_nor_shown() {
        let with = |name, password: &str| {
            report(name, |it| {
                (it.password, it.cluster_secret) = (Some(Secret::new(password)), Some(Secret::new(password)));
            })
        };
        let reports = [with("a", "hunter2"), with("b", "hunter2"), with("c", "hunter3"), report("d", |_| {})];
        assert!(!format!("{reports:?}").contains("hunter"));
        let expected =
            ["c", "d"].map(|it| format!("frontend {it}: its `password` is not that of frontend a"));
        assert_eq!(told(&reports), expected);
    }
}
