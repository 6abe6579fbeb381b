//! Finds the setting that a misspelt name probably means.
//!
//! An unknown key in a file is an error. An unknown variable is at most a warning, because scripts,
//! Compose and Kubernetes set variables that begin with `TERCET_` for their own purposes.

use super::frontend::FrontendRole;
use super::worker::WorkerRole;
use super::{Environment, keys, variable};
use crate::earlier::former_key;

/// The options of other commands that have a variable and are no setting of a role, in kebab case.
const OPTIONS: [&str; 14] = [
    "cacert",
    "cert",
    "config",
    "data-dir",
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

/// The keys of all variables that some command reads.
fn variable_keys() -> Vec<&'static str> {
    let all = keys::<FrontendRole>().chain(keys::<WorkerRole>()).chain(OPTIONS);
    all.flat_map(|key| std::iter::once(key).chain(former_key(key))).collect()
}

/// Whether Kubernetes, Compose or Tercet's own build and tests set the variable whose name ends in `rest`.
fn is_for_other_programs(rest: &str) -> bool {
    ["BIN", "COMMIT", "IMAGE", "SECRETS", "VERSION"].contains(&rest)
        || rest.split('_').any(|word| ["PORT", "PORT2", "SERVICE", "TEST"].contains(&word))
}

/// Returns a warning for each variable that seems meant for Tercet, and that no command reads. The warnings quote no
/// values, since those may be secrets.
pub(crate) fn misspelt_variables(environment: &dyn Environment) -> Vec<String> {
    let known = variable_keys();
    let warning = |name: String| {
        let (prefix, rest) = name.split_once('_')?;
        let is_ours = strsim::osa_distance(&prefix.to_ascii_uppercase(), "TERCET") <= 1;
        if !is_ours || known.iter().any(|key| variable(key) == name) {
            return None;
        }
        // Kubernetes sets TERCET_PORT=tcp://… for a service that is called `tercet`.
        environment.set(&name).filter(|value| !value.starts_with("tcp://"))?;
        let advice = match closest(rest, &known) {
            Some(meant) => format!("did you mean {}?", variable(meant)),
            None if prefix != "TERCET" || is_for_other_programs(rest) => return None,
            None => "`--help` names the variables of each command".to_owned(),
        };
        Some(format!("{} is not a setting, and is ignored: {advice}", name.escape_debug()))
    };
    environment.names().into_iter().filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use clap::CommandFactory;

    use super::*;

    #[test]
    fn a_misspelt_variable_is_named_with_its_setting_and_without_its_value() {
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
            assert_eq!(
                misspelt_variables(&BTreeMap::from([(typed, "hunter2")])),
                [format!("{typed} is not a setting, and is ignored: did you mean {meant}?")]
            );
        }
    }

    #[test]
    fn a_variable_that_resembles_no_setting_is_named_too() {
        for name in ["TERCET_EPHEMERAL", "TERCET_APPENDONLY", "TERCET_SSL"] {
            let warnings = misspelt_variables(&BTreeMap::from([(name, "yes")]));
            assert!(warnings[0].starts_with(&format!("{name} is not a setting")), "{warnings:?}");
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
            ("TERCET_RECALL_BYTES", "0"),
            ("TERCET_CLUSTER_SECRET_FILE", "/secret"),
            ("TERCET_PASWORD", ""),
            ("REDIS_PASSWORD", "other"),
        ]);
        assert_eq!(misspelt_variables(&environment), [""; 0]);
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
