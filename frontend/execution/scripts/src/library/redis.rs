//! The Lua table `redis`, through which scripts call commands, build replies and write to the log.

use std::fmt::NumBuffer;

use bytes::Bytes;
use mlua::{Lua, Table, Value};
use smallvec::SmallVec;
use tercet_commands::{Reply, double};

use crate::host::LogLevel;
use crate::raise::{Args, Raise, error, error_table, function};
use crate::reply::{self, to_lua, with_code};
use crate::run::{Run, check, check_text, stop, with_run};

/// The Redis version whose scripting interface this sandbox offers.
const REDIS_VERSION: (u32, u32, u32) = (7, 2, 0);

/// The total size in bytes up to which a command's arguments need no check, because they are below any memory
/// limit.
const UNCHECKED_BYTES_MAX: usize = 64 * 1024;

/// The initial size in bytes of the buffer that the words of a command share. Most commands fit into it.
const WORDS_BYTES: usize = 128;

const REPLICATION: [(&str, i64); 5] =
    [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)];

const LEVELS: [(&str, LogLevel); 4] = [
    ("LOG_DEBUG", LogLevel::Debug),
    ("LOG_VERBOSE", LogLevel::Verbose),
    ("LOG_NOTICE", LogLevel::Notice),
    ("LOG_WARNING", LogLevel::Warning),
];

/// Builds the part of the `redis` table that is available even while a library is being loaded: the version,
/// the log levels and `redis.log`.
pub(crate) fn base_table(lua: &Lua) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let (major, minor, patch) = REDIS_VERSION;
    table.raw_set("REDIS_VERSION", format!("{major}.{minor}.{patch}"))?;
    table.raw_set("REDIS_VERSION_NUM", major << 16 | minor << 8 | patch)?;
    for (number, (name, _)) in LEVELS.iter().enumerate() {
        table.raw_set(*name, number)?;
    }
    table.raw_set("log", function(lua, log)?)?;
    Ok(table)
}

pub(crate) fn table(lua: &Lua) -> mlua::Result<Table> {
    let table = base_table(lua)?;
    for (name, number) in REPLICATION {
        table.raw_set(name, number)?;
    }
    table.raw_set("call", function(lua, |args| call(args, true))?)?;
    table.raw_set("pcall", function(lua, |args| call(args, false))?)?;
    table.raw_set("error_reply", function(lua, |args| single(args, "err"))?)?;
    table.raw_set("status_reply", function(lua, |args| single(args, "ok"))?)?;
    table.raw_set("sha1hex", function(lua, sha1hex)?)?;
    table.raw_set("setresp", function(lua, set_resp)?)?;
    table.raw_set("set_repl", function(lua, set_replication)?)?;
    table.raw_set("acl_check_cmd", function(lua, may_call)?)?;
    table.raw_set("replicate_commands", function(lua, |_| Ok(true))?)?;
    table.raw_set("breakpoint", function(lua, |_| Ok(false))?)?;
    table.raw_set("debug", function(lua, |_| Ok(()))?)?;
    Ok(table)
}

fn words(args: &Args<'_>) -> Result<Vec<Bytes>, Raise> {
    if args.len() == 0 {
        return Err(error("Please specify at least one argument for this redis lib call"));
    }
    let (mut text, mut ends) = (Vec::with_capacity(WORDS_BYTES), SmallVec::<usize, 16>::new());
    for value in &args.values {
        match value {
            Value::String(word) => {
                let word = word.as_bytes();
                // Lua holds one copy of a string however often it is passed, so the copies made here can
                // exceed the memory limit.
                if text.len() + word.len() > UNCHECKED_BYTES_MAX {
                    check_text(args.lua, text.len() + word.len())?;
                }
                text.extend_from_slice(&word);
            }
            Value::Integer(n) => text.extend_from_slice(n.format_into(&mut NumBuffer::new()).as_bytes()),
            Value::Number(n) => text.extend_from_slice(double::format(*n).as_bytes()),
            _ => return Err(error("Lua redis lib command arguments must be strings or integers")),
        }
        ends.push(text.len());
    }
    let (text, mut start) = (Bytes::from(text), 0);
    Ok(ends.iter().map(|&end| text.slice(std::mem::replace(&mut start, end)..end)).collect())
}

fn call(args: &Args<'_>, raises: bool) -> Result<Value, Raise> {
    let (reply, resp) = match words(args) {
        Ok(words) => {
            let called = with_run(args.lua, |run| match &run.stopped {
                Some(stopped) => Err(stopped.clone()),
                None => run.host.lock().call(words).map(|reply| (reply, run.resp)),
            });
            match called? {
                Ok(replied) => replied,
                Err(why) => return Ok(stop(args.lua, why).map(|()| Value::Nil)?),
            }
        }
        Err(Raise::Reply(text)) => (Reply::Error(text.into()), 2),
        Err(raise) => return Err(raise),
    };
    match reply {
        Reply::Error(text) if raises => Err(Raise::Reply(with_code(&text))),
        reply => Ok(to_lua(args.lua, reply, resp)?),
    }
}

/// Builds a table with the single field `field`, which becomes an error reply or a status reply when a script
/// returns it.
fn single(args: &Args<'_>, field: &str) -> Result<Value, Raise> {
    let (1, Value::String(text)) = (args.len(), args.get(1)) else {
        return Ok(error_table(args.lua, "ERR wrong number or type of arguments")?);
    };
    if field == "err" {
        let text = text.to_string_lossy();
        let text = text.trim_prefix('-');
        return Ok(error_table(args.lua, with_code(text).trim_end_matches(['\r', '\n']))?);
    }
    Ok(reply::single(args.lua, field, text)?)
}

fn sha1hex(args: &Args<'_>) -> Result<String, Raise> {
    if args.len() != 1 {
        return Err(error("wrong number of arguments"));
    }
    let text = match args.get(1) {
        Value::String(_) | Value::Integer(_) | Value::Number(_) => args.string(1)?.as_bytes().to_vec(),
        _ => Vec::new(),
    };
    check(args.lua)?;
    Ok(sha1_smol::Sha1::from(text).digest().to_string())
}

fn set_resp(args: &Args<'_>) -> Result<(), Raise> {
    if args.len() != 1 {
        return Err(error("redis.setresp() requires one argument."));
    }
    match args.integer(1) {
        Ok(resp @ (2 | 3)) => with_run(args.lua, |run: &mut Run| {
            run.resp = resp as u8;
            run.host.lock().set_resp(run.resp);
        }),
        _ => Err(error("RESP version must be 2 or 3.")),
    }
}

/// Implements `redis.set_repl`, which checks its argument and has no effect: a script's changes always go to
/// all replicas.
fn set_replication(args: &Args<'_>) -> Result<(), Raise> {
    if args.len() != 1 {
        return Err(error("redis.set_repl() requires one argument."));
    }
    match args.integer(1) {
        Ok(0..=3) => Ok(()),
        _ => Err(error("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")),
    }
}

fn may_call(args: &Args<'_>) -> Result<bool, Raise> {
    let words = words(args)?;
    with_run(args.lua, |run| run.host.lock().may_call(&words))?
        .ok_or_else(|| error("Invalid command passed to redis.acl_check_cmd()"))
}

fn log(args: &Args<'_>) -> Result<(), Raise> {
    if args.len() < 2 {
        return Err(error("redis.log() requires two arguments or more."));
    }
    let Ok(number) = args.integer(1) else {
        return Err(error("First argument must be a number (log level)."));
    };
    let Some((_, level)) = usize::try_from(number).ok().and_then(|at| LEVELS.get(at)) else {
        return Err(error("Invalid debug level."));
    };
    let texts = (2..=args.len()).filter_map(|at| args.string(at).ok());
    check_text(args.lua, texts.clone().map(|text| text.as_bytes().len()).sum())?;
    let text: Vec<_> = texts.map(|text| text.as_bytes().to_vec()).collect();
    with_run(args.lua, |run| run.host.lock().log(*level, &text.join(&b' ')))
}
