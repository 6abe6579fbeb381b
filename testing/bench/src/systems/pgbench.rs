//! Reads the output of pgbench.

use anyhow::{Context, ensure};

/// Parses the transactions per second from pgbench's summary.
pub(super) fn per_second(output: &str) -> anyhow::Result<f64> {
    let after = |prefix: &str| output.lines().find_map(|line| Some(line.strip_prefix(prefix)?.trim()));
    let failed =
        after("number of failed transactions:").and_then(|text| text.split(' ').next()).unwrap_or("0");
    ensure!(failed == "0", "{failed} transactions of pgbench failed");
    let tps = after("tps =").and_then(|text| text.split(' ').next());
    tps.and_then(|text| text.parse().ok()).context("pgbench ended no transaction in its time")
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUTPUT: &str = "\
transaction type: /tmp/x
number of transactions actually processed: 6543
number of failed transactions: 0 (0.000%)
latency average = 3.210 ms
initial connection time = 55.612 ms
tps = 13123.456789 (without initial connection time)
";

    #[test]
    fn the_rate_is_read_and_failures_are_refused() {
        assert_eq!(per_second(OUTPUT).unwrap(), 13_123.456_789);
        assert!(per_second(&OUTPUT.replace("transactions: 0 (", "transactions: 7 (")).is_err());
        assert!(per_second("pgbench: error").is_err());
    }
}
