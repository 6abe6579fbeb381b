//! `tercet serve` on a PostgreSQL whose log, transaction ids and traffic are counted.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::io::{self, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_postgres::Client;

use super::Installation;
use super::postgres::Postgres;
use super::single::Single;

/// The server's running totals: bytes of write-ahead log, full-page images and transaction ids. Reading them takes no id.
const TOTALS: &str = "SELECT (pg_current_wal_insert_lsn() - '0/0')::float8, wal_fpi::float8, \
     pg_snapshot_xmax(pg_current_snapshot())::text::float8 FROM pg_stat_wal";
const CHUNK_BYTES: usize = 64 << 10;

/// What a database spends, either in all or in a second.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Spending {
    pub(crate) log_bytes: f64,
    /// The whole pages in the log. PostgreSQL writes one for the first change of each page after a checkpoint.
    pub(crate) page_images: f64,
    pub(crate) transaction_ids: f64,
    /// The bytes that it sends to Tercet, without the headers of TCP.
    pub(crate) sent_bytes: f64,
}

impl Spending {
    /// Returns the part that exceeds `base`, divided by `count`.
    pub(crate) fn beyond(self, base: Self, count: f64) -> Self {
        Self {
            log_bytes: (self.log_bytes - base.log_bytes) / count,
            page_images: (self.page_images - base.page_images) / count,
            transaction_ids: (self.transaction_ids - base.transaction_ids) / count,
            sent_bytes: (self.sent_bytes - base.sent_bytes) / count,
        }
    }
}

pub(crate) struct Host {
    _standby: Option<Single>,
    pub(crate) serve: Single,
    client: Client,
    sent_bytes: Arc<AtomicU64>,
    _proxy: JoinSet<()>,
}

impl Host {
    pub(crate) async fn start(place: &Installation, has_standby: bool) -> anyhow::Result<Self> {
        let (postgres, listener) =
            (Postgres::ordinary(place).await?, TcpListener::bind("127.0.0.1:0").await?);
        let direct = postgres.create_database().await?;
        let url = direct.replace(&postgres.at.to_string(), &listener.local_addr()?.to_string());
        let (client, sent_bytes) = (postgres.connect().await?, Arc::<AtomicU64>::default());
        let proxy = JoinSet::from_iter([accept(listener, postgres.at, sent_bytes.clone())]);
        let serve = Single::serve_at(place, &url, &[], Some(postgres)).await?;
        let standby = if has_standby { Some(Single::serve_at(place, &url, &[], None).await?) } else { None };
        Ok(Self { _standby: standby, serve, client, sent_bytes, _proxy: proxy })
    }

    /// Returns what the database spends in a second. The measurement begins with a checkpoint, so it has its true share
    /// of full-page images if it lasts for a multiple of `checkpoint_timeout`, and otherwise too many.
    pub(crate) async fn measure(&self, lasting: Duration) -> anyhow::Result<Spending> {
        let (before, begun) = (self.totals().await?, Instant::now());
        self.client.batch_execute("CHECKPOINT").await?;
        tokio::time::sleep(lasting.saturating_sub(begun.elapsed())).await;
        Ok(self.totals().await?.beyond(before, begun.elapsed().as_secs_f64()))
    }

    async fn totals(&self) -> anyhow::Result<Spending> {
        let row = self.client.query_one(TOTALS, &[]).await?;
        let sent_bytes = self.sent_bytes.load(Ordering::Relaxed) as f64;
        Ok(Spending {
            log_bytes: row.get(0),
            page_images: row.get(1),
            transaction_ids: row.get(2),
            sent_bytes,
        })
    }
}

async fn accept(listener: TcpListener, server: SocketAddr, sent_bytes: Arc<AtomicU64>) {
    while let Ok((client, _)) = listener.accept().await {
        // A client whose connection fails sees it closed, and tries again.
        tokio::spawn(relay(client, server, sent_bytes.clone()));
    }
}

/// Relays a connection until either side closes it, and counts the bytes from the server.
async fn relay(mut client: TcpStream, server: SocketAddr, sent_bytes: Arc<AtomicU64>) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
        (client.split(), server.split());
    let answers = async {
        let mut chunk = vec![0; CHUNK_BYTES];
        while let length @ 1.. = from_server.read(&mut chunk).await? {
            sent_bytes.fetch_add(length as u64, Ordering::Relaxed);
            to_client.write_all(&chunk[..length]).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = answers => ended,
        ended = io::copy(&mut from_client, &mut to_server) => ended.map(drop),
    }
}
