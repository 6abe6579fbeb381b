//! The last minute of traffic.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Html, grouped, html};
use crate::App;

const INTERVAL: Duration = Duration::from_secs(1);
const SAMPLES: usize = 60;
const TITLES: [&str; 3] = ["Redis commands", "HTTP requests", "Error replies"];

/// Events per second in the order of [`TITLES`], the newest sample first.
#[derive(Default)]
pub(crate) struct Rates(Mutex<VecDeque<[u64; 3]>>);

/// Never returns.
pub(crate) async fn keep_sampling(app: &App) {
    let totals = || {
        let (resp, rest) = (&app.gateway.stats, &app.requests);
        let [commands, requests, errors, failed] =
            [&resp.processed, &rest.answered, &resp.errors, &rest.failed].map(|n| n.load(Ordering::Relaxed));
        [commands, requests, errors + failed]
    };
    loop {
        let (before, started) = (totals(), Instant::now());
        tokio::time::sleep(INTERVAL).await;
        let (after, seconds) = (totals(), started.elapsed().as_secs_f64());
        let rate = |i: usize| (after[i].saturating_sub(before[i]) as f64 / seconds).round() as u64;
        let mut samples = app.rates.0.lock();
        samples.push_front(std::array::from_fn(rate));
        samples.truncate(SAMPLES);
    }
}

impl Rates {
    pub(super) fn render(&self, out: &mut Html) {
        let samples = self.0.lock().clone();
        for (series, title) in TITLES.into_iter().enumerate() {
            let rates = || samples.iter().map(|sample| sample[series]);
            let (latest, peak) = (rates().next().unwrap_or(0), rates().max().unwrap_or(0));
            html!(out, "<div class='card'><h2>{}</h2><b>{}/s</b>", title, grouped(latest));
            html!(out, "<svg viewBox='1 0 {} 100' preserveAspectRatio='none' aria-hidden='true'>", SAMPLES);
            html!(out, "<polyline points='");
            for (age, rate) in rates().enumerate() {
                html!(out, "{},{} ", SAMPLES - age, 100 - rate * 100 / peak.max(1));
            }
            html!(out, "'/></svg><small>1 min peak {}/s</small></div>", grouped(peak));
        }
    }
}
