//! Workloads written as text, such as `WATCH k{k}; GET k{k} | MULTI; SET k{k} {v}; EXEC`.
//!
//! A template is one operation. Commands separated by `;` are sent together, and `|` waits for
//! their replies. An operation that gets a nil reply ends there and is not counted.
//!
//! | Syntax | Meaning |
//! |---|---|
//! | `{n}` | the workload's number of keys |
//! | `{k}` | a number below `{n}`, the same throughout the operation |
//! | `{r}` | a new random number below `{n}` |
//! | `{u}` | a random token, the same throughout the operation |
//! | `{v}` | a value |
//! | `{now}`, `{ago}` | the time in milliseconds, and the time one second earlier |
//! | `{id}` | the first entry id in the previous reply, which came from XREADGROUP |
//! | `*50`, `*n` | repeats the rest of the command; as its first word, the whole command |
//! | `{i}` | counts repetitions, from `{k}` times their number |
//! | `"lua"` | the SHA-1 of this script, which is loaded first |

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use rand::rngs::SmallRng;
use rand::{Rng, RngExt};
use tercet_harness::client::socket;
use tercet_harness::resp::{Decoder, Reply, append, bulk, decimal, header};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::work::{Source, Work};
use super::{OVER, Shared};

/// Commands that need no WAITAOF.
const READS: [&str; 3] = ["GET", "MGET", "WATCH"];

/// Literal text and names of placeholders, alternating.
type Word = Vec<String>;

struct Command {
    head: Vec<Word>,
    times: u64,
    repeated: Vec<Word>,
}

/// The commands of each round trip.
fn parse(text: &str, work: Work) -> Vec<Vec<Command>> {
    let command = |text: &str| {
        let words: Vec<&str> = text.split_whitespace().collect();
        let count =
            |word: &str| if word == "*n" { Some(work.keys) } else { word.strip_prefix('*')?.parse().ok() };
        let repeat = words.iter().enumerate().find_map(|(at, word)| Some((at, count(word)?)));
        let (at, times) = repeat.unwrap_or((words.len(), 0));
        let mut words = words.iter().map(|word| word.split(['{', '}']).map(str::to_owned).collect());
        Command { head: words.by_ref().take(at).collect(), times, repeated: words.skip(1).collect() }
    };
    let round_trip = |text: &str| {
        let only_reads = text.split(';').all(|text| READS.iter().any(|read| text.trim().starts_with(read)));
        let wait = (work.waits_for_replica && !only_reads).then_some("WAITAOF 1 1 0");
        text.split(';').chain(wait).map(command).collect()
    };
    text.split('|').map(round_trip).collect()
}

/// A template for a client that sends the commands in another protocol. It may use neither scripts nor replies.
pub(super) struct Template(Vec<Command>);

impl Template {
    pub(super) fn of(work: Work) -> Self {
        Self(parse(work.command.name(), work).into_iter().flatten().collect())
    }

    /// Appends all commands of the next operation. Returns false if there is none.
    pub(super) fn next(
        &self,
        source: &Source,
        out: &mut Vec<u8>,
        rng: &mut SmallRng,
    ) -> anyhow::Result<bool> {
        let Some(number) = source.number(rng) else { return Ok(false) };
        Operation::new(source, rng, number).encode(&self.0, out).map(|_| true)
    }
}

/// The values of one operation's placeholders.
struct Operation<'a> {
    source: &'a Source,
    rng: &'a mut SmallRng,
    number: u64,
    token: u64,
    previous: Reply,
}

impl<'a> Operation<'a> {
    fn new(source: &'a Source, rng: &'a mut SmallRng, number: u64) -> Self {
        Self { source, token: rng.next_u64(), rng, number, previous: Reply::Null }
    }

    /// Appends the commands, and returns how many replies they will get.
    fn encode(&mut self, commands: &[Command], out: &mut Vec<u8>) -> anyhow::Result<usize> {
        let (mut replies, mut scratch) = (0, Vec::with_capacity(128));
        for Command { head, times, repeated } in commands {
            if !head.is_empty() {
                header(out, b'*', head.len() + *times as usize * repeated.len());
                self.words(head, 0, &mut scratch, out)?;
                replies += 1;
            }
            for nth in 0..*times {
                if head.is_empty() {
                    header(out, b'*', repeated.len());
                    replies += 1;
                }
                self.words(repeated, self.number * times + nth, &mut scratch, out)?;
            }
        }
        Ok(replies)
    }

    fn words(
        &mut self,
        words: &[Word],
        index: u64,
        text: &mut Vec<u8>,
        out: &mut Vec<u8>,
    ) -> anyhow::Result<()> {
        for word in words {
            text.clear();
            for (nth, piece) in word.iter().enumerate() {
                match piece.as_str() {
                    literal if nth % 2 == 0 => text.extend_from_slice(literal.as_bytes()),
                    "n" => decimal(text, self.source.work.keys),
                    "k" => decimal(text, self.number),
                    "r" => decimal(text, self.rng.random_range(0..self.source.work.keys)),
                    "u" => decimal(text, self.token),
                    "i" => decimal(text, index),
                    "v" => text.extend_from_slice(self.source.value(self.rng)),
                    "now" => decimal(text, UNIX_EPOCH.elapsed()?.as_millis() as u64),
                    "ago" => decimal(text, UNIX_EPOCH.elapsed()?.as_millis() as u64 - 1_000),
                    "id" => text.extend(entry_id(&self.previous).context("no entry was read")?.bytes()),
                    other => bail!("unknown placeholder {other}"),
                }
            }
            bulk(out, text);
        }
        Ok(())
    }
}

/// From `[[stream, [[id, fields], …]]]`.
fn entry_id(mut reply: &Reply) -> Option<String> {
    for at in [0, 1, 0, 0] {
        let Reply::Array(items) = reply else { return None };
        reply = items.get(at)?;
    }
    Some(reply.expect_text())
}

fn error_in(reply: &Reply) -> Option<&String> {
    match reply {
        Reply::Error(text) => Some(text),
        Reply::Array(items) => items.iter().find_map(error_in),
        _ => None,
    }
}

struct Connection {
    stream: TcpStream,
    decoder: Decoder,
    out: Vec<u8>,
}

impl Connection {
    /// Connects, loads the template's scripts and parses it.
    async fn open(at: SocketAddr, work: Work) -> anyhow::Result<(Self, Vec<Vec<Command>>)> {
        let mut connection = Self { stream: socket(at).await?, decoder: Decoder::default(), out: Vec::new() };
        let mut pieces: Vec<String> = work.command.name().split('"').map(str::to_owned).collect();
        for script in pieces.iter_mut().skip(1).step_by(2) {
            append(&mut connection.out, &["SCRIPT", "LOAD", script]);
            *script = connection.exchange(1, false).await?.map_err(anyhow::Error::msg)?.expect_text();
        }
        Ok((connection, parse(&pieces.concat(), work)))
    }

    /// Sends `out` and reads `count` replies. Returns the first error, or else the last reply
    /// other than that of WAITAOF.
    async fn exchange(
        &mut self,
        count: usize,
        ends_with_wait: bool,
    ) -> anyhow::Result<Result<Reply, String>> {
        let (mut reader, mut writer) = self.stream.split();
        let receive = async {
            let mut outcome = Ok(Reply::Null);
            for nth in 1..=count {
                let reply =
                    self.decoder.read(&mut reader).await?.context("the server closed the connection")?;
                match error_in(&reply) {
                    Some(error) => outcome = outcome.and(Err(error.clone())),
                    None if nth == count && ends_with_wait => {}
                    None => outcome = outcome.and(Ok(reply)),
                }
            }
            anyhow::Ok(outcome)
        };
        let ((), outcome) = tokio::try_join!(async { Ok(writer.write_all(&self.out).await?) }, receive)?;
        self.out.clear();
        Ok(outcome)
    }
}

/// One client of a closed loop.
pub(super) async fn run(shared: Arc<Shared>) -> anyhow::Result<()> {
    let (mut connection, round_trips) = Connection::open(shared.at, shared.source.work).await?;
    let mut rng = rand::make_rng();
    let section = || shared.section.load(Ordering::Relaxed);
    'operations: while section() != OVER
        && let Some(number) = shared.source.number(&mut rng)
    {
        let (mut operation, begun) = (Operation::new(&shared.source, &mut rng, number), Instant::now());
        for commands in &round_trips {
            let count = operation.encode(commands, &mut connection.out)?;
            let waits =
                commands.last().and_then(|last| last.head.first()).is_some_and(|name| name == &["WAITAOF"]);
            operation.previous = connection.exchange(count, waits).await?.unwrap_or_else(|error| {
                shared.sections().last(section()).failed(|| error);
                Reply::Null
            });
            if matches!(operation.previous, Reply::Null | Reply::NullArray) {
                continue 'operations;
            }
        }
        shared.sections().last(section()).took(begun.elapsed());
        shared.done.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

/// Runs one operation, with `{k}` at zero, and returns the time spent waiting for the server.
pub(crate) async fn once(at: SocketAddr, work: Work) -> anyhow::Result<Duration> {
    let (mut connection, round_trips) = Connection::open(at, work).await?;
    let (source, mut rng, mut took) = (Source::endless(work), rand::make_rng(), Duration::ZERO);
    let mut operation = Operation::new(&source, &mut rng, 0);
    for commands in &round_trips {
        let (count, begun) = (operation.encode(commands, &mut connection.out)?, Instant::now());
        operation.previous = connection.exchange(count, false).await?.map_err(anyhow::Error::msg)?;
        took += begun.elapsed();
    }
    ensure!(operation.previous != Reply::Null, "{} found nothing", work.command.name());
    Ok(took)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_expands_and_only_its_writes_wait_for_a_replica() {
        let text = "MGET a{k} *n b{i} | *2 XADD s * f {n}";
        let work = Work { waits_for_replica: true, ..Work::template(text, 2) };
        let expected = [&["MGET a7 b14 b15"][..], &["XADD s * f 2", "XADD s * f 2", "WAITAOF 1 1 0"]];
        let (source, mut rng) = (Source::endless(work), rand::make_rng());
        for (commands, lines) in parse(text, work).iter().zip(expected) {
            let mut out = Vec::new();
            assert_eq!(Operation::new(&source, &mut rng, 7).encode(commands, &mut out).unwrap(), lines.len());
            let encoded =
                lines.iter().flat_map(|line| tercet_harness::resp::encode(&Vec::from_iter(line.split(' '))));
            assert_eq!(out, Vec::from_iter(encoded));
        }
    }
}
