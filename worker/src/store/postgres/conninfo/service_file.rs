//! Finds a service in libpq's service files, which give names to sets of options.

use std::path::{Path, PathBuf};

use super::options::Environment;
use super::read_text;
use super::syntax::Pair;

const SYSTEM_FILE: &str = "pg_service.conf";
/// The directories in which the libpq of Debian and of Red Hat looks for [`SYSTEM_FILE`].
const SYSTEM_DIRS: [&str; 2] = ["/etc/postgresql-common", "/etc/sysconfig/pgsql"];

/// Returns the options of `service` from the first file that defines it. `own` is the user's file, unless the
/// environment names another.
pub(super) fn find(
    service: &str,
    own: Option<PathBuf>,
    variable: Environment<'_>,
) -> Result<Vec<Pair>, String> {
    let own = variable("PGSERVICEFILE").map(PathBuf::from).or(own.filter(|path| path.exists()));
    let dirs =
        variable("PGSYSCONFDIR").map_or_else(|| SYSTEM_DIRS.map(str::to_owned).to_vec(), |dir| vec![dir]);
    let system = dirs.iter().map(|dir| Path::new(dir).join(SYSTEM_FILE)).filter(|path| path.exists());
    for path in own.into_iter().chain(system) {
        let found =
            read_text(&path).map_err(|error| error.to_string()).and_then(|text| section(&text, service));
        if let Some(pairs) =
            found.map_err(|reason| format!("the service file {}: {reason}", path.display()))?
        {
            return Ok(pairs);
        }
    }
    Err("no service file defines the service that `service` (or PGSERVICE) names".to_owned())
}

fn section(text: &str, service: &str) -> Result<Option<Vec<Pair>>, String> {
    let heading = format!("[{service}]");
    let mut lines = (1..).zip(text.lines().map(str::trim));
    if !lines.any(|(_, line)| line.starts_with(&heading)) {
        return Ok(None);
    }
    let lines = lines.take_while(|(_, line)| !line.starts_with('['));
    let pair = |(number, line): (usize, &str)| match line.split_once('=') {
        _ if line.starts_with("ldap") => {
            Err(format!("line {number}: Tercet does not look services up in LDAP"))
        }
        Some((name, value)) if name != "service" => Ok((name.to_owned(), value.into())),
        _ => Err(format!("line {number} is not an option with its value")),
    };
    lines
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .map(pair)
        .collect::<Result<_, _>>()
        .map(Some)
}
