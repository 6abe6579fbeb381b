//! Finds out how a start would go, for `tercet doctor serve` and before a change of the URL. It takes no lock, and changes nothing.

use tercet_config::Config;
use tercet_frontend::Standing;
use tercet_maxmemory::size_limit::{self, DatabaseRoom};
use tercet_worker::sole::{Preview, Sole};
use tercet_worker::store::{Fullness, GuestInspection, StoreError, inspect_as_guest};
use tercet_worker::{RunError, SchemaName};

use super::limits;
use super::note::{Environment, Note};

pub struct Forecast {
    pub start: Start,
    /// Whether some process has served a store in this schema before.
    pub has_store: bool,
    /// The limit on the schema's bytes that would apply.
    pub bytes_max: u64,
    /// The frontend's settings, with the values that the store keeps.
    config: Config,
    /// Its refusals have been moved to `start`.
    pub database: GuestInspection,
}

pub enum Start {
    Serves,
    /// Another process holds the lock. `holder` describes it for the end of a sentence. With an `unmet_demand`, the new
    /// process would forward no clients.
    StandsBy {
        holder: String,
        unmet_demand: Option<&'static str>,
    },
    /// The process would exit or wait, for each of these reasons.
    Fails(Vec<String>),
}

impl Forecast {
    /// Fails if the database cannot be looked at. `bytes_max` is the setting `database-bytes-max`, unless it is left out.
    pub async fn make(
        mut config: Config,
        worker: &tercet_worker::Config,
        bytes_max: Option<u64>,
    ) -> Result<Self, StoreError> {
        let preview = Box::pin(async { Sole::new(worker, None)?.preview().await }).await;
        let note = preview.as_ref().ok().and_then(|preview| Note::parse(preview.note.as_deref()?));
        let former = note.as_ref().and_then(|note| note.settings.as_ref());
        let predecessors = former.map_or_default(|former| former.predecessors.clone());
        let (_, bytes_max) = limits(bytes_max, former, &predecessors);
        let mut database = Box::pin(inspect_as_guest(worker, bytes_max)).await?;

        let explain = |error: RunError| explain(error, &worker.schema);
        let mut reasons = Vec::from_iter(database.refusals.drain(..).map(|error| explain(error.into())));
        let start = preview.map_err(explain).and_then(|it| judge(it, note.as_ref(), &mut config, worker));
        let start = match start {
            Ok(start) if reasons.is_empty() => start,
            start => {
                let further = start.err().filter(|reason| !reasons.contains(reason));
                reasons.extend(further);
                Start::Fails(reasons)
            }
        };
        Ok(Self { start, has_store: note.is_some(), bytes_max, config, database })
    }

    /// Returns the limits that a store of this `fullness` would put on its keys. It does not know of CONFIG SET.
    pub fn size_limit(&self, Fullness { report, .. }: &Fullness) -> size_limit::Settings {
        let room = DatabaseRoom {
            bytes_max: report.data_bytes_max.cast_signed(),
            cache_bytes_max: report.cache_bytes_max.cast_signed(),
        };
        size_limit::Settings {
            bytes_max: i64::try_from(self.config.dataset_bytes_max).unwrap_or(i64::MAX),
            policy: self.config.eviction_policy,
            database: Some(room),
            version: 0,
        }
    }
}

/// Compares the settings with those in the latest holder's `note`, and completes `config` with the kept ones.
fn judge(
    Preview { holder, login, .. }: Preview,
    note: Option<&Note>,
    config: &mut Config,
    worker: &tercet_worker::Config,
) -> Result<Start, String> {
    let mut unmet_demand = None;
    if let Some(note) = note {
        note.check(&Environment::new(worker, &login)).map_err(|refusal| refusal.to_string())?;
        // Only the serving process could tell whether the store knows the password.
        match note.terms().map(|terms| terms.judge(config, true)) {
            None => {}
            Some(Standing::Ready(completed)) => *config = *completed,
            Some(Standing::Stricter(demand)) => unmet_demand = Some(demand),
            Some(Standing::Refused(left_out)) => return Err(left_out.to_string()),
        }
    }
    Ok(holder.map_or(Start::Serves, |holder| Start::StandsBy { holder, unmet_demand }))
}

/// Returns the words with which a start would report this error.
fn explain(error: RunError, schema: &SchemaName) -> String {
    match error {
        RunError::Store(StoreError::Broken(cause)) => {
            RunError::Damaged { schema: schema.clone(), cause: cause.text }.to_string()
        }
        RunError::Store(error) => error.to_string(),
        error => error.to_string(),
    }
}
