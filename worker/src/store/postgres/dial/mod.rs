//! Reaches one of a database's servers, and logs in.
//!
//! ```text
//! each listed server ─▶ each of its addresses ─▶ socket ─▶ TLS ─▶ login ─▶ does it take writes?
//!                                                └──────── one deadline for each address ────────┘
//! ```
//!
//! The driver could do most of this. But it waits for ever at a frozen server, and lacks several of libpq's protections.

mod socket;
mod tls;
mod trust;
mod wire;

use std::io;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};
use std::time::Duration;

use nix::unistd::{Uid, User};
use parking_lot::Mutex;
use socket2::SockRef;
use tercet_monitoring::symptom::{Name, Symptom};
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio::time::timeout;
use tokio_postgres::config::{SslMode, SslNegotiation};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::ChannelBinding;
use tokio_postgres::{Client, SimpleQueryMessage};

use self::socket::Socket;
use self::tls::Tls;
use self::wire::{Negotiated, Transport, Wire};
use super::super::StoreError;
use super::conninfo::{Conninfo, Endpoint, Environment, read_text};
use super::error::{Cause, login_error, refused_login};
use crate::Config;

pub(super) type Connection = tokio_postgres::Connection<Wire, Wire>;

/// The place at which a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Address {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

/// Opens the connections of one store.
pub(super) struct Dialer {
    pub(super) conninfo: Conninfo,
    tls: Option<Tls>,
    /// The setting `postgres-password` as it was at the start, and its file.
    password: Option<String>,
    password_file: Option<PathBuf>,
    /// The deadline for looking a name up, and for opening a socket. A whole login may take twice as long.
    connect_timeout: Duration,
    /// The time for which sent bytes may stay unacknowledged.
    #[cfg_attr(not(target_os = "linux"), expect(dead_code))]
    send_timeout: Duration,
    /// The position of the endpoint that took the latest login, and its address. They are tried first, so that a server
    /// which is off delays only one connection.
    reached: Mutex<Option<(usize, Address)>>,
    /// The reason why the latest login was refused, unless one has succeeded since.
    refusal: Mutex<Option<String>>,
}

/// A failed login at one address.
struct Failure {
    error: StoreError,
    /// Whether it might succeed without TLS: the handshake has failed, or `pg_hba.conf` has rejected the connection. A
    /// wrong password has another code, and so is never sent again in the clear.
    is_due_to_tls: bool,
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self { error, is_due_to_tls: false }
    }
}

/// One try at one address.
struct Attempt<'a> {
    endpoint: &'a Endpoint,
    address: &'a Address,
    login: &'a tokio_postgres::Config,
}

impl Dialer {
    /// Checks the connection string, and loads the certificates that it names.
    pub(super) fn new(
        config: &Config,
        environment: Environment<'_>,
        send_timeout: Duration,
    ) -> Result<Self, String> {
        let conninfo = Conninfo::parse(&config.postgres, environment)?;
        for warning in &conninfo.overridden {
            tracing::warn!("{warning}");
        }
        Ok(Self {
            tls: conninfo.tls.clone().map(Tls::load).transpose()?,
            conninfo,
            password: config.postgres_password.clone(),
            password_file: config.postgres_password_file.clone(),
            connect_timeout: config.connect_timeout,
            send_timeout,
            reached: Mutex::default(),
            refusal: Mutex::default(),
        })
    }

    /// Logs in at the first address that works, and gives the connection this `application_name`.
    ///
    /// Only the first login is [refused](StoreError::Refused) for good. Later, a refusal probably means that a password
    /// or certificate is being replaced, so it counts as an outage, and shows as a [symptom](Self::symptom).
    pub(super) async fn dial(self: &Arc<Self>, name: &str) -> Result<(Client, Connection), StoreError> {
        let dialed = self.try_endpoints(name).await;
        match &dialed {
            Ok(_) => *self.refusal.lock() = None,
            Err(StoreError::Refused(reason)) if self.reached.lock().is_some() => {
                *self.refusal.lock() = Some(reason.clone());
                return Err(StoreError::Unreachable(reason.as_str().into()));
            }
            Err(_) => {}
        }
        dialed
    }

    /// Returns a symptom while logins are refused. Open connections keep working, and would hide that.
    pub(super) fn symptom(&self) -> Option<Symptom> {
        let cause =
            format!("opening a connection to the database keeps failing: {}", self.refusal.lock().as_ref()?);
        Some(Symptom::new(Name::BackgroundWorkFailing, cause))
    }

    async fn try_endpoints(self: &Arc<Self>, name: &str) -> Result<(Client, Connection), StoreError> {
        let passwords = self.read_files().await?;
        let reached = self.reached.lock().clone();
        let mut endpoints = Vec::from_iter(self.conninfo.endpoints.iter().enumerate());
        endpoints.sort_by_key(|(nth, _)| reached.as_ref().is_none_or(|it| it.0 != *nth));
        let mut errors = Vec::new();
        for (nth, endpoint) in endpoints {
            let login = &self.login(name, passwords[nth].as_deref());
            let mut addresses = self.addresses(endpoint).await.unwrap_or_else(|error| {
                errors.push((endpoint, unreachable(&error)));
                Vec::new()
            });
            addresses.sort_by_key(|address| reached.as_ref().is_none_or(|it| it.1 != *address));
            for address in &addresses {
                let attempt = Box::pin(self.try_address(Attempt { endpoint, address, login }));
                match timeout(self.connect_timeout * 2, attempt).await {
                    Ok(Ok(connected)) => {
                        *self.reached.lock() = Some((nth, address.clone()));
                        return Ok(connected);
                    }
                    Ok(Err(error)) => errors.push((endpoint, error)),
                    Err(_) => errors.push((endpoint, unreachable(&too_long()))),
                }
            }
        }
        Err(most_telling(errors))
    }

    /// Reloads the certificates, and returns the present password for each endpoint. So both can change without a
    /// restart.
    async fn read_files(self: &Arc<Self>) -> Result<Vec<Option<Vec<u8>>>, StoreError> {
        let this = self.clone();
        let read = tokio::task::spawn_blocking(move || {
            this.tls.iter().for_each(Tls::reload);
            this.conninfo.endpoints.iter().map(|endpoint| this.password(endpoint)).collect()
        });
        let passwords = timeout(self.connect_timeout * 2, read).await.ok().and_then(Result::ok);
        passwords
            .ok_or_else(|| StoreError::Unreachable("reading the files for the login took too long".into()))
    }

    /// Returns the password for an endpoint. If the setting's file cannot be read, its text from the start counts.
    pub(super) fn password(&self, endpoint: &Endpoint) -> Option<Vec<u8>> {
        // A pipe can be read only once, and opening it again might block.
        let text =
            self.password_file.as_deref().filter(|path| path.is_file()).and_then(|path| read_text(path).ok());
        let in_file =
            text.as_deref().map(|text| text.trim_end_matches(['\r', '\n'])).filter(|it| !it.is_empty());
        in_file.or(self.password.as_deref()).map(Vec::from).or_else(|| self.conninfo.password(endpoint))
    }

    fn login(&self, name: &str, password: Option<&[u8]>) -> tokio_postgres::Config {
        let Conninfo { user, database, server_options, channel_binding, .. } = &self.conninfo;
        let mut login = tokio_postgres::Config::new();
        login.user(user).dbname(database).application_name(name).channel_binding(*channel_binding);
        // This makes the driver hand the stream to `Negotiated`, and send nothing before that.
        login.ssl_mode(SslMode::Require).ssl_negotiation(SslNegotiation::Direct);
        if let Some(options) = server_options {
            login.options(options);
        }
        if let Some(password) = password {
            login.password(password);
        }
        login
    }

    async fn addresses(&self, endpoint: &Endpoint) -> io::Result<Vec<Address>> {
        if let Some(path) = endpoint.socket() {
            return Ok(vec![Address::Unix(path)]);
        }
        if let Some(address) = endpoint.address {
            return Ok(vec![Address::Tcp((address, endpoint.port).into())]);
        }
        Ok(self.in_time(lookup_host((&*endpoint.host, endpoint.port))).await?.map(Address::Tcp).collect())
    }

    async fn in_time<T>(&self, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        timeout(self.connect_timeout, step).await.map_err(|_| too_long())?
    }

    async fn try_address(&self, attempt: Attempt<'_>) -> Result<(Client, Connection), StoreError> {
        static WARNED: Once = Once::new();
        let tls = self.tls.as_ref();
        let (client, mut connection) = match self.log_in(&attempt, tls).await {
            Ok(connected) => connected,
            Err(first) if first.is_due_to_tls && tls.is_some_and(|tls| !tls.options.is_required) => {
                let connected = self.log_in(&attempt, None).await;
                // If the server insists on TLS, the first error is the one to correct.
                let connected =
                    connected.map_err(|it| if it.is_due_to_tls { first.error.clone() } else { it.error })?;
                WARNED.call_once(|| {
                    tracing::warn!(cause = %first.error, "TLS to PostgreSQL has failed, so it is not used");
                });
                connected
            }
            Err(failure) => return Err(failure.error),
        };
        if self.conninfo.skips_standbys {
            check_writable(&client, &mut connection).await?;
        }
        Ok((client, connection))
    }

    async fn log_in(
        &self,
        attempt: &Attempt<'_>,
        tls: Option<&Tls>,
    ) -> Result<(Client, Connection), Failure> {
        let (transport, binding) = match attempt.address {
            Address::Unix(path) => (self.open_socket(path).await?, ChannelBinding::none()),
            Address::Tcp(address) => {
                let stream = self.open_tcp(*address).await.map_err(|error| unreachable(&error))?;
                let host = &attempt.endpoint.host;
                // With `hostaddr`, the host may be a directory.
                let host = if host.contains(['/', '@', '%']) { &address.ip().to_string() } else { host };
                encrypt(stream, tls, host).await?
            }
        };
        let wire = Wire::new(transport, binding, self.conninfo.methods.clone());
        attempt.login.connect_raw(wire, Negotiated).await.map_err(|error| Failure {
            is_due_to_tls: matches!(attempt.address, Address::Tcp(_))
                && error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION),
            error: login_error(&error),
        })
    }

    async fn open_tcp(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let stream = self.in_time(TcpStream::connect(address)).await?;
        stream.set_nodelay(true)?;
        let socket = SockRef::from(&stream);
        socket.set_tcp_keepalive(&self.conninfo.keepalive)?;
        #[cfg(target_os = "linux")]
        socket.set_tcp_user_timeout(Some(self.send_timeout))?;
        Ok(stream)
    }

    async fn open_socket(&self, path: &Path) -> Result<Transport, StoreError> {
        let mut name = path.as_os_str().as_bytes().to_vec();
        if name[0] == b'@' {
            name[0] = 0;
        }
        let opened = self.in_time(UnixStream::connect(std::ffi::OsStr::from_bytes(&name))).await;
        let stream = opened.map_err(|error| unreachable(&error))?;
        if let Some(expected) = &self.conninfo.peer {
            let uid = Uid::from_raw(stream.peer_cred().map_err(|error| unreachable(&error))?.uid());
            if User::from_uid(uid).ok().flatten().is_none_or(|user| user.name != *expected) {
                return Err(refused_login(format!(
                    "`requirepeer` (or PGREQUIREPEER) is `{expected}`, but the server runs as user {uid}"
                )));
            }
        }
        Ok(Box::new(Socket::new(stream).map_err(|error| unreachable(&error))?))
    }
}

/// Turns TLS on if it is wanted, and the server offers it.
async fn encrypt(
    mut stream: TcpStream,
    tls: Option<&Tls>,
    host: &str,
) -> Result<(Transport, ChannelBinding), Failure> {
    if let Some(tls) = tls {
        if tls.request(&mut stream).await.map_err(|error| unreachable(&error))? {
            return tls.handshake(stream, host).await.map_err(|error| {
                let reason = format!("the TLS handshake has failed: {error}");
                // The other kinds of errors are those of the network.
                let error = match error.kind() {
                    io::ErrorKind::InvalidData | io::ErrorKind::PermissionDenied => refused_login(reason),
                    _ => StoreError::Unreachable(reason.into()),
                };
                Failure { error, is_due_to_tls: true }
            });
        }
        if tls.options.is_required {
            return Err(refused_login("the server does not support TLS").into());
        }
    }
    Ok((Box::new(stream), ChannelBinding::none()))
}

async fn check_writable(client: &Client, connection: &mut Connection) -> Result<(), StoreError> {
    let answer = tokio::select! {
        answer = client.simple_query("SHOW transaction_read_only") => answer.map_err(|error| login_error(&error))?,
        _ = connection => return Err(StoreError::Unreachable("the server has closed the connection".into())),
    };
    let is_writable = answer
        .iter()
        .any(|it| matches!(it, SimpleQueryMessage::Row(row) if row.try_get(0).ok() == Some(Some("off"))));
    is_writable.ok_or_else(|| StoreError::Unreachable("the server does not allow writes".into()))
}

fn too_long() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "connecting took too long")
}

fn unreachable(error: &io::Error) -> StoreError {
    StoreError::Unreachable(error.to_string().into())
}

/// Makes one error of those at all addresses. The answer of a server says more than the silence of the others.
fn most_telling(errors: Vec<(&Endpoint, StoreError)>) -> StoreError {
    let mut outages: Vec<(&Endpoint, Cause)> = Vec::new();
    for (endpoint, error) in errors {
        match error {
            StoreError::Unreachable(cause) if !cause.is_too_many_connections() => {
                outages.push((endpoint, cause))
            }
            answer => return answer,
        }
    }
    outages.dedup();
    let outages = Vec::from_iter(outages.iter().map(|(endpoint, cause)| format!("{endpoint}: {cause}")));
    StoreError::Unreachable(outages.join("; ").into())
}
