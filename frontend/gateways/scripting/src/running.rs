//! The scripts that are running on threads: for BUSY, SCRIPT KILL and FUNCTION STATS.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tercet_commands::CommandError;
use tercet_common::Key;
use tokio::sync::watch;

const THRESHOLD_DEFAULT_MS: i64 = 5_000;

/// The kind of a run, displayed as the command whose KILL ends it.
#[derive(Clone, Copy, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "UPPERCASE")]
pub enum Kind {
    Script,
    Function,
}

/// A script or function that is running on a thread, as other clients see it.
pub struct Run {
    kind: Kind,
    /// The words of the command that has started the script or function.
    pub words: Vec<Bytes>,
    pub started_at: Instant,
    is_busy: AtomicBool,
    /// The keys that the script has locked. The set stays empty until the script counts as busy.
    keys: Mutex<HashSet<Key>>,
    is_doomed: AtomicBool,
    /// Tells whether the run was killed. The channel closes when the run ends.
    was_killed: watch::Receiver<bool>,
}

#[derive(smart_default::SmartDefault)]
pub struct Running {
    runs: Mutex<Vec<Arc<Run>>>,
    /// The number of runs that count as busy. Every command reads it, so it is kept outside the
    /// lock.
    busy: AtomicUsize,
    /// The time in milliseconds after which a running script counts as busy: the parameter `busy-reply-threshold`.
    /// With 0, no script counts as busy and each can be killed at once.
    #[default(THRESHOLD_DEFAULT_MS.into())]
    threshold_ms: AtomicI64,
}

impl Running {
    pub fn threshold_ms(&self) -> i64 {
        self.threshold_ms.load(Relaxed)
    }

    pub fn set_threshold_ms(&self, millis: i64) {
        self.threshold_ms.store(millis, Relaxed);
    }

    pub fn enter(self: &Arc<Self>, kind: Kind, words: Vec<Bytes>) -> Registration {
        let (killed, was_killed) = watch::channel(false);
        let (is_busy, is_doomed) = (false.into(), false.into());
        let run = Arc::new(Run {
            kind,
            words,
            started_at: Instant::now(),
            is_busy,
            keys: Mutex::default(),
            is_doomed,
            was_killed,
        });
        self.runs.lock().push(run.clone());
        Registration { running: self.clone(), run, killed }
    }

    /// Returns the BUSY error for a command if some script has computed for longer than the threshold, and
    /// `in_the_way` is true of the keys that it has locked.
    #[inline]
    pub fn busy(&self, in_the_way: impl Fn(&HashSet<Key>) -> bool) -> Option<CommandError> {
        if self.busy.load(Relaxed) == 0 {
            return None;
        }
        let is_blocking = |run: &&Arc<Run>| run.is_busy.load(Relaxed) && in_the_way(&run.keys.lock());
        let command = self.runs.lock().iter().find(is_blocking)?.kind;
        let text = format!(
            "BUSY Redis is busy running a script. You can only call {command} KILL or SHUTDOWN NOSAVE."
        );
        Some(CommandError::text(text))
    }

    pub fn oldest(&self, kind: Kind) -> Option<Arc<Run>> {
        self.runs.lock().iter().find(|run| run.kind == kind).cloned()
    }

    /// Kills the present runs of this kind once they are older than the threshold. Those that end
    /// before are left alone, as in Redis, which does not even read the command until then.
    pub async fn kill(&self, kind: Kind) -> Result<(), CommandError> {
        let runs: Vec<_> = self.runs.lock().iter().filter(|run| run.kind == kind).cloned().collect();
        let ends = runs.into_iter().map(|run| async move {
            run.is_doomed.store(true, Relaxed);
            let mut was_killed = run.was_killed.clone();
            while was_killed.changed().await.is_ok() {}
            *was_killed.borrow()
        });
        match join_all(ends).await.contains(&true) {
            true => Ok(()),
            false => Err(self
                .busy(|_| true)
                .unwrap_or(CommandError::text("NOTBUSY No scripts in execution right now."))),
        }
    }
}

/// Lists a run in [`Running`] until it is dropped.
pub struct Registration {
    running: Arc<Running>,
    run: Arc<Run>,
    killed: watch::Sender<bool>,
}

impl Registration {
    pub fn age(&self) -> Duration {
        self.run.started_at.elapsed()
    }

    /// Clears the recorded keys of this run, because the script's next attempt may lock others.
    pub fn forget_keys(&self) {
        self.run.keys.lock().clear();
    }

    /// Reports how long the run has computed, and its keys so far. Fails if it has been killed.
    pub fn check(&self, computed: Duration, locked: &[Key]) -> Result<(), CommandError> {
        let threshold = Duration::from_millis(self.running.threshold_ms.load(Relaxed).unsigned_abs());
        if self.run.is_doomed.load(Relaxed) && self.age() >= threshold {
            self.killed.send_replace(true);
            return Err(CommandError::text("ERR Script killed by user with SCRIPT KILL..."));
        }
        if threshold.is_zero() || computed < threshold {
            return Ok(());
        }
        let mut keys = self.run.keys.lock();
        let known = keys.len();
        keys.extend(locked.iter().skip(known).cloned());
        if !self.run.is_busy.swap(true, Relaxed) {
            self.running.busy.fetch_add(1, Relaxed);
            tracing::warn!(
                ?computed,
                "a script is still running; commands on its keys get BUSY until it ends or is killed"
            );
        }
        Ok(())
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.running.runs.lock().retain(|run| !Arc::ptr_eq(run, &self.run));
        if self.run.is_busy.load(Relaxed) {
            self.running.busy.fetch_sub(1, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::Database;

    use super::*;

    #[test]
    fn a_script_is_in_the_way_of_its_keys_from_the_threshold_until_its_end() {
        let (running, key) = (Arc::new(Running::default()), Key::new(Database::ZERO, "k").unwrap());
        let is_in_the_way = || running.busy(|locked| locked.contains(&key)).is_some();
        let (run, threshold) = (running.enter(Kind::Script, Vec::new()), Duration::from_secs(5));
        run.check(threshold / 2, std::slice::from_ref(&key)).unwrap();
        assert!(!is_in_the_way());
        run.check(threshold, std::slice::from_ref(&key)).unwrap();
        assert!(is_in_the_way() && running.busy(|_| false).is_none());
        drop(run);
        assert!(!is_in_the_way() && running.oldest(Kind::Script).is_none());
    }

    #[tokio::test]
    async fn a_kill_ends_only_runs_of_its_kind_and_is_answered_once_they_have_ended() {
        let running = Arc::new(Running::default());
        running.set_threshold_ms(0);
        let [script, function] = [Kind::Script, Kind::Function].map(|kind| running.enter(kind, Vec::new()));
        let mut kill = std::pin::pin!(running.kill(Kind::Script));
        assert!(futures_util::poll!(&mut kill).is_pending());
        assert!(script.check(Duration::ZERO, &[]).is_err() && function.check(Duration::ZERO, &[]).is_ok());
        drop(script);
        assert_eq!(kill.await, Ok(()));
        assert!(running.kill(Kind::Script).await.is_err());
    }
}
