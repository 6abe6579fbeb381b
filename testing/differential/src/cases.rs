//! Runs a file of recorded cases, and reports the share that passes for each Redis version.
//!
//! The file is a JSON array in the format of the `resp-compatibility` test suite:
//!
//! ```json
//! [{"name": "append", "since": "2.0.0", "command": ["append k \"a b\""], "result": [3]}]
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use anyhow::{Context, ensure};
use serde::Deserialize;
use serde_json::Value;
use tercet_harness::peer::Peer;
use tercet_harness::resp::Reply;

use crate::generator::Command;

/// How far apart two numbers may be in a case with `float_result`.
const TOLERANCE: f64 = 1e-9;

#[derive(Deserialize)]
struct Case {
    name: String,
    since: String,
    command: Vec<String>,
    result: Vec<Value>,
    /// Whether the case's commands contain escapes such as `\x00`, which must be decoded.
    #[serde(default)]
    command_binary: bool,
    /// Whether the elements of arrays in the case's replies may come in any order.
    #[serde(default)]
    sort_result: bool,
    #[serde(default)]
    float_result: bool,
}

/// The results of the recorded cases: the share that passed for each Redis version, and the failures. Its `Display` is
/// a table for people.
#[derive(Debug, Default)]
pub struct Shares {
    /// The numbers of passed cases and of all cases, by the major and minor Redis version that introduced their
    /// commands.
    by_version: BTreeMap<(u32, u32), (u32, u32)>,
    pub failures: Vec<String>,
}

impl fmt::Display for Shares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.failures.iter().try_for_each(|failure| writeln!(f, "{failure}"))?;
        writeln!(f, "up to Redis  passed  cases    share")?;
        let (mut passed, mut all) = (0, 0);
        for ((major, minor), added) in &self.by_version {
            (passed, all) = (passed + added.0, all + added.1);
            let share = 100.0 * f64::from(passed) / f64::from(all);
            writeln!(f, "{major:>9}.{minor}  {passed:>6}  {all:>5}  {share:>5.1} %")?;
        }
        Ok(())
    }
}

/// Runs every case in `json` against the Tercet at `address`, each on a new connection and an empty store. Refuses a
/// Tercet that holds keys, because it flushes all databases.
pub fn run(json: &str, address: SocketAddr) -> anyhow::Result<Shares> {
    let cases: Vec<Case> = serde_json::from_str(json).context("reading the cases")?;
    let mut cleaner = crate::tercet::connect_to_empty(address)?;
    let mut shares = Shares::default();
    for case in cases {
        let version = case.version().with_context(|| format!("{}: `since` is no version", case.name))?;
        let (passed, all) = shares.by_version.entry(version).or_default();
        *all += 1;
        match case.run(&mut Peer::tcp(address)?) {
            Ok(()) => *passed += 1,
            Err(error) => shares.failures.push(format!("{}: {error:#}", case.name)),
        }
        let flushed = cleaner.call(&["FLUSHALL"])?;
        ensure!(!matches!(flushed, Reply::Error(_)), "FLUSHALL answered {flushed}");
    }
    Ok(shares)
}

impl Case {
    fn version(&self) -> Option<(u32, u32)> {
        let mut numbers = self.since.split('.').map(|number| number.parse().ok());
        numbers.next()?.zip(numbers.next()?)
    }

    fn run(&self, peer: &mut Peer) -> anyhow::Result<()> {
        ensure!(self.command.len() <= self.result.len(), "there are more commands than results");
        for (line, wanted) in self.command.iter().zip(&self.result) {
            let words = split(line, self.command_binary).with_context(|| format!("cannot read `{line}`"))?;
            let reply = peer.call(&words)?;
            ensure!(self.matches(wanted, &reply), "`{line}` answered {reply}, expected {wanted}");
        }
        Ok(())
    }

    fn matches(&self, wanted: &Value, reply: &Reply) -> bool {
        match (wanted, reply) {
            (Value::Null, Reply::Null | Reply::NullArray) => true,
            (_, Reply::Integer(number)) => wanted == number,
            (_, Reply::Simple(text)) => wanted == text,
            (Value::String(text), Reply::Bulk(bytes)) => {
                let numbers = text.parse::<f64>().ok().zip(crate::comparison::number(bytes));
                let is_near = numbers.is_some_and(|(a, b)| (a - b).abs() <= TOLERANCE);
                text.as_bytes() == bytes || self.float_result && is_near
            }
            (Value::Array(wanted), Reply::Array(items)) if wanted.len() == items.len() => {
                let mut unmatched: Vec<_> = items.iter().collect();
                wanted.iter().all(|wanted| {
                    let at = unmatched.iter().position(|item| self.matches(wanted, item));
                    at.filter(|at| self.sort_result || *at == 0).map(|at| unmatched.remove(at)).is_some()
                })
            }
            _ => false,
        }
    }
}

/// Splits a case's command line into words, at spaces outside double quotes. Returns `None` for a broken escape or an
/// unclosed quote.
fn split(line: &str, has_escapes: bool) -> Option<Command> {
    let (mut words, mut word, mut is_quoted) = (Vec::new(), None::<Vec<u8>>, false);
    let mut bytes = line.bytes();
    while let Some(byte) = bytes.next() {
        if byte == b' ' && !is_quoted {
            words.extend(word.take());
            continue;
        }
        let word = word.get_or_insert_default();
        match byte {
            b'"' => is_quoted = !is_quoted,
            b'\\' if has_escapes => word.push(unescape(&mut bytes)?),
            _ => word.push(byte),
        }
    }
    words.extend(word);
    (!is_quoted).then_some(words)
}

fn unescape(bytes: &mut impl Iterator<Item = u8>) -> Option<u8> {
    Some(match bytes.next()? {
        b'x' => u8::from_str_radix(str::from_utf8(&[bytes.next()?, bytes.next()?]).ok()?, 16).ok()?,
        b'a' => 7,
        b'b' => 8,
        b't' => b'\t',
        b'n' => b'\n',
        b'r' => b'\r',
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tercet::{Engine, Tercet};

    #[test]
    fn cases_pass_or_fail_and_are_counted_by_version() {
        let cases = r#"[
            {"name": "escapes", "since": "1.0.0", "command_binary": true,
             "command": ["append k \"a \\x00\\n\"", "get other"], "result": [4, null]},
            {"name": "any order", "since": "1.0.5", "sort_result": true,
             "command": ["rpush k a b", "lrange k 0 -1"], "result": [2, ["b", "a"]]},
            {"name": "wrong order", "since": "2.8.0",
             "command": ["rpush k a b", "lrange k 0 -1"], "result": [2, ["b", "a"]]},
            {"name": "wrong type", "since": "2.8.9", "command": ["incr k"], "result": ["1"]}
        ]"#;
        let tercet = Tercet::start(Engine::Durable, 1024).unwrap();
        let shares = run(cases, tercet.address).unwrap();
        assert_eq!(shares.by_version, BTreeMap::from([((1, 0), (2, 2)), ((2, 8), (0, 2))]), "{shares}");
        assert!(shares.to_string().ends_with("50.0 %\n"), "{shares}");
    }
}
