//! Tests of trees in pages, over a disk in memory: edits, eviction, read-ahead, prefetching and sweeps.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::mutants::{Mutant, fails_without};
use crate::value::{List, Open, PageWrite, Score, SortedSet};
use crate::{Content, DataType, Database, Incarnation, Key, PartitionId, RowId, Value};

#[derive(Default)]
struct Disk {
    pages: MemorySource,
    reads: AtomicUsize,
}

impl Source for Disk {
    fn read(&self, pages: Vec<Key>) -> Option<Vec<Bytes>> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.pages.read(pages)
    }
}

struct Store {
    disk: Arc<Disk>,
    pager: Arc<Pager>,
    key: Key,
}

impl Store {
    fn new(cache_bytes: usize) -> Self {
        let disk = Arc::<Disk>::default();
        Self {
            pager: Pager::new(Incarnation(1), cache_bytes, disk.clone()),
            disk,
            key: Key::new(Database::ZERO, "a").unwrap(),
        }
    }

    fn sink(&self) -> impl FnMut(Key, Bytes) -> bool {
        |key, page| self.disk.pages.0.lock().insert(key, page).is_none()
    }

    fn begin_write(&self, open: &Open) -> PageWrite {
        open.write_pages(&self.pager, &self.key, self.sink())
    }

    fn write(&self, open: &Open) -> Open {
        self.begin_write(open).finish().unwrap()
    }

    fn begin_sweep(&self) -> Sweep {
        Sweep::begin(&self.pager, &self.key, self.disk.pages.0.lock().keys().filter_map(PageName::parse))
    }

    fn end_sweep(&self, mut sweep: Sweep) {
        for page in sweep.garbage().unwrap() {
            self.disk.pages.0.lock().remove(&page);
        }
    }

    fn sweep(&self) {
        self.end_sweep(self.begin_sweep());
    }

    fn bytes(&self) -> usize {
        self.disk.pages.0.lock().values().map(Bytes::len).sum()
    }
}

fn numbers(count: usize) -> Open {
    edited(&Open::made(Value::List(List::default())), |list| {
        (0..count).for_each(|n| list.insert(n, format!("{n:020}").into()));
    })
}

fn list(open: &Open) -> &List {
    let Value::List(list) = open.value() else { panic!("a list") };
    list
}

fn edited(open: &Open, edit: impl FnOnce(&mut List)) -> Open {
    let mut list = list(open).clone();
    edit(&mut list);
    let mut next = Open::made(Value::List(list));
    next.settle(Some(open));
    next
}

#[derive(Clone, Debug)]
enum TreeOperation {
    /// Inserts a run of keys. The fields are the first key, the number of keys, and the length of their data.
    Insert(u16, u16, usize),
    Remove(u16),
    RemoveRange(usize, usize),
    BeginWrite,
    EndWrite,
    FailWrite,
    Sweep,
    Snapshot,
    Crash,
}

fn any_step() -> impl Strategy<Value = TreeOperation> {
    prop_oneof![
        8 => (0..900_u16, 1..40_u16, 0..40_usize).prop_map(|(key, count, len)| TreeOperation::Insert(key, count, len)),
        2 => (0..900_u16, 0..1_500_usize).prop_map(|(key, len)| TreeOperation::Insert(key, 1, len)),
        4 => (0..900_u16).prop_map(TreeOperation::Remove),
        3 => (0..400_usize, 0..90_usize).prop_map(|(start, len)| TreeOperation::RemoveRange(start.saturating_sub(50), len)),
        4 => Just(TreeOperation::BeginWrite),
        4 => Just(TreeOperation::EndWrite),
        2 => Just(TreeOperation::Sweep),
        2 => prop_oneof![Just(TreeOperation::FailWrite), Just(TreeOperation::Snapshot), Just(TreeOperation::Crash)],
    ]
}

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn check(tree: &Tree, model: &Model) {
    assert_eq!(tree.len(), model.len());
    assert!(tree.iter().rev().zip(model.iter().rev()).all(|(a, b)| a.key() == b.0 && a.data() == b.1));
    for (rank, key) in model.keys().enumerate().step_by(7) {
        assert_eq!(tree.ranks(key, key), rank..rank + 1);
    }
}

/// Returns the number of records in each block below these children, in order.
fn block_counts(children: &[node::Child]) -> Vec<usize> {
    let counts = |(nth, child): (usize, &node::Child)| match child.block() {
        Some(_) => vec![child.count],
        None => block_counts(&node::open(children, nth)),
    };
    children.iter().enumerate().flat_map(counts).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_tree_is_a_map_through_writes_evictions_sweeps_and_crashes(
        steps in vec(any_step(), 0..200),
        cache_bytes in prop_oneof![Just(0), 0..100_000_usize],
    ) {
        // Some keys are too long for a root.
        let key = |n: u16| n.to_be_bytes().repeat(if n.is_multiple_of(37) { 150 } else { 1 });
        let mut store = Store::new(cache_bytes);
        let (mut tree, mut model) = (Tree::default(), Model::new());
        let (mut writes, mut snapshot, mut stored) = (Vec::new(), None, None::<(Bytes, Model)>);
        for (nth, step) in steps.into_iter().enumerate() {
            match step {
                TreeOperation::Insert(first, count, len) => {
                    for key in (first..first + count).map(key) {
                        let data = vec![nth as u8; len];
                        let old = tree.insert(&key, &data).map(|old| old.data().to_vec());
                        prop_assert_eq!(old, model.insert(key, data));
                    }
                }
                TreeOperation::Remove(n) => prop_assert_eq!(tree.remove(&key(n)).is_some(), model.remove(&key(n)).is_some()),
                TreeOperation::RemoveRange(start, len) => {
                    tree.remove_range(start..start + len);
                    let mut ranks = 0..;
                    model.retain(|_, _| !(start..start + len).contains(&ranks.next().unwrap()));
                }
                TreeOperation::BeginWrite => {
                    let mut writer = Writer::new(&store.pager, &store.key, &[]);
                    writer.write(&tree, &mut store.sink());
                    writes.push((writer, model.clone()));
                }
                TreeOperation::EndWrite if writes.is_empty() => {}
                TreeOperation::EndWrite => {
                    let (mut writer, model) = writes.remove(nth % writes.len());
                    writer.release_nodes();
                    stored = Some((writer.root().bytes, model));
                }
                TreeOperation::FailWrite => writes.clear(),
                TreeOperation::Sweep => {
                    let sweep = store.begin_sweep();
                    if let Some((data, _)) = stored.clone() {
                        sweep.keep(&Content::Value { data_type: DataType::List, data, expires_at: None, is_blessed: false }).unwrap();
                    }
                    store.end_sweep(sweep);
                }
                TreeOperation::Snapshot => {
                    if let Some((tree, model)) = snapshot.replace((tree.clone(), model.clone())) {
                        check(&tree, &model);
                    }
                }
                TreeOperation::Crash => {
                    let Some((root, saved)) = &stored else { continue };
                    store.pager = Pager::new(Incarnation(2 + nth as u64), cache_bytes, store.disk.clone());
                    tree = parse_root(&store.pager, &store.key, root).unwrap().1.remove(0);
                    (model, writes, snapshot) = (saved.clone(), Vec::new(), None);
                }
            }
        }
        check(&tree, &model);
        if let Some((root, model)) = &stored {
            check(&parse_root(&store.pager, &store.key, root).unwrap().1[0], model);
        }
        drop((tree, writes, snapshot));
        store.sweep();
        prop_assert_eq!((store.bytes(), store.pager.cached_bytes()), (0, 0));
    }

    /// Extends a tree at either end. Some records are larger than a block.
    #[test]
    fn a_run_at_an_end_fills_the_blocks_as_single_records_do(
        runs in vec((any::<bool>(), vec(prop_oneof![9 => 0..20_usize, 1 => 0..700_usize], 0..60)), 1..12),
    ) {
        let (mut extended, mut inserted, mut model) = (Tree::default(), Tree::default(), Model::new());
        for (is_front, lengths) in runs {
            let mut run = Model::new();
            for len in lengths {
                let number = if is_front { 4_999 - inserted.len() } else { 5_000 + inserted.len() };
                let (key, data) = ((number as u16).to_be_bytes().to_vec(), vec![7; len]);
                inserted.insert(&key, &data);
                run.insert(key, data);
            }
            let records = Vec::from_iter(run.iter().map(|(key, data)| (&key[..], &data[..])));
            extended.extend(if is_front { End::Front } else { End::Back }, &records);
            model.extend(run);
            check(&extended, &model);
            prop_assert_eq!(block_counts(extended.root()), block_counts(inserted.root()));
        }
    }
}

#[test]
fn a_cold_edit_reads_and_writes_one_path() {
    let store = Store::new(usize::MAX);
    let cold = store.write(&numbers(5_000));
    let before = store.bytes();
    assert_eq!(inline(|| list(&cold).len()), Ok(5_000));
    assert_eq!(inline(|| list(&cold).get(2_500)), Err(Interrupt::WouldBlock));
    let next = blocking(|| edited(&cold, |list| drop(list.replace(2_500, "new".into())))).unwrap();
    assert_eq!(store.disk.reads.load(Ordering::Relaxed), 3);
    let next = store.write(&next);
    assert!(store.bytes() - before < sizes().segment_bytes_max, "two indexes, and a difference");
    assert_eq!(inline(|| list(&next).get(2_500)), Ok(Some("new".into())));
}

#[test]
fn a_push_onto_a_cold_list_keeps_its_stored_pages_and_survives_a_write() {
    let store = Store::new(usize::MAX);
    let (cold, values) = (store.write(&numbers(5_000)), Vec::from_iter(names(100)));
    let before = store.bytes();
    let push = |list: &mut List| {
        list.push_front(&values);
        list.push_back(&values);
    };
    assert_eq!(inline(|| edited(&cold, push).count()), Err(Interrupt::WouldBlock));
    let (_, root) = store.write(&blocking(|| edited(&cold, push)).unwrap()).root(&store.key).unwrap();
    assert!(store.bytes() - before < before / 10);
    let reopened = Open::from_root(&store.pager, &store.key, DataType::List, &root).unwrap();
    let expected = values.iter().rev().cloned().chain(list(&cold).iter()).chain(values.clone());
    assert!(list(&reopened).iter().eq(expected));
}

#[test]
fn a_full_segment_merges_its_short_pages_and_keeps_the_first() {
    let store = Store::new(usize::MAX);
    let mut open = store.write(&numbers(40));
    let first: Vec<_> = store.disk.pages.0.lock().keys().cloned().collect();
    for round in 0..3 * sizes().segment_pages_max {
        open = store.write(&edited(&open, |list| drop(list.replace(3, format!("{round:02}").into()))));
        store.sweep();
        assert!(store.disk.pages.0.lock().len() < first.len() + sizes().segment_pages_max);
    }
    assert!(first.iter().all(|page| store.disk.pages.0.lock().contains_key(page)));
    let cold = Open::from_root(&store.pager, &store.key, DataType::List, &open.root(&store.key).unwrap().1);
    assert_eq!(list(&cold.unwrap()).get(3), Some("11".into()));
}

#[test]
fn a_scan_reads_ahead_within_the_budget() {
    const BUDGET: usize = 50_000;
    let store = Store::new(BUDGET);
    let cold = store.write(&numbers(5_000));
    assert!(list(&cold).iter().all(|_| store.pager.cached_bytes() <= BUDGET));
    assert!(store.disk.reads.load(Ordering::Relaxed) < store.disk.pages.0.lock().len() / 3);
}

fn names(count: usize) -> impl Iterator<Item = Bytes> + Clone {
    (0..count).map(|n| format!("member {n}").into())
}

fn scored(count: usize) -> Open {
    let score = |n: usize| Score::new((n * 7_919 % count) as f64).unwrap();
    Open::made(Value::SortedSet(names(count).enumerate().map(|(n, name)| (name, score(n))).collect()))
}

fn sorted_set(open: &Open) -> SortedSet {
    let Value::SortedSet(set) = open.value() else { panic!("a sorted set") };
    set.clone()
}

#[test]
fn a_prefetch_reads_a_level_at_a_time_and_spares_every_later_read() {
    let store = Store::new(usize::MAX);
    let set = sorted_set(&store.write(&scored(5_000)));
    let (wanted, reads) = (Vec::from_iter(names(30)), || store.disk.reads.load(Ordering::Relaxed));
    inline(|| set.prefetch(&wanted)).unwrap();
    assert_eq!(reads(), 0);
    set.prefetch(&wanted);
    assert_eq!(reads(), 3);
    assert_eq!(inline(|| wanted.iter().all(|name| set.score(name).is_some())), Ok(true));
    set.prefetch_changes(wanted.iter().map(|name| (&name[..], None)));
    assert_eq!(reads(), 6);
    assert_eq!(inline(|| wanted.iter().all(|name| set.rank(name).is_some())), Ok(true));
}

#[test]
fn a_walk_reads_each_index_s_segments_at_once_in_either_direction() {
    for is_reversed in [false, true] {
        let store = Store::new(usize::MAX);
        let (_, root) = store.write(&numbers(1_000)).root(&store.key).unwrap();
        let cold = Open::from_root(&store.pager, &store.key, DataType::List, &root).unwrap();
        let all = list(&cold).iter();
        assert_eq!(if is_reversed { all.rev().count() } else { all.count() }, 1_000);
        let (reads, pages) = (store.disk.reads.load(Ordering::Relaxed), store.disk.pages.0.lock().len());
        assert!(reads <= pages / sizes().index_children_max + 4, "{reads} reads of {pages} pages");
    }
}

fn cold_set(store: &Store, count: usize) -> SortedSet {
    let (_, root) = store.write(&scored(count)).root(&store.key).unwrap();
    sorted_set(&Open::from_root(&store.pager, &store.key, DataType::SortedSet, &root).unwrap())
}

#[test]
fn the_nodes_that_an_inline_run_has_missed_serve_a_later_version() {
    let store = Store::new(usize::MAX);
    let (set, wanted) = (cold_set(&store, 5_000), Vec::from_iter(names(20)));
    let mut later = set.clone();
    later.insert("new".into(), Score::default());
    let look_up = |set: &SortedSet| {
        set.prefetch(&wanted);
        wanted.iter().all(|name| set.score(name).is_some())
    };
    let mut reads = 0;
    while let Err((reason, missed)) = inline_naming_misses(true, || look_up(&set)) {
        let missed = missed.unwrap();
        assert!(reason == Interrupt::WouldBlock && missed.rest(|_| true).is_none());
        missed.read().unwrap();
        assert!(missed.rest(|_| false).is_none());
        reads += 1;
    }
    assert!((1..=2).contains(&reads), "{reads}");
    assert_eq!(inline(|| look_up(&later)), Ok(true));
}

#[test]
fn an_inline_run_does_not_name_the_miss_of_a_huge_element() {
    let store = Store::new(usize::MAX);
    let huge = edited(&numbers(0), |list| (0..2).for_each(|nth| list.insert(nth, vec![0; 3 << 20].into())));
    let (_, root) = store.write(&huge).root(&store.key).unwrap();
    let cold = Open::from_root(&store.pager, &store.key, DataType::List, &root).unwrap();
    assert!(matches!(inline_naming_misses(true, || list(&cold).get(0)), Err((Interrupt::WouldBlock, None))));
}

#[test]
fn an_inline_run_names_no_miss_while_edits_overdraw_the_cache() {
    let store = Store::new(0);
    let mut set = cold_set(&store, 5_000);
    set.insert("new".into(), Score::default());
    assert!(store.pager.cache.is_overdrawn());
    let misses =
        Vec::from_iter(names(20).filter_map(|name| inline_naming_misses(true, || set.score(&name)).err()));
    assert!(!misses.is_empty() && misses.iter().all(|(_, missed)| missed.is_none()));
}

#[test]
fn indexes_stay_in_memory_while_segments_come_and_go() {
    let store = Store::new(500_000);
    let (set, reads) = (cold_set(&store, 5_000), || store.disk.reads.load(Ordering::Relaxed));
    names(500).for_each(|name| _ = set.score(&name));
    let before = reads();
    for name in names(2_000) {
        let missed = inline_naming_misses(false, || set.score(&name)).err().and_then(|(_, missed)| missed);
        assert!(missed.is_none_or(|missed| missed.needed[0].is_segment() && missed.read().is_ok()));
    }
    assert!(reads() > before + 100, "the segments do not fit");
}

#[test]
fn a_lost_page_fails_no_run_that_only_reads_it_ahead() {
    let store = Store::new(usize::MAX);
    let (_, root) = store.write(&numbers(100)).root(&store.key).unwrap();
    *store.disk.pages.0.lock().values_mut().nth(1).unwrap() = Bytes::new();
    let cold = Open::from_root(&store.pager, &store.key, DataType::List, &root).unwrap();
    assert!(blocking(|| list(&cold).get(0)).unwrap().is_some());
    assert_eq!(store.pager.take_suspects().len(), 1);
    assert!(blocking(|| list(&cold).iter().count()).is_err());
}

#[test]
fn a_prefetch_stops_before_it_evicts_its_own_pages() {
    let store = Store::new(40_000);
    sorted_set(&store.write(&scored(5_000))).prefetch(&Vec::from_iter(names(5_000)));
    assert!(store.disk.reads.load(Ordering::Relaxed) < 100);
}

#[test]
fn a_replay_of_scattered_edits_loads_their_pages_together() {
    const EDITS: usize = 200;
    let (store, warm) = (Store::new(usize::MAX), scored(5_000));
    let (_, root) = store.write(&warm).root(&store.key).unwrap();
    let mut before = Open::made(warm.value().clone());
    before.settle(None);
    let mut set = sorted_set(&before);
    names(EDITS).for_each(|name| _ = set.insert(name, Score::default()));
    let mut after = Open::made(Value::SortedSet(set));
    let edits = after.settle(Some(&before)).unwrap();
    let cold = Open::from_root(&store.pager, &store.key, DataType::SortedSet, &root).unwrap();
    let replayed = cold.edited(&edits).unwrap();
    assert_eq!(sorted_set(&replayed).len(), 5_000);
    assert!(store.disk.reads.load(Ordering::Relaxed) < EDITS / 4);
    assert_eq!(replayed, after);
}

#[test]
fn removing_a_range_reads_only_its_ends_and_frees_its_pages() {
    let store = Store::new(usize::MAX);
    let rest = edited(&store.write(&numbers(5_000)), |list| list.remove_range(50..4_950));
    assert_eq!(store.disk.reads.load(Ordering::Relaxed), 5, "the two highest indexes come together");
    let rest = store.write(&rest);
    store.sweep();
    assert!(store.bytes() < 2 * rest.stored_len());
}

#[test]
fn much_work_and_missing_pages_interrupt_a_run() {
    assert_eq!(inline(|| numbers(100_000)), Err(Interrupt::WouldBlock));
    let store = Store::new(0);
    let cold = store.write(&numbers(100));
    store.disk.pages.0.lock().values_mut().for_each(|page| page.truncate(3));
    assert_eq!(blocking(|| list(&cold).get(0)), Err(crate::value::Damaged.into()));
    store.disk.pages.0.lock().clear();
    assert_eq!(blocking(|| list(&cold).get(0)), Err(Interrupt::Unavailable));
}

#[test]
fn a_renamed_value_outlives_the_pages_of_its_first_key() {
    let first = Store::new(0);
    let second = Store {
        key: Key::new(Database::ZERO, "b").unwrap(),
        disk: first.disk.clone(),
        pager: first.pager.clone(),
    };
    let renamed = second.write(&Open::made(first.write(&numbers(300)).value().clone()));
    first.sweep();
    assert_eq!(renamed, numbers(300));
}

#[test]
fn a_sweep_keeps_pages_that_are_being_written() {
    let store = Store::new(0);
    let write = store.begin_write(&numbers(300));
    store.sweep();
    assert_eq!(write.finish(), Ok(numbers(300)));
}

#[test]
fn a_sweep_keeps_pages_that_were_in_use_at_any_time_during_it() {
    let store = Store::new(0);
    let held = store.write(&numbers(300));
    let (sweep, before) = (store.begin_sweep(), store.bytes());
    drop(held);
    store.end_sweep(sweep);
    assert_eq!(store.bytes(), before);
    store.sweep();
    assert_eq!(store.bytes(), 0);
}

#[test]
fn a_failed_write_is_repeated_whole() {
    let (store, value) = (Store::new(0), numbers(300));
    drop(value.write_pages(&store.pager, &store.key, |_, _| true));
    assert_eq!(store.write(&value), numbers(300));
}

#[test]
fn broken_rules_are_noticed() {
    assert!(fails_without(Mutant::StoredBeforeDurable, a_failed_write_is_repeated_whole));
    assert!(fails_without(Mutant::PagesShared, a_renamed_value_outlives_the_pages_of_its_first_key));
    assert!(fails_without(Mutant::SweepAmidWrite, a_sweep_keeps_pages_that_are_being_written));
    assert!(fails_without(
        Mutant::SweepPastReaders,
        a_sweep_keeps_pages_that_were_in_use_at_any_time_during_it
    ));
}

#[test]
fn a_page_lies_in_the_partition_of_its_key() {
    let id = Store::new(0).pager.next_id();
    for partition in PartitionId::all() {
        let name = PageName { owner: RowId::start_of(partition), id };
        assert_eq!(PageName::parse(&name.key()), Some(name));
    }
}
