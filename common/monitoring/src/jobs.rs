//! What operators are told about the jobs of the frontends' and the workers' schedulers.

use serde::{Deserialize, Serialize};

use crate::metrics as m;

/// One job in one process, which has work or is paused.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JobStatus {
    pub name: String,
    /// The frontend or worker that runs the job.
    pub part: String,
    /// `None` for work that has no end.
    pub percent_done: Option<u32>,
    pub seconds_left: Option<u64>,
    /// What holds the job up, in words that follow "waits for".
    pub waits_for: Option<String>,
    /// Whether the job is so far behind that it takes more time than the clients leave, or ignores its pause.
    pub urgent: bool,
    /// The rest of the pause that an operator has ordered.
    pub pause_seconds_left: Option<u64>,
}

impl JobStatus {
    /// Describes the job in one word.
    pub fn state(&self) -> &'static str {
        match self {
            Self { urgent: true, .. } => "urgent",
            Self { pause_seconds_left: Some(_), .. } => "paused",
            Self { waits_for: Some(_), .. } => "waiting",
            _ => "running",
        }
    }
}

/// Sets the gauges of the jobs with these names. Those that are not `listed` are idle.
pub fn publish<'a>(names: impl Iterator<Item = &'a str>, listed: &[JobStatus]) {
    for name in names {
        let job = listed.iter().find(|job| job.name == name);
        for state in ["running", "waiting", "urgent", "paused"] {
            m::JOB_STATE.gauge(&[name, state]).set(f64::from(job.is_some_and(|job| job.state() == state)));
        }
        m::JOB_PROGRESS
            .gauge(&[name])
            .set(f64::from(job.and_then(|job| job.percent_done).unwrap_or(0)) / 100.0);
        m::JOB_TIME_LEFT.gauge(&[name]).set(job.and_then(|job| job.seconds_left).unwrap_or(0) as f64);
    }
}
