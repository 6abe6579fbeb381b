//! The settings of `tercet up`, whose one file and one environment serve the command itself, its
//! frontends and its workers.

use std::collections::BTreeMap;
use std::path::Path;

use indicatif::HumanBytes;

use super::frontend::{FrontendRole, UntiedFrontend};
use super::sizing::{LocalMemory, Plan};
use super::tls::{MODES, is_demanded, logs_clients_in};
use super::up::{TlsArgs, own_keys};
use super::worker::{UntiedWorker, WorkerRole};
use super::{Environment, Origin, Problems, Reader, keys, variable};

/// The settings of the roles that `tercet up` chooses itself for each part.
const CHOSEN: [&str; 11] = [
    "advertise",
    "cluster-id",
    "cluster-secret",
    "cluster-secret-file",
    "frontend-name",
    "id",
    "listen",
    "metrics-listen",
    "postgres",
    "postgres-data",
    "schema",
];

/// The options of `tercet up` that are numbers, whereas the roles' variables of the same names are lists.
const COUNTS: [&str; 2] = ["frontends", "workers"];

/// Whether `tercet up` takes this setting from a variable or its file, and passes it on to its parts.
pub(crate) fn is_passed_on(key: &str) -> bool {
    let is_setting = keys::<FrontendRole>().chain(keys::<WorkerRole>()).any(|known| known == key);
    is_setting && own_keys().all(|own| own != key) && !CHOSEN.contains(&key)
}

/// The variables with which the frontends and workers of a local cluster are started.
#[derive(Clone, Debug, Default)]
pub(crate) struct PartSettings(BTreeMap<String, String>);

impl Environment for PartSettings {
    fn get(&self, name: &str) -> Option<String> {
        self.0.get(name).cloned()
    }

    fn names(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }
}

impl PartSettings {
    pub(crate) fn set_value(&mut self, key: &str, value: &str) {
        self.0.insert(variable(key), value.to_owned());
    }

    /// Gives a part these settings in place of those that it would inherit.
    pub(crate) fn pass_to(&self, command: &mut std::process::Command) {
        for key in own_keys().chain(["config"]) {
            command.env_remove(variable(key));
        }
        command.envs(&self.0);
    }
}

/// The checked settings of a local cluster.
#[derive(Debug)]
pub(crate) struct LocalSettings {
    pub(crate) parts: PartSettings,
    /// The settings among `parts` that are for the frontends.
    pub(crate) frontend: UntiedFrontend,
    /// The bytes of memory that all parts share, if they are known.
    pub(crate) memory: Option<u64>,
}

impl LocalSettings {
    /// Fails if a setting needs certificates that `tls` does not supply. Those options must already include the ones
    /// that the data directory keeps.
    pub(crate) fn check_tls(&self, tls: &TlsArgs) -> Result<(), Problems> {
        let mut r = Reader::without_flags(&self.parts, BTreeMap::new());
        for mode in MODES {
            if !tls.is_on() && is_demanded(&r, mode) {
                r.problem(format!("`{mode}` asks for TLS, which is off: start with --tls"));
            }
        }
        if tls.tls_auth_clients != Some(true) && logs_clients_in(&r) {
            r.problem(
                "`tls-auth-clients-user` needs the certificates of clients: start with --tls-auth-clients",
            );
        }
        r.finish(Some(()))
    }

    /// Returns how a frontend and a worker of a cluster with so many of each will divide their memory, if it is known.
    pub(crate) fn plans(&self, frontends: usize, workers: usize) -> [Option<Plan>; 2] {
        let memory = LocalMemory::divide(self.memory, frontends, workers);
        // The problems of these settings were reported when they were first read.
        let r = &mut Reader::without_flags(&self.parts, BTreeMap::new());
        let (frontend, _) = UntiedFrontend::read(r);
        let worker = UntiedWorker::read(r);
        [
            memory.per_frontend.map(|memory| frontend.plan(r, memory)),
            memory.per_worker.map(|memory| worker.plan(r, memory)),
        ]
    }

    /// Refuses a [limit](Plan::breaks_limit) on memory that so many frontends and workers could not keep. Otherwise it
    /// returns a warning for each role that may outgrow its share.
    pub(crate) fn check_memory(
        &self,
        frontends: usize,
        workers: usize,
        is_confined: bool,
    ) -> anyhow::Result<Vec<String>> {
        let mut warnings = Vec::new();
        for (role, plan) in ["frontend", "worker"].into_iter().zip(self.plans(frontends, workers)) {
            let Some(((finding, advice), plan)) = plan.and_then(|plan| Some((plan.excess()?, plan))) else {
                continue;
            };
            let least = HumanBytes(LocalMemory::least(frontends, workers));
            let text = format!(
                "each {role}: {finding}; {advice}. With default sizes, this cluster needs {least} in all"
            );
            anyhow::ensure!(!plan.breaks_limit(is_confined), "the limit on memory cannot be kept by {text}");
            warnings.push(format!("memory is short for {text}"));
        }
        Ok(warnings)
    }
}

/// The things that the options of `tercet up` supply to its parts, and that other settings depend on.
#[derive(Default)]
pub(crate) struct Supplied {
    pub(crate) sentinel_port: bool,
}

/// Reads the file at `path`, and checks the parts' settings as the parts will. `read_options` is given a
/// reader of the file alone, from which it takes the options of `tercet up`.
pub(crate) fn read(
    path: Option<&Path>,
    environment: &dyn Environment,
    read_options: impl FnOnce(&mut Reader<'_>) -> Supplied,
) -> Result<LocalSettings, Problems> {
    let no_variables = PartSettings::default();
    let mut own = Reader::without_flags(&no_variables, BTreeMap::new());
    let role_keys = Vec::from_iter(keys::<FrontendRole>().chain(keys::<WorkerRole>()));
    if let Some(path) = path {
        own.load(path, &Vec::from_iter(role_keys.iter().copied().chain(own_keys())));
    }
    let supplied = read_options(&mut own);

    own.refuse_unknown_variables(environment);
    for key in CHOSEN {
        let in_file = own.file.contains_key(key).then(|| format!("`{key}` in the file"));
        let name = variable(key);
        for place in in_file.into_iter().chain(environment.set(&name).map(|_| name)) {
            own.problem(format!("{place} would be ignored: `tercet up` chooses that setting itself"));
        }
    }
    for key in COUNTS.into_iter().filter(|key| environment.set(&variable(key)).is_some()) {
        own.problem(format!("{} would be ignored: give `tercet up` the number with --{key}", variable(key)));
    }

    // TERCET_SHARDS is the frontends' own setting, whereas --shards gives them an order.
    let passed_on = role_keys.into_iter().filter(|key| is_passed_on(key) || *key == "shards");
    let (mut inherited, mut file) = (PartSettings::default(), BTreeMap::new());
    let outer = Reader::without_flags(environment, BTreeMap::new());
    for key in passed_on {
        if let Some(value) = outer.layer(Origin::Environment, key) {
            inherited.0.insert(variable(key), value);
        } else if let Some(value) = own.layer(Origin::File, key).filter(|_| is_passed_on(key)) {
            file.insert(key.to_owned(), value);
        }
    }
    if inherited.0.remove(&variable("tls-client-ca")).or(file.remove("tls-client-ca")).is_some() {
        own.problem(
            "`tls-client-ca` (TERCET_TLS_CLIENT_CA) would lock `tercet up` out of its own frontend: use \
             --tls-auth-clients, and append your authority to tls/client-ca.crt in the data directory",
        );
    }
    let mut of_parts = Reader::without_flags(&inherited, file.clone());
    let (frontend, process) = UntiedFrontend::read(&mut of_parts);
    frontend.check_sentinel(&mut of_parts, supplied.sentinel_port);
    UntiedWorker::read(&mut of_parts);
    own.problems.append(&mut of_parts.problems);
    let memory = process.memory(environment);
    let mut parts = inherited;
    parts.0.extend(file.into_iter().map(|(key, value)| (variable(&key), value)));
    own.finish(Some(LocalSettings { parts, frontend, memory }))
}
