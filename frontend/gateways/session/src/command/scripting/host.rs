//! `redis.call`: the commands of a running script.

use std::sync::Arc;

use bytes::Bytes;
use tercet_admission::Reserved;
use tercet_commands::{Args, CommandError, Flag, Notice, Property, Reply};
use tercet_common::memory::{Headroom, TRANSACTION_KEY_BYTES};
use tercet_common::{Database, UnixMillis};
use tercet_coordinator::OpError;
use tercet_runner::Pending;
use tercet_runner::program::{Halt, Scope};
use tercet_scripting::{Confinement, Registration};
use tercet_scripts::{Host, LogLevel, Stop};
use tercet_table::{Entry, Run, Unresolved};
use tercet_users::log;

use crate::command::keyspace::Keyspace;
use crate::command::table::session_handler;
use crate::command::{SessionContext, search};
use crate::description::client_info;
use crate::gateway::Gateway;
use crate::growth::{Refusal, check_indexes};
use crate::state::Session;

/// The maximum total size, in bytes, of the arguments of all writes and messages in one run of a script. They stay
/// in memory until the run ends.
const WRITTEN_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// The maximum size of the commands of one run that MONITOR shows, in bytes. They stay in memory until the
/// run ends.
const MONITORED_BYTES_MAX: usize = 16 * 1024 * 1024;

const UNKNOWN: &str = "ERR Unknown Redis command called from script";
const NO_MEMORY: &str =
    "OOM the running scripts need more memory than 'memory-bytes' leaves; the script changed nothing";
const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";

/// The server's side of one run of a script: it checks and executes the commands that the script
/// sends through `redis.call`.
#[derive(derive_new::new)]
pub(super) struct ScriptHost {
    gateway: Arc<Gateway>,
    session: Session,
    /// The database that the script has selected. It is kept apart from the session, because a
    /// script's SELECT does not affect its client.
    database: Database,
    scope: Arc<Scope>,
    /// The run's entry in the list of scripts on threads, through which it can be killed. It is
    /// `None` for an inline run.
    pub(super) registration: Option<Registration>,
    is_read_only: bool,
    /// The error for commands that add data, if memory was short when the script started. It is
    /// cleared at the first write, because a script that has begun to write must be able to finish.
    growth_refusal: Option<Refusal>,
    #[new(default)]
    is_resp3: bool,
    #[new(default)]
    written_bytes: usize,
    /// The size of the script's Lua state when it was last reported, in bytes.
    #[new(default)]
    lua_bytes: usize,
    /// The run's share of the memory for scripts.
    #[new(default)]
    reserved: Reserved,
    #[new(default)]
    monitored_bytes: usize,
    /// The log of this run's ACL denials, created on first use by [`Self::denials`].
    #[new(default)]
    denials: Option<Arc<log::Log>>,
    /// Whether the run has called SLOWLOG RESET, which takes effect when the run ends.
    #[new(default)]
    has_reset_slowlog: bool,
    #[new(default)]
    pub(super) confinement: Option<Confinement>,
    /// Why this host stopped the script.
    #[new(default)]
    pub(super) halt: Option<Halt>,
}

impl ScriptHost {
    /// Returns whether this is a dry run, which only finds the keys that the script needs. It may
    /// take a path that the script never takes, so it must leave nothing in the server's log.
    pub(super) fn is_dry(&self) -> bool {
        !self.scope.is_inline() && self.scope.draft().is_dry()
    }

    /// The log of this run's denials. They reach the ACL log only if it is the script's last run.
    fn denials(&mut self) -> Arc<log::Log> {
        let begin = || {
            let denials = Arc::new(self.gateway.users.log().fork());
            let (gateway, fork) = (self.gateway.clone(), denials.clone());
            self.scope.draft().defer(move || gateway.users.log().merge(&fork));
            denials
        };
        self.denials.get_or_insert_with(begin).clone()
    }

    fn reset_slowlog(&mut self) -> Reply {
        if !std::mem::replace(&mut self.has_reset_slowlog, true) {
            let gateway = self.gateway.clone();
            self.scope.draft().defer(move || gateway.stats.slowlog.clear());
        }
        Reply::OK
    }

    fn check_time(&self) -> Result<(), Halt> {
        self.scope.check_time()?;
        // The errors of a dry run are thrown away, so a kill takes effect in the next run.
        let Some(registration) = self.registration.as_ref().filter(|_| !self.is_dry()) else {
            return Ok(());
        };
        if self.gateway.is_draining() && registration.age() > self.gateway.config.request_timeout {
            return Err(
                CommandError::text("ERR the server is shutting down; the script changed nothing").into()
            );
        }
        let computed = self.scope.computed();
        Ok(registration.check(computed, self.scope.draft().keys())?)
    }

    /// Adjusts the run's share of the memory for scripts to what it holds, and fails if there is no room for that. A
    /// small run needs no share, so that large ones cannot make it fail.
    fn check_memory(&mut self) -> Result<(), Halt> {
        let keys = self.scope.draft().keys().len() * TRANSACTION_KEY_BYTES;
        let bytes = (self.lua_bytes + self.written_bytes + keys).saturating_sub(Headroom::SMALL_BYTES);
        match self.reserved.resize(self.gateway.scripting.memory(), bytes) {
            true => Ok(()),
            false => Err(CommandError::fatal(NO_MEMORY).into()),
        }
    }

    fn stop(&mut self, halt: Halt) -> Stop {
        self.halt = Some(halt);
        Stop::Host
    }

    fn resolve(&self, words: &[Bytes]) -> Result<&'static Entry, CommandError> {
        self.gateway.table.try_resolve(words).map_err(|error| match error {
            Unresolved::Command | Unresolved::Subcommand(_) => CommandError::text(UNKNOWN),
            Unresolved::Arity(_) => {
                CommandError::text("ERR Wrong number of args calling Redis command from script")
            }
        })
    }

    /// The command that these words name, if this script may call it.
    fn admit(&mut self, words: &[Bytes]) -> Result<&'static Entry, CommandError> {
        let entry = self.resolve(words)?;
        // Since Redis 7.2 a script may call commands that block. They answer at once.
        if entry.has(Flag::NoScript) && !entry.has(Flag::Blocking) && !entry.is(Property::AllowedInScripts) {
            return Err(CommandError::text(NOT_ALLOWED));
        }
        if let Err(denial) = self.session.account.check(entry, words, self.database) {
            let client = client_info(&self.gateway, &self.session.client);
            self.denials().denied(&denial, log::Context::Lua, &self.session.account.name, client);
            let reason = denial.brief(&self.session.account.name);
            return Err(CommandError::text(format!("ERR ACL failure in script: {reason}")));
        }
        if self.is_read_only && has_effects(entry) {
            return Err(CommandError::text("ERR Write commands are not allowed from read-only scripts."));
        }
        if let Some(refusal) = self.growth_refusal.as_ref().filter(|refusal| refusal.covers(entry)) {
            return Err(refusal.error.clone());
        }
        // As with `maxmemory`, a script that has begun to write may finish.
        if self.written_bytes == 0 && self.database == Database::ZERO {
            check_indexes(&self.gateway, entry, words)?;
        }
        if let Some(confinement) = &mut self.confinement {
            confinement.check(entry, words)?;
        }
        Ok(entry)
    }

    fn show_to_monitors(&mut self, words: &[Bytes]) {
        if self.gateway.hub().monitors().is_active() && self.monitored_bytes < MONITORED_BYTES_MAX {
            self.monitored_bytes += words.iter().map(|word| word.len() + size_of::<Notice>()).sum::<usize>();
            self.scope.draft().add_notice(Notice::ScriptCommand(self.database, words.to_vec()));
        }
    }

    fn run(&mut self, mut words: Vec<Bytes>) -> Result<Reply, Halt> {
        self.check_time()?;
        let entry = match self.admit(&words) {
            Ok(entry) => entry,
            Err(error) => return refused(error),
        };
        self.growth_refusal.take_if(|_| entry.has(Flag::Write));
        if has_effects(entry) {
            self.written_bytes += words.iter().map(|word| word.len() + size_of::<Bytes>()).sum::<usize>();
            if self.written_bytes > WRITTEN_BYTES_MAX {
                let text =
                    format!("OOM a script may write at most {WRITTEN_BYTES_MAX} bytes; it changed nothing");
                return Err(CommandError::fatal(text).into());
            }
            self.check_memory()?;
        }
        self.show_to_monitors(&words);
        words.drain(..entry.words);
        if entry.is(Property::ClearsSlowlog) {
            return Ok(self.reset_slowlog());
        }
        let denials = search::is_query(entry).then(|| self.denials());
        let (gateway, scope) = (&self.gateway, &*self.scope);
        let limits = scope.draft().limits();
        let mut args = Args::new(entry.name, self.database, words, UnixMillis::now)
            .within(limits)
            .in_script()
            .in_resp3(self.is_resp3);
        let coordinator = self.confinement.as_ref().map_or(&gateway.coordinator, Confinement::coordinator);
        match (entry.database_operation(), entry.spec.run) {
            (_, Some(Run::Call(parse))) => parse(args).map_or_else(refused, |mut call| scope.call(&mut call)),
            _ if entry.is(Property::SelectsDatabase) => {
                args.next_database("SELECT").map_or_else(refused, |database| {
                    // The script was admitted for the kind of database in which it began.
                    match [self.database, database].map(|it| gateway.is_cache(it)) {
                        [true, false] => return Err(OpError::MixesCache(self.database).into()),
                        [false, true] => return Err(OpError::MixesCache(database).into()),
                        _ => self.database = database,
                    }
                    Ok(Reply::OK)
                })
            }
            // An HTTP client cannot know that it would see only one frontend's keys.
            (Some(_), _)
                if gateway.coordinator.shards().is_some() && self.session.client.peer.ip().is_none() =>
            {
                refused(CommandError::fatal(
                    "ERR a script cannot list, count or flush the keys of several shards",
                ))
            }
            (Some(operation), _) => {
                let (viewer, database) = (&self.session.viewer().within(self.database), self.database);
                Keyspace { viewer, gateway, coordinator, scope, database }.call(
                    operation,
                    entry.name,
                    args.rest(),
                )
            }
            _ if search::is_query(entry) && self.is_dry() => Err(Halt::NeedsThread),
            _ if search::is_query(entry) => {
                search::parse(gateway, &self.session, entry, args, log::Context::Lua, denials)
                    .map_or_else(refused, |command| command.run_in(scope))
            }
            (_, Some(Run::Data(run))) if entry.has(Flag::PubSub) => {
                scope.wait(tercet_runner::batch::finish(run(coordinator, args)))
            }
            (_, Some(Run::Listing(run))) => {
                scope.wait(tercet_runner::batch::finish(run(coordinator, self.session.viewer(), args)))
            }
            // None of these changes anything outside the run's own session.
            (_, Some(Run::Session)) if !has_effects(entry) => {
                // The others may have to wait, and must not be started twice.
                if scope.is_inline() && !entry.is(Property::NeverWaits) {
                    return Err(Halt::NeedsThread);
                }
                let shows_empty_slowlog = self.has_reset_slowlog && entry.is(Property::ShowsSlowlog);
                let session = &mut self.session;
                let run = session_handler(entry);
                match run(&mut SessionContext { gateway, session, may_wait: false, coordinator }, args) {
                    Ok(Pending::Ready(Reply::Integer(_))) if shows_empty_slowlog => Ok(Reply::Integer(0)),
                    Ok(Pending::Ready(_)) if shows_empty_slowlog => Ok(Reply::Array(Vec::new())),
                    Ok(Pending::Ready(reply)) => Ok(reply),
                    started => scope.wait(tercet_runner::batch::finish(started)),
                }
            }
            _ => refused(CommandError::text(NOT_ALLOWED)),
        }
    }
}

fn has_effects(entry: &Entry) -> bool {
    entry.has(Flag::Write) || entry.is(Property::Publishes)
}

/// Turns an error into a reply that the script sees, and may catch. A [fatal](CommandError::Fatal) one ends the script.
fn refused(error: CommandError) -> Result<Reply, Halt> {
    Ok(error.into_reply()?)
}

impl Host for ScriptHost {
    fn set_resp(&mut self, version: u8) {
        self.is_resp3 = version == 3;
    }

    fn call(&mut self, words: Vec<Bytes>) -> Result<Reply, Stop> {
        let reply = self.run(words).map_err(|halt| self.stop(halt))?;
        self.scope.draft().show_reply_to_scout(&reply);
        Ok(reply)
    }

    fn may_call(&mut self, words: &[Bytes]) -> Option<bool> {
        self.resolve(words).ok().map(|entry| self.session.account.check(entry, words, self.database).is_ok())
    }

    fn log(&mut self, level: LogLevel, text: &[u8]) {
        if !self.is_dry() {
            tercet_scripting::log(level, text);
        }
    }

    fn interrupted(&mut self) -> Option<Stop> {
        self.check_time().err().map(|halt| self.stop(halt))
    }

    fn holds(&mut self, bytes: usize) -> Option<Stop> {
        self.lua_bytes = bytes;
        self.check_memory().err().map(|halt| self.stop(halt))
    }
}
