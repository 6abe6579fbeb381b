//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Parser, ValueEnum};

use crate::rows::{ROWS, Row, Settings};
use crate::sample::Span;
use crate::systems::Kind;

/// A system that the lasting rows can measure beside one Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Setup {
    /// `tercet up` with its defaults
    Defaults,
    /// The defaults, and an archive
    Archive,
    /// Three workers, three frontends, an archive, and TLS between the parts
    Production,
    /// `tercet serve` on a PostgreSQL with default settings
    Serve,
    /// The same, with clients that use REST
    ServeRest,
    /// One Kvrocks that syncs every write
    Kvrocks,
    /// BullMQ's own backend on a PostgreSQL with default settings, in the rows bullmq and jobs
    Postgres,
    /// Redis with two replicas, whose clients wait for two disks with WAITAOF. It needs Redis 7.2 or later
    RedisTrio,
}

impl Setup {
    fn kind(self) -> Kind {
        match self {
            Self::Defaults => Kind::Tercet4,
            Self::Archive => Kind::Archiving,
            Self::Production => Kind::Production,
            Self::Serve => Kind::Serve,
            Self::ServeRest => Kind::ServeRest,
            Self::Kvrocks => Kind::Kvrocks,
            Self::Postgres => Kind::Postgres,
            Self::RedisTrio => Kind::RedisTrio,
        }
    }
}

/// A size of the data in the row `many`, before `--scale` is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Size {
    /// One million keys
    Small,
    /// Ten million keys
    Large,
}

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
  cargo run --release -p tercet-bench -- --only sessions,cache --seconds 600 --timeline timeline.csv
  cargo run --release -p tercet-bench -- --only load,ycsb-b --setups production --keys 10000000
  cargo run --release -p tercet-bench -- --only load,even,ycsb-a,counters,queues,sessions --setups defaults,redis-trio
  cargo run --release -p tercet-bench -- --only even,ycsb-a,counters,queues,sessions --setups serve,kvrocks --sync-ms 1
  cargo run --release -p tercet-bench -- --only jobs,neighbour --setups serve,postgres --sync-ms 1
  cargo run --release -p tercet-bench -- --only cache-database --seconds 3
  cargo run --release -p tercet-bench -- --only cost --seconds 1200 --keys 100000
  cargo run --release -p tercet-bench -- --only many --sizes small --skip restore
  cargo run --release -p tercet-bench -- --only many --sizes small --setups archive --workloads backup,bulk,flush,replacement
  cargo run --release -p tercet-bench -- --only soak --seconds 5400 --keys 100000 --timeline soak.csv
  cargo run --release -p tercet-bench -- --only applications --delay-ms 1 --json bench.json
  cargo run --release -p tercet-bench -- --list"
)]
pub(crate) struct Args {
    /// Only these rows [default: the lasting rows, from load to jobs]
    #[arg(long, value_name = "ROW,…", value_delimiter = ',', hide_possible_values = true,
          value_parser = PossibleValuesParser::new(ROWS.iter().map(|row| row.name)))]
    pub(crate) only: Vec<String>,
    /// How often each system takes its turn
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(crate) rounds: u16,
    /// How long each measurement lasts. Most rows, but not the lasting ones, warm up for a quarter of that first
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..=86_400))]
    pub(crate) seconds: u32,
    /// Keys that are stored and worked on
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) keys: u64,
    /// The setups that the lasting rows measure. The row many takes the first cluster of Tercet
    #[arg(long, value_name = "SETUP,…", value_delimiter = ',', default_value = "defaults,production")]
    setups: Vec<Setup>,
    /// The sizes that the row many measures
    #[arg(long, value_name = "SIZE,…", value_delimiter = ',', default_value = "small,large")]
    pub(crate) sizes: Vec<Size>,
    /// Only these workloads, in rows that have several. The row many has disk, rates, dbsize, nothing,
    /// backup, bulk, flush, failover, restart, replacement and restore. The row cache-database has 100B and
    /// 50kB [default: all]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    workloads: Vec<String>,
    /// Leave out these workloads
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    skip: Vec<String>,
    /// Leave the single Redis out of the lasting rows
    #[arg(long)]
    no_redis: bool,
    /// Leave Redis with two replicas out of the row applications
    #[arg(long)]
    pub(crate) no_redis_trio: bool,
    /// Add this to the round trip to workers, to the database of tercet serve and to Redis's replicas, in rows that compare systems
    #[arg(long, value_name = "MS", default_value_t = 0)]
    pub(crate) delay_ms: u64,
    /// Add this to every sync of every store, as on a cloud's block storage. It needs a C compiler
    #[arg(long, value_name = "MS", default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=1000))]
    pub(crate) sync_ms: u64,
    /// The threads of Kvrocks. Each waits for its own write's sync, so it does best with about one for each client
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub(crate) kvrocks_threads: u16,
    /// Give Tercet deadlines of 10 to 30 s, for a disk that pauses. The pauses then show as latency
    #[arg(long)]
    pub(crate) patient: bool,
    /// Scales the data of the rows many and neighbour and of the search rows, the limit in cache-database, and the number of library jobs
    #[arg(long, value_name = "PERCENT", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..))]
    scale: u16,
    /// Commands per second in the rows paced [default: 2000], many and soak [default: 1000], and
    /// followers [default: half of the peak]; jobs and sessions per second in cost [default: 1000 a minute]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rate: Option<u32>,
    /// How long the transaction of the row outbox-open stays open before the measurement. Meanwhile 200 jobs a
    /// second pass, or as many as --rate says
    #[arg(long, value_name = "SECONDS", default_value_t = 600, value_parser = clap::value_parser!(u32).range(1..=86_400))]
    pub(crate) open_seconds: u32,
    /// The workers in the row soak. With more than three, a killed worker's keys are copied to the others
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(3..))]
    pub(crate) workers: u16,
    /// The share of a core for each frontend in scale-shards
    #[arg(long, value_name = "PERCENT", default_value_t = 10, value_parser = clap::value_parser!(u16).range(3..=100))]
    pub(crate) quota: u16,
    /// Also write the results to this file
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Write the rate and latency of the lasting rows to this CSV file, for every five seconds
    #[arg(long, value_name = "FILE")]
    pub(crate) timeline: Option<PathBuf>,
    /// Where servers keep their data, which must be a disk [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Where the vector rows keep embeddings and Python libraries [default: testing/bench/search/data]
    #[arg(long, value_name = "DIR")]
    pub(crate) search_dir: Option<PathBuf>,
    /// The program under test [default: the one of this workspace, built first if cargo runs this]
    #[arg(long, value_name = "FILE", env = "TERCET_BIN")]
    pub(crate) tercet: Option<PathBuf>,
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
        let wanted = |row: &&Row| match self.only.is_empty() {
            true => row.is_lasting(),
            false => self.only.iter().any(|name| name == row.name),
        };
        ROWS.iter().filter(wanted).collect()
    }

    /// The systems that take turns in the lasting rows.
    pub(crate) fn lasting_systems(&self) -> Vec<Kind> {
        let wanted = Setup::value_variants().iter().filter(|setup| self.setups.contains(setup));
        wanted.map(|setup| setup.kind()).chain((!self.no_redis).then_some(Kind::Redis)).collect()
    }

    /// Returns the cluster of Tercet that `--setups` names first.
    pub(crate) fn first_setup(&self) -> Kind {
        let mut kinds = self.setups.iter().map(|setup| setup.kind());
        kinds.find(|kind| !kind.is_peer() && !kind.is_serve()).unwrap_or(Kind::Tercet4)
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
    fn the_default_is_a_minute_on_a_million_keys_for_each_lasting_row() {
        let args = parse("").unwrap();
        let names = Vec::from_iter(args.rows().iter().map(|row| row.name)).join(" ");
        assert_eq!(names, "load ycsb-a ycsb-b ycsb-c even paced counters queues sessions cache bullmq jobs");
        assert_eq!((args.settings().keys, args.settings().span.lasting.as_secs()), (1_000_000, 60));
        assert_eq!(args.lasting_systems(), [Kind::Tercet4, Kind::Production, Kind::Redis]);
        assert_eq!(parse("--setups production").unwrap().lasting_systems(), [Kind::Production, Kind::Redis]);
    }

    #[test]
    fn setups_and_sizes_can_be_left_out() {
        let (all, some) =
            (parse("").unwrap(), parse("--no-redis --setups production --sizes large").unwrap());
        assert_eq!(some.lasting_systems(), [Kind::Production]);
        assert_eq!([some.first_setup(), all.first_setup()], [Kind::Production, Kind::Tercet4]);
        let with_trio = parse("--setups redis-trio,archive").unwrap();
        assert_eq!(with_trio.lasting_systems(), [Kind::Archiving, Kind::RedisTrio, Kind::Redis]);
        assert_eq!(with_trio.first_setup(), Kind::Archiving);
        assert_eq!((all.sizes, some.sizes), (vec![Size::Small, Size::Large], vec![Size::Large]));
    }

    #[test]
    fn rows_are_chosen_by_name() {
        let args = parse("--only applications,load --seconds 2 --rounds 3 --rate 500").unwrap();
        let names: Vec<_> = args.rows().iter().map(|row| row.name).collect();
        assert_eq!(names, ["load", "applications"]);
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
            "--setups large",
            "--workers 2",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
