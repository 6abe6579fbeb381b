//! Connects the archive's shipper to the transaction log and the keys.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tercet_archive::shipper::{self, Answer, Settings, Shipper, Source};
use tercet_common::{Content, Database, Databases, Key, RowId};
use tercet_core::transactions::record::Position;
use tercet_core::transactions::tap::Taken;

use super::{Cluster, scan};
use crate::config::Config;
use crate::coordinator::api::{Found, Op, OpError, ReadLevel, ReadOp};
use crate::coordinator::locking::ask;

const PAGE_KEYS: usize = 2_000;
/// How long a frontend that stops waits for the archive. The rest is uploaded after the next start.
const LAST_UPLOAD_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn shipper(config: &Config, cluster: Weak<Cluster>) -> Option<Shipper> {
    shipper::export_metrics(None);
    let settings = Settings {
        location: config.archive.clone()?,
        retention: config.archive_retention,
        backlog_bytes_max: config.archive_backlog_bytes as u64,
    };
    tercet_common::value::record_long_edits();
    Some(Shipper::new(settings, Arc::new(ClusterSource(cluster))))
}

impl Cluster {
    /// Works for as long as it is polled.
    pub(crate) async fn run_archive(self: Arc<Self>) {
        if let Some(shipper) = &self.archive {
            self.recovered().await;
            shipper.run().await;
        }
    }

    pub(crate) async fn finish_archive(&self) {
        if let Some(shipper) = self.archive.as_ref().filter(|_| self.is_recovered()) {
            let _ = tokio::time::timeout(LAST_UPLOAD_TIMEOUT, shipper.catch_up()).await;
        }
    }
}

struct ClusterSource(Weak<Cluster>);

impl ClusterSource {
    fn cluster(&self) -> Result<Arc<Cluster>, OpError> {
        self.0.upgrade().ok_or(OpError::Loading)
    }
}

fn content(found: Option<Found>) -> Option<Content> {
    found.map(|found| found.row.content.clone())
}

impl Source for ClusterSource {
    fn take(&self) -> Option<Taken> {
        self.0.upgrade()?.take_tapped()
    }

    fn release(&self, upto: Position) {
        self.0.upgrade().inspect(|cluster| cluster.release_tapped(upto));
    }

    fn get(&self, key: Key) -> Answer<'_, Option<Content>> {
        Box::pin(async {
            self.cluster()?.on_core(key, |core, key, done| core.read_page(key, done)).await.map(content)
        })
    }

    fn put(&self, key: Key, content: Content) -> Answer<'_, ()> {
        Box::pin(async {
            self.cluster()?.on_core(key, |core, key, done| core.put_page(key, content, done)).await
        })
    }

    fn checkpoint(&self) -> Answer<'_, ()> {
        Box::pin(async { self.cluster()?.transactor.applied().await })
    }

    fn list(&self, from: RowId) -> Answer<'_, (Vec<Key>, Option<RowId>)> {
        Box::pin(async move {
            let databases = Databases { first: Database::ZERO, last: Database::MEDIA_TYPES };
            let page = scan::copies(&*self.cluster()?, from, PAGE_KEYS, databases, ReadLevel::Quorum).await?;
            Ok((page.rows.into_iter().map(|row| row.key).collect(), page.next))
        })
    }

    fn read(&self, key: Key, level: ReadLevel, whole: bool) -> Answer<'_, Option<Content>> {
        Box::pin(async move {
            let cluster = self.cluster()?;
            let replicas = cluster.group(key.partition()).ok_or(OpError::Loading)?.everyone();
            let level = if replicas.iter().all(|worker| cluster.is_available(*worker)) {
                level
            } else {
                ReadLevel::Quorum
            };
            ask(OpError::Loading, |done| cluster.start(Op::Read(ReadOp { key, level, whole, done })))
                .await
                .map(content)
        })
    }
}
