//! A whole connection: scanner, table, pipeline, session commands, encoder, over an engine in
//! memory.
//!
//! Checks that the connection always ends, sends only valid replies, and is unaffected by
//! pipelining: unless a command depends on time, chance or server state, the replies are the same
//! whether the input arrives whole or in small pieces.
//!
//! Input: one byte of switches, then the stream.

use std::cell::LazyCell;
use std::sync::Arc;

use bytes::BytesMut;
use tercet_commands::Flag;
use tercet_config::{Config, Secret};
use tercet_resp::connection::Connection;
use tercet_resp::scanner::{Limits, Scanner};
use tercet_resp::socket::{Socket, read_ahead_budget};
use tercet_session::clients::Peer;
use tercet_session::command::table::TABLE;
use tercet_session::gateway::Gateway;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use crate::Corpus;
use crate::store::{Store, VALUE_BYTES_MAX, count_replies};

thread_local! {
    static STORE: LazyCell<Store> = LazyCell::new(Store::default);
}

pub(super) fn fuzz(input: &[u8]) -> Corpus {
    let [switches, stream @ ..] = input else { return Corpus::Reject };
    STORE.with(|store| run(store, *switches, stream))
}

fn run(store: &Store, switches: u8, stream: &[u8]) -> Corpus {
    let seen = Seen::of(stream);
    if seen.waits {
        return Corpus::Reject;
    }
    let password = switches & 1 == 1;
    let answer = converse(store, stream, stream.len().max(1), password);
    assert!(count_replies(&answer).is_some(), "unsound replies: {}", answer.escape_ascii());
    if seen.repeatable {
        let piece = 1 + usize::from(switches >> 1);
        let pieces = converse(store, stream, piece, password);
        assert!(
            answer == pieces,
            "in one piece: {}\nin pieces of {piece}: {}",
            answer.escape_ascii(),
            pieces.escape_ascii()
        );
    }
    Corpus::Keep
}

/// The properties of the commands in a fuzzed input stream that decide which checks apply to it.
struct Seen {
    /// Whether some command in the stream may wait for a real clock, as CLIENT PAUSE and DEBUG SLEEP do.
    waits: bool,
    /// Whether the replies depend on the input stream alone, and not on time, chance or the server's state.
    repeatable: bool,
}

impl Seen {
    fn of(stream: &[u8]) -> Self {
        let limits = Limits {
            authenticated: true,
            bulk_bytes_max: VALUE_BYTES_MAX,
            command_bytes_max: 4 * VALUE_BYTES_MAX,
        };
        let (mut scanner, mut buf) = (Scanner::default(), BytesMut::from(stream));
        let mut seen = Self { waits: false, repeatable: true };
        while let Ok(Some(words)) = scanner.next(&mut buf, &limits) {
            // HTTP input closes the connection at once, so commands in flight may or may not be
            // answered.
            seen.repeatable &=
                !words[0].eq_ignore_ascii_case(b"post") && !words[0].eq_ignore_ascii_case(b"host:");
            let Ok(entry) = TABLE.resolve(&words) else { continue };
            seen.waits |= matches!(entry.name, "client|pause" | "debug|sleep" | "eval" | "eval_ro");
            seen.repeatable &= entry.is_data() && !entry.has(Flag::Blocking);
            seen.repeatable &= !["rand", "spop", "swapdb"].iter().any(|part| entry.name.contains(part));
        }
        seen
    }
}

/// Sends `stream` to a new connection in pieces of `piece` bytes, and returns everything that the server sends until it
/// hangs up. With `password`, the server requires authentication.
fn converse(store: &Store, stream: &[u8], piece: usize, password: bool) -> Vec<u8> {
    store.clear();
    let mut config = Config::new(Vec::new());
    config.value_bytes_max = VALUE_BYTES_MAX;
    config.password = password.then(|| Secret::new("secret"));
    let gateway = Arc::new(Gateway::new(Arc::new(config), store.coordinator.clone(), &TABLE, 6379));
    let (ours, theirs) = duplex(64 * 1024);
    let peer =
        Peer { remote: "127.0.0.1:5000".into(), local: "127.0.0.1:6379".into(), fd: 8, ..Peer::default() };
    let socket = Socket::new(theirs, read_ahead_budget(&Default::default()));
    let connection = Connection::new(socket, gateway.clone(), gateway.clients.enter(peer));
    let (mut receiver, mut sender) = tokio::io::split(ours);
    store.runtime.block_on(async {
        let send = async {
            for piece in stream.chunks(piece) {
                // The server may hang up first.
                if sender.write_all(piece).await.is_err() {
                    return;
                }
                tokio::task::yield_now().await;
            }
            let _ = sender.shutdown().await;
        };
        let receive = async {
            let mut answer = Vec::new();
            receiver.read_to_end(&mut answer).await.expect("a pipe in memory can be read");
            answer
        };
        tokio::join!(connection.run(), send, receive).2
    })
}
