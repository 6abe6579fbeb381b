//! The machines, and the loop that moves the clock from one event to the next.

use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::disk::Disk;
use crate::os::network::Network;
use crate::os::process::Process;
use crate::os::{clock, random};
use crate::run::Run;
use crate::trace::{self, note};

/// What a fault does to a machine, or to the wire from it to another one.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    /// Starts the process as soon as the last one has exited.
    Start,
    Kill,
    Terminate,
    Pause,
    Resume,
    StallDisk,
    ResumeDisk,
    RestartDatabase,
    CutWireTo(usize),
    MendWireTo(usize),
}

struct Machine {
    name: Arc<str>,
    process: Option<Process>,
    /// Cancelled by SIGTERM.
    shutdown: CancellationToken,
    is_paused: bool,
    should_start: bool,
    /// Only those of workers are used.
    disk: Disk,
}

impl Machine {
    fn due(&self) -> Option<Duration> {
        self.process.as_ref().filter(|_| !self.is_paused).map(|process| process.due)
    }

    fn wake(&mut self) {
        if let Some(process) = &mut self.process {
            process.due = Duration::ZERO;
        }
    }
}

pub(crate) struct World {
    run: Arc<Run>,
    machines: Vec<Machine>,
    pub(crate) network: Network,
}

impl World {
    pub(crate) fn new(run: Arc<Run>) -> Self {
        let scenario = &run.scenario;
        let machine = |machine| Machine {
            name: scenario.name(machine).into(),
            process: None,
            shutdown: CancellationToken::new(),
            is_paused: false,
            should_start: false,
            disk: Disk::new(&scenario.name(machine)),
        };
        let machines: Vec<_> = (0..=scenario.client_machine()).map(machine).collect();
        run.victim.disk.get_or_init(|| machines[scenario.worker_machines().start].disk.memory.clone());
        Self { network: Network::new(machines.len(), scenario.latency_units_max), machines, run }
    }

    /// Runs until `clients` has ended.
    pub(crate) fn run(
        &mut self,
        clients: impl Future<Output = ()> + Send + 'static,
        actions: Receiver<(usize, Action)>,
    ) {
        let client_machine = self.run.scenario.client_machine();
        self.machines[client_machine].process = Some(Process::start(clients));
        while !self.machines[client_machine].process.as_ref().is_some_and(Process::has_exited) {
            let next = self.machines.iter().filter_map(Machine::due).chain(self.network.next_arrival()).min();
            clock::advance_to(next.expect("the clients have a timer"));
            self.network.deliver(|machine| self.machines[machine].wake());
            for machine in 0..self.machines.len() {
                if self.machines[machine].due().is_some_and(|due| due <= clock::now()) {
                    self.step(machine);
                }
            }
            self.network.send();
            for (machine, action) in actions.try_iter() {
                self.act(machine, action);
            }
        }
    }

    fn enter(&mut self, machine: usize) -> &mut Machine {
        self.network.enter(machine);
        trace::enter(&self.machines[machine].name);
        &mut self.machines[machine]
    }

    fn step(&mut self, machine: usize) {
        let Some(process) = &mut self.enter(machine).process else { return };
        process.step();
        if process.has_exited() && machine != self.run.scenario.client_machine() {
            note!("the process exits");
            self.end_process(machine);
        }
    }

    fn end_process(&mut self, number: usize) {
        let machine = self.enter(number);
        (machine.process, machine.is_paused) = (None, false);
        // Tasks that refer to each other may have kept the store.
        machine.disk.memory.lose();
        self.network.forget_sockets(number);
        self.start_if_wanted(number);
    }

    fn start_if_wanted(&mut self, number: usize) {
        let (scenario, machine) = (&self.run.scenario, &mut self.machines[number]);
        if machine.process.is_some() || !std::mem::take(&mut machine.should_start) {
            return;
        }
        machine.shutdown = CancellationToken::new();
        let shutdown = machine.shutdown.clone();
        // Processes do not start in the same millisecond, or their timers would stay in step.
        let delay = random::millis(1.0, 50.0);
        machine.process = Some(if number < scenario.frontends {
            let frontend = tercet_frontend::run(scenario.frontend_config(number), None, shutdown);
            Process::start(async move {
                tokio::time::sleep(delay).await;
                frontend.await.expect("the frontend runs");
            })
        } else {
            let worker = tercet_worker::run(
                scenario.worker_config(number),
                machine.disk.store(scenario),
                None,
                shutdown,
            );
            Process::start(async move {
                tokio::time::sleep(delay).await;
                worker.await.expect("the worker runs");
            })
        });
    }

    fn act(&mut self, number: usize, action: Action) {
        let machine = self.enter(number);
        machine.wake();
        match action {
            Action::Start => {
                machine.should_start = true;
                self.start_if_wanted(number);
            }
            Action::Kill => self.end_process(number),
            Action::Terminate => machine.shutdown.cancel(),
            Action::Pause => machine.is_paused = machine.process.is_some(),
            Action::Resume => machine.is_paused = false,
            Action::StallDisk => machine.disk.stalls.send_modify(|stalls| *stalls += 1),
            Action::ResumeDisk => machine.disk.stalls.send_modify(|stalls| *stalls -= 1),
            Action::RestartDatabase => machine.disk.memory.lose(),
            Action::CutWireTo(other) => self.network.cut(number, other),
            Action::MendWireTo(other) => self.network.mend(number, other),
        }
    }
}
