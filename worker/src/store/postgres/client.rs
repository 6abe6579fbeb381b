//! The only way by which statements reach PostgreSQL.
//!
//! Their text names the schema `tercet`, and a [`Client`] [puts its store's schema there](SchemaName::apply). It keeps
//! the driver's client to itself, so no statement can miss that. The text for the default schema is neither searched
//! nor copied.

use std::borrow::Cow;
use std::ops::Deref;

use deadpool_postgres::ClientWrapper;
use tokio::task::JoinHandle;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Error, Row, RowStream, SimpleQueryMessage, Statement};

use crate::config::SchemaName;

pub(super) type Params<'a> = &'a [&'a (dyn ToSql + Sync)];

/// A statement in one of the forms that a [`Client`] runs.
pub(super) enum Sql<'a> {
    Text(&'a str),
    Prepared(&'a Statement),
}

pub(super) trait AsSql: Sync {
    fn as_sql(&self) -> Sql<'_>;
}

impl AsSql for str {
    fn as_sql(&self) -> Sql<'_> {
        Sql::Text(self)
    }
}

impl AsSql for String {
    fn as_sql(&self) -> Sql<'_> {
        Sql::Text(self)
    }
}

impl AsSql for Statement {
    fn as_sql(&self) -> Sql<'_> {
        Sql::Prepared(self)
    }
}

#[derive(Debug)]
enum Driver {
    Plain(tokio_postgres::Client),
    Pooled(ClientWrapper),
}

impl Deref for Driver {
    type Target = tokio_postgres::Client;

    fn deref(&self) -> &tokio_postgres::Client {
        match self {
            Self::Plain(client) => client,
            Self::Pooled(client) => client,
        }
    }
}

/// A connection to the store in one schema. Its methods are those of the driver's client.
#[derive(Debug)]
pub(super) struct Client {
    driver: Driver,
    schema: SchemaName,
}

impl Client {
    pub(super) fn new(driver: tokio_postgres::Client, schema: SchemaName) -> Self {
        Self { driver: Driver::Plain(driver), schema }
    }

    /// Makes this the client of a pool, which remembers its prepared statements. Dropping it then aborts `connection`, the
    /// task that drives it, even in the middle of a statement.
    pub(super) fn into_pooled(self, connection: JoinHandle<()>) -> Self {
        let driver = match self.driver {
            Driver::Plain(client) => Driver::Pooled(ClientWrapper::new(client, connection)),
            pooled @ Driver::Pooled(_) => pooled,
        };
        Self { driver, schema: self.schema }
    }

    pub(super) fn schema(&self) -> &SchemaName {
        &self.schema
    }

    pub(super) fn is_closed(&self) -> bool {
        self.driver.is_closed()
    }

    pub(super) async fn prepare(&self, sql: &str) -> Result<Statement, Error> {
        self.driver.prepare(&self.schema.apply(sql)).await
    }

    /// Like [`Self::prepare`], but a pool's client prepares each text only once.
    pub(super) async fn prepare_cached(&self, sql: &str) -> Result<Statement, Error> {
        let sql = self.schema.apply(sql);
        match &self.driver {
            Driver::Plain(client) => client.prepare(&sql).await,
            Driver::Pooled(client) => client.prepare_cached(&sql).await,
        }
    }

    pub(super) async fn batch_execute(&self, sql: &str) -> Result<(), Error> {
        self.driver.batch_execute(&self.schema.apply(sql)).await
    }

    pub(super) async fn simple_query(&self, sql: &str) -> Result<Vec<SimpleQueryMessage>, Error> {
        self.driver.simple_query(&self.schema.apply(sql)).await
    }

    /// Like [`Self::query_opt`] without parameters, but in one round trip.
    pub(super) async fn query_unprepared(&self, sql: &str) -> Result<Option<Row>, Error> {
        self.driver.query_typed_opt(&self.schema.apply(sql), &[]).await
    }

    async fn statement<'a>(&self, sql: Sql<'a>) -> Result<Cow<'a, Statement>, Error> {
        match sql {
            Sql::Text(text) => self.prepare(text).await.map(Cow::Owned),
            Sql::Prepared(statement) => Ok(Cow::Borrowed(statement)),
        }
    }

    pub(super) async fn execute(
        &self,
        sql: &(impl AsSql + ?Sized),
        params: Params<'_>,
    ) -> Result<u64, Error> {
        let statement = self.statement(sql.as_sql()).await?;
        self.driver.execute(&*statement, params).await
    }

    pub(super) async fn query(
        &self,
        sql: &(impl AsSql + ?Sized),
        params: Params<'_>,
    ) -> Result<Vec<Row>, Error> {
        let statement = self.statement(sql.as_sql()).await?;
        self.driver.query(&*statement, params).await
    }

    pub(super) async fn query_one(
        &self,
        sql: &(impl AsSql + ?Sized),
        params: Params<'_>,
    ) -> Result<Row, Error> {
        let statement = self.statement(sql.as_sql()).await?;
        self.driver.query_one(&*statement, params).await
    }

    pub(super) async fn query_opt(
        &self,
        sql: &(impl AsSql + ?Sized),
        params: Params<'_>,
    ) -> Result<Option<Row>, Error> {
        let statement = self.statement(sql.as_sql()).await?;
        self.driver.query_opt(&*statement, params).await
    }

    /// Runs a query whose parameters are numbers, and returns its rows as they arrive.
    pub(super) async fn query_raw<const N: usize>(
        &self,
        sql: &str,
        params: [i64; N],
    ) -> Result<RowStream, Error> {
        let statement = self.prepare(sql).await?;
        self.driver.query_raw(&statement, params).await
    }
}
