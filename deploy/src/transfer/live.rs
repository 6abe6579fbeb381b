//! Imports from a running server: copies every key, then again those that changed meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use redis::{FromRedisValue, cmd};
use tercet_commands::rdb::file::read_dump;
use tercet_common::{UnixMillis, Value};
use tokio_util::sync::CancellationToken;

use super::changes::Changes;
use super::loader::{Loaded, Loader};
use super::{Record, VALUE_BYTES_MAX, keys_bar};
use crate::client::{Client, Refusal};

/// The source holds the replies for this many keys in memory at once.
const WINDOW_KEYS: usize = 250;
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Options {
    /// `None`: all of them.
    pub(super) database: Option<u64>,
    pub(super) follow: bool,
    pub(super) users: bool,
    pub(super) stop: CancellationToken,
}

pub(super) fn import(source: &mut Client, cluster: &mut Client, options: &Options) -> anyhow::Result<Loaded> {
    let info = source.info("default")?;
    let own = cluster.info("server")?;
    ensure!(
        info.get("run_id") != own.get("run_id"),
        "the source is also the target: name the cluster with --resp"
    );
    if info.get("cluster_enabled").is_some_and(|enabled| enabled == "1") {
        eprintln!("the source is one node of a Redis Cluster: import each of its primaries");
    }
    let changes = match Changes::watch(source, options.database) {
        Ok(changes) => Some(changes),
        Err(error) if !options.follow && error.is::<Refusal>() => {
            eprintln!("changes made during the import will be missed: {error:#}");
            None
        }
        Err(error) => return Err(error),
    };
    let has_expiretime = source.call::<i64>(cmd("PEXPIRETIME").arg("")).is_ok();
    let mut import =
        Import { source, loader: Loader::new(cluster), has_expiretime, streams: BTreeSet::new() };
    import.copy_all(options)?;
    if let Some(changes) = &changes {
        if options.follow {
            eprintln!("all keys are copied; following changes. Stop the source's clients, then press Ctrl-C");
        }
        while options.follow && !options.stop.is_cancelled() {
            import.copy_again(changes.take()?)?;
            std::thread::sleep(FOLLOW_INTERVAL);
        }
        let mut changed = changes.take()?;
        changed.append(&mut import.streams);
        import.copy_again(changed)?;
    }
    let Import { source, mut loader, .. } = import;
    source.libraries()?.iter().try_for_each(|text| loader.library(text))?;
    if options.users {
        loader.users(source.users()?.iter().map(Vec::as_slice))?;
    }
    loader.finish()
}

struct Import<'a> {
    source: &'a mut Client,
    loader: Loader,
    /// Before Redis 7 an expiry can only be had relative to the present.
    has_expiretime: bool,
    /// Streams with consumer groups. They are copied again at the end, because reading and
    /// acknowledging entries sends no notification.
    streams: BTreeSet<(u64, Vec<u8>)>,
}

impl Import<'_> {
    fn copy_all(&mut self, options: &Options) -> anyhow::Result<()> {
        let bar = keys_bar(self.source.key_estimate());
        let databases = options.database.map_or_else(|| self.source.databases(), |only| Ok(vec![only]))?;
        for database in databases {
            let mut cursor = Some(0);
            while let Some(at) = cursor {
                ensure!(!options.stop.is_cancelled(), "interrupted before all keys were copied");
                let (next, keys) = self.source.scan(database, at)?;
                self.copy(database, &keys)?;
                bar.inc(keys.len() as u64);
                cursor = (next != 0).then_some(next);
            }
        }
        self.loader.flush()
    }

    fn copy_again(&mut self, keys: BTreeSet<(u64, Vec<u8>)>) -> anyhow::Result<()> {
        for group in Vec::from_iter(keys).chunk_by(|a, b| a.0 == b.0) {
            self.copy(group[0].0, &Vec::from_iter(group.iter().map(|(_, key)| key.clone())))?;
        }
        self.loader.flush()
    }

    /// Makes these keys in the cluster what they are at the source, which may be absent.
    fn copy(&mut self, database: u64, keys: &[Vec<u8>]) -> anyhow::Result<()> {
        let names = ["DUMP", if self.has_expiretime { "PEXPIRETIME" } else { "PTTL" }];
        for keys in keys.chunks(WINDOW_KEYS) {
            let replies = self.source.retry(|connection| {
                connection.select(database)?;
                let commands =
                    keys.iter().flat_map(|key| names.map(|name| cmd(name).arg(key).get_packed_command()));
                Ok(connection.pipeline(commands)?.into_iter().collect::<Result<Vec<_>, _>>()?)
            });
            let replies = redis::Value::Array(replies.context("reading keys of the source")?);
            let replies = Vec::<(Option<Vec<u8>>, i64)>::from_redis_value(replies)?;
            let base = if self.has_expiretime { 0 } else { UnixMillis::now().0 };
            for (key, (payload, expiry)) in keys.iter().zip(replies) {
                // -1: it does not expire. -2: it went away between the two commands.
                let expires_at = (expiry >= 0).then_some(UnixMillis(base.saturating_add(expiry)));
                self.store(
                    database,
                    Bytes::copy_from_slice(key),
                    payload.filter(|_| expiry != -2),
                    expires_at,
                )?;
            }
        }
        Ok(())
    }

    fn store(
        &mut self,
        database: u64,
        key: Bytes,
        payload: Option<Vec<u8>>,
        expires_at: Option<UnixMillis>,
    ) -> anyhow::Result<()> {
        match payload.map(|payload| read_dump(&payload, VALUE_BYTES_MAX)) {
            None => self.loader.delete(database, key)?,
            Some(Err(error)) => self.loader.refuse_key(database, &key, error),
            Some(Ok(value)) => {
                if matches!(&value, Value::Stream(stream) if stream.group_count() > 0) {
                    self.streams.insert((database, key.to_vec()));
                }
                if !self.loader.record(&Record { database, key: key.clone(), value, expires_at })? {
                    self.loader.delete(database, key)?;
                }
            }
        }
        Ok(())
    }
}
