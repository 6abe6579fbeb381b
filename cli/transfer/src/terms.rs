//! What an operator lets a restore or an import do. By default they replace no key that the cluster had, leave the data
//! no less protected than it was, and succeed only if all of it has arrived.

use std::process::ExitCode;

// A doc comment here would become the commands' help.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub(crate) struct Terms {
    /// Accept a cluster that is not empty: keys of the same name are replaced, and nothing else changes
    #[arg(long)]
    pub(crate) merge: bool,
    /// With --merge, load the function libraries too, in place of those of the same name
    #[arg(long)]
    pub(crate) functions: bool,
    /// Before the first key, give the cluster's `default` the password and rules of the source's
    #[arg(long)]
    pub(crate) default_user: bool,
    /// Accept a cluster that lacks the source's password, restrictions or TLS
    #[arg(long)]
    pub(crate) allow_unprotected: bool,
    /// Exit with 0 although some data is left out
    #[arg(long)]
    pub(crate) allow_incomplete: bool,
}

impl Terms {
    pub(crate) fn loads_functions(self) -> bool {
        !self.merge || self.functions
    }
}

/// Returns the exit code of a command that has run to its end, and has reported what it left out.
pub(crate) fn exit_code(is_complete: bool, allow_incomplete: bool) -> ExitCode {
    let has_succeeded = is_complete || allow_incomplete;
    if !has_succeeded {
        eprintln!("some data is left out, so the exit code is 1; --allow-incomplete accepts that");
    }
    tercet_cli::exit::of(has_succeeded)
}
