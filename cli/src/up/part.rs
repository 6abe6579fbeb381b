//! A part of the local cluster: one process, and the task that starts, watches and ends it.
//!
//! ```text
//!            start            probe answers
//! stopped ──────────▶ starting ──────────▶ running ──stop──▶ stopping ──▶ stopped
//!    ▲                   │                  │  │
//!    └─ stop, kill,      └──── exits ───────┘  └──kill──▶ killed
//!       exited, killed ◀────  exited
//! ```
//!
//! A part that fails to start, exits with an error or crashes is restarted with backoff, until it
//! runs or the user stops or kills it. A part stopped with `tercet node` or SIGTERM stays stopped.
//!
//! The task owns the child. Others ask it through a bounded channel, one action after the other,
//! and read its state from a watch. All tasks run on the main thread, from which every child is
//! spawned (see [`super::death`]).

use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tercet_retry::backoff::{Backoff, BackoffPolicy};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::logs;
use super::postgres::postmaster::{self, ServerPaths};
use crate::http;

/// The capacity of a part's action queue.
const QUEUE: usize = 8;
const POLL: Duration = Duration::from_millis(20);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A part that has run this long counts as recovered from earlier failures.
const SETTLED: Duration = Duration::from_mins(1);
/// How many log lines to show when a part exits.
const TAIL_LINES: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Kind {
    Database,
    Worker,
    Frontend,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(crate) enum State {
    Starting,
    Running,
    Stopping,
    Stopped,
    Killed,
    /// The part's process has exited without being asked to.
    Exited,
}

/// A part's status in `tercet node list`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PartStatus {
    pub(crate) id: String,
    pub(crate) kind: Kind,
    pub(crate) pid: Option<u32>,
    pub(crate) state: State,
    pub(crate) address: String,
    /// The Unix time in milliseconds at which the part entered its current state.
    pub(crate) since: u64,
    pub(crate) log: PathBuf,
    /// How the part ended, if it did so by itself, or why it did not start.
    pub(crate) detail: Option<String>,
    /// The Unix time in milliseconds of the part's next automatic restart, if one is scheduled.
    pub(crate) retry_at: Option<u64>,
    /// The number of automatic restarts since the part was last started on request.
    #[serde(default)]
    pub(crate) restarts: u32,
    /// Whether the last request to stop the part had to kill it.
    #[serde(skip)]
    pub(super) was_stop_forced: bool,
}

impl PartStatus {
    /// Returns how many milliseconds the part has been in its current state.
    pub(crate) fn age_ms(&self) -> u64 {
        now_ms().saturating_sub(self.since)
    }

    /// Describes the part's state for the user, with its cause, its restarts and the time until the next attempt.
    pub(crate) fn describe(&self) -> String {
        let mut text = self.state.to_string();
        if let Some(detail) = &self.detail {
            text.push_str(&format!(" ({detail})"));
        }
        match self.restarts {
            0 => {}
            1 => text.push_str("; restarted once"),
            times => text.push_str(&format!("; restarted {times} times")),
        }
        if let Some(at) = self.retry_at {
            text.push_str(&format!(
                "; tried again in {}",
                tercet_cli::units::age(at.saturating_sub(now_ms()))
            ));
        }
        text
    }
}

fn now_ms() -> u64 {
    tercet_common::UnixMillis::of_machine().0.try_into().unwrap_or(0)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    Start,
    Stop,
    Kill,
}

/// How to tell that a part is running.
#[derive(Clone, Debug)]
pub(super) enum Probe {
    /// The database is running once its `postmaster.pid` says that it is ready.
    Database(ServerPaths),
    /// The part is running once the URL gives any HTTP response.
    Http(http::Client, String),
}

impl Probe {
    async fn answers(&self, pid: u32) -> bool {
        match self {
            Self::Database(place) => postmaster::is_ready(&place.data, pid),
            Self::Http(client, url) => client.get(url, None, PROBE_TIMEOUT).await.is_ok(),
        }
    }
}

/// How a part is started and ended.
pub(super) struct Spec {
    pub(super) id: String,
    pub(super) kind: Kind,
    pub(super) address: String,
    pub(super) log: PathBuf,
    /// Builds the command that starts the part's process. Its output goes to the part's log.
    pub(super) command: Box<dyn Fn() -> Command>,
    pub(super) probe: Probe,
    /// A start fails if the probe has not succeeded within this time.
    pub(super) start_deadline: Duration,
    /// The signals of a graceful shutdown, each with its timeout. SIGKILL follows the last.
    pub(super) stop: &'static [(Signal, Duration)],
    /// The backoff between start attempts.
    pub(super) pauses: BackoffPolicy,
}

/// A state change that the user did not request.
#[derive(Debug)]
pub(super) enum PartEvent {
    Failed(Failure),
    /// The part is running after failed attempts.
    Recovered {
        id: String,
        text: String,
    },
}

/// A part did not start, or ended by itself.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) id: String,
    pub(super) kind: Kind,
    pub(super) how: String,
    pub(super) log: PathBuf,
    /// The last lines of the part's log. It is empty if the part logged nothing.
    pub(super) tail: Vec<String>,
    /// Whether the supervisor keeps restarting the part.
    pub(super) goes_on: bool,
}

impl Failure {
    /// Describes the failure for the user, with the last lines of the part's log.
    pub(super) fn describe(&self) -> String {
        let Self { id, how, log, tail, .. } = self;
        let mut text = format!("{id} {how}");
        if !tail.is_empty() {
            text.push_str(&format!("; the end of {}:", log.display()));
        }
        tail.iter().for_each(|line| text.push_str(&format!("\n    {line}")));
        text
    }
}

/// A part's recent failures.
#[derive(Debug)]
struct RetryState {
    /// The backoff for the next attempts.
    pauses: Backoff,
    /// The last failure reported; empty if the part has run since.
    told: String,
}

type Reply = oneshot::Sender<Result<String, String>>;

/// A handle to a part's task.
#[derive(Clone, Debug)]
pub(super) struct Handle {
    id: String,
    actions: mpsc::Sender<(Action, Reply)>,
    status: watch::Receiver<PartStatus>,
}

impl Handle {
    /// Spawns the task that looks after a part, without starting the part's process yet. Cancelling `hurry` cuts every
    /// wait short, and `news` receives the part's failures and recoveries.
    pub(super) fn new(spec: Spec, hurry: CancellationToken, news: mpsc::Sender<PartEvent>) -> Self {
        let (actions, queue) = mpsc::channel(QUEUE);
        let (status, seen) = watch::channel(PartStatus {
            id: spec.id.clone(),
            kind: spec.kind,
            pid: None,
            state: State::Stopped,
            address: spec.address.clone(),
            since: now_ms(),
            log: spec.log.clone(),
            detail: None,
            restarts: 0,
            was_stop_forced: false,
            retry_at: None,
        });
        let id = spec.id.clone();
        tokio::task::spawn_local(
            Part { spec, hurry, news, status, process: None, retry_state: None, retry_at: None }.run(queue),
        );
        Self { id, actions, status: seen }
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn status(&self) -> PartStatus {
        self.status.borrow().clone()
    }

    /// Waits until the part runs, which may be never.
    pub(super) async fn until_it_runs(&self) {
        let mut status = self.status.clone();
        // An error means that the part's task has ended, so the caller is about to end too.
        let _ = status.wait_for(|status| status.state == State::Running).await;
    }

    /// Runs an action on the part's task. The result and the error are messages for the user.
    pub(super) async fn act(&self, action: Action) -> Result<String, String> {
        let (reply, outcome) = oneshot::channel();
        let ended = || format!("{} is no longer looked after", self.id);
        self.actions.send((action, reply)).await.map_err(|_| ended())?;
        outcome.await.map_err(|_| ended())?
    }
}

struct Process {
    child: Child,
    pid: u32,
    /// The child's standard input, which is never written to. EOF on this pipe tells the child that the supervisor
    /// is gone.
    _stdin: Option<ChildStdin>,
}

struct Part {
    spec: Spec,
    hurry: CancellationToken,
    news: mpsc::Sender<PartEvent>,
    status: watch::Sender<PartStatus>,
    process: Option<Process>,
    retry_state: Option<RetryState>,
    /// The time of the part's next automatic restart, if one is scheduled.
    retry_at: Option<tokio::time::Instant>,
}

impl Part {
    async fn run(mut self, mut queue: mpsc::Receiver<(Action, Reply)>) {
        loop {
            let exit = async {
                match &mut self.process {
                    Some(process) => process.child.wait().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                exit = exit => {
                    self.process = None;
                    self.failed(describe(&exit), true, exit.is_ok_and(has_failed));
                }
                action = queue.recv() => {
                    let Some((action, reply)) = action else { return };
                    let outcome = match action {
                        Action::Start => self.start_on_request().await,
                        Action::Stop => self.stop().await,
                        Action::Kill => self.kill().await,
                    };
                    let _ = reply.send(outcome);
                }
                () = until(self.retry_at) => {
                    self.status.send_modify(|status| status.restarts += 1);
                    if let Ok(text) = self.start().await {
                        self.tell(PartEvent::Recovered { id: self.spec.id.clone(), text });
                    }
                }
            }
        }
    }

    /// Sends an event to the supervisor. The event is dropped if the queue is full: nobody is reading then, and the
    /// part's status shows it anyway.
    fn tell(&self, news: PartEvent) {
        let _ = self.news.try_send(news);
    }

    /// Records that the part has failed and has no process. `spoke` means that a process ran and
    /// wrote to the log. The failure is reported only if it differs from the previous one.
    fn failed(&mut self, how: String, spoke: bool, goes_on: bool) -> Failure {
        let tail = if spoke { logs::tail(&self.spec.log, TAIL_LINES) } else { Vec::new() };
        let detail = logs::reason(&tail).map_or_else(|| how.clone(), |reason| format!("{how}: {reason}"));
        let had_settled = {
            let status = self.status.borrow();
            status.state == State::Running && u128::from(status.age_ms()) >= SETTLED.as_millis()
        };
        self.retry_state.take_if(|_| had_settled);
        let fresh = || RetryState { pauses: self.spec.pauses.start(now_ms()), told: String::new() };
        let retry_state = self.retry_state.get_or_insert_with(fresh);
        let is_news = retry_state.told != detail;
        retry_state.told.clone_from(&detail);
        self.retry_at = goes_on.then(|| tokio::time::Instant::now() + retry_state.pauses.next_wait());
        self.set(State::Exited, Some(detail));
        let (id, log) = (self.spec.id.clone(), self.spec.log.clone());
        let failure = Failure { id, kind: self.spec.kind, how, log, tail, goes_on };
        if is_news {
            self.tell(PartEvent::Failed(failure.clone()));
        }
        failure
    }

    fn set(&self, state: State, detail: Option<String>) {
        let pid = self.process.as_ref().map(|process| process.pid);
        let retry_at = self.retry_at.filter(|_| state == State::Exited);
        let pause = retry_at.map(|at| at.saturating_duration_since(tokio::time::Instant::now()));
        self.status.send_modify(|status| {
            status.retry_at =
                pause.and_then(|pause| now_ms().checked_add(pause.as_millis().try_into().ok()?));
            status.state = state;
            status.pid = pid;
            status.since = now_ms();
            status.detail = detail;
        });
    }

    /// Starts the part at the user's request, and resets its count of restarts. Succeeds too if an automatic restart
    /// has already brought the part up.
    async fn start_on_request(&mut self) -> Result<String, String> {
        let was_restarted = self.status.borrow().restarts > 0;
        self.status.send_modify(|status| status.restarts = 0);
        match &self.process {
            Some(process) if was_restarted => Ok(format!("{} runs as process {}", self.spec.id, process.pid)),
            _ => self.start().await,
        }
    }

    async fn start(&mut self) -> Result<String, String> {
        let id = self.spec.id.clone();
        if let Some(process) = &self.process {
            return Err(format!("{id} runs already (process {})", process.pid));
        }
        self.retry_at = None;
        match self.attempt().await {
            Ok(text) => {
                self.retry_state.iter_mut().for_each(|retry_state| retry_state.told.clear());
                self.set(State::Running, None);
                Ok(text)
            }
            Err(why) => {
                let spoke = self.process.is_some();
                // It has exited or does not respond. Either way, kill any remaining processes.
                self.end_at_once().await;
                let goes_on = !self.hurry.is_cancelled();
                Err(self.failed(format!("did not start: {why}"), spoke, goes_on).describe())
            }
        }
    }

    /// Tries once to start the part.
    async fn attempt(&mut self) -> Result<String, String> {
        let noted = match &self.spec.probe {
            Probe::Database(place) => {
                postmaster::make_way(place).await.map_err(|error| format!("{error:#}"))?
            }
            Probe::Http(..) => None,
        };
        let pid = self.spawn().map_err(|error| error.to_string())?;
        self.set(State::Starting, None);
        self.wait_until_running(pid).await?;
        let noted = noted.map_or_default(|text| format!(" ({text})"));
        Ok(format!("{} runs as process {pid}{noted}", self.spec.id))
    }

    fn spawn(&mut self) -> std::io::Result<u32> {
        logs::bound(&self.spec.log)?;
        let log = logs::open(&self.spec.log)?;
        let mut command = (self.spec.command)();
        command.stdout(log.try_clone()?).stderr(log).kill_on_drop(true);
        let mut child = command.spawn()?;
        let pid = child.id().unwrap_or_default();
        let stdin = child.stdin.take();
        self.process = Some(Process { child, pid, _stdin: stdin });
        Ok(pid)
    }

    /// Waits until the probe succeeds, or returns why it will not.
    async fn wait_until_running(&mut self, pid: u32) -> Result<(), String> {
        let Some(process) = &mut self.process else { return Err("it has no process".to_owned()) };
        let probe = async {
            while !self.spec.probe.answers(pid).await {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::select! {
            biased;
            exit = process.child.wait() => Err(describe(&exit)),
            () = probe => Ok(()),
            () = self.hurry.cancelled() => Err("interrupted".to_owned()),
            () = tokio::time::sleep(self.spec.start_deadline) => {
                Err(format!("no sign of life within {} s", self.spec.start_deadline.as_secs()))
            }
        }
    }

    async fn stop(&mut self) -> Result<String, String> {
        let id = self.spec.id.clone();
        (self.retry_state, self.retry_at) = (None, None);
        self.status.send_modify(|status| status.was_stop_forced = false);
        if self.process.is_none() {
            self.set(State::Stopped, None);
            return Ok(format!("{id} does not run"));
        }
        self.set(State::Stopping, None);
        for (signal, timeout) in self.spec.stop {
            if self.hurry.is_cancelled() {
                break;
            }
            let Some(process) = &mut self.process else { break };
            send(process.pid, *signal);
            tokio::select! {
                biased;
                _ = process.child.wait() => {
                    self.process = None;
                    self.set(State::Stopped, None);
                    return Ok(format!("{id} stopped"));
                }
                () = self.hurry.cancelled() => {}
                () = tokio::time::sleep(*timeout) => {}
            }
        }
        self.end_at_once().await;
        self.set(State::Stopped, None);
        self.status.send_modify(|status| status.was_stop_forced = true);
        Ok(format!("{id} did not stop in time and was killed"))
    }

    async fn kill(&mut self) -> Result<String, String> {
        let id = self.spec.id.clone();
        let is_tried_again = self.retry_at.take().is_some();
        self.retry_state = None;
        let Some(process) = &self.process else {
            if !is_tried_again {
                return Err(format!("{id} does not run"));
            }
            self.set(State::Killed, None);
            return Ok(format!("{id} did not run, and is not tried again"));
        };
        let pid = process.pid;
        self.end_at_once().await;
        self.set(State::Killed, None);
        Ok(format!("{id} killed (process {pid})"))
    }

    /// Sends SIGKILL and waits until all of the part's processes are gone.
    async fn end_at_once(&mut self) {
        let Some(mut process) = self.process.take() else { return };
        match &self.spec.probe {
            Probe::Database(ServerPaths { data, .. }) => {
                postmaster::kill_all(data, process.pid);
                let _ = process.child.wait().await;
                if !postmaster::gone(data).await {
                    tracing::warn!(part = self.spec.id, "processes of the database are still there");
                }
            }
            Probe::Http(..) => {
                send(process.pid, Signal::SIGKILL);
                let _ = process.child.wait().await;
            }
        }
    }
}

/// Waits until `moment`, or forever if there is none.
pub(super) async fn until(moment: Option<tokio::time::Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

/// Sends a signal to a child process. The child must not have been reaped yet, so that its pid cannot have been reused.
fn send(pid: u32, signal: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().filter(|pid| *pid > 1) {
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

/// Whether the process exited with an error or crashed. SIGKILL counts, because the OOM killer
/// sends it.
fn has_failed(exit: ExitStatus) -> bool {
    const CRASHES: [Signal; 6] =
        [Signal::SIGABRT, Signal::SIGSEGV, Signal::SIGBUS, Signal::SIGILL, Signal::SIGFPE, Signal::SIGKILL];
    let signal = exit.signal().and_then(|signal| Signal::try_from(signal).ok());
    exit.code().is_some_and(|code| code != 0) || signal.is_some_and(|signal| CRASHES.contains(&signal))
}

fn describe(exit: &std::io::Result<ExitStatus>) -> String {
    match exit {
        Ok(status) => match (status.code(), status.signal()) {
            (Some(code), _) => format!("exited with code {code}"),
            (_, Some(signal)) => match Signal::try_from(signal) {
                Ok(signal) => format!("ended by {signal}"),
                Err(_) => format!("ended by signal {signal}"),
            },
            _ => "ended".to_owned(),
        },
        Err(error) => format!("lost: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::path::Path;

    use super::*;

    const STOP: &[(Signal, Duration)] = &[(Signal::SIGTERM, Duration::from_mins(1))];

    /// A script that reports readiness as PostgreSQL does, then runs `then`.
    fn running(then: &str) -> String {
        format!("printf '%s\\n\\n\\n\\n\\n\\n\\nready\\n' $$ > postmaster.pid; {then}")
    }

    fn fake(dir: &Path, script: &str) -> Spec {
        let script = script.to_owned();
        let place = dir.to_owned();
        Spec {
            id: "w1-db".to_owned(),
            kind: Kind::Database,
            address: "nowhere".to_owned(),
            log: dir.join("w1-db.log"),
            command: Box::new(move || {
                let mut command = Command::new("sh");
                command.arg("-c").arg(&script).current_dir(&place).process_group(0);
                super::super::death::with_parent(&mut command, Signal::SIGKILL);
                command
            }),
            probe: Probe::Database(ServerPaths { data: dir.to_owned(), socket: dir.join("socket") }),
            start_deadline: Duration::from_mins(1),
            stop: STOP,
            pauses: BackoffPolicy::new(Duration::from_millis(1), Duration::from_millis(8), 0.0),
        }
    }

    async fn with<F: AsyncFnOnce(Handle, CancellationToken, mpsc::Receiver<PartEvent>)>(
        script: &str,
        body: F,
    ) {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("PG_VERSION"), "15\n").unwrap();
        let (exits, seen) = mpsc::channel(8);
        let hurry = CancellationToken::new();
        let spec = fake(dir.path(), script);
        let local = tokio::task::LocalSet::new();
        local.run_until(async { body(Handle::new(spec, hurry.clone(), exits), hurry, seen).await }).await;
    }

    #[tokio::test]
    async fn starts_stops_and_starts_again() {
        with(&running("exec sleep 1000"), async |part, _, _| {
            assert_eq!(part.status().state, State::Stopped);
            part.act(Action::Start).await.unwrap();
            assert_eq!(part.status().state, State::Running);
            let first = part.status().pid.unwrap();
            assert!(part.act(Action::Start).await.unwrap_err().contains("runs already"));
            assert_eq!(part.act(Action::Stop).await.unwrap(), "w1-db stopped");
            assert!(!part.status().was_stop_forced);
            assert_eq!((part.status().state, part.status().pid), (State::Stopped, None));
            assert!(part.act(Action::Kill).await.is_err());
            part.act(Action::Start).await.unwrap();
            assert_ne!(part.status().pid.unwrap(), first);
            part.act(Action::Kill).await.unwrap();
            assert_eq!(part.status().state, State::Killed);
        })
        .await;
    }

    #[tokio::test]
    async fn an_exit_that_nobody_asked_for_is_reported_with_the_end_of_the_log() {
        with(&running("echo no memory; read line < go; exit 7"), async |part, _, mut exits| {
            let log = part.status().log;
            let dir = log.parent().unwrap();
            nix::unistd::mkfifo(&dir.join("go"), nix::sys::stat::Mode::S_IRWXU).unwrap();
            part.act(Action::Start).await.unwrap();
            tokio::fs::write(dir.join("go"), "\n").await.unwrap();
            let Some(PartEvent::Failed(failure)) = exits.recv().await else { panic!("it has exited") };
            assert_eq!(
                (failure.how.as_str(), failure.tail),
                ("exited with code 7", vec!["no memory".to_owned()])
            );
            assert_eq!(part.status().state, State::Exited);
            assert_eq!(part.status().detail.as_deref(), Some("exited with code 7: no memory"));
            assert!(failure.goes_on && part.status().retry_at.is_some(), "it gave up by itself");
        })
        .await;
    }

    #[tokio::test]
    async fn a_failed_start_says_why() {
        with("echo FATAL: out of luck; exit 1", async |part, _, _| {
            let error = part.act(Action::Start).await.unwrap_err();
            assert!(error.contains("code 1") && error.contains("out of luck"), "{error}");
            assert_eq!(part.status().state, State::Exited);
        })
        .await;
    }

    #[tokio::test]
    async fn a_failed_start_is_retried_until_the_part_runs() {
        let ready = running("exec sleep 1000");
        let script =
            format!("echo x >> tries; echo out of luck; [ $(wc -l < tries) = 4 ] || exit 1; {ready}");
        with(&script, async |part, _, mut news| {
            assert!(part.act(Action::Start).await.is_err());
            assert_matches!(news.recv().await, Some(PartEvent::Failed(Failure { goes_on: true, .. })));
            // A repeat of the same failure is not reported.
            assert_matches!(news.recv().await, Some(PartEvent::Recovered { text, .. }) if text.contains("runs as"));
            assert_eq!((part.status().state, part.status().retry_at), (State::Running, None));
        })
        .await;
    }

    #[tokio::test]
    async fn a_part_that_was_stopped_or_ended_by_a_signal_is_not_restarted() {
        with("exit 1", async |part, _, _| {
            for (action, state) in [(Action::Stop, State::Stopped), (Action::Kill, State::Killed)] {
                assert!(part.act(Action::Start).await.is_err());
                assert!(part.status().retry_at.is_some());
                part.act(action).await.unwrap();
                assert_eq!((part.status().state, part.status().retry_at), (state, None));
            }
        })
        .await;
        for (signal, tried_again) in [("TERM", false), ("KILL", true), ("ABRT", true)] {
            with(&running(&format!("read line < go; kill -{signal} $$")), async |part, _, mut news| {
                let dir = part.status().log.parent().unwrap().to_owned();
                nix::unistd::mkfifo(&dir.join("go"), nix::sys::stat::Mode::S_IRWXU).unwrap();
                part.act(Action::Start).await.unwrap();
                tokio::fs::write(dir.join("go"), "\n").await.unwrap();
                let Some(PartEvent::Failed(failure)) = news.recv().await else { panic!("it has ended") };
                assert_eq!(failure.goes_on, tried_again, "{signal}");
            })
            .await;
        }
    }

    #[tokio::test]
    async fn hurry_ends_a_part_that_ignores_its_signal() {
        with(&running("trap '' TERM; while :; do sleep 1000; done"), async |part, hurry, _| {
            part.act(Action::Start).await.unwrap();
            let (outcome, ()) = tokio::join!(part.act(Action::Stop), async { hurry.cancel() });
            assert!(outcome.unwrap().contains("was killed") && part.status().was_stop_forced);
            assert_eq!(part.status().state, State::Stopped);
        })
        .await;
    }
}
