//! A cluster whose frontend and workers run under callgrind, which counts what they do.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures_util::future::try_join_all;
use tercet_harness::up::{self, Part, Up};

use super::Place;
use super::command::{command, finish};
use super::tercet::Tercet;

pub(crate) const PROGRAM: &str = "valgrind";
const FLAGS: &[&str] = &[
    "--quiet",
    "--tool=callgrind",
    "--instr-atstart=no",
    "--collect-systime=yes",
    "--compress-strings=no",
    "--trace-children=yes",
    "--trace-children-skip=*/postgres,*/initdb,*/pg_*,*/cp",
];
/// The settings of a cluster under callgrind. Its parts run many times slower, so the timeouts are long enough that
/// this causes no retries.
const SETTINGS: [(&str, &str); 6] = [
    ("TERCET_THREADS", "1"),
    ("TERCET_WRITERS", "1"),
    ("TERCET_HEDGE_AFTER", "500ms"),
    ("TERCET_REPLICA_TIMEOUT", "1s"),
    ("TERCET_REQUEST_TIMEOUT", "20s"),
    ("TERCET_HEARTBEAT_TIMEOUT", "30s"),
];
/// How long to wait for a new frontend's first check of the replicas. With [`SETTINGS`], the frontend first waits 24 s
/// for earlier puts.
const FIRST_CHECK: Duration = Duration::from_secs(40);
const DEADLINE: Duration = Duration::from_secs(60);
/// mimalloc's entry points. Unlike Rust's own, they are never inlined.
const ALLOCATORS: [&str; 5] =
    ["mi_malloc", "mi_realloc", "mi_malloc_aligned", "mi_zalloc_aligned", "mi_realloc_aligned"];

pub(crate) const ROLES: [&str; 2] = ["frontend", "worker"];
pub(crate) const UNITS: [&str; 3] = ["instructions", "allocations", "system calls"];

pub(crate) struct Counts {
    /// The counted totals, indexed by [`ROLES`] and then by [`UNITS`].
    pub(crate) sums: [[f64; 3]; 2],
    pub(crate) seconds: f64,
}

pub(crate) struct Callgrind {
    /// The cluster under callgrind, whose `/metrics` must not be read. The process metrics look at the vDSO, which
    /// valgrind 3.19 unmaps, so the part would crash.
    pub(crate) tercet: Tercet,
    parts: Vec<Part>,
    /// Holds the profiles, and the pipes through which valgrind takes requests.
    dir: tempfile::TempDir,
    dumps: u32,
}

impl Callgrind {
    /// Starts three workers, so that each takes part in every write. Instrumentation is off at first.
    pub(crate) async fn start(place: &Place) -> anyhow::Result<Self> {
        let (dir, data) = (tempfile::tempdir()?, up::directory(&place.dir)?);
        let mut run = command(PROGRAM).into_std();
        run.envs(SETTINGS).args(FLAGS).arg(pipes(dir.path()));
        run.arg(format!("--callgrind-out-file={}/%p", dir.path().display()));
        run.arg(place.tercet.path()).args(["up", "--workers=3", "--resp=127.0.0.1:0", "--rest=127.0.0.1:0"]);
        run.arg("--postgres-bin").arg(place.postgres.canonicalize()?).arg("--data-dir").arg(data.path());
        let mut up = Up::of_command(&place.tercet, run).await?;
        up.own_dir = Some(data);
        let mut parts = up.parts().await?;
        parts.retain(|part| ROLES.contains(&part.kind.as_str()));
        let tercet = Tercet::of(up, place).await?;
        // Only the metrics would tell when it is over.
        tokio::time::sleep(FIRST_CHECK).await;
        Ok(Self { tercet, parts, dir, dumps: 0 })
    }

    pub(crate) async fn instrument(&self) -> anyhow::Result<()> {
        self.request(&["instrumentation", "on"]).await
    }

    /// Counts during `action`. With `keep`, each part's profile is copied there, with its id as the extension.
    pub(crate) async fn count(
        &mut self,
        keep: Option<&Path>,
        action: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<Counts> {
        // A dump resets all counters, whereas `zero` leaves some of the earlier costs.
        self.request(&["dump"]).await?;
        let begun = Instant::now();
        action.await?;
        let mut counts = Counts { sums: [[0.0; 3]; 2], seconds: begun.elapsed().as_secs_f64() };
        self.request(&["dump"]).await?;
        self.dumps += 2;
        for (role, sums) in ROLES.into_iter().zip(&mut counts.sums) {
            for part in self.parts.iter().filter(|part| part.kind == role) {
                let file = self.dir.path().join(format!("{}.{}", pid(part)?, self.dumps));
                let totals = totals(&std::fs::read_to_string(&file)?).context("a profile is malformed")?;
                sums.iter_mut().zip(totals).for_each(|(sum, total)| *sum += total);
                if let Some(keep) = keep {
                    std::fs::copy(&file, keep.with_extension(&part.id))?;
                }
            }
        }
        Ok(counts)
    }

    async fn request(&self, words: &[&str]) -> anyhow::Result<()> {
        let requests = self.parts.iter().map(|part| async move {
            let mut vgdb = command("vgdb");
            vgdb.arg(pipes(self.dir.path())).arg(format!("--pid={}", pid(part)?)).args(words);
            finish(&mut vgdb, DEADLINE).await
        });
        try_join_all(requests).await.map(drop)
    }
}

fn pipes(dir: &Path) -> String {
    format!("--vgdb-prefix={}/vgdb", dir.display())
}

fn pid(part: &Part) -> anyhow::Result<i32> {
    part.pid.with_context(|| format!("{} has ended", part.id))
}

/// Returns a callgrind profile's instructions, allocations and system calls, in the order of [`UNITS`].
fn totals(profile: &str) -> Option<[f64; 3]> {
    let allocations = calls(profile, |callee| ALLOCATORS.contains(&callee))?;
    // These are system calls only under valgrind.
    let clock_readings = calls(profile, |callee| callee.starts_with("clock_gettime"))?;
    let mut events = profile.lines().find_map(|line| line.strip_prefix("totals:"))?.split_whitespace();
    // Trailing zeros are left out.
    let mut event = || events.next().unwrap_or("0").parse::<f64>().ok();
    Some([event()?, allocations, event()? - clock_readings])
}

fn calls(profile: &str, is_counted: fn(&str) -> bool) -> Option<f64> {
    let mut sum = 0.0;
    for (line, next) in profile.lines().zip(profile.lines().skip(1)) {
        if line.strip_prefix("cfn=").is_some_and(is_counted) {
            sum += next.strip_prefix("calls=")?.split(' ').next()?.parse::<f64>().ok()?;
        }
    }
    Some(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_gives_instructions_allocations_and_system_calls() {
        let calls = "fn=a\ncfn=mi_malloc_aligned\ncalls=3 0\n0 60\ncfn=clock_gettime@@GLIBC_2.17\ncalls=9 0\n0 90\n\
                     fn=b\ncfn=mi_realloc_aligned\ncalls=2 0\n0 80\n";
        assert_eq!(totals(&format!("{calls}totals: 700 13 12\n")), Some([700.0, 5.0, 4.0]));
        assert_eq!(totals("totals: 700\n"), Some([700.0, 0.0, 0.0]));
        assert_eq!(totals(calls), None);
    }
}
