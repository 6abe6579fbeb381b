//! The note that the serving process leaves in the database, and the decision that other processes base on it. Pure.
//!
//! The note outlasts its process. Other roles may read it, and dumps contain it, so it has no secret and no hash of one.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tercet_config::{Config, LeftOut};
use tercet_frontend::{Standing, StartError, Terms};
use tercet_worker::store::Login;

use super::predecessors::Predecessors;

/// What the serving process tells its standbys and its successors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Note {
    /// The random number by which the process's beacon is recognized.
    pub(super) id: u64,
    pub(super) beacon: SocketAddr,
    /// The machine's addresses other than loopback, if the beacon listens on all of them.
    pub(super) hosts: Vec<IpAddr>,
    pub(super) resp: SocketAddr,
    pub(super) rest: SocketAddr,
    /// Release 0.8.0 tells only its addresses.
    pub(super) settings: Option<HolderSettings>,
}

/// The settings with which a process serves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HolderSettings {
    pub(super) environment: Environment,
    /// The setting `database-bytes-max`, as given or kept.
    pub(super) bytes_max: u64,
    /// The limit that is in force, which a predecessor may have raised. A successor without the setting keeps this one.
    pub(super) bytes_in_force: u64,
    pub(super) terms: Terms,
    /// The predecessors whose limits apply in place of this process's own.
    #[serde(default, skip_serializing_if = "Predecessors::is_empty")]
    pub(super) predecessors: Predecessors,
    pub(super) unix_socket: Option<PathBuf>,
    /// A random value that goes into each question about a password, so that the network learns nothing from one.
    pub(super) salt: [u64; 2],
}

/// The names by which people keep environments apart, such as staging and production.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Environment {
    cluster_id: String,
    worker_id: String,
    // These are the fields of the process's `Login`.
    database: String,
    account: String,
    schema: String,
}

impl Environment {
    pub(super) fn new(worker: &tercet_worker::Config, login: &Login) -> Self {
        let Login { database, account, schema } = login.clone();
        Self {
            cluster_id: worker.cluster_id.clone(),
            worker_id: worker.id.to_string(),
            database,
            account,
            schema,
        }
    }
}

/// The reason why a process must not serve its database's store, or stand by for it.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error(
        "this process has the {setting} {own:?}, but the store in its schema has {stored:?}. Give another environment \
         a store of its own with `--schema`. If this one is meant to share the keys, give it the same value"
    )]
    OtherEnvironment { setting: &'static str, own: String, stored: String },
    #[error(transparent)]
    LeftOut(#[from] LeftOut),
    #[error(transparent)]
    Listener(StartError),
}

impl Note {
    /// Returns `None` if the text is no note of this or an earlier release.
    pub(super) fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    /// Fails if the note is that of another environment than `own`. This holds for a process that has ended too.
    pub(super) fn check(&self, own: &Environment) -> Result<(), Refusal> {
        let Some(HolderSettings { environment: stored, .. }) = &self.settings else { return Ok(()) };
        // A copy of the database may have any schema, and an administrator may change that of an account.
        let is_neighbour = own.database == stored.database && own.account != stored.account;
        for (setting, own, stored, counts) in [
            ("`cluster-id`", &own.cluster_id, &stored.cluster_id, true),
            ("`id`", &own.worker_id, &stored.worker_id, true),
            ("`search_path`", &own.schema, &stored.schema, is_neighbour),
        ] {
            if counts && own != stored {
                return Err(Refusal::OtherEnvironment { setting, own: own.clone(), stored: stored.clone() });
            }
        }
        Ok(())
    }

    /// Decides whether a process with this `config` may stand by for the note's process, which is alive. Returns the demand
    /// that keeps it from forwarding clients, if there is one. See [`Terms::judge`].
    pub(super) fn judge(
        &self,
        config: &Config,
        covers_password: bool,
    ) -> Result<Option<&'static str>, Refusal> {
        match self.terms().map(|terms| terms.judge(config, covers_password)) {
            None | Some(Standing::Ready(_)) => Ok(None),
            Some(Standing::Stricter(demand)) => Ok(Some(demand)),
            Some(Standing::Refused(left_out)) => Err(left_out.into()),
        }
    }

    pub(super) fn terms(&self) -> Option<&Terms> {
        Some(&self.settings.as_ref()?.terms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESSES: &str =
        r#""id":7,"beacon":"127.0.0.1:1","hosts":[],"resp":"127.0.0.1:2","rest":"127.0.0.1:3""#;
    const SETTINGS: &str = concat!(
        r#""settings":{"environment":{"cluster_id":"tercet","worker_id":"w1","#,
        r#""database":"shop/5","account":"shop/","schema":"public"},"#,
        r#""bytes_max":9,"bytes_in_force":10,"terms":{"settings":{"databases":"32"},"authorities":[4],"#,
        r#""retention":{"dataset_bytes":5,"archive_seconds":0,"evictable":2}},"unix_socket":"/s","salt":[1,2]}"#
    );

    #[test]
    fn the_notes_of_formats_16_and_17_are_read() {
        assert_eq!(Note::parse(&format!("{{{ADDRESSES}}}")).unwrap().settings, None);
        let text = format!("{{{ADDRESSES},{SETTINGS}}}");
        assert_eq!(serde_json::to_string(&Note::parse(&text).unwrap()).unwrap(), text);
    }

    #[test]
    fn each_name_of_another_environment_is_refused() {
        let note = Note::parse(&format!("{{{ADDRESSES},{SETTINGS}}}")).unwrap();
        let check = |names: &str| {
            let names = Vec::from_iter(names.split(' ').map(str::to_owned));
            let [cluster_id, worker_id, database, account, schema] = <[String; 5]>::try_from(names).unwrap();
            note.check(&Environment { cluster_id, worker_id, database, account, schema })
        };
        for names in
            ["tercet w1 shop/5 blue/ public", "tercet w1 shop/5 shop/ new", "tercet w1 copy/6 test/ test"]
        {
            assert!(check(names).is_ok(), "{names}");
        }
        for (names, setting) in [
            ("staging w1 shop/5 shop/ public", "`cluster-id`"),
            ("tercet staging shop/5 shop/ public", "`id`"),
            ("tercet w1 shop/5 shop/staging staging", "`search_path`"),
            ("tercet w1 shop/5 test/ staging", "`search_path`"),
        ] {
            assert!(check(names).unwrap_err().to_string().contains(&format!("{setting} \"staging\"")));
        }
    }
}
