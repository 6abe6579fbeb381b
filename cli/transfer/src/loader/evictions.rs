//! Finds out at the end of a load whether the cluster has evicted some of its keys.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Read, Seek, Write as _};
use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use redis::{Value, cmd};
use tercet_common::UnixMillis;

use super::send::Write;
use crate::client::{Client, Refusal, WINDOW_LEN, unless_refused};
use crate::progress::NameHash;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The longest wait for an eviction in a cluster that is above its limit. It may have no key that it can evict.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest wait for evictions to end. They never do in a full cache that is in use.
const SETTLE_TIMEOUT: Duration = Duration::from_mins(1);

/// What the frontends of a cluster say about eviction.
#[derive(Default, PartialEq, Eq)]
struct Reading {
    /// Whether a policy allows evictions, or the user may not ask.
    may_evict: bool,
    is_above_limit: bool,
    /// The `run_id` of each frontend, and the number of keys that it has evicted since it started. `None` if the user
    /// may not ask.
    counts: Option<Vec<(String, u64)>>,
}

impl Reading {
    fn take(cluster: &mut Client) -> anyhow::Result<Self> {
        let reading = unless_refused(Self::ask(cluster), Refusal::is_permanent)?;
        Ok(reading.unwrap_or(Self { may_evict: true, ..Self::default() }))
    }

    fn ask(cluster: &mut Client) -> anyhow::Result<Self> {
        let mut frontends =
            Vec::from_iter(cluster.find_shards()?.addresses().iter().map(|it| cluster.at(it)));
        frontends.extend(frontends.is_empty().then(|| cluster.another()));
        let mut reading = Self::default();
        for frontend in &mut frontends {
            let mut info = frontend.info("server")?;
            info.extend(frontend.info("memory")?.into_iter().chain(frontend.info("stats")?));
            let number = |name| info.get(name).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
            reading.may_evict |= info.get("maxmemory_policy").is_some_and(|policy| policy != "noeviction");
            reading.is_above_limit |= (1..number("used_memory_dataset")).contains(&number("maxmemory"));
            let count = (info.get("run_id").cloned().unwrap_or_default(), number("evicted_keys"));
            reading.counts.get_or_insert_default().push(count);
        }
        Ok(reading)
    }

    fn has_evicted(&self) -> bool {
        self.counts.iter().flatten().any(|(_, count)| *count > 0)
    }

    /// Waits until the evictions that the data's size calls for are over, and takes a reading then.
    fn settled(cluster: &mut Client) -> anyhow::Result<Self> {
        let (mut last, began) = (Self::take(cluster)?, Instant::now());
        let mut changed_at = began;
        while last.may_evict && began.elapsed() < SETTLE_TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
            let next = Self::take(cluster)?;
            if next != last {
                (last, changed_at) = (next, Instant::now());
            } else if !last.is_above_limit || changed_at.elapsed() >= IDLE_TIMEOUT {
                break;
            }
        }
        Ok(last)
    }
}

/// A key that was loaded, and is gone although it has not expired.
pub(super) struct Gone {
    pub(super) database: u64,
    pub(super) key: Bytes,
}

pub(super) struct Evictions {
    before: Reading,
    is_resumed: bool,
    /// The keys that the cluster should have. They are listed only if it may evict some, or may have done so since an
    /// earlier run.
    expected: Option<Expected>,
}

struct Expected {
    /// The time at which each key ends by itself.
    ends: HashMap<NameHash, Option<UnixMillis>>,
    /// A temporary file with the database, the length of the name, and the name of each key that `ends` has had.
    names: BufWriter<File>,
}

impl Evictions {
    pub(super) fn watch(cluster: &mut Client, is_resumed: bool) -> anyhow::Result<Self> {
        let before = Reading::take(cluster)?;
        let mut expected = None;
        if before.may_evict || is_resumed && before.has_evicted() {
            let file =
                tempfile::tempfile().context("creating a file in $TMPDIR for the names of the keys")?;
            expected = Some(Expected { ends: HashMap::new(), names: BufWriter::new(file) });
        }
        Ok(Self { before, is_resumed, expected })
    }

    /// Returns a text that differs from an earlier one if the cluster has evicted keys in between, or `None` if it has
    /// evicted none.
    pub(super) fn count_before(&self) -> Option<String> {
        self.before.has_evicted().then(|| format!("{:?}", self.before.counts))
    }

    pub(super) fn is_listing(&self) -> bool {
        self.expected.is_some()
    }

    /// Notes a write that is in the cluster.
    pub(super) fn note(&mut self, write: &Write) -> anyhow::Result<()> {
        let Some(Expected { ends, names }) = &mut self.expected else { return Ok(()) };
        if write.is_deletion {
            ends.remove(&write.name());
        } else if ends.insert(write.name(), write.ends_at).is_none() {
            let header = [write.database, write.key.len() as u64].map(u64::to_be_bytes);
            names.write_all(&[header.as_flattened(), &write.key].concat()).context("writing to $TMPDIR")?;
        }
        Ok(())
    }

    /// Passes each loaded key that may have been evicted to `report`. Returns `false` if the cluster has evicted keys
    /// without a list of the loaded ones, because its policy was changed meanwhile.
    pub(super) fn check(self, cluster: &mut Client, mut report: impl FnMut(Gone)) -> anyhow::Result<bool> {
        let after = Reading::settled(cluster)?;
        let is_unchanged = after.counts.is_some() && after.counts == self.before.counts;
        let Some(Expected { mut ends, names }) = self.expected else {
            return Ok(is_unchanged || !after.has_evicted());
        };
        if is_unchanged && !self.is_resumed {
            return Ok(true);
        }
        let mut names = BufReader::new(names.into_inner()?);
        names.rewind()?;
        while !names.fill_buf()?.is_empty() {
            let mut window = Vec::new();
            while window.len() < WINDOW_LEN && !names.fill_buf()?.is_empty() {
                let (database, key) = read_name(&mut names)?;
                window.extend(ends.remove(&NameHash::of(database, &key)).map(|end| (database, key, end)));
            }
            window.sort_by_key(|(database, ..)| *database);
            for keys in window.chunk_by(|a, b| a.0 == b.0) {
                let commands =
                    Vec::from_iter(keys.iter().map(|it| cmd("EXISTS").arg(&it.1[..]).get_packed_command()));
                let requests = keys.iter().zip(&commands).map(|(it, command)| (&it.1[..], &command[..]));
                let replies = cluster.call_each(keys[0].0, requests)?;
                // A key that was found to have expired has done so by this time.
                let now = cluster.read_clock()?.time;
                for ((database, key, end), reply) in keys.iter().zip(replies) {
                    let reply = reply.context("looking for evicted keys")?;
                    if reply == Value::Int(0) && end.is_none_or(|end| !end.has_come(now)) {
                        report(Gone { database: *database, key: key.clone() });
                    }
                }
            }
        }
        Ok(true)
    }
}

fn read_name(names: &mut impl Read) -> std::io::Result<(u64, Bytes)> {
    let mut header = [[0; 8]; 2];
    names.read_exact(header.as_flattened_mut())?;
    let [database, len] = header.map(u64::from_be_bytes);
    let mut key = vec![0; len as usize];
    names.read_exact(&mut key)?;
    Ok((database, key.into()))
}
