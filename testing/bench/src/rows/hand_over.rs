//! The time that a waiting BLPOP takes to get a pushed element, against the time of a SET.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::connections::expect;
use super::{Bench, Report};
use crate::figure::Target;
use crate::load::work::{Command, VALUE_BYTES, Work};
use crate::sample::{self, Latency, Sample};
use crate::systems::Kind;

/// Time for a BLPOP to find the list empty and start waiting.
const SETTLE: Duration = Duration::from_millis(3);
const REPLY_DEADLINE: Duration = Duration::from_secs(10);
const HAND_OVER: [&str; 2] = ["BLPOP after LPUSH", "SET"];

impl Bench<'_> {
    pub(super) async fn hand_over(&mut self, target: Target, report: &mut Report) -> anyhow::Result<()> {
        let settings = self.settings;
        let work = Work::new(Command::Set, 1, 1, VALUE_BYTES).among(settings.keys);
        let at = self.tercet(Kind::Tercet4, work, report).await?.resp();
        for _ in 0..settings.rounds {
            hand_over(at, settings.span.warm_up).await?;
            for (name, sample) in HAND_OVER.into_iter().zip(hand_over(at, settings.span.lasting).await?) {
                report.sample(name, sample);
            }
        }
        let median = |sample: &Sample| Some(sample.latency?.p50_us as f64 / 1e3);
        let [of, to] = HAND_OVER.map(|name| report.figure(name, "ms (median)", median));
        report.ratio(&of, &to, Some(target));
        Ok(())
    }
}

/// Alternates the two measurements of [`HAND_OVER`], so that both directly follow a write.
async fn hand_over(at: SocketAddr, lasting: Duration) -> anyhow::Result<[Sample; 2]> {
    let (mut waiter, mut writer) = (TcpStream::connect(at).await?, TcpStream::connect(at).await?);
    let arrival = async |stream: &mut TcpStream, reply: &[u8]| {
        tokio::time::timeout(REPLY_DEADLINE, expect(stream, reply)).await?.map(|()| Instant::now())
    };
    let [mut pops, mut sets] = [sample::histogram(), sample::histogram()];
    let began = Instant::now();
    while began.elapsed() < lasting {
        waiter.write_all(b"BLPOP jobs 0\r\n").await?;
        tokio::time::sleep(SETTLE).await;
        writer.write_all(b"LPUSH jobs x\r\n").await?;
        let pushed = arrival(&mut writer, b":1\r\n").await?;
        let popped = arrival(&mut waiter, b"*2\r\n$4\r\njobs\r\n$1\r\nx\r\n").await?;
        writer.write_all(b"SET job x\r\n").await?;
        sample::record(&mut sets, arrival(&mut writer, b"+OK\r\n").await? - popped);
        sample::record(&mut pops, popped - pushed);
    }
    let seconds = began.elapsed().as_secs_f64();
    Ok([pops, sets].map(|seen| Sample {
        seconds,
        per_second: seen.len() as f64 / seconds,
        latency: Some(Latency::of(&seen)),
        ..Sample::default()
    }))
}
