//! Opens the database of a stopped worker for reading alone, so that `tercet recover` can say what it would do.
//!
//! [`Store::open`] would migrate it, begin a boot generation and apply the redo log. Here the log's rows go to
//! the memtable instead, and no connection may write.

use std::path::PathBuf;
use std::time::Duration;

use tercet_common::{PartitionId, UnixMillis, WorkerId};

use super::super::{Loaded, Store, StoreError};
use super::checks::{self, DataOwner};
use super::client::Client;
use super::connect::{Role, set_up, within};
use super::conninfo::Conninfo;
use super::polls::Polls;
use super::schema::{self, State};
use super::{Control, Opened, PostgresStore, Session, claim, digest, open, redo};
use crate::Config;

/// The oldest schema version that can be examined. It is that of release 0.4, which has every column that is read.
const SCHEMA_VERSION_MIN: i32 = 16;

pub struct Examined {
    /// A read-only store over the database. It keeps workers out of the database, and refuses writes until
    /// [`Store::open`].
    pub store: Box<dyn Store>,
    pub worker: WorkerId,
    pub cluster_id: String,
    pub loaded: Loaded,
    /// The worker's last test commit, by its database's clock.
    pub last_ran: Option<UnixMillis>,
    /// The server's data directory, if it is on this machine and can be found. [`Store::usage`] then has its disk.
    pub data_directory: Option<PathBuf>,
}

/// Opens a stopped worker's database for reading only. Fails while a worker uses it, and returns `None` if none ever
/// has. The ids in `config` are ignored: the database says whose it is.
pub async fn examine(config: &Config) -> Result<Option<Examined>, StoreError> {
    const LAST_RAN: &str = "SELECT (extract(epoch FROM max(proved_at)) * 1000)::bigint FROM tercet.proof";
    let mut store = PostgresStore::new(config)?;
    let timeout = store.target.timeout();
    let Control { client, driver, lost } = store.connect().await?;
    open::lock(&client, &store.target).await?;
    claim::check(&client, timeout).await?;
    match schema::inspect(&client, &Polls::default(), timeout).await?.state {
        State::Whole => {}
        State::Vacant => return Ok(None),
        State::Unfit(flaw) => return Err(flaw.in_cluster(&client, timeout).await),
    }
    let Some(owner) = owner(&client, timeout).await? else { return Ok(None) };
    checks::database(&client, &owner, timeout).await?;
    let worker =
        WorkerId::new(&owner.worker_id).map_err(|error| StoreError::Broken(error.to_string().into()))?;
    let cluster_id = owner.cluster_id.clone();
    store.owner = owner;
    store.target.data = store.target.data.take().or_else(|| directory_behind_socket(store.target.conninfo()));

    within(timeout, set_up(&client, Role::Reader, &store.target)).await?;
    let last_ran =
        within(timeout, client.query_one(LAST_RAN, &[])).await?.get::<_, Option<_>>(0).map(UnixMillis);
    let (loaded, journal_state, applied) = open::load(&client, timeout).await?;
    let session = store.begin_session(client, lost, &loaded, journal_state, None).await?;
    session.writers.close();
    fill_memtable(&session, &applied).await?;
    let data_directory = session.data_directory.clone();
    *store.opened.write() =
        Some(Opened { session, control_driver: driver, maintenance: tokio::spawn(async {}) });
    Ok(Some(Examined { store: Box::new(store), worker, cluster_id, loaded, last_ran, data_directory }))
}

/// Rebuilds a database that [`examine`] has found [broken](StoreError::Broken), as a start of its worker would.
/// The database must still say whose it is, because the ids in `config` do not count.
pub async fn rebuild_records(config: &Config) -> Result<(), StoreError> {
    let mut store = PostgresStore::new(config)?;
    let timeout = store.target.timeout();
    let Control { client, lost, .. } = store.connect().await?;
    let Some(owner) = owner(&client, timeout).await? else { return Ok(()) };
    checks::database(&client, &owner, timeout).await?;
    lost.close();
    drop(client);
    store.owner = owner;
    // One opening finds the damage, and the next one rebuilds.
    let opened = match store.open().await {
        Err(StoreError::Broken(_)) => store.open().await,
        opened => opened,
    };
    store.close().await;
    opened.map(drop)
}

/// The data directory of a server on this machine, for a role that may not ask for it. PostgreSQL writes it into the
/// second line of its socket's lock file, which root and the server's own user can read.
fn directory_behind_socket(conninfo: &Conninfo) -> Option<PathBuf> {
    let [endpoint] = &conninfo.endpoints[..] else { return None };
    let lock = std::fs::read_to_string(endpoint.socket()?.with_added_extension("lock")).ok()?;
    lock.lines().nth(1).map(PathBuf::from)
}

async fn owner(client: &Client, timeout: Duration) -> Result<Option<DataOwner>, StoreError> {
    const HAS_TABLES: &str = "SELECT to_regclass('tercet.identity') IS NOT NULL";
    const OWNER: &str = "SELECT worker_id, cluster_id, (SELECT coalesce(max(version), 0) FROM tercet.schema_history) \
         FROM tercet.identity";
    if !within(timeout, client.query_one(HAS_TABLES, &[])).await?.get::<_, bool>(0) {
        return Ok(None);
    }
    let row = within(timeout, client.query_opt(OWNER, &[])).await?;
    let row = row.ok_or_else(|| StoreError::Broken("it does not say whose it is".into()))?;
    if row.get::<_, i32>(2) < SCHEMA_VERSION_MIN {
        return Err(StoreError::Refused(
            "the database is from before release 0.4: start its worker once without frontends, which migrates it".to_owned(),
        ));
    }
    Ok(Some(DataOwner { worker_id: row.get(0), cluster_id: row.get(1) }))
}

/// Loads the redo log's rows into the memtable without applying them. Reads prefer the memtable, so it gets only the
/// rows that no direct write to the table has overtaken.
async fn fill_memtable(session: &Session, applied: &[u64]) -> Result<(), StoreError> {
    let log = redo::read(&session.control, applied, session.timeout).await?;
    let mut newer = Vec::new();
    for partition in PartitionId::all() {
        let rows = log.all_of(&[partition]);
        let hashes = Vec::from_iter(rows.iter().map(|(place, _)| place.1));
        let stored = digest::look(session, partition, &hashes).await?;
        newer.extend(rows.into_iter().filter(|(place, row)| {
            let found = stored.binary_search_by_key(&place.1, |entry| entry.hash);
            !found.is_ok_and(|at| stored[at].ballot >= row.ballot)
        }));
    }
    session.redo.logged(0, newer, 0);
    Ok(())
}
