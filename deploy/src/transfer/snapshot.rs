//! The client side of `SNAPSHOT`.

use anyhow::Context;
use redis::cmd;
use serde::{Deserialize, Serialize};
use tercet_commands::rdb::file::read_dump;
use tercet_common::value::Damaged;
use tercet_common::{DataType, UnixMillis, Value};
use tercet_frontend::coordinator::status::describe_key;

use super::{Record, VALUE_BYTES_MAX};
use crate::client::{Client, Refusal};
use crate::output::timestamp;

/// Database, key, expiry and DUMP payload.
type Dumped = (u64, Vec<u8>, Option<i64>, Vec<u8>);

/// A snapshot that is open on a frontend, and how far it has been read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Snapshot {
    id: String,
    /// RFC 3339, by the frontend's clock.
    pub(super) moment: String,
    pub(super) keys_read: u64,
    /// The keys that were left out.
    #[serde(default)]
    pub(super) damaged: Vec<String>,
    /// `None` after the last one.
    next_page: Option<u64>,
}

/// Where the contents of a snapshot go.
pub(super) trait Sink {
    fn record(&mut self, record: &Record) -> std::io::Result<()>;
    /// Takes the frontend's record of a `Content-Type`.
    fn media_type(&mut self, record: &[u8]) -> std::io::Result<()>;
}

impl Snapshot {
    pub(super) fn begin(client: &mut Client) -> anyhow::Result<Self> {
        let (id, moment) = client.call(cmd("SNAPSHOT").arg("BEGIN")).context("opening a snapshot")?;
        Ok(Self {
            id,
            moment: timestamp(UnixMillis(moment)),
            keys_read: 0,
            damaged: Vec::new(),
            next_page: Some(0),
        })
    }

    pub(super) fn is_done(&self) -> bool {
        self.next_page.is_none()
    }

    pub(super) fn read_page(&mut self, client: &mut Client, sink: &mut impl Sink) -> anyhow::Result<()> {
        let Some(page) = self.next_page else { return Ok(()) };
        let mut read = |option: Option<&str>| {
            client.call(cmd("SNAPSHOT").arg("READ").arg(&self.id).arg(page).arg(option))
        };
        let (is_last, keys, media_types): (bool, Vec<Dumped>, Vec<Vec<u8>>) = match read(Some("PARTS")) {
            // Earlier releases do not know the option.
            Err(error) if has_code(&error, "ERR") => read(None)?,
            reply => reply?,
        };
        for (index, (database, key, expires_at, payload)) in keys.into_iter().enumerate() {
            let value = if payload.is_empty() {
                match self.read_parts(client, page, index) {
                    Err(error) if error.root_cause().to_string().ends_with(&Damaged.to_string()) => {
                        self.damaged.push(describe_key(database, &key));
                        continue;
                    }
                    value => value?,
                }
            } else {
                read_dump(&payload, VALUE_BYTES_MAX)?
            };
            sink.record(&Record {
                database,
                key: key.into(),
                value,
                expires_at: expires_at.map(UnixMillis),
            })?;
            self.keys_read += 1;
        }
        media_types.iter().try_for_each(|record| sink.media_type(record))?;
        self.next_page = (!is_last).then_some(page + 1);
        Ok(())
    }

    fn read_parts(&self, client: &mut Client, page: u64, index: usize) -> anyhow::Result<Value> {
        let (mut stored, mut cursor) = (Vec::new(), 0);
        loop {
            let (code, part, next): (u8, Vec<u8>, Option<u64>) =
                client.call(cmd("SNAPSHOT").arg("PART").arg((&self.id, page, index, cursor)))?;
            stored.extend(part);
            let Some(next) = next else {
                let data_type = DataType::from_code(code).context("the type of a value is unknown")?;
                return Ok(Value::decode(data_type, &stored.into())?);
            };
            cursor = next;
        }
    }

    pub(super) fn end(&self, client: &mut Client) {
        // The frontend closes an idle snapshot by itself.
        let _ = client
            .connection()
            .and_then(|connection| connection.call::<()>(cmd("SNAPSHOT").arg("END").arg(&self.id)));
    }
}

/// A further line of a report for each damaged key.
pub(super) fn left_out(damaged: &[String]) -> String {
    damaged.iter().map(|key| format!("\nleft out, because it is damaged: {key}")).collect()
}

/// Whether only a new snapshot can help.
pub(super) fn is_gone(error: &anyhow::Error) -> bool {
    has_code(error, "NOSNAPSHOT")
}

fn has_code(error: &anyhow::Error, code: &str) -> bool {
    error.downcast_ref::<Refusal>().is_some_and(|refusal| refusal.code == code)
}
