//! `tercet doctor`: looks for trouble and says what to do about it. It leaves everything as it was.

mod archive;
mod cluster;
mod postgres;
mod roles;
mod serve;

use std::process::ExitCode;

use tercet_cli::output;

use crate::findings::{Level, Report};
use crate::frontend::FrontendAt;
use crate::role::{FrontendArgs, WorkerArgs};
use crate::serve::SettingArgs;
use crate::settings::up::UpArgs;
use crate::up;

/// Check settings, ports, clocks, disks, PostgreSQL and certificates, and say what to do
///
/// By itself it checks a running cluster. Put `doctor` in front of `up`, `serve`, `frontend` or
/// `worker` to check that command's settings on this machine. Exits with 1 if it finds a problem.
#[derive(clap::Args, Debug)]
pub(crate) struct DoctorArgs {
    #[command(subcommand)]
    part: Option<Part>,
    #[command(flatten)]
    frontend: FrontendAt,
}

#[derive(clap::Subcommand, Debug)]
enum Part {
    /// Check whether `tercet up` can start with these options
    Up(Box<UpArgs>),
    /// Check whether `tercet serve` can start with these settings, and what it finds in its database
    Serve(SettingArgs),
    /// Check a frontend's settings, ports and certificates
    Frontend(FrontendArgs),
    /// Check a worker's settings, ports, certificates and PostgreSQL
    Worker(WorkerArgs),
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(args: DoctorArgs) -> anyhow::Result<ExitCode> {
    let mut report = Report::default();
    match args.part {
        None => cluster::check(&mut report, &args.frontend).await,
        Some(Part::Up(mut args)) => {
            up::preflight::check(&mut report, &mut args)?;
            if let Some(location) = &args.archive {
                archive::check(&mut report, location, Level::Problem).await;
            }
        }
        Some(Part::Serve(args)) => serve::check(&mut report, args).await,
        Some(Part::Frontend(args)) => roles::frontend(&mut report, args).await,
        Some(Part::Worker(args)) => roles::worker(&mut report, args).await,
    }
    output::print(&report);
    Ok(tercet_cli::exit::of(!report.has_problem()))
}
