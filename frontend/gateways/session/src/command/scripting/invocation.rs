//! One EVAL, EVALSHA or FCALL: from its arguments to the program that runs it.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tercet_commands::{Args, CodeSource, CommandError, Reply};
use tercet_common::{Database, Key};
use tercet_coordinator::Coordinator;
use tercet_monitoring::activity::ACTIVITY;
use tercet_runner::Failure;
use tercet_runner::atomic::Keys;
use tercet_runner::program::{Halt, Program, Scope};
use tercet_scripting::{Code, Confinement, Input, Kind, Registration, Storing};
use tercet_scripts::{ScriptOutcome, Stop};
use tercet_table::Form;

use super::host::ScriptHost;
use crate::command::SessionContext;
use crate::gateway::Gateway;
use crate::growth::{self, refuses_code};
use crate::state::Session;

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
        let scripting = &self.gateway.scripting;
        // A script that runs in a cache stays in memory, like the keys.
        let is_durable = !self.gateway.is_cache(self.database);
        let code = scripting.find(self.form.source, &self.words[1], is_durable).await?;
        let is_kept = is_durable && self.form.source == CodeSource::Text;
        let storing = if is_kept { scripting.keep(&code).await } else { None.into() };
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
        if let Some(refusal) =
            self.growth_refusal.clone().filter(|_| is_durable && code.flags().is_some_and(refuses_code))
        {
            return Err(refusal.error.into());
        }
        let is_slow = code.pace().skips_inline();
        let mut kept = None;
        let run = move |scope: &Arc<Scope>| {
            ACTIVITY.count_script_run(scope.is_inline());
            let result = self.run(&code, scope, &mut kept);
            match result {
                Err(Halt::NeedsThread) if !scope.draft().has_missed_pages() => code.pace().needed_thread(),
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
        let enter = || scripting.running().enter(kind, self.words.clone());
        let registration = (!scope.is_inline()).then(|| kept.take().unwrap_or_else(enter));
        let is_read_only = self.form.is_read_only || code.flags().is_some_and(|flags| flags.no_writes);
        let mut host = ScriptHost::new(
            self.gateway.clone(),
            self.session.fork(),
            self.database,
            scope.clone(),
            registration,
            is_read_only,
            self.growth_refusal
                .clone()
                .filter(|refusal| refusal.is_total || code.flags().is_none())
                .filter(|_| !self.gateway.is_cache(self.database)),
        );
        let (keys, args) = self.form.split(&self.words)?;
        scope.draft().show_to_scout(args);
        scope.draft().hold_back_accesses();
        host.confinement =
            self.shard.as_deref().map(|shard| Confinement::new(shard.clone(), keys, code.flags()));
        let host = Arc::new(Mutex::new(host));
        let outcome =
            scripting.run(code, Input { keys, args, seed: self.seed }, scope.is_inline(), host.clone())?;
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
