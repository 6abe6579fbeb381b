//! One site, which is a whole cluster, with the actions that an operator or a client takes on it: start it, replace its
//! disks, send commands, and demote or promote it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tercet_config::Config;
use tercet_transfer::embedded::{self, Demotion};
use tokio::time::{sleep, timeout};

use super::deadline;
use super::plan::{Layout, letter};
use crate::clients::connection::{Connection, Reply};
use crate::clients::recovery::retry;
use crate::disk::Disk;
use crate::model::Numbers;
use crate::os::network::ip;
use crate::os::random::{millis, within};
use crate::run::Run;
use crate::trace::note;
use crate::world::{Action, Program};

/// The number of filler keys, which make the first copy last long enough for faults to meet it.
const FILL_KEYS: usize = 40;
/// The lists to which a drill may push without a pause during the first copy.
pub(super) const BUSY_LISTS: [&str; 3] = ["busy0", "busy1", "busy2"];
/// How long a client waits for a site before it tries another connection.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long `tercet demote` waits for the followers.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Site {
    run: Arc<Run>,
    number: usize,
    pub(super) layout: Layout,
    /// The disks of the site's workers, in the order of the workers.
    pub(super) disks: Vec<Disk>,
    /// How many more full copies into this site the story allows. A copy that begins beyond that is a violation.
    copies_left: AtomicUsize,
}

/// The names of the keys that [`Site::fill`] writes.
pub(super) fn filled_keys() -> impl Iterator<Item = String> {
    (0..FILL_KEYS).map(|key| format!("old{key}"))
}

impl Site {
    /// Creates the handle of site `number`, without starting anything. Site 0 is the cluster that runs already. The
    /// others begin with empty disks, so each of them is allowed one copy.
    pub(super) fn new(run: &Arc<Run>, number: usize, layout: Layout) -> Self {
        let disks = match number {
            0 => run.disks.clone(),
            _ => layout.workers.clone().map(|machine| Disk::new(&run.scenario.name(machine))).collect(),
        };
        Self { run: run.clone(), number, layout, disks, copies_left: usize::from(number > 0).into() }
    }

    /// Starts a further site, and waits until it serves.
    pub(super) async fn found(&self) -> Result<(), String> {
        let (run, scenario) = (&self.run, &self.run.scenario);
        for machine in self.layout.frontends.clone() {
            run.act(machine, Action::Install(Program::frontend(scenario.frontend_config(machine))));
        }
        for (machine, disk) in self.layout.workers.clone().zip(&self.disks) {
            run.act(machine, Action::Install(Program::worker(scenario.worker_config(machine), disk)));
        }
        self.layout.parts().for_each(|part| run.act(part, Action::Start));
        self.retry_step("EXISTS any").await
    }

    pub(super) async fn fill(&self) -> Result<(), String> {
        self.retry_step(
            &filled_keys().fold("MSET".to_owned(), |command, key| format!("{command} {key} {self}")),
        )
        .await
    }

    /// Switches all machines of the site off, calls `replace` with each worker's index and disk, and starts the
    /// machines again.
    pub(super) async fn replace_disks(&self, replace: impl Fn(usize, &Disk)) {
        let _shelter = self.run.shelters.shelter(&BTreeSet::from_iter(self.layout.parts())).await;
        self.layout.parts().for_each(|part| self.run.act(part, Action::SwitchOff));
        sleep(millis(5.0, 2_000.0)).await;
        note!("FAULT {self} gets other disks");
        self.disks.iter().enumerate().for_each(|(worker, disk)| replace(worker, disk));
        self.layout.parts().for_each(|part| self.run.act(part, Action::Start));
    }

    /// Restarts all frontends of the site with the settings that `change` makes of their usual ones.
    pub(super) async fn restart_with(&self, change: impl Fn(Config) -> Config) {
        let _shelter = self.run.shelters.shelter(&BTreeSet::from_iter(self.layout.parts())).await;
        self.layout.frontends.clone().for_each(|machine| self.run.act(machine, Action::SwitchOff));
        sleep(millis(5.0, 500.0)).await;
        for machine in self.layout.frontends.clone() {
            let config = change(self.run.scenario.frontend_config(machine));
            self.run.act(machine, Action::Install(Program::frontend(config)));
            self.run.act(machine, Action::Start);
        }
    }

    pub(super) fn any_frontend(&self) -> usize {
        within(self.layout.frontends.clone())
    }

    /// Returns the address at which Redis clients reach a random frontend of this site.
    pub(super) fn any_address(&self) -> String {
        SocketAddr::new(ip(self.any_frontend()), Config::RESP_PORT).to_string()
    }

    pub(super) async fn connect(&self) -> Result<Connection, String> {
        Connection::open(&self.run, self.any_frontend())
            .await
            .ok_or_else(|| format!("{self} takes no client"))
    }

    /// Sends a command on a new connection. It waits for the reply however long that takes, so that the command cannot
    /// take effect after it has returned.
    async fn call(&self, command: &str) -> Result<Reply, String> {
        match self.connect().await?.call(command).await {
            reply if reply.numbers().is_some() => Ok(reply),
            reply => Err(format!("{self} answered `{command:.40}` with {reply:?}")),
        }
    }

    /// Repeats a command at this site until it succeeds. Returns the last error at the deadline.
    pub(super) async fn retry_step(&self, command: &str) -> Result<(), String> {
        retry(deadline(&self.run), || async { self.call(command).await.map(drop) }).await
    }

    /// Runs the commands as one transaction in a database of this site, and returns the numbers in each reply. The
    /// transaction may still take effect after an error is returned.
    pub(super) async fn transact(
        &self,
        database: usize,
        commands: &[String],
    ) -> Result<Vec<Numbers>, String> {
        let exchange = async {
            let mut connection = self.connect().await?;
            // The commands would run elsewhere, or one by one, if they were sent behind a refusal.
            for opening in
                (database > 0).then(|| format!("SELECT {database}")).into_iter().chain(["MULTI".into()])
            {
                if !connection.call(&opening).await.is("OK") {
                    return Err(format!("{self} has refused {opening}"));
                }
            }
            connection.send(&[commands, &["EXEC".to_owned()]].concat()).await;
            for _ in commands {
                connection.reply().await;
            }
            let reply = connection.reply().await;
            let answers = match &reply {
                Reply::Array(replies) if replies.len() == commands.len() => {
                    replies.iter().map(Reply::numbers).collect()
                }
                _ => None,
            };
            answers.ok_or_else(|| format!("{self} answered EXEC with {reply:?}"))
        };
        timeout(REPLY_TIMEOUT, exchange).await.unwrap_or_else(|_| Err(format!("{self} is silent")))
    }

    /// Asks a frontend of this site for `INFO replication`, and returns the fields by name.
    pub(super) async fn info(&self) -> Result<BTreeMap<String, String>, String> {
        let asked = timeout(REPLY_TIMEOUT, self.call("INFO replication")).await;
        let Reply::Text(text) = asked.map_err(|_| format!("{self} is silent"))?? else {
            return Err(format!("the INFO of {self} is no text"));
        };
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Ok(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// Runs `tercet demote` once against a random frontend of this site.
    pub(super) async fn demote(&self, force: bool) -> Result<(), String> {
        self.demote_with(force, false).await
    }

    /// Runs `tercet demote` like [`Self::demote`], with or without `--allow-absent`.
    pub(super) async fn demote_with(&self, force: bool, allow_absent: bool) -> Result<(), String> {
        let demotion = Demotion { force, allow_incomplete: false, allow_absent, timeout: DEMOTION_TIMEOUT };
        note!("the operator demotes {self}: {demotion:?}");
        self.run.announce();
        let said = embedded::demote(&self.any_address(), demotion).await;
        note!("demoting {self} gives {said:?}");
        said.map(drop).map_err(|error| format!("demoting {self}: {error:#}"))
    }

    /// Runs `tercet promote` once against a random frontend of this site.
    pub(super) async fn promote(&self, force: bool) -> Result<(), String> {
        note!("the operator promotes {self}, by force: {force}");
        self.run.announce();
        let said = embedded::promote(&self.any_address(), force).await;
        note!("promoting {self} gives {said:?}");
        said.map(drop).map_err(|error| format!("promoting {self}: {error:#}"))
    }

    pub(super) fn allow_copies(&self, count: usize) {
        self.copies_left.store(count, Ordering::Relaxed);
    }

    /// Records that a copy into this site has begun, and returns whether the story allowed it.
    pub(super) fn note_copy(&self) -> bool {
        self.copies_left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok()
    }

    pub(super) fn number(&self) -> usize {
        self.number
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "site-{}", letter(self.number))
    }
}
