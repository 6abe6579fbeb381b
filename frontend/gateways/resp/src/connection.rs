//! One connection: bytes in, commands started, replies in order, bytes out.
//!
//! The connection is one future that is polled by hand rather than a `select!` of halves: a step
//! reads only when there is nothing to start, starts only when the pipeline has room, and writes
//! only when no more replies are ready, so a batch of replies costs one system call. Between polls
//! an idle connection owns no buffers: input is read into a buffer of the thread and only what is
//! incomplete is kept.
//!
//! These things are bounded: the commands in flight (by the pipeline), the large values of all clients (by
//! the dispatcher), the replies that wait to be sent ([`Output`]), and the commands of all clients that are
//! incomplete or wait for room ([`tercet_admission::Input::is_full`]). Where a bound is reached, the stage before it
//! stops, and in the end TCP slows the client down. Only the last bound ends connections, because an incomplete
//! command frees its memory only once the rest of it has been read, so waiting would never help.
//! [`crate::socket`] prevents the deadlock in which a client waits until it can send, while we wait for it to
//! read.

mod download;
mod moving;

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use tercet_admission::PARTIAL_BYTES_FREE;
use tercet_admission::intake::Intake;
use tercet_commands::{CommandError, Flag, Reply};
use tercet_common::memory::OUT_OF_MEMORY;
use tercet_hub::ledger::{Holding, Kind, Ledger};
use tercet_runner::Failure;
use tercet_session::Session;
use tercet_session::clients::{Buffers, Registration};
use tercet_session::dispatch::{Command, Dispatcher};
use tercet_session::encode::reply_bytes;
use tercet_session::encode::{Slices, encode};
use tercet_session::gateway::Gateway;
use tercet_session::multi::Queue;
use tercet_session::pipeline::Call;
use tokio::time::Sleep;

pub use self::moving::GIVEN_UP;
use self::moving::Moving;
use super::output::{OUTPUT_BYTES_MAX, Output, can_fit, is_overdrawn};
use super::push::{Pusher, send_before_reply};
use super::scanner::{Limits, Scanner};
use super::socket::{LONG_READ_BYTES, PIPELINE_TOO_LONG, READ_BYTES, Transport, read_into, read_up_to};

/// The maximum number of bytes of input that are read while a command of the connection is blocked. Reading
/// goes on because the client may have to finish sending before it can end the wait, and because a client
/// that has left is noticed only at the end of its input.
const BLOCKED_INPUT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The number of bytes of input below which reading goes on while a command waits for its turn. Admission has to see
/// when the input arrives, or a multiplexed connection that it takes for a pipeline would remain one.
const WAITING_INPUT_BYTES: usize = READ_BYTES / 2;
/// The approximate number of bytes of RESP framing around each word of a command.
const WORD_FRAME_BYTES: usize = 7;
/// The size of buffered output, in bytes, at which it is sent even though more replies are ready.
const FLUSH_BYTES: usize = 64 * 1024;
/// The size, in bytes, above which a reply is encoded in slices. Each step of the connection
/// encodes one slice of this size.
const SLICE_BYTES: usize = 128 * 1024;
/// The size, in bytes, up to which the reply to a read is sent however short of memory the frontend is.
const SMALL_REPLY_BYTES: usize = 16 * 1024;
/// The maximum number of steps in one poll of a connection, after which it yields to the thread's
/// other connections.
const STEPS_MAX: usize = 8;
/// How long a connection's commands may compute in one poll before it yields to the thread's other
/// connections.
pub(crate) const TURN_MAX: Duration = Duration::from_millis(1);
/// How long a connection discards input after it has sent a protocol error and closed its writing
/// side. Closing at once would reset the connection, and the client might never read the error.
const LINGER: Duration = Duration::from_secs(1);
/// The number of further copies that a command may need on its way to the workers. It is read only while the frontend
/// has memory left for them.
const INPUT_COPIES: usize = 2;
/// How long an incomplete command waits for other work to free memory, before it is refused.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(5);
const MEMORY_RETRY: Duration = Duration::from_millis(20);

const TOO_MUCH: &str = "BUSY too many bytes of incomplete commands are held; nothing was done";

/// Why a connection ended.
#[derive(Debug)]
pub enum End {
    /// The connection was closed in order: by the client, by QUIT, or by the server's shutdown.
    Closed,
    /// The connection was cut off, for example by CLIENT KILL, or because it was still busy when
    /// the time for a shutdown ran out.
    Killed,
    Protocol,
    /// The client sent an HTTP request to the RESP port.
    CrossProtocol,
    /// The client has fallen too far behind with reading its replies or messages.
    SlowReader,
    /// The gateway has left service, and the connection is to be handed over to the next gateway.
    Moved,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Input {
    Open,
    /// No further command is read, but the commands that have started are still answered.
    Closed,
    /// The input was refused, for example for a protocol error. Started commands are still
    /// answered, and the connection then ends with [`End::Protocol`].
    Broken,
    /// The transport has dropped the rest of the input, because the client sent too much without reading its
    /// replies. The connection then ends with [`End::SlowReader`].
    Overflowed,
}

/// A reply that is encoded slice by slice.
struct LongReply {
    slices: Slices,
    /// Whether the reply is too long to be written whole. Each slice is then sent before the next is encoded, because a
    /// full output would only cost memory: for each client that does not read, here and at its standby.
    is_streamed: bool,
    _memory: Holding,
    /// The buffers that the reply is going to fill if its client does not read.
    _buffers: Holding,
}

/// One client's RESP connection over the transport `S`. It scans commands from the input, starts
/// them through the dispatcher, and writes their replies in order.
pub struct Connection<S> {
    stream: S,
    registration: Registration,
    dispatcher: Dispatcher,
    scanner: Scanner,
    input: BytesMut,
    input_state: Input,
    held: Option<Command>,
    /// Whether the next command exceeds the limits before a login, which the client's certificate may yet give. No more
    /// of it is read until that is known.
    awaits_login: bool,
    /// The number of bytes that have been read, and whose commands have not started.
    unstarted_bytes: usize,
    /// Whether the last read found the socket empty, with every earlier command already started. If
    /// so, the next input is known to be freshly sent.
    has_caught_up: bool,
    output: Output,
    /// While there is a long reply, the connection reads, starts and answers nothing else.
    long_reply: Option<Box<LongReply>>,
    output_peak: usize,
    pusher: Pusher,
    /// The bytes of this connection's incomplete and waiting commands, as last reported to
    /// [`tercet_admission::Input`].
    partial_bytes: usize,
    intake: Intake,
    /// Since when the connection has not read, because the frontend has no memory for more of its command.
    short_since: Option<tokio::time::Instant>,
    timer: Option<Pin<Box<Sleep>>>,
    /// How long commands may compute in one poll. It is [`TURN_MAX`], except in tests.
    turn_max: Duration,
    cross_protocol: bool,
    shut_down: Option<Instant>,
    moving: Moving<S>,
}

impl<S: Transport> Connection<S> {
    pub fn new(stream: S, gateway: Arc<Gateway>, registration: Registration) -> Self {
        let session = Session::new(registration.client.clone(), &gateway);
        let scanner = Scanner::new(tercet_session::discovery::is_open(&gateway, &registration.client));
        Self {
            stream,
            dispatcher: Dispatcher::new(gateway, session),
            registration,
            scanner,
            input: BytesMut::new(),
            input_state: Input::Open,
            held: None,
            awaits_login: false,
            unstarted_bytes: 0,
            has_caught_up: false,
            output: Output::default(),
            long_reply: None,
            output_peak: 0,
            pusher: Pusher::default(),
            partial_bytes: 0,
            intake: Intake::default(),
            short_since: None,
            timer: None,
            turn_max: TURN_MAX,
            cross_protocol: false,
            shut_down: None,
            moving: Moving::default(),
        }
    }

    /// Replaces [`TURN_MAX`], so that the test, and not the machine's load, decides where a turn ends.
    #[cfg(test)]
    pub(crate) fn with_turn_max(mut self, turn_max: Duration) -> Self {
        self.turn_max = turn_max;
        self
    }

    /// Serves the connection until it ends, and returns why it did. Dropping the future abandons
    /// the connection: started writes go on, but are not answered.
    pub async fn run(mut self) -> End {
        std::future::poll_fn(|cx| self.poll(cx)).await
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        self.registration.client.register(cx.waker());
        self.dispatcher.follow_channels();
        let turn_ends_at = Instant::now() + self.turn_max;
        for _ in 0..STEPS_MAX {
            if let Some(end) = self.forced_end() {
                return Poll::Ready(end);
            }
            if self.dispatcher.gateway.is_draining() && self.input_state == Input::Open {
                self.close_input(Input::Closed);
            }
            if self.shut_down.is_some() {
                ready!(self.poll_linger(cx));
                let is_broken = self.input_state == Input::Broken;
                return Poll::Ready(if is_broken { End::Protocol } else { End::SlowReader });
            }
            self.output.fit_to(self.dispatcher.gateway.hub().ledger());
            let mut progress = self.continue_reply();
            let is_wanted = self.is_input_wanted(cx);
            // This loop ends with the buffered input, which is usually one read, or with the turn.
            while self.take_replies(cx) | self.start_commands(is_wanted, turn_ends_at, cx) {
                // Only a long reply or the end of the turn leaves work for a further step. Otherwise this
                // step may go on to read and write.
                progress |= self.long_reply.is_some() || self.dispatcher.started_at > turn_ends_at;
            }
            // No reply may be written if a push that came before it was dropped meanwhile.
            if let Some(end) = self.forced_end() {
                return Poll::Ready(end);
            }
            if self.dispatcher.gateway.failover.is_leaving()
                && let Some(end) = self.leave()
            {
                return Poll::Ready(end);
            }
            if !progress {
                progress = self.poll_read(cx);
            }
            let is_due = self.output.len() >= FLUSH_BYTES && self.long_reply.is_none();
            if !progress && !self.output_can_wait() || is_due || self.is_output_full() {
                match self.poll_write(cx) {
                    Ok(wrote) => progress |= wrote,
                    Err(_) => return Poll::Ready(End::SlowReader),
                }
            }
            if self.is_done() {
                // All output is flushed, so this cannot fail.
                _ = ready!(Pin::new(&mut self.stream).poll_shutdown(cx));
                if self.input_state != Input::Closed {
                    self.shut_down = Some(Instant::now() + LINGER);
                    continue;
                }
                return Poll::Ready(End::Closed);
            }
            if self.dispatcher.started_at > turn_ends_at {
                break;
            }
            if !progress {
                self.publish_sizes();
                ready!(self.poll_timer(cx));
            }
        }
        self.publish_sizes();
        // Yields through the runtime, because a task that only wakes itself runs dozens of times before the
        // runtime polls sockets again.
        if pin!(tokio::task::yield_now()).poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Returns the reason why the connection must end at once, without sending its output, if there
    /// is one.
    fn forced_end(&self) -> Option<End> {
        let client = &self.registration.client;
        if client.is_killed() {
            Some(End::Killed)
        } else if client.inbox.is_closed() || self.is_output_overflowing() {
            Some(End::SlowReader)
        } else {
            self.cross_protocol.then_some(End::CrossProtocol)
        }
    }

    /// Returns whether the output may be held back because it is only the OK and QUEUED replies of
    /// a transaction whose EXEC is running. The client has no use for them before the result, and
    /// sending them together saves a system call at both ends.
    fn output_can_wait(&self) -> bool {
        const QUEUED: &[u8] = b"+QUEUED\r\n";
        let is_queued = |rest: &[u8]| rest.chunks(QUEUED.len()).all(|reply| reply == QUEUED);
        self.dispatcher.pipeline.awaits_exec()
            && !self.output.is_stalled()
            && self.output.buf.strip_prefix(b"+OK\r\n").is_some_and(is_queued)
    }

    fn is_done(&self) -> bool {
        // A blocked command ends with its client's input. A read does only if the client cannot get its reply either.
        let pipeline = &self.dispatcher.pipeline;
        let is_answered = || {
            pipeline.is_empty()
                || self.registration.client.is_blocked()
                || self.stream.is_abandoned() && pipeline.only_reads()
        };
        let is_idle = || self.output.is_empty() && self.held.is_none() && is_answered();
        self.input_state != Input::Open
            && self.long_reply.is_none()
            && is_idle()
            && self.dispatcher.session.download.is_none()
    }

    fn close_input(&mut self, state: Input) {
        self.input_state = state;
        self.intake.release();
        self.held = None;
        self.input = BytesMut::new();
    }

    // Taking finished replies and pushes.

    fn take_replies(&mut self, cx: &mut Context<'_>) -> bool {
        let mut progress = false;
        while !self.dispatcher.pipeline.is_empty() && self.long_reply.is_none() && self.may_add_output() {
            let Poll::Ready(Some((call, answer))) = self.dispatcher.poll_answer(self.held.as_ref(), cx)
            else {
                break;
            };
            if !self.take_back(&call, &answer) {
                if self.dispatcher.pipeline.is_empty() {
                    send_before_reply(&self.dispatcher.session, &mut self.output.buf);
                }
                self.finish(&call, answer);
            }
            progress = true;
        }
        progress | self.take_download(cx)
    }

    fn finish(&mut self, call: &Call, mut answer: Result<Reply, Failure>) {
        if let Some(relay) = &mut self.moving.relay {
            relay.progress.answered();
        }
        let mut bytes = answer.as_ref().map_or(0, reply_bytes);
        let mut memory = (bytes > SLICE_BYTES).then(|| self.ledger().holding(Kind::Replies));
        // Only a read can still be refused. Reads that have started together would each keep a long reply before any
        // client is seen to be slow.
        if bytes > SMALL_REPLY_BYTES
            && call.entry.is_some_and(|entry| entry.is_data() && entry.has(Flag::ReadOnly))
            && (is_overdrawn(self.ledger()) || memory.as_mut().is_some_and(|it| it.add(bytes).is_err()))
        {
            (answer, bytes, memory) = (Err(CommandError::text(OUT_OF_MEMORY).into()), 0, None);
        }
        self.dispatcher.finish(call, &answer);
        let reply = answer.unwrap_or_else(|error| Reply::Error(error.line()));
        let version = self.dispatcher.session.version();
        // A muted reply counts too, or the pipeline's window would never widen.
        self.dispatcher.replied(bytes);
        if call.muted {
            return;
        }
        let Some(mut memory) = memory else {
            if bytes > SMALL_REPLY_BYTES && self.dispatcher.session.is_in_cache() {
                // A cache has the replies of a whole pipeline ready at once.
                let unstarted = self.held.as_ref().map_or(0, |held| 1 + held.behind);
                self.output.make_room(bytes, self.dispatcher.pipeline.len() + unstarted);
            }
            return encode(&reply, version, &mut self.output.buf);
        };
        memory.set(bytes);
        self.long_reply = Some(Box::new(LongReply {
            is_streamed: !can_fit(&reply),
            slices: Slices::new(reply, version),
            _memory: memory,
            _buffers: self.ledger().count(Kind::Unsent, bytes.min(OUTPUT_BYTES_MAX)),
        }));
    }

    /// Returns whether more replies may be encoded. A full output buffer normally stops that, but
    /// not during a hand-over or the move of a shard, which must not wait for a slow reader.
    fn may_add_output(&self) -> bool {
        !self.is_output_full() || self.is_hurried()
    }

    /// Returns whether a hand-over or the move of a shard waits for the connection's replies.
    fn is_hurried(&self) -> bool {
        self.is_leaving() || self.dispatcher.gateway.has_leaving_shard()
    }

    /// Returns whether replies can neither wait for the client nor be kept for it, because memory has run out.
    fn is_output_overflowing(&self) -> bool {
        self.output.is_stalled()
            && self.is_output_full()
            && (self.long_reply.is_some() || !self.dispatcher.pipeline.is_empty())
            && self.is_hurried()
            && is_overdrawn(self.ledger())
    }

    /// Returns whether the output has to be sent before anything is added to it. A reply that fits the buffer is
    /// written whole, so that a crash cannot leave half of it with a standby.
    fn is_output_full(&self) -> bool {
        match &self.long_reply {
            Some(long) => self.output.len() >= if long.is_streamed { FLUSH_BYTES } else { OUTPUT_BYTES_MAX },
            None => self.output.is_full(),
        }
    }

    fn ledger(&self) -> &Ledger {
        self.dispatcher.gateway.hub().ledger()
    }

    /// Encodes the next slice of the pending long reply into the output, if there is such a reply and the
    /// output has room. Returns whether it encoded a slice.
    fn continue_reply(&mut self) -> bool {
        let proceeds = self.long_reply.is_some() && self.may_add_output();
        self.long_reply.take_if(|long| proceeds && long.slices.encode(SLICE_BYTES, &mut self.output.buf));
        proceeds
    }

    /// Moves pushes to the output. Returns whether further commands may start.
    ///
    /// A push waits for the replies that are on their way, and new commands wait for the push. So
    /// an invalidation never overtakes the value that it is about, and a client that sends a
    /// command after a write was acknowledged hears of that write before it gets the reply.
    fn take_pushes(&mut self) -> bool {
        if self.registration.client.inbox.is_empty() || self.input_state != Input::Open {
            return true;
        }
        let awaits_reply = !self.dispatcher.pipeline.is_empty();
        (!awaits_reply || self.registration.client.is_blocked())
            && self.pusher.send(&self.dispatcher.session, awaits_reply, &mut self.output.buf)
    }

    // Starting commands.

    fn start_commands(&mut self, is_wanted: bool, turn_ends_at: Instant, cx: &mut Context<'_>) -> bool {
        if self.has_follower() {
            self.read_follower_acks();
            return false;
        }
        if self.long_reply.is_some() {
            self.held.as_mut().map(Command::stop_waiting);
            return false;
        }
        let mut progress = false;
        let has_pushed_all = self.take_pushes();
        self.mark_resume_point(has_pushed_all);
        let may_start = is_wanted && has_pushed_all && !self.is_leaving();
        while self.input_state == Input::Open
            && !self.is_output_full()
            && !self.has_follower()
            && self.dispatcher.started_at <= turn_ends_at
        {
            let mut held = match self.held.take() {
                Some(held) => held,
                None => match self.scan() {
                    Some(words) => match self.scanned(words) {
                        Some(words) => Command::new(words),
                        None => continue,
                    },
                    None if self.awaits_login => {
                        if !may_start || self.awaits_resume_point() || self.poll_login(cx).is_pending() {
                            break;
                        }
                        progress = true;
                        continue;
                    }
                    None => {
                        // A protocol error left a reply.
                        progress |= self.input_state == Input::Broken;
                        break;
                    }
                },
            };
            let bytes = held.words.iter().map(|word| word.len() + WORD_FRAME_BYTES).sum();
            let behind = self.input.len().div_ceil(bytes);
            if !may_start || self.awaits_resume_point() {
                self.held.insert(Command::new(held.words)).behind = behind;
                break;
            }
            if speaks_http(&held.words[0]) {
                self.cross_protocol = true;
                self.close_input(Input::Closed);
                break;
            }
            // CLIENT INFO and CLIENT LIST show the buffers as they are at this moment.
            if held.words[0].eq_ignore_ascii_case(b"client") {
                self.publish_sizes();
            }
            held.behind = behind;
            let awaited_shard = held.awaits_shard;
            match self.dispatcher.start(held, &mut self.moving, cx) {
                None => {
                    self.started();
                    self.unstarted_bytes = self.input.len();
                    self.intake.release();
                    progress = true;
                }
                Some(held) => {
                    if held.awaits_shard && !awaited_shard {
                        // The next step begins to watch for the end of the input.
                        cx.waker().wake_by_ref();
                    }
                    self.held = Some(held);
                    break;
                }
            }
            if self.dispatcher.session.close {
                self.close_input(Input::Closed);
            }
        }
        if self.is_output_full() {
            // The held command cannot be offered while the output is full, so its timer would fire
            // again and again.
            self.held.as_mut().map(Command::stop_waiting);
        }
        self.dispatcher.pause();
        progress
    }

    /// Takes the next complete command off the input, if there is one. A protocol error closes the
    /// input, and becomes the connection's last reply.
    fn scan(&mut self) -> Option<Vec<Bytes>> {
        if self.input.is_empty() {
            return None;
        }
        let Dispatcher { gateway, session, .. } = &self.dispatcher;
        let limits = Limits {
            authenticated: session.authenticated,
            bulk_bytes_max: gateway.config.value_bytes_max,
            command_bytes_max: gateway.command_bytes_max(),
        };
        match self.scanner.next(&mut self.input, &limits) {
            Ok(words) => words,
            Err(error) if error.needs_login() && session.awaits_certificate() => {
                self.awaits_login = true;
                None
            }
            Err(error) => {
                self.refuse_input(CommandError::text(error.to_string()), Input::Broken);
                None
            }
        }
    }

    /// Polls whether the client's certificate logs it in. If that cannot be found out, the input is refused.
    fn poll_login(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Dispatcher { gateway, session, .. } = &mut self.dispatcher;
        if let Err(failure) = ready!(session.poll_certificate(cx, gateway)) {
            self.refuse_input(CommandError::text(failure.line()), Input::Broken);
        }
        self.awaits_login = false;
        Poll::Ready(())
    }

    // Reading and writing bytes.

    /// Reads from the transport, if the connection has room for more input. Returns whether the
    /// input has grown or ended.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> bool {
        // While a command is blocked or paused, reading tells whether the client is still there.
        let (client, gateway) = (&self.registration.client, &self.dispatcher.gateway);
        let all_input = gateway.budgets().input();
        let has_time = || match self.input.len() {
            ..READ_BYTES => client.is_paused() || client.is_blocked(),
            bytes => bytes < BLOCKED_INPUT_BYTES_MAX && client.is_blocked() && !all_input.is_crowded(),
        };
        let has_room = !self.is_output_full() || self.has_follower();
        let wanted = self.input_state == Input::Open && self.long_reply.is_none() && has_room;
        let short_since = self.short_since.take();
        let is_held_up = self.held.is_some() && !has_time();
        let is_timed = || {
            self.dispatcher.awaits_turn() && self.input.len() < WAITING_INPUT_BYTES && !all_input.is_crowded()
        };
        if !wanted || self.awaits_login || is_held_up && !is_timed() {
            self.intake.stop_waiting();
            self.dispatcher.discount_next_input();
            return false;
        }
        let queued = self.dispatcher.session.multi.as_ref().map_or(0, Queue::bytes);
        let own = self.input.len() + self.scanner.held_bytes() + queued;
        if own > PARTIAL_BYTES_FREE && !is_held_up {
            if all_input.is_full(own) {
                return self.refuse_input(CommandError::text(TOO_MUCH), Input::Broken);
            }
            if !gateway.config.memory.headroom.allows(INPUT_COPIES * own) {
                let since = short_since.unwrap_or_else(tokio::time::Instant::now);
                if since.elapsed() >= MEMORY_WAIT_MAX {
                    return self.refuse_input(CommandError::text(OUT_OF_MEMORY), Input::Broken);
                }
                self.short_since = Some(since);
                self.intake.stop_waiting();
                return false;
            }
        }
        if self.intake.poll_read(cx, all_input.passes(), all_input.is_crowded()).is_pending() {
            return false;
        }
        // The commands of a cache start at once, so little of a long read stays in the input.
        let session = &self.dispatcher.session;
        let is_prompt =
            session.is_in_cache() && session.authenticated && self.held.is_none() && !all_input.is_crowded();
        let bytes_max = if is_prompt { LONG_READ_BYTES } else { READ_BYTES };
        match read_up_to(bytes_max, &mut self.stream, &mut self.input, cx) {
            Poll::Pending => {
                self.has_caught_up = self.held.is_none() && self.input.is_empty();
                false
            }
            // The commands that wait must still run. The end of the input is found again once they have started.
            Poll::Ready(Ok(0) | Err(_)) if is_held_up => false,
            Poll::Ready(Err(_)) => {
                self.refuse_input(CommandError::text(PIPELINE_TOO_LONG), Input::Overflowed)
            }
            Poll::Ready(Ok(0)) => {
                self.close_input(Input::Closed);
                true
            }
            Poll::Ready(Ok(n)) => {
                if std::mem::take(&mut self.has_caught_up) {
                    self.dispatcher.routing.sent_since = Some(Instant::now());
                }
                self.unstarted_bytes += n;
                self.dispatcher.received(self.held.is_some());
                self.intake.read(n);
                self.dispatcher.gateway.stats.count_read(n);
                if let Some(relay) = &mut self.moving.relay {
                    relay.progress.read(n);
                }
                true
            }
        }
    }

    /// Drops the client's input to free its memory, and makes `error` the last reply. Returns true, since the input has
    /// ended.
    fn refuse_input(&mut self, error: CommandError, state: Input) -> bool {
        self.dispatcher.reject(None, &mut self.moving, error);
        self.close_input(state);
        true
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        self.output_peak = self.output_peak.max(self.output.len());
        self.stream.set_logged_in(self.dispatcher.session.authenticated);
        let sent = self.output.poll_write(&mut self.stream, cx)?;
        self.dispatcher.gateway.stats.count_written(sent);
        self.relay_written(sent);
        if sent > 0 {
            self.dispatcher.discount_next_input();
        }
        // Snapshots and the streams of followers are few, have limits of their own, and are costly to begin again.
        if self.dispatcher.session.download.is_none() {
            self.output.check_memory(self.dispatcher.gateway.hub().ledger(), cx)?;
        }
        Ok(sent > 0)
    }

    /// Reads and discards input after the writing side was closed, so that the client can read the last error
    /// before a reset. It is ready when the client has closed its side too, or [`LINGER`] has passed.
    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            match read_into(&mut self.stream, &mut BytesMut::new(), cx) {
                Poll::Ready(Ok(1..)) if self.shut_down.is_some_and(|until| Instant::now() < until) => {}
                Poll::Ready(_) => return Poll::Ready(()),
                Poll::Pending => return self.poll_timer(cx),
            }
        }
    }

    // Waiting for deadlines.

    /// Polls the connection's earliest deadline, and is ready when it has passed. A connection
    /// without a deadline releases its idle buffers instead.
    fn poll_timer(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let paused = self.held.as_ref().and_then(|held| held.retry_at);
        let is_in_line = self.held.as_ref().is_some_and(|held| held.waiting_bytes > 0);
        let retry = self.short_since.map(|_| (tokio::time::Instant::now() + MEMORY_RETRY).into_std());
        let pass_end = if is_in_line || retry.is_some() { None } else { self.intake.check_pass() };
        let deadlines = [paused, retry, pass_end, self.shut_down];
        let Some(next) = deadlines.into_iter().flatten().min() else {
            self.timer = None;
            self.release_memory();
            return Poll::Pending;
        };
        let next = tokio::time::Instant::from_std(next);
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(next)));
        if timer.deadline() != next {
            timer.as_mut().reset(next);
        }
        pin!(timer).as_mut().poll(cx)
    }

    fn release_memory(&mut self) {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        self.output.shrink();
        self.dispatcher.pipeline.shrink();
    }

    fn publish_sizes(&mut self) {
        let client = &self.registration.client;
        let waiting = self.held.as_ref().map_or(0, |held| held.waiting_bytes);
        let queue = self.dispatcher.session.multi.as_ref();
        client.queued.store(queue.map_or(-1, |queue| queue.commands.len() as i64), Ordering::Relaxed);
        let queued = queue.map_or(0, Queue::bytes);
        let partial = self.input.len() + self.scanner.held_bytes() + waiting + queued;
        // Empty buffers are about to be released.
        let capacity = |buffer: &BytesMut| if buffer.is_empty() { 0 } else { buffer.capacity() };
        let held = self.held.as_ref().map_or(0, |held| held.words.len() * size_of::<Bytes>());
        *client.buffers.lock() = Buffers {
            input: partial - queued + self.stream.read_ahead_bytes(),
            input_free: capacity(&self.input) - self.input.len(),
            arguments: self.dispatcher.pipeline.bytes() + held,
            multi: queued,
            output: self.output.len(),
            output_capacity: capacity(&self.output.buf),
            output_peak: self.output_peak,
            fixed: size_of::<Self>(),
        };
        let before = std::mem::replace(&mut self.partial_bytes, partial);
        if partial != before {
            self.dispatcher.gateway.budgets().input().change(before, partial);
        }
    }
}

impl<S> Drop for Connection<S> {
    fn drop(&mut self) {
        self.dispatcher.gateway.budgets().input().change(self.partial_bytes, 0);
    }
}

/// Returns whether a command name is really the start of an HTTP request, or of its second line.
/// Such input suggests that a browser is being made to attack the store (cross-protocol scripting).
/// As in Redis, it is not answered.
fn speaks_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}
