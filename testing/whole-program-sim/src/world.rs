//! The simulated machines, and the event loop that runs them. The loop moves the clock to the next timer or packet,
//! delivers the packets, steps each process that is due, and then applies the [`Action`]s that the faults have asked
//! for.

use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use tercet_common::time::{FLOOR, Floor, Reference};
use tercet_config::Config;
use tercet_worker::Config as WorkerConfig;
use tokio_util::sync::CancellationToken;

use crate::clients::archive::Files;
use crate::clients::outbox;
use crate::disk::Disk;
use crate::os::network::{self, Network, ip};
use crate::os::process::Process;
use crate::os::{clock, random};
use crate::run::{Run, Violation};
use crate::sites::importer::Import;
use crate::sole::{Database, Server};
use crate::trace::{self, note};

/// The program that a simulated machine runs when it is started.
#[derive(Clone)]
pub(crate) enum Program {
    Frontend(Box<Config>),
    /// A worker with its disk. It listens at its machine's address, whatever the settings say.
    Worker(Box<WorkerConfig>, Disk),
    Importer(Import),
    Serve(Server),
    /// The database of `tercet serve`.
    Database(Arc<Database>),
}

impl Program {
    pub(crate) fn frontend(config: Config) -> Self {
        Self::Frontend(Box::new(config))
    }

    pub(crate) fn worker(config: WorkerConfig, disk: &Disk) -> Self {
        Self::Worker(Box::new(config), disk.clone())
    }
}

/// An effect of a fault on a machine, or on the wire from it to another machine.
#[derive(Clone)]
pub(crate) enum Action {
    Install(Program),
    /// Lets the machine's program exit with an error, which is otherwise a violation.
    AllowFailure,
    /// Starts the machine's program, as soon as its previous process has exited.
    Start,
    Kill,
    /// Kills the machine's process, and cancels any start that waits for its exit.
    SwitchOff,
    /// Switches the machine off, and ignores every later start.
    Remove,
    /// Switches a worker off, and gives it its other address. The old address then refuses connections or, with
    /// `is_silent`, answers no packet at all.
    Move {
        is_silent: bool,
    },
    SetClock {
        error_millis: i64,
    },
    Terminate,
    Pause,
    Resume,
    StallDisk,
    ResumeDisk,
    FillDisk,
    FreeDisk,
    RestartDatabase,
    CutWireTo(usize),
    MendWireTo(usize),
    /// Resets all connections of the machine's process. Their other ends learn of it only when they send.
    ResetConnections,
}

struct Machine {
    name: Arc<str>,
    process: Option<Process>,
    /// The token that is cancelled when the machine's process gets SIGTERM.
    shutdown: CancellationToken,
    is_paused: bool,
    should_start: bool,
    is_removed: bool,
    /// Whether the program may exit with an error.
    may_fail: bool,
    program: Option<Program>,
    /// The number of the network host, and so of the address, that the machine has at present. It changes when a worker
    /// moves.
    host: usize,
    /// The network host that the machine left in its last move, if that host's wires were cut so that it answers no
    /// packet.
    silent_host: Option<usize>,
    clock_error_millis: i64,
    /// The reference time of the machine's process, saved between its steps like `time_floor`. The product keeps both
    /// in statics, which all simulated processes would otherwise share.
    reference_time: Reference,
    time_floor: Floor,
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

/// The machines of a simulation, and the network between them.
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
            is_removed: false,
            // Clones, copies and foreigners may give up when they are refused.
            may_fail: (scenario.client_machine()..scenario.first_site_machine()).contains(&machine),
            program: None,
            host: machine,
            silent_host: None,
            clock_error_millis: 0,
            reference_time: Reference::NONE,
            time_floor: Floor::new(),
        };
        let machines = (0..scenario.machines()).map(machine).collect();
        let mut network = Network::new(scenario.hosts(), scenario.latency_units_max);
        network.set_apart(scenario.worker_machines(), scenario.distance_of_workers);
        Self { network, machines, run }
    }

    /// Starts `clients` as the process of the clients' machine, and runs all machines until it has ended. Each action
    /// that arrives on `actions` is applied to its machine.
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
            self.network.deliver(|host| {
                self.machines.iter_mut().filter(|it| it.host == host).for_each(Machine::wake)
            });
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
        let machine = &mut self.machines[machine];
        self.network.enter(machine.host);
        trace::enter(&machine.name);
        clock::set_wall_error(machine.clock_error_millis);
        machine
    }

    /// Steps a machine's process. Only one process runs at a time, so whatever changes meanwhile is its doing.
    fn step(&mut self, machine: usize) {
        let is_copy = self.run.scenario.copy_frontends().contains(&machine);
        let originals = is_copy.then(Files::list);
        self.step_process(machine);
        if let Some(changed) = originals.map(|it| it.changed()).filter(|it| !it.is_empty()) {
            self.run
                .report(Violation::Copy, format!("a copy has changed {changed:?} at {:.4?}", clock::now()));
        }
    }

    fn step_process(&mut self, machine: usize) {
        let Machine { process: Some(process), reference_time, time_floor, .. } = self.enter(machine) else {
            return;
        };
        reference_time.install();
        FLOOR.swap(time_floor);
        process.step();
        if network::has_used_loopback() {
            process.due = Duration::ZERO;
        }
        FLOOR.swap(time_floor);
        *reference_time = Reference::NONE.install();
        if process.has_exited() && machine != self.run.scenario.client_machine() {
            note!("the process exits");
            self.end_process(machine);
        }
    }

    fn end_process(&mut self, number: usize) {
        self.set_paused(number, false);
        let machine = self.enter(number);
        (machine.process, machine.reference_time) = (None, Reference::NONE);
        machine.time_floor = Floor::new();
        // Tasks that refer to each other may have kept the store.
        if let Some(Program::Worker(_, disk)) = &machine.program {
            disk.memory.lose();
        }
        self.network.forget_sockets(self.machines[number].host);
        self.start_if_wanted(number);
    }

    /// Pauses or resumes a machine's process, if it has one, and tells the clients.
    fn set_paused(&mut self, number: usize, is_paused: bool) {
        let machine = &mut self.machines[number];
        let is_paused = is_paused && machine.process.is_some();
        if std::mem::replace(&mut machine.is_paused, is_paused) != is_paused {
            self.run.paused_since.send_modify(|since| match is_paused {
                true => _ = since.insert(number, clock::now()),
                false => _ = since.remove(&number),
            });
            self.machines[self.run.scenario.client_machine()].wake();
        }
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
        let part = match machine.program.clone().expect("a program is installed first") {
            Program::Frontend(config) => {
                let outbox = outbox::of(&self.run, number).filter(|_| config.outbox.is_some());
                tercet_frontend::run(*config, outbox, None, shutdown)
                    .map_err(|error| format!("{error:?}"))
                    .boxed()
            }
            Program::Worker(mut config, disk) => {
                config.grpc_listen.set_ip(ip(machine.host));
                let worker = tercet_worker::run(*config, disk.store(scenario), None, shutdown);
                worker.map_err(|error| format!("{error:?}")).boxed()
            }
            Program::Importer(import) => import.run(shutdown).map(Ok).boxed(),
            Program::Serve(server) => server.run(shutdown).boxed(),
            Program::Database(database) => database.run().map(Ok).boxed(),
        };
        let may_fail = machine.may_fail;
        machine.process = Some(Process::start(async move {
            tokio::time::sleep(delay).await;
            if let Err(error) = part.await {
                assert!(may_fail, "a part has failed: {error}");
                note!("the process fails: {error}");
            }
        }));
    }

    fn relocate(&mut self, number: usize, is_silent: bool) {
        let left = self.machines[number].host;
        let silenced = is_silent.then_some(left);
        let revived = std::mem::replace(&mut self.machines[number].silent_host, silenced);
        for other in 0..self.run.scenario.hosts() {
            let wires = |host| [(host, other), (other, host)];
            silenced.into_iter().flat_map(wires).for_each(|(from, to)| self.network.cut(from, to));
            revived.into_iter().flat_map(wires).for_each(|(from, to)| self.network.mend(from, to));
        }
        self.act(number, Action::SwitchOff);
        let other = self.run.scenario.hosts_of(number).find(|host| *host != left);
        self.machines[number].host = other.expect("a worker has two hosts");
    }

    /// Applies `change` to the links between all hosts on which the two machines may run, so that a cut still holds
    /// after a worker has moved.
    fn change_wires(&mut self, from: usize, to: usize, change: fn(&mut Network, usize, usize)) {
        for from in self.run.scenario.hosts_of(from) {
            self.run.scenario.hosts_of(to).for_each(|to| change(&mut self.network, from, to));
        }
    }

    fn act(&mut self, number: usize, action: Action) {
        let machine = self.enter(number);
        machine.wake();
        match action {
            Action::Install(program) => machine.program = Some(program),
            Action::AllowFailure => machine.may_fail = true,
            Action::Start => {
                machine.should_start = !machine.is_removed;
                self.start_if_wanted(number);
            }
            Action::Kill => self.end_process(number),
            Action::SwitchOff => {
                machine.should_start = false;
                self.end_process(number);
            }
            Action::Remove => {
                machine.is_removed = true;
                self.act(number, Action::SwitchOff);
            }
            Action::Move { is_silent } => self.relocate(number, is_silent),
            Action::SetClock { error_millis } => machine.clock_error_millis = error_millis,
            Action::Terminate => machine.shutdown.cancel(),
            Action::Pause => self.set_paused(number, true),
            Action::Resume => self.set_paused(number, false),
            Action::FillDisk => self.run.disk(number).memory.set_full(true),
            Action::FreeDisk => self.run.disk(number).memory.set_full(false),
            Action::StallDisk => self.run.disk(number).stalls.send_modify(|stalls| *stalls += 1),
            Action::ResumeDisk => self.run.disk(number).stalls.send_modify(|stalls| *stalls -= 1),
            Action::RestartDatabase => self.run.disk(number).restart_server(),
            Action::CutWireTo(other) => self.change_wires(number, other, Network::cut),
            Action::MendWireTo(other) => self.change_wires(number, other, Network::mend),
            Action::ResetConnections => self.network.forget_sockets(self.machines[number].host),
        }
    }
}
