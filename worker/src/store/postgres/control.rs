//! Statements on the control connection: test commits, promises, leases, the ring register and the
//! identity.

use std::time::{Duration, Instant};

use tercet_common::{PartitionId, Promise, Term};
use tokio_postgres::Statement;
use tokio_postgres::types::ToSql;

use super::super::{RingRegister, StoreError};
use super::client::Client;
use super::columns::{PartitionColumns, signed};
use super::commit::{Failure, Part, committing, together};
use super::connect::within;
use super::fence::{TABLES_CHANGED, is_not_replaced};
use super::journal::JournalRow;
use super::{Session, monitor, notice};

/// The statements of the control connection. They are prepared once, so that storing a promise costs only one round
/// trip.
pub(super) struct ControlStatements {
    prove: Statement,
    pub(super) look: Statement,
    raise: Statement,
    keep_register: Statement,
    renew: Statement,
}

/// Adds a journal row, so that the change advances the journal seq.
fn with_journal_row(part: Part) -> String {
    together(&[Part::journal(), part])
}

/// Returns the statement of a test commit. It returns the cause of a recent loss of writes or NULL, and no row at all if
/// the tables have been emptied or replaced.
fn prove() -> String {
    format!(
        "INSERT INTO tercet.proof AS p (commits) SELECT 1 WHERE {} \
         ON CONFLICT (one) DO UPDATE SET commits = p.commits + 1, proved_at = now() RETURNING {}",
        is_not_replaced!(),
        notice::recent_loss()
    )
}

impl ControlStatements {
    /// Returns the statements of a session. Fails if its database is only examined.
    pub(super) fn of(session: &Session) -> Result<&Self, StoreError> {
        let statements = session.statements.as_ref();
        statements.ok_or_else(|| StoreError::Refused("the database is open for reading only".to_owned()))
    }

    pub(super) async fn prepare(client: &Client) -> Result<Self, tokio_postgres::Error> {
        const KEEP_REGISTER: &str = "UPDATE tercet.identity SET \
             register_promised = ROW($1::bigint, $2::bigint)::tercet.term, \
             register_accepted = ROW($3::bigint, $4::bigint)::tercet.term, ring_epoch = $5::bigint, ring = $6::bytea";
        const RENEW: &str =
            "UPDATE tercet.identity SET worker_uuid = gen_random_uuid() RETURNING worker_uuid::text";
        let register = Part { name: "register", sql: KEEP_REGISTER.to_owned(), params: 6 };
        Ok(Self {
            prove: client.prepare(&prove()).await?,
            look: client.prepare(&monitor::look()).await?,
            raise: client.prepare(&with_journal_row(Part::raised())).await?,
            keep_register: client.prepare(&with_journal_row(register)).await?,
            renew: client.prepare(RENEW).await?,
        })
    }
}

pub(super) async fn probe_commit(session: &Session) -> Result<(), StoreError> {
    let ControlStatements { look, prove, .. } = ControlStatements::of(session)?;
    let looked = on_control(session, session.control.query_one(look, &[])).await;
    if let Some(row) = session.monitor.background.note("looking at PostgreSQL's locks and settings", looked) {
        session.monitor.see(&row, Instant::now());
        if let Some(reason) = monitor::reason_to_reopen(&row) {
            session.lost.lose(reason);
        }
    }
    session.lost.check()?;
    match on_control(session, session.control.query_opt(prove, &[])).await? {
        Some(proved) => session.monitor.see_loss(proved.get(0)),
        None => session.lost.lose(TABLES_CHANGED),
    }
    session.lost.check()
}

pub(super) async fn keep_promises(
    session: &Session,
    promises: &[(PartitionId, Promise)],
) -> Result<(), StoreError> {
    let raised = PartitionColumns::new(promises, &[])?;
    journaled(session, &ControlStatements::of(session)?.raise, raised.params()).await
}

pub(super) async fn keep_register(session: &Session, register: &RingRegister) -> Result<(), StoreError> {
    let numbers = |term: Term| Ok::<_, StoreError>([signed(term.n)?, signed(term.incarnation.0)?]);
    let ([promised_n, promised_by], [accepted_n, accepted_by]) =
        (numbers(register.promised)?, numbers(register.accepted)?);
    let epoch = register.ring.as_ref().map(|ring| signed(ring.0.0)).transpose()?;
    let ring = register.ring.as_ref().map(|ring| ring.1.as_slice());
    let params: Vec<&(dyn ToSql + Sync)> =
        vec![&promised_n, &promised_by, &accepted_n, &accepted_by, &epoch, &ring];
    journaled(session, &ControlStatements::of(session)?.keep_register, params).await
}

/// Stores the length of read leases durably. Most clusters never do that, so the statement is not prepared ahead.
pub(super) async fn keep_lease(session: &Session, length: Duration) -> Result<(), StoreError> {
    const KEEP_LEASE: &str = "UPDATE tercet.identity SET lease_micros = $1::bigint";
    let sql = with_journal_row(Part { name: "lease", sql: KEEP_LEASE.to_owned(), params: 1 });
    let statement = on_control(session, session.control.prepare(&sql)).await?;
    journaled(session, &statement, vec![&signed(length.as_micros() as u64)?]).await
}

/// Gives the worker's data a new uuid, and returns it. After an error other than a clean abort, only reopening the
/// store shows which uuid the database has.
pub(super) async fn renew_identity(session: &Session) -> Result<String, StoreError> {
    session.lost.check()?;
    match committing(session, session.control.query_one(&ControlStatements::of(session)?.renew, &[])).await {
        Ok(row) => Ok(row.get(0)),
        Err(Failure::Aborted(error) | Failure::Unknown(error)) => Err(error),
    }
}

/// Runs a statement built by [`with_journal_row`] on the control connection, with a journal row that names no keys.
/// `rest` are the parameters that follow the journal row's.
async fn journaled(
    session: &Session,
    statement: &Statement,
    rest: Vec<&(dyn ToSql + Sync)>,
) -> Result<(), StoreError> {
    session.lost.check()?;
    let flight = session.journal.begin(Default::default())?;
    let journal = JournalRow::new(&flight, Vec::new(), Vec::new());
    let mut params = journal.params();
    params.extend(rest);
    match committing(session, session.control.execute(statement, &params)).await {
        Ok(_) => {
            flight.committed();
            Ok(())
        }
        Err(Failure::Aborted(error)) => {
            flight.aborted();
            Err(error)
        }
        Err(Failure::Unknown(error)) => Err(error),
    }
}

/// Awaits one statement on the control connection. If it times out or the connection breaks, the store is lost, since
/// the connection cannot be relied on.
async fn on_control<T>(
    session: &Session,
    statement: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, StoreError> {
    let result = within(session.timeout, statement).await;
    if let Err(error @ (StoreError::Timeout(_) | StoreError::Unreachable(_))) = &result {
        session.lost.lose(&error.to_string());
    }
    result
}
