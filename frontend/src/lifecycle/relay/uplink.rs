//! The standby's end of the relay stream. One [`Uplink`] carries all of its Redis clients to the active frontend, and
//! each client uses it through a [`Tunnel`] of its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::StreamExt;
use hashbrown::HashMap;
use parking_lot::Mutex;
use tercet_common::Database;
use tercet_proto::frontends::{Input, InputBatch, Open, Output, OutputBatch};
use tercet_proto::peer::{Peer, in_time};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

/// The queue for the output frames of each relayed connection, by connection id. `None` once the relay stream has
/// ended.
type Receivers = Mutex<Option<HashMap<u64, mpsc::UnboundedSender<Output>>>>;

/// A standby's gRPC stream to the active frontend, which carries all its Redis clients. The stream ends when this is
/// dropped.
pub(in crate::lifecycle) struct Uplink {
    pub(super) peer: Peer,
    frames: mpsc::UnboundedSender<Input>,
    receivers: Arc<Receivers>,
    next_id: AtomicU64,
    keeps_receipts: AtomicBool,
    /// The databases that are caches at the active frontend.
    caches: Vec<Database>,
    pub(super) lost: CancellationToken,
}

impl Uplink {
    pub(in crate::lifecycle) async fn connect(
        peer: Peer,
        keeps_receipts: bool,
        caches: Vec<Database>,
    ) -> Result<Arc<Self>, Status> {
        let (frames, queue) = mpsc::unbounded_channel();
        let lost = CancellationToken::new();
        let batches =
            super::batches(queue, |frame: &Input| frame.connection).map(|frames| InputBatch { frames });
        let batches = batches.take_until(lost.clone().cancelled_owned());
        let replies = in_time(peer.client().relay(peer.request(batches))).await?.into_inner();
        peer.echo().await?;
        let receivers = Arc::new(Mutex::new(Some(HashMap::new())));
        tokio::spawn(receive(replies, receivers.clone(), lost.clone()));
        Ok(Arc::new(Self {
            peer,
            frames,
            receivers,
            next_id: AtomicU64::new(0),
            keeps_receipts: keeps_receipts.into(),
            caches,
            lost,
        }))
    }

    /// Records whether the active frontend reports that it can store receipts. Without its transaction log it can still
    /// write single keys, but not their receipts.
    pub(in crate::lifecycle) fn set_keeps_receipts(&self, keeps_receipts: bool) {
        self.keeps_receipts.store(keeps_receipts, Ordering::Relaxed);
    }

    /// Shows the active frontend that this standby is running. Call it several times a second.
    pub(in crate::lifecycle) fn pulse(&self) {
        let _ = self.frames.send(Input { connection: super::PULSE, ..Input::default() });
    }

    /// Wakes the tasks of all relayed clients, with an empty frame for each.
    pub(in crate::lifecycle) fn wake_clients(&self) {
        for receiver in self.receivers.lock().iter().flat_map(HashMap::values) {
            let _ = receiver.send(Output::default());
        }
    }

    /// Marks the uplink as lost, which ends its stream and stops its clients from waiting for replies.
    pub(in crate::lifecycle) fn give_up(&self) {
        self.lost.cancel();
    }

    pub(in crate::lifecycle) fn is_lost(&self) -> bool {
        self.lost.is_cancelled()
    }

    pub(in crate::lifecycle) async fn lost(&self) {
        self.lost.cancelled().await;
    }

    /// Opens a relayed connection on the active frontend. Returns `None` if the uplink is lost.
    pub(super) fn open(&self, open: Open) -> Option<Tunnel<'_>> {
        let (id, (sender, frames)) =
            (self.next_id.fetch_add(1, Ordering::Relaxed), mpsc::unbounded_channel());
        self.receivers.lock().as_mut().filter(|_| !self.is_lost())?.insert(id, sender);
        let tunnel = Tunnel { uplink: self, id, frames };
        tunnel.send(Input { open: Some(Box::new(open)), ..Input::default() });
        Some(tunnel)
    }
}

impl Drop for Uplink {
    fn drop(&mut self) {
        self.give_up();
    }
}

async fn receive(mut replies: Streaming<OutputBatch>, receivers: Arc<Receivers>, lost: CancellationToken) {
    let deliver = async {
        while let Ok(Some(batch)) = replies.message().await {
            let receivers = receivers.lock();
            for frame in batch.frames {
                if let Some(receiver) = receivers.as_ref().and_then(|all| all.get(&frame.connection)) {
                    let _ = receiver.send(frame);
                }
            }
        }
    };
    lost.run_until_cancelled(deliver).await;
    lost.cancel();
    receivers.lock().take();
}

/// One client's connection over an [`Uplink`]. Dropping it resets the connection on the active frontend.
pub(super) struct Tunnel<'a> {
    uplink: &'a Uplink,
    id: u64,
    /// The active frontend's output frames for this connection. The queue ends when the uplink is lost.
    pub(super) frames: mpsc::UnboundedReceiver<Output>,
}

impl Tunnel<'_> {
    pub(super) fn keeps_receipts(&self) -> bool {
        self.uplink.keeps_receipts.load(Ordering::Relaxed)
    }

    pub(super) fn caches(&self) -> &[Database] {
        &self.uplink.caches
    }

    pub(super) fn send(&self, frame: Input) {
        let _ = self.uplink.frames.send(Input { connection: self.id, ..frame });
    }
}

impl Drop for Tunnel<'_> {
    fn drop(&mut self) {
        self.send(Input { is_reset: true, ..Input::default() });
        if let Some(receivers) = &mut *self.uplink.receivers.lock() {
            receivers.remove(&self.id);
        }
    }
}
