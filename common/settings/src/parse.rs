//! Parsers for the values of settings that frontends and workers have in common. Each error completes the sentence
//! "expected …".

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use strum::VariantNames;
use tercet_ring::ring::{ADDRESS_BYTES_MAX, VIRTUAL_NODES_MAX};
use tercet_ring::shards::SHARDS_MAX;

use crate::{address, units};

/// The highest `value-bytes-max` that may be set, which is the size of the largest string in Redis.
pub const VALUE_BYTES_CEILING: usize = 512 * 1024 * 1024;

/// Parses a comma-separated list, each item with `parse`. A repeated item is an error.
pub fn list<T: PartialEq>(text: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    let mut items = Vec::new();
    for item in text.split(',') {
        let item = parse(item.trim())?;
        if items.contains(&item) {
            return Err("a list without repetitions".to_owned());
        }
        items.push(item);
    }
    Ok(items)
}

/// Parses `yes` or `no` and their usual synonyms, in upper or lower case.
pub fn yes_no(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "yes" | "true" | "on" | "1" => Ok(true),
        "no" | "false" | "off" | "0" => Ok(false),
        _ => Err("yes or no".to_owned()),
    }
}

/// Parses the name of an enum's variant. The error lists all names.
pub fn choice<T: FromStr + VariantNames>(text: &str) -> Result<T, String> {
    let (last, others) = T::VARIANTS.split_last().expect("there is something to choose");
    text.parse().map_err(|_| format!("{} or {last}", others.join(", ")))
}

/// Parses a name, which may be empty. Its length is limited because it appears in logs, metrics and messages.
pub fn name(text: &str) -> Result<String, String> {
    let ok = text.len() <= 64
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-'));
    if ok { Ok(text.to_owned()) } else { Err("at most 64 of a-z, A-Z, 0-9, `.`, `_`, `-`".to_owned()) }
}

/// Parses a cluster's name, which must not be empty because the workers store it.
pub fn cluster_id(text: &str) -> Result<String, String> {
    if text.is_empty() { Err("a name".to_owned()) } else { name(text) }
}

/// Parses a path, in which a leading `~` is the home directory, because no shell sees a file of settings or the value
/// of `--flag=~/x`. A path that begins with anything else for a shell to expand is refused: data in a directory called
/// `$HOME` is lost to the next start, and invites `rm -r $HOME`.
pub fn path(text: &str) -> Result<PathBuf, String> {
    let literal = Path::new(text);
    match literal.strip_prefix("~").ok().zip(std::env::home_dir()) {
        // Data that lies under the literal name must not seem to be gone.
        Some((rest, home)) if !literal.exists() => Ok(home.join(rest)),
        Some(_) => {
            Err("a full path, or ./ before the `~`, because this directory has an entry called `~`"
                .to_owned())
        }
        None if text.starts_with(['~', '$']) => {
            Err("a path that needs no shell to expand it, such as /srv/kv or ~/kv".to_owned())
        }
        None => Ok(literal.to_owned()),
    }
}

/// Parses a whole number of at least 1.
pub fn count(text: &str) -> Result<usize, String> {
    text.parse().ok().filter(|n| *n >= 1).ok_or_else(|| "a whole number of at least 1".to_owned())
}

/// Parses a number of shards that a cluster can have.
pub fn shard_count(text: &str) -> Result<u16, String> {
    let count = text.parse().ok().filter(|count| (1..=SHARDS_MAX).contains(&usize::from(*count)));
    count.ok_or_else(|| format!("a number from 1 to {SHARDS_MAX}"))
}

/// Parses a worker's weight in the ring, as a number of virtual nodes.
pub fn virtual_nodes(text: &str) -> Result<u32, String> {
    text.parse()
        .ok()
        .filter(|n| (1..=VIRTUAL_NODES_MAX).contains(n))
        .ok_or_else(|| format!("1 to {VIRTUAL_NODES_MAX} virtual nodes"))
}

/// Parses a duration that is above zero and at most a day.
pub fn timeout(text: &str) -> Result<Duration, String> {
    let day = Duration::from_hours(24);
    units::duration(text)
        .and_then(|d| if !d.is_zero() && d <= day { Ok(d) } else { Err("between 1ms and 24h".to_owned()) })
}

/// Parses a size in bytes that is above zero.
pub fn size(text: &str) -> Result<usize, String> {
    units::bytes(text).and_then(|n| if n > 0 { Ok(n) } else { Err("a size above 0".to_owned()) })
}

/// Parses the limit on the size of a value, from one byte to [`VALUE_BYTES_CEILING`].
pub fn value_bytes(text: &str) -> Result<usize, String> {
    size(text).and_then(|n| if n <= VALUE_BYTES_CEILING { Ok(n) } else { Err("at most 512MiB".to_owned()) })
}

/// Parses an advertised address, for which the ring configuration has limited room. A missing host or port is taken
/// from `listen`.
pub fn advertised(text: &str, listen: SocketAddr) -> Result<String, String> {
    let address = address::advertised(text, listen)?;
    if address.len() <= ADDRESS_BYTES_MAX {
        Ok(address)
    } else {
        Err(format!("at most {ADDRESS_BYTES_MAX} bytes"))
    }
}
