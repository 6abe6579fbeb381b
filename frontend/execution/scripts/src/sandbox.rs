//! A Lua state that runs one script after the other.

use std::sync::Arc;

use bytes::Bytes;
use mlua::{Function, Lua, LuaOptions, StdLib, Table, Value};
use parking_lot::Mutex;
use tercet_commands::Reply;

use crate::chunks::{Chunks, CompileError, Source};
use crate::functions::Registered;
use crate::host::{Host, Stop};
use crate::library::{base, bit, json, msgpack, random, redis, string, structure};
use crate::raise::{OWN_CHUNK, function, thrown, type_name};
use crate::reply::{Fields, FromLua};
use crate::run::{Run, out_of_memory, watch, with_run};
use crate::script::Script;
use crate::tables;

/// The memory in bytes up to which a sandbox's garbage is left to Lua's own collector between runs.
const IDLE_MEMORY_MAX: usize = 8 * 1024 * 1024;

/// The limits under which a sandbox runs scripts: their memory, and whether they are trial runs.
#[derive(Clone, Copy, Debug, smart_default::SmartDefault)]
pub struct Limits {
    /// The maximum number of bytes that a script holds in Lua at a time. At least as much again may be in its
    /// reply and in texts that a function makes.
    #[default(256 * 1024 * 1024)]
    pub memory_bytes_max: usize,
    /// Whether this is a trial run. Running out of memory then ends the run with [`Stop::TrialExceeded`] instead
    /// of [`Stop::OutOfMemory`], and the host is asked more often whether to go on.
    pub is_trial: bool,
}

impl Limits {
    /// The limits for a script's first try, on a thread that must not be held up. A single instruction or
    /// library call cannot be interrupted, so the small memory limit is what keeps each of them short.
    pub const TRIAL: Self = Self { memory_bytes_max: 1024 * 1024, is_trial: true };
}

/// The result of one run of a script: its reply, or the reason why it was stopped.
#[derive(Debug)]
pub enum ScriptOutcome {
    Replied(Reply),
    Stopped(Stop),
}

/// A Lua state that runs one script after the other. Nothing of a run is left for the next one but compiled
/// code.
pub struct Sandbox {
    pub(crate) lua: Lua,
    eval: Function,
    pub(crate) load_library: Function,
    pub(crate) call_function: Function,
    chunks: Chunks,
    fields: Fields,
    limits: Limits,
    is_spent: bool,
}

impl Sandbox {
    pub fn new(limits: Limits) -> mlua::Result<Self> {
        let libs = StdLib::STRING | StdLib::TABLE | StdLib::MATH;
        let lua = Lua::new_with(libs, LuaOptions::default())?;
        let globals = lua.globals();
        let native = lua.create_table()?;
        base::register(&lua, &native)?;
        let explain = function(&lua, |args| match with_run(args.lua, |run| run.stopped.is_some())? {
            true => Ok(None),
            false => Ok(Some(explain(args.lua, args.get(1).clone())?)),
        })?;
        native.raw_set("explain", explain)?;
        let libraries = lua.create_table()?;
        for name in ["string", "table", "math", "coroutine"] {
            libraries.raw_set(name, globals.raw_get::<Table>(name)?)?;
        }
        let text: Table = globals.raw_get("string")?;
        text.raw_set("dump", Value::Nil)?;
        string::register(&lua, &text)?;
        random::register(&lua, &globals.raw_get("math")?)?;
        libraries.raw_set("redis", redis::table(&lua)?)?;
        libraries.raw_set("cjson", json::table(&lua)?)?;
        libraries.raw_set("cmsgpack", msgpack::table(&lua)?)?;
        libraries.raw_set("struct", structure::table(&lua)?)?;
        libraries.raw_set("bit", bit::table(&lua)?)?;
        let os = lua.create_table()?;
        os.raw_set("clock", native.raw_get::<Function>("clock")?)?;
        libraries.raw_set("os", os)?;
        let loading_redis = crate::functions::loading_table(&lua)?;
        for name in ["pcall", "next"] {
            lua.set_named_registry_value(name, globals.raw_get::<Function>(name)?)?;
        }
        let prelude = lua.load(include_str!("sandbox.lua")).set_name(OWN_CHUNK);
        let (eval, load_library, call_function) = prelude.call((native, libraries, loading_redis))?;
        let (chunks, fields) = (Chunks::default(), Fields::new(&lua)?);
        watch(&lua, limits)?;
        Ok(Self { lua, eval, load_library, call_function, chunks, fields, limits, is_spent: false })
    }

    /// Returns whether the sandbox must be discarded, because it holds too much memory between runs.
    pub fn is_spent(&self) -> bool {
        self.is_spent
    }

    /// Compiles a script, unless that was done before. The error is Redis's text, with its prefix.
    pub fn compile(&mut self, script: &Script) -> Result<(), String> {
        self.chunk(&script.source()).map(drop).map_err(not_compiled)
    }

    pub(crate) fn chunk(&mut self, source: &Source<'_>) -> Result<Function, CompileError> {
        self.chunks.get(&self.lua, source, self.limits.is_trial)
    }

    /// Takes the functions that the library which was just loaded has registered. After this call, the
    /// library cannot register any more.
    pub(crate) fn registered(&self) -> Vec<Registered> {
        self.lua.app_data_mut::<Run>().and_then(|mut run| run.functions.take()).unwrap_or_default()
    }

    /// Runs a script. `seed` is where its random numbers start: with the same seed and the same
    /// replies of the host, it does the same.
    pub fn eval(
        &mut self,
        script: &Script,
        keys: &[Bytes],
        args: &[Bytes],
        seed: u64,
        host: Arc<Mutex<dyn Host>>,
    ) -> ScriptOutcome {
        match self.chunk(&script.source()) {
            Ok(chunk) => self.run(&script.sha, seed, host, |this| {
                this.eval.call((chunk, this.strings(keys)?, this.strings(args)?))
            }),
            Err(CompileError::TooLongForTrial) => ScriptOutcome::Stopped(Stop::TrialExceeded),
            Err(error) => ScriptOutcome::Replied(Reply::Error(not_compiled(error).into())),
        }
    }

    pub(crate) fn strings(&self, words: &[Bytes]) -> mlua::Result<Table> {
        tables::arguments(&self.lua, words)
    }

    /// Performs one run by calling `start`, and converts its result to an outcome. `start` returns true with
    /// the script's value, or false with the description of an error that [`explain`] has made.
    pub(crate) fn run(
        &mut self,
        name: &str,
        seed: u64,
        host: Arc<Mutex<dyn Host>>,
        start: impl FnOnce(&Self) -> mlua::Result<(bool, Value)>,
    ) -> ScriptOutcome {
        let memory_max = self.lua.used_memory().saturating_add(self.limits.memory_bytes_max);
        self.lua.set_app_data(Run::new(host, seed, self.limits));
        let result = self.lua.set_memory_limit(memory_max).and_then(|_| start(self));
        // Compiling the next script is not part of a trial.
        let between_runs = self.limits.memory_bytes_max.max(Limits::default().memory_bytes_max);
        let result = self.lua.set_memory_limit(memory_max.saturating_add(between_runs)).and(result);
        let (resp, is_stopped) =
            with_run(&self.lua, |run| (run.resp, run.stopped.is_some())).unwrap_or((2, false));
        let reply = result.and_then(|(is_fine, value)| match is_fine {
            _ if is_stopped => Ok(Reply::Null),
            true => FromLua::new(&self.lua, &self.fields, resp, self.limits.memory_bytes_max).reply(&value),
            false => Ok(Reply::Error(self.describe(&value, name)?.into())),
        });
        // Errors of the script itself are replies by now. The others are about memory and stack.
        self.is_spent |= reply.is_err() && out_of_memory(&self.lua).is_err();
        let stopped = self.lua.remove_app_data::<Run>().and_then(|run| run.stopped);
        self.settle();
        if let Some(why) = stopped {
            self.is_spent |= watch(&self.lua, self.limits).is_err();
            return ScriptOutcome::Stopped(why);
        }
        reply.map_or(ScriptOutcome::Stopped(Stop::OutOfMemory), ScriptOutcome::Replied)
    }

    /// Formats an error that the script `name` has thrown, with the wording that Redis uses.
    fn describe(&self, error: &Value, name: &str) -> mlua::Result<String> {
        let Value::Table(error) = error else {
            return Err(mlua::Error::MemoryError("the error could not even be described".to_owned()));
        };
        let text = |field: &str| error.raw_get::<Option<String>>(field).ok().flatten();
        let what = text("err").unwrap_or_else(|| "ERR unknown error".to_owned());
        Ok(match (text("source"), text("line")) {
            (Some(source), Some(line)) => format!("{what} script: {name}, on {source}:{line}."),
            _ => format!("{what} script: {name}"),
        })
    }

    /// Collects garbage after a run if the sandbox holds too much memory, which is cheaper than collecting
    /// after each run. If too much remains, the sandbox is marked as spent.
    fn settle(&mut self) {
        if self.lua.used_memory() > IDLE_MEMORY_MAX {
            self.is_spent |=
                self.lua.gc_collect().is_err() || self.lua.used_memory() > IDLE_MEMORY_MAX * 3 / 4;
        }
    }
}

fn not_compiled(error: CompileError) -> String {
    format!("ERR Error compiling script (new function): {error}")
}

/// Handles an uncaught error at the point where it is thrown, and returns a table with its text and its place
/// in the script.
fn explain(lua: &Lua, error: Value) -> mlua::Result<Table> {
    let error = thrown(lua, error)?;
    let explained = lua.create_table()?;
    let text = match &error {
        Value::Table(table) => table.raw_get("err")?,
        _ => Value::Nil,
    };
    match text {
        Value::String(text) => explained.raw_set("err", text)?,
        _ => {
            let text = match &error {
                Value::Nil => "nil".into(),
                Value::Boolean(value) => value.to_string().into_bytes(),
                Value::String(_) | Value::Integer(_) | Value::Number(_) => {
                    lua.coerce_string(error)?.map_or_default(|text| text.as_bytes().to_vec())
                }
                other => format!("(a {} value)", type_name(other)).into_bytes(),
            };
            explained.raw_set("err", lua.create_string([&b"ERR "[..], &text].concat())?)?;
        }
    }
    let place = (1..).map_while(|level| {
        lua.inspect_stack(level, |frame| {
            let source = frame.source();
            let name =
                source.source.filter(|name| !matches!(source.what, "C" | "tail") && name != OWN_CHUNK)?;
            Some((name.into_owned(), frame.current_line()?))
        })
    });
    if let Some((source, line)) = place.flatten().next() {
        explained.raw_set("source", source)?;
        explained.raw_set("line", line)?;
    }
    Ok(explained)
}
