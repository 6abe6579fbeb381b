//! A blocking RESP client.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::resp::{Decoder, Reply, encode};

/// How long to wait for a reply before the server is taken to hang.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// A blocking RESP connection to a server.
pub struct Peer {
    stream: BufReader<TcpStream>,
    decoder: Decoder,
}

impl Peer {
    pub fn tcp(address: SocketAddr) -> io::Result<Self> {
        Self::with_timeout(address, REPLY_TIMEOUT)
    }

    pub fn with_timeout(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(Self { stream: BufReader::new(stream), decoder: Decoder::default() })
    }

    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> io::Result<Reply> {
        self.send(args)?;
        self.reply()
    }

    pub fn send<A: AsRef<[u8]>>(&mut self, args: &[A]) -> io::Result<()> {
        self.send_bytes(&encode(args))
    }

    /// Sends encoded commands in one write.
    pub fn send_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    pub fn reply(&mut self) -> io::Result<Reply> {
        loop {
            if let Some(reply) = self.decoder.decode()? {
                return Ok(reply);
            }
            if self.stream.fill_buf()?.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.decoder.input.extend_from_slice(self.stream.buffer());
            self.stream.consume(self.stream.buffer().len());
        }
    }
}
