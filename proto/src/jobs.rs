//! Converts a worker's jobs to and from the wire, and limits their number and the length of their texts.

use tercet_monitoring::jobs::JobStatus;

use crate::symptom::tidy;
use crate::v1;

const JOBS_MAX: usize = 16;

pub fn to_wire(
    JobStatus { name, percent_done, seconds_left, waits_for, urgent, .. }: JobStatus,
) -> v1::WorkerJob {
    v1::WorkerJob { name, percent_done, seconds_left, waits_for, urgent }
}

/// Decodes a worker's jobs, including those whose names this release does not know.
pub fn from_wire(jobs: &[v1::WorkerJob], worker: &str) -> Vec<JobStatus> {
    let one = |job: &v1::WorkerJob| JobStatus {
        name: tidy(&job.name),
        part: worker.to_owned(),
        percent_done: job.percent_done.map(|percent| percent.min(100)),
        seconds_left: job.seconds_left,
        waits_for: job.waits_for.as_deref().map(tidy),
        urgent: job.urgent,
        pause_seconds_left: None,
    };
    jobs.iter().take(JOBS_MAX).map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workers_jobs_are_kept_within_limits() {
        let sent =
            JobStatus { name: "a\nb".into(), percent_done: Some(900), urgent: true, ..JobStatus::default() };
        let got = from_wire(&vec![to_wire(sent.clone()); 99], "w1");
        let expected = JobStatus { name: "a b".into(), part: "w1".into(), percent_done: Some(100), ..sent };
        assert_eq!(got, vec![expected; JOBS_MAX]);
    }
}
