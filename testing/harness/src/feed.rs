//! A consumer of the change feed, which mirrors the names of the keys with one prefix.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use anyhow::{Context, bail};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};

#[derive(Debug)]
pub struct Mirror {
    pub prefix: String,
    /// The keys that exist according to the feed.
    pub keys: BTreeSet<String>,
    /// The id after which the next connection resumes.
    pub last_id: String,
}

impl Mirror {
    /// Creates a mirror whose feed begins with all keys. `prefix` must need no escaping in a URL.
    pub fn new(prefix: String) -> Self {
        Self { prefix, keys: BTreeSet::new(), last_id: "0".to_owned() }
    }

    /// Resumes the feed on `stream`, a new connection to the REST port `at`, and applies its events up to the next
    /// checkpoint. A feed that has nothing to report sends none. Cancel-safe.
    pub async fn read_to_checkpoint(
        &mut self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        at: SocketAddr,
    ) -> anyhow::Result<()> {
        let Self { prefix, last_id, .. } = self;
        // An answer in HTTP/1.0 is not split into chunks.
        let request =
            format!("GET /v1/changes?prefix={prefix}&since={last_id} HTTP/1.0\r\nHost: {at}\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut lines = BufReader::new(stream).lines();
        loop {
            let mut fields = BTreeMap::new();
            while let line = lines.next_line().await?.context("the feed has ended")?
                && !line.is_empty()
            {
                let (name, value) = line.split_once(':').unwrap_or((&line, ""));
                fields.insert(name.to_owned(), value.trim().to_owned());
            }
            // The response's head and the comments are blocks without this field.
            let Some(event) = fields.get("event") else { continue };
            if let Some(id) = fields.get("id") {
                self.last_id.clone_from(id);
            }
            let key = || {
                let document: Value =
                    serde_json::from_str(fields.get("data").context("an event has no data")?)?;
                document["key"].as_str().map(str::to_owned).context("an event names no key")
            };
            match event.as_str() {
                "put" => _ = self.keys.insert(key()?),
                "delete" => _ = self.keys.remove(&key()?),
                "reset" => self.keys.clear(),
                "checkpoint" => return Ok(()),
                other => bail!("the feed has sent the unknown event {other}"),
            }
        }
    }
}
