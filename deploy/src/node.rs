//! `tercet node`: asks the supervisor of the local cluster to act on one of its parts.

use std::process::ExitCode;

use comfy_table::{Table, presets};
use tercet_cli::args::PlaceArgs;
use tercet_cli::datadir::DataDir;
use tercet_cli::output;

use crate::failover;
use crate::up::control::{Answer, Request, ask};
use crate::up::part::{Action, PartStatus};

#[derive(clap::Args, Debug)]
pub(crate) struct NodeArgs {
    #[command(subcommand)]
    pub(crate) action: NodeAction,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum NodeAction {
    /// Show the parts and their states
    List {
        #[command(flatten)]
        place: PlaceArgs,
    },
    /// Stop a part gracefully, with SIGTERM or with PostgreSQL's fast shutdown
    Stop(NodeTarget),
    /// Kill a part (SIGKILL)
    Kill(NodeTarget),
    /// Start a part that is stopped, killed or has exited
    Start(NodeTarget),
    /// Add a worker with a PostgreSQL of its own; it joins the ring and gets its share of the data
    Add {
        #[command(flatten)]
        place: PlaceArgs,
    },
    /// Give a worker an empty database in place of one that is lost or damaged
    #[command(
        long_about = "Gives a worker an empty database in place of one that is lost or damaged. The old one is not \
                      deleted, but renamed with the date and time. The worker gets its share of the data from the others."
    )]
    Replace(NodeTarget),
    /// The same as `tercet failover`
    MoveFrontend(Box<failover::FailoverArgs>),
}

#[derive(clap::Args, Debug)]
pub(crate) struct NodeTarget {
    /// The part's name, such as w1, w1-db or frontend
    pub(crate) id: String,
    #[command(flatten)]
    pub(crate) place: PlaceArgs,
}

pub(crate) fn run(args: NodeArgs) -> anyhow::Result<ExitCode> {
    let (place, request) = match args.action {
        NodeAction::List { place } => (place, Request::List),
        NodeAction::Stop(target) => act(target, Action::Stop),
        NodeAction::Kill(target) => act(target, Action::Kill),
        NodeAction::Start(target) => act(target, Action::Start),
        NodeAction::MoveFrontend(args) => return failover::run(&args).map(tercet_cli::exit::done),
        NodeAction::Add { place } => (place, Request::Add),
        NodeAction::Replace(target) => (target.place, Request::Replace { id: target.id }),
    };
    let dir = DataDir::locate(place.data_dir.as_deref())?;
    let Some(running) = dir.running() else {
        eprintln!(
            "tercet: no cluster runs in {}: start it with `tercet up`, or name its directory with --data-dir",
            dir.root().display()
        );
        return Ok(ExitCode::from(tercet_cli::exit::UNUSABLE));
    };
    match ask(&running.control, &request)? {
        Answer::Failed { error } => anyhow::bail!(error),
        Answer::Done { message } => output::message(&message),
        Answer::Parts { parts } if output::is_json() => println!("{}", serde_json::to_string_pretty(&parts)?),
        Answer::Parts { parts } => println!("{}", table(&parts)),
    }
    Ok(ExitCode::SUCCESS)
}

fn act(target: NodeTarget, action: Action) -> (PlaceArgs, Request) {
    (target.place, Request::Act { action, id: target.id })
}

fn table(parts: &[PartStatus]) -> Table {
    let mut table = Table::new();
    table
        .load_style(presets::UTF8_FULL_CONDENSED)
        .set_header(["id", "kind", "pid", "state", "address", "since"]);
    for part in parts {
        table.add_row([
            part.id.clone(),
            part.kind.name().to_owned(),
            part.pid.map_or_else(|| "–".to_owned(), |pid| pid.to_string()),
            part.describe(),
            part.address.clone(),
            format!("{} ago", tercet_cli::units::age(part.age_ms())),
        ]);
    }
    table
}
