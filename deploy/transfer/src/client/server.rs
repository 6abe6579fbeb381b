//! Where a RESP server is, and how to log in.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use percent_encoding::percent_decode_str;
use reqwest::Url;
use tercet_cli::address;
use tercet_cli::args::{ClientTlsArgs, PasswordArgs, PlaceArgs};
use tercet_cli::datadir::DataDir;
use tercet_cli::exit::Unreached;
use tercet_config::Config;
use tercet_tls::{Files, Tls};

use super::Client;

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "The cluster")]
pub(crate) struct ClusterAt {
    /// HOST:PORT, redis://… or rediss://… [default: the local cluster, else 127.0.0.1:6379]
    #[arg(long, value_name = "ADDRESS", env = "TERCET_RESP", hide_env_values = true)]
    resp: Option<String>,
    #[command(flatten)]
    place: PlaceArgs,
    /// The user to log in as [default: default]
    #[arg(long, value_name = "NAME", env = "TERCET_USER")]
    user: Option<String>,
    #[command(flatten)]
    password: PasswordArgs,
    #[command(flatten)]
    tls: ClientTlsArgs,
}

impl ClusterAt {
    pub(crate) fn connect(&self) -> anyhow::Result<Client> {
        self.server().context(Unreached)?.connect_to_cluster()
    }

    pub(crate) fn server(&self) -> anyhow::Result<Server> {
        let dir = DataDir::locate(self.place.data_dir.as_deref()).ok().filter(|_| self.resp.is_none());
        let mut server = match (&self.resp, dir.and_then(|dir| Some((dir.running()?, dir)))) {
            (Some(address), _) => Server::parse(address, self.tls.load(None)?)?,
            (None, Some((running, dir))) => {
                let server = Server::parse(&running.resp.to_string(), self.tls.load(running.tls)?)?;
                Server { password: dir.password().map(String::into_bytes), ..server }
            }
            _ if self.place.data_dir.is_some() => {
                bail!("none runs in that directory: start it with `tercet up`")
            }
            _ => Server::parse(&Config::RESP_PORT.to_string(), self.tls.load(None)?)?,
        };
        ensure!(server.database.unwrap_or(0) == 0, "--resp must not name a database: keys keep their own");
        server.user = self.user.clone().map(String::into_bytes).or(server.user);
        server.password = self.password.read()?.map(String::into_bytes).or(server.password);
        Ok(server)
    }
}

#[derive(Clone, Default)]
pub(crate) struct Server {
    /// The server's address as `host:port`.
    pub(super) address: String,
    pub(super) tls: Option<Tls>,
    pub(super) user: Option<Vec<u8>>,
    pub(super) password: Option<Vec<u8>>,
    pub(crate) database: Option<u64>,
    /// A timeout that replaces the default timeouts of connections, if set. See [`Client::with_short_timeout`].
    pub(super) timeout: Option<Duration>,
}

impl Server {
    /// Connects to a server that has to be Tercet, and finds its shards.
    pub(crate) fn connect_to_cluster(self) -> anyhow::Result<Client> {
        let connect = || {
            let mut client = Client::connect(self)?;
            // Redis has the same default port, and must not be written to by mistake.
            let is_tercet = client.is_tercet()?;
            ensure!(is_tercet, "{} is not Tercet: name the cluster with --resp", client.server.address);
            client.find_shards()?;
            Ok(client)
        };
        connect().context(Unreached)
    }

    /// Takes `host:port` or a Redis URL. Errors do not repeat the text, which may hold a password.
    pub(crate) fn parse(text: &str, tls: Option<Tls>) -> anyhow::Result<Self> {
        let Some((_, rest)) = text.split_once("://") else {
            let address =
                address::dial(text).ok().context("the address must be HOST:PORT or a redis:// URL")?;
            return Ok(Self { address, tls, ..Self::default() });
        };
        // These end the host's part of a URL, so the start of the password would be dialled.
        ensure!(
            !rest.rsplit_once('@').is_some_and(|(login, _)| login.contains(['#', '/', '?'])),
            "the URL's user or password contains #, / or ?: write them as %23, %2F and %3F"
        );
        let url = Url::parse(text).context("reading the URL")?;
        let tls = match url.scheme() {
            "rediss" | "valkeys" if tls.is_none() => Some(Tls::load(Files::default())?),
            "redis" | "valkey" | "rediss" | "valkeys" => tls,
            _ => bail!("the URL must start with redis:// or rediss://"),
        };
        let host = url.host_str().context("the URL has no host")?;
        let decode = |text: &str| (!text.is_empty()).then(|| percent_decode_str(text).collect());
        let database = Some(url.path().trim_start_matches('/')).filter(|path| !path.is_empty());
        // As in redis-cli, a single word before the @ is the password.
        let (user, password) =
            url.password().map_or(("", url.username()), |password| (url.username(), password));
        Ok(Self {
            address: format!("{host}:{}", url.port().unwrap_or(Config::RESP_PORT)),
            tls,
            timeout: None,
            user: decode(user),
            password: decode(password),
            database: database
                .map(str::parse)
                .transpose()
                .context("the URL's path must be a database number")?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_read_as_redis_cli_reads_them() {
        let full = Server::parse("redis://ada:p%40ss@[::1]:7000/3", None).unwrap();
        assert_eq!((&*full.address, full.database), ("[::1]:7000", Some(3)));
        assert_eq!((full.user, full.password), (Some(b"ada".into()), Some(b"p@ss".into())));
        for url in ["redis://:secret@kv", "redis://secret@kv/"] {
            let Server { address, user, password, database, .. } = Server::parse(url, None).unwrap();
            assert_eq!(
                (&*address, user, password, database),
                ("kv:6379", None, Some(b"secret".into()), None)
            );
        }
        for wrong in ["http://:secret@kv", "redis://:secret@kv/x", "redis://:secret@kv:x", ":secret@kv"] {
            assert!(!format!("{:#}", Server::parse(wrong, None).err().unwrap()).contains("secret"));
        }
    }

    #[test]
    fn a_password_that_needs_escaping_is_named_as_the_cause() {
        for login in [":a#b", "a#b", "ada:12#b", ":a/b", "ada:a?b", ":a@b#c"] {
            let error = Server::parse(&format!("redis://{login}@kv"), None).err().unwrap();
            assert!(error.to_string().contains("%23"), "{login}");
        }
        assert_eq!(Server::parse("redis://:a%23@b@kv", None).unwrap().password.unwrap(), b"a#@b");
    }
}
