//! The active frontend's end of the relay stream. Each relayed client is an ordinary
//! [`Connection`] there, over a [`Port`] instead of a socket.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, BytesMut};
use futures_util::{Stream, StreamExt};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tercet_coordinator::receipts::ReceiptLog;
use tercet_proto::frontends::{Input, InputBatch, Output, OutputBatch};
use tercet_resp::connection::{Connection, End};
use tercet_resp::handover::{Arrival, Relayed, ResumePoint};
use tercet_resp::output::OUTPUT_BYTES_MAX;
use tercet_resp::server;
use tercet_resp::socket::Transport;
use tercet_session::abandonment::{Ahead, GivenUp, Pauses, StaleInput};
use tercet_session::clients::Peer;
use tercet_session::gateway::Gateway;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tonic::Streaming;

use super::{Credit, PULSE, UNLIMITED_CREDIT, WINDOW_BYTES, wire};

/// The largest output, in bytes, that goes into one relay frame together with its resume point. So only a reply that is
/// larger than a connection's output buffer can be cut in two by a crash.
const FRAME_BYTES_MAX: usize = 2 * OUTPUT_BYTES_MAX;

/// Serves the relayed clients of one standby until its stream of input ends, with one task for each. Returns the stream
/// of their output.
pub(in crate::lifecycle) fn serve(
    gateway: Arc<Gateway>,
    mut batches: Streaming<InputBatch>,
) -> impl Stream<Item = OutputBatch> {
    let (frames, queue) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let (mut ports, pauses, mut has_pulses) = (HashMap::new(), Arc::new(Pauses::default()), false);
        while let Ok(Some(batch)) = batches.message().await {
            // Input may have waited in the standby's queue, in the network or here, while its client gave up.
            has_pulses = has_pulses || batch.frames.iter().any(|frame| frame.connection == PULSE);
            if has_pulses && pauses.pulse() {
                gateway.clients.wake_all();
            }
            for mut frame in batch.frames {
                let id = frame.connection;
                if let Some(open) = frame.open.take() {
                    let port = Port::new(id, StaleInput::new(pauses.clone()), frames.clone());
                    // Dropping the port closes the client's connection.
                    let Some((peer, arrival)) = wire::arrival(*open) else { continue };
                    let (received, receipts) = (port.received.clone(), arrival.receipts.clone());
                    let task = tokio::spawn(port.serve(peer, arrival, gateway.clone()));
                    ports.insert(id, (received, receipts, AbortOnDropHandle::new(task)));
                }
                if frame.is_reset {
                    let discard =
                        ports.remove(&id).map(|(_, receipts, _)| receipts).and_then(|it| it.discard());
                    // If this fails, the receipts expire.
                    drop(discard.map(|call| tercet_runner::start(&gateway.coordinator, call)));
                } else if ports
                    .get(&id)
                    .is_some_and(|(received, receipts, _)| !received.lock().add(frame, receipts))
                {
                    ports.remove(&id);
                }
            }
        }
    });
    super::batches(queue, |frame: &Output| frame.connection).map(|frames| OutputBatch { frames })
}

/// The data that the standby has sent for one connection.
#[derive(Default)]
struct Received {
    /// The total number of input bytes that the standby has sent for this connection.
    total: usize,
    input: BytesMut,
    is_complete: bool,
    /// Whether the standby has said that the client is gone.
    is_abandoned: bool,
    /// The number of output bytes for which the standby has not returned credit yet.
    in_flight: usize,
    waker: Option<Waker>,
}

impl Received {
    /// Adds a frame from the standby, and wakes the connection's task. Returns `false` if the standby has sent more
    /// input than its window allows.
    fn add(&mut self, frame: Input, receipts: &ReceiptLog) -> bool {
        self.input.extend_from_slice(&frame.data);
        self.total += frame.data.len();
        receipts.confirm(frame.confirmed);
        if !frame.wants_receipts && !frame.data.is_empty() {
            receipts.waive(self.total);
        }
        self.is_complete |= frame.is_last;
        self.is_abandoned |= frame.credit == UNLIMITED_CREDIT;
        self.in_flight = self.in_flight.saturating_sub(frame.credit as usize);
        // A connection that neither reads nor writes at the moment must also learn that its client is gone.
        if let Some(waker) = &self.waker {
            waker.wake_by_ref();
        }
        self.input.len() <= WINDOW_BYTES
    }

    fn pending<T>(&mut self, cx: &Context<'_>) -> Poll<T> {
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// The active frontend's stand-in for the socket of a relayed client. Reads take the standby's input frames, and writes
/// become output frames.
struct Port {
    id: u64,
    received: Arc<Mutex<Received>>,
    stale: StaleInput,
    credit: Credit,
    /// Output that the connection has written, and that waits for [`Relayed::send`] to put it into a frame.
    written: Vec<u8>,
    frames: mpsc::UnboundedSender<Output>,
}

impl Port {
    fn new(id: u64, stale: StaleInput, frames: mpsc::UnboundedSender<Output>) -> Self {
        Self { id, received: Arc::default(), stale, credit: Credit::default(), written: Vec::new(), frames }
    }

    async fn serve(mut self, peer: Peer, arrival: Arrival, gateway: Arc<Gateway>) {
        let receipts = arrival.receipts.clone();
        if arrival.session.is_none()
            && let Err(refusal) = server::admit(&gateway, &peer)
        {
            return self.emit(Output { data: refusal, ..Output::default() });
        }
        let Some(connection) = Connection::arrive(&mut self, gateway.clone(), peer.clone(), arrival).await
        else {
            return;
        };
        match connection.run_relayed(receipts).await {
            (End::Moved, mut data, resume_point) => {
                while data.len() > FRAME_BYTES_MAX {
                    self.emit(Output { data: data.split_to(OUTPUT_BYTES_MAX), ..Output::default() });
                }
                let resume_point = resume_point.map(wire::resume_point_to_wire);
                self.emit(Output { data, resume_point, is_released: true, ..Output::default() });
            }
            (end, ..) => {
                if let End::Closed | End::Protocol = end {
                    // The resume point only tells the standby that the output ends with a whole reply.
                    let resume_point = Some(wire::resume_point_to_wire(ResumePoint::default()));
                    self.emit(Output { resume_point, is_closed: true, ..Output::default() });
                }
                server::report(end, peer.address(), &gateway);
            }
        }
    }

    fn emit(&self, frame: Output) {
        let _ = self.frames.send(Output { connection: self.id, ..frame });
    }
}

/// Tells the standby to close the client's connection. The standby ignores that for a connection that has been released
/// or closed already.
impl Drop for Port {
    fn drop(&mut self) {
        self.emit(Output { is_closed: true, ..Output::default() });
    }
}

impl Relayed for &mut Port {
    fn send(&mut self, resume_point: Option<ResumePoint>) {
        if !self.written.is_empty() || resume_point.is_some() {
            let data = std::mem::take(&mut self.written).into();
            self.emit(Output {
                data,
                resume_point: resume_point.map(wire::resume_point_to_wire),
                ..Output::default()
            });
        }
    }
}

impl Transport for Port {
    fn is_abandoned(&self) -> bool {
        self.received.lock().is_abandoned
    }

    fn poll_may_start(&mut self, cx: &mut Context<'_>, unstarted: usize) -> Poll<Result<(), GivenUp>> {
        let mut received = self.received.lock();
        let delivered = received.total - received.input.len();
        self.stale.poll(cx, delivered.saturating_sub(unstarted) as u64..delivered as u64, |cx| {
            received.waker = Some(cx.waker().clone());
            Ahead { bytes: received.input.len(), has_ended: received.is_complete || received.is_abandoned }
        })
    }

    fn note_failover(&mut self) {
        self.stale.note_failover();
    }
}

impl AsyncRead for Port {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let mut received = this.received.lock();
        if received.input.is_empty() && !received.is_complete {
            received.input = BytesMut::new();
            return received.pending(cx);
        }
        let len = received.input.len().min(buf.remaining());
        buf.put_slice(&received.input[..len]);
        received.input.advance(len);
        if let Some(credit) = this.credit.consume(len) {
            this.emit(Output { credit, ..Output::default() });
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Port {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let mut received = this.received.lock();
        if received.in_flight >= WINDOW_BYTES {
            return received.pending(cx);
        }
        let len = if buf.len() <= FRAME_BYTES_MAX { buf.len() } else { OUTPUT_BYTES_MAX };
        received.in_flight += len;
        this.written.extend_from_slice(&buf[..len]);
        Poll::Ready(Ok(len))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Ends the input at once. The standby owns the socket, so it is the one that lingers to let the client read the
    /// last reply.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.received.lock().is_complete = true;
        Poll::Ready(Ok(()))
    }
}
