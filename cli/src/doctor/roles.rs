//! Checks of a frontend or a worker, on its own machine and with its own settings.

use nix::sys::resource::{Resource, getrlimit};
use tercet_transfer::dial;

use super::{archive, postgres};
use crate::findings::{Level, Report, machine};
use crate::role::{FrontendArgs, WorkerArgs};
use crate::settings::process::RoleSettings;
use crate::settings::sizing::Plan;
use crate::settings::{self, Problems, ProcessEnvironment};

/// Reports on a role's settings, and returns its configuration if the role could start with them.
pub(super) fn checked<S>(report: &mut Report, read: Result<S, Problems>) -> Option<S> {
    let (config, error) = match read {
        Ok(config) => (Some(config), None),
        Err(problems) => (None, Some(problems.into())),
    };
    report.settings(error);
    config
}

pub(super) async fn frontend(report: &mut Report, args: FrontendArgs) {
    let read = settings::frontend::read(args.flags, &ProcessEnvironment);
    let Some(RoleSettings { config, plan, .. }) = checked(report, read) else { return };
    machine::memory(report, "frontend", plan.as_ref());
    for (setting, address) in
        [("resp", config.resp_listen), ("rest", config.rest_listen), ("listen", config.grpc_listen)]
    {
        machine::port(report, setting, address, true);
    }
    if let Some(address) = config.sentinel_listen {
        machine::port(report, "sentinel", address, true);
    }
    gateways(report, &config).await;
}

/// Checks whom a frontend serves, its certificates, its limit on open files and its archive.
pub(super) async fn gateways(report: &mut Report, config: &tercet_config::Config) {
    let is_exposed = !config.resp_listen.ip().is_loopback() || !config.rest_listen.ip().is_loopback();
    if is_exposed && config.password.is_none() {
        let advice = "set `password-file`, unless ACL SETUSER has locked the user `default`";
        let finding = match config.protected_mode {
            true => {
                "no password is set, so protected mode refuses other machines, and all REST clients unless `rest` is loopback"
            }
            false => "other machines can connect, and no password is set",
        };
        report.warning("access", finding, advice);
    }
    if is_exposed && config.tls.is_none() {
        report.warning("access", "clients' traffic is not encrypted", "set `tls-cert` and `tls-key`");
    }
    for tls in config.tls.iter().chain(&config.cluster_tls) {
        machine::certificates(report, tls.files());
    }
    if let Ok((_, files)) = getrlimit(Resource::RLIMIT_NOFILE)
        && files <= config.clients_max as u64
    {
        let finding = format!("{files} open files are too few for {} clients", config.clients_max);
        report.warning("limits", finding, "raise `ulimit -Hn`, or lower `clients-max`");
    }
    if let Some(location) = &config.archive {
        archive::check(report, &location.to_string(), Level::Problem).await;
    }
}

pub(super) async fn worker(report: &mut Report, args: WorkerArgs) {
    let read = settings::worker::read(args.flags, &ProcessEnvironment);
    let Some(RoleSettings { config, plan, .. }) = checked(report, read) else { return };
    machine::memory(report, "worker", plan.as_ref());
    machine::port(report, "listen", config.grpc_listen, true);
    if let Some(address) = config.metrics_listen {
        machine::port(report, "metrics-listen", address, true);
    }
    for frontend in &config.frontends {
        let advice = "start it, open the port, or correct the setting `frontends`";
        match dial(frontend) {
            Ok(_) => report.ok("frontend", format!("{frontend} accepts connections")),
            Err(error) => report.problem("frontend", format!("{frontend}: {error}"), advice),
        }
    }
    if let Some(tls) = &config.cluster_tls {
        machine::certificates(report, tls.files());
    }
    // The memory of a worker's container says nothing about that of its PostgreSQL.
    let memory = plan.as_ref().map(Plan::memory).filter(|_| !crate::memory::is_in_container());
    postgres::check(report, &config, memory).await;
}
