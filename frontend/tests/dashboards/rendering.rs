//! Options with which Grafana draws something misleading from a correct query. Each function names
//! the part of Grafana's source that its rules come from.

use serde_json::Value;

use crate::{dashboards, panels};

/// Whether each rule holds, and the consequence if it does not.
type Rules = Vec<(bool, &'static str)>;

/// Grafana prints a unit that it does not know as a suffix.
const UNITS: [&str; 9] = ["Bps", "bytes", "cps", "none", "ops", "percentunit", "rowsps", "s", "short"];

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// `getFieldDisplayValues`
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

/// `prepareTimelineFields`
fn state_timeline(field: &Value) -> Rules {
    vec![
        (
            field["color"]["mode"] == "fixed",
            "thresholds replace the mapped states, and a gradient hides the legend",
        ),
        (items(&field["mappings"]).next().is_some(), "the states have no names"),
    ]
}

/// `prepareHeatmapData`, `quantizeScheme`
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

/// `prepareGraphableFields`
fn time_series(panel: &Value, field: &Value) -> Rules {
    vec![
        (items(&panel["targets"]).all(|query| query["instant"] != true), "an instant query draws no line"),
        (field["noValue"].is_null() && field["custom"]["spanNulls"] != true, "an outage is drawn as data"),
    ]
}

#[test]
fn grafana_draws_what_the_panels_mean() {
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
