//! The RESP client of the commands that move data. It talks to Tercet and to Redis, and outlasts
//! restarts and overload by repeating, so it is only for commands that are safe to repeat.

mod batch;
mod clock;
mod connection;
mod server;
mod shards;
mod url;

use std::collections::HashMap;
use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use redis::{Cmd, FromRedisValue, Value, cmd};
use tercet_retry::backoff::BackoffPolicy;

pub(crate) use self::batch::WINDOW_LEN;
pub(crate) use self::clock::Reading;
pub use self::connection::dial;
pub(crate) use self::connection::{Connection, Refusal, Reply, SILENCE_MAX, Stream, unless_refused};
pub(crate) use self::server::{ClusterAt, Server};
pub(crate) use self::shards::{SlotMap, covers_once};
pub(crate) use self::url::{host, is_url, join};

/// How long [`retry`] keeps trying after the first failure.
const RETRY_FOR: Duration = Duration::from_mins(1);
const PAUSES: BackoffPolicy = BackoffPolicy::new(Duration::from_millis(20), Duration::from_secs(2), 0.0);
const SCAN_COUNT: usize = 1000;
/// The field of INFO that names the databases that are caches.
const CACHES_FIELD: &str = "tercet_cache_databases";

/// Parses a value of the setting `cache-databases`.
fn cache_numbers(text: Option<String>) -> Vec<u64> {
    text.unwrap_or_default().split(',').filter_map(|number| number.parse().ok()).collect()
}

#[derive(Default)]
pub(crate) struct Client {
    server: Server,
    connection: Option<Connection>,
    /// The map from hash slots to frontends, as of the last [`Self::find_shards`].
    slots: SlotMap,
    /// Clients of the frontends in `slots`, by address.
    frontends: HashMap<String, Client>,
    /// The last reading of the server's clock.
    clock: Option<Reading>,
    /// The number of attempts in a row that have lost their connection.
    losses: u32,
}

impl Client {
    /// Makes a client that connects to `server` when it is first used.
    pub(crate) fn new(server: Server) -> Self {
        Self { server, ..Self::default() }
    }

    /// Makes a client and checks its connection with PING. Fails without a retry if the server cannot be reached or
    /// refuses the login.
    pub(crate) fn connect(server: Server) -> anyhow::Result<Self> {
        let mut client = Self::new(server);
        let pong = client.connection()?.call::<()>(&cmd("PING"));
        pong.with_context(|| format!("connecting to {}", client.server.address))?;
        Ok(client)
    }

    /// A further client of the same server, which connects when it is first used.
    pub(crate) fn another(&self) -> Self {
        Self { slots: self.slots.clone(), ..Self::new(self.server.clone()) }
    }

    /// Like [`Self::another`], for another server with the same login.
    pub(crate) fn at(&self, address: &str) -> Self {
        let is_socket = self.server.is_socket && address == self.server.address;
        Self::new(Server { address: address.to_owned(), is_socket, ..self.server.clone() })
    }

    /// Like [`Self::another`], but it soon gives up on a silent server, whose successor may be waiting at the same
    /// address. The timeout doubles with each lost connection, so that a slow command succeeds in the end.
    pub(crate) fn with_short_timeout(&self, timeout: Duration) -> Self {
        Self::new(Server { timeout: Some(timeout), ..self.server.clone() })
    }

    /// The timeout of the next connection, if this client was made by [`Self::with_short_timeout`].
    pub(crate) fn timeout(&self) -> Option<Duration> {
        self.server
            .timeout
            .map(|first| first.saturating_mul(2u32.saturating_pow(self.losses)).min(SILENCE_MAX))
    }

    pub(crate) fn server(&self) -> &Server {
        &self.server
    }

    /// Like [`Self::another`], with another login.
    pub(crate) fn logged_in_as(&self, user: &str, password: &str) -> Self {
        let server =
            Server { user: Some(user.into()), password: Some(password.into()), ..self.server.clone() };
        Self { server, ..self.another() }
    }

    /// Whether the server turns away a client that does not log in. It asks once.
    pub(crate) fn needs_login(&self) -> anyhow::Result<bool> {
        let mut stranger = Self::new(Server { user: None, password: None, ..self.server.clone() });
        Ok(self.server.has_login() && stranger.ask::<Value>(&cmd("PING"))?.is_none())
    }

    /// Returns the server's address as `host:port`, or the path of its socket.
    pub(crate) fn address(&self) -> &str {
        &self.server.address
    }

    pub(crate) fn dial(&self) -> anyhow::Result<Connection> {
        Connection::open(&self.server, self.timeout())
            .with_context(|| format!("connecting to {}", self.server.address))
    }

    /// Runs a handshake that makes its own connections with [`Self::dial`]. If it runs out of time, the next one gets
    /// twice as long. A quick failure leaves the timeout as it is, since it does not show that the server is slow.
    pub(crate) fn handshake<T>(
        &mut self,
        work: impl FnOnce(&Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let began = Instant::now();
        let result = work(self);
        // The parser of replies hides the kind of an error, so only the duration tells a timeout.
        let was_slow = self.timeout().is_some_and(|timeout| began.elapsed() >= timeout / 2);
        self.losses = match &result {
            Ok(_) => 0,
            Err(error) if was_slow && error.is::<std::io::Error>() => self.losses.saturating_add(1),
            Err(_) => self.losses,
        };
        result
    }

    pub(crate) fn connection(&mut self) -> anyhow::Result<&mut Connection> {
        let connection = self.connection.take().map_or_else(|| self.dial(), Ok)?;
        Ok(self.connection.insert(connection))
    }

    /// Runs `work` again after a lost connection or a transient refusal.
    pub(crate) fn retry<T>(
        &mut self,
        mut work: impl FnMut(&mut Connection) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        retry(&self.server.address.clone(), || {
            let result = self.attempt(&mut work);
            // Another frontend can take the place of one that has failed.
            if self.connection.is_none() && self.slots.is_sharded() {
                self.refresh_slots()?;
            }
            result
        })
    }

    /// Runs `work` once. After a lost connection the next use makes a new one.
    pub(crate) fn attempt<T>(
        &mut self,
        work: impl FnOnce(&mut Connection) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let result = self.connection().and_then(work);
        if result.as_ref().is_err_and(|error| error.is::<std::io::Error>()) {
            (self.connection, self.losses) = (None, self.losses.saturating_add(1));
        } else if std::mem::take(&mut self.losses) > 0
            && let Some((connection, timeout)) = self.connection.as_ref().zip(self.timeout())
        {
            connection.set_timeout(timeout)?;
        }
        result
    }

    pub(crate) fn call<T: FromRedisValue>(&mut self, command: &Cmd) -> anyhow::Result<T> {
        self.call_in(0, command)
    }

    pub(crate) fn call_in<T: FromRedisValue>(&mut self, database: u64, command: &Cmd) -> anyhow::Result<T> {
        self.retry(|connection| {
            connection.select(database)?;
            connection.call(command)
        })
    }

    /// Asks once for something that the server need not tell. Returns `None` if it refuses for good, or if its reply has
    /// another form.
    pub(crate) fn ask<T: FromRedisValue>(&mut self, command: &Cmd) -> anyhow::Result<Option<T>> {
        let reply = self.attempt(|connection| connection.call::<Value>(command));
        Ok(unless_refused(reply, Refusal::is_permanent)?.and_then(|reply| T::from_redis_value(reply).ok()))
    }

    /// Finds out which commands the server would not run, because of the user's rights or because it takes no writes.
    /// Each command must have a mistake in its arguments, which the server finds only after those checks.
    pub(crate) fn obstacles(
        &mut self,
        database: u64,
        commands: &[Cmd],
    ) -> anyhow::Result<Vec<Option<Refusal>>> {
        let replies = self.retry(|connection| {
            connection.select(database)?;
            Ok(connection.pipeline(commands.iter().map(Cmd::get_packed_command))?)
        })?;
        let is_obstacle = |refusal: &Refusal| matches!(&*refusal.code, "NOPERM" | "READONLY");
        Ok(replies.into_iter().map(|reply| reply.err().filter(is_obstacle)).collect())
    }

    /// Like [`Self::obstacles`], for one command in database 0.
    pub(crate) fn obstacle(&mut self, command: &Cmd) -> anyhow::Result<Option<Refusal>> {
        Ok(self.obstacles(0, std::slice::from_ref(command))?.pop().flatten())
    }

    /// Iterates over this server's keys in a database, one SCAN page at a time. The iterator ends after an error.
    pub(crate) fn scan_all(&mut self, database: u64) -> impl Iterator<Item = anyhow::Result<Vec<Bytes>>> {
        let mut cursor = Some(0);
        std::iter::from_fn(move || {
            let from = cursor.take()?;
            let page = self.call_in(database, cmd("SCAN").arg(from).arg("COUNT").arg(SCAN_COUNT));
            Some(page.and_then(|(next, keys): (u64, Vec<Vec<u8>>)| {
                if from == 0 || next == 0 {
                    self.check_sees_all_keys(database)?;
                }
                cursor = (next != 0).then_some(next);
                Ok(keys.into_iter().map(Bytes::from).collect())
            }))
        })
    }

    /// Fails if the server's SCAN may hide keys from this user, as Tercet's does with those that the user may not read.
    /// A scan calls this with its first page and at its end, since rights can change. Servers that hide nothing take
    /// the probe for a syntax error.
    fn check_sees_all_keys(&mut self, database: u64) -> anyhow::Result<()> {
        let probe = cmd("SCAN").arg(&["0", "TYPE", "none", "REQUIRE", "ALLKEYS"]).clone();
        if let Some(refusal) = self.obstacles(database, &[probe])?.pop().flatten() {
            anyhow::bail!(
                "the keys of {} cannot all be listed: the user needs %R~* ({refusal})",
                self.address()
            );
        }
        Ok(())
    }

    pub(crate) fn setting<T: FromRedisValue>(&mut self, name: &str) -> anyhow::Result<T> {
        let mut settings: HashMap<String, T> = self.call(cmd("CONFIG").arg("GET").arg(name))?;
        settings.remove(name).with_context(|| format!("the server has no setting {name}"))
    }

    pub(crate) fn info(&mut self, section: &str) -> anyhow::Result<HashMap<String, String>> {
        Ok(info_fields(&self.call::<String>(cmd("INFO").arg(section))?))
    }

    pub(crate) fn is_tercet(&mut self) -> anyhow::Result<bool> {
        Ok(self.info("server")?.contains_key("tercet_version"))
    }

    /// Whether this Tercet is neither a follower nor demoted.
    pub(crate) fn takes_writes(&mut self) -> anyhow::Result<bool> {
        Ok(self.info("replication")?.get("tercet_role").is_none_or(|role| role == "primary"))
    }

    /// The databases that are caches. None is named if the server is no Tercet, or the user may not ask.
    pub(crate) fn caches(&mut self) -> Vec<u64> {
        match self.info("server") {
            Ok(mut server) => cache_numbers(server.remove(CACHES_FIELD)),
            Err(_) => cache_numbers(self.setting("cache-databases").ok()),
        }
    }

    /// Says that the server's caches are left out of a copy, if it has any.
    pub(crate) fn mention_caches(&mut self) {
        for database in self.caches() {
            eprintln!("database {database} is a cache, so its keys are left out");
        }
    }

    /// The databases that may hold keys, except for caches.
    pub(crate) fn databases(&mut self) -> anyhow::Result<Vec<u64>> {
        let mut server = self.info("server")?;
        let caches = cache_numbers(server.remove(CACHES_FIELD));
        let durable = |count: u64| Vec::from_iter((0..count).filter(|database| !caches.contains(database)));
        if server.contains_key(shards::INFO_FIELD) {
            return Ok(durable(1));
        }
        // Tercet's INFO leaves the keyspace out when counting takes too long.
        if self.is_tercet()? {
            return Ok(durable(self.setting("databases")?));
        }
        Ok(self.info("keyspace")?.keys().filter_map(|name| name.strip_prefix("db")?.parse().ok()).collect())
    }

    /// Estimates the number of keys in all databases from INFO, for progress bars. Returns 0 if the server does not
    /// say.
    pub(crate) fn key_estimate(&mut self) -> u64 {
        let keys = |line: &String| line.strip_prefix("keys=")?.split(',').next()?.parse().ok();
        self.info("keyspace").unwrap_or_default().values().filter_map(keys).fold(0, u64::saturating_add)
    }

    /// The source texts of the function libraries.
    pub(crate) fn libraries(&mut self) -> anyhow::Result<Vec<Vec<u8>>> {
        let text = |mut library: HashMap<String, Value>| {
            Ok(Vec::from_redis_value(library.remove("library_code").context("a library has no code")?)?)
        };
        self.list(cmd("FUNCTION").arg("LIST").arg("WITHCODE"))?.into_iter().map(text).collect()
    }

    /// The lines of ACL LIST.
    pub(crate) fn users(&mut self) -> anyhow::Result<Vec<Vec<u8>>> {
        self.list(cmd("ACL").arg("LIST"))
    }

    /// The definitions of Tercet's search indexes. Empty if there are none.
    pub(crate) fn indexes(&mut self) -> anyhow::Result<Vec<u8>> {
        self.list(cmd("SNAPSHOT").arg("INDEXES"))
    }

    /// Runs a command whose reply is a list. Returns an empty list if the server is too old to know the command.
    fn list<T: FromRedisValue>(&mut self, command: &Cmd) -> anyhow::Result<Vec<T>> {
        // Dragonfly begins with a capital.
        let is_unknown = |refusal: &Refusal| refusal.text.to_lowercase().starts_with("unknown ");
        Ok(unless_refused(self.call(command), is_unknown)?.unwrap_or_default())
    }
}

/// The fields of a reply to INFO.
pub(crate) fn info_fields(text: &str) -> HashMap<String, String> {
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// How often each command has run, by the fields of `INFO commandstats`. Names are like `get` and `client|list`.
pub(crate) fn command_calls(info: &HashMap<String, String>) -> impl Iterator<Item = (String, u64)> {
    info.iter().filter_map(|(field, counts)| {
        let name = field.strip_prefix("cmdstat_")?.to_lowercase();
        Some((name, counts.split(',').find_map(|count| count.strip_prefix("calls=")?.parse().ok())?))
    })
}

/// Runs `work` again after a lost connection or a transient refusal. `server` is named in the error.
pub(crate) fn retry<T>(server: &str, mut work: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let (mut first_failure, mut pauses) = (None, PAUSES.start(0));
    loop {
        let error = match work() {
            Ok(result) => return Ok(result),
            Err(error) => error,
        };
        if !error.is::<std::io::Error>() && !error.downcast_ref().is_some_and(Refusal::is_transient) {
            return Err(error);
        }
        if first_failure.get_or_insert_with(Instant::now).elapsed() > RETRY_FOR {
            return Err(error.context(format!("gave up on {server}")));
        }
        tercet_os::blocking::sleep(pauses.next_wait());
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn an_impatient_client_leaves_a_silent_server_for_its_successor() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Server::parse(&listener.local_addr().unwrap().to_string(), None).unwrap();
        std::thread::spawn(move || {
            // They all stay open, and the first never answers.
            let mut connections = vec![listener.accept().unwrap().0];
            for mut connection in listener.incoming().flatten() {
                connection.write_all(b"+PONG\r\n").unwrap();
                connections.push(connection);
            }
        });
        let mut client = Client::new(server).with_short_timeout(Duration::from_millis(20));
        assert_eq!(client.call::<String>(&cmd("PING")).unwrap(), "PONG");
    }

    #[test]
    fn each_handshake_that_runs_out_of_time_doubles_the_timeout_until_one_succeeds() {
        // The system completes the connections, and nobody answers on them.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Server::parse(&listener.local_addr().unwrap().to_string(), None).unwrap();
        let first = Duration::from_millis(20);
        let mut client = Client::new(server).with_short_timeout(first);
        for factor in [2, 4] {
            assert!(client.handshake(|client| client.dial()?.call::<()>(&cmd("PING"))).is_err());
            assert_eq!(client.timeout(), Some(first * factor));
        }
        client.handshake(|_| Ok(())).unwrap();
        assert_eq!(client.timeout(), Some(first));
    }
}
