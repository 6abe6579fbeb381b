//! Where a RESP server is, and how to log in.

use std::cmp::Ordering;
use std::ffi::{OsStr, OsString};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tercet_cli::args::{ClientTlsArgs, PasswordArgs, PlaceArgs};
use tercet_cli::datadir::DataDir;
use tercet_cli::exit::Unreached;
use tercet_config::Config;
use tercet_tls::{Files, Identity, Tls, Verify};

use super::Client;
use super::url::{Stated, state};

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "The cluster")]
pub(crate) struct ClusterAt {
    /// HOST:PORT, redis://…, rediss://… or unix://… [default: the local cluster, else 127.0.0.1:6379]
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

/// How the value of an option was given. If two disagree, a flag counts for more than a variable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Given {
    Variable,
    Flag,
}

impl ClusterAt {
    pub(crate) fn connect(&self) -> anyhow::Result<Client> {
        self.server().context(Unreached)?.connect_to_cluster()
    }

    pub(crate) fn server(&self) -> anyhow::Result<Server> {
        self.server_with(&|name| std::env::var_os(name))
    }

    /// Finds the server. `variable` reads the environment, which tells the options that came from there.
    fn server_with(&self, variable: &dyn Fn(&str) -> Option<OsString>) -> anyhow::Result<Server> {
        let given = |name: &str, value: Option<&OsStr>| {
            value.map(
                |value| if variable(name).as_deref() == Some(value) { Given::Variable } else { Given::Flag },
            )
        };
        let by_resp = given("TERCET_RESP", self.resp.as_ref().map(OsStr::new));
        let by_dir = given("TERCET_DATA_DIR", self.place.data_dir.as_ref().map(OsStr::new));
        let by_user = given("TERCET_USER", self.user.as_ref().map(OsStr::new));
        let by_password = given("TERCET_PASSWORD", self.password.password.as_ref().map(OsStr::new))
            .or(given("TERCET_PASSWORD_FILE", self.password.password_file.as_ref().map(OsStr::new)));
        let user = self.user.clone().filter(|name| !name.is_empty()).map(String::into_bytes);
        let password = self.password.read()?.map(String::into_bytes);

        let Some(address) = self.resp.as_ref().filter(|_| by_resp >= by_dir) else {
            let server = self.local_server()?;
            return Ok(Server { user, password: password.or(server.password), ..server });
        };
        if by_dir == Some(Given::Flag) {
            eprintln!("--resp names the cluster, so --data-dir is not used");
        }
        let mut stated = Stated::parse(address)?;
        ensure!(stated.database.unwrap_or(0) == 0, "--resp must not name a database: keys keep their own");
        if stated.database.is_some() {
            eprintln!("--resp names database 0, but this command covers all databases");
        }
        stated.settle_login(user.as_deref(), password.as_deref())?;
        for (slot, value, by, name) in [
            (&mut stated.user, user, by_user, "user"),
            (&mut stated.password, password, by_password, "password"),
        ] {
            let Some(value) = value else { continue };
            match by.cmp(&by_resp) {
                Ordering::Less if slot.is_some() => {}
                Ordering::Equal => state(slot, value, &format!("in --resp and --{name}, the {name}"))?,
                _ => *slot = Some(value),
            }
        }
        Server::of(stated, self.tls.load(None)?)
    }

    /// The cluster that runs in the data directory, or else the default port of this machine.
    fn local_server(&self) -> anyhow::Result<Server> {
        let dir = DataDir::locate(self.place.data_dir.as_deref()).ok();
        let Some((running, dir)) = dir.and_then(|dir| Some((dir.running()?, dir))) else {
            ensure!(self.place.data_dir.is_none(), "none runs in that directory: start it with `tercet up`");
            return Server::parse(&Config::RESP_PORT.to_string(), self.tls.load(None)?);
        };
        let server = Server::parse(&running.resp.to_string(), self.tls.load(running.tls)?)?;
        Ok(Server { password: dir.password().map(String::into_bytes), ..server })
    }
}

#[derive(Clone, Default)]
pub(crate) struct Server {
    /// The server's address as `host:port`, or the path of its Unix socket.
    pub(super) address: String,
    /// Whether `address` is a path. Only the user can name a socket: an address that a server announces is never one.
    pub(crate) is_socket: bool,
    /// Always `None` for a socket.
    pub(crate) tls: Option<Tls>,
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

    /// Takes `host:port`, a socket's path or a Redis URL, and the TLS files that options name. Errors do not repeat the
    /// text, which may hold a password.
    pub(crate) fn parse(text: &str, tls: Option<Tls>) -> anyhow::Result<Self> {
        let mut stated = Stated::parse(text)?;
        stated.settle_login(None, None)?;
        Self::of(stated, tls)
    }

    fn of(mut stated: Stated, tls: Option<Tls>) -> anyhow::Result<Self> {
        let tls = load_tls(&mut stated, tls)?;
        let Stated { address, is_socket, user, password, database, verify, unused, .. } = stated;
        if !unused.is_empty() {
            eprintln!("these parameters in the URL of {address} have no effect here: {}", unused.join(", "));
        }
        if tls.is_some() && verify.is_some() {
            eprintln!("as its URL asks, the certificate of {address} is not fully checked");
        }
        Ok(Self { address, is_socket, tls, user, password, database, timeout: None })
    }

    pub(super) fn has_login(&self) -> bool {
        self.user.is_some() || self.password.is_some()
    }
}

/// Joins what an address says about TLS with the files that options name. Any such file turns TLS on.
fn load_tls(stated: &mut Stated, of_options: Option<Tls>) -> anyhow::Result<Option<Tls>> {
    let Files { identity, ca } = of_options.as_ref().map_or_default(|tls| tls.files().clone());
    if let Some(Identity { cert, key }) = identity {
        state(&mut stated.cert, cert, "the certificate")?;
        state(&mut stated.key, key, "the private key")?;
    }
    ca.into_iter().try_for_each(|ca| state(&mut stated.ca, ca, "the authority"))?;
    let identity = match (stated.cert.take(), stated.key.take()) {
        (Some(cert), key) => Some(Identity { key: key.unwrap_or_else(|| cert.clone()), cert }),
        (None, Some(_)) => bail!("the URL names a private key, but no certificate"),
        (None, None) => None,
    };
    let files = Files { identity, ca: stated.ca.take() };
    if of_options.is_some() || files != Files::default() {
        state(&mut stated.is_tls, true, "the use of TLS")?;
    }
    if stated.is_tls != Some(true) {
        return Ok(None);
    }
    ensure!(!stated.is_socket, "a Unix socket has no TLS: leave out the certificates and authorities");
    Ok(Some(match of_options.filter(|tls| *tls.files() == files && stated.verify.is_none()) {
        Some(tls) => tls,
        None => Tls::load_verifying(files, stated.verify.unwrap_or(Verify::Full))?,
    }))
}

#[cfg(test)]
mod tests {
    use tercet_tls::authority::Authority;

    use super::*;

    /// Finds the server for options that are written as `name=value`, with a `$` before those from the environment.
    /// Describes it as `address user:password`, or returns the error.
    fn found(options: &str) -> String {
        let value =
            |name: &str| options.split(' ').find_map(|it| it.trim_start_matches('$').strip_prefix(name));
        let at = ClusterAt {
            resp: value("resp=").map(str::to_owned),
            place: PlaceArgs { data_dir: value("data_dir=").map(Into::into) },
            user: value("user=").map(str::to_owned),
            password: PasswordArgs { password: value("password=").map(str::to_owned), password_file: None },
            tls: ClientTlsArgs::default(),
        };
        let variable = |name: &str| {
            let start = format!("${}=", name.trim_start_matches("TERCET_").to_lowercase());
            options.split(' ').find_map(|it| it.strip_prefix(&start)).map(OsString::from)
        };
        match at.server_with(&variable) {
            Ok(Server { address, user, password, .. }) => {
                let [user, password] = [user, password].map(Option::unwrap_or_default);
                format!("{address} {}:{}", user.escape_ascii(), password.escape_ascii())
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_flag_beats_a_variable_and_equals_must_agree() {
        for (options, expected) in [
            ("resp=redis://a:1@kv $user=b $password=2", "kv:6379 a:1"),
            ("$resp=redis://a:1@kv user=b password=2", "kv:6379 b:2"),
            ("resp=redis://a:1@kv user=a password=1", "kv:6379 a:1"),
            ("resp=kv:1 $user=b $password=2", "kv:1 b:2"),
            ("resp=redis://a@kv $password=2", "kv:6379 a:2"),
            ("resp=redis://2@kv $password=2", "kv:6379 :2"),
            ("resp=redis://1@kv user=b", "kv:6379 b:1"),
            ("resp=redis://a:1@kv user=b", "in --resp and --user, the user is stated twice, and differently"),
            (
                "$resp=redis://:1@kv $password=2",
                "in --resp and --password, the password is stated twice, and differently",
            ),
            ("resp=kv:1 $data_dir=/missing", "kv:1 :"),
            ("$resp=kv:1 data_dir=/missing", "none runs in that directory: start it with `tercet up`"),
            ("resp=redis://kv?db=1", "--resp must not name a database: keys keep their own"),
        ] {
            assert_eq!(found(options), expected, "{options}");
        }
    }

    #[test]
    fn files_for_tls_turn_it_on_or_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let ca = Authority::open(dir.path()).unwrap().ca();
        let files = Files { identity: None, ca: Some(ca.clone()) };
        let of_options = || Some(Tls::load(files.clone()).unwrap());
        for (text, tls) in
            [(format!("redis://kv?ssl_ca_certs={}", ca.display()), None), ("kv:1".into(), of_options())]
        {
            assert_eq!(*Server::parse(&text, tls).unwrap().tls.unwrap().files(), files);
        }
        assert!(Server::parse("redis://kv?ssl_cert_reqs=none", None).unwrap().tls.is_none());
        for (text, tls, expected) in [
            ("unix:///run/r.sock", of_options(), "has no TLS"),
            ("rediss:///run/r.sock", None, "has no TLS"),
            ("redis://kv?ssl=false", of_options(), "stated twice"),
            ("rediss://kv?ssl_ca_certs=/other", of_options(), "stated twice"),
            ("rediss://kv?ssl_keyfile=/key", None, "no certificate"),
        ] {
            assert!(Server::parse(text, tls).err().unwrap().to_string().contains(expected), "{text}");
        }
    }
}
