//! A site's lag as its clients see it: the age of the newest time that it has of those which the [`Writers`] store.
//!
//! That includes the time for which the source takes no writes.

use std::cell::Cell;
use std::time::Duration;

use anyhow::ensure;
use redis::cmd;
use tokio::time::sleep;

use super::writers::{CLOCK_KEY, Writers};
use super::{TIMEOUT, ask};
use crate::cluster::Cluster;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until the site has every write that has been acknowledged so far.
pub(super) async fn catch_up(writers: &Writers, site: &Cluster) -> anyhow::Result<()> {
    longest_during(writers, site, async { Ok(()) }).await.map(drop)
}

/// The longest lag from now on, until the site has every write from before the end of `event`.
pub(super) async fn longest_during(
    writers: &Writers,
    site: &Cluster,
    event: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<Duration> {
    let ended_at = Cell::new(None);
    let happen = async { event.await.map(|()| ended_at.set(Some(writers.now()))) };
    let watch = async {
        let mut longest = Duration::ZERO;
        loop {
            let millis: Option<u64> = ask(site.up.resp(), cmd("GET").arg(CLOCK_KEY)).await?;
            let (held, now) = (Duration::from_millis(millis.unwrap_or(0)), writers.now());
            longest = longest.max(now.saturating_sub(held));
            if let Some(end) = ended_at.get() {
                if held > end {
                    return Ok(longest);
                }
                ensure!(now < end + TIMEOUT, "the site does not catch up: its lag is {:.1?}", now - held);
            }
            sleep(SAMPLE_INTERVAL).await;
        }
    };
    Ok(tokio::try_join!(happen, watch)?.1)
}
