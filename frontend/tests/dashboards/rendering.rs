//! Checks the panels for options with which Grafana draws something misleading from a correct query. Each function
//! names the part of Grafana's source that its rules come from.

use serde_json::Value;

use crate::{dashboards, panels};

/// The checks of one panel: whether each passes, and how Grafana would mislead if it does not.
type Rules = Vec<(bool, &'static str)>;

/// The units that panels may use, all of which Grafana knows. It would print an unknown unit as a suffix.
const UNITS: [&str; 9] = ["Bps", "bytes", "cps", "none", "ops", "percentunit", "rowsps", "s", "short"];

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Checks a stat panel. The rules come from `getFieldDisplayValues` in Grafana's source.
fn stat(panel: &Value, field: &Value) -> Rules {
    let maps_absence = |mapping: &Value| {
        mapping["options"]["match"] == "null+nan" && mapping["options"]["result"]["color"].is_string()
    };
    vec![
        (
            items(&panel["targets"]).all(|query| query["instant"] == true && query["range"] == false),
            "a range query shows the last value of a series that has ended",
        ),
        (
            items(&field["mappings"]).any(maps_absence),
            "without a mapping for null+nan, no data has the colour of the lowest threshold",
        ),
    ]
}

/// Checks a state timeline panel. The rules come from `prepareTimelineFields` in Grafana's source.
fn state_timeline(field: &Value) -> Rules {
    vec![
        (
            field["color"]["mode"] == "fixed",
            "thresholds replace the mapped states, and a gradient hides the legend",
        ),
        (items(&field["mappings"]).next().is_some(), "the states have no names"),
    ]
}

/// Checks a heatmap panel. The rules come from `prepareHeatmapData` and `quantizeScheme` in Grafana's source.
fn heatmap(panel: &Value) -> Rules {
    let (options, description) = (&panel["options"], panel["description"].to_string().to_lowercase());
    vec![
        (
            options["calculate"] == false
                && items(&panel["targets"]).all(|query| query["format"] == "heatmap"),
            "the buckets are not taken as those of a histogram",
        ),
        (
            options["cellValues"]["unit"].is_string() && options["yAxis"]["unit"].is_string(),
            "the cells and the axis each need their own unit",
        ),
        (
            !["darker", "lighter", "brighter"].iter().any(|word| description.contains(word)),
            "the dark theme reverses the colours",
        ),
    ]
}

/// Checks a time series panel. The rules come from `prepareGraphableFields` in Grafana's source.
fn time_series(panel: &Value, field: &Value) -> Rules {
    vec![
        (items(&panel["targets"]).all(|query| query["instant"] != true), "an instant query draws no line"),
        (field["noValue"].is_null() && field["custom"]["spanNulls"] != true, "an outage is drawn as data"),
    ]
}

#[test]
fn no_panel_has_options_that_make_grafana_mislead() {
    for panel in dashboards().iter().flat_map(panels) {
        let (title, field) = (&panel["title"], &panel["fieldConfig"]["defaults"]);
        assert!(UNITS.contains(&field["unit"].as_str().unwrap()), "{title}: is the unit one of Grafana's?");
        let rules = match panel["type"].as_str().unwrap() {
            "stat" => stat(panel, field),
            "state-timeline" => state_timeline(field),
            "heatmap" => heatmap(panel),
            "timeseries" => time_series(panel, field),
            other => panic!("{title}: read how Grafana draws a {other}, and add its rules"),
        };
        for (holds, consequence) in rules {
            assert!(holds, "{title}: {consequence}");
        }
    }
}
