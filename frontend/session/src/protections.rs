//! Notices that this frontend lacks a protection which the cluster had, and says so in the log and as a condition.
//!
//! The [record](Protections) is stored in the cluster, so a loss is noticed even if all frontends have restarted.

use std::sync::Arc;
use std::time::Duration;

use tercet_common::{Database, UnixMillis};
use tercet_coordinator::health::protections::{Loss, Protections};
use tercet_monitoring::symptom::{Name, Symptom};
use tercet_runner::Failure;

use crate::command::server::parameter_value;
use crate::document::Document;
use crate::gateway::Gateway;

/// The key of the record in [`Database::SHARED`].
const RECORD: &str = "protections";
/// The first and the longest pause between two attempts to update the record.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// The parameters of CONFIG SET that protect the data or restrict clients, each with the setting that makes its value
/// last. Any value counts, since a return to a lower limit or to another policy evicts keys.
const PARAMETERS: [(&str, &str); 3] =
    [("maxclients", "clients-max"), ("maxmemory", "maxmemory"), ("maxmemory-policy", "maxmemory-policy")];

/// Returns the name that a parameter has in the record.
fn recorded_name(parameter: &str) -> String {
    format!("CONFIG SET {parameter}")
}

/// The result of comparing this frontend's settings with those of its predecessors.
#[derive(Default)]
pub(crate) struct Comparison {
    record: Protections,
    /// The digest of the stored users, if a new `password` setting has lifted their restrictions of `default`.
    overridden_users: Option<String>,
}

/// Reports the protections that this frontend lacks, and then records those that CONFIG SET gives it. A frontend runs it
/// from when it begins to serve. It never ends.
pub async fn watch(gateway: Arc<Gateway>) {
    compare(gateway.clone()).await;
    loop {
        gateway.parameters_changed.notified().await;
        while !matches!(store_parameters(&gateway).await, Ok(true)) {
            tokio::time::sleep(PAUSES.1).await;
        }
    }
}

/// Adds the values of CONFIG SET to the stored record. Returns `false` if another frontend has changed that meanwhile.
async fn store_parameters(gateway: &Gateway) -> Result<bool, Failure> {
    if !PARAMETERS.iter().any(|(parameter, _)| gateway.parameters.lock().contains_key(parameter)) {
        return Ok(true);
    }
    add_parameters(gateway, &mut gateway.protections.lock().record);
    let document = Document::read(&gateway.coordinator, Database::SHARED, RECORD).await?;
    let earlier = Protections::decode(document.bytes.as_deref().unwrap_or_default());
    let mut record = earlier.clone();
    add_parameters(gateway, &mut record);
    Ok(record == earlier || document.replace(&gateway.coordinator, record.encode().into()).await?)
}

/// Adds the values of CONFIG SET to `record`, and removes those that the settings give anyway.
fn add_parameters(gateway: &Gateway, record: &mut Protections) {
    for (parameter, _) in PARAMETERS {
        let (name, value) = (recorded_name(parameter), parameter_value(gateway, parameter));
        if gateway.parameters.lock().contains_key(parameter) {
            record.insert(&name, Some(value));
        } else {
            record.remove_if_equal(&name, &value);
        }
    }
}

/// Compares this frontend's protections with the cluster's record, logs the losses, and updates the record. It retries
/// until it has succeeded.
async fn compare(gateway: Arc<Gateway>) {
    let (mut pause, mut logged) = (PAUSES.0, Vec::new());
    loop {
        let is_done = matches!(update(&gateway).await, Ok(true));
        for Symptom { cause, .. } in symptoms(&gateway) {
            if !logged.contains(&cause) {
                tracing::warn!("{cause}");
                logged.push(cause);
            }
        }
        if is_done {
            return;
        }
        tokio::time::sleep(pause).await;
        pause = PAUSES.1.min(pause * 2);
    }
}

/// Makes one attempt at [`compare`]. Returns `false` if another frontend has changed the record meanwhile.
async fn update(gateway: &Gateway) -> Result<bool, Failure> {
    let document = Document::read(&gateway.coordinator, Database::SHARED, RECORD).await?;
    gateway.users.load().await?;
    let earlier = Protections::decode(document.bytes.as_deref().unwrap_or_default());
    let mut record = earlier.after_start(&gateway.config.protections(), UnixMillis::now());
    add_parameters(gateway, &mut record);
    let users = gateway.users.clone();
    let overridden_users = match gateway.config.password {
        Some(_) => {
            tercet_runner::offload(move || users.is_default_overridden().then(|| users.digest())).await?
        }
        None => None,
    };
    *gateway.protections.lock() = Comparison { record: record.clone(), overridden_users };
    Ok(record == earlier || document.replace(&gateway.coordinator, record.encode().into()).await?)
}

/// Returns a symptom for each protection that is still missing.
pub(crate) fn symptoms(gateway: &Gateway) -> Vec<Symptom> {
    let Comparison { record, overridden_users } = &*gateway.protections.lock();
    // A password that is stored with the users replaces the setting.
    let is_missing = |loss: &Loss<'_>| loss.setting != "password" || !gateway.demands_password();
    let describe = |loss: Loss<'_>| {
        let value = loss.value.map(|value| format!(" = {value:?}")).unwrap_or_default();
        let (consequence, setting) = (loss.consequence(), loss.setting);
        let cause = match PARAMETERS.iter().find(|(parameter, _)| recorded_name(parameter) == setting) {
            Some((_, lasting)) => {
                format!("a restart has undone `{setting}`; the setting `{lasting}{value}` makes it last")
            }
            None => {
                format!("{consequence}, because this frontend lacks the earlier setting `{setting}{value}`")
            }
        };
        Symptom::new(Name::ProtectionLost, cause)
    };
    let mut all = Vec::from_iter(record.losses(UnixMillis::now()).filter(is_missing).map(describe));
    if overridden_users.as_ref().is_some_and(|digest| *digest == gateway.users.digest()) {
        let cause = "the new `password` has given the user `default` all permissions, and `ACL SETUSER default` \
                     restricts it again";
        all.push(Symptom::new(Name::ProtectionLost, cause).of("users"));
    }
    all
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tercet_config::{Config, Secret};
    use tercet_coordinator::Coordinator;
    use tercet_coordinator::memory::MemoryEngine;

    use super::*;
    use crate::acl::DEFAULT_USER;
    use crate::command::server::restore_parameter;
    use crate::command::table::TABLE;

    async fn start(cluster: &Coordinator, password: Option<&str>, archive: Option<&str>) -> Arc<Gateway> {
        let mut config = Config::new(Vec::new());
        config.password = password.map(Secret::new);
        config.archive = archive.map(|place| place.parse().unwrap());
        let gateway = Arc::new(Gateway::new(Arc::new(config), cluster.clone(), &TABLE, 0));
        compare(gateway.clone()).await;
        gateway
    }

    fn told(gateway: &Gateway) -> Vec<String> {
        let lost = gateway.own_symptoms().into_iter().filter(|it| it.name == Name::ProtectionLost);
        lost.map(|it| it.cause).collect()
    }

    #[tokio::test]
    async fn every_start_without_an_earlier_protection_names_its_setting() {
        let cluster = Coordinator::new(MemoryEngine::new());
        assert_eq!(told(&*start(&cluster, Some("hunter2"), Some("/a")).await), [""; 0]);
        let stored = Document::read(&cluster, Database::SHARED, RECORD).await.unwrap().bytes.unwrap();
        assert_eq!(stored, r#"{"archive":{"value":"/a"},"password":{}}"#);
        for _ in 0..2 {
            let causes = told(&*start(&cluster, None, None).await);
            assert!(
                causes[0].ends_with(r#"`archive = "/a"`"#) && causes[1].ends_with("`password`"),
                "{causes:?}"
            );
        }
        let gateway = start(&cluster, None, Some("/b")).await;
        assert_eq!(told(&gateway).len(), 1);
        gateway.users.set_default_password("stored".into()).await.unwrap();
        assert_eq!(told(&gateway), [""; 0]);
    }

    #[tokio::test]
    async fn a_new_password_that_lifts_the_restrictions_of_default_is_reported() {
        let cluster = Coordinator::new(MemoryEngine::new());
        let restrict = async |gateway: &Gateway| {
            let rules = [Bytes::from("-flushall")];
            let users = &gateway.users;
            users
                .change(move |all| all.entry(DEFAULT_USER.into()).or_default().apply_all(&rules))
                .await
                .unwrap();
        };
        restrict(&*start(&cluster, Some("old"), None).await).await;
        assert_eq!(told(&*start(&cluster, Some("old"), None).await), [""; 0]);
        let gateway = start(&cluster, Some("new"), None).await;
        assert!(told(&gateway)[0].contains("ACL SETUSER default"));
        restrict(&gateway).await;
        assert_eq!(told(&gateway), [""; 0]);
    }

    #[tokio::test]
    async fn a_limit_of_config_set_is_missed_after_a_restart_until_it_is_set_again() {
        let cluster = Coordinator::new(MemoryEngine::new());
        let set = async |gateway: &Gateway, name: &str, value: &str| {
            restore_parameter(gateway, name, value);
            assert!(store_parameters(gateway).await.unwrap());
        };
        let first = start(&cluster, None, None).await;
        set(&first, "maxmemory", "1gb").await;
        // This is the default, so nothing is lost with it.
        set(&first, "maxmemory-policy", "noeviction").await;
        // A successor inherits the values before it compares.
        compare(first.clone()).await;
        assert_eq!(told(&first), [""; 0]);

        let second = start(&cluster, None, None).await;
        let causes = told(&second);
        assert!(causes.len() == 1 && causes[0].contains(r#"`maxmemory = "1073741824"`"#), "{causes:?}");
        set(&second, "maxmemory", "0").await;
        assert_eq!(told(&second), [""; 0]);
        assert_eq!(told(&*start(&cluster, None, None).await), [""; 0]);
    }
}
