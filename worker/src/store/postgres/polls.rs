//! Repeats queries with little traffic. Managed databases charge for the bytes that they send, and a standby asks the
//! same questions all month. So each query is prepared once, and its answer is sent only if it has changed.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_postgres::{Row, Statement};

use super::super::StoreError;
use super::client::Client;
use super::connect::within;

/// The prepared form and the latest answer of each query, by its text. It belongs to one connection.
#[derive(Default)]
pub(super) struct Polls(Mutex<HashMap<String, (Statement, Arc<Row>)>>);

impl Polls {
    /// Runs a query that returns exactly one row, and returns that row.
    pub(super) async fn ask(
        &self,
        client: &Client,
        sql: &str,
        timeout: Duration,
    ) -> Result<Arc<Row>, StoreError> {
        let known = self.0.lock().get(sql).cloned();
        let (statement, latest) = match known {
            Some((statement, latest)) => (statement, Some(latest)),
            None => (within(timeout, client.prepare(&unless_unchanged(sql))).await?, None),
        };
        let digest: Option<i64> = latest.as_ref().map(|row| row.get("digest"));
        let changed = within(timeout, client.query_opt(&statement, &[&digest])).await?;
        let answer = changed.map(Arc::new).or(latest);
        let answer = answer.ok_or_else(|| StoreError::Failed("a query has returned no row".to_owned()))?;
        self.0.lock().insert(sql.to_owned(), (statement, answer.clone()));
        Ok(answer)
    }
}

/// Wraps a query so that it returns its row with a digest, unless that digest is `$1`.
fn unless_unchanged(sql: &str) -> String {
    format!(
        "WITH answer AS MATERIALIZED ({sql}) SELECT answer.*, digest \
         FROM answer, hashtextextended(answer::text COLLATE \"C\", 0) AS digest WHERE digest IS DISTINCT FROM $1::bigint"
    )
}
