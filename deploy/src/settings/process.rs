//! The process settings that all roles share.

use super::{Reader, Setting, count};

pub(crate) const SETTINGS: &[Setting] = &[
    Setting::new("threads", "N", "one for each core, but one on two cores", "Threads that serve requests"),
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
    pub(crate) log: String,
    pub(crate) log_format: LogFormat,
    pub(crate) otlp_endpoint: Option<String>,
}

impl Process {
    pub(crate) fn read(reader: &mut Reader<'_>) -> Self {
        let mut process = Self {
            threads: default_threads(),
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

/// On two cores one thread in each process was measured faster than two: fewer wake-ups beat
/// parallelism when the parts of a cluster share the cores.
fn default_threads() -> usize {
    match std::thread::available_parallelism().map_or(1, usize::from) {
        0..=2 => 1,
        cores => cores,
    }
}
