//! A frontend's jobs as operators see them, and the words that `tercet jobs` and the page share.

use std::time::Duration;

use tercet_monitoring::jobs::{self, JobStatus};
use tercet_monitoring::metrics as m;
use tercet_scheduler::{Job, JobState, Scheduler};

/// The headings of the [`cells`].
pub const COLUMNS: [&str; 7] = ["Job", "Where", "State", "Done", "Time left", "Waits for", "Purpose"];
/// What is shown in place of an empty table.
pub const NONE: &str = "No job has work or is paused.";

/// Lists the jobs of the frontend that is called `part`.
pub fn list(scheduler: &Scheduler, part: &str) -> Vec<JobStatus> {
    let seconds = |time: Duration| time.as_secs_f64().ceil() as u64;
    let status = |state: JobState| JobStatus {
        name: state.job.name().to_owned(),
        part: part.to_owned(),
        percent_done: state.progress.map(|done| (done * 100.0) as u32),
        seconds_left: state.time_left.map(seconds),
        waits_for: state.waits_for.map(str::to_owned),
        urgent: state.is_urgent || state.paused_for.is_some() && !scheduler.is_paused(state.job),
        pause_seconds_left: state.paused_for.map(seconds),
    };
    scheduler.jobs().into_iter().map(status).collect()
}

/// Sets the gauges of a frontend's scheduler and jobs.
pub fn publish(scheduler: &Scheduler) {
    m::SCHEDULER_SHARE.gauge(&[]).set(scheduler.share().unwrap_or(0.0));
    m::SCHEDULER_TARGET.gauge(&[]).set(scheduler.target());
    let names = Job::ALL.into_iter().filter(|job| !job.runs_in_workers()).map(Job::name);
    jobs::publish(names, &list(scheduler, ""));
}

/// Returns the job of this name, or else tells the operator why it cannot be paused.
pub fn pausable(name: &str) -> Result<Job, String> {
    let reason = match Job::named(name) {
        Some(job) if job.is_pausable() => return Ok(job),
        Some(_) => {
            format!("`{name}` cannot be paused, because clients or the safety of the data depend on it")
        }
        None => "no job has this name".to_owned(),
    };
    let names = Vec::from_iter(Job::ALL.into_iter().filter(|job| job.is_pausable()).map(Job::name));
    Err(format!("{reason}; these jobs can be paused: {}", names.join(", ")))
}

/// Returns a job's row in a table with the [`COLUMNS`]. A cell that has nothing to say is `None`.
pub fn cells(job: &JobStatus) -> [Option<String>; COLUMNS.len()] {
    let state = match job.pause_seconds_left {
        Some(_) if job.urgent => "urgent, despite its pause".to_owned(),
        Some(seconds) => format!("paused for {}", rough_time(seconds)),
        None => job.state().to_owned(),
    };
    [
        Some(job.name.clone()),
        Some(job.part.clone()),
        Some(state),
        job.percent_done.map(|percent| format!("{percent}%")),
        job.seconds_left.map(rough_time),
        job.waits_for.clone(),
        Job::named(&job.name).map(|job| job.purpose().to_owned()),
    ]
}

/// Writes a time in one unit, rounded up.
pub fn rough_time(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..18_000 => format!("{} min", seconds.div_ceil(60)),
        _ => format!("{} h", seconds.div_ceil(3_600)),
    }
}

#[cfg(test)]
mod tests {
    use tercet_scheduler::Backlog;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_row_has_the_progress_and_says_whether_a_pause_holds() {
        let (scheduler, job) = (Scheduler::default(), Job::FlushedKeys);
        let row = || cells(&list(&scheduler, "f1")[0]).map(Option::unwrap_or_default)[..6].join("|");
        scheduler.report(job, 0, Backlog::of(4));
        tokio::time::advance(Duration::from_secs(2)).await;
        scheduler.report(job, 0, Backlog::of(3));
        assert_eq!(row(), "flushed-keys|f1|running|25%|6 s|");
        scheduler.pause(job, Duration::from_hours(1));
        assert_eq!(row(), "flushed-keys|f1|paused for 60 min|25%||the end of its pause");
        scheduler.report(job, 0, Backlog::urgent(1.0));
        assert_eq!(row(), "flushed-keys|f1|urgent, despite its pause|||");
    }

    #[test]
    fn a_refusal_names_the_jobs_that_can_be_paused() {
        assert_eq!(pausable("scrub"), Ok(Job::Scrub));
        for (name, reason) in [("copy", "`copy` cannot be paused"), ("scrap", "no job has this name")] {
            let error = pausable(name).unwrap_err();
            assert!(error.starts_with(reason) && error.contains("scrub"), "{error}");
        }
    }
}
