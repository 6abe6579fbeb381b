//! Writes and sweeps the pages of large collections, and checks that all pages of every chosen root are durable.
//!
//! Pages are put and deleted through the cores, like any rows. Reading one cannot wait for the network here, so reads
//! use a copy. The frontend's real version of this is `frontend/replication/cluster/src/pages`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tercet_common::pages::{self, MemorySource, PageName, Pager, Sweep};
use tercet_common::value::{Open, PageWrite};
use tercet_common::{Content, Incarnation, Key, Row};
use tercet_core::{Packing, Waiter};

use crate::agenda::MILLISECOND;
use crate::world::{Event, World};

/// The simulation's record of all pages of large collections in one schedule, and of the page writes under way.
#[derive(Default)]
pub(crate) struct Pages {
    /// Every page that a frontend has ever sent to the workers. Deleted ones stay, because a deposed frontend may read
    /// one before it finds out that it must not answer.
    pub(crate) sent: Arc<MemorySource>,
    /// The pages that a quorum has stored, and whose deletion has not begun.
    durable: Arc<MemorySource>,
    deleted: Arc<Mutex<BTreeSet<Key>>>,
    /// The page steps that callbacks have left to be scheduled, each with the index of its frontend and that frontend's
    /// incarnation counter, `life`.
    due: Arc<Mutex<Vec<(usize, u64, PageStep)>>>,
    writes: BTreeMap<u64, Write>,
}

struct Write {
    pages: PageWrite,
    waiter: Waiter,
    unanswered: usize,
}

pub(crate) enum PageStep {
    Pack(Packing),
    /// The put of one page of the write with this id has ended. The flag says whether the page was stored.
    Answered(u64, bool),
    /// A sweep of this key's unused pages begins, with the names of the pages that were listed.
    BeginSweep(Key, Vec<PageName>),
    EndSweep(Sweep),
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl World {
    pub(crate) fn plan_page_step(&mut self, frontend: usize, life: u64, step: PageStep) {
        let at = self.now + self.random.spread(100, 30 * MILLISECOND);
        self.agenda.plan(at, Event::Pages { frontend, life, step: Box::new(step) });
    }

    pub(crate) fn plan_due_page_steps(&mut self) {
        let due = std::mem::take(&mut *lock(&self.pages.due));
        due.into_iter().for_each(|(frontend, life, step)| self.plan_page_step(frontend, life, step));
    }

    fn later(&self, frontend: usize) -> impl FnOnce(PageStep) + use<> {
        let (due, life) = (self.pages.due.clone(), self.frontends[frontend].life);
        move |step| lock(&due).push((frontend, life, step))
    }

    pub(crate) fn page_step(&mut self, frontend: usize, step: PageStep) {
        let Some(pager) = self.frontends[frontend].pager.clone() else { return };
        match step {
            PageStep::Pack(packing) => self.pack(frontend, &pager, packing),
            PageStep::Answered(id, is_stored) => {
                let Some(mut write) = self.pages.writes.remove(&id) else { return };
                write.unanswered -= 1;
                if is_stored && write.unanswered > 0 {
                    self.pages.writes.insert(id, write);
                    return;
                }
                let open = if is_stored { write.pages.finish().ok() } else { None };
                let packed = open.map(|open| Content::Open {
                    open: Arc::new(open),
                    expires_at: None,
                    is_blessed: false,
                });
                self.with_core(frontend, |core| core.packed(write.waiter, packed));
            }
            PageStep::BeginSweep(key, listed) => {
                let (sweep, later) = (Sweep::begin(&pager, &key, listed), self.later(frontend));
                let sealed = move |content: Result<Content, _>| {
                    if content.is_ok_and(|content| sweep.keep(&content).is_ok()) {
                        later(PageStep::EndSweep(sweep));
                    }
                };
                self.with_core(frontend, |core| core.seal(key, sealed));
            }
            PageStep::EndSweep(mut sweep) => {
                for page in sweep.garbage().unwrap_or_default() {
                    self.pages.durable.0.lock().remove(&page);
                    lock(&self.pages.deleted).insert(page.clone());
                    self.with_core(frontend, |core| core.put_page(page, Content::Tombstone, Box::new(drop)));
                }
            }
        }
        self.check_roots();
    }

    fn pack(&mut self, frontend: usize, pager: &Arc<Pager>, Packing { key, open, waiter, .. }: Packing) {
        let (id, mut sent) = (self.events, BTreeMap::new());
        let pages = open.write_pages(pager, &key, |name, page| sent.insert(name, page).is_none());
        self.pages.writes.insert(id, Write { pages, waiter, unanswered: sent.len() + 1 });
        sent.into_iter().for_each(|(name, page)| self.put_page(frontend, id, name, page));
        // A write may fail although its pages arrive, as when the frontend gives up on it.
        let succeeds = self.calm || self.plan.is_only_slow || self.random.percent(95);
        self.page_step(frontend, PageStep::Answered(id, succeeds));
    }

    fn put_page(&mut self, frontend: usize, write: u64, name: Key, page: Bytes) {
        self.pages.sent.0.lock().insert(name.clone(), page.clone());
        let (durable, deleted, later) =
            (self.pages.durable.clone(), self.pages.deleted.clone(), self.later(frontend));
        let (key, content) = (name.clone(), Content::string(page.clone(), None));
        let done = move |stored: Result<(), _>| {
            if stored.is_ok() && !lock(&deleted).contains(&name) {
                durable.0.lock().insert(name, page);
            }
            later(PageStep::Answered(write, stored.is_ok()));
        };
        self.with_core(frontend, |core| core.put_page(key, content, Box::new(done)));
    }

    /// Sometimes starts a sweep, which deletes the unused pages of a random key. It does so only in schedules with
    /// transactions, because sweeps too rely on there being one active frontend.
    pub(crate) fn maybe_sweep(&mut self, frontend: usize) {
        let may_sweep = self.plan.transactions && !self.calm && self.frontends[frontend].serves();
        if !may_sweep || self.pages.durable.0.lock().is_empty() || !self.random.permille(self.plan.sweeps) {
            return;
        }
        let listed = self.pages.durable.0.lock().keys().filter_map(PageName::parse).collect();
        let key = self.random.pick(&self.keys).key.clone();
        self.plan_page_step(frontend, self.frontends[frontend].life, PageStep::BeginSweep(key, listed));
    }

    /// Checks that the highest version of each key, if it is chosen, can be read from the durable pages.
    pub(crate) fn check_roots(&mut self) {
        let Some(configuration) = self.newest() else { return };
        for key in self.keys.clone() {
            let held: Vec<_> =
                self.workers.iter().map(|worker| worker.disk.peek(key.partition, key.hash)).collect();
            let rows = held.iter().filter_map(|held| held.row.as_ref());
            let Some(row) = rows.max_by_key(|row| row.ballot) else { continue };
            let group = &configuration.groups[key.partition.index()];
            let holds =
                |worker| held[usize::from(worker)].row.as_ref().is_some_and(|held| held.ballot == row.ballot);
            if group.is_quorum(holds) && !self.has_pages(row) {
                self.violate(format!("version {} of {:?} lacks a page", row.ballot, row.key));
            }
        }
    }

    fn has_pages(&self, row: &Row) -> bool {
        let (Some(root), Some(data_type)) = (row.content.root(), row.content.data_type()) else {
            return true;
        };
        let pager = Pager::new(Incarnation(0), 0, self.pages.durable.clone());
        let open = Open::from_root(&pager, &row.key, data_type, root);
        open.is_ok_and(|open| pages::blocking(|| open.value().encode()).is_ok())
    }
}
