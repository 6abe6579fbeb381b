//! Carries clients' traffic from a standby to the active frontend.
//!
//! ```text
//! socket ─▶ client ─┐                              ┌─▶ port ─▶ Connection
//! socket ─▶ client ─┴─▶ uplink ══ one stream ══════┴─▶ port ─▶ Connection
//! ```
//!
//! The standby passes bytes on without parsing them, and keeps them until a resume point says that
//! they are answered (see [`tercet_resp::handover`]). Each connection has its own window in both
//! directions, so a slow client holds up nobody else. The windows also bound the queues.
//!
//! Only the standby sees the client's socket. So it is the standby that reads ahead for a client that
//! sends before it reads, and that disconnects one that is too slow (see [`tercet_resp::socket`]).

pub(super) mod client;
mod forwarder;
pub(super) mod http;
pub(super) mod port;
#[cfg(test)]
mod tests;
pub(super) mod uplink;
mod wire;

use futures_util::{Stream, stream};
use tokio::sync::mpsc;

/// The flow-control window of one relayed connection in each direction, in bytes. A sender stops once it has sent this
/// many for which the receiver has not returned credit.
const WINDOW_BYTES: usize = 256 * 1024;
/// A batch of relay frames is closed once it has this many bytes.
const BATCH_BYTES: usize = 256 * 1024;

/// The credit that a standby gives for a client that is gone. The standby discards that client's output, so the active
/// frontend need not wait for it to be read.
const UNLIMITED_CREDIT: u64 = u64::MAX;

/// The number of bytes that the receiver of a relayed connection has consumed, and not yet returned to the sender as
/// flow-control credit.
#[derive(Default)]
struct Credit(usize);

impl Credit {
    /// Adds consumed bytes. Returns the credit to send once it has reached a quarter of the window, and so is worth a
    /// frame.
    fn consume(&mut self, bytes: usize) -> Option<u64> {
        self.0 += bytes;
        (self.0 >= WINDOW_BYTES / 4).then(|| std::mem::take(&mut self.0) as u64)
    }
}

/// Turns a queue of relay frames into a stream of batches, each with the frames that were ready at about the same time.
fn batches<T: prost::Message>(frames: mpsc::UnboundedReceiver<T>) -> impl Stream<Item = Vec<T>> {
    stream::unfold(frames, |mut frames| async move {
        let first = frames.recv().await?;
        // Let the other connections that are ready add theirs.
        tokio::task::yield_now().await;
        let (mut bytes, mut batch) = (first.encoded_len(), vec![first]);
        while bytes < BATCH_BYTES
            && let Ok(frame) = frames.try_recv()
        {
            bytes += frame.encoded_len();
            batch.push(frame);
        }
        Some((batch, frames))
    })
}
