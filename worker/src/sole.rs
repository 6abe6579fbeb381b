//! A worker that keeps the only copy, in a database that it may share with an application.
//!
//! No other worker witnesses a lost commit or a successor, so the database's lock decides who serves. A process has one
//! *life* for each time that it gets the lock, and nothing in memory outlives that: the database may come back in an
//! earlier state. Only a [`Position`] is kept, to notice such a loss. Whichever process notices it records it in the
//! database, and the one that serves reports it.
//!
//! ```text
//!   wait_for_lock ──▶ start ──▶ Life::ended ──▶ stop ──▶ wait_for_lock …
//! ```
//!
//! Within a life, reads are fenced by asking the connection that holds the lock (`engine/fence.rs`). Writes are fenced
//! as in any worker: a successor ends their connections, and new ones fail the check of the boot generation.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusHandle;
use tercet_common::WorkerId;
use tercet_common::mutants::{self, Mutant};
use tercet_common::sync::{HighWaterMark, PeerProgress};
use tokio::time::sleep;
use tracing::{error, info, warn};

use crate::engine::{Engine, register_from_store};
use crate::store::{Applicant, Flaw, Identity, Login, PostgresStore, Schema, SoleStore, StoreError, Used};
use crate::{Config, RunError, Worker};

/// The default limit on the bytes of the schema, and the least one that leaves a useful amount of room.
pub const BYTES_MAX_DEFAULT: u64 = 4 << 30;
pub const BYTES_MAX_MIN: u64 = 64 << 20;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A standby looks at the schema with one in this many tries of the lock.
const POLLS_PER_LOOK: u32 = 8;
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// How far a database had come when this process last saw it. Its text may be handed to another process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    worker_uuid: String,
    boot_generation: u64,
    journal_seq: u64,
    journal_table: u32,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}/{}", self.worker_uuid, self.journal_table, self.boot_generation, self.journal_seq)
    }
}

impl FromStr for Position {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let [uuid, table, generation, seq] = Vec::from_iter(text.split('/'))[..] else { return None };
            Some(Self {
                worker_uuid: uuid.to_owned(),
                journal_table: table.parse().ok()?,
                boot_generation: generation.parse().ok()?,
                journal_seq: seq.parse().ok()?,
            })
        };
        parse().ok_or("this is no position in a journal")
    }
}

/// The finding that a database does not continue from a [`Position`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    /// It went back to commit `found`, although `durable` had been committed.
    Commits { durable: u64, found: u64 },
    /// It holds other data.
    Everything,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Commits { durable, found } => write!(
                f,
                "the database has gone back from commit {durable} to commit {found}, as after a restore or a failover \
                 to a standby that lagged. The writes in between are lost"
            ),
            Self::Everything => f.write_str("the database has been replaced by one with other data"),
        }
    }
}

/// Why a process does not serve yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// Another process holds the lock. `note` is what the latest holder has [published](Sole::publish), so it may be
    /// outdated. `login` is that of this process.
    Lock { holder: String, note: Option<String>, login: Login },
    /// The database cannot be used at present, for this reason.
    Database(String),
    /// The database answers, but its tables or its settings must not be served, for this reason.
    Unfit(String),
    /// The login at the database is refused, for this reason.
    Login(String),
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lock { holder, .. } => {
                write!(f, "standing by, since another process serves this database{holder}")
            }
            Self::Database(reason) | Self::Unfit(reason) | Self::Login(reason) => {
                write!(f, "waiting for the database: {reason}")
            }
        }
    }
}

/// The facts on which a process would decide whether it serves or stands by.
pub struct Preview {
    /// Describes the holder of the lock for the end of a sentence, if there is one.
    pub holder: Option<String>,
    /// As [`Sole::last_note`].
    pub note: Option<String>,
    pub login: Login,
}

/// A process's relation to its one database, through all its lives.
pub struct Sole {
    store: Arc<dyn SoleStore>,
    position: Option<Position>,
    /// The latest loss that has not been recorded in the database yet.
    loss: Option<Loss>,
    /// The note that the database had when this process last got the lock.
    last_note: Option<String>,
    /// The login with which it has got the lock.
    login: Login,
    /// Whether the server has ever been usable. From then on a refusal is waited out, since a failover causes some.
    was_accepted: bool,
}

/// A running worker that holds the lock. End it with [`Sole::stop`].
pub struct Life {
    pub worker: Worker,
}

impl Life {
    /// Waits until the lock or the connection that holds it is gone. The worker refuses everything from then on.
    /// Cancel-safe.
    pub async fn ended(&self) {
        self.worker.engine().replaced.cancelled().await;
    }
}

/// Why one connection's wait for the lock has ended without it.
enum Setback {
    Store(StoreError),
    Fatal(RunError),
}

impl From<StoreError> for Setback {
    fn from(error: StoreError) -> Self {
        Self::Store(error.for_sole())
    }
}

impl Sole {
    /// Checks the connection string, and does not connect. `bytes_max` is the limit on the schema's files. Without one,
    /// the server counts as this worker's own, and its disk is watched as usual.
    pub fn new(config: &Config, bytes_max: Option<u64>) -> Result<Self, RunError> {
        let store = PostgresStore::sole(config, bytes_max.map(|limit| limit.max(BYTES_MAX_MIN)))?;
        Ok(Self::on(Arc::new(store)))
    }

    pub fn on(store: Arc<dyn SoleStore>) -> Self {
        Self {
            store,
            position: None,
            loss: None,
            last_note: None,
            login: Login::default(),
            was_accepted: false,
        }
    }

    /// Names the database for people, without the password.
    pub fn database(&self) -> String {
        self.store.name()
    }

    /// Returns this process's login, once [`Self::wait_for_lock`] has succeeded.
    pub fn login(&self) -> &Login {
        &self.login
    }

    /// Changes the limit on the schema's files for the lives that start from now on.
    pub fn set_bytes_max(&self, bytes_max: u64) {
        self.store.set_bytes_max(bytes_max.max(BYTES_MAX_MIN));
    }

    /// Returns the last position that this process knows of. That of a running `life` is the latest.
    pub fn position(&self, life: Option<&Life>) -> Option<Position> {
        let known = self.position.clone();
        let Some(engine) = life.map(|life| life.worker.engine()) else { return known };
        Some(Position { journal_seq: engine.journal_seq(), ..known? })
    }

    /// Returns the note of the former holder, once [`Self::wait_for_lock`] has succeeded. It may be from the original of
    /// a copied database, so its addresses must not be used.
    pub fn last_note(&self) -> Option<&str> {
        self.last_note.as_deref()
    }

    /// Continues from the position of a process that this one replaces.
    pub fn resume(&mut self, position: Position) {
        (self.position, self.was_accepted) = (Some(position), true);
    }

    /// Waits until this process holds the database's lock. `report` is called whenever the reason for waiting changes.
    /// Fails only if waiting cannot help. Cancel-safe.
    pub async fn wait_for_lock(&mut self, mut report: impl FnMut(&Waiting)) -> Result<(), RunError> {
        let mut last: Option<Waiting> = None;
        let mut report = |waiting: Waiting| {
            if last.as_ref().is_none_or(|last| last.to_string() != waiting.to_string()) {
                match waiting {
                    Waiting::Lock { .. } => info!("{waiting}"),
                    Waiting::Database(_) | Waiting::Unfit(_) | Waiting::Login(_) => warn!("{waiting}"),
                }
            }
            if last.as_ref() != Some(&waiting) {
                report(last.insert(waiting));
            }
        };
        loop {
            match Box::pin(self.stand_by(&mut report)).await {
                Ok(()) => return Ok(()),
                Err(Setback::Fatal(error)) => return Err(error),
                Err(Setback::Store(StoreError::Broken(cause))) => return Err(self.damaged(cause.text)),
                Err(Setback::Store(error @ StoreError::Refused(_))) if !self.was_accepted => {
                    return Err(error.into());
                }
                Err(Setback::Store(error)) if error.is_refused_login() => {
                    report(Waiting::Login(error.to_string()))
                }
                Err(Setback::Store(StoreError::Refused(reason))) => report(Waiting::Unfit(reason)),
                Err(Setback::Store(error)) => report(Waiting::Database(error.to_string())),
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Makes the checks of [`Self::wait_for_lock`] once, without trying the lock. In a new process, that writes nothing.
    pub async fn preview(mut self) -> Result<Preview, RunError> {
        let store = self.store.clone();
        let applicant = store.applicant().await?;
        self.look(&*applicant).await.map_err(|setback| match setback {
            Setback::Store(error) => error.into(),
            Setback::Fatal(error) => error,
        })?;
        let (holder, note) = (applicant.holder().await?, applicant.last_note().await?);
        Ok(Preview { holder, note, login: applicant.login() })
    }

    /// Polls the lock on one connection, and hands that to the store once it has the lock.
    async fn stand_by(&mut self, report: &mut impl FnMut(Waiting)) -> Result<(), Setback> {
        let store = self.store.clone();
        let applicant = store.applicant().await?;
        self.was_accepted = true;
        let (mut holder, mut known_note, mut polls) = (String::new(), None, 0u32);
        loop {
            let (has_lock, note) = applicant.try_lock().await?;
            if has_lock {
                self.look(&*applicant).await?;
                (self.last_note, self.login) = (applicant.last_note().await?, applicant.login());
                return Ok(applicant.appoint().await?);
            }
            if polls.is_multiple_of(POLLS_PER_LOOK) {
                self.look(&*applicant).await?;
            }
            // Each holder writes another note.
            if known_note.as_ref() != Some(&note) {
                holder = applicant.holder().await?.unwrap_or_default();
                known_note = Some(note.clone());
            }
            polls = polls.wrapping_add(1);
            report(Waiting::Lock { holder: holder.clone(), note, login: applicant.login() });
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Follows the database's position, and fails unless its schema may be served.
    async fn look(&mut self, applicant: &dyn Applicant) -> Result<(), Setback> {
        let schema = self.store.schema_name();
        let known_table = self.position.as_ref().map(|known| known.journal_table);
        let used = match applicant.schema().await? {
            Schema::Unused { is_requested: true } => {
                (self.position, self.loss) = (None, None);
                return Ok(());
            }
            // A new store would stand in the way of the restore that has probably removed the old one.
            Schema::Unused { .. } if self.position.is_some() => {
                let cause = format!("the schema {schema} is gone or empty");
                return Err(refusal(applicant, cause).await?.into());
            }
            Schema::Unused { .. } => return Ok(()),
            // No restore that is under way can mend this. A process that has served waits for the next one all the same.
            Schema::Unfit(flaw @ Flaw::Mixed) if self.position.is_none() => {
                return Err(Setback::Fatal(refusal(applicant, flaw.describe(&schema)).await?.into()));
            }
            Schema::Unfit(flaw) => return Err(refusal(applicant, flaw.describe(&schema)).await?.into()),
            Schema::Used(used) => used,
        };
        if used.lacks_triggers && known_table.is_some_and(|table| table != used.journal_table) {
            return Err(refusal(applicant, Flaw::Unfinished.describe(&schema)).await?.into());
        }
        self.check_ring(&used).map_err(Setback::Fatal)?;
        let takes_notices = used.takes_notices;
        self.follow(used);
        if let Some(loss) = self.loss.filter(|_| takes_notices) {
            applicant.post_loss(&loss.to_string()).await?;
            self.loss = None;
        }
        Ok(())
    }

    /// Notes a loss if the database does not continue from the known position, and then takes the database's.
    ///
    /// After a loss, another process may have written past the known position. So that is also compared with the commit at
    /// which the present life began.
    fn follow(&mut self, used: Used) {
        let Used { worker_uuid, boot_generation, journal_seq, opened_seq, journal_table, .. } = used;
        let loss = match &self.position {
            None => None,
            Some(known) if known.worker_uuid != worker_uuid => {
                (!used.was_requested).then_some(Loss::Everything)
            }
            Some(known) => {
                let durable = known.journal_seq;
                let is_same_life =
                    known.boot_generation == boot_generation || mutants::on(Mutant::LossOvertaken);
                let found = match opened_seq {
                    _ if is_same_life || journal_seq < durable => journal_seq,
                    Some(opened_seq) => opened_seq,
                    // The other process is just starting, and a later look will tell.
                    None => return,
                };
                (found < durable).then_some(Loss::Commits { durable, found })
            }
        };
        if let Some(loss) = loss {
            error!("{loss}");
        }
        self.loss = loss.or(self.loss);
        // A commit that no standby may have confirmed must not count as lost after a failover.
        let confirmed = self.position.as_ref().map_or(0, |known| known.journal_seq);
        let journal_seq = if used.awaits_standby { journal_seq.min(confirmed) } else { journal_seq };
        self.position = Some(Position { worker_uuid, boot_generation, journal_seq, journal_table });
    }

    /// Takes the position at which a life has begun, and stores it for the other processes' [`Self::follow`]. Also records
    /// a loss for which the schema had no place before it was migrated.
    async fn begin(&mut self, id: WorkerId, engine: &Arc<Engine>) {
        let Some((identity, journal_table)) = engine.identity().zip(self.store.journal_table()) else {
            return;
        };
        let Identity { worker_uuid, boot_generation, journal_seq, .. } = identity;
        let mark = HighWaterMark { worker: id, uuid: worker_uuid.clone(), boot_generation, journal_seq };
        self.position = Some(Position { worker_uuid, boot_generation, journal_seq, journal_table });
        if let Err(error) =
            engine.remember(PeerProgress { witnesses: vec![mark], ..PeerProgress::default() }).await
        {
            warn!(%error, "the commit at which this process has taken over cannot be recorded");
        }
        if let Some(loss) = self.loss.take()
            && let Err(error) = self.store.post_loss(&loss.to_string()).await
        {
            warn!(%error, "the loss of writes cannot be recorded, so the status will not show it");
        }
    }

    /// Starts a worker under the lock. Call it at once after [`Self::wait_for_lock`], since PostgreSQL takes the lock
    /// from a silent holder. Returns `None` if the lock has to be waited for again.
    pub async fn start(
        &mut self,
        config: Config,
        metrics: Option<PrometheusHandle>,
    ) -> Result<Option<Life>, RunError> {
        let (id, config) = (config.id.clone(), self.store.fit(config));
        match Worker::start(config, self.store.clone(), metrics).await {
            Ok(worker) => {
                self.begin(id, worker.engine()).await;
                Ok(Some(Life { worker }))
            }
            Err(RunError::Store(error)) => match error.for_sole() {
                StoreError::Broken(cause) => Err(self.damaged(cause.text)),
                refused @ StoreError::Refused(_) => Err(refused.into()),
                error => {
                    warn!(%error, "the database could not be opened; will try again");
                    sleep(RETRY_AFTER).await;
                    Ok(None)
                }
            },
            Err(error) => Err(error),
        }
    }

    /// Leaves a note for the processes that stand by, such as this one's address. Dumps contain it. Call it during a
    /// life.
    pub async fn publish(&self, note: &str) -> Result<(), StoreError> {
        self.store.publish(note).await
    }

    /// Stops the worker, and releases the lock. Fails if the life has ended because the database is damaged.
    pub async fn stop(&mut self, life: Life) -> Result<(), RunError> {
        let engine = life.worker.engine().clone();
        let stopped = life.worker.stop().await;
        if let Some(position) = &mut self.position {
            position.journal_seq = engine.journal_seq();
        }
        self.store.damage().map_or(stopped, |cause| Err(self.damaged(cause)))
    }

    fn damaged(&self, cause: String) -> RunError {
        RunError::Damaged { schema: self.store.schema_name(), cause }
    }

    /// Refuses a database that belongs to a ring of several workers, or has voted for one. Starting afresh after a rollback
    /// would hide its lost votes from them.
    fn check_ring(&self, used: &Used) -> Result<(), RunError> {
        let register =
            register_from_store(&used.register).map_err(|error| self.damaged(error.to_string()))?;
        let mut rings = register.vote.iter().map(|vote| &vote.config).chain(&register.decided);
        rings
            .find(|ring| ring.members.len() > 1)
            .map_or(Ok(()), |ring| Err(RunError::SeveralWorkers(ring.member_list())))
    }
}

/// Returns the error that refuses the schema for this `cause`, and names the ways out. Fails if those cannot be told.
async fn refusal(applicant: &dyn Applicant, cause: String) -> Result<StoreError, StoreError> {
    let ways_out = applicant.ways_out().await?;
    Ok(StoreError::Refused(format!("{cause}. {ways_out}")))
}
