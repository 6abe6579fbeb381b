//! Replaces the program with a fresh run of itself, under the same process id.
//!
//! That is a crash and a restart without a supervisor: every connection closes, and nothing in memory survives except an
//! [`EarlierLife`], and the URL that came from `postgres-file`.

use std::convert::Infallible;
use std::ffi::{CString, OsStr, OsString};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use tercet_serve::EarlierLife;

use crate::settings::serve::CHECKED_URL;

/// The variable that carries an [`EarlierLife`].
pub(super) const VARIABLE: &str = "TERCET_EARLIER_LIFE";
/// The running program on Linux, even if an upgrade has replaced its file.
const OWN_PROGRAM: &str = "/proc/self/exe";

/// Runs the program again with the same arguments. Returns only if that fails.
pub(super) fn begin(earlier: &EarlierLife, url: Option<String>) -> anyhow::Error {
    // The process is named after the path, so the program's own is preferred while it exists.
    let program = std::env::current_exe().ok().filter(|path| Path::exists(path));
    let Err(error) = execute(program.unwrap_or(PathBuf::from(OWN_PROGRAM)), earlier, url);
    error.context("the program has to start again, and cannot")
}

/// Calls `execve` directly. The standard library would first make SIGPIPE fatal again, while other threads still write to
/// connections that may have closed.
fn execute(program: PathBuf, earlier: &EarlierLife, url: Option<String>) -> anyhow::Result<Infallible> {
    let own = (VARIABLE.into(), serde_json::json!(earlier).to_string().into());
    let inherited = std::env::vars_os().filter(|(name, _)| name != VARIABLE && name != CHECKED_URL);
    let variables = inherited.chain([own]).chain(url.map(|url| (CHECKED_URL.into(), url.into())));
    let variables = c_strings(variables.map(|(name, value)| [name, value].join(OsStr::new("="))))?;
    let program = CString::new(program.into_os_string().into_vec())?;
    let Err(error) = nix::unistd::execve(&program, &c_strings(std::env::args_os())?, &variables);
    Err(error.into())
}

fn c_strings(texts: impl Iterator<Item = OsString>) -> anyhow::Result<Vec<CString>> {
    texts.map(|text| Ok(CString::new(text.into_vec())?)).collect()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use nix::sys::signal::Signal;

    use super::*;

    #[test]
    fn a_closed_connection_stays_harmless_up_to_the_replacement() {
        let earlier = r#"{"resp_port":1,"rest_port":2}"#.parse().unwrap();
        execute("/nonexistent/tercet".into(), &earlier, None).unwrap_err();
        assert!(crate::signals::is_ignored(Signal::SIGPIPE));
    }
}
