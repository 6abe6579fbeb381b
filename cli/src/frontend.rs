//! The REST client of the admin commands: finds a frontend and interprets its responses.

use std::time::Duration;

use anyhow::{Context, bail};
use tercet_cli::args::{ClientTlsArgs, PasswordArgs, PlaceArgs};
use tercet_cli::datadir::DataDir;
use tercet_cli::exit::Unreached;
use tercet_coordinator::status::ClusterStatus;
use tercet_tls::Tls;

use crate::http;
use crate::secrecy::may_hold_password;

/// Selects the frontend to talk to.
#[derive(clap::Args, Debug)]
pub(crate) struct FrontendAt {
    /// The frontend's REST address [default: that of the local cluster, else http://127.0.0.1:8080]
    #[arg(long, value_name = "URL", env = "TERCET_REST")]
    pub(crate) rest: Option<String>,
    /// The user to log in as [default: default]
    #[arg(long, value_name = "NAME", env = "TERCET_USER")]
    pub(crate) user: Option<String>,
    #[command(flatten)]
    pub(crate) place: PlaceArgs,
    #[command(flatten)]
    pub(crate) password: PasswordArgs,
    #[command(flatten)]
    pub(crate) tls: ClientTlsArgs,
}

impl FrontendAt {
    /// Returns the data directory of the local cluster that the options select, or `None` if they name an address.
    pub(crate) fn local_dir(&self) -> Option<DataDir> {
        DataDir::locate(self.place.data_dir.as_deref()).ok().filter(|_| self.rest.is_none())
    }
}

const STATUS: &str = "/admin/status";
const TIMEOUT: Duration = Duration::from_secs(10);
/// The most bytes of an unexpected response body that an error message quotes.
const SHOWN_BYTES: usize = 512;

pub(crate) struct Frontend {
    base: String,
    user: Option<String>,
    password: Option<String>,
    tls: Option<Tls>,
    timeout: Duration,
}

impl Frontend {
    pub(crate) fn at(rest: std::net::SocketAddr, password: Option<String>, tls: Option<Tls>) -> Self {
        Self {
            base: http::base_url(&rest.to_string(), tls.is_some()),
            user: None,
            password,
            tls,
            timeout: TIMEOUT,
        }
    }

    pub(crate) fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Finds the frontend that the options select. Without `--rest`, that is the local cluster's if one is running,
    /// whose address and password are read from its data directory.
    pub(crate) fn find(at: &FrontendAt) -> anyhow::Result<Self> {
        let local = at.local_dir().filter(|dir| dir.running().is_some());
        let is_redis_url =
            at.rest.as_ref().is_some_and(|url| url.starts_with("redis") && url.contains("://"));
        anyhow::ensure!(
            !is_redis_url,
            "--rest takes the frontend's HTTP address, such as http://127.0.0.1:8080"
        );
        anyhow::ensure!(
            !at.rest.as_ref().is_some_and(|url| url.contains(['?', '#'])),
            "--rest takes an address without `?` or `#`, such as http://127.0.0.1:8080"
        );
        anyhow::ensure!(
            !at.rest.as_deref().is_some_and(may_hold_password),
            "--rest takes an address without a login, such as http://127.0.0.1:8080: use --user and TERCET_PASSWORD"
        );
        let running = local.as_ref().and_then(DataDir::running);
        let tls = at.tls.load(running.as_ref().and_then(|running| running.tls.clone()))?;
        let base = match (&at.rest, running) {
            (Some(url), _) => http::base_url(url, tls.is_some()),
            (None, Some(running)) => http::base_url(&running.rest.to_string(), running.tls.is_some()),
            (None, None) if at.place.data_dir.is_some() => {
                bail!("no cluster runs in that directory: start it with `tercet up`")
            }
            (None, None) => http::base_url("127.0.0.1:8080", tls.is_some()),
        };
        let password = at.password.read()?.or_else(|| local?.password());
        Ok(Self { base, user: at.user.clone(), password, tls, timeout: TIMEOUT })
    }

    /// Sends a request without a body to `path`, and returns the HTTP status and body, whatever the status is. Fails
    /// only if no response arrived.
    pub(crate) async fn send(&self, method: reqwest::Method, path: &str) -> anyhow::Result<(u16, Vec<u8>)> {
        let url = format!("{}{path}", self.base);
        let request = http::Client::with_tls(&url, self.tls.clone())?.request(method, &url, self.timeout)?;
        let answer = match (self.user.as_deref(), self.password.as_deref()) {
            (None, password) | (Some(""), password @ None) => http::exchange(request, password).await,
            (Some(user), password) => http::exchange(request.basic_auth(user, password), None).await,
        };
        answer.with_context(|| format!("no frontend answers at {url}"))
    }

    /// Sends an order to `path`, and returns the body of the response. Fails unless the frontend has accepted the order.
    pub(crate) async fn order(&self, method: reqwest::Method, path: &str) -> anyhow::Result<Vec<u8>> {
        let (status, body) = self.send(method, path).await.context(Unreached)?;
        if matches!(status, 200 | 202) { Ok(body) } else { Err(self.refusal(path, status, &body)) }
    }

    /// Turns an unsuccessful response into an error.
    pub(crate) fn refusal(&self, path: &str, status: u16, body: &[u8]) -> anyhow::Error {
        let url = format!("{}{path}", self.base);
        match status {
            401 => {
                anyhow::anyhow!("{url} wants the clients' password: set TERCET_PASSWORD or --password-file")
            }
            other => match serde_json::from_slice::<serde_json::Value>(body) {
                // A problem document.
                Ok(problem) if problem["detail"].is_string() => {
                    anyhow::anyhow!("{}", problem["detail"].as_str().unwrap_or_default())
                }
                _ => {
                    let shown = String::from_utf8_lossy(&body[..body.len().min(SHOWN_BYTES)]);
                    anyhow::anyhow!("{url} answered {other}: {shown}")
                }
            },
        }
    }

    /// The cluster's status, parsed and raw. The outer error comes from [`Self::send`], the inner
    /// one from [`Self::refusal`].
    pub(crate) async fn cluster_status(&self) -> anyhow::Result<anyhow::Result<(ClusterStatus, String)>> {
        let (status, body) = self.send(reqwest::Method::GET, STATUS).await?;
        if status != 200 {
            return Ok(Err(self.refusal(STATUS, status, &body)));
        }
        let parsed = serde_json::from_slice(&body)
            .with_context(|| format!("{}{STATUS} answered something else than a status", self.base));
        Ok(parsed.map(|status| (ClusterStatus::judged(status), String::from_utf8_lossy(&body).into_owned())))
    }
}
