//! Reads the pages that commands have missed, while those commands hold no keys. Commands that miss the same node share
//! one read.

use std::mem::DropGuard;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared, try_join_all};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tercet_common::pages::{Interrupt, Missed, NodeId};

use crate::OpError;
use crate::pools::Pool;

type Read = BoxFuture<'static, Result<(), OpError>>;

/// The reads that are under way or wait for a thread, by the nodes that they bring.
///
/// Invariant: a read goes on only while some command waits for it, so there are no more reads than commands. It keeps its
/// nodes for as long as they are listed, so no other node gets their ids.
#[derive(Default)]
pub struct PageReads(Arc<Mutex<HashMap<NodeId, WeakShared<Read>>>>);

impl PageReads {
    /// Waits until the needed nodes have been in memory, for which it may take one of the `threads`. Fails with
    /// [`OpError::Damaged`], [`OpError::ReadUnavailable`], or the error of that pool.
    pub fn read(&self, missed: &Missed, threads: &Pool) -> BoxFuture<'static, Result<(), OpError>> {
        let mut coming = self.0.lock();
        let mut reads = Vec::new();
        let mut joined = Vec::new();
        for id in missed.needed() {
            if let Some(read) = coming.get(&id).and_then(WeakShared::upgrade) {
                reads.push(read);
                joined.push(id);
            }
        }
        // A needed node may still be listed for a read that has just been given up.
        let is_coming =
            |id| joined.contains(&id) || coming.contains_key(&id) && !missed.needed().any(|it| it == id);
        if let Some(rest) = missed.rest(is_coming).map(Arc::new) {
            let read = self.begin(rest.clone(), threads.clone());
            coming.extend(rest.all().filter_map(|id| Some((id, read.downgrade()?))));
            reads.push(read);
        }
        // Dropping a read takes the lock.
        drop(coming);
        try_join_all(reads).map(|read| read.map(drop)).boxed()
    }

    fn begin(&self, nodes: Arc<Missed>, threads: Pool) -> Shared<Read> {
        let listed = DropGuard::new((self.0.clone(), nodes.clone()), |(coming, nodes)| {
            let mut coming = coming.lock();
            nodes.all().for_each(|id| drop(coming.remove(&id)));
        });
        let read = async move {
            let (_listed, place) = (listed, threads.enter_in_time().await?);
            let read = tercet_os::thread::spawn_blocking(move || {
                let _place = place;
                nodes.read()
            });
            match read.await {
                Ok(Ok(())) => Ok(()),
                Ok(Err(Interrupt::Damaged(_))) => Err(OpError::Damaged),
                Ok(Err(_)) | Err(_) => Err(OpError::ReadUnavailable),
            }
        };
        read.boxed().shared()
    }
}
