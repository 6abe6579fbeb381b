//! A simulated follower that reads the in-memory replication stream from any frontend, as Redis does. Samples of the
//! follower's keys are added to the clients' histories, and are judged as reads.

pub(super) mod comparison;
mod keys;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tercet_followers::testing::Replica;
use tercet_harness::resp::{Decoder, Reply as Frame, append};
use tercet_os::simulation::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::keys::Keys;
use super::connection::dial;
use super::data::key_name;
use crate::history::TAGS;
use crate::os::clock;
use crate::os::random::{chance, millis, pick, within};
use crate::run::{Run, Violation};
use crate::scenario::frontend_name;
use crate::trace::note;

#[derive(Default)]
pub(crate) struct Follower {
    state: Mutex<State>,
    dismissed: CancellationToken,
}

struct State {
    keys: Keys,
    /// The time of the request for the last snapshot. Every write that was acknowledged before is reflected in `keys`.
    complete_at: Duration,
    /// The reason why the follower is not following at present, or `None` while it is.
    obstacle: Option<String>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            keys: Keys::default(),
            complete_at: Duration::ZERO,
            obstacle: Some("it has no snapshot".to_owned()),
        }
    }
}

struct Position {
    history: String,
    offset: usize,
}

/// The reason why the follower's connection ended: an ordinary break, or a violation in the replication stream.
enum End {
    Break(String),
    Violation(String),
}

fn misplaced(what: impl std::fmt::Display) -> End {
    let what = what.to_string();
    End::Violation(format!("the stream has {what:.200} out of place"))
}

pub(super) async fn work(run: Arc<Run>) {
    let (mut position, began) = (None, clock::now());
    // A first snapshot should also meet keys, and writes that are under way.
    run.sleep_until_event(run.scenario.length / 4).await;
    loop {
        let frontend = within(0..run.scenario.frontends);
        let following = follow(&run, frontend, &mut position);
        let Some(Err(end)) = run.follower.dismissed.run_until_cancelled(following).await else { return };
        let (End::Break(why) | End::Violation(why)) = &end;
        let why = format!("{why} ({} at {:.4?})", frontend_name(frontend), clock::now());
        note!("the follower disconnects: {why}");
        if matches!(end, End::Violation(_)) {
            run.report(Violation::Follower, why.clone());
            position = None;
        }
        run.follower.state.lock().obstacle = Some(why);
        sleep(millis(10.0, 500.0) + ((clock::now() - began) / 20).min(Duration::from_secs(2))).await;
    }
}

async fn follow(run: &Run, frontend: usize, position: &mut Option<Position>) -> Result<Infallible, End> {
    let stream = dial(frontend).await.ok_or_else(|| End::Break("no connection".to_owned()))?;
    let mut link = Link { stream, decoder: Decoder::default(), patience: millis(2_000.0, 20_000.0) };
    let position = synchronize(run, &mut link, position).await?;
    note!("the follower follows {} from offset {}", frontend_name(frontend), position.offset);
    link.acknowledge(position.offset).await;
    let break_chance = pick(&[0.0, 0.01, 0.1]);
    while run.calm.is_cancelled() || !chance(break_chance) {
        let words = link.words().await?;
        let mut encoded = Vec::new();
        append(&mut encoded, &words);
        position.offset += encoded.len();
        let is_heartbeat = words.first().is_some_and(|name| name == "REPLCONF");
        apply(run, words)?;
        if is_heartbeat || chance(0.1) {
            sample(run);
            link.acknowledge(position.offset).await;
        }
    }
    Err(End::Break("it breaks off".to_owned()))
}

/// Sends PSYNC to continue the stream at `position`, and loads a snapshot if the frontend sends one instead. Returns
/// the position from which the stream goes on. A snapshot that is cut short leaves the follower unchanged.
async fn synchronize<'a>(
    run: &Run,
    link: &mut Link,
    position: &'a mut Option<Position>,
) -> Result<&'a mut Position, End> {
    // Only Redis 8 names the second capability, so the expiry of hash fields is sent too.
    link.call("REPLCONF capa eof capa rdb-channel-repl").await?;
    let asked = clock::now();
    let command = match position.as_ref() {
        Some(Position { history, offset }) => format!("PSYNC {history} {}", offset + 1),
        None => "PSYNC ? -1".to_owned(),
    };
    let line = link.call(&command).await?;
    let words: Vec<_> = line.split(' ').collect();
    match words[..] {
        ["CONTINUE", history] => {
            position.as_mut().filter(|it| it.history == history).ok_or_else(|| misplaced(&line))
        }
        ["FULLRESYNC", history, offset] => {
            let offset = offset.parse().map_err(|_| misplaced(&line))?;
            let keys = link.load().await?;
            *run.follower.state.lock() = State { keys, complete_at: asked, obstacle: None };
            sample(run);
            Ok(position.insert(Position { history: history.to_owned(), offset }))
        }
        _ => Err(misplaced(&line)),
    }
}

fn apply(run: &Run, words: Vec<Bytes>) -> Result<(), End> {
    let mut state = run.follower.state.lock();
    state.keys.0.apply(words).map_err(End::Violation)?;
    state.obstacle = None;
    Ok(())
}

fn sample(run: &Run) {
    let (state, database) =
        (run.follower.state.lock(), usize::from(run.scenario.clients.swap && chance(0.4)));
    for group in 0..TAGS.len() {
        let read = |key| state.keys.show(database, &key_name(group, key)).numbers();
        run.histories.offer_sample(group, database, state.complete_at, [read(0), read(1)]);
    }
}

/// The follower's connection to a frontend. Unlike on a client's connection, frames arrive without a request, and
/// acknowledgements get no reply.
struct Link {
    stream: Box<dyn Stream>,
    decoder: Decoder,
    /// How long the frontend may be silent on this link.
    patience: Duration,
}

impl Link {
    async fn send(&mut self, command: &str) {
        let mut bytes = Vec::new();
        append(&mut bytes, &Vec::from_iter(command.split(' ')));
        // A failed write is ignored, because the next read reports the failure.
        _ = self.stream.write_all(&bytes).await;
    }

    async fn acknowledge(&mut self, offset: usize) {
        self.send(&format!("REPLCONF ACK {offset}")).await;
    }

    async fn frame(&mut self) -> Result<Frame, End> {
        match timeout(self.patience, self.decoder.read(&mut self.stream)).await {
            Ok(Ok(Some(Frame::Error(text)))) => Err(End::Break(text)),
            Ok(Ok(Some(frame))) => Ok(frame),
            Ok(Ok(None)) => Err(End::Break("the connection has closed".to_owned())),
            Ok(Err(error)) => Err(End::Violation(error.to_string())),
            Err(_) => Err(End::Break("the frontend is silent".to_owned())),
        }
    }

    async fn call(&mut self, command: &str) -> Result<String, End> {
        self.send(command).await;
        match self.frame().await? {
            Frame::Simple(line) => Ok(line),
            other => Err(misplaced(other)),
        }
    }

    async fn words(&mut self) -> Result<Vec<Bytes>, End> {
        let word = |frame: Frame| match frame {
            Frame::Bulk(word) => Ok(word.into()),
            other => Err(misplaced(other)),
        };
        match self.frame().await? {
            Frame::Array(items) => items.into_iter().map(word).collect(),
            other => Err(misplaced(other)),
        }
    }

    async fn load(&mut self) -> Result<Keys, End> {
        loop {
            if let Some(replica) = Replica::load(&mut self.decoder.input).map_err(End::Violation)? {
                return Ok(Keys(replica));
            }
            self.decoder.input.reserve(16 << 10);
            match timeout(self.patience, self.stream.read_buf(&mut self.decoder.input)).await {
                Ok(Ok(1..)) => {}
                Ok(_) => return Err(End::Break("the connection has closed".to_owned())),
                Err(_) => return Err(End::Break("the frontend is silent".to_owned())),
            }
        }
    }
}
