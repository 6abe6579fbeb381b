//! `cjson`, with the texts and limits of lua-cjson 2.1 as Redis has it.

mod decode;
mod encode;
mod number;

use mlua::{Lua, Table, Value};

use crate::raise::{Args, Raise, function};
use crate::run::with_run;

/// Options that a script may set. They last for its run.
#[derive(Clone, Debug)]
pub(crate) struct JsonOptions {
    /// Write sparse arrays as objects instead of failing.
    sparse_convert: bool,
    /// An array is sparse if its highest index is above `sparse_safe` and above this many times its
    /// elements; 0: never.
    sparse_ratio: i64,
    sparse_safe: i64,
    encode_max_depth: i64,
    decode_max_depth: i64,
    /// Significant digits of numbers, at most 14.
    precision: i64,
    keep_buffer: bool,
    encode_invalid: InvalidNumbers,
    decode_invalid: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum InvalidNumbers {
    Refuse,
    Write,
    Null,
}

impl Default for JsonOptions {
    fn default() -> Self {
        Self {
            sparse_convert: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_max_depth: 1_000,
            decode_max_depth: 1_000,
            precision: 14,
            keep_buffer: true,
            encode_invalid: InvalidNumbers::Refuse,
            decode_invalid: true,
        }
    }
}

/// Nesting beyond this needs more room than Lua has, whatever a script sets.
const DEPTH_MAX: i64 = 2_000;

pub(crate) fn table(lua: &Lua) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("encode", function(lua, encode::encode)?)?;
    table.raw_set("decode", function(lua, decode::decode)?)?;
    table.raw_set("null", Value::NULL)?;
    table.raw_set("_NAME", "cjson")?;
    table.raw_set("_VERSION", "2.1.0")?;
    table.raw_set(
        "encode_sparse_array",
        function(lua, |args| {
            at_most(args, 3)?;
            let mut options = options(args)?;
            switch(args, 1, &mut options.sparse_convert)?;
            integer(args, 2, 0, &mut options.sparse_ratio)?;
            integer(args, 3, 0, &mut options.sparse_safe)?;
            let set = (options.sparse_convert, options.sparse_ratio, options.sparse_safe);
            keep(args, options).map(|()| set)
        })?,
    )?;
    setting(lua, &table, "encode_max_depth", |args, options| {
        integer(args, 1, 1, &mut options.encode_max_depth).map(Value::Integer)
    })?;
    setting(lua, &table, "decode_max_depth", |args, options| {
        integer(args, 1, 1, &mut options.decode_max_depth).map(Value::Integer)
    })?;
    setting(lua, &table, "encode_number_precision", |args, options| {
        let mut precision = options.precision;
        integer(args, 1, 1, &mut precision)?;
        if precision > 14 {
            return Err(Raise::Argument(1, "expected integer between 1 and 14".to_owned()));
        }
        options.precision = precision;
        Ok(Value::Integer(precision))
    })?;
    setting(lua, &table, "encode_keep_buffer", |args, options| {
        switch(args, 1, &mut options.keep_buffer).map(Value::Boolean)
    })?;
    setting(lua, &table, "decode_invalid_numbers", |args, options| {
        switch(args, 1, &mut options.decode_invalid).map(Value::Boolean)
    })?;
    setting(lua, &table, "encode_invalid_numbers", |args, options| {
        if let Value::String(word) = args.get(1)
            && *word.as_bytes() == *b"null"
        {
            options.encode_invalid = InvalidNumbers::Null;
        } else if !args.get(1).is_nil() {
            let mut is_on = false;
            switch(args, 1, &mut is_on)?;
            options.encode_invalid = if is_on { InvalidNumbers::Write } else { InvalidNumbers::Refuse };
        }
        match options.encode_invalid {
            InvalidNumbers::Null => Ok(Value::String(args.lua.create_string("null")?)),
            other => Ok(Value::Boolean(other == InvalidNumbers::Write)),
        }
    })?;
    Ok(table)
}

/// A function that reads or changes one option, and answers with its value.
fn setting(
    lua: &Lua,
    table: &Table,
    name: &str,
    change: impl Fn(&Args<'_>, &mut JsonOptions) -> Result<Value, Raise> + Send + 'static,
) -> mlua::Result<()> {
    let function = function(lua, move |args| {
        at_most(args, 1)?;
        let mut options = options(args)?;
        let value = change(args, &mut options)?;
        keep(args, options).map(|()| value)
    })?;
    table.raw_set(name, function)
}

fn options(args: &Args<'_>) -> Result<JsonOptions, Raise> {
    with_run(args.lua, |run| run.json.clone())
}

fn keep(args: &Args<'_>, options: JsonOptions) -> Result<(), Raise> {
    with_run(args.lua, |run| run.json = options)
}

fn at_most(args: &Args<'_>, count: usize) -> Result<(), Raise> {
    if args.len() <= count {
        return Ok(());
    }
    Err(Raise::Argument(count + 1, "found too many arguments".to_owned()))
}

fn integer(args: &Args<'_>, at: usize, least: i64, option: &mut i64) -> Result<i64, Raise> {
    const MOST: i64 = i32::MAX as i64;
    if !args.get(at).is_nil() {
        let value = args.integer(at)?;
        if !(least..=MOST).contains(&value) {
            return Err(Raise::Argument(1, format!("expected integer between {least} and {MOST}")));
        }
        *option = value;
    }
    Ok(*option)
}

fn switch(args: &Args<'_>, at: usize, option: &mut bool) -> Result<bool, Raise> {
    match args.get(at) {
        Value::Nil => {}
        Value::Boolean(value) => *option = *value,
        _ => {
            let word = args.string(at)?.to_string_lossy();
            *option = match word.as_str() {
                "on" => true,
                "off" => false,
                _ => return Err(Raise::Argument(at, format!("invalid option '{word}'"))),
            };
        }
    }
    Ok(*option)
}
