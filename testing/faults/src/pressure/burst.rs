//! Many clients that send pipelines as fast as they are answered.
//!
//! They share the machine with the cluster, so they must be cheap even in a debug build: a pipeline
//! is encoded once, and replies are only counted.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tercet_harness::client::socket;
use tercet_harness::resp::encode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::TIMEOUT;
use super::outcome::Tally;

/// The placeholder in a key that is replaced by the numbers of the client and of its round.
pub(super) const STAMP: &str = "ccccrrrrrrrr";

#[derive(Clone, Default)]
pub(super) struct Pipeline {
    bytes: Vec<u8>,
    /// The offsets in `bytes` of each [`STAMP`].
    stamps: Vec<usize>,
    commands: usize,
}

impl Pipeline {
    /// Adds a command. Its first argument may end with [`STAMP`].
    pub(super) fn push<A: AsRef<[u8]>>(&mut self, command: &[A]) {
        let bytes = encode(command);
        if command.get(1).is_some_and(|key| key.as_ref().ends_with(STAMP.as_bytes())) {
            let at = bytes.windows(STAMP.len()).position(|window| window == STAMP.as_bytes());
            self.stamps.extend(at.map(|at| self.bytes.len() + at));
        }
        self.bytes.extend_from_slice(&bytes);
        self.commands += 1;
    }

    fn stamp(&mut self, client: u16, round: u32) {
        let stamp = format!("{client:04x}{round:08x}");
        for &at in &self.stamps {
            self.bytes[at..at + STAMP.len()].copy_from_slice(stamp.as_bytes());
        }
    }
}

/// When a client sends no further pipeline.
#[derive(Clone, Copy)]
pub(super) enum Until {
    Elapsed(Duration),
    Rounds(u32),
}

pub(super) struct Burst {
    pub(super) clients: u16,
    /// The pipelines to send, which are dealt out to the clients in turn.
    pub(super) pipelines: Vec<Pipeline>,
    /// The number of rounds after which a client uses its keys again.
    pub(super) key_cycle: u32,
    pub(super) until: Until,
}

impl Burst {
    /// A burst whose every round has new keys.
    pub(super) fn new(clients: u16, pipeline: Pipeline, until: Until) -> Self {
        Self { clients, pipelines: vec![pipeline], key_cycle: u32::MAX, until }
    }

    /// Connects all clients, and returns the load, which starts when it is awaited.
    pub(super) async fn connect(self, address: SocketAddr) -> anyhow::Result<impl Future<Output = Tally>> {
        let Self { clients: count, pipelines, key_cycle, until } = self;
        let mut clients = Vec::new();
        for (number, pipeline) in (0..count).zip(pipelines.iter().cycle()) {
            let stream = socket(address).await?;
            clients.push(Client {
                number,
                stream,
                pipeline: pipeline.clone(),
                input: Vec::with_capacity(4096),
            });
        }
        Ok(async move {
            let (begun, mut total) = (Instant::now(), Tally::default());
            let tasks: JoinSet<_> =
                clients.into_iter().map(|client| client.run(begun, until, key_cycle)).collect();
            tasks.join_all().await.into_iter().for_each(|tally| total.add(tally));
            total
        })
    }
}

struct Client {
    number: u16,
    stream: TcpStream,
    pipeline: Pipeline,
    input: Vec<u8>,
}

impl Client {
    async fn run(mut self, begun: Instant, until: Until, key_cycle: u32) -> Tally {
        let mut tally = Tally::default();
        for round in 0..u32::MAX {
            let is_over = match until {
                Until::Elapsed(time) => begun.elapsed() >= time,
                Until::Rounds(rounds) => round >= rounds,
            };
            if is_over || tally.lost_connections > 0 {
                break;
            }
            self.pipeline.stamp(self.number, round % key_cycle);
            let sent = Instant::now();
            if self.exchange(&mut tally).await.is_err() {
                tally.lost_connections += 1;
            }
            tally.waited(sent.elapsed());
        }
        tally
    }

    async fn exchange(&mut self, tally: &mut Tally) -> io::Result<()> {
        let (mut reader, mut writer) = self.stream.split();
        let mut replies = Replies { due: self.pipeline.commands, elements_due: 0 };
        let read = async {
            while replies.due > 0 {
                if timeout(TIMEOUT, reader.read_buf(&mut self.input)).await?? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                replies.count(&mut self.input, tally)?;
            }
            Ok(())
        };
        tokio::try_join!(writer.write_all(&self.pipeline.bytes), read).map(drop)
    }
}

/// Counts the RESP2 replies to one pipeline.
struct Replies {
    due: usize,
    /// The number of elements that the open arrays of the present reply still lack.
    elements_due: usize,
}

impl Replies {
    /// Removes the complete items from `input`. Errors count inside arrays too.
    fn count(&mut self, input: &mut Vec<u8>, tally: &mut Tally) -> io::Result<()> {
        let mut rest = input.as_slice();
        while self.due > 0
            && let Some(end) = rest.iter().position(|byte| *byte == b'\n')
        {
            let (kind, mut next, mut elements) = (rest[0], end + 1, 0);
            let text = || String::from_utf8_lossy(&rest[1..end]);
            // `None` for a null.
            let length = || {
                text().trim_end().parse::<i32>().map(|n| usize::try_from(n).ok()).map_err(io::Error::other)
            };
            match kind {
                b'+' | b':' => {}
                b'-' => tally.error(&text()),
                b'$' => next += length()?.map_or(0, |length| length + 2),
                b'*' => elements = length()?.unwrap_or(0),
                _ => return Err(io::ErrorKind::InvalidData.into()),
            }
            let Some(after) = rest.get(next..) else { break };
            rest = after;
            tally.served += u64::from(self.elements_due == 0 && kind != b'-');
            self.elements_due = self.elements_due.saturating_sub(1) + elements;
            self.due -= usize::from(self.elements_due == 0);
        }
        input.drain(..input.len() - rest.len());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_counted_however_they_are_split() {
        let bytes =
            b"+OK\r\n$5\r\n\n-A\r\n\r\n-BUSY a\r\n$-1\r\n*0\r\n*3\r\n*1\r\n:1\r\n-ERR b\r\n$0\r\n\r\n";
        for size in 1..=bytes.len() {
            let mut replies = Replies { due: 6, elements_due: 0 };
            let (mut input, mut tally) = (Vec::new(), Tally::default());
            for chunk in bytes.chunks(size) {
                assert!(replies.due > 0);
                input.extend_from_slice(chunk);
                replies.count(&mut input, &mut tally).unwrap();
            }
            assert_eq!((replies.due, input.len(), tally.served), (0, 0, 5));
            assert_eq!(tally.errors, [("BUSY".to_owned(), 1), ("ERR".to_owned(), 1)].into());
        }
    }

    #[test]
    fn only_keys_are_stamped() {
        let mut pipeline = Pipeline::default();
        pipeline.push(&["MULTI"]);
        pipeline.push(&["SET", &format!("k:{STAMP}"), STAMP]);
        pipeline.stamp(1, 255);
        assert_eq!(pipeline.bytes, [encode(&["MULTI"]), encode(&["SET", "k:0001000000ff", STAMP])].concat());
    }
}
