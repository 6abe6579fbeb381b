//! The data commands over an engine in memory, as they run in a frontend.

use bytes::{Bytes, BytesMut};
use tercet_commands::{Args, Reply};
use tercet_common::{Database, UnixMillis};
use tercet_coordinator::Coordinator;
use tercet_coordinator::memory::MemoryEngine;
use tercet_harness::resp::Decoder;
use tercet_runner::Failure;
use tercet_session::Version;
use tercet_session::command::table::Run;
use tercet_session::command::table::{Entry, TABLE};
use tercet_session::encode::encode;
use tokio::runtime::Runtime;

/// The value limit in fuzzing, in bytes. It is small, so that a run spends its time on the commands and not on zeroing
/// megabytes.
pub(crate) const VALUE_BYTES_MAX: usize = 64 * 1024;
/// A fixed time, 2023-11-14T22:13:20Z, so that replies are reproducible.
pub(crate) const NOW: UnixMillis = UnixMillis(1_700_000_000_000);

/// A store that runs data commands. Reuse it between inputs with [`Store::clear`], because creating
/// a runtime is expensive.
pub(crate) struct Store {
    pub(crate) coordinator: Coordinator,
    pub(crate) runtime: Runtime,
}

impl Default for Store {
    fn default() -> Self {
        let engine = MemoryEngine::with_value_bytes_max(VALUE_BYTES_MAX);
        engine.set_now(NOW);
        let coordinator = Coordinator::new(engine);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .expect("a runtime without sockets can be built");
        Self { coordinator, runtime }
    }
}

impl Store {
    pub(crate) fn clear(&self) {
        self.runtime
            .block_on(self.coordinator.flush(tercet_common::Databases::ALL))
            .expect("memory does not fail");
    }

    /// Runs a data command whose arguments fit its table entry, and checks that the reply is valid
    /// in RESP2 and RESP3.
    pub(crate) fn run(&self, entry: &Entry, words: &[Bytes]) -> Reply {
        // LCS starts a thread of the runtime.
        let _entered = self.runtime.enter();
        let args = Args::new(entry.spec.name, Database::ZERO, words[entry.words..].to_vec(), UnixMillis::now)
            .within(tercet_runner::limits(&self.coordinator));
        let started = match entry.spec.run {
            Some(Run::Call(parse)) => {
                parse(args).and_then(|call| tercet_runner::start(&self.coordinator, call))
            }
            Some(Run::Data(handler)) => handler(&self.coordinator, args),
            Some(Run::Listing(handler)) => handler(&self.coordinator, Default::default(), args),
            _ => panic!("{} is no data command", entry.name),
        };
        let outcome = started.map_err(Failure::from).and_then(|pending| self.runtime.block_on(pending));
        let reply = outcome.unwrap_or_else(|error| Reply::Error(error.line()));
        for version in [Version::Resp2, Version::Resp3] {
            let mut out = BytesMut::new();
            encode(&reply, version, &mut out);
            assert_eq!(count_replies(&out), Some(1), "{}: {}", entry.name, out.escape_ascii());
        }
        reply
    }

    /// Looks a data command up by its first words, runs it, and returns its reply. Panics if the command does not exist
    /// or has the wrong number of arguments.
    pub(crate) fn call(&self, words: &[&[u8]]) -> Reply {
        let words: Vec<Bytes> = words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        self.run(TABLE.resolve(&words).expect("a command of the table"), &words)
    }
}

/// Returns the number of RESP replies in `bytes`, or `None` if the bytes are not a sequence of whole, valid replies.
pub(crate) fn count_replies(bytes: &[u8]) -> Option<usize> {
    let mut decoder = Decoder::default();
    decoder.input.extend_from_slice(bytes);
    let count = std::iter::from_fn(|| decoder.decode().ok()?).count();
    decoder.is_empty().then_some(count)
}
