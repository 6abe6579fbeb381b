//! Runs the schedules of many seeds in parallel, and sums up their results.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use tercet_core::rare::Branch;

use crate::aim::Reached;
use crate::plan::Kind;
use crate::schedule::{Report, run};

/// The number of seeds that a thread takes at once.
const SHARE: u64 = 64;

/// A range of seeds to simulate, with the limits that end the run early.
#[derive(Clone, Copy, Debug)]
pub struct Campaign {
    pub from: u64,
    pub seeds: u64,
    /// If set, only seeds of this kind are run.
    pub kind: Option<Kind>,
    /// The real time after which the campaign ends early.
    pub time: Option<Duration>,
    pub threads: usize,
    /// The number of violations after which the campaign ends early.
    pub violations_max: usize,
}

/// The summed results of the schedules that a campaign has run so far.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    pub schedules: u64,
    pub events: u64,
    pub answered: u64,
    pub uncertain: u64,
    pub reached: Reached,
    pub violations: Vec<Report>,
    pub took: Duration,
}

impl Totals {
    pub fn per_second(&self) -> f64 {
        self.schedules as f64 / self.took.as_secs_f64().max(1e-9)
    }

    /// Returns the rare branches of the core that no schedule of the campaign has reached.
    pub fn unreached(&self) -> Vec<Branch> {
        Branch::ALL.iter().copied().filter(|branch| !self.reached.contains_key(branch)).collect()
    }

    fn add(&mut self, report: Report) {
        self.schedules += 1;
        self.events += report.events;
        self.answered += report.answered;
        self.uncertain += report.uncertain;
        report.reached.iter().for_each(|(branch, count)| *self.reached.entry(*branch).or_default() += count);
        if report.violation.is_some() {
            self.violations.push(report);
        }
    }
}

/// Runs the schedule of a seed and returns its report. A panic is caught, and reported as a violation.
pub fn run_caught(seed: u64) -> Report {
    catch_unwind(AssertUnwindSafe(|| run(seed))).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        let text = text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
        Report { violation: Some(format!("panic: {text}")), ..Report::of(seed) }
    })
}

impl Campaign {
    /// Runs the campaign and returns its totals. Each thread calls `begin` first, and `tell` is called periodically
    /// with the totals so far.
    pub fn run(self, begin: impl Fn() + Sync, mut tell: impl FnMut(&Totals)) -> Totals {
        let began = Instant::now();
        let (next, stop) = (AtomicU64::new(0), AtomicBool::new(false));
        let (sender, receiver) = mpsc::channel::<Vec<Report>>();
        let mut totals = Totals::default();
        std::thread::scope(|scope| {
            for _ in 0..self.threads.max(1) {
                let sender = sender.clone();
                let (next, stop, begin) = (&next, &stop, &begin);
                scope.spawn(move || {
                    begin();
                    loop {
                        let share = next.fetch_add(SHARE, Ordering::Relaxed);
                        if share >= self.seeds || stop.load(Ordering::Relaxed) {
                            return;
                        }
                        let seeds = share..(share + SHARE).min(self.seeds);
                        let reports = seeds
                            .map(|nth| self.from.wrapping_add(nth))
                            .filter(|seed| self.kind.is_none_or(|kind| kind == Kind::of(*seed)))
                            .map(run_caught)
                            .collect();
                        // Nobody listens any more: the campaign has ended.
                        if sender.send(reports).is_err() {
                            return;
                        }
                    }
                });
            }
            drop(sender);
            for reports in receiver {
                reports.into_iter().for_each(|report| totals.add(report));
                totals.took = began.elapsed();
                let over = self.time.is_some_and(|time| totals.took >= time);
                if over || totals.violations.len() >= self.violations_max {
                    stop.store(true, Ordering::Relaxed);
                }
                tell(&totals);
            }
        });
        totals.violations.sort_by_key(|report| report.seed);
        totals
    }
}
