//! The part of a connection that serves SYNC and PSYNC.
//!
//! After these commands the output is a snapshot or a replication stream, which another task
//! produces in chunks. A follower's input is only acknowledgements.

use std::task::{Context, Poll};
use std::time::Instant;

use super::{Connection, Input};
use crate::socket::Transport;

/// The maximum number of bytes of acknowledgements that a follower may send on a connection that a standby
/// relays. The connection is then ended, and the follower continues on a new one. The standby has to keep all
/// this input in memory, because a replication stream has no resume points from which another frontend could
/// continue.
const RELAYED_BYTES_MAX: usize = 16 * 1024 * 1024;

impl<S: Transport> Connection<S> {
    /// Moves the ready chunks of a snapshot or replication stream to the output, while that has
    /// room. Returns whether it moved a chunk or ended the download.
    pub(super) fn take_download(&mut self, cx: &mut Context<'_>) -> bool {
        if self.dispatcher.session.download.is_some() && self.stream.is_abandoned() {
            self.end_download();
            return true;
        }
        let mut progress = false;
        while let Some(download) = &mut self.dispatcher.session.download
            && !self.output.is_full()
            && let Poll::Ready(chunk) = download.poll_recv(cx)
        {
            match chunk {
                Some(chunk) => self.output.buf.extend_from_slice(&chunk),
                None => self.end_download(),
            }
            self.registration.client.was_active(Instant::now());
            progress = true;
        }
        progress
    }

    fn end_download(&mut self) {
        self.dispatcher.session.download = None;
        self.close_input(Input::Closed);
    }

    pub(super) fn has_follower(&self) -> bool {
        self.dispatcher.session.follower.is_some()
    }

    /// Passes the acknowledgements in a follower's input to the session. Ends the replication
    /// stream when the input ends, since the stream never ends by itself.
    pub(super) fn read_follower_acks(&mut self) {
        while let Some(words) = self.scan() {
            self.dispatcher.session.hear_follower(&words);
        }
        self.intake.release();
        let relayed = self.moving.relay.as_ref().map_or(0, |relay| relay.progress.unscanned());
        if self.input_state != Input::Open || relayed > RELAYED_BYTES_MAX {
            self.end_download();
        }
    }
}
