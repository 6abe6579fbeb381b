//! What a Redis follower costs applications, and how far a second Tercet lags behind.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;

use super::{Bench, CLIENTS, Report, WORKERS};
use crate::figure::{Spread, Target};
use crate::load;
use crate::load::open::{self, Offer};
use crate::load::work::{Command, VALUE_BYTES, Work};
use crate::systems::Kind;
use crate::systems::tercet::{Tercet, until};

const CATCH_UP_DEADLINE: Duration = Duration::from_mins(2);
const CAUGHT_UP_MS: u32 = 1_000;
const POLL: Duration = Duration::from_millis(100);

impl Bench<'_> {
    pub(super) async fn followers(&mut self, target: Target, report: &mut Report) -> anyhow::Result<()> {
        Box::pin(self.applications(&[Kind::Followed, Kind::Tercet4], [target; 2], report)).await?;
        if self.args.wants("lag") {
            Box::pin(self.follower_lag(report)).await?;
        }
        Ok(())
    }

    async fn follower_lag(&self, report: &mut Report) -> anyhow::Result<()> {
        const NAME: &str = "lag: SET at half of the peak";
        let work = Work::new(Command::Set, CLIENTS, 1, VALUE_BYTES).among(self.settings.keys);
        let mut source = Tercet::start(self.place, WORKERS).await?;
        source.fill(work).await?;
        let peak = source.measure(work, self.settings.span).await?;
        let rate = self.settings.rate.unwrap_or(peak.per_second / 2.0);
        report.sample("peak", peak);
        let mut second = Tercet::start(self.place, WORKERS).await?;
        let (url, at) = (format!("redis://{}", source.resp()), second.resp());
        let mut import = self.place.tercet.command(&["import", url.as_str(), "--follow"]);
        let mut import = import.arg(format!("--resp={at}")).stdout(Stdio::null()).spawn()?;
        for _ in 0..self.settings.rounds {
            until(CATCH_UP_DEADLINE, "the second cluster catches up", async || {
                Ok(match lag_ms(at).await? {
                    Some(0..CAUGHT_UP_MS) => Ok(()),
                    Some(lag) => Err(format!("it is {lag} ms behind")),
                    None => Err("it has no snapshot".to_owned()),
                })
            })
            .await?;
            let mut lags = Vec::new();
            let series = tokio::select! {
                series = open::measure(source.resp(), work, Offer { rate, span: self.settings.span }) => series?,
                Err(error) = record_lags(at, &mut lags) => return Err(error),
            };
            let lag = Spread::of(&lags).context("the second cluster did not answer")?;
            report.add(NAME, "1/s", series.whole.per_second);
            report.add(NAME, "lag ms (median)", lag.median);
            report.add(NAME, "lag ms (longest)", lag.max);
            report.sample(NAME, series.whole);
        }
        import.kill().await?;
        second.end().await?;
        source.end().await
    }
}

/// Returns only if it fails.
async fn record_lags(at: SocketAddr, lags: &mut Vec<f64>) -> anyhow::Result<()> {
    loop {
        tokio::time::sleep(POLL).await;
        lags.push(f64::from(lag_ms(at).await?.context("the second cluster has stopped following")?));
    }
}

/// Returns how far the follower at this address lags behind its source, in milliseconds, or `None` until its first
/// snapshot is complete.
async fn lag_ms(at: SocketAddr) -> anyhow::Result<Option<u32>> {
    Ok(load::info(at, "replication", "tercet_source_lag_ms").await?.and_then(|lag| lag.parse().ok()))
}
