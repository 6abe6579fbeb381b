//! Tests of transactions that miss pages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::{Condvar, Mutex};
use tercet_commands::{Call, Entry, Reply};
use tercet_common::pages::{MemorySource, Pager, Source};
use tercet_common::value::{List, Open};
use tercet_common::{DataType, Incarnation, Key, Value};
use tercet_coordinator::gated::{HANG, engine};
use tercet_coordinator::{Busy, OpError};
use tokio::sync::watch;
use tokio::time::timeout;

use super::{key, squash};
use crate::{Sequence, start};

/// The length of the list's elements, at which each has a segment of its own.
const ELEMENT_BYTES: usize = 60_000;

/// A source of pages whose reads wait while it is closed.
#[derive(Default)]
struct Gate {
    pages: MemorySource,
    is_closed: Mutex<bool>,
    opened: Condvar,
    fails: AtomicBool,
    reads: watch::Sender<usize>,
}

impl Source for Gate {
    fn read(&self, pages: Vec<Key>) -> Option<Vec<Bytes>> {
        self.reads.send_modify(|reads| *reads += 1);
        self.opened.wait_while_for(&mut self.is_closed.lock(), |is_closed| *is_closed, HANG);
        self.pages.read(pages).filter(|_| !self.fails.load(Ordering::Relaxed))
    }
}

/// Returns a list of 16 segments, none of which is in memory.
fn cold_list(cache_bytes: usize) -> (Arc<Gate>, List) {
    let (gate, mut list) = (Arc::<Gate>::default(), List::default());
    (0..16).for_each(|nth| list.insert(nth, vec![nth as u8; ELEMENT_BYTES].into()));
    let pager = Pager::new(Incarnation(1), cache_bytes, gate.clone());
    let sink = |name, page| gate.pages.0.lock().insert(name, page).is_none();
    let written = Open::made(Value::List(list)).write_pages(&pager, &key("k"), sink).finish().unwrap();
    let cold =
        Open::from_root(&pager, &key("k"), DataType::List, &written.root(&key("k")).unwrap().1).unwrap();
    let Value::List(list) = cold.value() else { panic!("a list") };
    (gate, list.clone())
}

/// Returns a call that writes the key `k`, and replies with the sum of the first bytes of these elements.
fn sum(list: &List, ranks: &'static [usize]) -> Call {
    let list = list.clone();
    Call::update(key("k"), move |view| {
        view.set(0, Entry::string("written", None));
        Ok(Reply::Integer(ranks.iter().map(|rank| i64::from(list.get(*rank).unwrap()[0])).sum()))
    })
}

#[tokio::test]
async fn commands_on_one_key_have_their_pages_read_at_once_and_share_the_reads_of_the_same_page() {
    let ((_, coordinator), (gate, list)) = (engine(), cold_list(usize::MAX));
    *gate.is_closed.lock() = true;
    let waiting = [&[5][..], &[9], &[5]].map(|ranks| start(&coordinator, sum(&list, ranks)).unwrap());
    timeout(HANG, gate.reads.subscribe().wait_for(|reads| *reads == 2)).await.unwrap().unwrap();
    assert_eq!(start(&coordinator, sum(&list, &[])).unwrap().await, Ok(Reply::Integer(0)), "the key is free");
    *gate.is_closed.lock() = false;
    gate.opened.notify_all();
    for (reply, sum) in waiting.into_iter().zip([5, 9, 5]) {
        assert_eq!(reply.await, Ok(Reply::Integer(sum)));
    }
    assert_eq!(*gate.reads.borrow(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_pipelined_command_does_not_wait_long_for_the_pages_of_a_later_one() {
    let ((_, coordinator), (_, quick), (gate, slow)) =
        (engine(), cold_list(usize::MAX), cold_list(usize::MAX));
    *gate.is_closed.lock() = true;
    let calls = [&quick, &slow].map(|list| sum(list, &[5]));
    let mut replies = squash(&mut Sequence::default(), &coordinator, calls).into_iter();
    let (mut first, second) = (replies.next().unwrap(), replies.next().unwrap());
    // The clock stands still so far, so that a slow machine can neither cut the rehearsal short nor end the first one's wait.
    timeout(HANG, gate.reads.subscribe().wait_for(|reads| *reads > 0)).await.unwrap().unwrap();
    assert_eq!((&mut first).now_or_never(), None, "the second command was rehearsed");
    tokio::time::resume();
    assert_eq!(timeout(HANG / 2, first).await, Ok(Ok(Reply::Integer(5))));
    *gate.is_closed.lock() = false;
    gate.opened.notify_all();
    assert_eq!(second.await, Ok(Reply::Integer(5)));
}

#[tokio::test]
async fn a_command_ends_although_its_pages_do_not_stay_in_memory() {
    let ((_, coordinator), (gate, list)) = (engine(), cold_list(0));
    assert_eq!(start(&coordinator, sum(&list, &[5, 9])).unwrap().await, Ok(Reply::Integer(14)));
    assert!(*gate.reads.borrow() <= 4);
}

#[tokio::test]
async fn a_command_whose_page_cannot_be_read_changes_nothing_and_asks_only_once() {
    let ((_, coordinator), (gate, list)) = (engine(), cold_list(usize::MAX));
    gate.fails.store(true, Ordering::Relaxed);
    assert_eq!(start(&coordinator, sum(&list, &[5])).unwrap().await, Err(OpError::NotTaken.into()));
    assert_eq!((coordinator.get(key("k")).await, *gate.reads.borrow()), (Ok(None), 1));
}

#[tokio::test(start_paused = true)]
async fn a_command_that_gets_no_thread_for_its_page_is_busy_and_leaves_no_read_behind() {
    let ((_, coordinator), (_, list)) = (engine(), cold_list(usize::MAX));
    let taken = Vec::from_iter(std::iter::from_fn(|| coordinator.pools().readers.try_enter()));
    let run = || start(&coordinator, sum(&list, &[5])).unwrap();
    assert_eq!(run().await, Err(OpError::Busy(Busy::Threads).into()));
    drop(taken);
    assert_eq!(run().await, Ok(Reply::Integer(5)));
}
