//! A Lua state that runs one script after the other.

use std::sync::Arc;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaOptions, StdLib, Table, Value};
use parking_lot::Mutex;
use tercet_commands::Reply;

use crate::functions::Registered;
use crate::host::{Host, Stop};
use crate::library::{base, bit, json, msgpack, random, redis, string, structure};
use crate::raise::{OWN_CHUNK, function, thrown, type_name};
use crate::reply::FromLua;
use crate::run::{Run, watch};
use crate::script::Script;

/// Compiled scripts that a state keeps.
const CHUNKS_MAX: usize = 1_000;
/// Garbage that is left to Lua's own collector between runs.
const IDLE_MEMORY_MAX: usize = 8 * 1024 * 1024;

/// What a script must not exceed.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// All that it holds in Lua at a time. At least as much again may be in its reply and in texts
    /// that a function makes.
    pub memory_bytes_max: usize,
    /// Running out of memory ends the run with [`Stop::Outgrown`] instead of raising an error that
    /// the script could catch, and the host is asked more often whether to go on.
    pub is_trial: bool,
}

impl Limits {
    /// For a first try on a thread that must not be held up. A single instruction or library call
    /// cannot be interrupted, so it is the lack of memory that keeps each of them short.
    pub const TRIAL: Self = Self { memory_bytes_max: 256 * 1024, is_trial: true };
}

impl Default for Limits {
    fn default() -> Self {
        Self { memory_bytes_max: 256 * 1024 * 1024, is_trial: false }
    }
}

/// How a run ended.
#[derive(Debug)]
pub enum Outcome {
    Replied(Reply),
    Stopped(Stop),
}

/// See the module. Nothing of a run is left for the next one but compiled code.
pub struct Sandbox {
    lua: Lua,
    eval: Function,
    pub(crate) load_library: Function,
    pub(crate) call_function: Function,
    /// Compiled scripts by name.
    chunks: Table,
    chunk_count: usize,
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
        native.raw_set("explain", function(&lua, |args| Ok(explain(args.lua, args.get(1).clone())?))?)?;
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
        let chunks = lua.create_table()?;
        watch(&lua, limits)?;
        Ok(Self { lua, eval, load_library, call_function, chunks, chunk_count: 0, limits, is_spent: false })
    }

    /// Whether it is to be thrown away: after a stop, what a script left behind is uncertain.
    pub fn is_spent(&self) -> bool {
        self.is_spent
    }

    /// Compiles a script, unless that was done before. The error is Redis's text, with its prefix.
    pub fn compile(&mut self, script: &Script) -> Result<(), String> {
        self.chunk(script).map(drop)
    }

    fn chunk(&mut self, script: &Script) -> Result<Function, String> {
        self.cached(script.sha.as_bytes(), |this| {
            let chunk = this.parse(script.code(), "@user_script");
            chunk.map_err(|error| format!("ERR Error compiling script (new function): {error}"))
        })
    }

    /// What was compiled before under this name.
    pub(crate) fn cached(
        &mut self,
        name: &[u8],
        compile: impl FnOnce(&Self) -> Result<Function, String>,
    ) -> Result<Function, String> {
        let in_words = |error: mlua::Error| format!("ERR {error}");
        let name = self.lua.create_string(name).map_err(in_words)?;
        if let Value::Function(chunk) = self.chunks.raw_get(&name).map_err(in_words)? {
            return Ok(chunk);
        }
        let chunk = compile(self)?;
        if self.chunk_count == CHUNKS_MAX {
            self.chunk_count = 0;
            self.chunks.clear().map_err(in_words)?;
        }
        self.chunk_count += 1;
        self.chunks.raw_set(name, &chunk).map_err(in_words)?;
        Ok(chunk)
    }

    /// What the library that was just loaded has registered.
    pub(crate) fn registered(&self) -> Vec<Registered> {
        self.lua.app_data_mut::<Run>().map(|mut run| std::mem::take(&mut run.functions)).unwrap_or_default()
    }

    pub(crate) fn parse(&self, code: &[u8], name: &str) -> Result<Function, String> {
        let chunk = self.lua.load(code).set_name(name).set_mode(ChunkMode::Text);
        chunk.into_function().map_err(|error| match error {
            mlua::Error::SyntaxError { message, .. } => message,
            error => error.to_string(),
        })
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
    ) -> Outcome {
        match self.chunk(script) {
            Ok(chunk) => self.run(&script.sha, seed, host, |this| {
                this.eval.call((chunk, this.strings(keys)?, this.strings(args)?))
            }),
            Err(error) => Outcome::Replied(Reply::Error(error.into())),
        }
    }

    pub(crate) fn strings(&self, words: &[Bytes]) -> mlua::Result<Table> {
        let table = self.lua.create_table_with_capacity(words.len(), 0)?;
        for (at, word) in words.iter().enumerate() {
            table.raw_set(at + 1, self.lua.create_string(word)?)?;
        }
        Ok(table)
    }

    /// Carries out `start`, whose answer is true with a value, or false with what [`explain`] says
    /// of an error.
    pub(crate) fn run(
        &mut self,
        name: &str,
        seed: u64,
        host: Arc<Mutex<dyn Host>>,
        start: impl FnOnce(&Self) -> mlua::Result<(bool, Value)>,
    ) -> Outcome {
        let memory_max = self.lua.used_memory().saturating_add(self.limits.memory_bytes_max);
        self.lua.set_app_data(Run::new(host, seed, self.limits));
        let result = self.lua.set_memory_limit(memory_max).and_then(|_| start(self));
        // Compiling the next script is not part of a trial.
        let between_runs = self.limits.memory_bytes_max.max(Limits::default().memory_bytes_max);
        let result = self.lua.set_memory_limit(memory_max.saturating_add(between_runs)).and(result);
        let reply = result.and_then(|(is_fine, value)| match is_fine {
            true => {
                let resp = self.lua.app_data_ref::<Run>().map_or(2, |run| run.resp);
                FromLua::new(&self.lua, resp, self.limits.memory_bytes_max).reply(&value)
            }
            false => Ok(Reply::Error(self.describe(&value, name).into())),
        });
        let is_outgrown = self.limits.is_trial && (self.is_spent || reply.is_err());
        let stopped = self.lua.remove_app_data::<Run>().and_then(|run| run.stopped);
        if let Some(why) = stopped.or(is_outgrown.then_some(Stop::Outgrown)) {
            self.is_spent = true;
            return Outcome::Stopped(why);
        }
        self.settle();
        Outcome::Replied(reply.unwrap_or_else(|error| {
            self.is_spent = true;
            Reply::Error(format!("ERR {}", error.to_string().lines().next().unwrap_or_default()).into())
        }))
    }

    /// An error in Redis's words.
    fn describe(&mut self, error: &Value, name: &str) -> String {
        let Value::Table(error) = error else {
            // Lua could not even explain it: out of memory, mostly.
            self.is_spent = true;
            let text = error.as_string().map(|text| text.to_string_lossy()).unwrap_or_default();
            return format!("ERR {text} script: {name}");
        };
        let text = |field: &str| error.raw_get::<Option<String>>(field).ok().flatten();
        let what = text("err").unwrap_or_else(|| "ERR unknown error".to_owned());
        match (text("source"), text("line")) {
            (Some(source), Some(line)) => format!("{what} script: {name}, on {source}:{line}."),
            _ => format!("{what} script: {name}"),
        }
    }

    /// Garbage is cheaper to collect now and then than after each run.
    fn settle(&mut self) {
        if self.lua.used_memory() > IDLE_MEMORY_MAX {
            self.is_spent |= self.lua.gc_collect().is_err() || self.lua.used_memory() > IDLE_MEMORY_MAX;
        }
    }
}

/// Told of an uncaught error where it happens: its text, and the place in the script.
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
                    lua.coerce_string(error)?.map(|text| text.as_bytes().to_vec()).unwrap_or_default()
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
