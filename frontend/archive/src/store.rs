//! Where an archive lies: a directory, or a prefix in an S3 bucket.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fmt;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, Error, ObjectStore, ObjectStoreExt, PutMode, PutPayload, RetryConfig};

use crate::objects::{OBJECT_BYTES, TRACKS, TrackId, run_of};

const OBJECT_BYTES_MAX: u64 = 8 * OBJECT_BYTES as u64;
const SECRETS: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

/// It never holds credentials, so it may be shown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Location {
    /// An absolute path.
    Directory(PathBuf),
    S3 {
        bucket: String,
        prefix: String,
    },
}

impl FromStr for Location {
    type Err = anyhow::Error;

    /// Errors do not quote the text, which may hold a password.
    fn from_str(text: &str) -> anyhow::Result<Self> {
        let path = match text.split_once("://") {
            None => text,
            Some(("file", path)) if path.starts_with('/') => path,
            Some((scheme, rest)) => {
                ensure!(
                    !rest.contains(['@', '?']),
                    "an archive's URL takes no credentials or options: use the AWS_… variables"
                );
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let is_name = !bucket.is_empty()
                    && bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
                let prefix = Path::parse(prefix).ok().filter(|_| scheme == "s3" && is_name);
                let prefix = prefix.context("an archive is a directory or s3://BUCKET/PREFIX")?;
                return Ok(Self::S3 { bucket: bucket.to_owned(), prefix: prefix.into() });
            }
        };
        Ok(Self::Directory(std::path::absolute(path)?))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

/// The objects of one archive. A put is whole and durable, or has no effect.
#[derive(Clone)]
pub struct Store(Arc<dyn ObjectStore>);

impl Store {
    /// Like [`Self::open`], but creates a missing directory, which only its owner may read.
    pub(crate) fn create(location: &Location) -> anyhow::Result<Self> {
        if let Location::Directory(path) = location {
            let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
            created.with_context(|| format!("creating {location}"))?;
        }
        Self::open(location)
    }

    /// Sends no request. It may block.
    pub fn open(location: &Location) -> anyhow::Result<Self> {
        let (bucket, prefix) = match location {
            Location::S3 { bucket, prefix } => (bucket, Path::parse(prefix)?),
            Location::Directory(path) => {
                ensure!(path.is_dir(), "there is no directory {location}");
                let files = LocalFileSystem::new_with_prefix(path)?;
                return Ok(Self(Arc::new(files.with_fsync(true).with_automatic_cleanup(true))));
            }
        };
        // It fails if there is a provider already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let backoff = BackoffConfig { max_backoff: Duration::from_secs(1), ..BackoffConfig::default() };
        let retry = RetryConfig { backoff, max_retries: 12, retry_timeout: Duration::from_secs(40) };
        let builder = s3_builder(std::env::vars_os())?.with_retry(retry);
        let bucket = builder.with_bucket_name(bucket).build().map_err(failed("opening", "the bucket"))?;
        Ok(Self(Arc::new(PrefixStore::new(bucket, prefix))))
    }

    /// The objects of one track.
    pub(crate) fn of(&self, track: TrackId) -> Self {
        let within = |directory: String| Self(Arc::new(PrefixStore::new(self.0.clone(), directory)));
        track.directory().map_or_else(|| self.clone(), within)
    }

    /// The tracks that have a directory.
    pub(crate) async fn tracks(&self) -> anyhow::Result<BTreeSet<TrackId>> {
        let listed =
            self.0.list_with_delimiter(Some(&TRACKS.into())).await.map_err(failed("listing", TRACKS))?;
        Ok(listed.common_prefixes.iter().filter_map(|name| TrackId::parse(name.as_ref())).collect())
    }

    pub(crate) async fn get(&self, name: &str) -> anyhow::Result<Option<Bytes>> {
        let found = match self.0.get(&name.into()).await {
            Err(Error::NotFound { .. }) => return Ok(None),
            found => found.map_err(failed("reading", name))?,
        };
        ensure!(found.meta.size <= OBJECT_BYTES_MAX, "{name} is damaged: it is too long");
        found.bytes().await.map(Some).map_err(failed("reading", name))
    }

    pub(crate) async fn put(&self, name: &str, pieces: Vec<Bytes>) -> anyhow::Result<()> {
        self.0
            .put(&name.into(), PutPayload::from_iter(pieces))
            .await
            .map(drop)
            .map_err(failed("writing", name))
    }

    /// Leaves an existing object as it is.
    pub(crate) async fn put_if_absent(&self, name: &str, bytes: Bytes) -> anyhow::Result<()> {
        match self.0.put_opts(&name.into(), bytes.clone().into(), PutMode::Create.into()).await {
            Ok(_) | Err(Error::AlreadyExists { .. }) => Ok(()),
            // AWS_CONDITIONAL_PUT=disabled, for servers that lack it.
            Err(Error::NotImplemented { .. }) => self.put(name, vec![bytes]).await,
            Err(error) => Err(failed("writing", name)(error)),
        }
    }

    /// The names and sizes of all objects below a directory.
    pub(crate) async fn list(&self, directory: &str) -> anyhow::Result<BTreeMap<String, u64>> {
        let objects =
            self.0.list(Some(&directory.into())).map_ok(|object| (object.location.into(), object.size));
        objects.try_collect().await.map_err(failed("listing", directory))
    }

    /// The numbers of all runs.
    pub(crate) async fn runs(&self) -> anyhow::Result<BTreeSet<u64>> {
        let listed = self.0.list_with_delimiter(None).await.map_err(failed("listing", "the archive"))?;
        Ok(listed.common_prefixes.iter().filter_map(|name| run_of(name.as_ref())).collect())
    }

    pub(crate) async fn delete(&self, names: Vec<String>) -> anyhow::Result<()> {
        let mut outcomes = self.0.delete_stream(stream::iter(names).map(|name| Ok(name.into())).boxed());
        while let Some(outcome) = outcomes.next().await {
            if !matches!(outcome, Err(Error::NotFound { .. })) {
                outcome.map_err(failed("deleting", "old objects"))?;
            }
        }
        Ok(())
    }
}

/// Applies the variables named `AWS_…`. Errors quote no value, which may hold a password.
pub(crate) fn s3_builder(
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> anyhow::Result<AmazonS3Builder> {
    let mut builder = AmazonS3Builder::new().with_allow_http(true);
    // Compose and Helm pass unset variables as empty ones.
    for (name, value) in variables.filter(|(_, value)| !value.is_empty()) {
        let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
        if let (true, Ok(key)) = (name.starts_with("AWS_"), name.to_ascii_lowercase().parse()) {
            // The client panics on a header or a URL that it cannot build.
            let value = value.trim();
            ensure!(!value.contains(char::is_control), "{name} has a control character");
            let is_url = value.starts_with("http://") || value.starts_with("https://");
            ensure!(
                is_url || !name.starts_with("AWS_ENDPOINT"),
                "{name} must begin with https:// or http://"
            );
            // The client's errors quote the URL.
            let is_endpoint = name.to_ascii_uppercase().contains("ENDPOINT");
            ensure!(
                !(is_endpoint && value.contains('@')),
                "{name} takes no user or password: use AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            );
            builder = builder.with_config(key, value);
        }
    }
    Ok(builder)
}

fn failed(action: &str, name: &str) -> impl FnOnce(Error) -> anyhow::Error {
    move |error| {
        let error = anyhow::Error::from(error);
        let (text, cause) = (error.to_string(), error.root_cause().to_string());
        let text = if text.contains(&cause) { text } else { format!("{text}: {cause}") };
        anyhow!("{action} {name}: {}", without_secrets(&text, SECRETS.iter().flat_map(std::env::var)))
    }
}

/// Of a server's XML, only the code is kept: the rest may quote the request with its credentials.
pub(crate) fn without_secrets(text: &str, secrets: impl Iterator<Item = String>) -> String {
    let (plain, xml) = text.split_once('<').unwrap_or((text, ""));
    let code = xml.split_once("<Code>").and_then(|(_, rest)| rest.split('<').next());
    let text = format!("{plain}{}", code.unwrap_or_default());
    secrets
        .filter(|secret| !secret.trim().is_empty())
        .fold(text, |text, secret| text.replace(secret.trim(), "…"))
}
