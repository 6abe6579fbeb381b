//! Function libraries. All are stored in the key `functions` of [`Database::SCRIPTS`], in the
//! format of FUNCTION DUMP, so that every change to them is atomic.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hashbrown::HashMap;
use parking_lot::Mutex;
use tercet_commands::rdb::{dump_functions, restore_functions};
use tercet_commands::{CommandError, Reply};
use tercet_common::Database;
use tercet_config::Config;
use tercet_coordinator::document::Document;
use tercet_coordinator::{Busy, Coordinator, pools};
use tercet_runner::Failure;
use tercet_scripts::{Flags, Host, Libraries, Library, Limits, LogLevel, Pool, RestorePolicy, Sandbox, Stop};

use super::pace::Pace;
use super::{compile, log};

const DOCUMENT: &str = tercet_core::transactions::names::FUNCTIONS;
/// How long a new library may take to register its functions, as in Redis.
const LOAD_TIME_MAX: Duration = Duration::from_millis(500);

pub struct Function {
    pub(crate) name: String,
    pub(crate) flags: Flags,
    pub(crate) library: Arc<Library>,
    pub(crate) pace: Pace,
}

/// One version of all libraries.
pub struct Catalog {
    pub libraries: Libraries,
    pub dump: Bytes,
    /// The functions of all libraries, by their names in lower case, because FCALL ignores case.
    functions: HashMap<Vec<u8>, Arc<Function>>,
}

impl Catalog {
    fn new(libraries: Libraries) -> Result<Arc<Self>, CommandError> {
        let mut functions = HashMap::new();
        for library in libraries.iter() {
            for info in &library.functions {
                let (name, library) = (info.name.clone(), library.clone());
                let function = Function { name, flags: info.flags, library, pace: Pace::default() };
                if functions.insert(info.name.as_bytes().to_ascii_lowercase(), Arc::new(function)).is_some() {
                    return Err(CommandError::text(format!("ERR Function {} already exists", info.name)));
                }
            }
        }
        let dump = dump_functions(libraries.iter().map(|library| &library.text));
        Ok(Arc::new(Self { libraries, dump, functions }))
    }

    pub(crate) fn find(&self, name: &[u8]) -> Option<Arc<Function>> {
        self.functions.get(&name.to_ascii_lowercase()).cloned()
    }
}

#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
pub struct Functions {
    coordinator: Coordinator,
    sandboxes: Arc<Pool>,
    /// The function libraries in memory. It is `None` before the first use, and with one shard also
    /// while the outcome of a change is unknown.
    #[new(default)]
    catalog: Mutex<Option<Arc<Catalog>>>,
    /// Makes versions reach memory in the order in which they were stored.
    #[new(value = "pools::Pool::new(1, Busy::Definitions)")]
    changing: pools::Pool,
}

impl Functions {
    pub fn cached(&self, name: &[u8]) -> Option<Arc<Function>> {
        self.known()?.find(name)
    }

    pub(crate) fn known(&self) -> Option<Arc<Catalog>> {
        self.catalog.lock().clone()
    }

    pub async fn catalog(&self) -> Result<Arc<Catalog>, Failure> {
        if let Some(catalog) = self.known() {
            return Ok(catalog);
        }
        // The lock is not held while reading: in an outage, clients would time out one by one.
        drop(self.changing.enter_in_time().await?);
        if let Some(catalog) = self.known() {
            return Ok(catalog);
        }
        let document = self.read().await?;
        let _alone = self.changing.enter_in_time().await?;
        match self.known() {
            Some(catalog) => Ok(catalog),
            None => self.install(&document).await,
        }
    }

    /// Has the libraries read again, because a follower may have stored those of its source.
    pub async fn reread(&self) {
        if self.refresh().await.is_err() {
            self.catalog.lock().take();
        }
    }

    /// Reads the stored libraries again and puts them into force, to pick up another frontend's
    /// changes.
    pub async fn refresh(&self) -> Result<(), Failure> {
        let _alone = self.changing.enter_in_time().await?;
        self.install(&self.read().await?).await.map(drop)
    }

    async fn read(&self) -> Result<Document, Failure> {
        Ok(Document::read(&self.coordinator, Database::SCRIPTS, DOCUMENT).await?)
    }

    async fn install(&self, document: &Document) -> Result<Arc<Catalog>, Failure> {
        let catalog = self.open(document).await?;
        Ok(self.catalog.lock().insert(catalog).clone())
    }

    /// Applies `edit` to the stored libraries, again if somebody else changes them meanwhile.
    pub async fn change(&self, edit: impl Fn(&mut Libraries) -> Result<(), String>) -> Result<(), Failure> {
        let _alone = self.changing.enter_in_time().await?;
        loop {
            let document = self.read().await?;
            let mut libraries = self.open(&document).await?.libraries.clone();
            edit(&mut libraries).map_err(CommandError::text)?;
            let catalog = Catalog::new(libraries)?;
            // With several shards, calls must not wait for the document's shard, and a refresh ends any doubt.
            self.catalog.lock().take_if(|_| self.coordinator.shards().is_none());
            if document.replace(&self.coordinator, catalog.dump.clone()).await? {
                *self.catalog.lock() = Some(catalog);
                return Ok(());
            }
        }
    }

    /// Checks a client's library and finds its functions. Stores nothing.
    pub async fn compile(&self, text: &[u8]) -> Result<Library, Failure> {
        self.load(Bytes::copy_from_slice(text), LOAD_TIME_MAX).await
    }

    async fn load(&self, text: Bytes, time_max: Duration) -> Result<Library, Failure> {
        let host = move || Arc::new(Mutex::new(Loading { since: Instant::now(), time_max }));
        compile(&self.sandboxes, move |sandbox| sandbox.load(text, host())).await
    }

    async fn open(&self, document: &Document) -> Result<Arc<Catalog>, Failure> {
        if let Some(known) = self.known().filter(|known| document.bytes.as_ref() == Some(&known.dump)) {
            return Ok(known);
        }
        let texts = document.bytes.as_ref().map(|dump| restore_functions(dump, Config::VALUE_BYTES_CEILING));
        let mut loaded = Vec::new();
        for text in texts.transpose().map_err(CommandError::text)?.unwrap_or_default() {
            // It has loaded in time once. A busy machine must not make it disappear.
            loaded.push(self.load(text, Duration::MAX).await?);
        }
        let mut libraries = Libraries::default();
        libraries.restore(loaded, RestorePolicy::Flush).map_err(CommandError::text)?;
        Ok(Catalog::new(libraries)?)
    }
}

/// Checks a library as FUNCTION LOAD does, but on this thread and without a cluster. The error is Redis's text.
pub fn check_library(text: Bytes) -> Result<(), String> {
    let mut sandbox = Sandbox::new(Limits::default()).map_err(|error| error.to_string())?;
    sandbox
        .load(text, Arc::new(Mutex::new(Loading { since: Instant::now(), time_max: LOAD_TIME_MAX })))
        .map(drop)
}

/// The host of a library while it registers its functions, when it cannot call commands.
struct Loading {
    since: Instant,
    time_max: Duration,
}

impl Host for Loading {
    fn call(&mut self, _: Vec<Bytes>) -> Result<Reply, Stop> {
        Err(Stop::Host)
    }

    fn may_call(&mut self, _: &[Bytes]) -> Option<bool> {
        None
    }

    fn log(&mut self, level: LogLevel, text: &[u8]) {
        log(level, text);
    }

    fn interrupted(&mut self) -> Option<Stop> {
        (self.since.elapsed() > self.time_max).then_some(Stop::Host)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn commands_are_refused_behind_a_change_that_does_not_end() {
        let functions = Functions::new(
            Coordinator::new(tercet_coordinator::memory::MemoryEngine::new()),
            Arc::new(Pool::new(Limits::TRIAL)),
        );
        let _endless = functions.changing.enter().await;
        for refused in [
            functions.change(|_| Ok(())).await,
            functions.refresh().await,
            functions.catalog().await.map(drop),
        ] {
            assert_matches!(refused, Err(Failure::Op(tercet_coordinator::OpError::Busy(Busy::Definitions))));
        }
    }
}
