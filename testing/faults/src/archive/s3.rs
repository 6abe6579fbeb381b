//! An S3 server (moto) behind a proxy that misbehaves as object stores do.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use tercet_harness::http;
use tercet_harness::ports::free_port;
use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

use super::until;
use crate::proxy::{Condition, Direction, Proxies};

pub(super) const PROGRAM: &str = "moto_server";
pub(super) const BUCKET: &str = "bucket";
/// The made-up S3 credentials of the test. moto accepts any.
pub(super) const CREDENTIALS: [(&str, &str); 3] = [
    ("AWS_ACCESS_KEY_ID", "faults-key-id"),
    ("AWS_SECRET_ACCESS_KEY", "faults-secret-key"),
    ("AWS_SESSION_TOKEN", "faults-session-token"),
];
const PAGE_KEYS: usize = 7;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Health {
    /// Some requests are throttled, delayed or failed.
    Flaky,
    /// Refuses every upload.
    Full,
    /// Refuses every request, and quotes the key id and the token as S3 does.
    Denying,
    /// Holds all bytes back, and delivers them once it returns.
    Silent,
}

struct Proxy {
    server: SocketAddr,
    client: reqwest::Client,
    health: Mutex<Health>,
    counts: Mutex<BTreeMap<&'static str, u64>>,
}

pub(super) struct S3 {
    pub(super) endpoint: SocketAddr,
    proxy: Arc<Proxy>,
    link: Direction,
    _running: (Child, Proxies, JoinSet<std::io::Result<()>>),
}

impl S3 {
    pub(super) async fn start() -> anyhow::Result<Self> {
        let (server, mut command) = (free_port()?, Command::new(PROGRAM));
        command.args(["-H", "127.0.0.1", "-p", &server.port().to_string()]).kill_on_drop(true);
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().context(PROGRAM)?;
        let client = http::builder().build()?;
        let proxy =
            Arc::new(Proxy { server, client, health: Health::Flaky.into(), counts: Mutex::default() });
        let (listener, link) = (TcpListener::bind("127.0.0.1:0").await?, Direction::new());
        let (mut proxies, ways) = (Proxies::default(), [link.clone(), link.clone()]);
        let endpoint = proxies.open(listener.local_addr()?, move |_| ways.clone()).await?;
        let router = axum::Router::new().fallback(handle).layer(DefaultBodyLimit::disable());
        let serving =
            JoinSet::from_iter([axum::serve(listener, router.with_state(proxy.clone())).into_future()]);
        let s3 = Self { endpoint, proxy, link, _running: (child, proxies, serving) };
        until("the S3 server starts", async || s3.call(Method::PUT, "", Vec::new()).await).await?;
        Ok(s3)
    }

    pub(super) fn set(&self, health: Health) {
        *self.proxy.health.lock() = health;
        self.link.set(if health == Health::Silent { Condition::Cut } else { Condition::Flows });
    }

    /// How often the proxy has done each thing.
    pub(super) fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.proxy.counts.lock().clone()
    }

    /// A request to the bucket that bypasses the proxy.
    pub(super) async fn call(&self, method: Method, path: &str, body: Vec<u8>) -> anyhow::Result<Vec<u8>> {
        // moto takes the service from this header, and checks no signature.
        const LOGIN: &str =
            "AWS4-HMAC-SHA256 Credential=faults/20260101/us-east-1/s3/aws4_request, Signature=0";
        let request =
            self.proxy.client.request(method, format!("http://{}/{BUCKET}{path}", self.proxy.server));
        let response = request.header(header::AUTHORIZATION, LOGIN).body(body).send().await?;
        Ok(response.error_for_status()?.bytes().await?.into())
    }
}

async fn handle(
    State(proxy): State<Arc<Proxy>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let count = |event| *proxy.counts.lock().entry(event).or_default() += 1;
    let refuse = |event, status: StatusCode, code: &str, details: &str| {
        count(event);
        (status, format!("<Error><Code>{code}</Code><Message>{event}</Message>{details}</Error>"))
            .into_response()
    };
    let (health, is_upload, lot) = (*proxy.health.lock(), method == Method::PUT, rand::random_range(0..20));
    match (health, lot) {
        (Health::Full, _) if is_upload => {
            return refuse("full", StatusCode::INSUFFICIENT_STORAGE, "StorageFull", "");
        }
        (Health::Denying, _) => {
            let [(_, id), _, (_, token)] = CREDENTIALS;
            let details = format!("<AWSAccessKeyId>{id}</AWSAccessKeyId><Token-0>{token}</Token-0>");
            return refuse("denied", StatusCode::FORBIDDEN, "InvalidAccessKeyId", &details);
        }
        (_, 0) => return refuse("throttled", StatusCode::SERVICE_UNAVAILABLE, "SlowDown", ""),
        (_, 1) if is_upload => {
            return refuse("failed uploads", StatusCode::INTERNAL_SERVER_ERROR, "InternalError", "");
        }
        (_, 2) => tokio::time::sleep(Duration::from_millis(200)).await,
        _ => {}
    }
    let mut url = format!("http://{}{uri}", proxy.server);
    if url.contains("list-type=2") && !url.contains("max-keys") {
        count(if url.contains("continuation-token") { "further pages" } else { "listings" });
        url += &format!("&max-keys={PAGE_KEYS}");
    }
    let forward = async {
        let response = proxy.client.request(method, url).headers(headers).body(body).send().await?;
        reqwest::Result::Ok((response.status(), response.headers().clone(), response.bytes().await?))
    };
    match forward.await {
        Ok(_) if is_upload && lot == 3 => refuse(
            "stored uploads reported as failed",
            StatusCode::INTERNAL_SERVER_ERROR,
            "InternalError",
            "",
        ),
        Ok(response) => response.into_response(),
        Err(_) => refuse("failures of the server", StatusCode::BAD_GATEWAY, "InternalError", ""),
    }
}
