//! Finds the options of a command line that the command would ignore because of another one, and those that it
//! leaves to the file in `TERCET_CONFIG`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::ArgMatches;
use clap::parser::ValueSource;
use tercet_cli::datadir::DataDir;

use crate::http::base_url;
use crate::jobs::Action;
use crate::settings::client::Client;

/// The commands that reach a frontend either through `--rest` or through a local cluster's `--data-dir`.
const CLIENTS: [&str; 10] =
    ["doctor", "drain", "failover", "jobs", "move-frontend", "scrub", "shards", "space", "status", "top"];

/// The innermost subcommand of a command line, with its options.
struct Line<'a> {
    command: &'a str,
    matches: &'a ArgMatches,
}

impl<'a> Line<'a> {
    fn of(mut matches: &'a ArgMatches) -> Self {
        let mut command = "";
        while let Some(inner) = matches.subcommand() {
            (command, matches) = inner;
        }
        Self { command, matches }
    }

    fn is_from(&self, id: &str, source: ValueSource) -> bool {
        self.matches.ids().any(|known| known == id) && self.matches.value_source(id) == Some(source)
    }

    fn has_flag(&self, id: &str) -> bool {
        self.is_from(id, ValueSource::CommandLine)
    }

    /// Returns the first of the options `ids` that was given as a flag, spelled as that flag.
    fn first_flag(&self, ids: &[&str]) -> Option<String> {
        ids.iter().find(|id| self.has_flag(id)).map(|id| format!("--{}", id.replace('_', "-")))
    }

    fn text(&self, id: &str) -> Option<&'a str> {
        self.matches.try_get_one::<String>(id).ok()?.map(String::as_str)
    }
}

/// Returns the variable that must be ignored because a flag selects the cluster in another way.
pub(crate) fn overridden_variable(matches: &ArgMatches) -> Option<&'static str> {
    let line = Line::of(matches);
    let is_overridden = line.has_flag("data_dir") && line.is_from("rest", ValueSource::EnvVariable);
    (CLIENTS.contains(&line.command) && is_overridden).then_some("TERCET_REST")
}

/// Describes the command if it acts on a cluster that none of its flags and variables names, and has no `--config`.
pub(crate) fn client_without_cluster(
    mut command: &clap::Command,
    mut matches: &ArgMatches,
) -> Option<Client> {
    while let Some((name, inner)) = matches.subcommand() {
        (command, matches) = (command.find_subcommand(name)?, inner);
    }
    let line = Line::of(matches);
    let takes = |id: &str| command.get_arguments().any(|arg| arg.get_id() == id);
    let has_any =
        |ids: &[&str]| ids.iter().any(|id| line.has_flag(id) || line.is_from(id, ValueSource::EnvVariable));
    if !takes("data_dir")
        || takes("config")
        || has_any(&["data_dir", "rest", "resp", "postgres", "hosts", "pods"])
    {
        return None;
    }
    let local = DataDir::locate(None).ok().and_then(|dir| dir.running());
    Some(Client {
        address_key: ["rest", "resp"].into_iter().find(|id| takes(id)),
        local_port: local.map(|run| if takes("resp") { run.resp.port() } else { run.rest.port() }),
        has_login: has_any(&["user", "password", "password_file"]),
    })
}

/// Explains a flag that would have no effect, if there is one.
pub(crate) fn ignored(matches: &ArgMatches) -> Option<String> {
    let line = Line::of(matches);
    if let Some(doctor) = matches.subcommand_matches("doctor").filter(|it| it.subcommand().is_some()) {
        let ids = ["rest", "user", "data_dir", "password", "password_file", "cacert", "cert", "key"];
        let flag = Line { command: "doctor", matches: doctor }.first_flag(&ids)?;
        return Some(format!(
            "{flag} would be ignored: the options for `{0}` go after `doctor {0}`",
            line.command
        ));
    }
    match line.command {
        "recover" => ignored_by_recover(&line),
        "healthcheck" => unused_tls(&line, line.text("url")?),
        "jobs"
            if line.has_flag("length")
                && line.matches.get_one::<Action>("action") != Some(&Action::Pause) =>
        {
            Some("--for would be ignored without `pause`".to_owned())
        }
        command if CLIENTS.contains(&command) => {
            let rest = line.text("rest")?;
            unused_tls(&line, rest).or_else(|| other_cluster(&line, rest))
        }
        _ => None,
    }
}

fn ignored_by_recover(line: &Line<'_>) -> Option<String> {
    if let Some(flag) = line.first_flag(&["ssh_role", "ssh_database", "ssh_socket"])
        && !line.has_flag("hosts")
    {
        return Some(format!("{flag} would be ignored without --ssh"));
    }
    line.first_flag(&["postgres", "hosts", "pods"])?;
    let flag = line.first_flag(&["data_dir", "postgres_bin"])?;
    Some(format!(
        "{flag} would be ignored: with --postgres, --ssh or --pod, only those databases are recovered"
    ))
}

fn unused_tls(line: &Line<'_>, url: &str) -> Option<String> {
    let flag = line.first_flag(&["cacert", "cert"]).filter(|_| url.starts_with("http://"))?;
    Some(format!("{flag} would be ignored, because the address begins with http:// and not https://"))
}

/// Objects to `--data-dir` beside a `--rest` that is not one of that cluster's frontends.
fn other_cluster(line: &Line<'_>, rest: &str) -> Option<String> {
    let root = line.matches.get_one::<PathBuf>("data_dir").filter(|_| line.has_flag("data_dir"))?;
    let url = reqwest::Url::parse(&base_url(rest, false)).ok()?;
    let named = url.socket_addrs(|| None).unwrap_or_default();
    let is_named = |own: SocketAddr| {
        named.iter().any(|it| *it == own || it.port() == own.port() && it.ip().is_unspecified())
    };
    let is_own = DataDir::at(root)
        .ok()
        .and_then(|dir| dir.last_run())
        .is_some_and(|run| is_named(run.rest) || run.more_frontends.iter().any(|[_, rest]| is_named(*rest)));
    (!is_own)
        .then(|| "--rest is no frontend of the cluster in --data-dir: give only one of the two".to_owned())
}
