//! Checks of `tercet serve`, on its own machine and with its own settings. The server belongs to an application, so
//! there is no advice on its tuning.

use indicatif::HumanBytes;
use tercet_serve::{Forecast, Start};
use tercet_worker::store::{ConnectionLimit, Fullness};

use super::{postgres, roles};
use crate::findings::{Level, Report, machine};
use crate::serve::SettingArgs;
use crate::settings::serve::ServeSettings;

/// The connections that a standby opens at its start, as in each rolling deployment.
const STANDBY_CONNECTIONS: usize = 2;
/// The share of their limit from which keys that are never evicted get a warning.
const FILLING_SHARE: f64 = 0.8;

pub(super) async fn check(report: &mut Report, args: SettingArgs) {
    let Some(settings) = roles::checked(report, args.read()) else { return };
    let ServeSettings { frontend, worker, plan, bytes_max, beacon, .. } = settings;
    let forecast = Box::pin(Forecast::make(frontend.clone(), &worker, bytes_max)).await;

    machine::memory(report, "serve", plan.as_ref());
    // A process that could serve this database would hold its lock, so the ports are then in use by something else.
    let is_alone = matches!(forecast, Ok(Forecast { start: Start::Serves, .. }));
    let listeners = [("resp", frontend.resp_listen), ("rest", frontend.rest_listen), ("listen", beacon)];
    for (setting, address) in listeners.into_iter().filter(|(_, address)| address.port() != 0) {
        machine::port(report, setting, address, !is_alone);
    }
    roles::gateways(report, &frontend).await;
    match forecast {
        Ok(forecast) => database(report, &forecast),
        Err(error) => postgres::failure(report, "database", &error, "the database's URL"),
    }
}

fn database(report: &mut Report, forecast: &Forecast) {
    let found = &forecast.database;
    report.ok(
        "database",
        format!("{} takes the login, and keeps a session for each connection", found.database),
    );
    if found.trusts_any_server {
        let finding =
            "the server is not verified, so whoever answers at its address gets the login and the keys";
        let advice = "add `sslmode=verify-full` to the URL, with `sslrootcert=FILE` for a private authority";
        report.warning("database", finding, advice);
    }
    start(report, &forecast.start);
    for limit in &found.connection_limits {
        connections(report, limit, found.connections_max);
    }
    match &found.old_snapshot {
        Some(holder) => report.warning(
            "vacuum",
            format!("{holder} holds an old snapshot, so dead rows pile up until writes get -OOM"),
            "end that transaction or drop that slot",
        ),
        None => report.ok("vacuum", "no long transaction holds it back"),
    }
    match &found.fullness {
        Some(Ok(fullness)) => size(report, forecast, fullness),
        Some(Err(error)) => {
            report.warning("size", format!("the store cannot be measured: {error}"), "see `tercet status`")
        }
        None if matches!(forecast.start, Start::Fails(_)) => {}
        None => report.ok("size", format!("a new store may take {}", HumanBytes(forecast.bytes_max))),
    }
}

fn start(report: &mut Report, start: &Start) {
    match start {
        Start::Serves => report.ok("start", "a process with these settings would serve"),
        Start::StandsBy { holder, unmet_demand } => {
            report.ok("start", format!("a new process would stand by, since another one serves{holder}"));
            if let Some(demand) = unmet_demand {
                report.warning("start", format!("that standby would not be ready: {demand}"), "");
            }
        }
        Start::Fails(reasons) => reasons.iter().for_each(|reason| report.problem("start", reason, "")),
    }
}

/// Judges one limit for a process that opens up to `own` connections. It makes do with fewer, but then leaves none to the
/// application.
fn connections(report: &mut Report, ConnectionLimit { object, max, taken }: &ConnectionLimit, own: usize) {
    let (free, wanted) = (max.saturating_sub(*taken), own + STANDBY_CONNECTIONS);
    let level = match free {
        _ if free < own => Level::Problem,
        _ if free < wanted => Level::Warning,
        _ => Level::Ok,
    };
    let (name, advice) = match object {
        Some(object) => (object.as_str(), format!("ALTER {object} CONNECTION LIMIT {}", taken + wanted)),
        None => {
            ("max_connections", format!("close {} connections, or raise it", wanted.saturating_sub(free)))
        }
    };
    let finding = format!(
        "{name} leaves {free} of {max} connections; Tercet opens up to {own}, and a standby {STANDBY_CONNECTIONS}"
    );
    report.add(level, "connections", finding, &advice);
}

fn size(report: &mut Report, forecast: &Forecast, fullness: &Fullness) {
    let limit = forecast.size_limit(fullness);
    let setting = if limit.is_set_by_database() { "database-bytes-max" } else { "maxmemory" };
    let (bytes, bytes_max) = (fullness.report.data_bytes, limit.effective_max().cast_unsigned());
    let (level, outcome) = match bytes as f64 / bytes_max as f64 {
        _ if limit.evicts() && !fullness.report.is_full() => (Level::Ok, "keys are evicted"),
        1.0.. => (Level::Problem, "writes get -OOM"),
        FILLING_SHARE.. => (Level::Warning, "writes get -OOM"),
        _ => (Level::Ok, "writes get -OOM"),
    };
    let [bytes, bytes_max] = [bytes, bytes_max].map(HumanBytes);
    let finding = format!("the keys take {bytes}; under `{setting}`, {outcome} from about {bytes_max}");
    report.add(level, "size", finding, &format!("delete keys, or raise `{setting}`"));

    let [files, files_max] = [fullness.file_bytes, forecast.bytes_max].map(HumanBytes);
    report.add(
        if fullness.awaits_vacuum { Level::Warning } else { Level::Ok },
        "size",
        format!("the tables take {files} of {files_max}"),
        "raise `database-bytes-max`, or writes wait for a vacuum after each start",
    );
}
