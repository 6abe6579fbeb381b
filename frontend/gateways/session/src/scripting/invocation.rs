//! One EVAL, EVALSHA or FCALL: from its arguments to the program that runs it.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tercet_commands::{Args, CodeSource, CommandError, Reply};
use tercet_common::{Database, Key};
use tercet_coordinator::Coordinator;
use tercet_monitoring::activity::ACTIVITY;
use tercet_runner::atomic::Keys;
use tercet_runner::program::{Halt, Program, Scope};
use tercet_runner::{Failure, Pending, atomic};
use tercet_scripts::{Flags, Sandbox, ScriptOutcome, Stop};
use tercet_table::{Entry, Form};

use super::NO_SANDBOX;
use super::confinement::Confinement;
use super::functions::Function;
use super::host::ScriptHost;
use super::pace::Pace;
use super::running::{Kind, Registration};
use super::scripts::{Stored, Storing};
use crate::Session;
use crate::command::SessionContext;
use crate::gateway::Gateway;
use crate::growth::{self, refuses_code};

enum Code {
    Script(Arc<Stored>),
    Function(Arc<Function>),
}

impl Code {
    fn flags(&self) -> Option<Flags> {
        match self {
            Self::Script(stored) => stored.script.flags,
            Self::Function(function) => Some(function.flags),
        }
    }

    fn pace(&self) -> &Pace {
        match self {
            Self::Script(stored) => &stored.pace,
            Self::Function(function) => &function.pace,
        }
    }
}

pub(crate) struct Invocation {
    gateway: Arc<Gateway>,
    session: Session,
    database: Database,
    /// The coordinator in which the script runs, if the cluster has several shards.
    shard: Option<Box<Coordinator>>,
    form: Form,
    words: Vec<Bytes>,
    /// The seed of the script's random numbers. It is the same for every run, so that a repeated
    /// run asks for the same keys.
    seed: u64,
    /// The error for commands that add data, if writes were being refused when this command
    /// started, as for `maxmemory`.
    growth_refusal: Option<growth::Refusal>,
}

impl Invocation {
    pub(crate) fn new(context: &SessionContext<'_>, form: Form, mut args: Args) -> Self {
        let words = [form.name.into()].into_iter().chain(args.rest()).collect();
        let (gateway, session) = (context.gateway.clone(), context.session.fork());
        let growth_refusal = growth::refusal(&gateway);
        let shard = context.coordinator.shards().map(|_| Box::new(context.coordinator.clone()));
        Self {
            gateway,
            session,
            shard,
            database: args.database(),
            form,
            words,
            seed: rand::random(),
            growth_refusal,
        }
    }

    /// The keys that the client has declared. Scripts also get their input in KEYS, so a word that is too long for
    /// a key is left out. It needs no lock, because every command on it fails.
    pub(crate) fn keys(&self) -> Result<Keys, CommandError> {
        let key = |name: &Bytes| Key::new(self.database, name.clone()).ok();
        let names = self.form.split(&self.words)?.0.iter().filter_map(key).collect();
        Ok(Keys { names, whole: true, ..Keys::default() })
    }

    /// Returns the program of [`Self::prepare`], once its script is stored.
    pub(crate) async fn into_program(self) -> Result<Program, Failure> {
        let (program, storing) = self.prepare().await?;
        storing.await;
        Ok(program)
    }

    /// Looks the code up and checks the arguments. Nothing runs yet. The reply must wait for the [`Storing`].
    pub(crate) async fn prepare(self) -> Result<(Program, Storing), Failure> {
        // Redis looks for a function first, and for a script last.
        if self.form.source != CodeSource::Function {
            self.form.split(&self.words)?;
        }
        let code = find(&self.gateway, self.form.source, &self.words[1]).await?;
        let storing = match (&code, self.form.source) {
            (Code::Script(stored), CodeSource::Text) => self.gateway.scripting.scripts.keep(stored).await,
            _ => None.into(),
        };
        let keys = self.keys()?;
        if self.shard.is_some() && code.flags().is_some_and(|flags| flags.no_cluster) {
            return Err(
                CommandError::text("ERR Can not run script on cluster, 'no-cluster' flag is set.").into()
            );
        }
        if self.form.is_read_only && code.flags().is_some_and(|flags| !flags.no_writes) {
            return Err(CommandError::text(
                "ERR Can not execute a script with write flag using *_ro command.",
            )
            .into());
        }
        if let Some(refusal) = self.growth_refusal.clone().filter(|_| code.flags().is_some_and(refuses_code))
        {
            return Err(refusal.error.into());
        }
        let is_slow = code.pace().skips_inline();
        let mut kept = None;
        let run = move |scope: &Arc<Scope>| {
            ACTIVITY.count_script_run(scope.is_inline());
            let result = self.run(&code, scope, &mut kept);
            match result {
                Err(Halt::NeedsThread) => code.pace().needed_thread(),
                Ok(_) if scope.is_inline() => code.pace().finished_inline(),
                _ => {}
            }
            result
        };
        Ok((Program { keys: Keys { is_slow, ..keys }, run: Box::new(run) }, storing))
    }

    /// Runs the script or function once within the transaction `scope`. A dry run passes its
    /// registration on in `kept`, so that SCRIPT KILL does not take its end for the script's.
    fn run(&self, code: &Code, scope: &Arc<Scope>, kept: &mut Option<Registration>) -> Result<Reply, Halt> {
        let scripting = &self.gateway.scripting;
        let kind = if self.form.source == CodeSource::Function { Kind::Function } else { Kind::Script };
        let (sandboxes, registration) = match scope.is_inline() {
            true => (&*scripting.trial_sandboxes, None),
            false => (
                &*scripting.sandboxes,
                kept.take().or_else(|| Some(scripting.running.enter(kind, self.words.clone()))),
            ),
        };
        let is_read_only = self.form.is_read_only || code.flags().is_some_and(|flags| flags.no_writes);
        let mut host = ScriptHost::new(
            self.gateway.clone(),
            self.session.fork(),
            self.database,
            scope.clone(),
            registration,
            is_read_only,
            self.growth_refusal.clone().filter(|refusal| refusal.is_total || code.flags().is_none()),
        );
        let (keys, args) = self.form.split(&self.words)?;
        scope.draft().show_to_scout(args);
        scope.draft().hold_back_accesses();
        host.confinement =
            self.shard.as_deref().map(|shard| Confinement::new(shard.clone(), keys, code.flags()));
        let host = Arc::new(Mutex::new(host));
        let run = |sandbox: &mut Sandbox| match code {
            Code::Script(stored) => sandbox.eval(&stored.script, keys, args, self.seed, host.clone()),
            Code::Function(function) => {
                sandbox.call(&function.library, &function.name, keys, args, self.seed, host.clone())
            }
        };
        let outcome = sandboxes.lend(run).map_err(|_| CommandError::text(NO_SANDBOX))?;
        let mut host = host.lock();
        if host.is_dry() {
            *kept = host.registration.take().inspect(Registration::forget_keys);
        }
        match outcome {
            ScriptOutcome::Replied(reply) => Ok(reply),
            ScriptOutcome::Stopped(Stop::OutOfMemory) => {
                Err(CommandError::fatal("ERR not enough memory for Lua; the script changed nothing").into())
            }
            // If the host did not stop it, it has outgrown its trial.
            ScriptOutcome::Stopped(_) => Err(host.halt.take().unwrap_or(Halt::NeedsThread)),
        }
    }
}

/// Brings the code of these commands into memory. `None` if it is there.
///
/// With several shards this comes before a command enters its shard: the shard that stores the code may
/// be waiting for that one to close.
pub(crate) fn fetch<'a>(
    gateway: &Arc<Gateway>,
    commands: impl Iterator<Item = (&'a Entry, &'a [Bytes])>,
) -> Option<Pending> {
    let (mut shas, mut needs_functions) = (Vec::new(), false);
    for (entry, words) in commands {
        match Form::of(entry.spec).map(|form| form.source) {
            Some(CodeSource::Sha) if gateway.scripting.scripts.cached_as(&words[1]).is_none() => {
                shas.push(words[1].clone())
            }
            Some(CodeSource::Function) => needs_functions = gateway.scripting.functions.known().is_none(),
            _ => {}
        }
    }
    let gateway = (needs_functions || !shas.is_empty()).then(|| gateway.clone())?;
    Some(atomic::start(async move {
        for sha in shas {
            gateway.scripting.scripts.find(&sha).await?;
        }
        if needs_functions {
            gateway.scripting.functions.catalog().await?;
        }
        Ok(Reply::OK)
    }))
}

async fn find(gateway: &Gateway, source: CodeSource, word: &Bytes) -> Result<Code, Failure> {
    let scripting = &gateway.scripting;
    Ok(match source {
        CodeSource::Text => Code::Script(scripting.scripts.add(word.clone(), false).await?),
        CodeSource::Sha => {
            let script = match gateway.coordinator.shards() {
                Some(shards) => scripting.scripts.find_fetched(word, shards).await?,
                None => scripting.scripts.find(word).await?,
            };
            Code::Script(script.ok_or(CommandError::text("NOSCRIPT No matching script. Please use EVAL."))?)
        }
        CodeSource::Function => {
            let function = scripting.functions.catalog().await?.find(word);
            Code::Function(function.ok_or(CommandError::text("ERR Function not found"))?)
        }
    })
}
