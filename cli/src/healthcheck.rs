//! `tercet healthcheck`: asks a frontend or worker whether it is ready, so that the container image needs no curl.

use std::process::ExitCode;

use anyhow::Context;
use tercet_cli::args::ClientTlsArgs;

#[derive(clap::Args, Debug)]
pub(crate) struct HealthcheckArgs {
    /// The URL to check; a worker's is http://127.0.0.1:9380/readyz
    #[arg(default_value = "http://127.0.0.1:8080/readyz", env = "TERCET_HEALTHCHECK_URL")]
    pub(crate) url: String,
    /// How long to wait for the answer
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = tercet_cli::units::duration)]
    pub(crate) timeout: std::time::Duration,
    #[command(flatten)]
    pub(crate) tls: ClientTlsArgs,
}

/// Requests the health URL, and returns exit code 0 if the answer is HTTP 200.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(args: &HealthcheckArgs) -> anyhow::Result<ExitCode> {
    let client = crate::http::Client::with_tls(&args.url, args.tls.load(None)?)?;
    let (status, body) =
        client.get(&args.url, None, args.timeout).await.with_context(|| format!("asking {}", args.url))?;
    if tercet_cli::output::is_json() {
        tercet_cli::output::print(&serde_json::json!({ "ready": status == 200, "status": status }));
    }
    if status == 200 {
        return Ok(ExitCode::SUCCESS);
    }
    // The body goes to the container's health log, which keeps a few kilobytes.
    eprintln!(
        "{} answered {status}: {}",
        crate::secrecy::without_secrets(args.url.clone()),
        String::from_utf8_lossy(&body[..body.len().min(1024)]).trim()
    );
    Ok(ExitCode::from(tercet_cli::exit::FAILED))
}
