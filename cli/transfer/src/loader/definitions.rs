//! Loads what a source has beside its keys: function libraries, users and the definitions of search indexes.
//!
//! A resumed load replaces none of them, and brings none back that an earlier run has loaded.

use std::collections::HashMap;

use redis::cmd;
use xxhash_rust::xxh3::xxh3_128;

use super::Loader;
use crate::client::{Client, Refusal, unless_refused};
use crate::default_user::STAND_IN_PREFIX;
use crate::users::{Dialect, Listed};

const INDEXES: &str = "the list of search indexes";
/// The note in the progress that has a hash of the cluster's search indexes before the first run.
pub(super) const INDEXES_BEFORE: &str = "indexes before";

/// The kinds of definitions that a load takes from its source.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Kinds {
    pub(crate) functions: bool,
    pub(crate) users: bool,
    pub(crate) indexes: bool,
}

impl Kinds {
    pub(crate) const ALL: Self = Self { functions: true, users: true, indexes: true };
}

impl Loader {
    pub(crate) fn library(&mut self, text: &[u8]) -> anyhow::Result<()> {
        if !self.kinds.functions {
            self.loaded.not_merged.insert("functions");
            return Ok(());
        }
        // The first line has the library's name.
        let first_line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let note = format!("library {}", digest(first_line));
        if self.was_loaded(&note)? {
            return Ok(());
        }
        let replace = (!self.is_resumed()).then_some("REPLACE");
        match self.clients[0].call::<Vec<u8>>(cmd("FUNCTION").arg("LOAD").arg(replace).arg(text)) {
            Ok(name) => {
                self.labels.insert(label("function library", &name));
                self.loaded.libraries += 1;
                self.note_loaded(&note)?;
            }
            Err(_) if self.is_resumed() && self.clients[0].libraries()?.iter().any(|own| own == text) => {
                self.loaded.libraries += 1;
            }
            Err(error) => self.refuse_for_now("a function library", error.downcast::<Refusal>()?),
        }
        Ok(())
    }

    /// Does [`Self::listed_users`] for the lines of Tercet's ACL LIST.
    pub(crate) fn users<'a>(&mut self, lines: impl Iterator<Item = &'a [u8]>) -> anyhow::Result<()> {
        self.listed_users(&Dialect::default().read(lines))
    }

    /// Creates or replaces users. `default` and the user who is loading stay as they are, so that loading neither opens
    /// a cluster nor locks its operator out.
    pub(crate) fn listed_users(&mut self, users: &[Listed]) -> anyhow::Result<()> {
        if !self.kinds.users {
            self.loaded.not_merged.extend(users.iter().any(|user| !user.is_default()).then_some("users"));
            return Ok(());
        }
        let own: Vec<u8> = self.clients[0].call(cmd("ACL").arg("WHOAMI"))?;
        let staying = if self.is_resumed() { self.clients[0].users()? } else { Vec::new() };
        let staying = Dialect::default().read(staying.iter().map(Vec::as_slice));
        let staying: HashMap<_, _> = staying.iter().map(|user| (&user.name, user)).collect();
        for user in users {
            let label = user.label();
            self.labels.insert(label.clone());
            if user.is_default() || user.name == own || self.was_loaded(&label)? {
                continue;
            }
            match (&user.rules, staying.get(&user.name)) {
                (Err(reason), _) => self.refuse(&label, reason),
                (Ok(_), Some(found)) if found.user() == user.user() => self.loaded.users += 1,
                (Ok(_), Some(_)) => self.refuse(&label, "the cluster has another of that name, which stays"),
                (Ok(rules), None) => match self.clients[0].call(&rules.command(&user.name)) {
                    Ok(()) => {
                        self.loaded.users += 1;
                        self.note_loaded(&label)?;
                    }
                    Err(error) => self.refuse_for_now(&label, error.downcast::<Refusal>()?),
                },
            }
        }
        Ok(())
    }

    /// Records that `--default-user` has copied these users before the first key, so that no later run does it again.
    pub(crate) fn note_users(&mut self, users: &[Listed]) -> anyhow::Result<()> {
        self.begin()?;
        users.iter().filter(|user| user.rules.is_ok()).try_for_each(|user| self.note_loaded(&user.label()))
    }

    /// Takes the definitions of search indexes, as SNAPSHOT INDEXES returns them. They are loaded last, because a
    /// full index would refuse keys.
    pub(crate) fn indexes(&mut self, dump: &[u8]) {
        match self.kinds.indexes {
            true => self.indexes = Some(dump.to_vec()),
            false => self.loaded.not_merged.extend((!dump.is_empty()).then_some("indexes")),
        }
    }

    pub(super) fn store_indexes(&mut self) -> anyhow::Result<()> {
        let Some(dump) = self.indexes.take() else { return Ok(()) };
        if self.was_loaded(INDEXES)? {
            return Ok(());
        }
        if let Some(before) = self.progress.as_ref().and_then(|progress| progress.noted(INDEXES_BEFORE)) {
            let present = digest_of_indexes(&mut self.clients[0])?;
            if present.as_bytes() != before && present != digest(&dump) {
                self.refuse(INDEXES, "the cluster's indexes have been changed since the first run, and stay");
                return Ok(());
            }
        }
        match self.clients[0].call::<u64>(cmd("SNAPSHOT").arg("SETINDEXES").arg(dump)) {
            Ok(count) => {
                self.loaded.indexes += count;
                self.note_loaded(INDEXES)?;
            }
            Err(error) => self.refuse_for_now(INDEXES, error.downcast::<Refusal>()?),
        }
        // A frontend begins to build when it reads the definitions, at the latest for the first search.
        for address in self.clients[0].slots().addresses() {
            let _ = self.clients[0].at(&address).attempt(|frontend| frontend.call::<()>(&cmd("FT._LIST")));
        }
        Ok(())
    }

    /// Adds the cluster's other function libraries and users to the report, of the kinds that were loaded. It does not
    /// delete them, because an operator may have made them for this cluster.
    pub(crate) fn find_extras(&mut self) -> anyhow::Result<()> {
        let (client, mut extras) = (&mut self.clients[0], Vec::new());
        // A resumed run does not learn the names of the libraries that were loaded before.
        if self.kinds.functions && self.resumed.is_none() {
            let libraries: Vec<HashMap<String, redis::Value>> = client.call(cmd("FUNCTION").arg("LIST"))?;
            for name in libraries.into_iter().filter_map(|mut library| library.remove("library_name")) {
                extras.push(label("function library", &redis::from_redis_value::<Vec<u8>>(name)?));
            }
        }
        if self.kinds.users {
            let users: Vec<Vec<u8>> = client.call(cmd("ACL").arg("USERS"))?;
            let is_extra =
                |name: &&Vec<u8>| *name != b"default" && !name.starts_with(STAND_IN_PREFIX.as_bytes());
            extras.extend(users.iter().filter(is_extra).map(|name| label("user", name)));
        }
        extras.retain(|extra| !self.labels.contains(extra));
        self.loaded.extras = extras;
        Ok(())
    }

    fn was_loaded(&mut self, what: &str) -> anyhow::Result<bool> {
        self.begin()?;
        Ok(self.progress.as_ref().is_some_and(|progress| progress.noted(what).is_some()))
    }

    fn note_loaded(&mut self, what: &str) -> anyhow::Result<()> {
        self.progress.iter().try_for_each(|progress| progress.note(&mut self.clients[0], what, "loaded"))
    }
}

fn label(kind: &str, name: &[u8]) -> String {
    format!("{kind} {}", name.escape_ascii())
}

fn digest(bytes: &[u8]) -> String {
    format!("{:032x}", xxh3_128(bytes))
}

pub(super) fn digest_of_indexes(cluster: &mut Client) -> anyhow::Result<String> {
    Ok(digest(&unless_refused(cluster.indexes(), Refusal::is_permanent)?.unwrap_or_default()))
}
