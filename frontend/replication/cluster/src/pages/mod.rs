//! Reads and writes the pages of large values (`tercet_common::pages`) at the workers.
//!
//! Pages are rows, so they go through the cores like any other key. Reading and writing block the
//! calling thread, and must run on a thread that may block. `sweeps` deletes the pages that are no
//! longer needed.

mod ledger;
mod sweeps;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use bytes::Bytes;
use metrics::Counter;
use tercet_common::pages::{self, Pager, Source};
use tercet_common::value::Open;
use tercet_common::{Content, Key, Row};
use tercet_coordinator::OpError;
use tercet_coordinator::api::data_of;
use tercet_coordinator::with_pages;
use tercet_core::op::Found;
use tercet_core::{Packing, Waiter};
use tercet_monitoring::metrics::PAGES;
use tercet_os::thread::recv_timeout;
use tokio::runtime::Handle;

use self::ledger::SweepLedger;
use crate::context::Context;
use crate::cores::Cores;
use crate::shares::page_bytes;
use crate::transactor::Transactor;

/// The number of bytes of pages that the write of one value keeps in flight. It is limited because
/// clients' puts wait behind them.
const WINDOW_BYTES: usize = 1024 * 1024;
/// How long a command that needs memory for a page waits for a checkpoint to make edited pages
/// evictable.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads, writes and sweeps the pages of a shard's paged values.
///
/// Invariant: a value gets its new root only once a quorum has each of its pages, and its key is then due for a sweep.
pub(super) struct Pages {
    context: Arc<Context>,
    cores: Arc<Cores>,
    transactor: Arc<Transactor>,
    pager: Arc<Pager>,
    ledger: SweepLedger,
    /// A counter that rises with each page that is read or written. Waiting commands take that as a
    /// sign of progress.
    moved: AtomicU64,
    reads: Counter,
    writes: Counter,
    deletions: Counter,
}

/// The source from which the pager loads pages: it reads them from the workers through the cores,
/// blocking the calling thread.
struct Replicas {
    /// The reference is weak, because the cores hold the pager.
    pages: Weak<Pages>,
    runtime: Option<Handle>,
}

impl Source for Replicas {
    fn read(&self, names: Vec<Key>) -> Option<Vec<Bytes>> {
        let (this, _runtime) = (self.pages.upgrade()?, self.runtime.as_ref()?.enter());
        let (mut pages, (tell, told)) = (vec![Bytes::new(); names.len()], mpsc::channel());
        let mut keys = names.iter().cloned().enumerate().peekable();
        while let Some(partition) = keys.peek().map(|(_, key)| key.partition()) {
            this.cores.with_partition(partition, |core| {
                while let Some((nth, key)) = keys.next_if(|(_, key)| key.partition() == partition) {
                    let tell = tell.clone();
                    core.read_page(key, move |found| drop(tell.send((nth, found))));
                }
            })?;
        }
        for _ in 0..pages.len() {
            let (nth, found) = this.await_page(&told)?;
            // A page without an intact copy is as good as lost.
            match if found == Err(OpError::Damaged) { None } else { found.ok()? } {
                Some(Found { row, .. }) => pages[nth] = data_of(&row),
                // The reader was held up between getting its root and pinning it.
                None if this.ledger.was_swept(&names[nth]) => return None,
                // A quorum has answered in this frontend's epoch, so no successor has deleted the
                // page. It is lost.
                None => {}
            }
        }
        this.reads.increment(pages.len() as u64);
        Some(pages)
    }

    fn free_memory(&self) {
        if let (Some(this), Some(runtime)) = (self.pages.upgrade(), &self.runtime) {
            let (tell, told) = mpsc::channel();
            runtime.spawn(async move { tell.send(this.transactor.applied().await) });
            // Exceeding the budget is better than failing the command.
            recv_timeout(&told, EVICTION_TIMEOUT);
        }
    }
}

impl Pages {
    pub(super) fn new(context: &Arc<Context>, cores: &Arc<Cores>, transactor: &Arc<Transactor>) -> Arc<Self> {
        let [reads, writes, deletions] = ["read", "written", "deleted"].map(|event| PAGES.counter(&[event]));
        let (context, cores, transactor) = (context.clone(), cores.clone(), transactor.clone());
        Arc::new_cyclic(|this| {
            let source = Arc::new(Replicas { pages: this.clone(), runtime: Handle::try_current().ok() });
            let pager = Pager::new(context.me, page_bytes(&context.config), source);
            let (ledger, moved) = Default::default();
            Self { context, cores, transactor, pager, ledger, moved, reads, writes, deletions }
        })
    }

    /// The cache of pages, which the cores share.
    pub(super) fn pager(&self) -> &Arc<Pager> {
        &self.pager
    }

    pub(super) fn sweep_soon(&self, key: &Key) {
        self.ledger.sweep_soon(key);
    }

    pub(super) fn moved(&self) -> u64 {
        self.moved.load(Ordering::Relaxed)
    }

    /// Blocks until the next read or write of a page ends, and returns its result. Returns `None`
    /// after twice the slow timeout: the cores end every operation sooner, unless this frontend has
    /// stopped.
    fn await_page<T>(&self, told: &mpsc::Receiver<T>) -> Option<T> {
        let outcome = recv_timeout(told, 2 * self.context.config.slow_timeout)?;
        self.moved.fetch_add(1, Ordering::Relaxed);
        Some(outcome)
    }

    /// Writes a value's pages on a blocking thread, and hands the resulting content to the core
    /// that waits for it. A value whose pages turn out to be damaged is quarantined.
    pub(super) async fn pack(self: Arc<Self>, Packing { key, open, waiter }: Packing) {
        let (this, partition) = (self.clone(), key.partition());
        let is_commit = matches!(waiter, Waiter::Commit(_));
        let packed = with_pages(move || {
            let packed = pages::catch_damage(|| {
                this.write_pages(&key, &open).map(|open| Content::Open {
                    open,
                    expires_at: None,
                    is_blessed: false,
                })
            });
            packed.unwrap_or_else(|_| match is_commit {
                true => Some(Content::quarantined(open.data_type(), &[], &[])),
                false => open.quarantined(),
            })
        });
        let packed = packed.await.ok().flatten();
        self.cores.with_partition(partition, |core| core.packed(waiter, packed));
    }

    /// Writes the unstored pages of a value, and blocks until a quorum has each. Returns the value
    /// with its new root, or `None` if a page could not be written.
    fn write_pages(&self, key: &Key, open: &Open) -> Option<Arc<Open>> {
        let (tell, told) = mpsc::channel::<Option<usize>>();
        let (mut unsent, mut unsent_bytes, mut in_flight) = (Vec::new(), 0, 0);
        // Sends pages together, and waits until at most `left` bytes are in flight.
        let mut send = |pages: Vec<(Key, Bytes)>, left: usize| {
            self.cores.with_partition(key.partition(), |core| {
                for (name, page) in pages {
                    let (tell, weight) = (tell.clone(), Row::weight_of(&name, page.len()));
                    in_flight += weight;
                    let done = move |stored: Result<(), _>| _ = tell.send(stored.ok().map(|()| weight));
                    core.put_page(name, Content::string(page, None), Box::new(done));
                }
            })?;
            while in_flight > left {
                in_flight -= self.await_page(&told)??;
            }
            Some(())
        };
        let write = open.write_pages(&self.pager, key, |name, page| {
            unsent_bytes += Row::weight_of(&name, page.len());
            self.writes.increment(1);
            unsent.push((name, page));
            unsent_bytes < WINDOW_BYTES / 4 || {
                unsent_bytes = 0;
                send(std::mem::take(&mut unsent), WINDOW_BYTES).is_some()
            }
        });
        send(unsent, 0)?;
        self.ledger.sweep_soon(key);
        write.finish().ok().map(Arc::new)
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::value::Set;
    use tercet_common::{DataType, RowId, Value};
    use tokio::sync::oneshot;

    use super::*;
    use crate::cores::tests::{Stored, Unconnected, key};

    fn pages(shard: &Unconnected) -> Arc<Pages> {
        Pages::new(&shard.context, &shard.cores, &Transactor::new(&shard.context, &shard.cores))
    }

    fn formed() -> (Unconnected, Arc<Pages>) {
        let shard = Unconnected::new();
        shard.form();
        let pages = pages(&shard);
        (shard, pages)
    }

    fn set() -> Value {
        Value::Set((0..3_000).map(|n| format!("member {n}").into()).collect::<Set>())
    }

    /// Writes the pages of [`set`], and returns the content that the waiting commit is given.
    async fn pack(pages: &Arc<Pages>) -> Option<Content> {
        let (tell, told) = oneshot::channel();
        let open = Arc::new(Open::decode(DataType::Set, &set().encode()).unwrap());
        let waiter = Waiter::Commit(Box::new(move |packed| drop(tell.send(packed))));
        pages.clone().pack(Packing { key: key(), open, waiter }).await;
        told.await.unwrap()
    }

    #[tokio::test]
    async fn a_root_names_pages_that_the_workers_have_and_its_key_is_due_for_a_sweep() {
        let ((shard, writer), stored) = (formed(), &mut Stored::default());
        let packed = shard.serve(stored, pack(&writer)).await.unwrap();
        assert!(stored.rows.len() > 1);
        assert_eq!(writer.moved(), stored.rows.len() as u64);
        assert_eq!(writer.ledger.take_due(), [RowId::of(&key())].into());

        let (reader, (data_type, root)) = (pages(&shard), packed.open().unwrap().root(&key()).unwrap());
        let cold = Open::from_root(reader.pager(), &key(), data_type, &root).unwrap();
        let read = shard.serve(stored, with_pages(move || cold.value().encode())).await;
        assert!(read.unwrap() == set().encode() && reader.moved() > 1);
    }

    #[tokio::test]
    async fn a_value_whose_pages_are_refused_gets_no_root() {
        let ((shard, pages), stored) = (formed(), &mut Stored { refuses_puts: true, ..Stored::default() });
        assert!(shard.serve(stored, pack(&pages)).await.is_none());
    }

    #[tokio::test]
    async fn a_missing_page_counts_as_lost_unless_it_was_swept_or_the_tenure_is_over() {
        let ((shard, pages), stored) = (formed(), &mut Stored::default());
        let source = Arc::new(Replicas { pages: Arc::downgrade(&pages), runtime: Some(Handle::current()) });
        let read = || {
            let source = source.clone();
            with_pages(move || source.read(vec![key()]))
        };
        assert_eq!(shard.serve(stored, read()).await, Ok(Some(vec![Bytes::new()])));
        pages.ledger.note_swept(&[key()]);
        assert_eq!(shard.serve(stored, read()).await, Ok(None));
        drop(pages);
        assert_eq!((source.pages.strong_count(), read().await), (0, Ok(None)));
    }
}
