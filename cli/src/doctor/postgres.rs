//! Checks of a worker's PostgreSQL.

use tercet_worker::Config;
use tercet_worker::store::{Inspection, StoreError, inspect};

use crate::findings::{Report, machine};
use crate::postgres_settings::PostgresSettings;

/// The oldest major version that the README promises.
const MAJOR_SUPPORTED: usize = 15;
/// The number of connections that a PostgreSQL should allow in addition to those of its worker, for the doctor or
/// for people.
const SPARE_CONNECTIONS: usize = 2;

/// Connects to the PostgreSQL of `worker`, checks it, and adds the findings to `report`. `memory` is the number of
/// bytes for the worker and its PostgreSQL together, if that is known.
pub(super) async fn check(report: &mut Report, worker: &Config, memory: Option<u64>) {
    let subject = format!("{}-db", worker.id);
    match Box::pin(inspect(worker)).await {
        Ok(found) => judge(report, &subject, &found, memory),
        Err(error) => failure(report, &subject, &error, "the setting `postgres`"),
    }
}

/// Reports why a database cannot be looked at. `address` names the place where the user has given its address.
pub(super) fn failure(report: &mut Report, subject: &str, error: &StoreError, address: &str) {
    let advice = match error {
        _ if error.is_refused_login() => format!(
            "correct the login or the TLS options in {address}. If the role has a new password, a running process needs \
             it too: it rereads `postgres-file`, `postgres-password-file` and ~/.pgpass, but any other new URL needs a \
             restart"
        ),
        StoreError::Refused(_) => format!("correct that, or {address}"),
        StoreError::Unreachable(cause) if cause.is_too_many_connections() => {
            "raise the CONNECTION LIMIT, or max_connections".to_owned()
        }
        _ => format!("start PostgreSQL, or correct {address}"),
    };
    report.problem(subject, error, &advice);
}

fn judge(report: &mut Report, subject: &str, found: &Inspection, memory: Option<u64>) {
    let setting = |name: &str| found.settings.get(name).map_or("", String::as_str);
    let number = |name: &str| setting(name).parse::<usize>().unwrap_or_default();
    let change = |name: &str, value: &str, then: &str| match found.settings_place {
        Some(place) => format!("set {name} = {value} in {place}"),
        None => format!("ALTER SYSTEM SET {name} = {value}, {then}"),
    };
    let major = number("server_version_num") / 10_000;
    match &found.refusal {
        Some(reason) => report.problem(subject, reason, "correct that: the worker refuses to start"),
        None => report.ok(subject, format!("PostgreSQL {major} commits durably")),
    }
    if major < MAJOR_SUPPORTED {
        report.warning(
            subject,
            format!("PostgreSQL {major} is out of support"),
            "upgrade one worker at a time",
        );
    }
    let connections = found.connections_max + SPARE_CONNECTIONS;
    for (object, limit) in found.connection_limits.iter().filter(|(_, limit)| *limit < found.connections_max)
    {
        let finding = format!(
            "{object} allows {limit} connections, and the worker opens up to {}",
            found.connections_max
        );
        report.problem(subject, finding, &format!("ALTER {object} CONNECTION LIMIT {connections}"));
    }
    let needed = connections + number("superuser_reserved_connections") + number("reserved_connections");
    if number("max_connections") < needed {
        let then = "or change PostgreSQL's command line if that sets it; then restart PostgreSQL";
        let advice = change("max_connections", &needed.to_string(), then);
        report.problem(subject, "max_connections is too low for `readers` and `writers`", &advice);
    }
    // Autovacuum chooses its tables by the counts.
    for name in ["autovacuum", "track_counts"].into_iter().filter(|name| setting(name) == "off") {
        let advice = change(name, "on", "and reload PostgreSQL");
        report.problem(subject, format!("{name} is off, so tables grow without end"), &advice);
    }
    // A server whose disk the worker cannot see is probably on another machine, whose memory is unknown.
    let memory = memory.filter(|_| found.disk.is_some());
    let lacking = PostgresSettings::for_memory(memory).lacking(&found.settings);
    if !lacking.is_empty() {
        let finding = format!("long loads are slower without {}", lacking.join(", "));
        report.warning(
            subject,
            finding,
            "set these, and restart PostgreSQL; `tercet postgres-settings` explains them",
        );
    }
    // Nobody can run a program on the files of a managed service.
    if setting("data_checksums") == "off" && found.settings_place.is_none() {
        let advice = "stop PostgreSQL and run `pg_checksums --enable`";
        report.warning(
            subject,
            "without data checksums a damaged block or index can hide keys unnoticed",
            advice,
        );
    }
    if found.checksum_failures > 0 {
        let finding = format!(
            "PostgreSQL has counted {} checksum failures, the last within a day",
            found.checksum_failures
        );
        report.warning(subject, finding, "check its disk, and run `tercet scrub`");
    }
    machine::clock(report, subject, found.clock_ahead_ms);
    match &found.disk {
        Some(disk) => machine::disk(report, subject, disk.free_bytes),
        None => report.warning(
            subject,
            "the worker cannot see its disk",
            "set `postgres-data`, or watch it otherwise",
        ),
    }
}

#[cfg(test)]
mod tests {
    use tercet_worker::store::Disk;

    use super::*;

    #[test]
    fn every_fault_of_a_server_is_named() {
        let settings = [
            ("server_version_num", "130004"),
            ("max_connections", "5"),
            ("autovacuum", "off"),
            ("data_checksums", "off"),
            ("shared_buffers", "16384"),
        ];
        let found = Inspection {
            refusal: Some("fsync is off".to_owned()),
            settings: settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            connections_max: 12,
            connection_limits: vec![("ROLE kv".to_owned(), 3), ("DATABASE kv".to_owned(), 12)],
            clock_ahead_ms: -2_500,
            checksum_failures: 7,
            disk: Some(Disk { free_bytes: 1 << 20, total_bytes: 1 << 40 }),
            settings_place: None,
        };
        let mut report = Report::default();
        judge(&mut report, "w1-db", &found, Some(8 << 30));
        let text = report.to_string();
        for part in [
            "fsync",
            "13 is out of",
            "max_connections = 14",
            "ALTER ROLE kv CONNECTION LIMIT 14",
            "autovacuum",
            "shared_buffers = 2048MB",
            "pg_checksums",
            "7 checksum failures",
            "-2.5 s",
            "1.00 MiB",
        ] {
            assert!(text.contains(part), "{part} is not in:\n{text}");
        }
        assert!(text.ends_with("problems: 5, warnings: 5"), "{text}");

        let (managed, mut report) =
            (Inspection { settings_place: Some("the flags"), ..found }, Report::default());
        judge(&mut report, "w1-db", &managed, None);
        let text = report.to_string();
        assert!(text.contains("set autovacuum = on in the flags"), "{text}");
        assert!(!text.contains("ALTER SYSTEM") && !text.contains("pg_checksums"), "{text}");
    }
}
