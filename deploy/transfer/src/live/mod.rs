//! Imports from a running server: copies every key, then again those that changed meanwhile.
//!
//! Replication and notifications only tell us *which* keys have changed; the values are read with
//! DUMP. So a round can be repeated, commands that Tercet lacks do no harm, and a key that expires
//! here while the source renews it comes back. Large keys are the exception: see [`mirror`].

mod changes;
mod direction;
mod mirror;
mod notifications;
mod replica;
mod skew;
mod source;
mod topology;
mod watch;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;

use self::changes::Changes;
use self::mirror::Mirror;
pub(super) use self::source::Source;
use self::watch::Watch;
use super::loader::Loaded;
use crate::client::{Client, retry};
use crate::in_parallel;

const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);
/// How often a Redis Cluster is asked for its primaries.
const TOPOLOGY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Options {
    pub(super) follow: bool,
    pub(super) users: bool,
    pub(super) stop: CancellationToken,
}

pub(super) fn import(source: &mut Source, cluster: &mut Client, options: &Options) -> anyhow::Result<Loaded> {
    let mirror = Mirror::new(source, cluster, options.follow)?;
    let mut import = Import { mirror, watches: BTreeMap::new(), follow: options.follow };
    import.watch_new_primaries()?;
    import.mirror.copy_all(&options.stop)?;
    if options.follow {
        eprintln!("all keys are copied; following changes. Stop the source's clients, then press Ctrl-C");
    }
    let mut refreshed_at = Instant::now();
    while options.follow && !options.stop.is_cancelled() {
        if refreshed_at.elapsed() >= TOPOLOGY_INTERVAL {
            import.mirror.check_direction()?;
            import.follow_topology()?;
            refreshed_at = Instant::now();
        }
        import.round(false)?;
        std::thread::sleep(FOLLOW_INTERVAL);
    }
    import.follow_topology()?;
    import.round(true)?;
    import.mirror.finish(options.users)
}

/// Makes the checks with which [`import`] begins, without writing to either side. Returns its warnings.
pub(super) fn rehearse(source: &mut Source, cluster: &mut Client) -> anyhow::Result<Vec<String>> {
    Mirror::new(source, cluster, false)?;
    let (mut warnings, database) = (Vec::new(), source.database);
    for node in source.primaries() {
        warnings.extend(notifications::rehearse(source.client(&node), database)?);
    }
    warnings.dedup();
    Ok(warnings)
}

struct Import<'a> {
    mirror: Mirror<'a>,
    /// The watch on each primary of the source, keyed by the primary's address.
    watches: BTreeMap<String, Watch>,
    follow: bool,
}

impl Import<'_> {
    /// Begins to watch the source's primaries that are not watched yet, and returns their addresses.
    fn watch_new_primaries(&mut self) -> anyhow::Result<Vec<String>> {
        let (database, source, follow) = (self.mirror.source.database, &mut *self.mirror.source, self.follow);
        let nodes =
            Vec::from_iter(source.primaries().into_iter().filter(|node| !self.watches.contains_key(node)));
        // A primary may wait some seconds for further replicas, so all are asked at once.
        let clients = nodes.iter().map(|node| source.client(node).another());
        let watches = in_parallel(clients, |client| Watch::begin(client, database, follow));
        for (node, watch) in nodes.iter().zip(watches) {
            self.watches.insert(node.clone(), watch?);
        }
        Ok(nodes)
    }

    /// Catches up with a failover, and with shards that come or go.
    fn follow_topology(&mut self) -> anyhow::Result<()> {
        self.follow_primaries()?;
        while self.mirror.source.have_shards_moved()? {
            eprintln!("shards of the source have moved; copying all keys again");
            self.watches.clear();
            self.follow_primaries()?;
        }
        Ok(())
    }

    fn follow_primaries(&mut self) -> anyhow::Result<()> {
        retry("the source", || self.mirror.source.refresh())?;
        let (primaries, before) = (self.mirror.source.primaries(), self.watches.len());
        self.watches.retain(|node, _| primaries.contains(node));
        if self.watches.len() < before {
            // That primary's last deletions may not have been seen.
            self.mirror.prune(None)?;
        }
        for node in self.watch_new_primaries()? {
            eprintln!("{node} has become a primary; copying its keys");
            let mut changes = Changes::default();
            changes.note_gap();
            self.mirror.apply(&node, changes)?;
        }
        Ok(())
    }

    fn round(&mut self, is_last: bool) -> anyhow::Result<()> {
        for (node, watch) in &mut self.watches {
            let changes = watch.take(is_last)?;
            let position = changes.position.clone();
            self.mirror.apply(node, changes)?;
            watch.confirm(position.as_ref());
        }
        Ok(())
    }
}
