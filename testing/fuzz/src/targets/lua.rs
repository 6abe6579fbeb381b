//! The parsers that scripts can call: JSON, MessagePack, struct formats, patterns and
//! `string.format`. None may panic or hang.
//!
//! Input: a byte that picks the script, then its two arguments with a newline between them.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use parking_lot::Mutex;
use tercet_commands::Reply;
use tercet_scripts::{Host, Limits, LogLevel, Pool, Script, Stop};

const SCRIPTS: [&str; 6] = [
    "return cjson.encode(cjson.decode(ARGV[1]))",
    "return cmsgpack.pack(cmsgpack.unpack(ARGV[1]))",
    "return struct.pack(ARGV[1], struct.unpack(ARGV[1], ARGV[2]))",
    "return {ARGV[2]:find(ARGV[1]), ARGV[2]:gsub(ARGV[1], ARGV[2])}",
    "return ARGV[1]:format(ARGV[2], ARGV[2], ARGV[2], ARGV[2])",
    "return {cmsgpack.unpack(ARGV[1])}",
];

static SANDBOXES: LazyLock<Pool> = LazyLock::new(|| Pool::new(Limits::TRIAL));

/// A host for fuzzed scripts that kills a script after a fixed number of cancellation checks, because a pattern can
/// take exponential time.
struct LimitedHost(std::ops::Range<u32>);

impl Host for LimitedHost {
    fn call(&mut self, _: Vec<Bytes>) -> Result<Reply, Stop> {
        Err(Stop::Host)
    }

    fn may_call(&mut self, _: &[Bytes]) -> Option<bool> {
        None
    }

    fn log(&mut self, _: LogLevel, _: &[u8]) {}

    fn interrupted(&mut self) -> Option<Stop> {
        self.0.next().is_none().then_some(Stop::Killed)
    }
}

pub(super) fn fuzz(input: &[u8]) {
    let [choice, rest @ ..] = input else { return };
    let script = Script::new(SCRIPTS[usize::from(*choice) % SCRIPTS.len()].into()).expect("no shebang");
    let args: Vec<_> = rest.splitn(2, |byte| *byte == b'\n').map(Bytes::copy_from_slice).collect();
    let host = Arc::new(Mutex::new(LimitedHost(0..10)));
    SANDBOXES.lend(|sandbox| sandbox.eval(&script, &[], &args, 1, host)).expect("a sandbox can be made");
}
