//! How commands print their results: as text, or with `--json` as one JSON value per line.

use std::fmt::Display;
use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use jiff::Timestamp;
use serde::Serialize;
use tercet_common::UnixMillis;

static JSON: AtomicBool = AtomicBool::new(false);

pub fn set_json(json: bool) {
    JSON.store(json, Ordering::Relaxed);
}

pub fn is_json() -> bool {
    JSON.load(Ordering::Relaxed)
}

/// Whether output to `stream` should be coloured: it must be a terminal, and `NO_COLOR` must be unset or empty (see
/// no-color.org).
pub fn has_color(stream: &impl IsTerminal) -> bool {
    stream.is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Prints `json` if `--json` was given, and `text` otherwise. Returns `false` if the write fails, as it does once a
/// reader such as `head` has closed the pipe.
pub fn either(text: impl Display, json: &impl Serialize) -> bool {
    let mut out = std::io::stdout().lock();
    match is_json() {
        true => serde_json::to_writer(&mut out, json).is_ok() && writeln!(out).is_ok(),
        false => writeln!(out, "{text}").is_ok(),
    }
}

pub fn print(result: &(impl Display + Serialize)) -> bool {
    either(result, result)
}

pub fn message(text: &str) {
    either(text, &serde_json::json!({ "message": text }));
}

/// Prints the result of a command that has succeeded.
pub fn report(result: impl Display + Serialize) -> ExitCode {
    print(&result);
    ExitCode::SUCCESS
}

/// Formats a time as RFC 3339 in UTC, with milliseconds.
pub fn timestamp(at: UnixMillis) -> String {
    format!("{:.3}", Timestamp::from_millisecond(at.0).unwrap_or(Timestamp::MAX))
}
