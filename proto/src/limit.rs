//! Converts a sole worker's report on its limit to and from the wire.

use std::time::Duration;

use tercet_monitoring::limit::{HeldWrites, LimitReport};

use crate::v1;

pub fn to_wire(report: LimitReport) -> v1::WorkerLimit {
    v1::WorkerLimit {
        data_bytes: report.data_bytes,
        data_bytes_max: report.data_bytes_max,
        cache_bytes_max: report.cache_bytes_max,
        pause_micros: u32::try_from(report.pause.as_micros()).unwrap_or(u32::MAX),
        holds_growth: report.held >= HeldWrites::Growing,
        holds_all_writes: report.held == HeldWrites::All,
        is_blocked: report.is_blocked,
    }
}

pub fn from_wire(wire: v1::WorkerLimit) -> LimitReport {
    LimitReport {
        data_bytes: wire.data_bytes,
        data_bytes_max: wire.data_bytes_max.max(1),
        cache_bytes_max: wire.cache_bytes_max.max(1),
        pause: Duration::from_micros(wire.pause_micros.into()),
        held: match (wire.holds_growth, wire.holds_all_writes) {
            (_, true) => HeldWrites::All,
            (true, false) => HeldWrites::Growing,
            (false, false) => HeldWrites::None,
        },
        is_blocked: wire.is_blocked,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_arrives_as_it_was_sent() {
        for held in [HeldWrites::None, HeldWrites::Growing, HeldWrites::All] {
            let pause = Duration::from_micros(3);
            let report = LimitReport {
                data_bytes: 1,
                data_bytes_max: 4,
                cache_bytes_max: 2,
                pause,
                held,
                is_blocked: true,
            };
            assert_eq!(from_wire(to_wire(report)), report);
        }
    }
}
