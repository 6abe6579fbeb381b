//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use clap::builder::PossibleValuesParser;

use crate::load::work::KEYS;
use crate::rows::{ROWS, Row, Settings, Size};
use crate::sample::Span;

#[derive(Debug, Parser)]
#[command(
    name = "tercet-bench",
    version,
    about = "Measures Tercet against the databases that people would use instead",
    long_about = "Starts Tercet and its rivals on this machine, has them do the same work in turn, again and again, and \
                  prints medians and ratios. All servers must be durable, before and after: where one is not, the run is \
                  refused.\n\nExit code 0: everything was measured as asked, whether or not targets were reached; 1: \
                  something could not be.",
    after_long_help = "\
Examples:
  cargo run --release -p tercet-bench
  cargo run --release -p tercet-bench -- --only set,get --rounds 7 --json bench.json
  cargo run --release -p tercet-bench -- --only half-peak --svg latency.svg
  cargo run --release -p tercet-bench -- --only growth-workers,growth-values,growth-clients
  cargo run --release -p tercet-bench -- --only applications --rounds 1 --seconds 60 --delay-ms 1
  cargo run --release -p tercet-bench -- --only large --workloads setbit,append --scale 10
  cargo run --release -p tercet-bench -- --only cost --baseline /usr/bin/tercet --read-lease 100ms
  cargo run --release -p tercet-bench -- --list"
)]
pub(crate) struct Args {
    /// Only these rows [default: all]
    #[arg(long, value_name = "ROW,…", value_delimiter = ',', hide_possible_values = true,
          value_parser = PossibleValuesParser::new(ROWS.iter().map(|row| row.name)))]
    pub(crate) only: Vec<String>,
    /// How often each system takes its turn
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(crate) rounds: u16,
    /// How long each measurement lasts; it is preceded by a warm-up of a quarter of that
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub(crate) seconds: u32,
    /// Keys that are stored and worked on; fewer if their values are large. Beyond a million,
    /// growth-keys tries them too
    #[arg(long, value_name = "N", default_value_t = KEYS, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) keys: u64,
    /// Only these workloads, in rows that have several [default: all]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    workloads: Vec<String>,
    /// Leave out these workloads
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    skip: Vec<String>,
    /// Leave out Redis with two replicas
    #[arg(long)]
    pub(crate) no_redis_trio: bool,
    /// Add this to the round trip to workers and to Redis's replicas, in rows that compare systems
    #[arg(long, value_name = "MS", default_value_t = 0)]
    pub(crate) delay_ms: u64,
    /// Give Tercet deadlines of 10 to 30 s, for a disk that pauses. The pauses then show as latency
    #[arg(long)]
    pub(crate) patient: bool,
    /// Size of large data and number of library jobs; at 100, the row `oversize` needs 30 GB of disk
    #[arg(long, value_name = "PERCENT", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..))]
    scale: u16,
    /// Commands per second that the open loop offers in each round [default: half of the peak]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rate: Option<u32>,
    /// The share of a core for each limited part in scale-shards and scale-workers
    #[arg(long, value_name = "PERCENT", default_value_t = 10, value_parser = clap::value_parser!(u16).range(3..=100))]
    pub(crate) quota: u16,
    /// The clusters of scale-idle, the smallest first. They run at the same time
    #[arg(
        long,
        value_name = "SHARDSxWORKERS,…",
        value_delimiter = ',',
        default_value = "2x8,4x16,8x32,16x64"
    )]
    pub(crate) sizes: Vec<Size>,
    /// How long the scale rows wait at most for a new cluster to compare its partitions
    #[arg(long, value_name = "SECONDS", default_value_t = 400)]
    pub(crate) settle: u64,
    /// Also write the results to this file
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Draw throughput and latency against load there; needs the row half-peak
    #[arg(long, value_name = "FILE")]
    pub(crate) svg: Option<PathBuf>,
    /// Where servers keep their data, which must be a disk except for scale-idle [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Where the vector rows keep embeddings and Python libraries [default: testing/bench/search/data]
    #[arg(long, value_name = "DIR")]
    pub(crate) search_dir: Option<PathBuf>,
    /// The program under test [default: the one of this workspace, built first if cargo runs this]
    #[arg(long, value_name = "FILE", env = "TERCET_BIN")]
    pub(crate) tercet: Option<PathBuf>,
    /// Another build, which the rows applications, cost, loops and counts measure too
    #[arg(long, value_name = "FILE")]
    pub(crate) baseline: Option<PathBuf>,
    /// A third build, for the rows applications, cost and loops
    #[arg(long, value_name = "FILE")]
    pub(crate) variant: Option<PathBuf>,
    /// In the rows cost and loops, a cluster counts as idle once it has been quiet for this long. Less than
    /// the default, a worker's maintenance interval, may miss some of the work that trails a load
    #[arg(long, value_name = "SECONDS", default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=60))]
    pub(crate) quiet_for: u16,
    /// Keep the callgrind files of the row counts there
    #[arg(long, value_name = "DIR")]
    pub(crate) profiles: Option<PathBuf>,
    /// The rows applications, cost and loops also measure the program with this setting, such as 100ms
    #[arg(long, value_name = "DURATION")]
    pub(crate) read_lease: Option<String>,
    /// Directory with PostgreSQL's programs [default: the newest of /usr/lib/postgresql, else the
    /// one of pg_config]
    #[arg(long, value_name = "DIR", env = "TERCET_POSTGRES_BIN")]
    pub(crate) postgres_bin: Option<PathBuf>,
    /// Show the rows
    #[arg(long)]
    pub(crate) list: bool,
}

impl Args {
    /// The rows that are wanted, in the order of the table.
    pub(crate) fn rows(&self) -> Vec<&'static Row> {
        let wanted = |row: &&Row| self.only.is_empty() || self.only.iter().any(|name| name == row.name);
        ROWS.iter().filter(wanted).collect()
    }

    pub(crate) fn wants(&self, workload: &str) -> bool {
        let is_in = |names: &[String]| names.iter().any(|name| name == workload);
        (self.workloads.is_empty() || is_in(&self.workloads)) && !is_in(&self.skip)
    }

    pub(crate) fn settings(&self) -> Settings {
        let lasting = Duration::from_secs(self.seconds.into());
        // pgbench knows whole seconds only.
        let warm_up = Duration::from_secs(u64::from(self.seconds).div_ceil(4));
        Settings {
            rounds: self.rounds.into(),
            span: Span { warm_up, lasting },
            keys: self.keys,
            scale: f64::from(self.scale) / 100.0,
            rate: self.rate.map(f64::from),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn parse(line: &str) -> Result<Args, clap::Error> {
        Args::try_parse_from(std::iter::once("tercet-bench").chain(line.split_whitespace()))
    }

    #[test]
    fn the_definitions_are_sound() {
        Args::command().debug_assert();
    }

    #[test]
    fn rows_are_chosen_by_name() {
        assert_eq!(parse("").unwrap().rows().len(), ROWS.len());
        let args = parse("--only set,add --seconds 2 --rounds 3 --rate 500").unwrap();
        let names: Vec<_> = args.rows().iter().map(|row| row.name).collect();
        assert_eq!(names, ["add", "set"]);
        let settings = args.settings();
        let span = Span { warm_up: Duration::from_secs(1), lasting: Duration::from_secs(2) };
        assert_eq!(settings.span, span);
        assert_eq!((settings.rounds, settings.rate), (3, Some(500.0)));
    }

    #[test]
    fn nonsense_is_refused() {
        for line in [
            "--only flood",
            "--seconds 0",
            "--rounds 0",
            "--keys 0",
            "--rate 0",
            "--rate x",
            "--sizes 4",
            "--sizes 17x4",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
