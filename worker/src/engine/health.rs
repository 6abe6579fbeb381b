//! Watches the engine's calls to the database, and derives the symptoms that the worker's heartbeats report.

use parking_lot::Mutex;
use tercet_monitoring::symptom::{BackgroundWork, Name, Symptom};

use super::Engine;
use super::work::Work;
use crate::store::{CommitOutcome, StoreError};

#[derive(Default)]
pub(super) struct Health {
    pub(super) writes: Mutex<Work>,
    pub(super) reads: Mutex<Work>,
    pub(super) background: BackgroundWork,
    /// Why the last attempt to reopen the store has failed, while it is closed.
    pub(super) reopening: Mutex<Option<StoreError>>,
}

pub(super) trait StoreCallResult {
    fn error(&self) -> Option<&StoreError>;
}

impl StoreCallResult for CommitOutcome {
    fn error(&self) -> Option<&StoreError> {
        if let Self::Aborted(error) | Self::Unknown(error) = self { Some(error) } else { None }
    }
}

impl<T> StoreCallResult for Result<T, StoreError> {
    fn error(&self) -> Option<&StoreError> {
        self.as_ref().err()
    }
}

impl Engine {
    /// Awaits a call to the store, and records its start, end and any error in `work`, so that failing or hanging calls
    /// are reported. Not cancel-safe.
    pub(super) async fn watched<T: StoreCallResult>(
        &self,
        work: &Mutex<Work>,
        call: impl Future<Output = T>,
    ) -> T {
        let began = self.started.elapsed();
        work.lock().begin(began);
        let outcome = call.await;
        work.lock().end(began, outcome.error(), self.started.elapsed());
        outcome
    }

    /// Returns the database's symptoms, and whether it is failing so badly that frontends should leave this worker out
    /// where they can.
    pub(crate) fn examine(&self) -> (Vec<Symptom>, bool) {
        let (mut symptoms, now) = (self.store.symptoms(), self.started.elapsed());
        let mut work_fails =
            symptoms.iter().any(|it| matches!(it.name, Name::TableLocked | Name::DurabilityOff));
        for (what, work) in [("writes", &self.health.writes), ("reads", &self.health.reads)] {
            let work = work.lock();
            work_fails |= work.fails(now);
            symptoms.extend(
                work.trouble(now).map(|it| Symptom::new(Name::DatabaseFailing, format!("its {what} {it}"))),
            );
        }
        symptoms.extend(self.room_symptoms());
        symptoms.extend(self.health.background.symptoms(self.started + now));
        (symptoms, work_fails)
    }

    pub(crate) fn reopening_error(&self) -> Option<StoreError> {
        self.health.reopening.lock().clone()
    }

    /// Waits until the disk has become short of space, which must be reported before the next regular heartbeat. See
    /// [`crate::store::Store::ran_short`].
    pub(crate) async fn ran_short(&self) {
        self.store.ran_short().await;
    }
}
