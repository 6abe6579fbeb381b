//! Stores the [settings that a cluster keeps](Config::completed) and the lasting values of CONFIG SET, and judges
//! whether a frontend may serve with the settings that it has.
//!
//! The users are not loaded before the result is [`Fitness::Fits`], so until then the gateways serve only diagnostics.
//! By then the frontend's own settings are stored, so no write is acknowledged under one that a crash could lose.

pub(crate) mod record;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tercet_commands::CommandError;
use tercet_common::{Database, UnixMillis};
use tercet_config::{Config, KeptValues, LeftOut};
use tercet_coordinator::document::Document;
use tercet_coordinator::{Coordinator, Loading, OpError};
use tercet_runner::Failure;

use self::record::{LASTING, Override, Record};
use crate::earlier;

/// The key of the record in [`Database::SHARED`]. Its tag puts it beside the users, so that a frontend needs no further
/// workers to start.
const RECORD: &str = "{users}settings";
const RETRY_AFTER: Duration = Duration::from_millis(20);
const UNREADABLE: &str = "the cluster's stored settings are damaged or from a newer release";
const PASSWORD_LEFT_OUT: &str = "the cluster has `password`, so give that setting again, or take it away with \
                                 `--reset-default-user yes`";

/// The result of comparing a gateway's configuration with the cluster's kept settings.
#[derive(Clone, Debug)]
pub enum Fitness {
    Fits,
    /// The frontend may serve through new gateways with this configuration.
    Needs(Arc<Config>),
    Refused(LeftOut),
}

/// One gateway's access to the cluster's kept settings. It reads and stores nothing unless the gateway is
/// [part of a frontend](crate::Users::begin).
pub struct KeptSettings {
    coordinator: Coordinator,
    /// The settings that the process was started with. The gateway's configuration may have kept values on top.
    given: OnceLock<Arc<Config>>,
    /// When the process was started.
    started_at: OnceLock<UnixMillis>,
    /// The kept values that the gateway's configuration has.
    in_force: KeptValues,
    /// The newest version of the record that this gateway has read or stored.
    record: Mutex<Record>,
    /// The names and values of the settings that the frontends have reported.
    reported: Mutex<Vec<(String, String)>>,
    /// The result of the comparison, which never changes once there is one.
    fitness: Mutex<Option<Fitness>>,
}

impl KeptSettings {
    pub(crate) fn new(config: &Config, coordinator: Coordinator) -> Self {
        Self {
            coordinator,
            given: OnceLock::new(),
            started_at: OnceLock::new(),
            in_force: config.kept_values(),
            record: Mutex::default(),
            reported: Mutex::default(),
            fitness: Mutex::new(Some(Fitness::Fits)),
        }
    }

    pub(crate) fn begin(&self, given: Arc<Config>, started_at: UnixMillis) {
        self.started_at.get_or_init(|| started_at);
        assert!(self.given.set(given).is_ok(), "a gateway begins once");
        *self.fitness.lock() = None;
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.given.get().is_some()
    }

    /// Returns the fitness, or `None` if the record has yet to be read.
    pub fn fitness(&self) -> Option<Fitness> {
        self.fitness.lock().clone()
    }

    pub fn fit(&self) -> bool {
        matches!(*self.fitness.lock(), Some(Fitness::Fits))
    }

    /// Compares the settings, and returns only if the result is [`Fitness::Fits`].
    pub async fn until_fit(&self) {
        while self.check().await.is_err() {
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    /// Notes the settings of all frontends, as names and values, so that CONFIG SET overrides each of them.
    pub fn note_reported(&self, settings: Vec<(String, String)>) {
        *self.reported.lock() = settings;
    }

    /// Calls `apply` with the name and value of each parameter of CONFIG SET that is stored, as far as this gateway has
    /// read them. The record cannot change meanwhile, so an older version is never applied after a newer one.
    pub fn for_each_parameter(&self, mut apply: impl FnMut(&str, &str)) {
        for (name, stored) in &self.record.lock().parameters {
            if let Some(stored) = stored {
                apply(name, &stored.value);
            }
        }
    }

    /// Whether the record decides on this parameter of CONFIG SET, so that a value from another frontend is outdated.
    pub fn decides(&self, parameter: &str) -> bool {
        self.record.lock().parameters.contains_key(parameter)
    }

    /// Compares the settings unless that has been done, and fails unless the result lets the gateway serve.
    pub(crate) async fn check(&self) -> Result<(), Failure> {
        if let Some(given) = self.given.get().filter(|_| self.fitness().is_none()) {
            let fitness = self.judge(given).await?;
            self.fitness.lock().get_or_insert(fitness);
        }
        if self.fit() { Ok(()) } else { Err(OpError::Loading(Loading::Users).into()) }
    }

    /// Compares the frontend's settings with the record, and stores them unless the frontend is refused.
    async fn judge(&self, given: &Config) -> Result<Fitness, Failure> {
        loop {
            let (document, stored) = self.read().await?;
            let mut record = match &stored {
                Some(record) => record.clone(),
                None => earlier::read_protections(&self.coordinator, given).await?,
            };
            let started_at = *self.started_at.get().expect("the gateway has begun");
            record.take_settings(given, started_at, UnixMillis::now());
            let completed = given.completed(&record.settings);
            let mut lacking = completed.as_ref().err().cloned().unwrap_or(LeftOut(Vec::new()));
            if record.needs_password && given.password.is_none() && !given.reset_default_user {
                lacking.0.push(PASSWORD_LEFT_OUT.to_owned());
            }
            let Some(completed) = completed.ok().filter(|_| lacking.0.is_empty()) else {
                return Ok(Fitness::Refused(lacking));
            };
            if self.store(document, stored, record).await? {
                let fits = completed.kept_values() == self.in_force;
                return Ok(if fits { Fitness::Fits } else { Fitness::Needs(completed.into()) });
            }
        }
    }

    async fn read(&self) -> Result<(Document, Option<Record>), Failure> {
        let document = Document::read(&self.coordinator, Database::SHARED, RECORD).await?;
        let stored = document.bytes.as_deref().map(serde_json::from_slice).transpose();
        Ok((document, stored.map_err(|_| CommandError::text(format!("ERR {UNREADABLE}")))?))
    }

    /// Makes `record` the successor of the version `stored`, unless they are equal. Returns `false` if another writer
    /// was first.
    async fn store(
        &self,
        document: Document,
        stored: Option<Record>,
        mut record: Record,
    ) -> Result<bool, Failure> {
        if stored.as_ref() != Some(&record) {
            record.version += 1;
            let bytes = serde_json::to_vec(&record).expect("all maps of the record have texts as keys");
            if !document.replace(&self.coordinator, bytes.into()).await? {
                return Ok(false);
            }
        }
        let mut known = self.record.lock();
        if known.version <= record.version {
            *known = record;
        }
        Ok(true)
    }

    /// Applies `edit` to the stored record, and returns once the result is durable.
    async fn change(&self, edit: impl Fn(&mut Record)) -> Result<(), Failure> {
        self.check().await?;
        loop {
            let (document, stored) = self.read().await?;
            let mut record = stored.clone().unwrap_or_else(|| self.record.lock().clone());
            edit(&mut record);
            if self.store(document, stored, record).await? {
                return Ok(());
            }
        }
    }

    /// Reads the record again, to pick up the changes of the other shards' frontends.
    pub async fn refresh(&self) -> Result<(), Failure> {
        if self.has_begun() { self.change(|_| {}).await } else { Ok(()) }
    }

    /// Whether the setting `reset-default-user` has yet to have its effect.
    pub(crate) fn is_reset_due(&self) -> bool {
        self.given.get().is_some_and(|given| given.reset_default_user)
            && self.started_at.get().is_some_and(|at| self.record.lock().takes_reset(*at, UnixMillis::now()))
    }

    /// Records that the stored users have this frontend's password, and the reset of `default` if that was due.
    pub(crate) async fn note_users_stored(&self) -> Result<(), Failure> {
        let is_reset = self.is_reset_due();
        if !is_reset && !self.record.lock().needs_password {
            return Ok(());
        }
        self.change(|record| (record.is_reset_done, record.needs_password) = (is_reset, false)).await
    }

    /// Stores those of these parameters and values of CONFIG SET that last.
    pub async fn store_parameters(&self, changes: &[(&str, &str)]) -> Result<(), Failure> {
        let find = |name: &str| LASTING.iter().find(|lasting| lasting.parameter == name);
        let changes = Vec::from_iter(changes.iter().filter_map(|(name, value)| Some((find(name)?, *value))));
        let Some(given) = self.given.get().filter(|_| !changes.is_empty()) else { return Ok(()) };
        self.change(|record| {
            for (lasting, value) in &changes {
                let reported = self.reported.lock();
                let theirs = reported.iter().filter(|(name, _)| name == lasting.setting);
                let own = given.states(lasting.setting).then(|| (lasting.value)(given));
                let new = Override {
                    value: (*value).to_owned(),
                    set_at: Some(UnixMillis::now().0),
                    was_stated: own.is_some(),
                    over: theirs.map(|(_, value)| value.clone()).chain(own).collect(),
                };
                record.set(lasting, new);
            }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_does_not_hold_a_reset_back() {
        let mut record = Record { is_reset_done: true, ..Record::default() };
        record.take_settings(&Config::new(Vec::new()), UnixMillis(i64::MAX), UnixMillis(i64::MAX));
        assert!(record.takes_reset(UnixMillis(1), UnixMillis(2)));
    }

    #[test]
    fn the_record_lies_beside_the_users() {
        let record = tercet_common::Key::new(Database::SHARED, RECORD).unwrap();
        assert_eq!(record.partition(), tercet_core::transactions::names::users().partition());
    }
}
