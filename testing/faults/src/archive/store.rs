//! An archive: its objects, and the commands that read it.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use axum::http::Method;
use serde::Deserialize;
use tercet_harness::binary::Binary;
use tercet_harness::up::{self, Up};
use tokio::process::Command;

use super::s3::{BUCKET, CREDENTIALS, S3};
use super::{TIMEOUT, until};

const PREFIX: &str = "history";

/// The fields of `tercet archive status --json` that the test uses.
#[derive(Debug, Deserialize)]
pub(super) struct Status {
    pub(super) spans: Vec<Span>,
    pub(super) gaps: Vec<Span>,
    pub(super) bytes: u64,
    pub(super) objects: u64,
    pub(super) bases: u64,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct Span {
    pub(super) from_ms: u64,
    pub(super) to_ms: u64,
}

pub(super) struct Output {
    pub(super) succeeded: bool,
    pub(super) stdout: String,
    /// The command's standard output and standard error together.
    pub(super) text: String,
}

pub(super) struct Store {
    binary: Binary,
    pub(super) url: String,
    pub(super) s3: Option<S3>,
    pub(super) dir: tempfile::TempDir,
    /// The environment variables that every process which is given `url` needs, or it would ask Amazon.
    env: Vec<(&'static str, String)>,
}

impl Store {
    pub(super) fn new(binary: &Binary, s3: Option<S3>) -> anyhow::Result<Self> {
        let dir = up::directory(&std::env::temp_dir())?;
        let (mut url, mut env) = (dir.path().join(PREFIX).display().to_string(), Vec::new());
        if let Some(s3) = &s3 {
            url = format!("s3://{BUCKET}/{PREFIX}");
            env.extend(CREDENTIALS.map(|(name, value)| (name, value.to_owned())));
            env.push(("AWS_ENDPOINT_URL", format!("http://{}", s3.endpoint)));
            env.push(("NO_PROXY", s3.endpoint.ip().to_string()));
        }
        Ok(Self { binary: binary.clone(), url, s3, dir, env })
    }

    /// The variables that switch this archive on.
    pub(super) fn settings(&self) -> impl Iterator<Item = (&str, &str)> {
        self.env
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
            .chain([("TERCET_ARCHIVE", self.url.as_str())])
    }

    /// Starts a cluster that writes to this archive.
    pub(super) async fn cluster(&self, flags: &[&str], settings: &[(&str, &str)]) -> anyhow::Result<Up> {
        let env = [settings, &Vec::from_iter(self.settings())].concat();
        Up::start(&self.binary, flags, &env, &std::env::temp_dir()).await
    }

    pub(super) fn command(&self, args: &[&str]) -> Command {
        let mut command = self.binary.command(args);
        command.envs(self.env.iter().cloned());
        command
    }

    pub(super) async fn tercet(&self, args: &[&str]) -> anyhow::Result<Output> {
        let call = format!("tercet {}", args.join(" "));
        let output =
            tokio::time::timeout(TIMEOUT, self.command(args).output()).await.context(call.clone())??;
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let text = format!("{stdout}{}", String::from_utf8_lossy(&output.stderr));
        ensure!(matches!(output.status.code(), Some(0 | 1)), "{call}: {}: {text}", output.status);
        check_discreet(&call, &text)?;
        Ok(Output { succeeded: output.status.success(), stdout, text })
    }

    /// Waits until the archive reaches this moment.
    pub(super) async fn reaches(&self, moment: u64) -> anyhow::Result<Status> {
        until("the archive catches up", async || {
            let output = self.tercet(&["archive", "status", &self.url, "--json"]).await?;
            ensure!(output.succeeded, output.text);
            let status: Status = serde_json::from_str(&output.stdout)?;
            ensure!(status.spans.last().is_some_and(|span| span.to_ms > moment), output.text);
            Ok(status)
        })
        .await
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(PREFIX).join(name)
    }

    /// The names of all objects, sorted.
    pub(super) async fn list(&self) -> anyhow::Result<Vec<String>> {
        if let Some(s3) = &self.s3 {
            let xml =
                String::from_utf8(s3.call(Method::GET, "?list-type=2&max-keys=1000000", Vec::new()).await?)?;
            let name = |rest: &str| Some(rest.split_once("</Key>")?.0.to_owned());
            return Ok(xml.split(&format!("<Key>{PREFIX}/")).skip(1).filter_map(name).collect());
        }
        let (mut names, mut open) =
            (Vec::new(), Vec::from_iter(Some(self.path("")).filter(|root| root.exists())));
        while let Some(path) = open.pop() {
            match path.is_dir() {
                true => open.extend(path.read_dir()?.flatten().map(|entry| entry.path())),
                false => names.push(path.strip_prefix(self.path(""))?.display().to_string()),
            }
        }
        // A killed frontend leaves its unfinished upload under such a name.
        names.retain(|name| !name.contains('#'));
        names.sort();
        Ok(names)
    }

    pub(super) async fn read(&self, name: &str) -> anyhow::Result<Vec<u8>> {
        match &self.s3 {
            Some(s3) => s3.call(Method::GET, &format!("/{PREFIX}/{name}"), Vec::new()).await,
            None => Ok(std::fs::read(self.path(name))?),
        }
    }

    /// Copies all objects into [`Self::dir`], and keeps that directory from being removed.
    pub(super) async fn keep(&mut self) -> anyhow::Result<()> {
        self.dir.disable_cleanup(true);
        for name in self.list().await? {
            let path = self.path(&name);
            std::fs::create_dir_all(path.parent().context("an object has no name")?)?;
            std::fs::write(path, self.read(&name).await?)?;
        }
        Ok(())
    }

    /// Replaces an object's bytes, or deletes the object if `bytes` is `None`.
    pub(super) async fn write(&self, name: &str, bytes: Option<Vec<u8>>) -> anyhow::Result<()> {
        match (&self.s3, bytes) {
            (Some(s3), bytes) => {
                let method = if bytes.is_some() { Method::PUT } else { Method::DELETE };
                s3.call(method, &format!("/{PREFIX}/{name}"), bytes.unwrap_or_default()).await.map(drop)
            }
            (None, Some(bytes)) => Ok(std::fs::write(self.path(name), bytes)?),
            (None, None) => Ok(std::fs::remove_file(self.path(name))?),
        }
    }
}

/// Fails if the text holds a credential.
pub(super) fn check_discreet(source: &str, text: &str) -> anyhow::Result<()> {
    for (name, value) in CREDENTIALS {
        ensure!(!text.contains(value), "{source} shows {name}");
    }
    Ok(())
}
