//! A Redis client's socket, from accept to close. It follows the route: served by a local gateway,
//! relayed, or waiting for the next active frontend.

use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tercet_common::memory::Headroom;
use tercet_hub::ledger::Ledger;
use tercet_proto::frontends::{Input, Output as Frame};
use tercet_resp::connection::{Connection, End, GIVEN_UP};
use tercet_resp::handover::Handover;
use tercet_resp::output::Output;
use tercet_resp::server;
use tercet_resp::socket::{PIPELINE_TOO_LONG, Socket, Transport, read_into};
use tercet_session::abandonment::StaleInput;
use tercet_session::clients::Peer;
use tercet_session::gateway::Gateway;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{Sleep, sleep, timeout};

use super::uplink::{Tunnel, Uplink};
use super::{Credit, UNLIMITED_CREDIT, WINDOW_BYTES, wire};
use crate::lifecycle::{Route, Shared, TICK};

/// The maximum unanswered input that a standby keeps for one client, in bytes. It is more than the active frontend lets
/// a client have unanswered, however much memory it has. The standby's own headroom may allow less.
const INPUT_BYTES_MAX: usize = 2 << 30;
/// How long input is discarded after the last reply. Closing with unread input resets the
/// connection, and the client might never read that reply.
const LINGER: Duration = Duration::from_millis(250);

const UNAVAILABLE: &[u8] = b"-LOADING no active frontend can be reached; nothing was done\r\n";
const UNCERTAIN: &[u8] = b"-UNCERTAIN the active frontend was lost, and no other one can be reached\r\n";
const GIVEN_UP_IN_DOUBT: &str =
    "UNCERTAIN the connection was closed while its commands waited through a pause or a failover";

/// The result of serving a client on one route. `Continue` means to go on with the next route, and `Break` to send the
/// remaining output and close. An error means that the client does not keep up with its replies.
type RouteResult = io::Result<ControlFlow<()>>;

/// Serves one Redis client's connection until it closes, through every change of the route.
pub(in crate::lifecycle) async fn serve<S>(stream: S, peer: Peer, stale: StaleInput, shared: Arc<Shared>)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    Client::new(stream, peer, stale, &shared).serve(&shared).await;
}

/// Serves a client like [`serve`], but starts as if it had sent `input`, and its further input had been dropped.
#[cfg(test)]
pub(in crate::lifecycle) async fn serve_overflowed<S>(stream: S, peer: Peer, shared: Arc<Shared>, input: &str)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let client = Client::new(stream, peer, StaleInput::default(), &shared);
    let mut client = Client { is_input_complete: true, has_overflowed: true, ..client };
    client.handover.input.extend_from_slice(input.as_bytes());
    client.serve(&shared).await;
}

/// One Redis client's socket, with the unanswered input and the session state that move with it from route to route.
struct Client<S> {
    socket: Socket<S>,
    peer: Peer,
    handover: Handover,
    output: Output,
    is_input_complete: bool,
    /// Whether the input is complete only because the rest of it was dropped.
    has_overflowed: bool,
    /// Whether the client has been given relayed output that no resume point accounts for. That may be a
    /// part of a reply, so nothing else may follow it.
    is_past_resume_point: bool,
    headroom: Headroom,
    ledger: Ledger,
}

/// The state of one client on one uplink.
struct Relaying<'a> {
    tunnel: Tunnel<'a>,
    /// The number of bytes at the start of the handover's input that have been sent over the uplink.
    sent: usize,
    /// The number of sent bytes for which the active frontend has not returned credit yet. At most [`WINDOW_BYTES`].
    in_flight: usize,
    /// The number of bytes at the start of the handover's input whose commands may run without receipts. At most
    /// `sent`.
    waived: usize,
    has_sent_last: bool,
    credit: Credit,
    /// Whether the client had logged in at the last resume point of this uplink.
    is_logged_in: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    fn new(stream: S, peer: Peer, stale: StaleInput, shared: &Shared) -> Self {
        Self {
            socket: Socket::new(stream, shared.read_ahead.clone()).with_stale_input(stale),
            peer,
            handover: Handover::default(),
            output: Output::default(),
            is_input_complete: false,
            has_overflowed: false,
            is_past_resume_point: false,
            headroom: shared.config.memory.headroom.clone(),
            ledger: shared.relay_ledger.clone(),
        }
    }

    async fn serve(&mut self, shared: &Shared) {
        if self.follow(shared).await.is_err() {
            server::report_slow_reader(self.peer.address());
        }
    }

    async fn follow(&mut self, shared: &Shared) -> io::Result<()> {
        let mut routes = shared.route.subscribe();
        loop {
            let route = routes.borrow_and_update().clone();
            let is_new = self.handover.session.is_none();
            let is_unavailable = matches!(route, Route::Loading(_)) && !is_new;
            let step = match route {
                Route::Local(gateways) | Route::Loading(gateways) if !is_unavailable => {
                    if is_new && let Err(refusal) = server::admit(&gateways.resp, &self.peer) {
                        self.output.buf.extend_from_slice(&refusal);
                        break;
                    }
                    match Box::pin(self.run_local(&gateways.resp)).await {
                        true => Continue(()),
                        false => return Ok(()),
                    }
                }
                Route::Relay(uplink) => self.relay(&uplink, shared).await?,
                _ => Continue(()),
            };
            if step.is_break() || self.wait(&mut routes, is_unavailable, shared).await?.is_break() {
                break;
            }
        }
        if self.has_overflowed && !self.is_past_resume_point {
            self.output.buf.extend_from_slice(format!("-{PIPELINE_TOO_LONG}\r\n").as_bytes());
        }
        poll_fn(|cx| {
            self.write(cx)?;
            if self.output.is_empty() { Poll::Ready(io::Result::Ok(())) } else { Poll::Pending }
        })
        .await?;
        self.socket.shutdown().await?;
        let _ = timeout(LINGER, tokio::io::copy(&mut self.socket, &mut tokio::io::sink())).await;
        if self.has_overflowed { Err(io::ErrorKind::QuotaExceeded.into()) } else { Ok(()) }
    }

    /// Serves the connection on a local gateway. Returns `true` if it has to move on to the next route, and `false` if
    /// it has ended.
    async fn run_local(&mut self, gateway: &Arc<Gateway>) -> bool {
        let (peer, arrival) = (self.peer.clone(), self.handover.arrival());
        let Some(connection) = Connection::arrive(&mut self.socket, gateway.clone(), peer, arrival).await
        else {
            return false;
        };
        let end = connection.run_local(&mut self.handover, &mut self.output).await;
        let has_moved = matches!(end, End::Moved);
        server::report(end, self.peer.address(), gateway);
        has_moved
    }

    /// Waits for the route to change. While no active frontend can be reached (`is_unavailable`), only idle clients may
    /// stay: one with unanswered commands gets an error and is closed.
    async fn wait(
        &mut self,
        routes: &mut watch::Receiver<Route>,
        is_unavailable: bool,
        shared: &Shared,
    ) -> RouteResult {
        let (mut changed, mut closing) = (pin!(routes.changed()), pin!(shared.closing.cancelled()));
        let mut timer = pin!(sleep(TICK));
        poll_fn(|cx| {
            self.socket.note_failover();
            if self.poll_given_up(self.handover.doubtful, cx) == Poll::Ready(true) {
                return Poll::Ready(Ok(Break(())));
            }
            if changed.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Ok(Continue(())));
            }
            self.write(cx)?;
            while !self.handover.has_unanswered_input() && self.read(cx) {}
            let Handover { doubtful, queued, .. } = self.handover;
            match self.handover.has_unanswered_input() {
                true if is_unavailable || self.is_stalled(timer.as_mut(), shared, cx) => {
                    // A further error would stand in the place of a command that may have run.
                    self.has_overflowed = false;
                    shared.count(|replies| replies.failed("LOADING"));
                    self.output.buf.extend_from_slice(if doubtful > queued {
                        UNCERTAIN
                    } else {
                        UNAVAILABLE
                    });
                }
                false if self.is_input_complete || closing.as_mut().poll(cx).is_ready() => {}
                _ => return Poll::Pending,
            }
            Poll::Ready(Ok(Break(())))
        })
        .await
    }

    /// Returns whether the next active frontend waits for stalled disks, and the client has awaited a write for too
    /// long. It looks only when `timer` is due, since that means scanning the input.
    fn is_stalled(&self, mut timer: Pin<&mut Sleep>, shared: &Shared, cx: &mut Context<'_>) -> bool {
        let mut is_due = false;
        while timer.as_mut().poll(cx).is_ready() {
            timer.set(sleep(TICK));
            is_due = true;
        }
        let own = shared.own.borrow();
        let Some(stall) = own.as_ref().map(|own| own.resp.stall()).filter(|it| is_due && it.is_on()) else {
            return false;
        };
        self.handover.awaits_write_since().is_some_and(|since| stall.has_outlasted(since))
    }

    async fn relay(&mut self, uplink: &Uplink, shared: &Shared) -> RouteResult {
        let (standby, closing) = (shared.report.borrow().name.clone(), shared.closing.child_token());
        let Some(tunnel) = uplink.open(wire::open(&self.peer, standby, &self.handover)) else {
            return Ok(Continue(()));
        };
        let mut relaying = Relaying {
            tunnel,
            sent: 0,
            in_flight: 0,
            waived: 0,
            has_sent_last: false,
            credit: Credit::default(),
            is_logged_in: false,
        };
        self.is_past_resume_point = false;
        let mut closing = pin!(closing.cancelled());
        poll_fn(|cx| {
            while let Poll::Ready(frame) = relaying.tunnel.frames.poll_recv(cx) {
                if let Some(step) = self.receive(&mut relaying, frame) {
                    return Poll::Ready(Ok(step));
                }
            }
            while let written @ 1.. = self.output.poll_write(&mut self.socket, cx)? {
                if let Some(credit) = relaying.credit.consume(written) {
                    let credit = if self.socket.is_abandoned() { UNLIMITED_CREDIT } else { credit };
                    let confirmed = self.handover.origin.confirmed;
                    relaying.tunnel.send(Input { credit, confirmed, ..Input::default() });
                }
            }
            self.output.check_memory(&self.ledger, cx)?;
            self.output.shrink();
            loop {
                // Dropping the tunnel keeps the active frontend from starting any further command.
                if ready!(self.poll_given_up(relaying.sent.max(self.handover.doubtful), cx)) {
                    return Poll::Ready(Ok(Break(())));
                }
                if !(self.send(&mut relaying) && self.read(cx)) {
                    break;
                }
            }
            if !self.is_input_complete && closing.as_mut().poll(cx).is_ready() {
                self.is_input_complete = true;
                self.send(&mut relaying);
            }
            Poll::Pending
        })
        .await
    }

    /// Is ready with whether the client has given up its unanswered input, of which an active frontend may have seen
    /// the first `seen` bytes. If so, the connection must end, and has got its last reply.
    fn poll_given_up(&mut self, seen: usize, cx: &mut Context<'_>) -> Poll<bool> {
        let is_given_up = ready!(self.socket.poll_may_start(cx, self.handover.unanswered_bytes())).is_err();
        if is_given_up && !self.is_past_resume_point {
            let error = if seen > self.handover.queued { GIVEN_UP_IN_DOUBT } else { GIVEN_UP };
            self.output.buf.extend_from_slice(format!("-{error}\r\n").as_bytes());
            self.has_overflowed = false;
        }
        Poll::Ready(is_given_up)
    }

    /// Handles an output frame from the active frontend, or the loss of the uplink if `frame` is `None`. Returns `None`
    /// if the relaying goes on, and otherwise whether to continue on the next route or to close.
    fn receive(&mut self, relaying: &mut Relaying<'_>, frame: Option<Frame>) -> Option<ControlFlow<()>> {
        let Some(frame) = frame else {
            let uses_cache = self.handover.may_use(relaying.sent, relaying.tunnel.caches());
            self.handover.lose(relaying.sent, if uses_cache { relaying.sent } else { relaying.waived });
            return Some(if self.is_past_resume_point { Break(()) } else { Continue(()) });
        };
        self.output.buf.extend_from_slice(&frame.data);
        // A close without a resume point, as after CLIENT KILL, may leave started commands unanswered.
        self.is_past_resume_point |= !frame.data.is_empty() || frame.is_closed;
        if let Some(resume_point) = frame.resume_point {
            let Some(resume_point) = wire::resume_point_from_wire(resume_point, relaying.sent) else {
                return Some(Break(()));
            };
            relaying.sent -= resume_point.done;
            relaying.waived = relaying.waived.saturating_sub(resume_point.done);
            self.is_past_resume_point = false;
            let changes_session = resume_point.session.is_some();
            self.handover.advance(resume_point);
            if changes_session {
                relaying.is_logged_in = self.handover.is_logged_in();
            }
        }
        // A long reply can delay the resume point of the login before it, and only clients that have logged in get long
        // replies.
        self.socket.set_logged_in(relaying.is_logged_in || self.is_past_resume_point);
        relaying.in_flight = relaying.in_flight.saturating_sub(frame.credit as usize);
        if frame.is_released { Some(Continue(())) } else { frame.is_closed.then_some(Break(())) }
    }

    /// Sends as much of the client's input over the uplink as the window allows. Returns whether all of it has been
    /// sent.
    fn send(&self, relaying: &mut Relaying<'_>) -> bool {
        let unsent = &self.handover.input[relaying.sent..];
        let len = unsent.len().min(WINDOW_BYTES - relaying.in_flight);
        let is_last = len == unsent.len() && self.is_input_complete && !relaying.has_sent_last;
        if len > 0 || is_last {
            let wants_receipts = relaying.tunnel.keeps_receipts();
            relaying.tunnel.send(Input {
                data: Bytes::copy_from_slice(&unsent[..len]),
                is_last,
                wants_receipts,
                confirmed: self.handover.origin.confirmed,
                ..Input::default()
            });
            relaying.sent += len;
            if !wants_receipts {
                relaying.waived = relaying.sent;
            }
            relaying.in_flight += len;
            relaying.has_sent_last |= is_last;
        }
        len == unsent.len()
    }

    /// Sends as much output as the client takes. Fails if the client is too slow for the memory that is left.
    fn write(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while self.output.poll_write(&mut self.socket, cx)? > 0 {}
        self.output.check_memory(&self.ledger, cx)
    }

    /// Reads from the client's socket into the unanswered input. Returns whether the read was ready, with data, the end
    /// of the input or an error.
    fn read(&mut self, cx: &mut Context<'_>) -> bool {
        if self.is_input_complete {
            return false;
        }
        self.handover.expect_input();
        let read = read_into(&mut self.socket, &mut self.handover.input, cx);
        let held = self.handover.input.len();
        let is_too_much = read.is_ready() && (held > INPUT_BYTES_MAX || !self.headroom.allows(held));
        self.has_overflowed = is_too_much || matches!(read, Poll::Ready(Err(_)));
        self.is_input_complete = self.has_overflowed || matches!(read, Poll::Ready(Ok(0)));
        read.is_ready()
    }
}
