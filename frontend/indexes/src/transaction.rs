//! A search inside MULTI or a script. The transaction holds database 0 exclusively from then on, since any
//! other write before its commit could change what the search should have found.

use std::sync::Arc;

use tercet_commands::{Call, CommandError, KeyUse, Reply};
use tercet_common::{Database, Key};
use tercet_coordinator::{Loading, OpError};
use tercet_core::transactions::names;
use tercet_runner::Failure;
use tercet_runner::program::{Halt, Scope};
use tercet_search::{Query, Request};
use tokio::time::{Instant, sleep};

use crate::Command;
use crate::catalog::Catalog;
use crate::command::RETRY_AFTER;
use crate::live::OUTDATED;
use crate::search::{Limit, key, within_headroom};

impl Command {
    /// Waits, before a transaction begins, until the index of this query is built or `deadline` has passed.
    /// The build cannot go on during the transaction. Failures are ignored here, because the transaction will
    /// report them.
    pub async fn await_index(&self, deadline: Instant) {
        while let Request::Query { index, query } = &self.request
            && self.indexes.coordinator.shards().is_none()
            && let Ok(catalog) = self.indexes.confirm().await
            && let Ok((live, _)) = self.open(&catalog, index).await
            && live.answering(query).catch_up(deadline).await.err() == Some(OUTDATED)
            && Instant::now() < deadline
        {
            sleep(RETRY_AFTER).await;
        }
    }

    /// Runs this search inside a transaction or script, where it sees the transaction's own writes. An error
    /// of the command itself is returned as an error reply, and does not halt the transaction.
    pub fn run_in(&self, scope: &Scope) -> Result<Reply, Halt> {
        let outcome = match &self.request {
            _ if self.indexes.coordinator.shards().is_some() => Err(refusal("with several shards")),
            Request::Query { index, query } => self.query_in(scope, index, query),
            _ => Err(refusal("that is no query")),
        };
        match outcome {
            Err(Halt::Failed(Failure::Command(error))) => Ok(Reply::Error(error.line())),
            outcome => outcome,
        }
    }

    /// Returns the catalog of indexes as a transaction sees it. If a flush in the transaction has
    /// locked the catalog, it is taken from the draft, because a plain read would wait for that
    /// lock.
    fn catalog_in(&self, scope: &Scope) -> Result<Arc<Catalog>, Halt> {
        if !scope.draft().keys().contains(&names::indexes()) {
            return Ok(scope.wait(self.indexes.confirm())??);
        }
        let stored = scope.draft().look_at(&names::indexes())?.and_then(|entry| entry.value.string());
        Ok(Arc::new(Catalog::decode(&stored.unwrap_or_default())?))
    }

    fn query_in(&self, scope: &Scope, name: &[u8], query: &Query) -> Result<Reply, Halt> {
        scope.draft().change_databases(&[Database::ZERO.into()], async |_| ()).ok_or(Halt::NeedsThread)?;
        let began = Instant::now();
        let catalog = self.catalog_in(scope)?;
        let (live, mut index) = scope.wait(async {
            let (live, _) = self.open(&catalog, name).await?;
            let deadline = Instant::now() + self.indexes.config.request_timeout;
            loop {
                let answering = live.answering(query);
                if answering.is_building().await {
                    return Err(Failure::from(OpError::Loading(Loading::Index)));
                }
                let caught_up = answering.catch_up(deadline).await;
                // A predecessor ends when its successor is built.
                if caught_up.is_ok() || Arc::ptr_eq(&answering, &live.answering(query)) {
                    return Ok((live, caught_up?.0));
                }
            }
        })??;
        // All clients of the database are waiting.
        let (mut draft, limit) = (scope.draft(), Limit::new(query, self.indexes.config.request_timeout));
        if draft.outside_number(Database::ZERO) != Database::ZERO {
            return Err(refusal("after SWAPDB"));
        }
        let now = draft.now();
        let written = draft.changed().map(|(key, _)| key).filter(|key| live.capture.covers(key));
        let written: Vec<Key> = written.cloned().collect();
        let mut found = draft.with_pages(|draft| {
            for key in &written {
                match draft.look_at(key)?.and_then(|entry| {
                    index.definition().document(key.as_bytes(), &entry.value, entry.expires_at, now)
                }) {
                    Some(document) => index.insert(key.as_bytes(), &document),
                    None => index.remove(key.as_bytes()),
                }
            }
            // It needs no admission, since only one transaction at a time holds the database.
            let bytes_max = within_headroom(self.indexes.config.memory.query_bytes, &live.coordinator);
            index.search(query, now, bytes_max, &mut || limit.is_reached())
        })?;
        drop(draft);
        let wanted = Vec::from_iter(found.wanted().iter().cloned().map(key));
        let mut lock = Call::new(wanted.iter().cloned().map(KeyUse::read), |_| Ok(Reply::OK));
        if let refused @ Reply::Error(_) = scope.call(&mut lock)? {
            return Ok(refused);
        }
        for (at, key) in wanted.iter().enumerate() {
            limit.check()?;
            let entry = scope.draft().look_at(key)?.ok_or(OUTDATED)?;
            scope.draft().with_pages(|_| found.supply(at, &entry.value))?;
        }
        let answer = found.finish(self.client.is_resp3(), &mut || limit.is_reached())?;
        let (reply, confirm) = self.reply(live, answer, began)?;
        scope.draft().defer(confirm);
        Ok(reply)
    }
}

fn refusal(case: &str) -> Halt {
    CommandError::text(format!("ERR a transaction or script cannot run a search command {case}")).into()
}
