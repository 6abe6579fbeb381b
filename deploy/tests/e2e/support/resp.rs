//! A client that speaks raw RESP2 and RESP3, so that tests see what is on the wire and can send
//! what no library would.

use std::net::SocketAddr;

use tercet_harness::resp::Decoder;
pub(crate) use tercet_harness::resp::{Reply, encode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::in_time;

/// One connection.
#[derive(Debug)]
pub(crate) struct Client {
    stream: TcpStream,
    decoder: Decoder,
}

impl Client {
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        let stream = in_time("connecting", TcpStream::connect(address)).await.expect("the port is open");
        stream.set_nodelay(true).expect("a socket");
        Self { stream, decoder: Decoder::default() }
    }

    /// Sends a command, split at spaces, and returns the reply.
    pub(crate) async fn command(&mut self, line: &str) -> Reply {
        self.call(&line.split(' ').collect::<Vec<_>>()).await
    }

    pub(crate) async fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Reply {
        self.send(&encode(args)).await;
        self.reply().await
    }

    /// As [`Self::command`], but after MOVED it connects to that frontend and asks again.
    pub(crate) async fn routed(&mut self, line: &str) -> Reply {
        for _ in 0..16 {
            match self.command(line).await {
                Reply::Error(error) if error.starts_with("MOVED ") => {
                    let address = error.rsplit(' ').next().and_then(|address| address.parse().ok());
                    *self = Self::connect(address.expect("MOVED names an address")).await;
                }
                reply => return reply,
            }
        }
        panic!("`{line}` is redirected again and again");
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        in_time("sending", self.stream.write_all(bytes)).await.expect("the connection is open");
    }

    /// As [`Self::send`] to a peer that may hang up meanwhile.
    pub(crate) async fn try_send(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        in_time("sending", self.stream.write_all(bytes)).await
    }

    /// No more will be sent.
    pub(crate) async fn finish(&mut self) {
        self.stream.shutdown().await.expect("the connection is open");
    }

    pub(crate) async fn reply(&mut self) -> Reply {
        self.next().await.expect("the connection stays open")
    }

    /// The next reply; `None` if the connection ended instead.
    pub(crate) async fn next(&mut self) -> Option<Reply> {
        loop {
            if let Some(reply) = self.decoder.decode().expect("a valid reply") {
                return Some(reply);
            }
            self.decoder.input.reserve(8 << 10);
            // A reset is an end too.
            in_time("a reply", self.stream.read_buf(&mut self.decoder.input))
                .await
                .ok()
                .filter(|n| *n > 0)?;
        }
    }

    /// Asserts that the server closes the connection without another reply.
    pub(crate) async fn expect_closed(&mut self) {
        if let Some(reply) = self.next().await {
            panic!("the connection should have been closed, but: {reply}");
        }
    }
}
