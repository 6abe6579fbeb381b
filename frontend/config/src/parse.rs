//! Parsers for the settings that only frontends have. An error that is a `String` completes the sentence "expected …".

use std::path::PathBuf;
use std::time::Duration;

use tercet_commands::EventClasses;
use tercet_common::{Database, WorkerId};
use tercet_ring::ring::{MEMBERS_MAX, REPLICAS};
use tercet_settings::parse::{list, name, path, virtual_nodes};
use tercet_settings::{Invalid, units};

use crate::{Config, Location, RingWorker};

/// Parses the workers of the first ring, which must be distinct and enough for all copies of a key.
pub fn ring(text: &str) -> Result<Vec<RingWorker>, String> {
    let workers = list(text, ring_worker)?;
    let distinct: std::collections::HashSet<_> = workers.iter().map(|w| &w.id).collect();
    if distinct.len() != workers.len() {
        return Err("every worker once".to_owned());
    }
    if !(REPLICAS..=MEMBERS_MAX).contains(&workers.len()) {
        return Err(format!(
            "{REPLICAS} to {MEMBERS_MAX} workers: every key has three copies on different ones"
        ));
    }
    Ok(workers)
}

pub(crate) fn replacement_code(text: &str) -> Result<u64, String> {
    let code = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
    code.ok_or_else(|| "the 16 digits that the condition `NotTheOriginal` or the log names".to_owned())
}

/// Parses one worker of the ring, given as `ID[=VNODES][@ZONE]`.
fn ring_worker(text: &str) -> Result<RingWorker, String> {
    let (text, zone) = match text.split_once('@') {
        Some((text, zone)) => (text, name(zone)?),
        None => (text, String::new()),
    };
    let (id, virtual_nodes) = match text.split_once('=') {
        Some((id, number)) => (id, virtual_nodes(number)?),
        None => (text, Config::VIRTUAL_NODES),
    };
    let id = WorkerId::new(id).map_err(|error| error.to_string())?;
    Ok(RingWorker { id, virtual_nodes, zone })
}

pub(crate) fn names(text: &str) -> Result<Vec<String>, String> {
    list(text, name)
}

pub(crate) fn host_patterns(text: &str) -> Result<Vec<String>, String> {
    list(text, host_pattern)
}

fn host_pattern(text: &str) -> Result<String, String> {
    let name = text.trim_prefix("*.");
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
    };
    match text == "*" || name.split('.').all(is_label) {
        true => Ok(text.to_ascii_lowercase()),
        false => Err("a host name without a port, `*.` and a domain, or `*`".to_owned()),
    }
}

pub(crate) fn databases(text: &str) -> Result<u16, String> {
    let number = text.parse().ok().filter(|n| (1..=Database::CLIENTS_MAX).contains(n));
    number.ok_or_else(|| format!("1 to {}", Database::CLIENTS_MAX))
}

/// Parses the numbers of distinct databases, and sorts them. An empty text names none.
pub(crate) fn database_numbers(text: &str) -> Result<Vec<Database>, String> {
    let number = |text: &str| {
        let database = text.parse().ok().and_then(Database::new).filter(|database| !database.is_hidden());
        database.ok_or_else(|| format!("numbers from 0 to {}", Database::CLIENTS_MAX - 1))
    };
    let mut databases = if text.is_empty() { Vec::new() } else { list(text, number)? };
    databases.sort_unstable();
    Ok(databases)
}

pub(crate) fn share(text: &str) -> Result<f64, String> {
    text.parse::<f64>()
        .ok()
        .filter(|share| (0.0..=1.0).contains(share))
        .ok_or_else(|| "a number from 0 to 1".to_owned())
}

pub(crate) fn event_classes(text: &str) -> Result<EventClasses, String> {
    text.parse().map_err(str::to_owned)
}

pub(crate) fn absolute_path(text: &str) -> Result<PathBuf, String> {
    std::path::absolute(path(text)?).map_err(|_| "a path".to_owned())
}

/// Parses the path of a Unix socket, and makes it absolute.
pub fn socket_path(text: &str) -> Result<PathBuf, String> {
    if text.contains(char::is_control) || text.ends_with('/') {
        return Err("the path of a file".to_owned());
    }
    let path = absolute_path(text)?;
    match std::os::unix::net::SocketAddr::from_pathname(&path) {
        Ok(_) => Ok(path),
        Err(_) => Err("a shorter path: that of a Unix socket has at most about 100 bytes".to_owned()),
    }
}

/// Parses the permission bits of a file from octal digits, as `chmod` does.
pub fn file_mode(text: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
    mode.ok_or_else(|| "octal digits from 0 to 777".to_owned())
}

/// Parses the place of the archive, where an empty text means that there is none. A wrong URL may hold a password.
pub(crate) fn archive(text: &str) -> Result<Option<Location>, Invalid> {
    let location = (!text.is_empty()).then(|| text.parse::<Location>()).transpose();
    location.map_err(|error| Invalid::Confidential(error.to_string()))
}

pub(crate) fn retention(text: &str) -> Result<Duration, String> {
    let retention = units::duration(text).ok().filter(|retention| retention.as_secs() > 0);
    retention.ok_or_else(|| "a duration of at least 1s, such as 12h or 30d".to_owned())
}

/// Parses the Redis version to announce, which must be three numbers because clients expect that.
pub fn redis_version(text: &str) -> Result<String, String> {
    match Result::<Vec<u8>, _>::from_iter(text.split('.').map(str::parse)).as_deref() {
        Ok([major, minor, patch]) => Ok(format!("{major}.{minor}.{patch}")),
        _ => Err("a version such as 7.4.0".to_owned()),
    }
}
