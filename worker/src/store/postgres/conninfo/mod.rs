//! What a connection string means to libpq, together with libpq's environment variables and files. The driver knows
//! only a part of that, and none of the environment. `docs/security.md#postgresql` lists the differences from psql.
//!
//! An option that protects the connection either holds, or is refused here. No error quotes a value that could be a
//! part of the password.

mod auth;
mod options;
mod passfile;
mod service_file;
mod syntax;
#[cfg(test)]
mod tests;
mod tls;

use std::fs::File;
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, io};

use socket2::TcpKeepalive;
use tercet_settings::text;
use tokio_postgres::config::ChannelBinding;

pub(super) use self::auth::{AllowedMethods, Method};
pub(super) use self::options::Environment;
pub use self::options::WITHOUT_ENVIRONMENT;
use self::options::{Options, described, own_account};
use self::syntax::ESCAPES;
pub(super) use self::tls::TlsOptions;

/// The idle seconds before the first TCP keepalive probe. Both sides notice a dead peer after about this time plus
/// retries × interval.
pub(super) const KEEPALIVE_IDLE_SECS: u32 = 5;
pub(super) const KEEPALIVE_INTERVAL_SECS: u32 = 3;
pub(super) const KEEPALIVE_RETRIES: u32 = 3;

/// Where the system's packages put the socket.
const SOCKET_DIR: &str = if cfg!(target_os = "linux") { "/var/run/postgresql" } else { "/tmp" };
const DEFAULT_PORT: u16 = 5432;
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// One of the servers that a connection string lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    /// A host's name or address, or the directory of a socket.
    pub(super) host: String,
    /// The address to use, if the host is not to be looked up.
    pub(super) address: Option<IpAddr>,
    pub(super) port: u16,
}

impl Endpoint {
    /// Returns the path of the server's Unix socket, or `None` if it is reached by TCP. An `@` at its start stands for
    /// Linux's abstract namespace.
    pub(super) fn socket(&self) -> Option<PathBuf> {
        let is_socket = self.address.is_none() && self.host.starts_with(['/', '@']);
        is_socket.then(|| format!("{}/.s.PGSQL.{}", self.host, self.port).into())
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.parse() {
            Ok(IpAddr::V6(host)) => write!(f, "[{host}]:{}", self.port),
            _ => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

/// Which servers to try, as whom to log in, and what to demand of them.
pub(super) struct Conninfo {
    /// The list is not empty.
    pub(super) endpoints: Vec<Endpoint>,
    /// Whether a server that takes no writes is passed over.
    pub(super) skips_standbys: bool,
    pub(super) user: String,
    pub(super) database: String,
    /// Settings for the server's session, in the form of its command line.
    pub(super) server_options: Option<String>,
    /// The application's schemas, as Prisma, JDBC and pgx have them in a URL. The server is not told of them.
    pub(super) application_schemas: Option<String>,
    password: Option<Vec<u8>>,
    passfile: Option<PathBuf>,
    pub(super) methods: AllowedMethods,
    pub(super) channel_binding: ChannelBinding,
    /// The Unix user that the server behind a socket must run as.
    pub(super) peer: Option<String>,
    /// `None` if no connection uses TLS.
    pub(super) tls: Option<TlsOptions>,
    pub(super) keepalive: TcpKeepalive,
    /// A sentence for each stated option that the worker replaces by a value of its own.
    pub(super) overridden: Vec<String>,
}

impl Conninfo {
    pub(super) fn parse(connection: &str, environment: Environment<'_>) -> Result<Self, String> {
        let options = Options::gather(connection, environment)?;
        options.choice("gssencmode", &["disable", "prefer"])?;
        options.choice("min_protocol_version", &["3.0"])?;
        options.choice("replication", &["false", "off", "no", "0"])?;
        let wanted =
            options.choice("target_session_attrs", &["any", "prefer-standby", "primary", "read-write"])?;
        let endpoints = endpoints(&options)?;
        let user = options.get("user").map(str::to_owned).or_else(|| Some(own_account()?.name));
        let user = user.ok_or("it names no user, and the user of this process has no name")?;
        let channel_binding = match options.choice("channel_binding", &["disable", "prefer", "require"])? {
            Some("disable") => ChannelBinding::Disable,
            Some("require") => ChannelBinding::Require,
            _ => ChannelBinding::Prefer,
        };
        let mut tls = TlsOptions::of(&options)?.filter(|_| endpoints.iter().any(|it| it.socket().is_none()));
        if options.get("sslcertmode").is_some_and(|mode| mode.eq_ignore_ascii_case("require"))
            && (tls.is_none() || endpoints.iter().any(|it| it.socket().is_some()))
        {
            return Err(format!("{} is `require`, but the connection has no TLS", described("sslcertmode")));
        }
        if let Some(tls) = &mut tls {
            tls.is_required |= tls.is_identity_required || channel_binding == ChannelBinding::Require;
        }
        let methods = options.get("require_auth").map_or_else(|| Ok(AllowedMethods::all()), str::parse);
        Ok(Self {
            // A standby in a list is of no use to a worker, and must not keep it from the primary.
            skips_standbys: endpoints.len() > 1 || matches!(wanted, Some("primary" | "read-write")),
            endpoints,
            database: options.get("dbname").unwrap_or(&user).to_owned(),
            user,
            server_options: options.get("options").map(str::to_owned),
            application_schemas: options.get("schema").map(str::to_lowercase),
            password: options.password(),
            passfile: options.get("passfile").map(PathBuf::from).or_else(|| options.in_home(".pgpass")),
            methods: methods
                .map_err(|_| format!("{} is not a list of methods", described("require_auth")))?,
            channel_binding,
            peer: options.get("requirepeer").map(str::to_owned),
            tls,
            keepalive: keepalive(&options)?,
            overridden: overridden(&options),
        })
    }

    /// Returns the password for one of the servers. The password file is read each time, so that it can change.
    pub(super) fn password(&self, endpoint: &Endpoint) -> Option<Vec<u8>> {
        let in_file = || {
            let host = if endpoint.host == SOCKET_DIR { "localhost" } else { &endpoint.host };
            let login = [host, &endpoint.port.to_string(), &self.database, &self.user];
            passfile::find(&passfile::read(self.passfile.as_ref()?)?, login).map(String::into_bytes)
        };
        self.password.clone().or_else(in_file)
    }
}

/// Names the database as `user@host:port/name`, without its password or options.
impl fmt::Display for Conninfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let endpoints = Vec::from_iter(self.endpoints.iter().map(Endpoint::to_string));
        write!(f, "{}@{}/{}", self.user, endpoints.join(","), self.database)
    }
}

fn endpoints(options: &Options) -> Result<Vec<Endpoint>, String> {
    let hosts: Vec<Option<String>> = options.list("host", "a list")?;
    let addresses: Vec<Option<IpAddr>> = options.list("hostaddr", "an IP address")?;
    let ports: Vec<Option<NonZeroU16>> = options.list("port", &format!("a number; {ESCAPES}"))?;
    let count = hosts.len().max(addresses.len()).max(1);
    let fits = |len: usize| len == 0 || len == count;
    if !(fits(hosts.len()) && fits(addresses.len()) && (fits(ports.len()) || ports.len() == 1)) {
        return Err("the lists of hosts, addresses and ports differ in length".to_owned());
    }
    let is_name = |host: &str| host.chars().all(|c| c.is_alphanumeric() || "-._".contains(c));
    // An IPv6 address may name its interface behind a `%`.
    let is_address = |host: &str| host.split('%').next().is_some_and(|it| it.parse::<IpAddr>().is_ok());
    if !hosts.iter().flatten().all(|host| host.starts_with(['/', '@']) || is_name(host) || is_address(host)) {
        return Err(format!("{} must be a name, an address or a directory; {ESCAPES}", described("host")));
    }
    let endpoint = |nth: usize| {
        let address = addresses.get(nth).copied().flatten();
        let host = hosts.get(nth).cloned().flatten().or_else(|| address.map(|it| it.to_string()));
        let port = ports.get(nth).or(ports.first()).copied().flatten().map_or(DEFAULT_PORT, NonZeroU16::get);
        Endpoint { host: host.unwrap_or_else(|| SOCKET_DIR.to_owned()), address, port }
    };
    Ok((0..count).map(endpoint).collect())
}

fn keepalive(options: &Options) -> Result<TcpKeepalive, String> {
    let seconds = |name, default| options.number(name, default).map(|n| Duration::from_secs(n.into()));
    Ok(TcpKeepalive::new()
        .with_time(seconds("keepalives_idle", KEEPALIVE_IDLE_SECS)?)
        .with_interval(seconds("keepalives_interval", KEEPALIVE_INTERVAL_SECS)?)
        .with_retries(options.number("keepalives_count", KEEPALIVE_RETRIES)?))
}

fn overridden(options: &Options) -> Vec<String> {
    let reasons = [
        ("application_name", "the worker finds its sessions by their name"),
        ("connect_timeout", "set `connect-timeout` instead"),
        ("tcp_user_timeout", "set `statement-timeout` instead"),
        ("keepalives", "the worker needs them to notice a dead server"),
    ];
    let is_stated = |name| options.get(name).is_some_and(|value| name != "keepalives" || value == "0");
    let stated = reasons.into_iter().filter(|(name, _)| is_stated(name));
    stated.map(|(name, reason)| format!("`{name}` in the setting `postgres` is ignored: {reason}")).collect()
}

/// Reads a small file with options or passwords.
pub(super) fn read_text(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&text::read(File::open(path)?, FILE_BYTES_MAX)?).into_owned())
}
