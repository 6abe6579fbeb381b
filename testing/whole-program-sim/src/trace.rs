//! The account that `--trace` prints: the parts' logs, the faults and the clients' traffic, each
//! line with the simulated time and its machine.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

use crate::os::clock;

static IS_ON: AtomicBool = AtomicBool::new(false);
static MACHINE: Mutex<Option<Arc<str>>> = Mutex::new(None);

/// Prints a line of the trace, with arguments as for `format!`. They are evaluated only if tracing is on.
macro_rules! note {
    ($($text:tt)*) => {
        if $crate::trace::is_on() {
            println!("{} {}", $crate::trace::Prefix, format_args!($($text)*));
        }
    };
}
pub(crate) use note;

/// Turns the trace on. `filter` selects among the parts' logs, as `RUST_LOG` does.
pub(crate) fn switch_on(filter: &str) {
    IS_ON.store(true, Ordering::Relaxed);
    let prefix: fn(&mut Writer<'_>) -> fmt::Result = |line| write!(line, "{Prefix}");
    let logs = tracing_subscriber::fmt().with_env_filter(EnvFilter::new(filter));
    logs.with_timer(prefix).with_ansi(false).with_target(false).init();
}

pub(crate) fn is_on() -> bool {
    IS_ON.load(Ordering::Relaxed)
}

/// Sets the machine whose name the following lines of the trace carry.
pub(crate) fn enter(machine: &Arc<str>) {
    if is_on() {
        *MACHINE.lock() = Some(machine.clone());
    }
}

pub(crate) struct Prefix;

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:9.4} {:7}", clock::now().as_secs_f64(), MACHINE.lock().as_deref().unwrap_or_default())
    }
}
