//! The clients that wait for a turn, and the turns in flight. Pure.
//!
//! This is fair queueing (Demers, Keshav and Shenker, 1989): clients are served in the order in
//! which they would finish if all were served at once. So a cheap turn overtakes expensive ones.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::limit::Limit;
use super::{INTERVAL, TURN_COST};

/// The cap on a turn's cost in the queue's order, in full turns. So no client waits for more than
/// this many full turns of each other one.
const ROUNDS_MAX: usize = 4;
/// The time after which a turn stops counting as in flight, in multiples of the target delay. It is
/// then waiting for something else, such as a lock or a client that does not read, and must not
/// keep the others out.
const OVERDUE_TARGETS: u32 = 6;
/// The total cost of the turns that light clients may have in flight outside the limit.
const RESERVE_COST: usize = 4 * TURN_COST;

/// A turn's part of the work in flight.
#[derive(Clone, Copy)]
pub(super) struct TurnShare {
    /// The interval in which the turn began, or `None` if it comes from the reserve.
    interval: Option<u64>,
    cost: usize,
    /// The total cost in flight when this turn began, including its own.
    load: usize,
}

pub(super) struct Queue<T> {
    pub(super) limit: Limit,
    /// The fraction of the admission limit that is withheld, from 0 to 1.
    pub(super) debt: f64,
    /// The scheduler's window for bulk commands, while there are interactive clients.
    pub(super) window: Option<f64>,
    /// The cost in flight that comes from the reserve. At most [`RESERVE_COST`].
    reserved: usize,
    /// The waiting clients, each with the cost of its turn, ordered by virtual finishing time and
    /// then by arrival.
    waiting: BTreeMap<(u64, u64), (usize, T)>,
    /// The virtual clock of fair queueing: the total cost that a client would have been served by now if it had
    /// always been waiting.
    virtual_time: u64,
    arrivals: u64,
    interval: u64,
    /// The total cost of the turns in flight, grouped by the interval in which they began, with the present
    /// interval first. It is never empty.
    in_flight: VecDeque<usize>,
    was_reached: bool,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self {
            limit: Limit::default(),
            debt: 0.0,
            window: None,
            reserved: 0,
            waiting: BTreeMap::new(),
            virtual_time: 0,
            arrivals: 0,
            interval: 0,
            in_flight: [0].into(),
            was_reached: false,
        }
    }
}

impl<T> Queue<T> {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn allowed(&self) -> usize {
        (self.ceiling() as f64 * (1.0 - self.debt)) as usize
    }

    /// The limit, or the scheduler's window if that is lower. A window of one is one turn. The cost grows faster than
    /// the window, so that the largest one keeps a large cluster busy.
    fn ceiling(&self) -> usize {
        let by_window =
            self.window.map_or(usize::MAX, |window| (TURN_COST as f64 * window * window.sqrt()) as usize);
        self.limit.cost().min(by_window)
    }

    /// Whether clients have waited in this interval because of the scheduler's window.
    pub(super) fn is_yielding(&self) -> bool {
        self.was_reached && self.debt == 0.0 && self.ceiling() < self.limit.cost()
    }

    /// Begins the turn of a light client ahead of all that wait, unless such clients have used up their reserve.
    pub(super) fn try_reserve(&mut self, cost: usize) -> Option<TurnShare> {
        (self.reserved + cost <= RESERVE_COST).then(|| {
            self.reserved += cost;
            TurnShare { interval: None, cost, load: self.reserved }
        })
    }

    /// Begins a turn unless its client has to wait.
    pub(super) fn try_begin(&mut self, cost: usize) -> Option<TurnShare> {
        if self.waiting.is_empty() { self.begin(cost) } else { None }
    }

    pub(super) fn join(&mut self, cost: usize, client: T) {
        (self.arrivals, self.was_reached) = (self.arrivals + 1, true);
        self.waiting.insert((self.virtual_time + virtual_cost(cost), self.arrivals), (cost, client));
    }

    pub(super) fn retain(&mut self, is_waiting: impl Fn(&T) -> bool) {
        self.waiting.retain(|_, (_, client)| is_waiting(client));
    }

    /// Begins the turn of the next client, if the limit allows it.
    pub(super) fn begin_next(&mut self) -> Option<(TurnShare, T)> {
        let cost = self.waiting.first_key_value()?.1.0;
        let share = self.begin(cost)?;
        self.virtual_time += virtual_cost(cost).div_ceil(self.waiting.len() as u64);
        self.waiting.pop_first().map(|(_, (_, client))| (share, client))
    }

    /// Begins a turn of this cost, unless the work in flight has reached the limit. A turn counts
    /// for at most half of the limit, so that others can run beside a large one.
    fn begin(&mut self, cost: usize) -> Option<TurnShare> {
        let (load, cost) =
            (self.in_flight.iter().sum::<usize>(), cost.min(self.ceiling().div_ceil(2).max(TURN_COST)));
        (load < self.allowed()).then(|| {
            self.in_flight[0] += cost;
            TurnShare { interval: Some(self.interval), cost, load: load + cost }
        })
    }

    /// Ends a turn: releases its share of the work in flight, and reports its `delay` to the limit.
    /// `delay` is `None` if the turn was not used.
    pub(super) fn end(&mut self, share: TurnShare, delay: Option<Duration>) {
        let Some(interval) = share.interval else {
            self.reserved -= share.cost;
            return;
        };
        if let Some(in_flight) = self.in_flight.get_mut((self.interval - interval) as usize) {
            *in_flight -= share.cost;
        }
        if let Some(delay) = delay {
            self.limit.measure(share.load, delay);
        }
    }

    pub(super) fn end_interval(&mut self) {
        let was_reached = std::mem::replace(&mut self.was_reached, !self.waiting.is_empty());
        let counted = (self.limit.target() * OVERDUE_TARGETS).div_duration_f64(INTERVAL) as usize;
        let overdue: usize = self.in_flight.drain(counted.min(self.in_flight.len())..).sum();
        // A rising limit would cancel the debt out.
        self.limit.adjust(was_reached && self.debt == 0.0, overdue > 0);
        self.interval += 1;
        self.in_flight.push_front(0);
    }
}

fn virtual_cost(cost: usize) -> u64 {
    cost.min(ROUNDS_MAX * TURN_COST) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bulk_turns_keep_to_the_window_and_light_ones_to_their_reserve() {
        for (window, turns) in [(None, 32), (Some(1.0), 1), (Some(4.0), 8)] {
            let mut queue = Queue::<()> { window, ..Queue::default() };
            assert_eq!(std::iter::from_fn(|| queue.try_begin(TURN_COST)).count(), turns);
            let light = Vec::from_iter(std::iter::from_fn(|| queue.try_reserve(TURN_COST)));
            assert_eq!(light.len(), RESERVE_COST / TURN_COST);
            queue.end(light[0], None);
            assert!(queue.try_begin(1).is_none() && queue.try_reserve(TURN_COST).is_some());
        }
    }

    #[test]
    fn clients_get_equal_shares_whatever_their_turns_cost() {
        let costs = [TURN_COST / 16, TURN_COST, TURN_COST, 3 * TURN_COST];
        let (mut queue, mut served) = (Queue::default(), [0; 4]);
        (0..4).for_each(|client| queue.join(costs[client], client));
        for _ in 0..10_000 {
            let (share, client) = queue.begin_next().unwrap();
            served[client] += costs[client];
            queue.end(share, None);
            queue.join(costs[client], client);
        }
        assert!(served.iter().max().unwrap() < &(2 * served.iter().min().unwrap()), "{served:?}");
    }

    #[test]
    fn turns_that_never_end_keep_nobody_out_for_long() {
        let mut queue = Queue::default();
        let stuck: Vec<_> = std::iter::from_fn(|| queue.try_begin(usize::MAX)).collect();
        assert_eq!(stuck.len(), 2);
        queue.join(1, ());
        assert!(queue.begin_next().is_none());
        (0..5).for_each(|_| queue.end_interval());
        assert!(queue.begin_next().is_some());
        stuck.into_iter().for_each(|share| queue.end(share, None));
        assert_eq!(queue.in_flight.iter().sum::<usize>(), 1);
    }

    #[test]
    fn little_is_admitted_while_the_disks_are_paused() {
        let (mut queue, mut turns) = (Queue::<()>::default(), 0);
        for _ in 0..600 {
            turns += std::iter::from_fn(|| queue.try_begin(TURN_COST)).count();
            queue.end_interval();
        }
        assert!(turns * TURN_COST < 5 << 20, "{turns} turns in 30 s");
    }

    #[test]
    fn debt_closes_the_limit_gradually() {
        let turns = [0.0, 0.5, 1.0].map(|debt| {
            let mut queue = Queue::<()> { debt, ..Queue::default() };
            std::iter::from_fn(|| queue.try_begin(TURN_COST)).count()
        });
        assert_eq!(turns, [32, 16, 0]);
    }
}
