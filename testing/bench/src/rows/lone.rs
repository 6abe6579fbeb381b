//! The processor time of a command that comes alone and of one in a pipeline, in `tercet serve` and in one Redis.

use super::{Bench, CLIENTS, Report};
use crate::load;
use crate::load::work::Work;
use crate::systems::Kind;

const KEYS: u64 = 1_000;
/// The number of commands in each pipeline of [`COMMANDS`].
const PIPELINE: f64 = 16.0;
const SETUP: &str = "*8 SET string:{i} {v}; *8 RPUSH queue:{i} {v}; *8 HSET hash:{i} n 0";
/// The name of each workload, its commands sent alone, and the same in a pipeline. PING shows the cost of the socket.
const COMMANDS: [(&str, &str, &str); 6] = [
    ("ping", "PING", "*16 PING"),
    ("get", "GET string:{r}", "*16 GET string:{r}"),
    ("set", "SET string:{r} {v}", "*16 SET string:{r} {v}"),
    ("hincrby", "HINCRBY hash:{r} n 1", "*16 HINCRBY hash:{r} n 1"),
    ("queue", "RPUSH queue:{k} {v} | LPOP queue:{k}", "*8 RPUSH queue:{i} {v}; *8 LPOP queue:{i}"),
    (
        "script",
        r#"EVALSHA "return redis.call('HINCRBY', KEYS[1], 'n', 1)" 1 hash:{r}"#,
        r#"*16 EVALSHA "return redis.call('HINCRBY', KEYS[1], 'n', 1)" 1 hash:{r}"#,
    ),
];
const SYSTEMS: [Kind; 2] = [Kind::Serve, Kind::Redis];
const UNIT: &str = "µs a command";
/// The number of measurements in a round.
pub(super) const MEASUREMENTS: usize = 2 * COMMANDS.len() * SYSTEMS.len();

impl Bench<'_> {
    pub(super) async fn lone(&mut self, report: &mut Report) -> anyhow::Result<()> {
        report.wide = true;
        for kind in SYSTEMS {
            if !self.have(kind, report).await? {
                return Ok(());
            }
            load::fill(self.running[&kind].resp(), Work::template(SETUP, KEYS)).await?;
        }
        for (workload, alone, pipelined) in COMMANDS.into_iter().filter(|(name, ..)| self.args.wants(name)) {
            let round_trips = alone.split('|').count() as f64;
            for (manner, template, commands) in
                [("alone", alone, round_trips), ("in pipelines", pipelined, PIPELINE)]
            {
                let names = SYSTEMS.map(|kind| format!("{}: {workload} {manner}", kind.name()));
                let work = Work { clients: CLIENTS, ..Work::template(template, KEYS) };
                for (name, kind) in (0..self.settings.rounds).flat_map(|_| names.iter().zip(SYSTEMS)) {
                    let (system, span) = (&self.running[&kind], self.settings.span);
                    let pids = system.pids().await?;
                    let (sample, [before, after]) =
                        load::watch(system.resp(), work, span, async || pids.cpu()).await?;
                    let per_second = sample.per_second * commands;
                    report.add(name, "1/s", per_second);
                    report.add(
                        name,
                        UNIT,
                        after.since(before).frontend.as_secs_f64() * 1e6 / (per_second * sample.seconds),
                    );
                    report.sample(name, sample);
                }
                report.compare(&names[0], &names[1], UNIT, None);
            }
        }
        Ok(())
    }
}
