//! `tercet outbox-sql`, and the database that the setting `outbox` names.

use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, anyhow};
use tercet_cli::output;
use tercet_common::WorkerId;
use tercet_config::{Config, OutboxPlace};
use tercet_outbox::Outbox;
use tercet_outbox_sql::{PostgresOutbox, script};

/// Print the SQL that lets an application's transactions send commands
///
/// It makes the schema `tercet_outbox`, and needs no extension and no superuser. Run it once, or as a migration. Then start
/// Tercet with --outbox, and each command that a transaction sends runs once after that has committed.
#[derive(clap::Args, Debug)]
#[command(after_long_help = "\
Examples:
  tercet outbox-sql | psql \"$DATABASE_URL\"
  tercet serve \"$DATABASE_URL\" --outbox yes
  psql \"$DATABASE_URL\" -c \"SELECT tercet_outbox.send('LPUSH', 'queue:mail', 'hello')\"")]
pub(crate) struct OutboxSqlArgs {}

pub(crate) fn print(_: &OutboxSqlArgs) -> ExitCode {
    let sql = script();
    let is_written = output::either(sql.trim_end(), &serde_json::json!({ "sql": sql }));
    if is_written { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns a frontend's outbox, if its settings name one. `own` has the settings of the worker in the same process.
pub(crate) fn of(
    config: &Config,
    own: Option<&tercet_worker::Config>,
) -> anyhow::Result<Option<Arc<dyn Outbox>>> {
    let outbox = match &config.outbox {
        None => return Ok(None),
        Some(OutboxPlace::Url(url)) if own.is_none_or(|own| own.postgres != *url) => {
            PostgresOutbox::new(&tercet_worker::Config::new(WorkerId::new("outbox")?, url.as_str()), false)
        }
        Some(_) => PostgresOutbox::new(own.context("`outbox` needs the URL of a database")?, true),
    };
    let outbox = outbox.map_err(|reason| anyhow!("the setting `outbox` cannot be used: {reason}"))?;
    Ok(Some(Arc::new(outbox)))
}
