//! Lua scripts and functions: where they are stored, which of them are running, and the sandboxes that they run in.
//!
//! The interpreter is the crate `tercet_scripts`, and the transaction around a run is [`tercet_runner::program`]. The
//! commands, and the host that serves `redis.call`, need a session, so they are in that crate's `command/scripting`.

mod confinement;
mod functions;
mod pace;
mod running;
mod scripts;

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tercet_admission::Budget;
use tercet_commands::{CodeSource, CommandError, Reply};
use tercet_common::memory::MemoryLimits;
use tercet_coordinator::Coordinator;
use tercet_runner::{Failure, Pending, atomic};
use tercet_scripts::{Flags, Host, Limits, LogLevel, Pool, Sandbox, ScriptOutcome};
use tercet_table::{Entry, Form};

pub use self::confinement::Confinement;
pub use self::functions::{Catalog, Function, Functions, check_library};
pub use self::pace::Pace;
pub use self::running::{Kind, Registration, Run, Running};
pub use self::scripts::{FLUSH_MARK, Scripts, Stored, Storing};

const LOGGED_BYTES_MAX: usize = 4 * 1024;
const NO_SANDBOX: &str = "ERR not enough memory for a Lua interpreter";

/// A gateway's state for scripting. Scripts and functions that are stored in the cluster are read on first
/// use.
pub struct Scripting {
    coordinator: Coordinator,
    scripts: Arc<Scripts>,
    functions: Arc<Functions>,
    running: Arc<Running>,
    /// The sandboxes for runs on a thread of their own.
    sandboxes: Arc<Pool>,
    /// The sandboxes with small limits, for runs in a connection's task.
    trial_sandboxes: Arc<Pool>,
    /// The budget for the Lua memory, the keys and the writes of all running scripts.
    memory: Budget,
}

/// A script or function that is ready to run.
pub enum Code {
    Script(Arc<Stored>),
    Function(Arc<Function>),
}

impl Code {
    /// Returns the flags that the code declares. A script need not declare any.
    #[inline]
    pub fn flags(&self) -> Option<Flags> {
        match self {
            Self::Script(stored) => stored.script.flags,
            Self::Function(function) => Some(function.flags),
        }
    }

    #[inline]
    pub fn pace(&self) -> &Pace {
        match self {
            Self::Script(stored) => &stored.pace,
            Self::Function(function) => &function.pace,
        }
    }
}

/// The input of one run: KEYS, ARGV, and the seed of its random numbers.
pub struct Input<'a> {
    pub keys: &'a [Bytes],
    pub args: &'a [Bytes],
    pub seed: u64,
}

impl Scripting {
    pub fn new(coordinator: &Coordinator, limits: &MemoryLimits) -> Self {
        let sandboxes = Arc::new(Pool::new(Limits { memory_bytes_max: limits.lua_bytes, is_trial: false }));
        let trial_sandboxes = Arc::new(Pool::new(Limits::TRIAL));
        Self {
            coordinator: coordinator.clone(),
            scripts: Arc::new(Scripts::new(coordinator.clone(), sandboxes.clone(), trial_sandboxes.clone())),
            functions: Arc::new(Functions::new(coordinator.clone(), sandboxes.clone())),
            running: Arc::default(),
            sandboxes,
            trial_sandboxes,
            memory: Budget::within(limits.scripts_bytes, &limits.headroom),
        }
    }

    pub fn scripts(&self) -> &Arc<Scripts> {
        &self.scripts
    }

    pub fn functions(&self) -> &Functions {
        &self.functions
    }

    #[inline]
    pub fn running(&self) -> &Arc<Running> {
        &self.running
    }

    /// Returns the budget for the Lua memory, the keys and the writes of all running scripts.
    #[inline]
    pub fn memory(&self) -> &Budget {
        &self.memory
    }

    /// Finds the code that `word` gives or names. The text of a script has to be passed to [`Self::keep`] afterwards.
    ///
    /// A script that is named by its SHA-1 becomes permanent if the caller `may_store` it.
    pub async fn find(&self, source: CodeSource, word: &Bytes, may_store: bool) -> Result<Code, Failure> {
        Ok(match source {
            CodeSource::Text => Code::Script(self.scripts.add(word.clone(), false).await?),
            CodeSource::Sha => {
                let script = match self.coordinator.shards() {
                    _ if !may_store && let Some(stored) = self.scripts.cached_as(word) => Some(stored),
                    Some(shards) => self.scripts.find_fetched(word, shards).await?,
                    None => self.scripts.look_up(word, may_store).await?,
                };
                Code::Script(
                    script.ok_or(CommandError::text("NOSCRIPT No matching script. Please use EVAL."))?,
                )
            }
            CodeSource::Function => {
                let function = self.functions.catalog().await?.find(word);
                Code::Function(function.ok_or(CommandError::text("ERR Function not found"))?)
            }
        })
    }

    /// Begins to store the script of an EVAL, unless that has been done. Its reply must wait for the result.
    pub async fn keep(&self, code: &Code) -> Storing {
        match code {
            Code::Script(stored) => self.scripts.keep(stored).await,
            Code::Function(_) => None.into(),
        }
    }

    /// Brings the code of these commands into memory. Returns `None` if it is there.
    ///
    /// With several shards this comes before a command enters its shard: the shard that stores the code may
    /// be waiting for that one to close.
    pub fn fetch<'a>(&self, commands: impl Iterator<Item = (&'a Entry, &'a [Bytes])>) -> Option<Pending> {
        let (mut shas, mut needs_functions) = (Vec::new(), false);
        for (entry, words) in commands {
            match Form::of(entry.spec).map(|form| form.source) {
                Some(CodeSource::Sha) if self.scripts.cached_as(&words[1]).is_none() => {
                    shas.push(words[1].clone())
                }
                Some(CodeSource::Function) => needs_functions = self.functions.known().is_none(),
                _ => {}
            }
        }
        (needs_functions || !shas.is_empty()).then(|| self.start_fetching(shas, needs_functions))
    }

    fn start_fetching(&self, shas: Vec<Bytes>, needs_functions: bool) -> Pending {
        let (scripts, functions) = (self.scripts.clone(), self.functions.clone());
        atomic::start(async move {
            for sha in shas {
                scripts.find(&sha).await?;
            }
            if needs_functions {
                functions.catalog().await?;
            }
            Ok(Reply::OK)
        })
    }

    /// Runs `code` once on this thread, and lets `host` serve its calls. A trial is stopped as soon as it outgrows
    /// [`Limits::TRIAL`].
    pub fn run(
        &self,
        code: &Code,
        Input { keys, args, seed }: Input<'_>,
        is_trial: bool,
        host: Arc<Mutex<dyn Host>>,
    ) -> Result<ScriptOutcome, CommandError> {
        let sandboxes = if is_trial { &self.trial_sandboxes } else { &self.sandboxes };
        let run = |sandbox: &mut Sandbox| match code {
            Code::Script(stored) => sandbox.eval(&stored.script, keys, args, seed, host),
            Code::Function(function) => {
                sandbox.call(&function.library, &function.name, keys, args, seed, host)
            }
        };
        sandboxes.lend(run).map_err(|_| CommandError::text(NO_SANDBOX))
    }

    /// Returns the flags that the code of an EVAL, EVALSHA or FCALL declares. Returns `None` if it declares none or
    /// is not in memory, and for any other command, including the read-only forms of these three.
    pub fn declared_flags(&self, entry: &Entry, words: &[Bytes]) -> Option<Flags> {
        match Form::of(entry.spec).filter(|form| !form.is_read_only)?.source {
            CodeSource::Text => tercet_scripts::Script::new(words[1].clone()).ok()?.flags,
            CodeSource::Sha => self.scripts.cached_as(&words[1])?.script.flags,
            CodeSource::Function => Some(self.functions.cached(&words[1])?.flags),
        }
    }
}

/// Runs `work` in a Lua sandbox on another thread, because compiling a large text takes a while.
async fn compile<T: Send + 'static>(
    sandboxes: &Arc<Pool>,
    work: impl FnOnce(&mut Sandbox) -> Result<T, String> + Send + 'static,
) -> Result<T, Failure> {
    let sandboxes = sandboxes.clone();
    let compiled = tercet_runner::offload(move || sandboxes.lend(work)).await?;
    Ok(compiled.unwrap_or_else(|_| Err(NO_SANDBOX.to_owned())).map_err(CommandError::text)?)
}

/// Writes a line of `redis.log` to the frontend's log.
pub fn log(level: LogLevel, text: &[u8]) {
    let text = String::from_utf8_lossy(&text[..text.len().min(LOGGED_BYTES_MAX)]);
    match level {
        LogLevel::Debug | LogLevel::Verbose => tracing::debug!(?text, "script log"),
        LogLevel::Notice => tracing::info!(?text, "script log"),
        LogLevel::Warning => tracing::warn!(?text, "script log"),
    }
}
