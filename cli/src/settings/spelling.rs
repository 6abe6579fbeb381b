//! Finds the setting that a misspelt name probably means.
//!
//! An unknown key in a file is an error. So is an unknown variable for a command that starts a server, since the cluster
//! would run without the password or the archive that its owner believes it has. Other commands refuse only a variable
//! that resembles a setting, because scripts have variables of their own that begin with `TERCET_`.

use std::collections::BTreeMap;

use super::serve::ServeRole;
use super::{Environment, Problems, Reader, keys, variable};

/// The options of other commands that have a variable and are no setting of a role, in kebab case.
const OPTIONS: [&str; 16] = [
    "cacert",
    "cert",
    "checked-url",
    "config",
    "data-dir",
    "earlier-life",
    "healthcheck-url",
    "import-source",
    "key",
    "postgres-bin",
    "ssh-database",
    "ssh-role",
    "ssh-socket",
    "tls",
    "tls-auth-clients",
    "user",
];

/// Names from redis.conf and other common names, each with the setting that has its purpose.
const SYNONYMS: [(&str, &str); 16] = [
    ("auth", "password"),
    ("bind", "resp"),
    ("dir", "data-dir"),
    ("dir", "snapshot-dir"),
    ("host", "resp"),
    ("http", "rest"),
    ("io-threads", "threads"),
    ("log-level", "log"),
    ("max-clients", "clients-max"),
    ("pass", "password"),
    ("port", "resp"),
    ("proto-max-bulk-len", "value-bytes-max"),
    ("requirepass", "password"),
    ("tls-ca-cert-file", "tls-client-ca"),
    ("tls-cert-file", "tls-cert"),
    ("tls-key-file", "tls-key"),
];

/// Returns the key among `known` that `name` probably means. Case, dashes, underscores and the order
/// of words do not count.
pub(crate) fn closest<'a>(name: &str, known: &[&'a str]) -> Option<&'a str> {
    let typed = words(name);
    let letters = typed.concat();
    let synonyms = SYNONYMS.iter().filter(|(synonym, _)| words(synonym).concat() == letters);
    if let Some(key) = synonyms.map(|(_, key)| *key).find(|key| known.contains(key)) {
        return Some(key);
    }
    let sorted = |mut words: Vec<String>| {
        words.sort();
        words.concat()
    };
    let close = known.iter().filter_map(|key| {
        let wanted = words(key).concat();
        let edits = strsim::osa_distance(&letters, &wanted)
            .min(strsim::osa_distance(&sorted(typed.clone()), &sorted(words(key))));
        let edits_max = match wanted.len() {
            ..4 => 0,
            4..7 => 1,
            _ => 2,
        };
        (edits <= edits_max).then_some((edits, *key))
    });
    close.min().map(|(_, key)| key)
}

fn words(name: &str) -> Vec<String> {
    name.split(['-', '_', '.']).map(str::to_ascii_lowercase).collect()
}

/// The keys of all variables that some command reads. `tercet serve` knows the keys of both roles.
fn variable_keys() -> Vec<&'static str> {
    keys::<ServeRole>().chain(OPTIONS).collect()
}

/// Whether Kubernetes, Compose or Tercet's own build and tests set the variable whose name ends in `rest`.
fn is_for_other_programs(rest: &str) -> bool {
    ["BIN", "COMMIT", "IMAGE", "SECRETS", "VERSION"].contains(&rest)
        || rest.split('_').any(|word| ["PORT", "PORT2", "SERVICE", "TEST"].contains(&word))
}

/// Returns the name of each variable that seems meant for Tercet and that no command reads, with the key of the setting
/// that it resembles.
fn unknown_variables(environment: &dyn Environment) -> Vec<(String, Option<&'static str>)> {
    let known = variable_keys();
    let unknown = |name: String| {
        let (prefix, rest) = name.split_once('_')?;
        let is_ours = strsim::osa_distance(&prefix.to_ascii_uppercase(), "TERCET") <= 1;
        if !is_ours || known.iter().any(|key| variable(key) == name) {
            return None;
        }
        // Kubernetes sets TERCET_PORT=tcp://… for a service that is called `tercet`.
        environment.set(&name).filter(|value| !value.starts_with("tcp://"))?;
        let meant = closest(rest, &known);
        (meant.is_some() || prefix == "TERCET" && !is_for_other_programs(rest)).then_some((name, meant))
    };
    environment.names().into_iter().filter_map(unknown).collect()
}

impl Reader<'_> {
    /// Notes a problem for each variable that seems meant for Tercet, and that no command reads.
    pub(super) fn refuse_unknown_variables(&mut self, environment: &dyn Environment) {
        for (name, meant) in unknown_variables(environment) {
            self.refuse_variable(&name, meant);
        }
    }

    /// The problem does not quote the variable's value, since that may be a secret.
    fn refuse_variable(&mut self, name: &str, meant: Option<&str>) {
        let advice = match meant {
            Some(key) => format!("did you mean {}?", variable(key)),
            None => "unset it, or see `--help` for the variables that there are".to_owned(),
        };
        self.problem(format!("{} is not a setting: {advice}", name.escape_debug()));
    }
}

/// Fails if a variable resembles a setting, since a command that ignored it could act on another cluster.
pub(crate) fn refuse_misspelt_variables(environment: &dyn Environment) -> Result<(), Problems> {
    let mut reader = Reader::without_flags(environment, BTreeMap::new());
    for (name, meant) in unknown_variables(environment).into_iter().filter(|(_, meant)| meant.is_some()) {
        reader.refuse_variable(&name, meant);
    }
    reader.finish(Some(()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::CommandFactory;

    use super::super::tests::flags;
    use super::super::{frontend, worker};
    use super::*;

    /// Returns the error of a frontend's start and that of a worker's, with this variable beside valid settings.
    fn refusals_to_start(name: &str) -> [String; 2] {
        let environment = BTreeMap::from([(name, "hunter2")]);
        let frontend = frontend::read(flags(&[("workers", "a,b,c")]), &environment).unwrap_err();
        let worker = worker::read(flags(&[("id", "a"), ("postgres", "host=/")]), &environment).unwrap_err();
        [frontend.to_string(), worker.to_string()]
    }

    #[test]
    fn a_misspelt_variable_is_refused_with_its_setting_and_without_its_value() {
        for (typed, meant) in [
            ("TERCET_PASWORD", "TERCET_PASSWORD"),
            ("TERCET_PASSWD", "TERCET_PASSWORD"),
            ("TERCET_REQUIREPASS", "TERCET_PASSWORD"),
            ("TERCERT_PASSWORD", "TERCET_PASSWORD"),
            ("tercet_password", "TERCET_PASSWORD"),
            ("TERCET_PASSWORDFILE", "TERCET_PASSWORD_FILE"),
            ("TERCET_MAXMEMROY", "TERCET_MAXMEMORY"),
            ("TERCET_MAX_MEMORY", "TERCET_MAXMEMORY"),
            ("TERCET_MAX_VALUE_BYTES", "TERCET_VALUE_BYTES_MAX"),
            ("TERCET_CACHE_BYTE", "TERCET_CACHE_BYTES"),
            ("TERCET_DATADIR", "TERCET_DATA_DIR"),
            ("TERCET_PORT", "TERCET_RESP"),
        ] {
            let expected = format!(
                "the configuration has a problem:\n  - {typed} is not a setting: did you mean {meant}?"
            );
            let client = refuse_misspelt_variables(&BTreeMap::from([(typed, "hunter2")])).unwrap_err();
            assert_eq!(client.to_string(), expected);
            assert_eq!(refusals_to_start(typed), [expected.clone(), expected]);
        }
    }

    #[test]
    fn a_variable_that_resembles_no_setting_stops_only_a_start() {
        for name in ["TERCET_EPHEMERAL", "TERCET_ARCHIVE_URL", "TERCET_REDIS_PASSWORD", "TERCET_SSL"] {
            for text in refusals_to_start(name) {
                assert!(text.contains(&format!("{name} is not a setting")), "{text}");
            }
            refuse_misspelt_variables(&BTreeMap::from([(name, "yes")])).unwrap();
        }
    }

    #[test]
    fn variables_of_kubernetes_compose_and_other_roles_pass() {
        let environment = BTreeMap::from([
            ("TERCET_PORT", "tcp://10.0.0.1:6379"),
            ("TERCET_PORT_6379_TCP", "tcp://10.0.0.1:6379"),
            ("TERCET_PORT_6379_TCP_PORT", "6379"),
            ("TERCET_PORT_6379_TCP_ADDR", "10.0.0.1"),
            ("TERCET_SERVICE_HOST", "10.0.0.1"),
            ("TERCET_SERVICE_PORT", "6379"),
            ("TERCET_SERVICE_PORT_RESP", "6379"),
            ("TERCET_FRONTEND_PORT", "tcp://10.0.0.2:6379"),
            ("TERCET_FRONTEND_SERVICE_HOST", "10.0.0.2"),
            ("TERCET_RESP_PORT", "6380"),
            ("TERCET_IMAGE", "tercet"),
            ("TERCET_CLUSTER_SECRET_FILE", "/secret"),
            ("TERCET_PASWORD", ""),
            ("REDIS_PASSWORD", "other"),
        ]);
        assert_eq!(unknown_variables(&environment), []);
    }

    #[test]
    fn the_variables_of_all_commands_are_known() {
        let known: BTreeSet<String> = variable_keys().into_iter().map(variable).collect();
        let mut commands = vec![crate::cli::Cli::command()];
        while let Some(command) = commands.pop() {
            for name in command.get_arguments().filter_map(clap::Arg::get_env) {
                assert!(known.contains(name.to_str().unwrap()), "add {name:?} to OPTIONS");
            }
            commands.extend(command.get_subcommands().cloned());
        }
    }
}
