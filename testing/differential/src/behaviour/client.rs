//! Clients that send and read in different ways.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use tercet_harness::resp::{Decoder, Reply, encode};
use tercet_tls::{Stream, Tls};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::load::{self, Load};

/// The time without progress after which a server is taken to hang.
pub(super) const HANG: Duration = Duration::from_secs(45);
/// How long a slow reader pauses after every [`REPLIES_BETWEEN_PAUSES`] replies.
const READ_PAUSE: Duration = Duration::from_millis(10);
const REPLIES_BETWEEN_PAUSES: usize = 5;
/// The most bytes in one write to the socket. Each write has [`HANG`] to complete.
const WRITE_BYTES: usize = 256 * 1024;

/// How a client sends a load and reads the replies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Behaviour {
    /// The client reads while it sends.
    Ordinary,
    /// The client sends all commands before it reads the first reply, as redis-py and hiredis do.
    SendsFirst,
    /// The client reads while it sends, but with pauses.
    ReadsSlowly,
    /// The client sends all commands, closes its sending half, and then reads, as `nc -N` does.
    HalfCloses,
    /// The client sends all commands and closes its socket without reading, as a shell's redirection does.
    ClosesEarly,
    /// The client mutes most replies with CLIENT REPLY, and sends all commands before it reads the others.
    MutesReplies,
}

/// One way to reach a server: an address, with or without TLS.
#[derive(Clone)]
pub(super) struct Route {
    /// The description of the route in reports, such as "through a standby".
    pub(super) name: String,
    pub(super) address: SocketAddr,
    pub(super) tls: Option<Tls>,
}

/// One RESP connection to a server, with or without TLS.
pub(super) struct Client {
    stream: Stream,
    decoder: Decoder,
}

impl Behaviour {
    pub const ALL: [Self; 6] = [
        Self::Ordinary,
        Self::SendsFirst,
        Self::ReadsSlowly,
        Self::HalfCloses,
        Self::ClosesEarly,
        Self::MutesReplies,
    ];

    /// Sends a load on a new connection, and returns the replies that the client reads.
    pub(super) async fn send(self, load: &Load, route: &Route) -> anyhow::Result<Vec<Reply>> {
        let Client { mut stream, .. } = Client::connect(route).await?;
        match self {
            Self::Ordinary | Self::ReadsSlowly => {
                let (mut reader, mut writer) = tokio::io::split(stream);
                let sent = write(&mut writer, &load.bytes);
                Ok(tokio::try_join!(sent, self.read_replies(&mut reader))?.1)
            }
            Self::SendsFirst | Self::MutesReplies | Self::HalfCloses => {
                write(&mut stream, &load.bytes).await?;
                if self == Self::HalfCloses {
                    stream.shutdown().await?;
                }
                self.read_replies(&mut stream).await
            }
            Self::ClosesEarly => write(&mut stream, &load.bytes).await.map(|()| Vec::new()),
        }
    }

    /// Reads replies as a client with this behaviour does, up to the last reply of a load or the end of the connection.
    async fn read_replies(self, reader: &mut (impl AsyncRead + Unpin)) -> anyhow::Result<Vec<Reply>> {
        let (mut decoder, mut replies, last) =
            (Decoder::default(), Vec::new(), Reply::bulk(load::LAST_REPLY));
        while replies.last() != Some(&last)
            && let Some(reply) = read(reader, &mut decoder).await?
        {
            replies.push(reply);
            if self == Self::ReadsSlowly && replies.len().is_multiple_of(REPLIES_BETWEEN_PAUSES) {
                sleep(READ_PAUSE).await;
            }
        }
        Ok(replies)
    }
}

impl Client {
    pub(super) async fn connect(route: &Route) -> anyhow::Result<Self> {
        let address = route.address.to_string();
        let stream = timeout(HANG, tercet_tls::connect(&address, route.tls.as_ref())).await??;
        Ok(Self { stream, decoder: Decoder::default() })
    }

    /// Sends commands in one write. Spaces separate their words.
    pub(super) async fn send(&mut self, lines: &[impl AsRef<str>]) -> anyhow::Result<()> {
        let encoded = lines.iter().flat_map(|line| encode(&Vec::from_iter(line.as_ref().split(' '))));
        write(&mut self.stream, &Vec::from_iter(encoded)).await
    }

    /// Reads the next reply, or returns `None` if the server has closed the connection.
    pub(super) async fn reply(&mut self) -> anyhow::Result<Option<Reply>> {
        read(&mut self.stream, &mut self.decoder).await
    }

    /// Sends a pipeline, and returns its replies.
    pub(super) async fn ask_all(&mut self, lines: &[impl AsRef<str>]) -> anyhow::Result<Vec<Reply>> {
        self.send(lines).await?;
        let mut replies = Vec::new();
        for _ in lines {
            replies.push(self.reply().await?.context("the server has closed the connection")?);
        }
        Ok(replies)
    }

    pub(super) async fn ask(&mut self, line: &str) -> anyhow::Result<Reply> {
        Ok(self.ask_all(&[line]).await?.remove(0))
    }
}

async fn write(writer: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> anyhow::Result<()> {
    for chunk in bytes.chunks(WRITE_BYTES) {
        timeout(HANG, writer.write_all(chunk)).await.context("the server has stopped reading")??;
    }
    Ok(timeout(HANG, writer.flush()).await.context("the server has stopped reading")??)
}

async fn read(reader: &mut (impl AsyncRead + Unpin), decoder: &mut Decoder) -> anyhow::Result<Option<Reply>> {
    Ok(timeout(HANG, decoder.read(reader)).await.context("the server has stopped answering")??)
}
