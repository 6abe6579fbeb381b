//! `tercet serve`: a worker and a frontend in one process, on a PostgreSQL that belongs to somebody else.
//!
//! ```text
//! start ─▶ stand by ── the database's lock ──▶ serve ── the lock is lost ──▶ exec ─▶ start …
//! ```
//!
//! The time for which the process holds the lock is a [*life*](tercet_serve). Afterwards another process may have
//! written, or the database may have gone back. So the program [replaces itself](again), and no cache, term or session
//! outlives it. It does the same to read a [new URL](rotation).

mod again;
mod rotation;

use indicatif::HumanBytes;
use tercet_cli::output;
use tercet_config::Config;
use tercet_serve::{EarlierLife, Settings, WORKER_THREAD};
use tercet_worker::SchemaName;
use tercet_worker::sole::{BYTES_MAX_DEFAULT, Sole};

use self::rotation::Rotation;
use crate::memory::Pages;
use crate::role::{self, Launch};
use crate::settings::serve::{ServeRole, ServeSettings};
use crate::settings::{Flags, Problems, ProcessEnvironment, sizing};

const GUARANTEE: &str =
    "An acknowledged write is committed in PostgreSQL, and reads are as consistent as its own.";

/// Run Tercet as one process, on a PostgreSQL that you already have
///
/// It keeps one copy of every key, in a schema of that database, and nothing on this machine. An acknowledged write is
/// committed there. The role needs only the right to create a schema. With --schema, several stores share a database.
///
/// A second process on the same schema stands by. It forwards its clients to the first one, and takes over when that
/// fails or stops.
///
/// Every setting can be a flag, a TERCET_… variable or a line of the TOML file given by --config.
#[derive(clap::Args, Debug)]
#[command(after_long_help = "\
Examples:
  tercet serve postgres://shop@db.example.org/shop
  DATABASE_URL=postgres://… TERCET_PASSWORD=secret tercet serve --resp 0.0.0.0:6379 --rest 0.0.0.0:8080")]
pub(crate) struct ServeArgs {
    #[command(flatten)]
    settings: SettingArgs,
    #[command(flatten)]
    launch: Launch,
    /// What this process has kept from before it replaced itself
    #[arg(long, hide = true, env = again::VARIABLE)]
    earlier_life: Option<EarlierLife>,
}

// The arguments that `tercet doctor serve` takes too. A doc comment here would become the commands' help.
#[derive(clap::Args, Debug)]
pub(crate) struct SettingArgs {
    /// The database, as a postgres:// URL or a connection string [env: DATABASE_URL]
    // Further words are refused with the settings, because clap's error would quote them, password and all.
    url: Vec<String>,
    #[command(flatten)]
    flags: Flags<ServeRole>,
}

impl SettingArgs {
    pub(crate) fn read(self) -> Result<ServeSettings, Problems> {
        crate::settings::serve::read(self.url, self.flags, &ProcessEnvironment)
    }
}

/// Stands by or serves until SIGTERM or SIGINT.
pub(crate) fn run(ServeArgs { settings, launch, earlier_life }: ServeArgs) -> anyhow::Result<()> {
    let ServeSettings { frontend, worker, process, plan, bytes_max, beacon, url_file } = settings.read()?;
    let (plan, exit_with_parent) = (plan.as_ref(), launch.exit_with_parent);
    let frontend = launch.describe_to(frontend);
    let worker = tercet_worker::Config { version: role::VERSION, ..worker };
    role::check_limit(plan, exit_with_parent)?;
    role::end_on_panic(Some(WORKER_THREAD));
    let mut ended = None;
    role::run("serve", &process, exit_with_parent, async |metrics, shutdown| {
        let sizes = [role::frontend_sizes(&frontend), role::worker_sizes(&worker)].concat();
        tracing::info!("{}", sizing::report(plan, &sizes));
        // This process often idles beside a developer's tests or a small application.
        role::keep_to(plan, frontend.memory.headroom.clone(), Pages::Small)?;
        let sole = Sole::new(&worker, Some(bytes_max.unwrap_or(BYTES_MAX_DEFAULT)))?;
        if earlier_life.is_none() && !output::is_json() {
            output::message(&banner(&worker.schema, &sole.database(), bytes_max));
        }
        let rotation = url_file.map(|file| Rotation {
            file,
            frontend: frontend.clone(),
            worker: worker.clone(),
            bytes_max,
        });
        let (ending, mut url) =
            (shutdown.child_token(), rotation.as_ref().map(|it| it.worker.postgres.clone()));
        let outbox = crate::outbox::of(&frontend, Some(&worker))?;
        let settings = Settings { frontend, worker, outbox, beacon, bytes_max, metrics, announce };
        let mut life = Box::pin(tercet_serve::live(settings, sole, earlier_life, &ending));
        let new_url = async { Some(Box::pin(rotation?.new_url()).await) };
        let life = tokio::select! {
            life = &mut life => life?,
            Some(new_url) = new_url => {
                url = Some(new_url);
                ending.cancel();
                life.await?
            }
        };
        ended = (!shutdown.is_cancelled()).then_some((life, url));
        Ok(())
    })?;
    ended.map_or(Ok(()), |(life, url)| Err(again::begin(&life, url)))
}

fn banner(schema: &SchemaName, database: &str, bytes_max: Option<u64>) -> String {
    let unless = if bytes_max.is_some() { "" } else { ", unless an earlier start has set a limit" };
    format!(
        "Tercet {} keeps one copy of every key, in the schema `{schema}` of {database}.\n{GUARANTEE}\n\
         Its tables take at most {} there{unless}: `database-bytes-max` changes that.",
        env!("CARGO_PKG_VERSION"),
        HumanBytes(bytes_max.unwrap_or(BYTES_MAX_DEFAULT))
    )
}

/// Prints the line that scripts wait for, or its JSON form. Its format is part of the contract in `lib.rs`.
fn announce(state: &str, config: &Config) {
    let (resp, rest) = (config.resp_listen, config.rest_listen);
    let json = serde_json::json!({ state: true, "resp": resp, "rest": rest });
    output::either(format!("{state} resp={resp} rest={rest}"), &json);
}
