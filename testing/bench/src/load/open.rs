//! The open loop: commands are sent when their time has come, whether or not earlier ones were
//! answered.
//!
//! Real traffic behaves like this. A closed loop instead waits out every stall, and so sends
//! nothing at the server's worst moments ("coordinated omission", Gil Tene, *How NOT to Measure
//! Latency*). Here latency counts from when a command was *due*, so commands that fall into a stall
//! include their waiting time.
//!
//! The schedule is fixed: with `C` connections, the k-th command of connection `i` is due
//! `(k·C + i) / rate` after the start. So the reader can compute each due time without talking to
//! the sender. A dedicated thread sends, because timer error counts as latency: the runtime's
//! timers are accurate to a millisecond, a sleeping thread to about 60 µs. Commands are generated
//! only as the server accepts them, so overload costs the generator no memory.

use std::io::{ErrorKind, Write};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bytes::{Buf, BytesMut};
use tercet_harness::client::socket;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::client::READ_BYTES;
use super::wire::{Reply, Scan, scan};
use super::work::{Source, Work, append_wait, is_get};
use super::{DRAIN_DEADLINE, INTERVAL, Sections};
use crate::sample::{Series, Span};

/// The size of one write to a connection.
const SEND_BYTES: usize = 16 << 10;
/// The longest sleep between checks for due commands.
const NAP_MAX: Duration = Duration::from_millis(5);
/// How long to wait before retrying a full socket. The server's unread input lasts longer than
/// this, and busy polling would take CPU from it.
const RETRY: Duration = Duration::from_millis(10);
/// The delay before the first command is due, so that everything is set up by then.
const LEAD: Duration = Duration::from_millis(50);

/// The load that an open loop offers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Offer {
    /// Commands per second.
    pub(crate) rate: f64,
    pub(crate) span: Span,
}

/// When which command is due.
#[derive(Clone, Copy, Debug)]
struct Schedule {
    start: Instant,
    /// The time between two commands, over all connections.
    interval: Duration,
    connections: u64,
    total: u64,
    /// The first command after the warm-up.
    first: u64,
}

impl Schedule {
    fn new(start: Instant, Offer { rate, span }: Offer, connections: usize) -> Self {
        let count = |time: Duration| (time.as_secs_f64() * rate) as u64;
        Self {
            start,
            interval: Duration::from_secs_f64(1.0 / rate),
            connections: connections as u64,
            total: count(span.warm_up + span.lasting),
            first: count(span.warm_up),
        }
    }

    /// When the command of this number is due.
    fn due(&self, number: u64) -> Instant {
        let nanos = u128::from(number) * self.interval.as_nanos();
        self.start + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// The number of a connection's k-th command; `None` past its last one.
    fn number(&self, connection: u64, k: u64) -> Option<u64> {
        Some(k * self.connections + connection).filter(|number| *number < self.total)
    }

    /// How many are due.
    fn until(&self, now: Instant) -> u64 {
        let passed = now.saturating_duration_since(self.start).as_nanos() / self.interval.as_nanos().max(1);
        match now < self.start {
            true => 0,
            false => u64::try_from(passed + 1).unwrap_or(u64::MAX).min(self.total),
        }
    }
}

/// Offers the load over `work.clients` connections. It fails if a command is never answered.
/// A reply counts in the interval in which it arrives, so a server that falls behind shows a lower rate.
pub(crate) async fn measure(at: SocketAddr, work: Work, offer: Offer) -> anyhow::Result<Series> {
    ensure!(offer.rate >= 1.0, "a rate below 1 per second");
    let task = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(run(at, work, offer))
    };
    tokio::task::spawn_blocking(task).await.context("the open loop failed")?
}

async fn run(at: SocketAddr, work: Work, offer: Offer) -> anyhow::Result<Series> {
    let (mut readers, mut writers) = (Vec::new(), Vec::new());
    for _ in 0..work.clients {
        let stream = socket(at).await?.into_std()?;
        // Both halves are non-blocking.
        writers.push(stream.try_clone()?);
        readers.push(TcpStream::from_std(stream)?);
    }
    let schedule = Schedule::new(Instant::now() + LEAD, offer, work.clients);
    let over = Arc::new(AtomicBool::new(false));
    let sender = {
        let over = over.clone();
        std::thread::spawn(move || send(&schedule, work, writers, &over))
    };
    let (mut all, sections) = (JoinSet::new(), Arc::new(Mutex::new(Sections::default())));
    let deadline = tokio::time::Instant::from_std(schedule.due(schedule.total) + DRAIN_DEADLINE);
    for (connection, stream) in readers.into_iter().enumerate() {
        all.spawn(read(
            schedule,
            connection as u64,
            work.waits_for_replica,
            stream,
            deadline,
            sections.clone(),
        ));
    }
    let mut lost = None;
    while let Some(ended) = all.join_next().await {
        lost = ended.context("a reader failed")?.err().or(lost);
    }
    over.store(true, Ordering::Relaxed);
    sender.join().map_err(|_| anyhow::anyhow!("the sender failed"))??;
    if let Some(error) = lost {
        return Err(error);
    }
    let sections = sections.lock().unwrap_or_else(PoisonError::into_inner);
    let lasting = schedule.due(schedule.first).elapsed().max(offer.span.lasting);
    let length = |nth: u32| lasting.saturating_sub(INTERVAL * nth).min(INTERVAL);
    let intervals =
        (0..).zip(&sections.0).map(|(nth, seen)| seen.sample(seen.latency.len(), length(nth))).collect();
    let total = sections.total();
    Ok(Series { whole: total.sample(total.latency.len(), lasting), intervals })
}

/// Sends what is due, until all is sent or nobody waits for answers any more.
fn send(
    schedule: &Schedule,
    work: Work,
    connections: Vec<std::net::TcpStream>,
    over: &AtomicBool,
) -> anyhow::Result<()> {
    let source = Source::endless(work);
    let mut rng = rand::make_rng();
    let mut senders: Vec<Sender> = (0..).zip(connections).map(|(n, to)| Sender::new(n, to)).collect();
    while !over.load(Ordering::Relaxed) {
        let due = schedule.until(Instant::now());
        let mut waits = false;
        for sender in &mut senders {
            waits |= !sender.send(schedule, due, |out, key| {
                let start = out.len();
                source.next(out, key, &mut rng);
                if work.waits_for_replica && !is_get(&out[start..]) {
                    append_wait(out);
                }
            })?;
        }
        if due == schedule.total && !waits {
            return Ok(());
        }
        let nap = schedule.due(due).saturating_duration_since(Instant::now()).min(NAP_MAX);
        std::thread::sleep(if waits { RETRY } else { nap });
    }
    Ok(())
}

/// The sending half of a connection.
struct Sender {
    number: u64,
    to: std::net::TcpStream,
    /// How many of its commands were written out.
    written: u64,
    bytes: Vec<u8>,
    /// How much of `bytes` has been sent.
    sent: usize,
    key: Vec<u8>,
}

impl Sender {
    fn new(number: u64, to: std::net::TcpStream) -> Self {
        Self { number, to, written: 0, bytes: Vec::new(), sent: 0, key: Vec::new() }
    }

    /// Sends its commands numbered below `due`. Returns false if the socket fills up first.
    fn send(
        &mut self,
        schedule: &Schedule,
        due: u64,
        mut write: impl FnMut(&mut Vec<u8>, &mut Vec<u8>),
    ) -> anyhow::Result<bool> {
        loop {
            while self.bytes.len() < SEND_BYTES
                && schedule.number(self.number, self.written).is_some_and(|number| number < due)
            {
                write(&mut self.bytes, &mut self.key);
                self.written += 1;
            }
            if self.bytes.is_empty() {
                return Ok(true);
            }
            if !self.flush()? {
                return Ok(false);
            }
        }
    }

    /// Returns false if the socket fills up first.
    fn flush(&mut self) -> anyhow::Result<bool> {
        while self.sent < self.bytes.len() {
            match self.to.write(&self.bytes[self.sent..]) {
                Ok(0) => bail!("the server closed the connection"),
                Ok(bytes) => self.sent += bytes,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error).context("sending"),
            }
        }
        self.bytes.clear();
        self.sent = 0;
        Ok(true)
    }
}

/// Reads the answers of one connection, in the order of its commands. Each interval is a section. With
/// `waits_for_replica`, the answer to a SET is the reply to the WAITAOF that follows it.
async fn read(
    schedule: Schedule,
    connection: u64,
    waits_for_replica: bool,
    mut stream: TcpStream,
    deadline: tokio::time::Instant,
    sections: Arc<Mutex<Sections>>,
) -> anyhow::Result<()> {
    let mut input = BytesMut::with_capacity(READ_BYTES);
    let mut k = 0;
    while schedule.number(connection, k).is_some() {
        input.reserve(READ_BYTES);
        let received = tokio::time::timeout_at(deadline, stream.read_buf(&mut input)).await;
        let received = received.context("the last answers did not come")?.context("receiving")?;
        ensure!(received > 0, "the server closed the connection");
        let (now, mut sections) = (Instant::now(), sections.lock().unwrap_or_else(PoisonError::into_inner));
        while let Scan::Whole(reply, length) = scan(&input)? {
            if waits_for_replica && input.starts_with(b"+OK") {
                input.advance(length);
                continue;
            }
            let number = schedule.number(connection, k).context("an answer to nothing")?;
            let due = schedule.due(number);
            let since_warm_up = now.saturating_duration_since(schedule.due(schedule.first));
            let seen = sections.of((since_warm_up.as_secs() / INTERVAL.as_secs()) as usize);
            match reply {
                Reply::Done | Reply::Value(_) if number < schedule.first => {}
                Reply::Done | Reply::Value(_) => seen.took(now.saturating_duration_since(due)),
                Reply::Absent => seen.failed(|| "a key was absent".to_owned()),
                Reply::Error(text) => seen.failed(|| String::from_utf8_lossy(text).into_owned()),
            }
            k += 1;
            input.advance(length);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn every_command_is_due_once_and_its_reader_knows_when() {
        let start = Instant::now();
        let schedule = Schedule::new(
            start,
            Offer { rate: 10.0, span: Span { warm_up: SECOND, lasting: 2 * SECOND } },
            3,
        );
        assert_eq!((schedule.total, schedule.first), (30, 10));
        let mut numbers: Vec<u64> =
            (0..3).flat_map(|connection| (0..).map_while(move |k| schedule.number(connection, k))).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, (0..30).collect::<Vec<_>>());
        assert_eq!(schedule.due(7) - start, Duration::from_millis(700));
    }

    #[test]
    fn as_many_are_due_as_time_has_passed() {
        let start = Instant::now() + SECOND;
        let schedule =
            Schedule::new(start, Offer { rate: 10.0, span: Span { warm_up: SECOND, lasting: SECOND } }, 3);
        let due = |ms| schedule.until(start + Duration::from_millis(ms));
        assert_eq!(schedule.until(start - SECOND / 2), 0);
        assert_eq!([due(0), due(99), due(100), due(60_000)], [1, 1, 2, 20]);
    }

    /// The server stalls once. In a closed loop that would affect only one command.
    #[tokio::test]
    async fn whoever_is_due_during_a_stall_is_counted_with_the_stall() {
        const COMMAND_BYTES: usize = "*2\r\n$3\r\nGET\r\n$4\r\nv8:0\r\n".len();
        const PER_SECOND: usize = 200;
        const STALLED: usize = PER_SECOND / 2;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let server = tokio::spawn(async move {
            use tokio::io::AsyncWriteExt;
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut bytes = BytesMut::new();
            let mut stalls = true;
            while stream.read_buf(&mut bytes).await.unwrap() > 0 {
                let commands = bytes.len() / COMMAND_BYTES;
                stalls = stalls && commands < STALLED;
                if !stalls {
                    bytes.advance(commands * COMMAND_BYTES);
                    stream.write_all(&b"+OK\r\n".repeat(commands)).await.unwrap();
                }
            }
        });
        let work = Work { keys: 1, ..Work::new(super::super::work::Command::Get, 1, 1, 8) };
        let span = Span { warm_up: Duration::ZERO, lasting: SECOND };
        let series = measure(at, work, Offer { rate: PER_SECOND as f64, span }).await.unwrap();
        server.abort();
        let seen = series.whole.latency.unwrap();
        // The first waited until the last of the stalled was due; half of all were due meanwhile.
        assert!(seen.max_us >= 490_000 && seen.p99_us >= 480_000, "{seen:?}");
        assert_eq!(series.whole.failures, 0);
        let answered: f64 = series.intervals.iter().map(|sample| sample.per_second * sample.seconds).sum();
        assert_eq!(answered.round(), PER_SECOND as f64);
    }

    /// The server never reads. The clients must disconnect on time and buffer little.
    #[tokio::test]
    async fn what_a_server_does_not_take_is_not_written() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let to = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (_deaf, _) = listener.accept().unwrap();
        to.set_nonblocking(true).unwrap();
        let schedule = Schedule::new(
            Instant::now(),
            Offer { rate: 1e9, span: Span { warm_up: Duration::ZERO, lasting: SECOND } },
            1,
        );
        let mut sender = Sender::new(0, to);
        let whole = sender.send(&schedule, schedule.total, |out, _| out.extend_from_slice(&[b'x'; 1000]));
        assert!(!whole.unwrap());
        assert!(sender.written > 0 && sender.bytes.len() < SEND_BYTES + 1000, "{}", sender.bytes.len());
    }
}
