//! One blocking RESP2 connection. The redis crate encodes and parses; the socket is ours, so that
//! TLS works as in the other commands.

use std::io::{self, BufWriter, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, FromRedisValue, Value, cmd};
use rustls::{ClientConnection, StreamOwned};
use tercet_os::blocking::TcpStream;

use super::{Server, host};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The default timeout for reads and writes. It is long enough for a server to encode its largest collection.
pub(crate) const SILENCE_MAX: Duration = Duration::from_mins(2);
const WRITE_BYTES: usize = 64 * 1024;

/// An error reply from the server, split into its first word (the code) and the remaining text.
#[derive(Debug, thiserror::Error)]
#[error("{code} {text}")]
pub(crate) struct Refusal {
    pub(crate) code: String,
    pub(crate) text: String,
}

impl Refusal {
    /// Makes a `TRYAGAIN` refusal, which causes [`super::retry`] to repeat its work.
    pub(crate) fn try_again(text: impl ToString) -> Self {
        Self { code: "TRYAGAIN".to_owned(), text: text.to_string() }
    }

    /// Returns the refusal that an `EXECABORT` gives as its cause, or else this one.
    fn without_exec(self) -> Self {
        let cause = self.text.split_once("because of: ").and_then(|(_, cause)| cause.split_once(' '));
        match cause.filter(|_| self.code == "EXECABORT") {
            Some((code, text)) => Self { code: code.to_owned(), text: text.to_owned() },
            None => self,
        }
    }

    pub(crate) fn is_moved(&self) -> bool {
        self.code == "MOVED"
    }

    /// Whether the same command may succeed a little later.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(&*self.code, "BUSY" | "CLUSTERDOWN" | "LOADING" | "NOREPLICAS" | "TRYAGAIN" | "UNCERTAIN")
    }

    pub(crate) fn is_permanent(&self) -> bool {
        !self.is_transient()
    }
}

/// Turns a refusal that `is_expected` into `None`, and passes on every other result.
pub(crate) fn unless_refused<T>(
    outcome: anyhow::Result<T>,
    is_expected: impl FnOnce(&Refusal) -> bool,
) -> anyhow::Result<Option<T>> {
    match outcome {
        Err(error) if error.downcast_ref().is_some_and(is_expected) => Ok(None),
        outcome => outcome.map(Some),
    }
}

pub(crate) type Reply = Result<Value, Refusal>;

pub(crate) trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Socket {
    fn connect(server: &Server, timeout: Duration) -> io::Result<Self> {
        if !server.is_socket {
            return TcpStream::connect(&server.address, timeout).map(Self::Tcp);
        }
        UnixStream::connect(&server.address).map(Self::Unix).map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => io::Error::other(format!(
                "{error}: run this as a user whom the server's `unixsocketperm` admits"
            )),
            _ => error,
        })
    }

    fn stream(&self) -> io::Result<Box<dyn Stream>> {
        Ok(match self {
            Self::Tcp(socket) => Box::new(socket.try_clone()?),
            Self::Unix(socket) => Box::new(socket.try_clone()?),
        })
    }

    fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        match self {
            Self::Tcp(socket) => socket.set_read_timeout(Some(timeout)),
            Self::Unix(socket) => socket.set_read_timeout(Some(timeout)),
        }
    }

    fn set_timeouts(&self, timeout: Duration) -> io::Result<()> {
        self.set_read_timeout(timeout)?;
        match self {
            Self::Tcp(socket) => socket.set_write_timeout(Some(timeout)),
            Self::Unix(socket) => socket.set_write_timeout(Some(timeout)),
        }
    }
}

pub(crate) struct Connection {
    stream: BufWriter<Box<dyn Stream>>,
    /// The socket under the stream, for its options.
    socket: Socket,
    parser: redis::Parser,
    database: u64,
    /// Whether the server has sent a byte, which has shown that it speaks RESP.
    has_answered: bool,
}

impl Connection {
    /// Connects to `server`, and logs in if it has a user or password. A `timeout` replaces the default timeouts, also
    /// for connecting and logging in.
    pub(super) fn open(server: &Server, timeout: Option<Duration>) -> anyhow::Result<Self> {
        let socket = Socket::connect(server, timeout.unwrap_or(CONNECT_TIMEOUT))?;
        socket.set_timeouts(timeout.unwrap_or(SILENCE_MAX))?;
        let stream: Box<dyn Stream> = match &server.tls {
            None => socket.stream()?,
            Some(tls) => {
                let name = host(&server.address).to_owned().try_into()?;
                let session = ClientConnection::new(Arc::new(tls.client_config()), name)?;
                Box::new(StreamOwned::new(session, socket.stream()?))
            }
        };
        let stream = BufWriter::with_capacity(WRITE_BYTES, stream);
        let mut connection =
            Self { stream, socket, parser: redis::Parser::new(), database: 0, has_answered: false };
        if server.has_login() {
            let password = server.password.as_deref().unwrap_or_default();
            connection.call::<()>(cmd("AUTH").arg(&server.user).arg(password))?;
        }
        Ok(connection)
    }

    pub(crate) fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.socket.set_timeouts(timeout)
    }

    /// Gives up the connection and returns its bare stream, for data that is not RESP. All replies must have been read.
    pub(crate) fn into_stream(self, read_timeout: Duration) -> io::Result<Box<dyn Stream>> {
        self.socket.set_read_timeout(read_timeout)?;
        Ok(self.stream.into_inner()?)
    }

    pub(crate) fn select(&mut self, database: u64) -> anyhow::Result<()> {
        if self.database != database {
            let selected = self.call::<()>(cmd("SELECT").arg(database));
            selected.map_err(|error| error.context(format!("selecting database {database}")))?;
            self.database = database;
        }
        Ok(())
    }

    pub(crate) fn call<T: FromRedisValue>(&mut self, command: &Cmd) -> anyhow::Result<T> {
        self.send([command.get_packed_command()])?;
        Ok(T::from_redis_value(self.reply()??)?)
    }

    /// Sends all commands before it reads a reply, so either they or their replies must be small.
    pub(crate) fn pipeline(
        &mut self,
        commands: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> io::Result<Vec<Reply>> {
        (0..self.send(commands)?).map(|_| self.reply()).collect()
    }

    /// Runs encoded commands between MULTI and EXEC, and returns a reply for each.
    pub(crate) fn transaction(
        &mut self,
        commands: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> anyhow::Result<Vec<Reply>> {
        Ok(self.transactions([commands])?.remove(0)?)
    }

    /// Pipelines several transactions. For each, it returns a reply for each command, or the refusal of the whole.
    pub(crate) fn transactions(
        &mut self,
        transactions: impl IntoIterator<Item: IntoIterator<Item: AsRef<[u8]>>>,
    ) -> io::Result<Vec<Result<Vec<Reply>, Refusal>>> {
        let [multi, exec] = ["MULTI", "EXEC"].map(|name| cmd(name).get_packed_command());
        let mut lens = Vec::new();
        for commands in transactions {
            self.stream.write_all(&multi)?;
            lens.push(self.write(commands)?);
            self.stream.write_all(&exec)?;
        }
        self.stream.flush()?;
        lens.into_iter().map(|len| self.transaction_reply(len)).collect()
    }

    /// Reads the replies to MULTI, `len` commands and EXEC.
    fn transaction_reply(&mut self, len: usize) -> io::Result<Result<Vec<Reply>, Refusal>> {
        let replies = (0..len + 2).map(|_| self.reply()).collect::<io::Result<Vec<_>>>()?;
        // The first refusal has the cause, while EXEC only says that there was one.
        match replies.into_iter().try_fold(Value::Nil, |_, reply| reply) {
            Ok(Value::Array(values)) if values.len() == len => {
                Ok(Ok(values.into_iter().map(as_reply).collect()))
            }
            Ok(_) => Err(io::Error::other("EXEC has not answered each command")),
            Err(refusal) => Ok(Err(refusal.without_exec())),
        }
    }

    /// Sends encoded commands, and returns how many.
    pub(crate) fn send(&mut self, commands: impl IntoIterator<Item: AsRef<[u8]>>) -> io::Result<usize> {
        let count = self.write(commands)?;
        self.stream.flush().map(|()| count)
    }

    fn write(&mut self, commands: impl IntoIterator<Item: AsRef<[u8]>>) -> io::Result<usize> {
        let mut count = 0;
        for command in commands {
            self.stream.write_all(command.as_ref())?;
            count += 1;
        }
        Ok(count)
    }

    pub(crate) fn reply(&mut self) -> io::Result<Reply> {
        let mut first = Vec::new();
        if !std::mem::replace(&mut self.has_answered, true) {
            self.stream.get_mut().take(1).read_to_end(&mut first)?;
            first.first().copied().map_or(Ok(()), check_protocol)?;
        }
        let value = self.parser.parse_value(first.as_slice().chain(self.stream.get_mut()));
        value.map(as_reply).map_err(|error| io::Error::other(error.to_string()))
    }
}

fn as_reply(value: Value) -> Reply {
    match value {
        Value::ServerError(error) => Err(Refusal {
            code: error.code().to_owned(),
            text: error.details().unwrap_or_default().to_owned(),
        }),
        value => Ok(value),
    }
}

/// Tells from the first byte that a server sends whether its port was named by mistake.
fn check_protocol(first: u8) -> io::Result<()> {
    const TLS_ALERT: u8 = 0x15;
    Err(io::Error::other(match first {
        b'+' | b'-' | b':' | b'$' | b'*' => return Ok(()),
        b'H' => "that port speaks HTTP: name the port for Redis clients (6379 by default)",
        TLS_ALERT => "that port requires TLS: write its address as rediss://HOST:PORT",
        _ => "that port does not speak the Redis protocol: name the port for Redis clients (6379 by default)",
    }))
}

/// Connects to the first address of `host:port` that answers.
pub fn dial(address: &str) -> io::Result<TcpStream> {
    TcpStream::connect(address, CONNECT_TIMEOUT)
}
