//! The report of a restore or an import.

use std::collections::BTreeSet;
use std::fmt;
use std::process::ExitCode;

use serde::Serialize;
use tercet_cli::output;

use crate::terms::exit_code;
use crate::write_counts;

#[derive(Debug, Default, Serialize)]
pub(crate) struct Loaded {
    /// The number of keys that were written or deleted. A key that changes during a live import counts again.
    pub(crate) keys: u64,
    /// The number of keys that an earlier run has loaded, and that this one has left alone.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) earlier: u64,
    pub(crate) expired: u64,
    pub(crate) libraries: u64,
    pub(crate) users: u64,
    pub(crate) indexes: u64,
    pub(crate) refused: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) moment: Option<String>,
    /// The function libraries and users that the cluster has and the source does not.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) extras: Vec<String>,
    /// The kinds of definitions that the source has and a merge has left out, by the names of their options.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) not_merged: BTreeSet<&'static str>,
    /// The warnings that were printed before the keys were loaded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Loaded {
    /// Names and counts something of the source that does not arrive.
    pub(crate) fn refuse(&mut self, what: &str, reason: impl fmt::Display) {
        self.refused += 1;
        eprintln!("{what} is not loaded: {reason}");
    }

    pub(crate) fn report(self, allow_incomplete: bool) -> ExitCode {
        output::print(&self);
        exit_code(self.refused == 0, allow_incomplete)
    }
}

impl fmt::Display for Loaded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "loaded {} keys", self.keys)?;
        if let Some(moment) = &self.moment {
            write!(f, " as of {moment}")?;
        }
        let others = [
            ("function libraries", self.libraries),
            ("users", self.users),
            ("search indexes", self.indexes),
            ("left from an earlier run", self.earlier),
            ("already expired", self.expired),
            ("NOT LOADED", self.refused),
            ("WARNINGS", self.warnings.len() as u64),
        ];
        write_counts(f, &others)?;
        for kind in &self.not_merged {
            write!(
                f,
                "\nthe source's {kind} are not loaded, because a merge changes only keys; --{kind} adds them"
            )?;
        }
        self.extras.iter().try_for_each(|extra| write!(f, "\n{extra} is not from that moment, and stays"))
    }
}
