//! Runs Redis commands for an HTTP request, and gives their replies the shapes of RESP2.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use tercet_commands::{Reply, double};
use tercet_common::Database;
use tercet_coordinator::ledger::Holding;
use tercet_session::encode::reply_bytes;
use tercet_session::exchange::Exchange;

use super::caller::Caller;
use super::problem::{Kind, Problem};
use super::subrequest::SubrequestContext;

/// The size in bytes above which a reply is converted on another thread, so that other clients do not wait
/// for it.
const INLINE_BYTES_MAX: usize = 1024 * 1024;

/// A command's name and arguments.
pub(super) type Words = Vec<Bytes>;

/// A session with the dispatcher that lasts for one HTTP request. It runs Redis commands as the request's
/// user, and counts the memory of their replies.
pub(super) struct Channel {
    pub(super) exchange: Exchange,
    arrival: Weak<SubrequestContext>,
    held: Holding,
}

impl Channel {
    pub(super) fn open(caller: &Caller, database: Database) -> Self {
        let arrival = caller.arrival.as_ref().map_or_default(Arc::downgrade);
        Self { exchange: caller.exchange(database), arrival, held: caller.app.answer_memory() }
    }

    /// Runs one command. An error reply becomes a problem.
    pub(super) async fn call(&mut self, command: Words) -> Result<Reply, Problem> {
        match self.pipeline(vec![command]).await?.remove(0) {
            Reply::Error(line) => {
                if let Some(arrival) = self.arrival.upgrade() {
                    arrival.has_run.store(self.exchange.has_run, Ordering::Relaxed);
                }
                Err(Problem::of_error_line(&line))
            }
            reply => Ok(reply),
        }
    }

    /// Runs commands in order, and returns one reply for each.
    pub(super) async fn pipeline(&mut self, commands: Vec<Words>) -> Result<Vec<Reply>, Problem> {
        let lost = |why| Problem::new(Kind::Uncertain, format!("not all commands were answered: {why}"));
        let (count, mut replies) = (commands.len(), Vec::new());
        self.exchange.send(commands);
        while replies.len() < count {
            let reply = self.exchange.reply().await.ok_or_else(|| lost("their client was disconnected"))?;
            self.held.add(reply_bytes(&reply)).map_err(|_| lost("their replies are too large"))?;
            replies.push(reply);
        }
        convert(self.held.bytes(), || replies.into_iter().map(narrow).collect()).await
    }

    /// Ends the session, and returns the memory of its replies.
    pub(super) fn close(self) -> Holding {
        self.held
    }
}

/// Runs `work`, which converts `bytes` bytes of data, and returns its result. Above [`INLINE_BYTES_MAX`] it
/// runs on another thread, so that other clients do not wait for it.
pub(super) async fn convert<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Problem> {
    if bytes <= INLINE_BYTES_MAX { Ok(work()) } else { Ok(tercet_runner::offload_patiently(work).await?) }
}

/// Returns the reply as a RESP2 client would read it.
fn narrow(reply: Reply) -> Reply {
    let pair = |(first, second)| [narrow(first), narrow(second)];
    match reply {
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
            Reply::array(items.into_iter().map(narrow))
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) => Reply::array(pairs.into_iter().flat_map(pair)),
        Reply::MapOrPairs(pairs) => Reply::array(pairs.into_iter().map(pair).map(Reply::array)),
        Reply::Number(digits) | Reply::BigNumber(digits) => Reply::bulk(digits),
        Reply::Double(value) => Reply::bulk(double::format(value)),
        Reply::Boolean(value) => Reply::boolean_integer(value),
        Reply::Verbatim(text) => Reply::Bulk(text),
        Reply::Null | Reply::NullArray => Reply::Null,
        Reply::Simple(_) | Reply::Error(_) | Reply::Integer(_) | Reply::Bulk(_) => reply,
    }
}
