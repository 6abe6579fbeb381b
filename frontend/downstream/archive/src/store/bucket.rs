//! Builds the clients of an S3 bucket from the environment variables named `AWS_…`, and checks their values.

use std::ffi::OsString;
use std::time::Duration;

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use http::{HeaderMap, HeaderName, HeaderValue};
use jiff::fmt::friendly::SpanParser;
use md5::{Digest, Md5};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::client::HttpConnector;
use object_store::{BackoffConfig, Certificate, ClientConfigKey, ClientOptions, PutPayload, RetryConfig};

use super::errors::failed;
use super::transport::Transport;

/// How long an S3 server may stay silent before a request fails, unless `AWS_READ_TIMEOUT` says
/// otherwise.
const DEFAULT_READ_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Bucket {
    pub(super) client: AmazonS3,
    /// The builder for further clients of the bucket. They share their connections and credentials,
    /// so they are cheap.
    builder: AmazonS3Builder,
}

impl Bucket {
    /// Builds the client for the bucket `name` from the `AWS_…` entries of `variables`. Errors quote no
    /// variable's value, because it may hold a password.
    pub(crate) fn new(
        name: &str,
        variables: impl Iterator<Item = (OsString, OsString)>,
        connector: &dyn HttpConnector,
    ) -> anyhow::Result<Self> {
        tercet_tls::install_provider();
        let backoff = BackoffConfig { max_backoff: Duration::from_secs(1), ..BackoffConfig::default() };
        let retry = RetryConfig { backoff, max_retries: 12, retry_timeout: Duration::from_secs(40) };
        let (mut builder, mut read_timeout) =
            (AmazonS3Builder::new().with_retry(retry), DEFAULT_READ_TIMEOUT);
        let mut options = ClientOptions::new().with_allow_http(true).with_timeout_disabled();
        for (name, value) in variables {
            let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
            let value = value.trim();
            match name.to_ascii_lowercase().parse() {
                // Compose and Helm pass unset variables as empty ones.
                _ if value.is_empty() || !name.starts_with("AWS_") => {}
                _ if name == "AWS_CA_BUNDLE" => {
                    let certificates = certificates(value).context("AWS_CA_BUNDLE cannot be used")?;
                    options = certificates.into_iter().fold(options, ClientOptions::with_root_certificate);
                }
                Ok(Key::Client(ClientConfigKey::ReadTimeout)) => {
                    let parsed = SpanParser::new()
                        .parse_unsigned_duration(value.trim())
                        .ok()
                        .filter(|time| !time.is_zero());
                    read_timeout =
                        parsed.with_context(|| format!("{name} must be a duration such as 90s"))?;
                }
                Ok(key) => {
                    check(&name, key, value)?;
                    match key {
                        Key::Client(key) => options = options.with_config(key, value),
                        key => builder = builder.with_config(key, value),
                    }
                }
                Err(_) => {}
            }
        }
        let open = || {
            let transport = Transport { client: connector.connect(&options)?, read_timeout };
            // Requests for a role's credentials keep the library's own transport.
            let builder =
                builder.with_bucket_name(name).with_client_options(options.with_timeout(read_timeout));
            let credentials = builder.clone().build()?.credentials().clone();
            let builder = builder.with_credentials(credentials).with_http_connector(transport);
            builder.clone().build().map(|client| Self { client, builder })
        };
        open().map_err(failed("opening", "the bucket"))
    }

    /// Returns a client for uploading `payload`, which sends its `Content-MD5` unless another checksum or S3 Express is
    /// configured. Object Lock demands a checksum with each upload, and this is the one that all servers know. It has
    /// to be signed, which object_store does only for a client's default headers.
    pub(super) async fn client_for(&self, payload: &PutPayload) -> object_store::Result<AmazonS3> {
        let setting = |key| self.builder.get_config_value(&key);
        // With S3 Express, each client would begin a session.
        if setting(Key::Checksum).is_some() || setting(Key::S3Express).is_some_and(|is_on| is_on != "false") {
            return Ok(self.client.clone());
        }
        let mut md5 = Md5::new();
        for piece in payload {
            md5.update(piece);
            tokio::task::yield_now().await;
        }
        let md5 =
            HeaderValue::try_from(BASE64_STANDARD.encode(md5.finalize())).expect("base64 fits a header");
        let headers = HeaderMap::from_iter([(HeaderName::from_static("content-md5"), md5)]);
        let content_type = setting(Key::Client(ClientConfigKey::DefaultContentType));
        let options =
            content_type.into_iter().fold(ClientOptions::new(), ClientOptions::with_default_content_type);
        self.builder.clone().with_client_options(options.with_default_headers(headers)).build()
    }

    pub(super) fn client_for_single_deletes(&self) -> object_store::Result<AmazonS3> {
        self.builder.clone().with_disable_bulk_delete(true).build()
    }
}

fn certificates(path: &str) -> anyhow::Result<Vec<Certificate>> {
    let certificates = Certificate::from_pem_bundle(&std::fs::read(path)?)?;
    ensure!(!certificates.is_empty(), "the file has no certificate in PEM format");
    Ok(certificates)
}

/// Validates the value of the environment variable `name` before the S3 client sees it. The client panics on
/// a header or a URL that it cannot build, and its errors quote the URL.
fn check(name: &str, key: Key, value: &str) -> anyhow::Result<()> {
    ensure!(!value.contains(char::is_control), "{name} has a control character");
    match key {
        Key::Endpoint | Key::S3Endpoint | Key::StsEndpoint | Key::MetadataEndpoint => {
            let has_scheme = value.starts_with("http://") || value.starts_with("https://");
            ensure!(has_scheme, "{name} must begin with https:// or http://");
            ensure!(
                !value.contains('@'),
                "{name} takes no user or password: use AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            );
            let is_url = value.parse::<http::Uri>().is_ok() && value.parse::<reqwest::Url>().is_ok();
            ensure!(is_url && !value.contains(['?', '#']), "{name} must be a URL such as https://HOST:PORT");
        }
        Key::Region | Key::DefaultRegion => {
            let is_name = value.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
            ensure!(is_name, "{name} must be a name such as eu-west-1");
        }
        _ => {}
    }
    Ok(())
}
