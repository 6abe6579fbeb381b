//! Scripts for the tests of commands that need the coordinator.
//!
//! They are written as in [`tercet_commands::testing`]. `@fail busy` makes the engine refuse,
//! `@fail none` ends that. `@select 1` goes on in database 1.

use std::sync::Arc;

use bytes::Bytes;
use tercet_commands::testing::{show, words};
use tercet_commands::{Args, CommandError, Reply};
use tercet_common::{Database, UnixMillis};
use tercet_coordinator::memory::MemoryEngine;
use tercet_coordinator::{Busy, Coordinator, OpError};
use tercet_runner::{Failure, Pending};

use super::table::{Run, TABLE};

/// Runs data commands on an engine of its own.
pub(super) struct Gateway {
    pub(super) engine: Arc<MemoryEngine>,
    pub(super) coordinator: Coordinator,
    now: UnixMillis,
    database: Database,
    runtime: tokio::runtime::Runtime,
}

impl Gateway {
    /// The time on the test clock when a script begins: 2023-11-14T22:13:20Z.
    pub(super) const START: UnixMillis = UnixMillis(1_700_000_000_000);

    pub(super) fn new() -> Self {
        let engine = MemoryEngine::new();
        engine.set_now(Self::START);
        let coordinator = Coordinator::new(engine.clone());
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        Self { engine, coordinator, now: Self::START, database: Database::ZERO, runtime }
    }

    /// Runs a script on an engine of its own.
    #[track_caller]
    pub(super) fn check(script: &str) {
        Self::new().script(script);
    }

    /// Runs a test script on the keys that earlier scripts have left.
    #[track_caller]
    pub(super) fn script(&mut self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            match line.strip_prefix('@') {
                Some(directive) => self.direct(directive),
                None => {
                    let (command, expected) = line.split_once("=>").expect("a line is `command => reply`");
                    assert_eq!(show(&self.run(&words(command))), expected.trim(), "{line}");
                }
            }
        }
    }

    fn direct(&mut self, directive: &str) {
        match directive.split_once(' ').expect("a directive and its argument") {
            ("advance", millis) => {
                self.now.0 += millis.parse::<i64>().unwrap();
                self.engine.set_now(self.now);
            }
            ("select", number) => self.database = Database::new(number.parse().unwrap()).unwrap(),
            ("fail", "none") => self.engine.fail_with(None),
            ("fail", "busy") => self.engine.fail_with(Some(OpError::Busy(Busy::Operations))),
            ("fail", "uncertain") => self.engine.fail_with(Some(OpError::Uncertain)),
            other => panic!("unknown directive {other:?}"),
        }
    }

    /// Runs one command, and returns its reply.
    pub(super) fn run(&self, command: &[Bytes]) -> Reply {
        let pending = self.start(command);
        self.finish(pending)
    }

    pub(super) fn start(&self, command: &[Bytes]) -> Result<Pending, CommandError> {
        // LCS starts a thread of the runtime.
        let _entered = self.runtime.enter();
        let entry = TABLE.resolve(command)?;
        let args = Args::new(entry.name, self.database, command[entry.words..].to_vec(), UnixMillis::now)
            .within(tercet_runner::limits(&self.coordinator));
        match entry.spec.run {
            Some(Run::Call(parse)) => tercet_runner::start(&self.coordinator, parse(args)?),
            Some(Run::Data(handler)) => handler(&self.coordinator, args),
            Some(Run::Listing(handler)) => handler(&self.coordinator, Default::default(), args),
            _ => panic!("{} is no data command", entry.name),
        }
    }

    pub(super) fn finish(&self, pending: Result<Pending, CommandError>) -> Reply {
        let reply = pending.map_err(Failure::from).and_then(|pending| self.runtime.block_on(pending));
        reply.unwrap_or_else(|failure| Reply::Error(failure.line()))
    }
}
