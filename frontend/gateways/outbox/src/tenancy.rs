//! Reads, writes and renews the claim by which a store holds its outbox.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tercet_home::{Claimant, Denial, RENEWAL_INTERVAL};
use tercet_session::gateway::Gateway;
use tokio::time::Instant;

use crate::claim::{Applicant, name_of_schema};
use crate::{Connection, Location, Reader};

/// Returns the store as it may claim a place whose claim has just been read.
pub type Claimants = Box<dyn Fn() -> BoxFuture<'static, Result<Claimant, Denial>> + Send + Sync>;

/// One relay's hold on the outbox.
pub(crate) struct Tenancy {
    gateway: Arc<Gateway>,
    claimants: Claimants,
    schema: Option<String>,
    /// Whether this is the first shard's relay. The others read the claim only when the outbox has turned them away.
    renews: bool,
    /// The row that names this store, and the time at which it was last seen.
    held: Option<(Reader, Instant)>,
    was_refused: bool,
}

impl Tenancy {
    pub(crate) fn new(
        gateway: Arc<Gateway>,
        claimants: Claimants,
        schema: Option<&str>,
        renews: bool,
    ) -> Self {
        Self { gateway, claimants, schema: schema.map(str::to_owned), renews, held: None, was_refused: false }
    }

    /// Makes the next [`Self::hold`] read the claim.
    pub(crate) fn doubt(&mut self) {
        self.held = None;
    }

    /// Forgets a refusal, because a second site may come to own the outbox.
    pub(crate) fn forget_refusal(&mut self) {
        self.was_refused = false;
    }

    /// Returns the name under which the store may read the outbox. It claims the outbox or renews the claim if that is due.
    pub(crate) async fn hold(
        &mut self,
        connection: &mut dyn Connection,
    ) -> Result<Result<String, Denial>, String> {
        if let Some((reader, seen_at)) = &self.held
            && (!self.renews || seen_at.elapsed() < RENEWAL_INTERVAL)
        {
            return Ok(Ok(reader.name.clone()));
        }
        let (found, location) = connection.reader().await?;
        let mut decision = self.decide(found.as_ref(), location).await;
        if let Ok(reader) = &decision
            && found.as_ref() != Some(reader)
            && !connection.set_reader(found.as_ref(), reader).await?
        {
            decision = Err(Denial::Undecided);
        }
        // A renewal that fails takes nothing away.
        if decision == Err(Denial::Undecided) {
            let held = self.held.as_ref().map(|(reader, _)| reader.name.clone());
            let own_name = self.schema.as_deref().map(name_of_schema).or(held);
            decision = found.filter(|found| Some(&found.name) == own_name.as_ref()).ok_or(Denial::Undecided);
        }
        if decision != Err(Denial::Undecided) {
            self.was_refused = decision.is_err();
        }
        self.held = decision.clone().ok().map(|reader| (reader, Instant::now()));
        Ok(decision.map(|reader| reader.name))
    }

    async fn decide(&self, found: Option<&Reader>, location: Location) -> Result<Reader, Denial> {
        let (claimant, schema) = ((self.claimants)().await?, self.schema.as_deref());
        let mut applicant = Applicant { claimant, schema, predecessor: None, was_refused: self.was_refused };
        match applicant.decide(found, location) {
            // A cluster with shards has no second sites.
            Err(Denial::Refused(_)) if self.gateway.coordinator.shards().is_none() => {
                let predecessor = self.gateway.replication().predecessor().await;
                applicant.predecessor = predecessor.map_err(|_| Denial::Undecided)?;
                applicant.decide(found, location)
            }
            decision => decision,
        }
    }

    /// Writes the claim again as it is, which makes all earlier deletions durable.
    pub(crate) async fn flush(&self, connection: &mut dyn Connection) -> Result<(), String> {
        match &self.held {
            Some((reader, _)) if connection.set_reader(Some(reader), reader).await? => Ok(()),
            _ => Err("the outbox has got another reader".to_owned()),
        }
    }
}
