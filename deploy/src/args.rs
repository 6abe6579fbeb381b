//! Options that several commands share.

use std::path::PathBuf;

use anyhow::{Context, bail};

use crate::text_file::read_text;

/// Which local cluster is meant.
#[derive(clap::Args, Debug, Clone, Default)]
pub(crate) struct PlaceArgs {
    /// The cluster's data directory [default: $XDG_DATA_HOME/tercet or ~/.local/share/tercet; as
    /// root /var/lib/tercet]
    #[arg(long, value_name = "DIR", env = "TERCET_DATA_DIR")]
    pub(crate) data_dir: Option<PathBuf>,
}

/// The password of clients.
#[derive(clap::Args, Debug, Clone, Default)]
pub(crate) struct PasswordArgs {
    /// The clients' password. In the process list everybody can read it: the variable or
    /// --password-file is better
    #[arg(long, value_name = "SECRET", env = "TERCET_PASSWORD", hide_env_values = true)]
    pub(crate) password: Option<String>,
    /// File that holds the password
    #[arg(long, value_name = "FILE", env = "TERCET_PASSWORD_FILE", conflicts_with = "password")]
    pub(crate) password_file: Option<PathBuf>,
}

impl PasswordArgs {
    /// The password, however it was given.
    pub(crate) fn read(&self) -> anyhow::Result<Option<String>> {
        let password = match (&self.password, &self.password_file) {
            (Some(password), _) => Some(password.clone()),
            (None, Some(path)) => {
                let text = read_text(path).with_context(|| format!("--password-file {}", path.display()))?;
                Some(text.trim_end_matches(['\r', '\n']).to_owned())
            }
            (None, None) => None,
        };
        if password.as_deref() == Some("") && self.password_file.is_some() {
            bail!("the password file is empty");
        }
        // An empty variable is an unset one.
        Ok(password.filter(|password| !password.is_empty()))
    }
}
