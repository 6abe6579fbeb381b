//! The locks on the keys of caches.
//!
//! A request joins the lines of all its keys at one moment, and is granted once it leads them all. Suppose that A holds
//! `x`, and B asks for `x` and `y`. B then leads the line of `y` at once, so a later C that wants `y` waits behind it. All
//! lines are thus in the order of arrival, and no requests can wait for each other in a circle.

use std::collections::{BTreeMap, VecDeque};

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use smallvec::SmallVec;
use tercet_common::Key;
use tercet_core::transactions::TransactionId;
use tokio::time::Instant;

/// Requests that have just got all their keys, each with the work `W` that has waited for them.
pub(super) type Granted<W> = SmallVec<(TransactionId, W), 1>;

/// The keys that are taken, and the requests that hold them or wait for them.
///
/// Invariant: each key in `taken` belongs to one request that leads its line, and to the requests behind it.
#[derive(smart_default::SmartDefault)]
pub(super) struct Lines<W> {
    /// The requests behind the one that leads the line of each taken key.
    taken: HashMap<Key, VecDeque<TransactionId>>,
    requests: BTreeMap<TransactionId, Request<W>>,
}

struct Request<W> {
    keys: Vec<Key>,
    /// The number of lines that the request does not lead yet.
    missing: usize,
    /// The work, and since when it has waited. It is `None` once the request has been granted.
    waiting: Option<(W, Instant)>,
}

impl<W> Lines<W> {
    pub(super) fn is_taken(&self, key: &Key) -> bool {
        !self.taken.is_empty() && self.taken.contains_key(key)
    }

    /// Enters a request for these keys, each named once. Returns `work` if they are all free, and otherwise keeps it.
    pub(super) fn enter(&mut self, id: TransactionId, keys: Vec<Key>, work: W) -> Option<W> {
        let mut missing = 0;
        for key in &keys {
            match self.taken.entry(key.clone()) {
                Entry::Vacant(free) => _ = free.insert(VecDeque::new()),
                Entry::Occupied(mut line) => {
                    line.get_mut().push_back(id);
                    missing += 1;
                }
            }
        }
        let (granted, waiting) =
            if missing == 0 { (Some(work), None) } else { (None, Some((work, Instant::now()))) };
        self.requests.insert(id, Request { keys, missing, waiting });
        granted
    }

    /// Gives a granted request one more key, unless that is taken or the request has ended. Returns whether it did.
    pub(super) fn add(&mut self, id: TransactionId, key: &Key) -> bool {
        let (Some(request), Entry::Vacant(free)) =
            (self.requests.get_mut(&id), self.taken.entry(key.clone()))
        else {
            return false;
        };
        free.insert(VecDeque::new());
        request.keys.push(key.clone());
        true
    }

    /// Returns the keys of a request in the order in which it has asked for them.
    pub(super) fn keys(&self, id: TransactionId) -> &[Key] {
        self.requests.get(&id).map_or(&[][..], |request| &request.keys)
    }

    /// Ends a request, unless it has ended already, and adds those that this grants to `granted`. Returns its work if it
    /// was still waiting.
    pub(super) fn end(&mut self, id: TransactionId, granted: &mut Granted<W>) -> Option<W> {
        let Request { keys, missing, waiting } = self.requests.remove(&id)?;
        for key in keys {
            let Entry::Occupied(mut line) = self.taken.entry(key) else {
                unreachable!("the keys of a request are taken");
            };
            if missing > 0
                && let Some(at) = line.get().iter().position(|other| *other == id)
            {
                line.get_mut().remove(at);
            } else if let Some(next) = line.get_mut().pop_front() {
                let request = self.requests.get_mut(&next).expect("a line has only open requests");
                request.missing -= 1;
                if request.missing == 0 {
                    granted.extend(request.waiting.take().map(|(work, _)| (next, work)));
                }
            } else {
                line.remove();
            }
        }
        waiting.map(|(work, _)| work)
    }

    pub(super) fn is_waiting(&self, id: TransactionId) -> bool {
        self.requests.get(&id).is_some_and(|request| request.waiting.is_some())
    }

    /// Returns the requests that have been waiting since a time for which `is_late` holds.
    pub(super) fn late(&self, is_late: impl Fn(Instant) -> bool) -> Vec<TransactionId> {
        let has_waited =
            |request: &Request<W>| request.waiting.as_ref().is_some_and(|(_, since)| is_late(*since));
        self.requests.iter().filter(|(_, request)| has_waited(request)).map(|(id, _)| *id).collect()
    }

    /// Returns the work of all requests that wait.
    pub(super) fn into_waiting(self) -> impl Iterator<Item = W> {
        self.requests.into_values().filter_map(|request| Some(request.waiting?.0))
    }
}
