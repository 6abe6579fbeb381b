//! The results of a run: tables for people, and CSV for plots.

use comfy_table::{CellAlignment, Table, presets};

use crate::figure::{Figure, Ratio, short};
use crate::rows::{Report, Timeline};
use crate::sample::Latency;
use crate::systems::footprint::Footprint;

/// Every figure of rows that are not wide: its median, and how far it spreads.
pub(crate) fn figures(reports: &[Report]) -> Table {
    let header = ["row", "work", "of", "median", "min..max", "unit"];
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED).set_header(header);
    for report in reports.iter().filter(|report| !report.wide) {
        for Figure { name, unit, spread, .. } in &report.figures {
            let (median, range) = match spread {
                Some(spread) => {
                    (short(spread.median), format!("{}..{}", short(spread.min), short(spread.max)))
                }
                None => ("–".to_owned(), "–".to_owned()),
            };
            table.add_row([report.row, report.says, name, &median, &range, unit]);
        }
    }
    align(&mut table, &[3, 4]);
    table
}

/// The medians of a wide row: a line for each thing, a column for each unit.
pub(crate) fn wide(report: &Report) -> Table {
    let mut lines: Vec<(&str, Vec<&Figure>)> = Vec::new();
    let mut units: Vec<&str> = Vec::new();
    for figure in &report.figures {
        match lines.iter_mut().find(|(name, _)| *name == figure.name) {
            Some((_, figures)) => figures.push(figure),
            None => lines.push((&figure.name, vec![figure])),
        }
        if !units.contains(&figure.unit) {
            units.push(figure.unit);
        }
    }
    let mut table = Table::new();
    let header = std::iter::once(report.row).chain(units.iter().copied());
    table.load_style(presets::UTF8_FULL_CONDENSED).set_header(header);
    for (name, figures) in lines {
        let median = |unit: &&str| {
            let spread = figures.iter().find(|figure| figure.unit == *unit)?.spread?;
            Some(short(spread.median))
        };
        let medians = units.iter().map(|unit| median(unit).unwrap_or_default());
        table.add_row(std::iter::once(name.to_owned()).chain(medians));
    }
    align(&mut table, &(1..=units.len()).collect::<Vec<_>>());
    table
}

/// Every ratio with its median, its spread, and whether it meets its target.
pub(crate) fn ratios(reports: &[Report]) -> Table {
    let mut table = Table::new();
    let header = ["row", "work", "ratio of", "to", "median", "min..max", "to reach", ""];
    table.load_style(presets::UTF8_FULL_CONDENSED).set_header(header);
    for report in reports {
        for Ratio { of, to, ratio, target, reached } in &report.ratios {
            let verdict = match reached {
                Some(true) => "reached",
                Some(false) => "MISSED",
                None => "",
            };
            let target = target.map_or_default(|target| target.to_string());
            let range = format!("{}..{}", short(ratio.min), short(ratio.max));
            let median = short(ratio.median);
            table.add_row([report.row, report.says, of, to, &median, &range, &target, verdict]);
        }
    }
    align(&mut table, &[4, 5, 6]);
    table
}

fn align(table: &mut Table, numbers: &[usize]) {
    for number in numbers {
        if let Some(column) = table.column_mut(*number) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
}

/// A CSV file with a line for each interval of each timeline. `second` is the end of the interval. The columns of
/// memory, disk space and the probe are empty unless the row records them.
pub(crate) fn timelines(reports: &[Report]) -> String {
    let mut text = "row,system,round,second,per_second,p50_ms,p99_ms,longest_ms,errors,\
        frontends_mib,workers_mib,databases_mib,wal_mib,archive_mib,probe_ms\n"
        .to_owned();
    for Report { row, timelines, .. } in reports {
        for Timeline { system, round, intervals } in timelines {
            let mut second = 0.0;
            for sample in intervals {
                second += sample.seconds;
                let Latency { p50_us, p99_us, max_us, .. } = sample.latency.unwrap_or_default();
                let [p50, p99, longest] = [p50_us, p99_us, max_us].map(|us| us as f64 / 1e3);
                let rate = sample.per_second;
                text += &format!(
                    "{row},\"{system}\",{round},{second:.1},{rate:.0},{p50},{p99},{longest},{}",
                    sample.failures
                );
                text += &match sample.footprint {
                    Some(Footprint { frontends, workers, databases, wal, archive }) => {
                        format!(",{frontends:.1},{workers:.1},{databases:.1},{wal:.1},{archive:.1}")
                    }
                    None => ",,,,,".to_owned(),
                };
                text += &sample.probe_ms.map_or(",\n".to_owned(), |ms| format!(",{ms:.2}\n"));
            }
        }
    }
    text
}

/// Omissions and failures, a line each.
pub(crate) fn remarks(reports: &[Report]) -> Vec<String> {
    let lines = reports.iter().flat_map(|Report { row, skipped, failed, .. }| {
        let skipped = skipped.iter().map(move |what| format!("{row}: skipped: {what}"));
        skipped.chain(failed.iter().map(move |what| format!("{row}: FAILED: {what}")))
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figure::Target;
    use crate::sample::Sample;

    fn report() -> Report {
        let ours = Figure::new("Tercet", "1/s", vec![30_000.0, 40_000.0]);
        let theirs = Figure::new("Redis", "1/s", vec![10_000.0, 10_000.0]);
        let ratio = Ratio::of_pairs(&ours, &theirs, Some(Target::AtLeast(4.0))).unwrap();
        Report {
            row: "set",
            says: "SET, 50 clients",
            figures: vec![ours, theirs],
            ratios: vec![ratio],
            skipped: vec!["Redis is not installed".to_owned()],
            failed: vec!["it broke".to_owned()],
            ..Report::default()
        }
    }

    fn cells(table: &Table, of: &str) -> Vec<String> {
        let text = table.to_string();
        let line = text.lines().find(|line| line.contains(of)).unwrap();
        let cells = line.split(['│', '┆']).map(|cell| cell.trim().to_owned());
        cells.filter(|cell| !cell.is_empty()).collect()
    }

    #[test]
    fn figures_and_ratios_are_shown_with_their_spread() {
        let reports = [report()];
        let figures = cells(&figures(&reports), "Tercet");
        assert_eq!(figures, ["set", "SET, 50 clients", "Tercet", "35.0k", "30.0k..40.0k", "1/s"]);
        let ratios = cells(&ratios(&reports), "Tercet");
        let expected = ["set", "SET, 50 clients", "Tercet", "Redis", "3.50", "3.00..4.00", "≥ 4", "MISSED"];
        assert_eq!(ratios, expected);
    }

    #[test]
    fn what_was_left_out_and_what_failed_is_said() {
        let expected = ["set: skipped: Redis is not installed", "set: FAILED: it broke"];
        assert_eq!(remarks(&[report()]), expected);
    }

    #[test]
    fn a_timeline_has_a_line_for_each_interval() {
        let latency = Some(Latency { p50_us: 500, p99_us: 9_000, p999_us: 0, max_us: 20_250 });
        let sample = |seconds, per_second| Sample { seconds, per_second, latency, ..Sample::default() };
        let timeline =
            Timeline { system: "a, b", round: 1, intervals: vec![sample(5.0, 70.0), sample(2.5, 9.0)] };
        let text = timelines(&[Report { timelines: vec![timeline], ..report() }]);
        let expected =
            ["set,\"a, b\",1,5.0,70,0.5,9,20.25,0,,,,,,", "set,\"a, b\",1,7.5,9,0.5,9,20.25,0,,,,,,"];
        assert_eq!(Vec::from_iter(text.lines().skip(1)), expected);
    }

    #[test]
    fn a_wide_row_has_a_column_for_each_unit() {
        let figures = vec![
            Figure::new("3 workers", "1/s", vec![30_000.0, 20_000.0]),
            Figure::new("3 workers", "µs", vec![7.0]),
            Figure::new("4 workers", "1/s", vec![10_000.0]),
        ];
        let report = Report { row: "growth", figures, wide: true, ..Report::default() };
        let table = wide(&report);
        assert_eq!(cells(&table, "growth"), ["growth", "1/s", "µs"]);
        assert_eq!(cells(&table, "3 workers"), ["3 workers", "25.0k", "7.00"]);
        assert_eq!(cells(&table, "4 workers"), ["4 workers", "10.0k"]);
        assert!(!super::figures(&[report]).to_string().contains("workers"));
    }
}
