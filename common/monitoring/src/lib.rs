//! What frontends and workers tell operators about themselves: metrics, symptoms, background jobs and status.

pub mod activity;
pub mod jobs;
pub mod limit;
pub mod metrics;
pub mod sample;
pub mod status;
pub mod symptom;
