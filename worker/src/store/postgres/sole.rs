//! Makes PostgreSQL the database of a [sole](crate::sole) worker.

use super::super::{Applicant, Login, Schema, SoleStore, StoreFuture};
use super::PostgresStore;
use super::candidate::Candidate;
use crate::config::{Config, SchemaName};

/// How long the connection that holds the lock may be silent, for the simulation to go by.
#[cfg(feature = "testing")]
pub const SILENCE_MAX: std::time::Duration = super::connect::SILENCE_MAX;

impl SoleStore for PostgresStore {
    fn name(&self) -> String {
        self.name()
    }

    fn schema_name(&self) -> SchemaName {
        self.target.schema.clone()
    }

    fn applicant(&self) -> StoreFuture<'_, Box<dyn Applicant + '_>> {
        Box::pin(
            async move { Ok(Box::new(Applying { store: self, candidate: self.candidate().await? }) as _) },
        )
    }

    fn set_bytes_max(&self, bytes_max: u64) {
        *self.target.next_bytes_max.lock() = Some(bytes_max);
    }

    fn fit(&self, config: Config) -> Config {
        self.fit(config)
    }

    fn journal_table(&self) -> Option<u32> {
        self.journal_table()
    }

    fn publish<'a>(&'a self, note: &'a str) -> StoreFuture<'a, ()> {
        Box::pin(self.publish(note))
    }

    fn post_loss<'a>(&'a self, cause: &'a str) -> StoreFuture<'a, ()> {
        Box::pin(self.post_loss(cause))
    }

    fn damage(&self) -> Option<String> {
        self.damage()
    }
}

struct Applying<'a> {
    store: &'a PostgresStore,
    candidate: Candidate,
}

impl Applicant for Applying<'_> {
    fn login(&self) -> Login {
        self.candidate.login.clone()
    }

    fn try_lock(&self) -> StoreFuture<'_, (bool, Option<String>)> {
        Box::pin(self.candidate.try_lock())
    }

    fn schema(&self) -> StoreFuture<'_, Schema> {
        Box::pin(self.candidate.schema())
    }

    fn ways_out(&self) -> StoreFuture<'_, String> {
        Box::pin(self.candidate.ways_out())
    }

    fn last_note(&self) -> StoreFuture<'_, Option<String>> {
        Box::pin(self.candidate.last_note())
    }

    fn post_loss<'a>(&'a self, cause: &'a str) -> StoreFuture<'a, ()> {
        Box::pin(self.candidate.post_loss(cause))
    }

    fn holder(&self) -> StoreFuture<'_, Option<String>> {
        Box::pin(self.store.holder(&self.candidate))
    }

    fn appoint<'a>(self: Box<Self>) -> StoreFuture<'a, ()>
    where
        Self: 'a,
    {
        Box::pin(self.store.appoint(self.candidate))
    }
}
