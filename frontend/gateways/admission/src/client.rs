//! One client's side of admission: the cost of its commands, and the turn that it has or waits for.
//!
//! Only the arguments of a command are known in advance. The rest of its cost is charged to the
//! client's next command: the bytes that it wrote, its reply, and the time that it computed,
//! on any thread.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use tercet_coordinator::Busy;
use tokio::sync::oneshot;
use tokio::time::{Sleep, sleep};

use super::allowance::Allowance;
use super::usage::Usage;
use super::{Admission, TURN_COST, Turn};

/// The least cost of a command on top of its arguments, in bytes.
const COMMAND_COST: usize = 512;
const COST_PER_MICROSECOND: usize = 8;
/// The number of reply bytes that count as one byte of cost. Replies are cheap, because they touch no disk and go to
/// no replica.
const REPLY_BYTES_PER_COST: usize = 8;
/// The highest total cost, in bytes, of a client's unanswered commands at which it needs no turn in admission. Such
/// a client waits for each reply, so it cannot take more than its share.
const SHORT_COST: usize = 4 * 1024;
/// The number of commands in flight above which even short pipelines need a turn, and only single commands are
/// exempt. Thousands of short pipelines are a burst too.
const CROWDED_COMMANDS: usize = 2_048;
/// The number of its own commands in flight above which a multiplexed connection needs turns. A pool of fifty
/// connections can have about as many without a turn.
const MULTIPLEXED_COMMANDS_MAX: usize = 256;

/// The highest cost of a command that may be squashed with others. A more expensive one runs alone, so that its true
/// cost is known before the next one starts.
const SQUASHED_COST_MAX: usize = 4 * 1024;

/// Describes a command that asks for admission, so that its cost can be estimated.
pub struct Demand {
    pub writes: bool,
    /// The size of the command's arguments, in bytes. For a write, it is the bytes that the previous write stored,
    /// if those are more.
    pub bytes: usize,
    /// The number of the client's commands in flight. `behind` estimates how many wait after this one.
    pub ahead: usize,
    pub behind: usize,
    /// The number of commands that all clients together have in flight.
    pub in_flight: usize,
}

/// One client's state in admission: the turn that it holds or awaits, and the cost of its recent commands.
#[derive(Default)]
pub struct Turns {
    awaited: Option<oneshot::Receiver<Turn>>,
    /// When the client looks again whether its queue moves, and how many that had served at the last look.
    next_look: Option<(Instant, u64)>,
    present: Option<Arc<Turn>>,
    /// The cost that is left of the present or the awaited turn. `used` is the cost that has been spent of it.
    credit: usize,
    used: usize,
    last_cost: usize,
    reply_bytes: usize,
    /// The time that each of the client's last two commands computed. The shorter one counts, as the thread may have
    /// been preempted.
    computed: [Duration; 2],
    /// The cost of the time that finished commands computed on other threads, which the next command bears.
    thread_cost: usize,
    /// The bytes of the largest finished write for which no later write has been charged yet.
    written_bytes: usize,
    /// The cost of further writes for which the client has already booked time with the pacer.
    booked: usize,
    /// When the wait for that booking ends, or has ended.
    booked_at: Option<Instant>,
    usage: Usage,
    allowance: Allowance,
    /// Whether the allowance covered the last command that asked for admission, and all those that waited behind it.
    is_backlog_covered: bool,
    /// Whether the client was light when it asked for its last turn.
    is_light: bool,
    /// The timer that runs until the time that the client has booked with the pacer begins.
    pause: Option<Pin<Box<Sleep>>>,
}

impl Turns {
    /// Polls for a command's admission. Once the command may start, this returns its turn, which it must hold until
    /// it is answered, or `None` if it needs no turn.
    #[inline]
    pub fn poll_admit(
        &mut self,
        cx: &mut Context<'_>,
        admission: &Admission,
        demand: Demand,
        now: Instant,
    ) -> Poll<Option<Arc<Turn>>> {
        let writes = demand.writes;
        let turn = ready!(self.poll_turn(cx, admission, demand, now));
        (self.thread_cost, self.next_look) = (0, None);
        if writes {
            self.written_bytes = 0;
        }
        Poll::Ready(turn)
    }

    /// Checks the wait of a command that [`Self::poll_admit`] has not admitted. Fails once its queue has served nobody
    /// for `timeout`. Otherwise it returns when to check again, unless the wait is the pacer's, which ends by itself.
    pub fn check_wait(
        &mut self,
        admission: &Admission,
        writes: bool,
        timeout: Duration,
        now: Instant,
    ) -> Result<Option<Instant>, Busy> {
        if self.awaited.is_some() && self.next_look.is_none_or(|(at, _)| at <= now) {
            let served = admission.gate(writes).state.lock().served;
            if self.next_look.replace((now + timeout, served)).is_some_and(|(_, before)| before == served) {
                (self.awaited, self.next_look, self.credit) = (None, None, 0);
                return Err(admission.cause_of_wait(writes));
            }
        }
        Ok(self.next_look.map(|(at, _)| at))
    }

    fn poll_turn(
        &mut self,
        cx: &mut Context<'_>,
        admission: &Admission,
        demand: Demand,
        now: Instant,
    ) -> Poll<Option<Arc<Turn>>> {
        let computed = self.computed[0].min(self.computed[1]).as_micros() as usize * COST_PER_MICROSECOND;
        let bytes = match demand.writes {
            true => demand.bytes.max(self.written_bytes),
            false => demand.bytes + self.reply_bytes / REPLY_BYTES_PER_COST,
        };
        // Time on other threads adds to no backlog and no debt, so the client waits for neither because of it.
        let inline_cost = COMMAND_COST.max(computed) + bytes;
        let cost = inline_cost + self.thread_cost;
        self.last_cost = cost;
        if demand.writes && self.awaited.is_none() {
            ready!(self.poll_pacer(cx, admission, inline_cost, demand.behind, now));
        }
        let is_crowded = demand.in_flight > CROWDED_COMMANDS;
        let is_multiplexed = self.allowance.covers(cost);
        self.is_backlog_covered = self.allowance.covers(cost + COMMAND_COST * demand.behind);
        // Exempt writes add to the debt without waiting for it, so they have to be small while there is some.
        let exempt_cost_max = || if demand.writes && admission.has_debt() { SHORT_COST } else { TURN_COST };
        let is_exempt = is_multiplexed
            && !is_crowded
            && inline_cost <= exempt_cost_max()
            && demand.ahead < MULTIPLEXED_COMMANDS_MAX;
        if is_exempt {
            // The connection may have been recognized only while this command waited. A turn that has been granted is
            // used, since an unused one would report that there is no delay.
            self.present = None;
            self.awaited.take_if(|awaited| awaited.is_empty());
        }
        // A turn for writes covers reads too, or a mixed pipeline would queue for every command.
        let covers = |turn: &Arc<Turn>| !demand.writes || Arc::ptr_eq(&turn.gate, &admission.writes);
        if self.awaited.is_none() && !(cost <= self.credit && self.present.as_ref().is_some_and(covers)) {
            self.present = None;
            let unanswered = cost * (demand.ahead + 1 + demand.behind);
            let is_single = unanswered == cost;
            let is_short = unanswered <= SHORT_COST && (is_single || !is_crowded);
            // Debt can stop all turns until a checkpoint ends, and is not the doing of such a client.
            if is_short || is_single && inline_cost <= TURN_COST && admission.has_debt() {
                return Poll::Ready(None);
            }
            if is_exempt {
                self.allowance.spend(cost);
                return Poll::Ready(None);
            }
            // Commands that wait for each other use little of a turn, and small turns come sooner.
            let usable = if self.credit < cost { TURN_COST } else { TURN_COST.min(2 * self.used) };
            (self.credit, self.used) = ((cost * (1 + demand.behind)).min(usable).max(cost), 0);
            self.is_light = is_multiplexed || self.usage.charge(self.credit, now) && unanswered <= TURN_COST;
            match admission.gate(demand.writes).ask(self.credit, self.is_light) {
                Ok(turn) => self.present = Some(Arc::new(turn)),
                Err(awaited) => self.awaited = Some(awaited),
            }
        }
        if let Some(awaited) = &mut self.awaited {
            (self.present, self.awaited) = (ready!(awaited.poll_unpin(cx)).ok().map(Arc::new), None);
        }
        if !self.is_light {
            self.usage.note_bulk(now);
        }
        self.allowance.spend(cost);
        (self.credit, self.used) = (self.credit.saturating_sub(cost), self.used + cost);
        Poll::Ready(self.present.clone())
    }

    /// Ready once the pacer lets a write of this cost start. A pipeline books a turn's worth at a time, so that its commands
    /// still share their commits.
    fn poll_pacer(
        &mut self,
        cx: &mut Context<'_>,
        admission: &Admission,
        cost: usize,
        behind: usize,
        now: Instant,
    ) -> Poll<()> {
        if self.pause.is_none() && admission.is_pacing.load(Ordering::Relaxed) {
            if self.booked < cost {
                self.booked = (cost * (1 + behind)).min(TURN_COST).max(cost);
                let idle = self.booked_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
                let wait = admission.book(self.booked, idle, now);
                self.booked_at = Some(now + wait);
                self.pause = (!wait.is_zero()).then(|| Box::pin(sleep(wait)));
            }
            self.booked -= cost;
        }
        if let Some(pause) = &mut self.pause {
            // The wait is no delay of the cluster, so no turn may include it.
            self.present = None;
            ready!(pause.poll_unpin(cx));
            self.pause = None;
        }
        Poll::Ready(())
    }

    /// Whether the delay of a command that started at this time should steer the scheduler. On a multiplexed
    /// connection, an earlier burst or large command was the doing of one caller, and is not held against the others.
    #[inline]
    pub fn is_interactive(&self, started_at: Instant) -> bool {
        self.usage.is_interactive(started_at) || self.is_backlog_covered
    }

    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.awaited.is_some()
    }

    /// See [`Allowance::received`].
    #[inline]
    pub fn received(&mut self, has_unanswered: bool, now: Instant) {
        self.allowance.received(has_unanswered, now);
    }

    /// See [`Allowance::discount_next_input`].
    #[inline]
    pub fn discount_next_input(&mut self) {
        self.allowance.discount_next_input();
    }

    /// Whether the command that was admitted last is cheap enough to be squashed.
    #[inline]
    pub fn is_cheap(&self) -> bool {
        self.last_cost <= SQUASHED_COST_MAX
    }

    /// Gives up the rest of the present turn, which then ends with its last answer.
    #[inline]
    pub fn pause(&mut self) {
        self.present = None;
    }

    #[inline]
    pub fn computed(&mut self, time: Duration) {
        self.computed = [self.computed[1], time];
    }

    /// Records what the client's commands have computed on other threads and written, when one of them is answered. If
    /// that is more than a turn, the client is bulk at once, because the command's delay is its own doing.
    #[inline]
    pub fn finished(&mut self, thread_time: Duration, written_bytes: usize, now: Instant) {
        let thread_cost = thread_time.as_micros() as usize * COST_PER_MICROSECOND;
        self.thread_cost += thread_cost;
        self.written_bytes = self.written_bytes.max(written_bytes);
        if thread_cost + written_bytes > TURN_COST {
            self.usage.note_bulk(now);
        }
    }

    #[inline]
    pub fn replied(&mut self, bytes: usize) {
        self.reply_bytes = bytes;
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tercet_hub::backpressure::Backlog;

    use super::*;

    #[tokio::test]
    async fn a_client_is_interactive_until_it_asks_for_much_at_once_or_over_time() {
        let (admission, mut cx) = (Admission::new(&Default::default()), Context::from_waker(Waker::noop()));
        for (bytes, behind, every_ms, expected) in [
            (100, 0, 0, true),
            (100, 15, 50, true),
            (8_000, 0, 50, true),
            (8_000, 0, 1, false),
            (100, 200, 900, false),
        ] {
            let (mut client, mut now) = (Turns::default(), Instant::now());
            for _ in 0..100 {
                now += Duration::from_millis(every_ms);
                let demand = Demand { writes: true, bytes, ahead: 0, behind, in_flight: 0 };
                assert!(client.poll_admit(&mut cx, &admission, demand, now).is_ready());
                client.pause();
            }
            assert_eq!(client.is_interactive(now), expected, "{bytes}, {behind}, {every_ms}");
            assert!(client.is_interactive(now + Duration::from_secs(1)));
        }
    }

    #[tokio::test]
    async fn a_small_command_that_computes_or_writes_much_is_bulk_and_the_next_one_takes_a_turn() {
        let (admission, mut cx) = (Admission::new(&Default::default()), Context::from_waker(Waker::noop()));
        for (thread_us, written_bytes, is_bulk) in
            [(200, 1_000, false), (50_000, 0, true), (0, 1 << 20, true)]
        {
            let (mut client, now) = (Turns::default(), Instant::now());
            client.finished(Duration::from_micros(thread_us), written_bytes, now);
            assert_eq!(client.is_interactive(now), !is_bulk, "{thread_us}, {written_bytes}");
            for takes_turn in [is_bulk, false] {
                let demand = Demand { writes: true, bytes: 100, ahead: 0, behind: 0, in_flight: 0 };
                let turn = client.poll_admit(&mut cx, &admission, demand, now);
                assert_eq!(
                    turn.map(|turn| turn.is_some()),
                    Poll::Ready(takes_turn),
                    "{thread_us}, {written_bytes}"
                );
                client.pause();
            }
        }
    }

    #[tokio::test]
    async fn a_multiplexed_client_takes_turns_only_for_much_work_and_is_interactive_within_its_allowance() {
        let (admission, mut cx) = (Admission::new(&Default::default()), Context::from_waker(Waker::noop()));
        for (bytes, ahead, in_flight, takes_turn, is_interactive) in [
            (100, 100, 100, false, true),
            (100_000, 100, 100, true, true),
            (100, 300, 300, true, true),
            (100, 100, 10_000, true, true),
            (2 << 20, 100, 100, true, false),
        ] {
            let (mut client, mut now) = (Turns::default(), Instant::now());
            trickle(&mut client, &mut now);
            let demand = Demand { writes: true, bytes, ahead, behind: 100, in_flight };
            let turn = client.poll_admit(&mut cx, &admission, demand, now);
            client.finished(Duration::ZERO, bytes, now);
            assert_eq!(
                (turn.map(|turn| turn.is_some()), client.is_interactive(now)),
                (Poll::Ready(takes_turn), is_interactive),
                "{bytes}, {ahead}, {in_flight}"
            );
        }
    }

    /// Lets input arrive often enough for the largest allowance.
    fn trickle(client: &mut Turns, now: &mut Instant) {
        for _ in 0..100 {
            *now += Duration::from_millis(2);
            client.received(true, *now);
        }
    }

    #[tokio::test]
    async fn what_a_load_earns_while_it_waits_does_not_make_it_interactive() {
        let (admission, mut cx) = (Admission::new(&Default::default()), Context::from_waker(Waker::noop()));
        for (bytes, behind) in [(4 << 20, 0), (100, 5_000)] {
            let (mut client, mut now) = (Turns::default(), Instant::now());
            let demand = Demand { writes: true, bytes, ahead: 1, behind, in_flight: 1 };
            assert!(client.poll_admit(&mut cx, &admission, demand, now).is_ready());
            let started_at = now;
            trickle(&mut client, &mut now);
            assert!(!client.is_interactive(started_at), "{bytes}, {behind}");
        }
    }

    #[tokio::test]
    async fn under_debt_only_small_writes_of_a_multiplexed_client_need_no_turn() {
        let (admission, mut cx) = (Admission::new(&Default::default()), Context::from_waker(Waker::noop()));
        admission.report_backlogs([Backlog::Checkpoints { debt: 1.0 }]);
        for (bytes, takes_turn) in [(100, false), (15_000, true)] {
            let (mut client, mut now) = (Turns::default(), Instant::now());
            trickle(&mut client, &mut now);
            let demand = Demand { writes: true, bytes, ahead: 50, behind: 50, in_flight: 50 };
            let turn = client.poll_admit(&mut cx, &admission, demand, now);
            assert_eq!(turn.map(|turn| turn.is_some()), Poll::Ready(takes_turn), "{bytes}");
        }
    }

    #[tokio::test]
    async fn a_pause_holds_up_even_single_writes_and_no_read() {
        let (admission, mut cx) = (Admission::new(&Default::default()), Context::from_waker(Waker::noop()));
        admission.report_backlogs([Backlog::Expiry { pause: Duration::from_secs(1) }]);
        let (mut clients, now) = ([(); 3].map(|()| Turns::default()), Instant::now());
        let demand = |writes| Demand { writes, bytes: 1_000, ahead: 0, behind: 0, in_flight: 0 };
        let mut is_admitted = |client: usize, writes| {
            clients[client].poll_admit(&mut cx, &admission, demand(writes), now).is_ready()
        };
        assert_eq!([is_admitted(0, true), is_admitted(1, true), is_admitted(2, false)], [true, false, true]);
        clients[1].pause.as_mut().unwrap().as_mut().reset(now.into());
        std::future::poll_fn(|cx| clients[1].poll_admit(cx, &admission, demand(true), now)).await;
    }

    #[tokio::test]
    async fn short_pipelines_take_turns_in_a_crowd_and_single_commands_do_not() {
        let (admission, mut cx) = (Admission::new(&Default::default()), Context::from_waker(Waker::noop()));
        for (behind, in_flight, takes_turn) in [(3, 100, false), (3, 10_000, true), (0, 10_000, false)] {
            let demand = Demand { writes: true, bytes: 100, ahead: 0, behind, in_flight };
            let turn = Turns::default().poll_admit(&mut cx, &admission, demand, Instant::now());
            assert_eq!(turn.map(|turn| turn.is_some()), Poll::Ready(takes_turn), "{behind}, {in_flight}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_waits_only_while_its_queue_moves_and_then_leaves_it() {
        const TIMEOUT: Duration = Duration::from_secs(30);
        let (admission, mut cx) = (Admission::new(&Default::default()), Context::from_waker(Waker::noop()));
        let (mut client, start) = (Turns::default(), Instant::now());
        admission.report_backlogs([Backlog::Checkpoints { debt: 1.0 }]);
        let demand = Demand { writes: true, bytes: 100, ahead: 0, behind: 1_000, in_flight: 0 };
        assert!(client.poll_admit(&mut cx, &admission, demand, start).is_pending());
        let mut check = |after| client.check_wait(&admission, true, TIMEOUT, start + after);
        assert_eq!([Duration::ZERO, TIMEOUT / 2].map(&mut check), [Ok(Some(start + TIMEOUT)); 2]);
        admission.writes.state.lock().served += 1;
        assert_eq!(check(TIMEOUT), Ok(Some(start + 2 * TIMEOUT)));
        assert_eq!(check(2 * TIMEOUT), Err(Busy::Checkpoint));
        sleep(2 * crate::INTERVAL).await;
        assert_eq!(admission.writes.state.lock().queue.len(), 0);
    }
}
