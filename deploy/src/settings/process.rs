//! The process settings that all roles share.

use super::sizing::MemoryShare;
use super::{Reader, Setting, count};

pub(crate) const SETTINGS: &[Setting] = &[
    Setting::new(
        "threads",
        "N",
        "half of the cores",
        "Threads that serve requests. The default is at least 1 and at most 8",
    ),
    Setting::new(
        "memory-bytes",
        "SIZE|PERCENT",
        "100%",
        "The memory from which the caches are sized, as a size or as a share of the machine's or the container's memory",
    ),
    Setting::new(
        "log",
        "FILTER",
        "info",
        "The log level, or levels by module, such as `info,tercet_worker=debug`",
    ),
    Setting::new("log-format", "FORMAT", "text", "`text` for people, `json` for collectors"),
    Setting::new(
        "otlp-endpoint",
        "URL",
        "",
        "OpenTelemetry collector (gRPC) for traces; without one they go to the log",
    ),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) threads: usize,
    /// The bytes of memory that the process may count on, if they are known.
    pub(crate) memory: Option<u64>,
    pub(crate) log: String,
    pub(crate) log_format: LogFormat,
    pub(crate) otlp_endpoint: Option<String>,
}

impl Process {
    pub(crate) fn read(reader: &mut Reader<'_>) -> Self {
        let limit = reader.environment.memory_limit();
        let mut process = Self {
            threads: default_threads(),
            memory: read_memory(reader, limit),
            log: "info".to_owned(),
            log_format: LogFormat::Text,
            otlp_endpoint: reader.get("otlp-endpoint", crate::traces::endpoint),
        };
        reader.apply("threads", &mut process.threads, |text| {
            count(text).and_then(|n| if n <= 1024 { Ok(n) } else { Err("1 to 1024".to_owned()) })
        });
        reader.apply("log", &mut process.log, |text| match text.parse::<tracing_subscriber::EnvFilter>() {
            Ok(_) => Ok(text.to_owned()),
            Err(_) => Err("a level (error, warn, info, debug, trace) or levels by module".to_owned()),
        });
        reader.apply("log-format", &mut process.log_format, |text| match text {
            "text" => Ok(LogFormat::Text),
            "json" => Ok(LogFormat::Json),
            _ => Err("text or json".to_owned()),
        });
        if tercet_cli::output::is_json() {
            process.log_format = LogFormat::Json;
        }
        process
    }
}

/// Reads `memory-bytes`, and returns the bytes that it means under this limit.
pub(super) fn read_memory(reader: &mut Reader<'_>, limit: Option<u64>) -> Option<u64> {
    reader.get("memory-bytes", MemoryShare::parse).unwrap_or(MemoryShare::ALL).within(limit)
}

/// Threads that compete for a core make each command dearer, and the kernel, PostgreSQL and long scripts need cores too.
/// Beyond eight, a shard's mutex is the limit. See `docs/performance.md#threads`.
fn default_threads() -> usize {
    (std::thread::available_parallelism().map_or(1, usize::from) / 2).clamp(1, 8)
}
