//! The scheduler gives background and bulk work the time that interactive commands leave. The rules are in
//! `docs/protocol/scheduling.md`.
//!
//! ```text
//! delay of interactive commands ─▶ share ─▶ window of each job ─▶ when its next step begins, and how large it is
//!                                    │              ▲
//!                                    ▼              └─ the job's urgency
//!                       the workers' schedulers
//! ```
//!
//! A job asks for a [`Step`] before each short piece of work, and never paces itself. This file is the shell around
//! the pure `core`: it adds the clock, the lock and the waiting. It has no task of its own.

mod core;
mod job;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use self::core::{Access, Answers, Core, INTERVAL};
pub use self::core::{Backlog, JobState};
pub use self::job::Job;

/// A handle to the scheduler of a frontend or a worker. Cheap to clone.
#[derive(Clone)]
pub struct Scheduler(Arc<Shared>);

struct Shared {
    origin: Instant,
    /// The core, and the end of its present interval.
    core: Mutex<(Core, Duration)>,
    /// Indexed by [`Access`].
    tallies: [Tally; Access::ALL.len()],
    /// Indexed by [`Job`].
    queues: [Queue; Job::ALL.len()],
}

/// The present interval's [`Answers`] of one [`Access`], and its target in microseconds. Commands use these without a
/// lock.
#[derive(Default)]
struct Tally {
    all: AtomicU64,
    late: AtomicU64,
    slow: AtomicU64,
    target_us: AtomicU64,
}

impl Tally {
    #[inline]
    fn add(&self, delay: Duration) {
        self.all.fetch_add(1, Ordering::Relaxed);
        let target = Duration::from_micros(self.target_us.load(Ordering::Relaxed));
        if delay > target / 2 {
            self.slow.fetch_add(1, Ordering::Relaxed);
            self.late.fetch_add(u64::from(delay > target), Ordering::Relaxed);
        }
    }

    fn take(&self) -> Answers {
        let [all, late, slow] =
            [&self.all, &self.late, &self.slow].map(|count| count.swap(0, Ordering::Relaxed));
        Answers { all, late, slow }
    }
}

impl Shared {
    fn publish_targets(&self, core: &Core) {
        for (access, tally) in Access::ALL.into_iter().zip(&self.tallies) {
            tally.target_us.store(core.share.target(access).as_micros() as u64, Ordering::Relaxed);
        }
    }
}

/// The steps of one job that wait.
#[derive(Default)]
struct Queue {
    /// Held by the step that is next. The lock is fair, so steps begin in the order of their arrival.
    front: tokio::sync::Mutex<()>,
    step_ended: Notify,
}

/// The permission for one short piece of a job's work, which lasts until this is dropped.
pub struct Step {
    scheduler: Scheduler,
    job: Job,
    began: Duration,
    size: f64,
}

impl Step {
    /// Returns how many keys, rows or bytes the step should take on, from 1 up to `most`.
    pub fn size(&self, most: usize) -> usize {
        (most as f64 * self.size).ceil() as usize
    }

    /// Whether the step has had its time, so that further work belongs to the next one.
    pub fn is_over(&self) -> bool {
        self.scheduler.0.origin.elapsed() >= self.began + self.job.step_time()
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        self.scheduler.with(|core, now| core.end(self.job, self.began, now));
        self.scheduler.0.queues[self.job as usize].step_ended.notify_one();
    }
}

impl Default for Scheduler {
    fn default() -> Self {
        let (core, tallies, queues) = Default::default();
        let shared = Shared { origin: Instant::now(), core, tallies, queues };
        shared.publish_targets(&shared.core.lock().0);
        Self(Arc::new(shared))
    }
}

impl Scheduler {
    /// Runs `event` on the core with the present time, after ending the interval if that is due.
    fn with<T>(&self, event: impl FnOnce(&mut Core, Duration) -> T) -> T {
        let (core, interval_end) = &mut *self.0.core.lock();
        let now = self.0.origin.elapsed();
        if now >= *interval_end {
            *interval_end = now + INTERVAL;
            core.end_interval(self.0.tallies.each_ref().map(Tally::take), now);
            self.0.publish_targets(core);
        }
        event(core, now)
    }

    /// Records the delay of an interactive command that may write.
    #[inline]
    pub fn answered(&self, delay: Duration) {
        self.0.tallies[Access::Write as usize].add(delay);
    }

    /// Records the delay of an interactive command that only reads. Reads have a target of their own.
    #[inline]
    pub fn answered_read(&self, delay: Duration) {
        self.0.tallies[Access::Read as usize].add(delay);
    }

    /// The delay within which the scheduler tries to keep interactive commands. If the targets for reads and writes
    /// differ, it is the higher one.
    pub fn target(&self) -> Duration {
        self.with(|core, now| core.share.highest_target(now))
    }

    /// Returns the share that all jobs' windows follow, or `None` while there are no interactive clients.
    pub fn share(&self) -> Option<f64> {
        self.with(|core, now| core.share.get(now))
    }

    /// Lets a worker's scheduler follow the [share](Self::share) of a frontend, since only that sees the clients.
    pub fn follow(&self, share: f64) {
        self.with(|core, now| core.share.follow(share, now));
    }

    /// Waits until the job may take its next step. Cancel-safe.
    ///
    /// The caller should hold nothing that a client could need, and must keep polling, since the job's later steps wait
    /// behind this one. A pause does not hold a step up: see [`Self::is_paused`].
    pub async fn step(&self, job: Job) -> Step {
        let queue = &self.0.queues[job as usize];
        let _front = queue.front.lock().await;
        loop {
            match self.with(|core, now| core.begin(job, now).map(|size| (size, now))) {
                Ok((size, began)) => return Step { scheduler: self.clone(), job, began, size },
                Err(until) => _ = timeout_at(self.0.origin + until, queue.step_ended.notified()).await,
            }
        }
    }

    /// Waits for the next step of a job that walks through a shard, and can stop before any step. It
    /// [reports](Self::report) the job's `backlog`, also throughout a pause.
    pub async fn next_step(&self, job: Job, shard: u16, backlog: impl Fn() -> Backlog) -> Step {
        loop {
            self.report(job, shard, backlog());
            if !self.is_paused(job) {
                return self.step(job).await;
            }
            sleep(INTERVAL).await;
        }
    }

    /// Returns the mean number of steps that the job may have under way, or `None` if there is no limit. This is for
    /// jobs that have a queue of their own, and so take no [`Step`].
    pub fn window(&self, job: Job) -> Option<f64> {
        self.with(|core, now| core.window(job, now))
    }

    /// Notes that work waits in such a job's queue, because of its [window](Self::window).
    pub fn note_wait(&self, job: Job) {
        self.with(|core, now| core.note_wait(job, now));
    }

    /// Records what the job has left to do in a shard, which is named by its first partition. A report holds for a few
    /// seconds.
    pub fn report(&self, job: Job, shard: u16, backlog: Backlog) {
        self.with(|core, now| core.report(job, shard, backlog, now));
    }

    /// Pauses a [pausable](Job::is_pausable) job for this long, in place of any earlier pause. Zero resumes it.
    pub fn pause(&self, job: Job, duration: Duration) {
        self.with(|core, now| core.pause(job, now.saturating_add(duration)));
    }

    /// Whether the job should stop at the next point at which it holds nothing.
    pub fn is_paused(&self, job: Job) -> bool {
        self.with(|core, now| core.is_paused(job, now))
    }

    /// Lists the jobs that have work or are paused.
    pub fn jobs(&self) -> Vec<JobState> {
        self.with(|core, now| Job::ALL.into_iter().filter_map(|job| core.state(job, now)).collect())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn a_step_waits_for_its_own_job_only_and_a_cancelled_wait_blocks_nothing() {
        let (scheduler, began) = (Scheduler::default(), Instant::now());
        scheduler.answered(MS);
        let first = scheduler.step(Job::Copy).await;
        assert!(scheduler.step(Job::Copy).now_or_never().is_none());
        assert!(scheduler.step(Job::Expiry).now_or_never().is_some());
        tokio::join!(scheduler.step(Job::Copy), sleep(10 * MS).map(|()| drop(first)));
        assert_eq!(began.elapsed(), 10 * MS);
    }

    #[tokio::test(start_paused = true)]
    async fn a_paused_walk_goes_on_when_the_pause_is_over_or_the_walk_becomes_urgent() {
        for (urgent_after, expected) in [(90, 60), (20, 20)] {
            let (scheduler, began) = (Scheduler::default(), Instant::now());
            scheduler.pause(Job::FlushedKeys, Duration::from_mins(1));
            let backlog = || Backlog::urgent(f64::from(began.elapsed().as_secs() >= urgent_after));
            scheduler.next_step(Job::FlushedKeys, 0, backlog).await;
            assert_eq!(began.elapsed().as_secs(), expected);
        }
    }
}
