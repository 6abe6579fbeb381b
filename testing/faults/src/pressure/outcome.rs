//! The client observations of a row, the verdict, and the line that shows both.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The observations of one or several clients.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Tally {
    /// The number of replies other than errors.
    pub(super) served: u64,
    /// The number of error replies, by their first word.
    pub(super) errors: BTreeMap<String, u64>,
    pub(super) lost_connections: u64,
    /// Describes each reply that was not the expected one.
    pub(super) wrong: Vec<String>,
    /// The longest time from sending a pipeline to its last reply.
    pub(super) longest_wait: Duration,
}

impl Tally {
    pub(super) fn error(&mut self, text: &str) {
        *self.errors.entry(text.split_whitespace().next().unwrap_or_default().to_owned()).or_default() += 1;
    }

    pub(super) fn waited(&mut self, wait: Duration) {
        self.longest_wait = self.longest_wait.max(wait);
    }

    pub(super) fn add(&mut self, other: Self) {
        self.served += other.served;
        for (word, count) in other.errors {
            *self.errors.entry(word).or_default() += count;
        }
        self.lost_connections += other.lost_connections;
        self.wrong.extend(other.wrong);
        self.waited(other.longest_wait);
    }

    pub(super) fn is_clean(&self) -> bool {
        self.errors.is_empty() && self.lost_connections == 0 && self.wrong.is_empty()
    }
}

#[derive(Default)]
pub(super) struct PressureOutcome {
    /// The observations of the load's clients. They include the bystander's failures, but not its commands and waits.
    pub(super) tally: Tally,
    /// The time under load, up to the last reply.
    pub(super) elapsed: Duration,
    pub(super) bystander_waits: Vec<Duration>,
    pub(super) kills: u64,
    pub(super) failovers: u64,
    /// New configurations that no failover accounts for.
    pub(super) ring_changes: u64,
    /// The highest peak memory of any frontend, in bytes.
    pub(super) peak_memory: u64,
    pub(super) remark: Option<String>,
    /// Why the row did not reach its end.
    pub(super) broken: Option<anyhow::Error>,
}

impl PressureOutcome {
    pub(super) fn passes(&self) -> bool {
        self.tally.is_clean()
            && self.failovers == self.kills
            && self.ring_changes == 0
            && self.broken.is_none()
    }
}

impl fmt::Display for PressureOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { tally, failovers, ring_changes, .. } = self;
        let errors: Vec<_> = tally.errors.iter().map(|(word, count)| format!("{count} {word}")).collect();
        let mut waits = self.bystander_waits.clone();
        waits.sort_unstable();
        let millis = |wait: Option<&Duration>| wait.map_or(0, Duration::as_millis);
        write!(
            f,
            "{:<6} {:>6.0} commands/s; errors {}; lost connections {}; longest wait {} ms; \
             bystander p99 {} ms, max {} ms of {}; failovers {failovers}; ring changes {ring_changes}; memory {} MiB",
            if self.passes() { "ok" } else { "FAILED" },
            tally.served as f64 / self.elapsed.as_secs_f64().max(f64::EPSILON),
            if errors.is_empty() { "0".to_owned() } else { errors.join(", ") },
            tally.lost_connections,
            tally.longest_wait.as_millis(),
            millis(waits.get(waits.len() * 99 / 100)),
            millis(waits.last()),
            waits.len(),
            self.peak_memory >> 20,
        )?;
        if self.kills > 0 {
            write!(f, "; kills {}", self.kills)?;
        }
        if let Some(first) = tally.wrong.first() {
            write!(f, "; wrong counts {}, such as {first}", tally.wrong.len())?;
        }
        if let Some(remark) = &self.remark {
            write!(f, "; {remark}")?;
        }
        self.broken.iter().try_for_each(|error| write!(f, "; broken off: {error:#}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_but_slowness_fails_a_row() {
        let flaws: [fn(&mut PressureOutcome); 6] = [
            |outcome| outcome.tally.error("UNCERTAIN perhaps"),
            |outcome| outcome.tally.lost_connections += 1,
            |outcome| outcome.tally.wrong.push("2 for 1".to_owned()),
            |outcome| outcome.failovers += 1,
            |outcome| outcome.ring_changes += 1,
            |outcome| outcome.broken = Some(anyhow::anyhow!("no standby")),
        ];
        for flaw in flaws {
            let mut outcome = PressureOutcome { kills: 3, failovers: 3, ..PressureOutcome::default() };
            outcome.tally.waited(Duration::from_secs(100));
            assert!(outcome.passes());
            flaw(&mut outcome);
            assert!(!outcome.passes(), "{outcome}");
        }
    }
}
