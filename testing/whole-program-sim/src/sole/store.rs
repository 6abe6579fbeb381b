//! A sole worker's store over the [simulated database](super::database). It does what the store over PostgreSQL does in
//! SQL: it takes the lock, checks it, and ends its predecessors' writes when it opens.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tercet_common::home::Home;
use tercet_common::mutants::{self, Mutant};
use tercet_common::sync::{Changes, DigestEntry, PeerProgress};
use tercet_common::{Body, KeyHash, PartitionId, Piece, Promise, Row, UnixMillis};
use tercet_monitoring::symptom::{Name, Symptom};
use tercet_worker::Config;
use tercet_worker::store::{
    Applicant, CommitBatch, CommitOutcome, Conflict, DigestRange, Identity, KeyCounts, ListOptions, Listing,
    Loaded, LooseBody, MemoryStore, Page, PartitionChange, PieceOf, RingRegister, RowAddress, RowId,
    SILENCE_MAX, ScanOptions, Schema, ScrubShare, SoleStore, Store, StoreError, StoreFuture, Stretch, Usage,
    Used,
};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::database::{Connection, Database, Role, unreachable};
use crate::os::random::{millis, within};
use crate::trace::note;

/// How often an idle worker checks its lock, as over PostgreSQL.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct RemoteStore {
    database: Arc<Database>,
    statement_timeout: Duration,
    /// The connection that has got the lock, until the store is opened on it.
    appointed: Mutex<Option<Connection>>,
    session: Mutex<Option<Arc<Session>>>,
    /// The newest journal seq that an answer has told of.
    journal_seq: AtomicU64,
}

/// The connections of an open store. They end together.
struct Session {
    control: Connection,
    pool: Connection,
    /// The server's side of the store, which only statements use.
    memory: Arc<MemoryStore>,
    home: Home,
    server: u64,
}

fn at_once<T>(call: BoxFuture<'_, T>) -> T {
    call.now_or_never().expect("the store in memory does not wait")
}

impl Session {
    async fn check_lock(&self) -> Result<(), StoreError> {
        let home = self.control.run(SILENCE_MAX, |database, _| database.state.lock().home).await?;
        if home != self.home {
            self.control.lost.cancel();
        }
        (!self.control.lost.is_cancelled()).ok_or_else(|| unreachable("the store is lost"))
    }
}

impl RemoteStore {
    pub(super) fn new(database: Arc<Database>, statement_timeout: Duration) -> Self {
        let (appointed, session, journal_seq) = Default::default();
        Self { database, statement_timeout, appointed, session, journal_seq }
    }

    fn session(&self) -> Result<Arc<Session>, StoreError> {
        let session = self.session.lock().clone().filter(|it| !it.control.lost.is_cancelled());
        session.ok_or_else(|| unreachable("the store is not open"))
    }

    /// Runs a call of the store in memory on the server. The session is lost if a successor or a restore has ended it
    /// there.
    async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&MemoryStore) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let session = self.session()?;
        let memory = session.memory.clone();
        let statement = move |_: &Database, _| call(&memory).map(|it| (it, memory.usage().journal_seq));
        let answer = session.pool.run(self.statement_timeout, statement).await?;
        let (output, journal_seq) = answer.inspect_err(|_| session.pool.lost.cancel())?;
        self.journal_seq.fetch_max(journal_seq, Ordering::Relaxed);
        Ok(output)
    }

    async fn write(
        &self,
        write: impl FnOnce(&MemoryStore) -> CommitOutcome + Send + 'static,
    ) -> CommitOutcome {
        if let Err(error) = self.session() {
            return CommitOutcome::Aborted(error);
        }
        let committed = self.call(|memory| match write(memory) {
            CommitOutcome::Aborted(error) | CommitOutcome::Unknown(error) => Err(error),
            committed => Ok(committed),
        });
        committed.await.unwrap_or_else(CommitOutcome::Unknown)
    }

    async fn open_on(&self, control: Connection) -> Result<Loaded, StoreError> {
        // This stands for the checks and the loading, which take many statements.
        sleep(millis(5.0, 200.0)).await;
        let opening = control.run(self.statement_timeout, |database, _| {
            let (state, disk) = (database.state.lock(), &database.disk.memory);
            if state.flaw.is_some() {
                return Err(unreachable("a restore has locked the tables"));
            }
            disk.lose();
            if disk.journal_seq() > 0 {
                disk.skip_generations(within(0..1 << 32));
            }
            let memory = Arc::new(disk.store());
            Ok((at_once(memory.open())?, memory, state.home, state.server))
        });
        let (loaded, memory, home, server) = opening.await??;
        let pool = Connection::open(&self.database, Role::Pool, control.lost.clone()).await?;
        let session = Arc::new(Session { control, pool, memory, home, server });
        *self.session.lock() = Some(session.clone());
        self.journal_seq.store(loaded.identity.journal_seq, Ordering::Relaxed);
        tokio::spawn(async move {
            while session.check_lock().await.is_ok() {
                sleep(CHECK_INTERVAL).await;
            }
        });
        Ok(loaded)
    }
}

/// Defines methods of [`Store`] that run the same method of the store in memory on the server.
macro_rules! on_the_server {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $output:ty;)*) => {$(
        fn $name(&self, $($argument: $type),*) -> StoreFuture<'_, $output> {
            Box::pin(self.call(move |memory| at_once(memory.$name($($argument),*))))
        }
    )*};
}

impl Store for RemoteStore {
    on_the_server! {
        fn read(keys: Vec<(PartitionId, KeyHash)>) -> Vec<Option<Row>>;
        fn scan(from: RowId, options: ScanOptions) -> Page;
        fn list(from: RowId, options: ListOptions) -> Listing;
        fn count(partitions: Vec<PartitionId>, except: BTreeSet<RowId>, now: UnixMillis) -> KeyCounts;
        fn digest(partition: PartitionId, from: KeyHash, limit: usize) -> Stretch;
        fn digests(ranges: Vec<DigestRange>) -> Vec<Stretch>;
        fn look(partition: PartitionId, hashes: Vec<KeyHash>) -> Vec<DigestEntry>;
        fn changes(since: u64, limit: usize) -> Changes;
        fn remember(notes: PeerProgress) -> ();
        fn recall() -> PeerProgress;
        fn keep_register(register: RingRegister) -> ();
        fn keep_lease(length: Duration) -> ();
        fn renew_identity() -> String;
        fn drop_leftovers(partitions: Vec<PartitionId>, limit: usize) -> u64;
        fn keep_piece(at: PieceOf, piece: Piece) -> ();
        fn read_piece(at: PieceOf) -> Option<Piece>;
        fn check_files(share: ScrubShare) -> ();
        fn find_body(place: RowAddress, body: Body) -> Option<Body>;
        fn loose_bodies() -> Vec<LooseBody>;
        fn drop_bodies(bodies: Vec<LooseBody>) -> ();
        fn keep_conflict(conflict: Conflict) -> bool;
        fn keep_promises(promises: Vec<(PartitionId, Promise)>) -> ();
        fn probe_commit() -> ();
    }

    fn open(&self) -> StoreFuture<'_, Loaded> {
        Box::pin(async {
            if mutants::on(Mutant::LifeOutlivesLock) && self.appointed.lock().is_none() {
                let applicant = self.applicant().await?;
                if applicant.try_lock().await?.0 {
                    applicant.appoint().await?;
                }
            }
            let control = self.appointed.lock().take().ok_or_else(|| unreachable("the lock is gone"))?;
            self.open_on(control).await
        })
    }

    fn commit(&self, batch: CommitBatch) -> BoxFuture<'_, CommitOutcome> {
        Box::pin(self.write(|memory| at_once(memory.commit(batch))))
    }

    fn change(&self, change: PartitionChange) -> BoxFuture<'_, CommitOutcome> {
        Box::pin(self.write(|memory| at_once(memory.change(change))))
    }

    fn lost(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if let Ok(session) = self.session() {
                session.control.lost.cancelled().await;
            }
        })
    }

    fn is_sole(&self) -> bool {
        true
    }

    fn check_lock(&self) -> StoreFuture<'_, ()> {
        Box::pin(async { self.session()?.check_lock().await })
    }

    fn usage(&self) -> Usage {
        let session = self.session().ok();
        Usage {
            journal_seq: self.journal_seq.load(Ordering::Relaxed),
            home: session.as_ref().map(|it| it.home),
            server: session.map(|it| it.server),
            ..Usage::default()
        }
    }

    fn symptoms(&self) -> Vec<Symptom> {
        let state = self.database.state.lock();
        let loss = state.notices.loss(state.home);
        Vec::from_iter(loss.map(|cause| Symptom::new(Name::WritesLost, cause).of("data")))
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { self.session().iter().for_each(|session| session.control.lost.cancel()) })
    }
}

impl SoleStore for RemoteStore {
    fn name(&self) -> String {
        "the simulated database".to_owned()
    }

    fn applicant(&self) -> StoreFuture<'_, Box<dyn Applicant + '_>> {
        Box::pin(async move {
            let control = Connection::open(&self.database, Role::Control, CancellationToken::new()).await?;
            Ok(Box::new(Applying { store: self, control }) as _)
        })
    }

    fn fit(&self, config: Config) -> Config {
        config
    }

    fn journal_table(&self) -> Option<u32> {
        Some(self.session.lock().as_ref()?.home.table)
    }

    fn publish<'a>(&'a self, note: &'a str) -> StoreFuture<'a, ()> {
        let note = note.to_owned();
        Box::pin(async {
            let session = self.session()?;
            let (memory, home, server) = (session.memory.clone(), session.home, session.server);
            let statement = move |database: &Database, _| {
                at_once(memory.probe_commit())
                    .map(|()| database.state.lock().notices.publish(home, server, note))
            };
            session.pool.run(self.statement_timeout, statement).await?
        })
    }

    fn post_loss<'a>(&'a self, cause: &'a str) -> StoreFuture<'a, ()> {
        Box::pin(async { post_loss(&self.session()?.control, cause).await })
    }

    fn damage(&self) -> Option<String> {
        None
    }
}

struct Applying<'a> {
    store: &'a RemoteStore,
    control: Connection,
}

impl Applicant for Applying<'_> {
    fn try_lock(&self) -> StoreFuture<'_, (bool, Option<String>)> {
        Box::pin(self.control.run(SILENCE_MAX, |database, client| {
            let mut state = database.state.lock();
            if state.lock.is_none() {
                note!("{client} gets the lock");
            }
            (*state.lock.get_or_insert(client) == client, state.notices.note(state.home, state.server))
        }))
    }

    fn schema(&self) -> StoreFuture<'_, Schema> {
        Box::pin(self.control.run(SILENCE_MAX, |database, _| schema(database)))
    }

    fn last_note(&self) -> StoreFuture<'_, Option<String>> {
        Box::pin(
            self.control.run(SILENCE_MAX, |database, _| database.state.lock().notices.note_of_any_origin()),
        )
    }

    fn post_loss<'a>(&'a self, cause: &'a str) -> StoreFuture<'a, ()> {
        Box::pin(post_loss(&self.control, cause))
    }

    fn holder(&self) -> StoreFuture<'_, Option<String>> {
        Box::pin(
            self.control.run(SILENCE_MAX, |database, _| Some(format!(": {}", database.state.lock().lock?))),
        )
    }

    fn appoint<'a>(self: Box<Self>) -> StoreFuture<'a, ()>
    where
        Self: 'a,
    {
        *self.store.appointed.lock() = Some(self.control);
        Box::pin(async { Ok(()) })
    }
}

async fn post_loss(control: &Connection, cause: &str) -> Result<(), StoreError> {
    let cause = cause.to_owned();
    let statement = move |database: &Database, _| {
        let state = &mut *database.state.lock();
        state.notices.post_loss(state.home, cause);
    };
    control.run(SILENCE_MAX, statement).await
}

fn schema(database: &Database) -> Schema {
    let state = database.state.lock();
    if let Some(flaw) = &state.flaw {
        return Schema::Unfit(flaw.clone());
    }
    // Only one store can have a disk open, so this reads a copy. Opening that begins the next generation.
    let copy = database.disk.copy("inspected").memory.store();
    let Identity { worker_uuid, boot_generation, journal_seq, register } =
        at_once(copy.open()).expect("nobody else uses the copy").identity;
    let boot_generation @ 1.. = boot_generation - 1 else { return Schema::Unused { is_requested: false } };
    let marks = at_once(copy.recall()).expect("the copy is open").witnesses;
    let mark = marks.iter().find(|it| it.uuid == worker_uuid && it.boot_generation == boot_generation);
    Schema::Used(Used {
        opened_seq: mark.map(|it| it.journal_seq),
        worker_uuid,
        boot_generation,
        journal_seq,
        journal_table: state.home.table,
        awaits_standby: false,
        lacks_triggers: false,
        was_requested: false,
        takes_notices: true,
        register,
    })
}
