//! Runs `tercet import --follow` as a service on a machine of its own. A supervisor starts the process again whenever
//! it ends, and records what it reports.

use std::sync::Arc;
use std::time::Duration;

use tercet_transfer::embedded::{self, Event};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::Sites;
use super::site::Site;
use crate::faults::Fault;
use crate::os::clock;
use crate::os::random::millis;
use crate::run::Violation;
use crate::trace::note;
use crate::world::{Action, Program};

/// One process of `tercet import --follow`: the addresses of its source and target, and the channel on which it
/// reports.
#[derive(Clone)]
pub(crate) struct Import {
    source: String,
    target: String,
    output: UnboundedSender<Output>,
}

/// A message from an importer's process to the service that runs it.
enum Output {
    Event(Event),
    /// The importer's process has ended, with this error if it was refused.
    End(Option<String>),
}

impl Import {
    pub(crate) async fn run(self, stop: CancellationToken) {
        let events = self.output.clone();
        let report = move |event| {
            note!("{event}");
            drop(events.send(Output::Event(event)));
        };
        let end = embedded::follow(&self.source, &self.target, stop, report).await;
        note!("the import ends with {end:?}");
        let refusal = end.err().map(|error| format!("{error:#}"));
        drop(self.output.send(Output::End(refusal)));
    }
}

/// A record of what the processes of an importer have reported so far.
#[derive(Default)]
struct Record {
    /// Whether any process of the importer has begun or resumed a copy, or has followed the source.
    was_accepted: bool,
    has_followed: bool,
    /// The last error that ended one of the importer's processes.
    refusal: Option<String>,
    /// The last error after which one of the importer's processes has tried again.
    obstacle: Option<String>,
}

/// A running importer service, which carries the writes of `source` to `target` and restarts its process whenever that
/// ends. Dropping it switches its machine off.
pub(super) struct Importer {
    sites: Arc<Sites>,
    pub(super) source: Arc<Site>,
    pub(super) target: Arc<Site>,
    machine: usize,
    record: watch::Receiver<Record>,
    supervisor: JoinHandle<()>,
}

impl Importer {
    pub(super) fn start(sites: &Arc<Sites>, source: &Arc<Site>, target: &Arc<Site>) -> Self {
        let (mut importers, (crash, crashes)) = (sites.importers.lock(), unbounded_channel());
        let free = sites.run.scenario.importer_machines().find(|machine| !importers.contains_key(machine));
        let machine = free.expect("the plan has a machine for each importer");
        importers.insert(machine, crash);
        note!("{} is to carry {source} to {target}", sites.run.scenario.name(machine));
        let (sites, source, target) = (sites.clone(), source.clone(), target.clone());
        let (notes, record) = watch::channel(Record::default());
        let supervisor = Supervisor {
            sites: sites.clone(),
            ends: [source.clone(), target.clone()],
            machine,
            record: notes,
        };
        Self { sites, source, target, machine, record, supervisor: tokio::spawn(supervisor.work(crashes)) }
    }

    /// Waits until one of the importer's processes is refused, and returns a description with its error.
    pub(super) async fn refusal(&self) -> String {
        let mut record = self.record.clone();
        let record = record.wait_for(|it| it.refusal.is_some()).await.expect("the supervisor runs");
        format!("{self} was refused: {}", record.refusal.as_deref().unwrap_or_default())
    }

    /// Waits until one of the importer's processes is accepted or refused, and returns whether one was accepted. A
    /// process is accepted when it begins or resumes a copy, or follows the source.
    pub(super) async fn is_accepted(&self) -> bool {
        let mut record = self.record.clone();
        let has_answer = |it: &Record| it.was_accepted || it.refusal.is_some();
        record.wait_for(has_answer).await.expect("the supervisor runs").was_accepted
    }

    /// Waits until one of the importer's processes tries again after an error that contains `advice`.
    pub(super) async fn advises(&self, advice: &str) {
        let has_advice = |it: &Record| it.obstacle.as_ref().is_some_and(|why| why.contains(advice));
        self.record.clone().wait_for(has_advice).await.expect("the supervisor runs");
    }

    /// Whether one of the importer's processes has seen the target follow the source, with its copy complete.
    pub(super) fn has_followed(&self) -> bool {
        self.record.borrow().has_followed
    }

    /// Returns the text of a failed check, extended by the last error after which the importer has tried again.
    pub(super) fn explain(&self, failure: String) -> String {
        format!("{failure}; the last error of {self} was {:?}", self.record.borrow().obstacle)
    }
}

impl std::fmt::Display for Importer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the importer from {} to {}", self.source, self.target)
    }
}

impl Drop for Importer {
    fn drop(&mut self) {
        note!("{self} is dismissed");
        self.supervisor.abort();
        self.sites.run.act(self.machine, Action::SwitchOff);
        self.sites.importers.lock().remove(&self.machine);
    }
}

struct Supervisor {
    sites: Arc<Sites>,
    /// The importer's source site and its target site, in this order.
    ends: [Arc<Site>; 2],
    machine: usize,
    record: watch::Sender<Record>,
}

impl Supervisor {
    /// Runs the importer's process, and starts it again whenever it ends. A duration received on `crashes` kills the
    /// process for that long. Each new process may get other frontends of the two sites.
    async fn work(self, mut crashes: UnboundedReceiver<Duration>) {
        let (run, [source, target]) = (&self.sites.run, &self.ends);
        loop {
            let (output, mut outputs) = unbounded_channel();
            let import = Import { source: source.any_address(), target: target.any_address(), output };
            run.act(self.machine, Action::Install(Program::Importer(import)));
            run.act(self.machine, Action::Start);
            run.announce();
            let pause = loop {
                tokio::select! {
                    biased;
                    Some(output) = outputs.recv() => match output {
                        Output::Event(event) => self.note(event),
                        Output::End(refusal) => {
                            self.record.send_modify(|record| record.refusal = refusal.or(record.refusal.take()));
                            break millis(200.0, 3_000.0);
                        }
                    },
                    Some(length) = crashes.recv() => break length,
                }
            };
            run.act(self.machine, Action::SwitchOff);
            sleep(pause).await;
        }
    }

    fn note(&self, event: Event) {
        let (run, [source, target]) = (&self.sites.run, &self.ends);
        match event {
            Event::Retrying(why) => return self.record.send_modify(|record| record.obstacle = Some(why)),
            Event::CopyBegun => {
                run.announce();
                // If a clock goes back, the site may have deleted a key that its source then renews.
                if !target.note_copy() && !run.scenario.has(Fault::ClockStep) {
                    run.report(
                        Violation::Copies,
                        format!("{source} is copied to {target} at {:.4?}", clock::now()),
                    );
                }
            }
            Event::CopyResumed => {}
            Event::Following => {
                *self.sites.direction.lock() = Some(self.ends.clone());
                self.record.send_modify(|record| record.has_followed = true);
            }
        }
        self.record.send_modify(|record| record.was_accepted = true);
    }
}
