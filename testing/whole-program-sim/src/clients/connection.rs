//! The RESP connection that the simulated clients use. It never repeats a command, and it records which commands still
//! wait for a reply, so that an unanswered one can be reported at the end of the run.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tercet_config::Config;
use tercet_harness::resp::{Decoder, Moved, Reply as Frame, append};
use tercet_os::simulation::Stream;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::progress;
use crate::model::Numbers;
use crate::os::network::SlowReader;
use crate::os::random::within;
use crate::os::{clock, network};
use crate::run::{Run, Violation};
use crate::trace::note;

const SHOWN_CHARS_MAX: usize = 200;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The first words of the error replies which promise that nothing was applied. `Timeout` is the error of a search.
const REFUSALS: [&str; 8] =
    ["MOVED", "TRYAGAIN", "CLUSTERDOWN", "LOADING", "BUSY", "NOREPLICAS", "EXECABORT", "Timeout"];
/// The reply to a script that a stopping frontend has ended. It also promises that nothing was applied, though it begins
/// like any other error.
const SCRIPT_ENDED: &str = "ERR the server is shutting down; the script changed nothing";

/// A reply as the simulated clients see it. Errors are classified by whether the command may have been applied.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reply {
    Nil,
    /// The reply is a simple string, a bulk string or an integer, given here as text.
    Text(String),
    Array(Vec<Reply>),
    /// An error reply that is one of [`REFUSALS`], or [`SCRIPT_ENDED`].
    Refused(String),
    /// The command may or may not have been applied: the reply was `-UNCERTAIN`, or the connection closed before a
    /// reply came.
    Uncertain,
    /// An error reply that is neither a refusal nor `-UNCERTAIN`.
    Error(String),
}

impl Reply {
    fn new(frame: Frame) -> Self {
        match frame {
            Frame::Null | Frame::NullArray => Self::Nil,
            Frame::Simple(_) | Frame::Bulk(_) => Self::Text(frame.expect_text()),
            Frame::Integer(number) => Self::Text(number.to_string()),
            Frame::Array(items) => Self::Array(items.into_iter().map(Self::new).collect()),
            Frame::Error(text) => match text.split(' ').next().unwrap_or_default() {
                "UNCERTAIN" => Self::Uncertain,
                word if REFUSALS.contains(&word) || text == SCRIPT_ENDED => Self::Refused(text),
                _ => Self::Error(text),
            },
            other => Self::Error(format!("not RESP2: {other}")),
        }
    }

    /// Returns this reply with only the beginning of each long text, for a trace or a report.
    pub(super) fn shortened(&self) -> Self {
        match self {
            Self::Text(text) => Self::Text(text.chars().take(SHOWN_CHARS_MAX).collect()),
            Self::Array(items) => Self::Array(items.iter().map(Self::shortened).collect()),
            other => other.clone(),
        }
    }

    pub(crate) fn is(&self, wanted: &str) -> bool {
        matches!(self, Self::Text(text) if text == wanted)
    }

    /// Whether this reply is a refusal or an uncertain outcome. Any command may get those while the cluster has a
    /// fault.
    pub(crate) fn is_trouble(&self) -> bool {
        matches!(self, Self::Refused(_) | Self::Uncertain)
    }

    pub(crate) fn is_error(&self, start: &str) -> bool {
        matches!(self, Self::Error(text) if text.starts_with(start))
    }

    /// Returns the machine number of the frontend to which this reply redirects, or `None` if the reply is not
    /// `-MOVED`.
    pub(super) fn moved_to(&self) -> Option<usize> {
        let Self::Refused(text) = self else { return None };
        Some(network::machine(Moved::parse(text)?.to.ip()))
    }

    /// Returns the numbers in this reply, in order, leaving out words such as OK and the names of keys. Returns `None`
    /// if the reply is or contains an error.
    pub(crate) fn numbers(&self) -> Option<Numbers> {
        match self {
            Self::Nil => Some(Vec::new()),
            Self::Text(text) => Some(text.parse().into_iter().collect()),
            Self::Array(items) => Some(items.iter().map(Self::numbers).collect::<Option<Vec<_>>>()?.concat()),
            Self::Refused(_) | Self::Uncertain | Self::Error(_) => None,
        }
    }
}

pub(super) async fn dial(frontend: usize) -> Option<Box<dyn Stream>> {
    let address = SocketAddr::new(network::ip(frontend), Config::RESP_PORT).to_string();
    timeout(CONNECT_TIMEOUT, network::connect(address)).await.ok()?.ok()
}

/// A simulated client's connection to one frontend.
pub(crate) struct Connection {
    run: Arc<Run>,
    pub(super) id: u64,
    pub(super) frontend: usize,
    /// The stream to the frontend, or `None` once the connection has closed.
    stream: Option<Box<dyn Stream>>,
    decoder: Decoder,
    /// The commands that have no reply yet, oldest first, each with the simulated time at which it was sent.
    open: VecDeque<(String, Duration)>,
    last_answered: String,
}

impl Connection {
    pub(crate) async fn open(run: &Arc<Run>, frontend: usize) -> Option<Self> {
        let stream = Some(dial(frontend).await?);
        let (decoder, open, last_answered) = Default::default();
        Some(Self { run: run.clone(), id: run.unique(), frontend, stream, decoder, open, last_answered })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.stream.is_none()
    }

    /// Makes this client a [`SlowReader`], for as long as the result is kept.
    pub(super) fn read_slowly(&self, pause: Duration) -> Option<SlowReader> {
        SlowReader::new(self.stream.as_deref()?, pause)
    }

    /// Sends the commands in one write, without waiting for replies. A command is split into words at its tabs if it
    /// has any, and otherwise at its spaces.
    pub(crate) async fn send(&mut self, commands: &[impl AsRef<str>]) {
        let mut bytes = Vec::new();
        for command in commands.iter().map(AsRef::as_ref) {
            let words: Vec<_> = command.split(if command.contains('\t') { '\t' } else { ' ' }).collect();
            append(&mut bytes, &words);
            let shown = command[..command.len().min(SHOWN_CHARS_MAX)].replace(['\t', '\n'], " ");
            note!("{self} < {shown}");
            self.open.push_back((shown, clock::now()));
        }
        self.publish_open();
        if let Some(stream) = &mut self.stream {
            // A failed write is ignored: reading reports the failure, after the replies that arrived before it.
            _ = stream.write_all(&bytes).await;
        }
    }

    /// Reads the reply to the oldest unanswered command or, if no command is unanswered, the next published message.
    /// Returns [`Reply::Uncertain`] if the connection has closed. This method is cancel-safe.
    pub(crate) async fn reply(&mut self) -> Reply {
        let frame = self.read().await;
        let (command, sent) = self.open.pop_front().unwrap_or_default();
        self.publish_open();
        self.last_answered = command;
        let Some(frame) = frame else { return Reply::Uncertain };
        if let Frame::Error(text) = &frame {
            note!("{self} > -{text} (to {})", self.last_answered);
            progress::judge_error(&self.run, &self.last_answered, sent, text);
            if let Some(Moved { slot, .. }) = Moved::parse(text) {
                self.run.moved_at.lock().insert((self.frontend, slot), clock::now());
            }
            return Reply::new(frame);
        }
        let reply = Reply::new(frame);
        note!("{self} > {:?} (to {})", reply.shortened(), self.last_answered);
        reply
    }

    pub(crate) async fn call(&mut self, command: &str) -> Reply {
        self.send(&[command]).await;
        self.reply().await
    }

    /// Reports a violation because `reply`, the last one read on this connection, is not a possible reply to its
    /// command.
    pub(crate) fn reject(&self, reply: &Reply) {
        let text = format!("{self} answered `{}` with {reply:?} at {:.4?}", self.last_answered, clock::now());
        self.run.report(Violation::WrongReply, text);
    }

    async fn read(&mut self) -> Option<Frame> {
        match self.decoder.read(self.stream.as_mut()?).await {
            Ok(Some(frame)) => return Some(frame),
            Ok(None) => note!("{self} has closed"),
            Err(error) => self.run.report(Violation::WrongReply, format!("{self} sent {error}")),
        }
        self.stream = None;
        None
    }

    fn publish_open(&self) {
        let mut open = self.run.open.lock();
        // A forgotten frontend that has never met the earlier cluster joins this one, and may be paused for good.
        let has_to_answer = !self.is_closed() && self.frontend < self.run.scenario.frontends;
        match self.open.front().filter(|_| has_to_answer) {
            Some((command, sent)) => open.insert(self.id, format!("`{command}` to {self} at {sent:.4?}")),
            None => open.remove(&self.id),
        };
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.run.open.lock().remove(&self.id);
    }
}

impl std::fmt::Display for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}#{}", self.run.scenario.name(self.frontend), self.id)
    }
}

/// Runs `work` as a task of its own, and returns its result, or `None` if it takes longer than `patience`. The task
/// then keeps running: the client goes on with another connection, but the old one still has to get its replies.
pub(super) async fn spawn_with_timeout<T: Send + 'static>(
    patience: Duration,
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    timeout(patience, tokio::spawn(work)).await.ok()?.ok()
}

/// Sends one command to a random frontend, follows at most one MOVED redirection, and returns the reply.
pub(crate) async fn call_owner(run: Arc<Run>, command: String) -> Reply {
    let frontend = within(0..run.scenario.frontends);
    call_from(run, frontend, command).await
}

/// Like [`call_owner`], but begins at this frontend.
pub(crate) async fn call_from(run: Arc<Run>, frontend: usize, command: String) -> Reply {
    let reply = call_once(run.clone(), frontend, command.clone()).await;
    match reply.moved_to() {
        Some(frontend) => call_once(run, frontend, command).await,
        None => reply,
    }
}

/// Sends one command to a frontend on a new connection, and returns the reply. A failure to connect counts as a
/// refusal.
pub(crate) async fn call_once(run: Arc<Run>, frontend: usize, command: String) -> Reply {
    match Connection::open(&run, frontend).await {
        Some(mut connection) => connection.call(&command).await,
        None => Reply::Refused("no connection".to_owned()),
    }
}
