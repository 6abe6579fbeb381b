//! The client side of `SNAPSHOT`. With several shards, a snapshot is made of one at each active frontend.

use std::collections::VecDeque;

use anyhow::{Context, bail};
use redis::{Cmd, FromRedisValue, cmd};
use serde::{Deserialize, Serialize};
use tercet_cli::output::timestamp;
use tercet_commands::rdb::file::read_dump;
use tercet_common::value::Damaged;
use tercet_common::{DataType, UnixMillis, Value};
use tercet_coordinator::status::describe_key;

use super::selection::Selection;
use super::{Record, VALUE_BYTES_MAX, in_parallel};
use crate::client::{Client, Connection, Refusal, covers_once, retry};

const GONE: &str = "NOSNAPSHOT";

/// One key in a page of a snapshot: its database, name, expiry in Unix milliseconds and DUMP payload. The payload is
/// empty if the value must be read in parts.
type Dumped = (u64, Vec<u8>, Option<i64>, Vec<u8>);
/// The number of fields in [`Dumped`]. A blessed key has one more.
const DUMPED_FIELDS: usize = 4;

/// The reply to `SNAPSHOT BEGIN`: the snapshot's id, its moment in Unix milliseconds, and the ranges of slots that it
/// covers.
type Opened = (String, i64, Vec<(u16, u16)>);

/// An open snapshot of all slots, and how far it has been read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Snapshot {
    /// The moment of the snapshot in RFC 3339, by the frontend's clock. With several frontends, it is the earliest of
    /// their moments.
    pub(super) moment: String,
    /// The latest of the frontends' moments, if they differ.
    pub(super) last_moment: Option<String>,
    pub(super) keys_read: u64,
    /// The keys that were left out because they are damaged.
    #[serde(default)]
    pub(super) damaged: Vec<String>,
    /// One cursor for each frontend. They are read in turn, so that no snapshot is closed for being idle.
    frontends: VecDeque<Cursor>,
}

/// The snapshot of one frontend, and how far it has been read.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Cursor {
    /// The frontend's address, or `None` if the cluster has one shard.
    address: Option<String>,
    id: String,
    /// The number of the page to read next, or `None` once the last page has been read.
    next_page: Option<u64>,
}

/// Where the contents of a snapshot go.
pub(super) trait Sink {
    fn record(&mut self, record: &Record) -> std::io::Result<()>;
    /// Takes the frontend's record of a `Content-Type`.
    fn media_type(&mut self, record: &[u8]) -> std::io::Result<()>;
}

fn open(connection: &mut Connection) -> anyhow::Result<Opened> {
    connection.call(cmd("SNAPSHOT").arg("BEGIN").arg("SLOTS"))
}

/// Opens a snapshot at every active frontend, and returns each address with its result. All are asked at once, so that
/// their moments are close.
fn open_all(client: &mut Client) -> anyhow::Result<Vec<(Option<String>, anyhow::Result<Opened>)>> {
    let addresses = client.find_shards()?.addresses();
    if addresses.is_empty() {
        return Ok(vec![(None, client.attempt(open))]);
    }
    let mut connections =
        addresses.iter().map(|address| client.at(address).dial()).collect::<Result<Vec<_>, _>>()?;
    Ok(addresses.into_iter().map(Some).zip(in_parallel(&mut connections, open)).collect())
}

impl Snapshot {
    pub(super) fn begin(client: &mut Client) -> anyhow::Result<Self> {
        let server = client.address().to_owned();
        retry(&server, || Self::try_begin(client)).context("opening a snapshot")
    }

    /// Makes one attempt to open snapshots that cover every slot exactly once. The map of slots only says which
    /// frontends to ask; the check uses the slots that each snapshot reports.
    fn try_begin(client: &mut Client) -> anyhow::Result<Self> {
        let (mut cursors, mut moments, mut slots, mut failure) = (Vec::new(), Vec::new(), Vec::new(), None);
        for (address, opened) in open_all(client)? {
            match opened {
                Ok((id, moment, ranges)) => {
                    cursors.push(Cursor { address, id, next_page: Some(0) });
                    moments.push(UnixMillis(moment));
                    slots.extend(ranges);
                }
                Err(error) => failure = Some(error),
            }
        }
        if !covers_once(slots) {
            cursors.iter().for_each(|cursor| cursor.end(client));
            return Err(failure.unwrap_or_else(|| {
                Refusal::try_again("the frontends do not have each slot exactly once").into()
            }));
        }
        moments.sort();
        moments.dedup();
        let frontends = cursors.into();
        let last_moment = moments[1..].last().copied().map(timestamp);
        Ok(Self { moment: timestamp(moments[0]), last_moment, keys_read: 0, damaged: Vec::new(), frontends })
    }

    pub(super) fn is_done(&self) -> bool {
        self.frontends.iter().all(|cursor| cursor.next_page.is_none())
    }

    pub(super) fn read_page(
        &mut self,
        client: &mut Client,
        selection: &Selection,
        sink: &mut impl Sink,
    ) -> anyhow::Result<()> {
        let frontends = &mut self.frontends;
        let next = frontends.iter().enumerate().find_map(|(nth, cursor)| Some((nth, cursor.next_page?)));
        let Some((nth, page)) = next else { return Ok(()) };
        frontends.rotate_left(nth + 1);
        let cursor = frontends.back_mut().expect("one was found");
        let (is_last, keys, media_types): (bool, Vec<redis::Value>, Vec<Vec<u8>>) =
            cursor.call(client, cmd("SNAPSHOT").arg("READ").arg(&cursor.id).arg(page).arg("PARTS"))?;
        for (index, fields) in keys.into_iter().enumerate() {
            let mut fields = Vec::<redis::Value>::from_redis_value(fields)?;
            let is_blessed = fields.len() > DUMPED_FIELDS;
            fields.truncate(DUMPED_FIELDS);
            let (database, key, expires_at, payload) = Dumped::from_redis_value(redis::Value::Array(fields))?;
            if !selection.has(&key) {
                continue;
            }
            let value = if payload.is_empty() {
                match cursor.read_parts(client, page, index) {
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
                is_blessed,
            })?;
            self.keys_read += 1;
        }
        media_types
            .iter()
            .filter(|record| selection.has_media_type(record))
            .try_for_each(|record| sink.media_type(record))?;
        cursor.next_page = (!is_last).then_some(page + 1);
        Ok(())
    }

    pub(super) fn end(&self, client: &mut Client) {
        self.frontends.iter().for_each(|cursor| cursor.end(client));
    }
}

impl Cursor {
    fn call<T: FromRedisValue>(&self, client: &mut Client, command: &Cmd) -> anyhow::Result<T> {
        let Some(address) = &self.address else { return client.call(command) };
        retry(address, || {
            if !client.slots().addresses().contains(address) {
                let text = format!("the snapshot is gone: the shards of {address} have moved");
                bail!(Refusal { code: GONE.to_owned(), text });
            }
            client.attempt_at(Some(address), |connection| connection.call(command))
        })
    }

    fn read_parts(&self, client: &mut Client, page: u64, index: usize) -> anyhow::Result<Value> {
        let (mut stored, mut cursor) = (Vec::new(), 0);
        loop {
            let (code, part, next): (u8, Vec<u8>, Option<u64>) =
                self.call(client, cmd("SNAPSHOT").arg("PART").arg((&self.id, page, index, cursor)))?;
            stored.extend(part);
            let Some(next) = next else {
                let data_type = DataType::from_code(code).context("the type of a value is unknown")?;
                return Ok(Value::decode(data_type, &stored.into())?);
            };
            cursor = next;
        }
    }

    fn end(&self, client: &mut Client) {
        // The frontend closes an idle snapshot by itself.
        let _ = client.attempt_at(self.address.as_deref(), |connection| {
            connection.call::<()>(cmd("SNAPSHOT").arg("END").arg(&self.id))
        });
    }
}

/// The moment of a snapshot in a report, or the range of its frontends' moments.
pub(super) fn moments(first: &str, last: Option<&str>) -> String {
    last.map_or_else(|| first.to_owned(), |last| format!("{first} to {last}"))
}

/// Returns the lines of a report that name the `damaged` keys as left out. Each begins with a line break.
pub(super) fn left_out(damaged: &[String]) -> String {
    damaged.iter().map(|key| format!("\nleft out, because it is damaged: {key}")).collect()
}

/// Whether the error says that the snapshot no longer exists, so that reading must start over with a new one.
pub(super) fn is_gone(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Refusal>().is_some_and(|refusal| refusal.code == GONE)
}
