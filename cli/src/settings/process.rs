//! Declares and reads the settings that the processes of all roles have: threads, memory, logs and traces.

use tercet_settings::parse::{choice, count};
use tercet_settings::{Setting, Settings, settings};

use super::sizing::{MemoryShare, Plan};
use super::{Environment, Reader};

pub(crate) const SETTINGS: &[Setting] = Process::SETTINGS;

settings! {
    /// The settings of a frontend's or a worker's process. [`settings!`] explains the attributes.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub(crate) struct Process {
        /// Threads that serve requests. A container's limit of processors counts in full. The default is at most 8
        #[setting("threads", "N", default = "half of the cores", parse = threads)]
        pub(crate) threads: usize = super::threads::for_role(),

        /// The memory that the process stays within, as a size or as a share of the machine's or the container's
        /// memory
        #[setting("memory-bytes", "SIZE|PERCENT", default = "100%", parse = MemoryShare::parse)]
        pub(crate) memory_share: MemoryShare,

        /// The log level, or levels by module, such as `info,tercet_worker=debug`
        #[setting("log", "FILTER", default = "info", parse = log_filter)]
        pub(crate) log: String,

        /// `text` for people, `json` for collectors
        #[setting("log-format", "FORMAT", default = "text", parse = choice::<LogFormat>)]
        pub(crate) log_format: LogFormat,

        /// OpenTelemetry collector (gRPC) for traces; without one they go to the log
        #[setting("otlp-endpoint", "URL", parse = crate::traces::endpoint)]
        pub(crate) otlp_endpoint: Option<String> = None,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString, strum::VariantNames)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum LogFormat {
    Text,
    Json,
}

impl Process {
    pub(crate) fn read(reader: &mut Reader<'_>) -> Self {
        let mut process = Self::defaults();
        // Problems are listed in the order of reading, with these two first.
        let first = ["memory-bytes", "otlp-endpoint"];
        for key in
            first.into_iter().chain(SETTINGS.iter().map(|row| row.key).filter(|key| !first.contains(key)))
        {
            reader.set(key, &mut process);
        }
        if tercet_cli::output::is_json() {
            process.log_format = LogFormat::Json;
        }
        process
    }

    /// Returns the bytes of memory that the process may count on, if they are known.
    pub(super) fn memory(&self, environment: &dyn Environment) -> Option<u64> {
        self.memory_share.within(environment.memory_limit())
    }
}

/// The checked settings of `tercet frontend` or `tercet worker`.
#[derive(Debug)]
pub(crate) struct RoleSettings<C> {
    pub(crate) config: C,
    pub(crate) process: Process,
    /// The division of the memory among the parts of the role, if the memory is known.
    pub(crate) plan: Option<Plan>,
}

fn threads(text: &str) -> Result<usize, String> {
    count(text).and_then(|n| if n <= 1024 { Ok(n) } else { Err("1 to 1024".to_owned()) })
}

fn log_filter(text: &str) -> Result<String, String> {
    match text.parse::<tracing_subscriber::EnvFilter>() {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err("a level (error, warn, info, debug, trace) or levels by module".to_owned()),
    }
}
