//! Lua scripts and functions: where they are stored, and how a run reaches the data.
//!
//! The interpreter is the crate `tercet_scripts`, the transaction around a run is
//! [`tercet_runner::program`], and the commands are in `command/scripting`.

mod confinement;
pub(crate) mod functions;
pub(crate) mod host;
pub(crate) mod invocation;
mod pace;
pub(crate) mod running;
pub(crate) mod scripts;

use std::sync::Arc;

use bytes::Bytes;
use tercet_admission::Budget;
use tercet_commands::{CodeSource, CommandError};
use tercet_common::memory::MemoryLimits;
use tercet_coordinator::Coordinator;
use tercet_runner::Failure;
use tercet_scripts::{Flags, Limits, Pool, Sandbox, Script};
use tercet_table::{Entry, Form};

use self::functions::Functions;
use self::running::Running;
use self::scripts::Scripts;

const NO_SANDBOX: &str = "ERR not enough memory for a Lua interpreter";

/// A gateway's state for scripting. Scripts and functions that are stored in the cluster are read on first
/// use.
pub struct Scripting {
    pub(crate) scripts: Arc<Scripts>,
    pub(crate) functions: Functions,
    pub running: Arc<Running>,
    sandboxes: Arc<Pool>,
    trial_sandboxes: Arc<Pool>,
    /// The budget for the Lua memory, the keys and the writes of all running scripts.
    memory: Budget,
}

impl Scripting {
    pub(crate) fn new(coordinator: &Coordinator, limits: &MemoryLimits) -> Self {
        let sandboxes = Arc::new(Pool::new(Limits { memory_bytes_max: limits.lua_bytes, is_trial: false }));
        let trial_sandboxes = Arc::new(Pool::new(Limits::TRIAL));
        Self {
            scripts: Arc::new(Scripts::new(coordinator.clone(), sandboxes.clone(), trial_sandboxes.clone())),
            functions: Functions::new(coordinator.clone(), sandboxes.clone()),
            running: Arc::default(),
            sandboxes,
            trial_sandboxes,
            memory: Budget::within(limits.scripts_bytes, &limits.headroom),
        }
    }

    /// Returns the flags that the code of an EVAL, EVALSHA or FCALL declares. Returns `None` if it declares none or
    /// is not in memory, and for any other command, including the read-only forms of these three.
    pub(super) fn declared_flags(&self, entry: &Entry, words: &[Bytes]) -> Option<Flags> {
        match Form::of(entry.spec).filter(|form| !form.is_read_only)?.source {
            CodeSource::Text => Script::new(words[1].clone()).ok()?.flags,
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
