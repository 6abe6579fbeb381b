//! The connection on which a [sole](crate::sole) worker waits for its database's lock. It becomes the control
//! connection.
//!
//! The lock is polled. A statement that waited for it would keep a snapshot, and so stop every vacuum in the database.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio_postgres::Row;

use super::super::{Login, RingRegister, StoreError};
use super::columns::unsigned;
use super::connect::{SILENCE_MAX, within};
use super::locks::LockKeys;
use super::notice::{self, Topic};
use super::polls::Polls;
use super::schema::{self, Finding, Flaw, State};
use super::{Control, PostgresStore, checks, claim, earlier, open, seal, stranger, triggers};

/// The condition that the schema has the table of notices.
const HAS_NOTICES: &str = "to_regclass('tercet.notice') IS NOT NULL";

pub(crate) struct Candidate {
    control: Control,
    pub(super) login: Login,
    polls: Polls,
    /// Whether the table of notices has been seen. If it is dropped, the next query fails and ends this candidate.
    has_notices: AtomicBool,
    /// Whether the latest look at the schema has found a store.
    has_found_store: AtomicBool,
}

/// The state of the schema.
pub enum Schema {
    /// The database holds no store, and no part of one. `is_requested` says that an operator has asked for a new one.
    Unused {
        is_requested: bool,
    },
    Unfit(Flaw),
    Used(Used),
}

pub struct Used {
    pub worker_uuid: String,
    pub boot_generation: u64,
    pub journal_seq: u64,
    /// Whether commits wait for a standby. Then the latest ones may not have been acknowledged: PostgreSQL shows those
    /// whose wait was cut short, as by a restart.
    pub awaits_standby: bool,
    /// The journal seq at which this boot generation began, once its worker has recorded that.
    pub opened_seq: Option<u64>,
    /// The OID of the journal's table, which a restore from a dump changes.
    pub journal_table: u32,
    /// Whether triggers are missing or disabled, as they are until the very end of such a restore.
    pub lacks_triggers: bool,
    /// Whether the store was begun in these tables at an operator's request.
    pub was_requested: bool,
    /// Whether the schema is recent enough to record a loss.
    pub takes_notices: bool,
    pub register: RingRegister,
}

impl PostgresStore {
    /// Connects to the database, and checks that its server may be used.
    pub(crate) async fn candidate(&self) -> Result<Candidate, StoreError> {
        let control = self.connect().await?;
        stranger::check_rights(&control.client).await?;
        checks::server(&control.client, SILENCE_MAX).await?;
        claim::check(&control.client, SILENCE_MAX).await?;
        checks::publications(&control.client, SILENCE_MAX).await?;
        let tables = format!("SELECT {HAS_NOTICES}, to_regclass('tercet.identity') IS NOT NULL");
        let tables = within(SILENCE_MAX, control.client.query_one(&tables, &[])).await?;
        let (has_notices, has_identity): (bool, bool) = (tables.get(0), tables.get(1));
        // The note of release 0.8.0 has no names by which a standby could tell that the store is another's.
        if has_identity && !has_notices {
            checks::is_own(&control.client, &self.owner, SILENCE_MAX).await?;
        }
        Ok(Candidate {
            login: stranger::login(&control.client, self.target.conninfo()).await?,
            control,
            polls: Polls::default(),
            has_notices: AtomicBool::new(has_notices),
            has_found_store: AtomicBool::new(false),
        })
    }

    /// Names the holder of the lock, and ends it if it is a backend that this process has left behind.
    pub(crate) async fn holder(&self, candidate: &Candidate) -> Result<Option<String>, StoreError> {
        open::holder(&candidate.control.client, &self.target, SILENCE_MAX).await
    }

    /// Checks the server once more, since the wait may have been long, and keeps the candidate's connection for the
    /// next [`super::Store::open`]. The candidate must hold the lock.
    ///
    /// The former holder's connections are ended here already. If that is not allowed, this process goes on standing by,
    /// and leaves the lock to one that may.
    pub(crate) async fn appoint(&self, candidate: Candidate) -> Result<(), StoreError> {
        checks::server(&candidate.control.client, SILENCE_MAX).await?;
        open::end_other_backends(&candidate.control.client, self.target.timeout()).await?;
        self.expects_store.store(candidate.has_found_store.into_inner(), Ordering::Relaxed);
        *self.appointed.lock() = Some(candidate.control);
        Ok(())
    }

    /// Stores a text that candidates get from [`Candidate::try_lock`].
    pub(crate) async fn publish(&self, note: &str) -> Result<(), StoreError> {
        let session = self.session()?;
        let client = session.writers.get().await?;
        notice::post(&client, Topic::Holder, note, session.timeout).await?;
        if self.has_earlier_standbys.load(Ordering::Relaxed) {
            earlier::publish(&client, note, session.timeout).await?;
        }
        Ok(())
    }

    /// Records a loss of writes, which the holder of the lock then has among its symptoms.
    pub(crate) async fn post_loss(&self, cause: &str) -> Result<(), StoreError> {
        let session = self.session()?;
        notice::post(&*session.writers.get().await?, Topic::Loss, cause, session.timeout).await
    }

    /// Returns the error that has shown the database to be broken, if there was one.
    pub(crate) fn damage(&self) -> Option<String> {
        self.breakage.fatal.lock().clone()
    }

    /// Names the database as `user@host:port/name`, without its password or options.
    pub(crate) fn name(&self) -> String {
        self.target.conninfo().to_string()
    }
}

impl Candidate {
    /// Runs a query that returns one row, and that a standby [repeats](Polls).
    async fn ask(&self, sql: &str) -> Result<Arc<Row>, StoreError> {
        self.polls.ask(&self.control.client, sql, SILENCE_MAX).await
    }

    /// Returns the expression for a note: `noticed` if the table of notices has one, or else that of an earlier release.
    fn note(&self, noticed: String) -> String {
        let noticed = if self.has_notices.load(Ordering::Relaxed) { &noticed } else { "NULL" };
        format!("coalesce({noticed}, {})", earlier::note())
    }

    /// Returns whether this connection has got the lock, and the latest holder's note.
    pub(crate) async fn try_lock(&self) -> Result<(bool, Option<String>), StoreError> {
        let note = self.note(Topic::Holder.message());
        let key = LockKeys::of(self.control.client.schema()).worker;
        let row = self.ask(&format!("SELECT pg_try_advisory_lock({key}), {note}, {HAS_NOTICES}")).await?;
        self.has_notices.store(row.get(2), Ordering::Relaxed);
        Ok((row.get(0), row.get(1)))
    }

    /// Returns the latest holder's note, even if it is from another run of the server or from another database.
    pub(crate) async fn last_note(&self) -> Result<Option<String>, StoreError> {
        Ok(self.ask(&format!("SELECT {}", self.note(Topic::Holder.message_of_any_origin()))).await?.get(0))
    }

    /// Like [`PostgresStore::post_loss`], for a process that does not serve.
    pub(crate) async fn post_loss(&self, cause: &str) -> Result<(), StoreError> {
        notice::post(&self.control.client, Topic::Loss, cause, SILENCE_MAX).await
    }

    /// Looks at the schema, which another process may be using.
    pub(crate) async fn schema(&self) -> Result<Schema, StoreError> {
        let Finding { state, version, is_requested } =
            schema::inspect(&self.control.client, &self.polls, SILENCE_MAX).await?;
        self.has_found_store.store(state != State::Vacant, Ordering::Relaxed);
        match state {
            State::Vacant => Ok(Schema::Unused { is_requested }),
            State::Unfit(flaw) => Ok(Schema::Unfit(flaw)),
            State::Whole => self.store(version >= seal::VERSION).await,
        }
    }

    /// Returns the ways out of a state of the schema that cannot be served.
    pub(crate) async fn ways_out(&self) -> Result<String, StoreError> {
        schema::ways_out(&self.control.client, SILENCE_MAX).await
    }

    /// Reads the position of a whole store.
    async fn store(&self, is_sealed: bool) -> Result<Schema, StoreError> {
        let request = if is_sealed { Topic::Afresh.message() } else { "NULL".to_owned() };
        let sql = format!(
            "SELECT worker_uuid::text, greatest(checkpoint_seq, (SELECT max(seq) FROM tercet.journal)), {}, {}, \
               boot_generation AS generation, (SELECT max(w.journal_seq) FROM tercet.witness AS w \
                 WHERE w.uuid = worker_uuid::text AND w.boot_generation = identity.boot_generation) AS opened_seq, \
               current_setting('synchronous_standby_names') <> '' AS awaits_standby, \
               'tercet.journal'::regclass::oid AS journal_table, {request} IS NOT NULL AS was_requested \
             FROM (SELECT) AS one_row LEFT JOIN tercet.identity ON true",
            triggers::are_incomplete(is_sealed),
            open::REGISTER
        );
        let row = self.ask(&sql).await?;
        let Some(worker_uuid) = row.get(0) else {
            return Ok(Schema::Unfit(Flaw::Emptied(vec!["identity".to_owned()])));
        };
        Ok(Schema::Used(Used {
            worker_uuid,
            boot_generation: unsigned(row.get("generation"))?,
            journal_seq: unsigned(row.get(1))?,
            opened_seq: row.get::<_, Option<i64>>("opened_seq").map(unsigned).transpose()?,
            awaits_standby: row.get("awaits_standby"),
            journal_table: row.get("journal_table"),
            lacks_triggers: row.get(2),
            was_requested: row.get("was_requested"),
            takes_notices: is_sealed,
            register: open::register(&row, 3)?,
        }))
    }
}
