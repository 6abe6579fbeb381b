//! Imports from a running server: copies every key, then again those that changed meanwhile.
//!
//! Replication and notifications only tell us *which* keys have changed; the values are read with
//! DUMP. So a round can be repeated, the source can be asked for the keys of a command that Tercet lacks,
//! and a key that expires here while the source renews it comes back. Large keys are the
//! exception: see [`mirror`].

mod changes;
mod direction;
mod history;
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
use super::loader::{Loaded, Loader};
use crate::client::{Client, retry};
use crate::in_parallel;
use crate::terms::Terms;

const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);
/// How often a Redis Cluster is asked for its primaries.
const TOPOLOGY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Options {
    pub(super) follow: bool,
    pub(super) users: bool,
    pub(super) terms: Terms,
    pub(super) allow_reset: bool,
    pub(super) stop: CancellationToken,
}

pub(super) fn import(source: &mut Source, cluster: &mut Client, options: &Options) -> anyhow::Result<Loaded> {
    let loader = crate::import::loader(cluster, &source.name(), options.terms)?;
    let mirror = Mirror::new(source, cluster, loader, options)?;
    let mut import = Import { mirror, watches: BTreeMap::new(), follow: options.follow };
    import.watch_new_primaries()?;
    if import.mirror.loader.is_resumed() {
        import.mirror.check_leftovers()?;
    } else if options.terms.default_user {
        import.mirror.loader.note_users(&import.mirror.source.users()?)?;
    }
    import.mirror.copy_all(&options.stop)?;
    if options.follow {
        // The record would grow for as long as the import follows.
        import.mirror.loader.end_progress(false)?;
        eprintln!("all keys are copied; following changes. Stop the source's clients, then press Ctrl-C");
    }
    let mut refreshed_at = Instant::now();
    while options.follow && !options.stop.is_cancelled() {
        if refreshed_at.elapsed() >= TOPOLOGY_INTERVAL {
            import.follow_topology()?;
            import.probe_primaries();
            import.mirror.check_source()?;
            refreshed_at = Instant::now();
        }
        import.round(false)?;
        std::thread::sleep(FOLLOW_INTERVAL);
    }
    import.follow_topology()?;
    import.last_round()?;
    import.mirror.finish(options)
}

/// Fails if the source follows the cluster.
pub(super) fn check_direction(source: &mut Source, cluster: &mut Client) -> anyhow::Result<()> {
    let loader = Loader::new(cluster);
    Mirror::new(source, cluster, loader, &Options::default()).map(drop)
}

/// Makes the checks with which [`import`] begins, without writing to either side. Returns its warnings.
pub(super) fn rehearse(source: &mut Source, cluster: &mut Client) -> anyhow::Result<Vec<String>> {
    check_direction(source, cluster)?;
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
            retry(node, || source.probe(node))?;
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
        let primaries = self.mirror.source.primaries();
        let gone = Vec::from_iter(self.watches.keys().filter(|node| !primaries.contains(*node)).cloned());
        if !gone.is_empty() {
            self.probe_primaries();
        }
        for node in gone {
            self.watches.remove(&node);
            self.mirror.retire(&node)?;
        }
        for node in self.watch_new_primaries()? {
            eprintln!("{node} has become a primary; copying its keys");
            let mut changes = Changes::default();
            changes.note_gap();
            self.mirror.apply(&node, changes)?;
        }
        Ok(())
    }

    /// Looks for resets. A primary that does not answer is asked again later.
    fn probe_primaries(&mut self) {
        for node in self.mirror.source.primaries() {
            _ = self.mirror.source.probe(&node);
        }
    }

    /// Copies the last changes, and counts those as left out that may not have been seen.
    fn last_round(&mut self) -> anyhow::Result<()> {
        for node in self.watches.keys() {
            retry(node, || self.mirror.source.probe(node))?;
        }
        self.mirror.check_source()?;
        self.round(true)?;
        for (node, _) in self.watches.iter().filter(|(_, watch)| watch.may_miss_changes()) {
            if self.mirror.source.history().has_written(node) {
                let reason =
                    "it has taken writes during the import, and has not told which keys they changed";
                self.mirror.loader.refuse(&format!("what has changed at {node}"), reason);
            }
        }
        Ok(())
    }

    fn round(&mut self, is_last: bool) -> anyhow::Result<()> {
        for (node, watch) in &mut self.watches {
            let mut changes = watch.take(is_last)?;
            if self.mirror.source.history().resets.contains_key(node) {
                self.mirror.check_source()?;
                self.mirror.source.history().resets.remove(node);
                // The replication stream tells of a reset by itself.
                if !matches!(watch, Watch::Replica(_)) {
                    changes.note_gap();
                }
            }
            let position = changes.position.clone();
            self.mirror.apply(node, changes)?;
            watch.confirm(position.as_ref());
        }
        Ok(())
    }
}
